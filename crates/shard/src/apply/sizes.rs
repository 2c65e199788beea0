//! How much memory this replica's keys took at some entries, so that a node can tell how much more another replica takes.
//!
//! The same keys differ in size, because a table keeps much of the room that it once needed, and one from a snapshot does not. Only
//! sizes at the same entry show that: any other difference may be lag. All replicas measure at the first entry of each period of the
//! log's time, and replicas at rest are at the same entry anyway.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use slotcast_base::time::Millis;
use slotcast_keyspace::Keyspace;

use crate::history::History;

/// Of the log's time, between two sizes that are kept (ms).
pub const PERIOD: Millis = 250;
/// Sizes that are kept; the oldest goes. A replica that lags by more periods is not compared meanwhile.
const KEPT: usize = 8;

/// The index of the last entry applied, and the bytes of the keys then.
pub type Size = (u64, u64);
/// A lineage, and sizes at its entries, the newest first.
pub type Latest = (u64, Vec<Size>);

/// A replica's latest sizes.
#[derive(Default)]
pub struct Sizes {
    /// Held while the keys may not be those of the last entry applied.
    changing: Mutex<()>,
    /// Each with its lineage, the newest first.
    kept: Mutex<VecDeque<(u64, Size)>>,
}

impl Sizes {
    /// To be held while an entry is applied or a snapshot installed.
    pub(crate) fn changing(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }

    /// The sizes that are known. The present one is among them unless the keys are changing.
    pub fn latest(&self, keyspace: &Arc<Keyspace>, history: &History) -> Latest {
        let mut present = self.changing.try_lock().map(|_still| size(keyspace, history));
        let mut kept = self.kept.lock();
        // Defragmentation changes the size without an entry.
        if let Some((lineage, (index, bytes))) = kept.front_mut()
            && let Some((_, (_, present_bytes))) =
                present.take_if(|(of, (at, _))| (of, at) == (lineage, index))
        {
            *bytes = present_bytes;
        }
        // Read last: a replica that gives up its keys for a snapshot gives up its lineage before them.
        let lineage = history.lineage();
        let known = present.iter().chain(kept.iter()).filter(|(of, _)| lineage != 0 && *of == lineage);
        (lineage, known.map(|(_, size)| *size).collect())
    }

    /// Keeps the present size. Only between two entries, by whoever applies them.
    pub(crate) fn keep(&self, keyspace: &Arc<Keyspace>, history: &History) {
        let mut kept = self.kept.lock();
        kept.truncate(KEPT - 1);
        kept.push_front(size(keyspace, history));
    }
}

fn size(keyspace: &Arc<Keyspace>, history: &History) -> (u64, Size) {
    (history.lineage(), (history.applied(), keyspace.total_bytes()))
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::time::Clock;
    use slotcast_base::version::NEWEST;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::locked::{Deadline, Needs};
    use slotcast_raft::machine::Machine;
    use slotcast_raft::workers::Workers;
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::Shard;
    use crate::apply::replica::Replica;
    use crate::log::proposal;

    /// A replica that has applied so many entries, five a period, each with a new key.
    fn after(entries: u64) -> Arc<Shard> {
        let shard = Arc::new(Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1));
        shard.history.begin(7);
        let mut replica = Replica::new(shard.clone(), Workers::default());
        for index in 1..=entries {
            let mut bytes = Vec::new();
            proposal::begin(NEWEST, LogTime(index * PERIOD / 5), index, &mut bytes);
            let request: OwnedArgs = ["set", &index.to_string(), "value"].into_iter().collect();
            proposal::put_request(request.encoded(), &mut bytes);
            replica.apply(index, 1, &bytes.into(), None).unwrap();
        }
        shard
    }

    fn indexes(shard: &Shard) -> Vec<u64> {
        shard.latest_sizes().1.iter().map(|(index, _)| *index).collect()
    }

    #[test]
    fn replicas_measure_at_the_same_entries_and_at_their_last() {
        let (ahead, behind) = (after(102), after(91));
        assert_eq!(indexes(&ahead), [102, 100, 95, 90, 85, 80, 75, 70, 65]);
        assert_eq!(ahead.latest_sizes().1[3..], behind.latest_sizes().1[1..7]);
        let _applying = ahead.sizes.changing();
        assert_eq!(indexes(&ahead)[0], 100);
    }

    #[test]
    fn a_change_outside_the_log_replaces_the_size_at_that_entry() {
        let shard = after(10);
        let (index, before) = shard.latest_sizes().1[0];
        shard.lock(&Needs::Slot(0), 1).put_bytes(b"", b"v", Deadline::Never);
        let bytes = shard.keyspace.total_bytes();
        assert!(bytes > before);
        assert_eq!(indexes(&shard), [10, 5]);
        let _applying = shard.sizes.changing();
        assert_eq!(shard.latest_sizes().1[0], (index, bytes));
    }

    #[test]
    fn sizes_end_with_their_lineage() {
        let shard = after(12);
        shard.history.begin(8);
        assert_eq!(indexes(&shard), [12]);
        shard.history.vacate();
        assert_eq!(shard.latest_sizes(), (0, vec![]));
    }
}
