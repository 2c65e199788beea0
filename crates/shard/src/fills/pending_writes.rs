//! The keys that a leader's queued and uncommitted writes may change.
//!
//! Finding a write's keys takes a second parse. So that is done only while fills are attempted; otherwise, and where the keys cannot be
//! known, a write counts for every key. The pieces that are under way bound the table.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use foldhash::HashMap;
use foldhash::quality::FixedState;
use parking_lot::Mutex;
use slotcast_command::needs::named_keys;
use slotcast_command::table::row_of;
use slotcast_wire::request::{Limits, Request, RequestParser};
use smallvec::SmallVec;

use crate::log::proposal::{Unit, Units};

/// After an attempt to fill, the keys of so many pieces are noted.
const NOTED_PIECES: usize = 4096;
/// A piece with more keys counts for every key.
const MAX_KEYS: usize = 1024;

/// Stands for a key in any database. A collision only makes a request wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct KeyHash(pub(super) u64);

impl KeyHash {
    /// The same in every process, so that a simulation can be replayed.
    #[inline]
    pub fn of(key: &[u8]) -> KeyHash {
        KeyHash(FixedState::default().hash_one(key))
    }
}

type Keys = SmallVec<KeyHash, 2>;

/// The writes that one proposer has taken, until each is applied or refused.
#[derive(Debug, Default)]
pub struct PendingWrites {
    by_key: Mutex<HashMap<KeyHash, u32>>,
    of_every_key: AtomicUsize,
    /// What is left of [`NOTED_PIECES`].
    to_note: AtomicUsize,
}

/// Keeps fills away from a piece's keys until it is dropped.
#[derive(Debug)]
pub struct WriteGuard {
    writes: Arc<PendingWrites>,
    /// `None`: every key.
    keys: Option<Keys>,
}

impl PendingWrites {
    /// Notes a piece by its units; without them, for every key.
    pub fn note(self: &Arc<Self>, units: Option<&[u8]>) -> WriteGuard {
        let is_wanted = self.to_note.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok();
        let keys = units.filter(|_| is_wanted).and_then(keys_of);
        match &keys {
            Some(keys) => {
                let mut by_key = self.by_key.lock();
                keys.iter().for_each(|key| *by_key.entry(*key).or_default() += 1);
            }
            None => _ = self.of_every_key.fetch_add(1, SeqCst),
        }
        WriteGuard { writes: self.clone(), keys }
    }

    /// Whether any of them may change this key.
    pub fn may_write(&self, key: KeyHash) -> bool {
        self.to_note.store(NOTED_PIECES, Relaxed);
        self.of_every_key.load(SeqCst) > 0 || self.by_key.lock().contains_key(&key)
    }
}

impl WriteGuard {
    /// Those to which its piece may give a value; `None`: any.
    pub fn keys(&self) -> Option<&[KeyHash]> {
        self.keys.as_deref()
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let Some(keys) = &self.keys else {
            self.writes.of_every_key.fetch_sub(1, SeqCst);
            return;
        };
        let mut by_key = self.writes.by_key.lock();
        for key in keys {
            if let Some(count @ 2..) = by_key.remove(key) {
                by_key.insert(*key, count - 1);
            }
        }
    }
}

/// The keys to which these units may give a value; `None`: any.
fn keys_of(units: &[u8]) -> Option<Keys> {
    let (mut keys, mut parsed) = (Keys::new(), Request::default());
    let mut add = |request: &[u8]| {
        RequestParser::default().parse(request, &Limits::TRUSTED, &mut parsed).ok()?;
        let args = parsed.args(request);
        keys.extend(named_keys(row_of(args)?, args)?.take(MAX_KEYS + 1).map(KeyHash::of));
        (keys.len() <= MAX_KEYS).then_some(())
    };
    for unit in Units::of(units) {
        match unit.ok()? {
            Unit::Request(request) => add(request)?,
            Unit::Transaction { watched, requests } if watched.is_empty() => {
                requests.into_iter().try_for_each(&mut add)?;
            }
            // A full cache always has removals under way. They leave an absent key absent.
            Unit::Expire(_) | Unit::Evict(_) | Unit::EvictUnchanged(_) | Unit::EvictUpTo(_) => {}
            Unit::Selection(_) | Unit::Tag(..) => {}
            _ => return None,
        }
    }
    Some(keys)
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::log::proposal::{put_evict_unchanged, put_request};

    fn units(line: &str) -> Vec<u8> {
        let mut units = Vec::new();
        put_request(OwnedArgs::from_iter(line.split(' ')).encoded(), &mut units);
        units
    }

    fn written(writes: &PendingWrites) -> String {
        ["a", "b", "c"].into_iter().filter(|key| writes.may_write(KeyHash::of(key.as_bytes()))).collect()
    }

    #[test]
    fn a_write_counts_for_its_keys_or_for_all() {
        let writes = Arc::<PendingWrites>::default();
        let before_any_fill = writes.note(Some(&units("set a 1")));
        assert_eq!(written(&writes), "abc");
        drop(before_any_fill);
        for (line, keys) in [
            ("set a b", "a"),
            ("rename a c", "ac"),
            ("flushall", "abc"),
            ("swapdb 0 1", "abc"),
            ("eval return 1 a", "abc"),
            ("sort a store b", "abc"),
        ] {
            let (first, second) = (writes.note(Some(&units(line))), writes.note(Some(&units(line))));
            drop(first);
            assert_eq!(written(&writes), keys, "{line}");
            drop(second);
            assert_eq!(written(&writes), "", "{line}");
        }
        let mut eviction = Vec::new();
        put_evict_unchanged([(&b"a"[..], 1)].into_iter(), &mut eviction);
        let evicting = writes.note(Some(&eviction));
        assert_eq!((evicting.keys(), writes.note(None).keys()), (Some(&[][..]), None));
        assert_eq!(written(&writes), "");
    }
}
