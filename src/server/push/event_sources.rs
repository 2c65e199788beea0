//! Whether this node's subscribers get a log entry's keyspace notifications from the replica here or from the entry's proposer.
//!
//! A new replica announces nothing until it has caught up. The node then tells the others, with its
//! [topics](slotcast_session::pubsub::interest), after which index the replica announces. A proposer sends it all other entries, and
//! all while the replica is to go. So the two sources overlap at a handover, and the first to arrive with an entry delivers it.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_session::pubsub::interest::Announcers;
use slotcast_wire::position::Position;

/// The state of each shard of the cluster. The lock is taken under slots' locks.
#[derive(Default)]
pub struct EventSources(Mutex<BTreeMap<GroupId, Sources>>);

/// What housekeeping has found of a shard's replica here.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaState {
    /// The topology wants one here.
    pub stays: bool,
    /// Its applied index, if it is up to date.
    pub current: Option<u64>,
}

#[derive(Default)]
struct Sources {
    phase: Phase,
    /// The replica announces no entry up to this index.
    after: u64,
    run: Option<Run>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// There is no replica, or it has not caught up yet.
    #[default]
    Silent,
    /// The proposers rely on the replica.
    Announcing,
    /// It is to go, and announces what the proposers have not begun to send.
    Leaving,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Replica,
    Proposer,
}

/// The latest entries that one source has delivered. Each source comes in the log's order, so no earlier run matters.
struct Run {
    source: Source,
    lineage: u64,
    first: u64,
    last: u64,
}

impl Sources {
    /// Whether a source is the one to deliver an entry.
    fn claim(&mut self, source: Source, Position { lineage, index, .. }: Position) -> bool {
        match self.run.as_mut().filter(|run| run.lineage == lineage) {
            Some(run) if run.source == source => run.last = run.last.max(index),
            Some(run) if index <= run.last => return index < run.first,
            _ => self.run = Some(Run { source, lineage, first: index, last: index }),
        }
        true
    }

    fn follow(&mut self, replica: ReplicaState) {
        match (self.phase, replica.stays, replica.current) {
            (Phase::Announcing, false, _) => self.phase = Phase::Leaving,
            (Phase::Silent, true, Some(applied)) => {
                self.phase = Phase::Announcing;
                self.after = self.after.max(applied);
            }
            (_, true, Some(applied)) => {
                self.phase = Phase::Announcing;
                // A new lineage may use indexes again.
                self.after = self.after.min(applied);
                // When proposers send again, their run must not seem to include what they have left to the replica.
                self.run.take_if(|run| run.source == Source::Proposer && run.last <= applied);
            }
            _ => {}
        }
    }
}

impl EventSources {
    /// A replica is opened. One that replaces a failed replica takes over its duty, since the proposers have not sent its entries.
    pub fn open(&self, shard: GroupId) {
        if let Some(sources) = self.0.lock().get_mut(&shard).filter(|it| it.phase != Phase::Announcing) {
            sources.phase = Phase::Silent;
            sources.after = 0;
            sources.run.take_if(|run| run.source == Source::Replica);
        }
    }

    /// Takes the state of all the cluster's shards. Returns what the other nodes are to be told.
    pub fn follow(&self, replicas: &BTreeMap<GroupId, ReplicaState>) -> Announcers {
        let mut all = self.0.lock();
        all.retain(|shard, _| replicas.contains_key(shard));
        for (shard, replica) in replicas {
            all.entry(*shard).or_default().follow(*replica);
        }
        let announcing = all.iter().filter(|(_, sources)| sources.phase == Phase::Announcing);
        announcing.map(|(shard, sources)| (*shard, sources.after)).collect()
    }

    /// Whether the proposers may have left entries to a shard's replica.
    pub fn is_relied_on(&self, shard: GroupId) -> bool {
        self.0.lock().get(&shard).is_some_and(|sources| sources.phase != Phase::Silent)
    }

    /// Calls `deliver` if the replica is to announce an entry. Unless `is_backed`, its proposer sends no entry to any replica.
    pub fn deliver_applied(&self, entry: Position, is_backed: bool, deliver: impl FnOnce()) {
        let mut all = self.0.lock();
        let sources = all.entry(GroupId(entry.shard)).or_default();
        if sources.phase == Phase::Silent {
            sources.after = entry.index;
        }
        // Under the lock, so that the proposer's next entry cannot pass it.
        if (!is_backed || entry.index > sources.after) && sources.claim(Source::Replica, entry) {
            deliver();
        }
    }

    /// Whether a notification that an entry's proposer has sent is to be delivered.
    pub fn admits_sent(&self, entry: Position) -> bool {
        self.0.lock().entry(GroupId(entry.shard)).or_default().claim(Source::Proposer, entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: GroupId = GroupId(1);

    fn look(sources: &EventSources, stays: bool, current: Option<u64>) -> Option<u64> {
        sources.follow(&[(SHARD, ReplicaState { stays, current })].into()).get(&SHARD).copied()
    }

    /// Those arrivals that are delivered. `r5` is entry 5 from the replica, `p5` from its proposer.
    fn delivered(sources: &EventSources, lineage: u64, arrivals: &str) -> String {
        let is_delivered = |arrival: &&str| {
            let entry = Position { shard: SHARD.0, lineage, index: arrival[1..].parse().unwrap() };
            let mut is_delivered = arrival.starts_with('p') && sources.admits_sent(entry);
            if arrival.starts_with('r') {
                sources.deliver_applied(entry, true, || is_delivered = true);
            }
            is_delivered
        };
        Vec::from_iter(arrivals.split(' ').filter(is_delivered)).join(" ")
    }

    #[test]
    fn each_entry_is_delivered_once_while_a_replica_comes_and_goes() {
        let sources = EventSources::default();
        for base in [100, 200] {
            let at = |text: &str| text.replace('#', &(base / 10).to_string());
            let check = |arrivals, expected| assert_eq!(delivered(&sources, 7, &at(arrivals)), at(expected));
            sources.open(SHARD);
            assert_eq!(look(&sources, true, None), None);
            check("r1 r2 p#0 r#0 r#1", "p#0");
            assert!(!sources.is_relied_on(SHARD));
            assert_eq!(look(&sources, true, Some(base)), Some(base + 1), "an entry is half applied");
            check("r#1 r#2 p#1 p#2 p#3 r#3 r#4 p#3 p#4 r#5", "r#2 p#1 p#3 r#4 p#3 r#5");
            assert_eq!(look(&sources, false, Some(base + 5)), None);
            check("p#7 r#6 r#7 r#8 p#8 p#9", "p#7 r#6 r#8 p#9");
            assert!(sources.is_relied_on(SHARD));
        }
    }

    #[test]
    fn a_past_run_hides_no_later_entry() {
        let sources = EventSources::default();
        assert_eq!(delivered(&sources, 7, "p10"), "p10");
        for _ in 0..2 {
            look(&sources, true, Some(10));
        }
        assert_eq!(delivered(&sources, 7, "p12 r11 r12 r13 r14"), "p12 r11 r13 r14");
        assert_eq!(delivered(&sources, 8, "p14"), "p14", "another lineage");
    }

    #[test]
    fn a_replica_that_replaces_a_failed_one_is_relied_on() {
        let sources = EventSources::default();
        look(&sources, true, Some(10));
        sources.open(SHARD);
        assert!(sources.is_relied_on(SHARD));
    }
}
