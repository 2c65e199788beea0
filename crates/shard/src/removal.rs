//! Removing keys that have expired or are evicted.
//!
//! The decision is the leader's (or the single node's). The removal is a write like any other, so every replica lets the same
//! keys go, and whoever caches them hears of it.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::version;
use slotcast_keyspace::brief_wait::BriefWait;
use slotcast_keyspace::effect::Change;
use slotcast_keyspace::journal::entry::Entry;
use slotcast_keyspace::journal::unit::note_for;
use slotcast_keyspace::locked::{Execution, Locked, Needs};
use slotcast_keyspace::reclaim::eviction::{Cause, Victim};
use slotcast_keyspace::reclaim::expiry::retry_later;
use slotcast_keyspace::{FETCHED_AT_ONCE, prefetch_keys};
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::Shard;
use crate::asker::{Asker, Occasion, PieceReply};
use crate::log::proposal::{put_evict, put_evict_unchanged, put_evict_up_to, put_expire, put_selection};

impl Shard {
    /// Removes keys, at once or through the log; then the answer says when that is over.
    pub fn reclaim(
        &self,
        expired: &[Box<[u8]>],
        victims: &[Victim],
    ) -> Option<oneshot::Receiver<PieceReply>> {
        // A script that runs for long would find them gone, or have to begin again.
        let may_go =
            |key: &[u8]| !self.keyspace.reserved.is_any() || !self.keyspace.reserved.spares(slot_of(key));
        let expired = Vec::from_iter(expired.iter().filter(|key| may_go(key)));
        let victims = Vec::from_iter(victims.iter().filter(|victim| may_go(&victim.key)));
        if expired.is_empty() && victims.is_empty() {
            return None;
        }
        let Some(proposer) = self.proposer() else {
            let expired = expired.iter().map(|key| (&***key, Cause::Expiry));
            let victims = victims.iter().map(|victim| (&*victim.key, Cause::Eviction(Some(victim.version))));
            let occasion = Occasion::local(self.stamp.now(), 0, Asker::default());
            self.remove(expired.chain(victims), occasion, |_, _| {});
            return None;
        };
        let mut units = Vec::new();
        if !expired.is_empty() {
            put_selection(self.selection(), &mut units);
            put_expire(&expired, &mut units);
        }
        if !victims.is_empty() {
            put_selection(self.selection(), &mut units);
        }
        match victims.is_empty() {
            true => {}
            false if proposer.version() >= version::PREAMBLES => {
                put_evict_up_to(victims.iter().map(|victim| (&*victim.key, victim.version)), &mut units);
            }
            false if proposer.version() >= version::EVICT_UNCHANGED => {
                put_evict_unchanged(victims.iter().map(|victim| (&*victim.key, victim.version)), &mut units);
            }
            false => put_evict(&Vec::from_iter(victims.iter().map(|victim| &victim.key)), &mut units),
        }
        Some(
            proposer
                .submit_awaited(usize::from(!expired.is_empty()) + usize::from(!victims.is_empty()), units),
        )
    }

    /// Removes keys here. `changed` is told of each that may be different afterwards. What does not come out of the log leaves the
    /// keys of busy slots for later.
    pub(super) fn remove<'k>(
        &self,
        mut keys: impl Iterator<Item = (&'k [u8], Cause)>,
        occasion: Occasion,
        mut changed: impl FnMut(&'k [u8], Cause),
    ) {
        let keyspace = &*self.keyspace;
        let mut wait = BriefWait::default();
        loop {
            let next: SmallVec<_, FETCHED_AT_ONCE> = keys.by_ref().take(FETCHED_AT_ONCE).collect();
            if next.is_empty() {
                break;
            }
            let places: SmallVec<_, FETCHED_AT_ONCE> =
                next.iter().map(|(key, _)| (keyspace, slot_of(key), keyspace.hash(key))).collect();
            places.iter().for_each(|(_, slot, _)| keyspace.prefetch_slot(*slot));
            prefetch_keys(&places);
            for ((key, cause), (_, slot, hash)) in next.into_iter().zip(places) {
                if occasion.repeated.is_none() && !self.ownership.serves(slot) {
                    continue; // Its next owner will see to it.
                }
                // A held part relies on the keys that it has checked.
                let locked =
                    if self.holds.has(slot) { None } else { self.lock_to_remove(slot, occasion, &mut wait) };
                let Some(mut locked) = locked else {
                    if matches!(cause, Cause::Expiry) {
                        retry_later(keyspace, (slot, hash), occasion.now);
                    }
                    continue;
                };
                // The source of an import sends its own removals.
                if keyspace.import.is_active() {
                    continue;
                }
                // A single node's script may have had the lock, and let go of it half done.
                if occasion.index.is_none() && keyspace.reserved.is_any() && keyspace.reserved.spares(slot) {
                    continue;
                }
                locked.execution =
                    if occasion.index.is_some() { Execution::Replicated } else { Execution::Alone };
                let is_eviction = !matches!(cause, Cause::Expiry);
                let victim = if is_eviction { locked.live(key) } else { None };
                let bytes = victim.map_or(0, |record| record.usage().bytes as u64);
                let gone = match cause {
                    Cause::Expiry => locked.expire(key).then_some(Change::Expired),
                    Cause::Eviction(version) => locked.evict(key, version),
                    Cause::EvictionUpTo(version) => locked.evict_up_to(key, version),
                };
                if locked.is_touched && keyspace.journal.is_on() {
                    let entry =
                        Entry::Removal { now: locked.now(), database: keyspace.number, key, is_eviction };
                    // An expired key reads as absent with or without this entry.
                    note_for(&entry, is_eviction.then_some(key));
                    locked.has_noted = true;
                }
                if let Some(change) = gone.filter(|_| occasion.repeated.is_none()) {
                    self.observer.removed(change);
                    self.evicted_bytes.fetch_add(bytes, Relaxed);
                }
                self.conclude(&mut locked, occasion);
                drop(locked);
                if gone.is_some() || matches!(cause, Cause::Expiry) {
                    changed(key, cause);
                }
            }
        }
    }

    fn lock_to_remove<'a>(
        &'a self,
        slot: u16,
        occasion: Occasion<'a>,
        wait: &mut BriefWait,
    ) -> Option<Locked<'a>> {
        if occasion.index.is_some() {
            return Some(self.lock_for(&Needs::Slot(slot), occasion));
        }
        let mut locked = self.lock_for(&Needs::Nothing, occasion);
        locked.hold_unless_busy(slot, wait).then(|| {
            self.take_time_again(&mut locked);
            locked
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::sync::{Arc, Weak};

    use parking_lot::Mutex;
    use slotcast_base::id::GroupId;
    use slotcast_base::time::Clock;
    use slotcast_keyspace::effect::{Audience, Effect};
    use slotcast_keyspace::event::Occurrence;
    use slotcast_keyspace::locked::Lookups;
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::observer::Observer;

    /// A subscriber that asks for the number of keys, and of removed keys, the moment it is notified.
    #[derive(Default)]
    struct Subscriber {
        shard: Weak<Shard>,
        removed: AtomicUsize,
        seen: Mutex<Vec<(i64, usize)>>,
    }

    impl Audience for Subscriber {
        fn cares_for(&self, _: &[u8]) -> bool {
            false
        }
    }

    impl Observer for Subscriber {
        fn wants_events(&self, _: bool) -> bool {
            true
        }

        fn announce(&self, _: u64, _: u32, _: bool, _: &[Occurrence]) {
            let keys = self.shard.upgrade().unwrap().keyspace.usage().keys;
            self.seen.lock().push((keys, self.removed.load(Relaxed)));
        }

        fn removed(&self, _: Change) {
            self.removed.fetch_add(1, Relaxed);
        }

        fn observe(&self, _: u64, _: u32, _: Option<u64>, _: &[Effect]) {}
        fn applied(&self, _: u64) {}
        fn replaced(&self, _: u64, _: u64) {}
        fn looked_up(&self, _: Lookups) {}
        fn remember(&self, _: u64, _: &[u8]) {}
    }

    #[test]
    fn a_change_is_counted_before_it_is_announced() {
        let mut subscriber = Arc::<Subscriber>::default();
        let shard = Arc::new_cyclic(|shard| {
            subscriber = Arc::new(Subscriber { shard: shard.clone(), ..Subscriber::default() });
            Shard::new(GroupId(1), subscriber.clone(), Clock::System, 1)
        });
        shard.put_back(&OwnedArgs::from_iter(["SET", "key", "value", "PX", "60000"]));
        let later = Occasion::local(shard.stamp.now() + 120_000, 1, Asker::default());
        shard.remove([(&b"key"[..], Cause::Expiry)].into_iter(), later, |_, _| ());
        assert_eq!(*subscriber.seen.lock(), [(1, 0), (0, 1)]);
    }
}
