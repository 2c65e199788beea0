//! ACL LOG: what was not allowed lately, to whom. Bounded by `acllog-max-len`; what repeats within a minute is counted.

use std::collections::VecDeque;

use slotcast_base::time::Millis;

/// The same within this time is one entry.
const SAME_WITHIN: Millis = 60_000;
/// Bytes of a key or a name that are kept: a client chooses them.
pub const MAX_OBJECT: usize = 1024;

/// See the module's documentation.
#[derive(Default)]
pub struct Denials {
    /// The newest first.
    entries: VecDeque<Denial>,
    next: u64,
}

/// What was not allowed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    /// How often.
    pub count: u64,
    /// `command`, `key`, `channel` or `auth`.
    pub reason: &'static str,
    /// `toplevel`, `multi` or `lua`.
    pub context: &'static str,
    /// The command's name, the key, the channel.
    pub object: Vec<u8>,
    /// To whom.
    pub username: Vec<u8>,
    /// Ascending.
    pub id: u64,
    /// When it happened first ...
    pub created: Millis,
    /// ... and last.
    pub updated: Millis,
    /// The connection, as CLIENT LIST shows it.
    pub client: String,
}

impl Denials {
    /// Notes one; its count, id and first time are worked out here.
    pub fn note(&mut self, mut denial: Denial, max: usize) {
        let what = |denial: &Denial| (denial.reason, denial.context);
        let same = |known: &Denial| {
            what(known) == what(&denial)
                && (&known.object, &known.username) == (&denial.object, &denial.username)
                && denial.updated.saturating_sub(known.updated) <= SAME_WITHIN
        };
        match self.entries.iter().position(same).and_then(|at| self.entries.remove(at)) {
            Some(known) => {
                (denial.count, denial.id, denial.created) = (known.count + 1, known.id, known.created);
            }
            None => {
                (denial.count, denial.id, denial.created) = (1, self.next, denial.updated);
                self.next += 1;
            }
        }
        self.entries.push_front(denial);
        self.entries.truncate(max);
    }

    /// The newest.
    pub fn latest(&self, count: usize) -> Vec<Denial> {
        self.entries.iter().take(count).cloned().collect()
    }

    /// ACL LOG RESET.
    pub fn clear(&mut self) {
        self.entries.clear();
    }
}
