//! What a script was answered so far, so that it can go on elsewhere.
//!
//! Lua cannot leave its thread. A script that has written in place and takes too long for that thread begins again on another, hears
//! the same answers without anything being executed, and so comes to where it was.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;
use slotcast_wire::args::Args;

/// Bytes of answers from which on a script has to go on elsewhere, where none are kept.
const MAX_HEARD: usize = 64 << 20;
/// In front of an answer: the request's hash, and the answer's length.
const HEAD: usize = 16;

/// See the module's documentation.
#[derive(Default)]
pub struct Heard {
    bytes: Vec<u8>,
    /// Of them so many are behind the script.
    at: usize,
}

/// The script calls something else than it did the first time.
pub struct Strayed;

impl Heard {
    pub fn is_full(&self) -> bool {
        self.bytes.len() > MAX_HEARD
    }

    pub fn note(&mut self, request: Args<'_>, answer: &[u8]) {
        self.bytes.reserve(HEAD + answer.len().max(256));
        self.bytes.extend([hash(request).to_le_bytes(), (answer.len() as u64).to_le_bytes()].as_flattened());
        self.bytes.extend_from_slice(answer);
        self.at = self.bytes.len();
    }

    /// The script begins again.
    pub fn rewind(&mut self) {
        self.at = 0;
    }

    pub fn clear(&mut self) {
        self.bytes.clear();
        self.at = 0;
    }

    /// What this call was answered; `None`: it is a new one.
    pub fn again(&mut self, request: Args<'_>) -> Option<Result<&[u8], Strayed>> {
        let (asked, rest) = self.bytes.get(self.at..)?.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        let answer = rest.get(..u64::from_le_bytes(*length) as usize)?;
        self.at += HEAD + answer.len();
        Some(if u64::from_le_bytes(*asked) == hash(request) { Ok(answer) } else { Err(Strayed) })
    }
}

fn hash(request: Args<'_>) -> u64 {
    let mut hasher = FixedState::default().build_hasher();
    request.iter().for_each(|word| hasher.write(word));
    hasher.finish()
}
