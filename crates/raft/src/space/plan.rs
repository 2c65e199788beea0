//! What a node does about the space on its volume. Pure: it is told sizes.
//!
//! A log is freed only by snapshots, and each is written beside the one that it replaces. So there are two limits. The *headroom* is
//! what the log may take before those snapshots no longer fit, and a compaction renews it. The *spare* space is what the data may
//! take before a compaction would leave too little headroom, and only removals renew it.

use crate::wal::reserve::sizes_within;

/// A compaction must leave room for so many segments of log.
const WORKING_SEGMENTS: u64 = 4;
/// A compaction is worth its cost if it may free so many segments. The one that is written to always stays.
const WORTHWHILE_SEGMENTS: u64 = 2;
/// A compaction begins when it would free so many times the headroom that is left.
const GARBAGE_PER_HEADROOM: u64 = 2;
/// A byte that is written takes room in the log, and perhaps in the next snapshot too.
const COST: u64 = 2;

/// Bytes of a member's snapshots.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotSizes {
    /// Of the one on disk.
    pub stored: u64,
    /// Of one that began now, estimated.
    pub next: u64,
}

impl SnapshotSizes {
    /// Sorts members into the order in which their snapshots need the least room. Those that free space come first.
    pub fn order(self) -> (bool, u64) {
        if self.next <= self.stored { (false, self.next) } else { (true, u64::MAX - self.stored) }
    }
}

/// Bytes on the log's volume.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// Free, or held by the reserve.
    pub available: u64,
    /// What the reserve should hold.
    pub reserve: u64,
    /// The log's segments.
    pub log: u64,
    /// Snapshots that are being written.
    pub unfinished: u64,
    /// All files of the log and the snapshots, including the two above.
    pub files: u64,
    /// Empty if snapshots have a volume of their own.
    pub members: Vec<SnapshotSizes>,
    /// The longest write that waits.
    pub wanted: u64,
}

/// How compactions have gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Idle,
    Running,
    /// The last ones have freed nothing.
    Stuck,
}

/// The decision. All numbers are bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The part of the volume that other files leave to this node.
    pub capacity: u64,
    /// A compaction is due, and needs so much free space.
    pub compaction: Option<u64>,
    /// No compaction will make room for more data.
    pub refuses_growth: bool,
    /// Writes that a leader may admit now.
    pub room: u64,
    /// The longest write that is worth waiting for a compaction.
    pub longest_write: u64,
    /// Entries that a follower may take now. It cannot tell removals from growth, so it stops only to wait for a compaction.
    pub follower_room: u64,
    /// The length at which the log would leave no headroom.
    pub longest_log: u64,
}

/// Decides.
pub fn plan(usage: &Usage, progress: Progress) -> Plan {
    let capacity = usage.available + usage.files;
    let segment = sizes_within(capacity).longest;
    let needed = peak(&usage.members).saturating_sub(usage.unfinished);
    // Leaders stop a segment before followers do, so that entries under way find room.
    let follower_headroom = usage.available.saturating_sub(needed + usage.reserve);
    let headroom = follower_headroom.saturating_sub(segment);

    let next = || usage.members.iter().map(|member| member.next);
    let snapshots = next().sum::<u64>() + next().max().unwrap_or(0);
    let spare = capacity.checked_sub(snapshots + usage.reserve + (1 + WORKING_SEGMENTS) * segment);

    let removed: u64 = usage.members.iter().map(|member| member.stored.saturating_sub(member.next)).sum();
    let garbage = usage.log + removed;
    let fits = needed < usage.available || progress == Progress::Running;
    let is_due = fits
        && garbage >= WORTHWHILE_SEGMENTS * segment
        && garbage / GARBAGE_PER_HEADROOM > headroom.saturating_sub(COST * usage.wanted);
    let will_free = is_due && progress != Progress::Stuck;
    let refuses_growth = spare.is_none() || headroom <= COST * usage.wanted && !will_free;
    let longest_write = (spare.unwrap_or(0) + 2 * segment) / COST;
    Plan {
        capacity,
        compaction: is_due.then_some(needed),
        refuses_growth,
        room: if refuses_growth { 0 } else { longest_write.min(headroom / COST) },
        longest_write,
        follower_room: if will_free {
            follower_headroom / COST
        } else {
            follower_headroom.max(segment) / COST
        },
        longest_log: usage
            .available
            .saturating_add(usage.log)
            .saturating_sub(needed + usage.reserve + segment),
    }
}

/// The most space that is taken beyond today's while all members replace their snapshots, one at a time.
fn peak(members: &[SnapshotSizes]) -> u64 {
    let mut members = members.to_vec();
    members.sort_by_key(|member| member.order());
    let mut written = 0_u64;
    let mut freed = 0;
    let mut peak = 0;
    for member in members {
        written += member.next;
        peak = peak.max(written.saturating_sub(freed));
        freed += member.stored;
    }
    peak
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MB: u64 = 1 << 20;

    /// Of a volume, its log, and stored and next snapshots, in megabytes.
    fn usage(volume: u64, log: u64, members: &[(u64, u64)]) -> Usage {
        let files = log + members.iter().map(|member| member.0).sum::<u64>();
        let sizes = |&(stored, next): &(u64, u64)| SnapshotSizes { stored: stored * MB, next: next * MB };
        Usage {
            available: (volume - files) * MB,
            reserve: (volume * MB / 16).min(32 * MB),
            log: log * MB,
            files: files * MB,
            members: members.iter().map(sizes).collect(),
            ..Usage::default()
        }
    }

    #[test]
    fn a_node_compacts_then_waits_and_refuses_only_what_no_compaction_makes_room_for() {
        let table = [
            // compacts, admits, refuses, follows
            (usage(10_000, 400, &[(50, 50)]), [false, true, false, true]),
            (usage(170, 20, &[(50, 50)]), [false, true, false, true]),
            (usage(170, 40, &[(50, 50)]), [true, true, false, true]),
            (usage(170, 56, &[(50, 50)]), [true, false, false, true]),
            (usage(170, 62, &[(50, 50)]), [true, false, false, false]),
            (usage(170, 119, &[(50, 50)]), [false, false, true, true]),
            (usage(170, 119, &[(50, 0)]), [true, false, false, false]),
            (usage(170, 1, &[(75, 75)]), [false, false, true, true]),
            (usage(170, 1, &[(25, 25); 3]), [false, true, false, true]),
            (usage(170, 90, &[(25, 25), (25, 0), (25, 25)]), [true, false, false, false]),
        ];
        for (usage, expected) in table {
            let plan = plan(&usage, Progress::Idle);
            let decided =
                [plan.compaction.is_some(), plan.room > 0, plan.refuses_growth, plan.follower_room > 0];
            assert_eq!(decided, expected, "{usage:?}");
        }
    }

    #[test]
    fn nothing_waits_for_compactions_that_free_nothing() {
        let plan = plan(&usage(170, 62, &[(50, 50)]), Progress::Stuck);
        assert!(plan.refuses_growth && plan.follower_room > 0);
    }

    proptest! {
        #[test]
        fn admitted_writes_always_leave_room_for_a_compaction(
            volume in 8..4000_u64,
            shards in 1..5_usize,
            writes in prop::collection::vec((0..4_usize, any::<bool>()), 200),
        ) {
            let mut usage = usage(volume, 0, &vec![(0, 0); shards]);
            for (shard, adds_keys) in writes {
                let plan = plan(&usage, Progress::Idle);
                prop_assert!(plan.room > 0 || plan.refuses_growth || plan.compaction.is_some());
                usage.log += plan.room;
                usage.members[shard % shards].next += if adds_keys { plan.room } else { 0 };
                prop_assert!(peak(&usage.members) + plan.room < usage.available, "{usage:?}");
                if plan.compaction.is_some() {
                    usage.log = 0;
                    for member in &mut usage.members {
                        member.stored = member.next;
                    }
                }
                usage.files = usage.log + usage.members.iter().map(|member| member.stored).sum::<u64>();
                usage.available = volume * MB - usage.files;
            }
        }
    }
}
