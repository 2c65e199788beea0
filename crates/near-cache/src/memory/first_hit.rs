//! What an entry leaves for the hit reports when it is first read.

use smallvec::SmallVec;

/// Most keys are no longer, and then lie in their entry: what a read costs is above all how many places in memory it looks at.
pub const SHORT_KEY: usize = 24;
const TOKEN_DIGITS: usize = 16;

/// Names an entry whose hits are to be reported.
#[derive(Clone, Debug)]
pub struct FirstHit {
    /// The entry's key.
    pub key: SmallVec<u8, SHORT_KEY>,
    /// Tells the entry from a later one of the same key, which has a first hit of its own.
    pub taken_at: u64,
    /// Its value looks like a scope's token.
    pub is_token: bool,
}

/// Another value that looks like a token is merely reported sooner.
pub fn is_token(value: &[u8]) -> bool {
    value.len() == TOKEN_DIGITS && value.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}
