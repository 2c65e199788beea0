//! The kinds of servers whose writes are replayed, and what can become of such a write.

use slotcast_wire::args::OwnedArgs;

use crate::argument::is_word;

/// The kind of server that has executed a write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// Redis 8 or later, whose JSON commands are slotcast's.
    #[default]
    Redis8,
    /// An earlier Redis, with RedisJSON 2 if it has documents.
    Redis7,
    /// Valkey, with valkey-json if it has documents.
    Valkey,
    /// Any of these: a file that does not name its writer.
    Unknown,
}

impl Origin {
    /// Its name in a batch of an import.
    pub fn name(self) -> &'static str {
        match self {
            Self::Redis8 => "redis8",
            Self::Redis7 => "redis7",
            Self::Valkey => "valkey",
            Self::Unknown => "unknown",
        }
    }

    /// The origin with this name.
    pub fn named(name: &[u8]) -> Option<Self> {
        let all = [Self::Redis8, Self::Redis7, Self::Valkey, Self::Unknown];
        all.into_iter().find(|origin| is_word(name, origin.name()))
    }

    pub(crate) fn may_be_valkey(self) -> bool {
        matches!(self, Self::Valkey | Self::Unknown)
    }
}

/// Why no request is known to repeat a write's effect, as a clause for people.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Difference(pub &'static str);

/// The request on the same key that replaces a write. `None`: the write itself has the right effect.
pub type Translation = Result<Option<OwnedArgs>, Difference>;
