//! What a key is asked before it is changed: IFEQ and its kin, in SET and DELEX.
//!
//! IFVERSION is of our own: *nothing has changed this key since VERSION said so*. WATCH demands the same, but lives with a
//! connection; a version can be kept, passed on, and used by another connection after a failover. So a cache may load a
//! value, however long that takes, and be sure that it overwrites nothing newer.

use slotcast_base::version;
use slotcast_keyspace::locked::{Execution, Locked};
use twox_hash::XxHash3_64;

use crate::argument::is_word;
use crate::error::CommandError;
use crate::vacancy;

/// See the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// IFEQ
    Equal,
    /// IFNE
    Different,
    /// IFDEQ
    SameDigest,
    /// IFDNE
    OtherDigest,
    /// IFVERSION
    SameVersion,
}

/// Hexadecimal digits of a digest.
const DIGITS: usize = 16;

impl Comparison {
    /// The comparison that a word stands for.
    pub fn named(word: &[u8]) -> Option<Self> {
        Some(match word {
            _ if is_word(word, "ifeq") => Comparison::Equal,
            _ if is_word(word, "ifne") => Comparison::Different,
            _ if is_word(word, "ifdeq") => Comparison::SameDigest,
            _ if is_word(word, "ifdne") => Comparison::OtherDigest,
            _ if is_word(word, "ifversion") => Comparison::SameVersion,
            _ => return None,
        })
    }

    /// Whether a key passes; `with`: what the request names.
    pub fn is_met(self, keys: &Locked<'_>, key: &[u8], with: &[u8]) -> Result<bool, CommandError> {
        if self == Comparison::SameVersion {
            return Ok(has_version(keys, key, with));
        }
        match keys.string(key)? {
            Some(value) => self.admits(value, with),
            None => Ok(self.admits_absence()),
        }
    }

    /// Whether a key that is absent passes.
    fn admits_absence(self) -> bool {
        matches!(self, Comparison::Different | Comparison::OtherDigest)
    }

    fn admits(self, value: &[u8], with: &[u8]) -> Result<bool, CommandError> {
        match self {
            Comparison::Equal => Ok(value == with),
            Comparison::Different => Ok(value != with),
            _ if with.len() != DIGITS => {
                Err(CommandError::text("ERR must be exactly 16 hexadecimal characters"))
            }
            _ => Ok(digest_of(value).as_bytes().eq_ignore_ascii_case(with) != self.admits_absence()),
        }
    }
}

fn has_version(keys: &Locked<'_>, key: &[u8], wanted: &[u8]) -> bool {
    let version = keys.version(key);
    // An older leader logs whatever a client names, and older replicas take this for a version that no key has.
    if keys.rules >= version::CONFIRMED_VACANCIES && vacancy::is_confirmed(wanted) {
        // The two differ behind a lost entry, where the version is the leader's.
        return vacancy::is_absent(version.as_bytes()) || keys.is_absent(key);
    }
    version.as_bytes() == wanted
        || keys.execution == Execution::Alone && keys.is_absent(key) && keys.is_untouched_since(key, wanted)
}

/// A value's digest: XXH3 with 64 bits.
pub fn digest_of(value: &[u8]) -> String {
    format!("{:0DIGITS$x}", XxHash3_64::oneshot(value))
}
