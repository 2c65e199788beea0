//! Admits writes by the latest plan. Between two measurements of the volume it counts their bytes, so a burst cannot outrun it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::space::plan::Plan;

/// With room for so many bytes of writes, more than come between two measurements, none are counted.
const AMPLE: u64 = 2 << 30;
/// The volume is measured again when this part of the room has been given out.
const MEASURED_PART: u64 = 4;
/// Writes wait for so long before they are refused. Meanwhile a node with more room may take the shard over.
const GRACE: Duration = Duration::from_millis(1500);
/// Writes wait for so long for a compaction, or for a volume that does not answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// A node whose writes have had no room for so long gives up leading, if another node has room.
const CRAMPED_AFTER: Duration = Duration::from_millis(700);
/// The same if no compaction will make room. One measurement may be off, while files come and go.
const REFUSING_CRAMPED_AFTER: Duration = Duration::from_millis(100);
/// A write that found no room is remembered for so long after it last asked.
const WANTED_MEMORY: Duration = Duration::from_secs(3);
/// A node that a write was too long for stays cramped for so long, so that leaderships do not circle among equal volumes.
const OVERSIZED_MEMORY: Duration = Duration::from_secs(60);
/// A write of more than this part of the node's space says nothing about how full that is. If it does not fit, only it is refused.
const OUTSIZED_PART: u64 = 4;
/// Admitted bytes count as on their way to the log for about so long. Some never arrive: their request fails.
const UNDER_WAY: Duration = Duration::from_secs(1);

/// What a write that adds data meets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// It goes on.
    Granted,
    /// It asks again in a moment.
    Deferred,
    /// It fails.
    Refused,
}

/// One node's budget. It admits everything until it has a plan, and never waits for the disk.
#[derive(Default)]
pub struct DiskBudget {
    is_limited: AtomicBool,
    has_no_room: AtomicBool,
    /// Bytes that were admitted or followed since the last plan.
    charged: AtomicU64,
    /// Up to so many of them need no look at the state.
    unchecked: AtomicU64,
    state: Mutex<State>,
    /// Asks for a new plan.
    pub(super) outdated: Notify,
}

#[derive(Default)]
struct State {
    plan: Option<(Plan, Instant)>,
    volume: Option<u64>,
    /// Bytes that were admitted before the plan, and had not reached the log.
    under_way: u64,
    /// The longest write that was deferred, and when it last asked.
    wanted: Option<(u64, Instant)>,
    /// Since when there is no room.
    closed: Option<Instant>,
    oversized: Option<Oversized>,
    /// The groups in which too many other voters refuse growth, and since when.
    outvoted: BTreeMap<GroupId, Instant>,
}

/// Writes that no compaction makes room for, while shorter ones fit.
#[derive(Clone, Copy)]
struct Oversized {
    bytes: u64,
    first: Instant,
    last: Instant,
}

impl DiskBudget {
    /// Whether writes have to ask.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.is_limited.load(Relaxed)
    }

    /// Asks for a write of so many bytes to a group that this node leads. The time is read only if room is short.
    pub fn admit(&self, group: GroupId, bytes: u64, now: impl FnOnce() -> Instant) -> Admission {
        let charged = self.charged.load(Relaxed).saturating_add(bytes);
        let mut admission = Admission::Granted;
        if charged >= self.unchecked.load(Relaxed) {
            admission = self.state.lock().admit(group, bytes, charged, now());
            if admission != Admission::Refused {
                self.outdated.notify_one();
            }
        }
        if admission == Admission::Granted {
            self.charged.fetch_add(bytes, Relaxed);
        }
        admission
    }

    /// Whether followers here may soon take no entries.
    pub(crate) fn has_no_room(&self) -> bool {
        self.has_no_room.load(Relaxed)
    }

    /// Whether a follower may take so many bytes of entries.
    pub(crate) fn admit_entries(&self, bytes: u64) -> bool {
        let charged = self.charged.load(Relaxed);
        if charged + bytes >= self.unchecked.load(Relaxed) {
            self.outdated.notify_one();
            if self.plan().is_some_and(|plan| charged >= plan.follower_room) {
                return false;
            }
        }
        self.charged.fetch_add(bytes, Relaxed);
        true
    }

    /// Whether writes are refused for lack of room on this node's volume.
    pub fn is_exhausted(&self, now: Instant) -> bool {
        self.state.lock().is_exhausted(now)
    }

    /// Whether writes are refused for lack of room here, or on the followers of a shard that this node leads.
    pub fn refuses_growth(&self, now: Instant) -> bool {
        let state = self.state.lock();
        state.is_exhausted(now) || state.outvoted.values().any(|since| *since + GRACE <= now)
    }

    /// The size of the volume in bytes, or of both if the log has its own.
    pub fn volume(&self) -> Option<u64> {
        self.state.lock().volume
    }

    /// Whether snapshots are needed at once.
    pub(crate) fn is_compaction_due(&self) -> bool {
        self.plan().is_some_and(|plan| plan.compaction.is_some())
    }

    /// Whether members may write snapshots whenever they see fit.
    pub(crate) fn allows_snapshots(&self) -> bool {
        self.plan().is_none_or(|plan| plan.compaction.is_none() && plan.room > 0)
    }

    /// See [`Plan::longest_log`].
    pub(crate) fn longest_log(&self) -> u64 {
        self.plan().map_or(u64::MAX, |plan| plan.longest_log)
    }

    /// Whether another node had better lead.
    pub(super) fn is_cramped(&self, now: Instant) -> bool {
        let state = self.state.lock();
        let refuses = state.plan.is_some_and(|(plan, _)| plan.refuses_growth);
        let delay = if refuses { REFUSING_CRAMPED_AFTER } else { CRAMPED_AFTER };
        state.oversized.is_some() || state.closed.is_some_and(|since| since + delay <= now)
    }

    /// The longest write that waits.
    pub(super) fn wanted(&self) -> u64 {
        self.state.lock().wanted.map_or(0, |(bytes, _)| bytes)
    }

    pub(super) fn set_volume(&self, bytes: u64) {
        self.state.lock().volume = Some(bytes);
    }

    /// Follows a new plan. The log has taken `written` bytes since the last one.
    pub(super) fn follow(&self, plan: Plan, written: u64, outvoted: &BTreeSet<GroupId>, now: Instant) {
        let mut state = self.state.lock();
        let age = state.plan.map_or(UNDER_WAY, |(_, made)| now - made);
        let earlier = state.under_way as f64 * UNDER_WAY.saturating_sub(age).div_duration_f64(UNDER_WAY);
        state.under_way = (earlier as u64 + self.charged.swap(0, Relaxed)).saturating_sub(written);
        state.plan = Some((plan, now));
        state.wanted = state.wanted.filter(|(bytes, asked)| {
            (plan.room..plan.longest_write).contains(bytes) && now < *asked + WANTED_MEMORY
        });
        let is_closed = plan.room == 0 || state.wanted.is_some();
        state.closed = is_closed.then_some(state.closed.unwrap_or(now));
        state.oversized = state
            .oversized
            .filter(|write| write.bytes >= plan.longest_write && now < write.last + OVERSIZED_MEMORY);
        self.has_no_room.store(plan.room == 0, Relaxed);
        state.outvoted.retain(|group, _| outvoted.contains(group));
        for group in outvoted {
            state.outvoted.entry(*group).or_insert(now);
        }
        let room = if outvoted.is_empty() { plan.room.saturating_sub(state.under_way) } else { 0 };
        self.unchecked.store(room / MEASURED_PART, Relaxed);
        self.is_limited.store(room < AMPLE, Relaxed);
    }

    /// The volume cannot be measured, so only the log's own limits hold.
    pub(super) fn lift(&self) {
        self.is_limited.store(false, Relaxed);
        self.has_no_room.store(false, Relaxed);
        *self.state.lock() = State::default();
    }

    fn plan(&self) -> Option<Plan> {
        self.state.lock().plan.map(|(plan, _)| plan)
    }
}

impl State {
    fn admit(&mut self, group: GroupId, bytes: u64, charged: u64, now: Instant) -> Admission {
        let Some((plan, made)) = self.plan else { return Admission::Granted };
        let until = |end: Instant| if now < end { Admission::Deferred } else { Admission::Refused };
        if let Some((_, asked)) = self.wanted.as_mut().filter(|(wanted, _)| *wanted <= bytes) {
            *asked = now;
        }
        if plan.refuses_growth {
            return until(self.closed.unwrap_or(made) + GRACE);
        }
        if let Some(since) = self.outvoted.get(&group) {
            return until(*since + GRACE);
        }
        if self.under_way.saturating_add(charged) < plan.room {
            return Admission::Granted;
        }
        if bytes >= plan.longest_write {
            if bytes > plan.capacity / OUTSIZED_PART {
                return Admission::Refused;
            }
            let first = self.oversized.map_or(now, |write| write.first);
            self.oversized = Some(Oversized { bytes, first, last: now });
            return until(first + GRACE);
        }
        self.wanted = self.wanted.max(Some((bytes, now)));
        until(self.closed.unwrap_or(made) + PATIENCE)
    }

    fn is_exhausted(&self, now: Instant) -> bool {
        let wait = if self.plan.is_some_and(|(plan, _)| plan.refuses_growth) { GRACE } else { PATIENCE };
        self.closed.is_some_and(|since| since + wait <= now)
            || self
                .oversized
                .is_some_and(|write| write.first + GRACE <= write.last && now < write.last + WANTED_MEMORY)
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Deferred, Granted, Refused};
    use super::*;
    use crate::space::plan::{Progress, Usage, plan};

    const SHARD: GroupId = GroupId(1);
    const PLAN: Plan = Plan {
        capacity: 10_000,
        compaction: None,
        refuses_growth: false,
        room: 1000,
        longest_write: 2000,
        follower_room: 1500,
        longest_log: 5000,
    };

    #[test]
    fn admitted_bytes_count_until_the_log_has_them() {
        let budget = DiskBudget::default();
        let now = Instant::now();
        budget.follow(PLAN, 0, &BTreeSet::new(), now);
        assert_eq!([600, 600].map(|bytes| budget.admit(SHARD, bytes, || now)), [Granted, Deferred]);
        budget.follow(PLAN, 0, &BTreeSet::new(), now);
        assert_eq!(budget.admit(SHARD, 600, || now), Deferred);
        budget.follow(PLAN, 600, &BTreeSet::new(), now);
        assert_eq!(budget.admit(SHARD, 600, || now), Granted);
        assert_eq!([900, 1].map(|bytes| budget.admit_entries(bytes)), [true, false]);
    }

    #[test]
    fn a_write_that_is_far_too_long_moves_no_leadership() {
        let budget = DiskBudget::default();
        let now = Instant::now();
        budget.follow(PLAN, 0, &BTreeSet::new(), now);
        assert_eq!([9000, 10].map(|bytes| budget.admit(SHARD, bytes, || now)), [Refused, Granted]);
        assert!(!budget.is_cramped(now));
    }

    #[test]
    fn a_write_that_stuck_compactions_make_no_room_for_is_refused() {
        let budget = DiskBudget::default();
        let mut now = Instant::now();
        let mut usage = Usage { available: 4 << 20, log: 96 << 20, files: 96 << 20, ..Usage::default() };
        for look in 0..100 {
            usage.wanted = budget.wanted();
            budget.follow(plan(&usage, Progress::Stuck), 0, &BTreeSet::new(), now);
            assert_eq!(budget.admit(SHARD, 1 << 20, || now), if look > 10 { Refused } else { Deferred });
            now += GRACE / 10;
        }
        assert!(budget.is_cramped(now) && budget.refuses_growth(now));
    }

    #[test]
    fn every_wait_ends_in_a_refusal() {
        let table = [
            (Plan { room: 0, refuses_growth: true, ..PLAN }, 1, None, GRACE),
            (Plan { room: 0, ..PLAN }, 1, None, PATIENCE),
            (PLAN, 2200, None, GRACE),
            (PLAN, 1, Some(SHARD), GRACE),
        ];
        for (plan, bytes, outvoted, wait) in table {
            let budget = DiskBudget::default();
            let now = Instant::now();
            budget.follow(plan, 0, &BTreeSet::from_iter(outvoted), now);
            assert_eq!([now, now + wait].map(|at| budget.admit(SHARD, bytes, || at)), [Deferred, Refused]);
            assert!(budget.refuses_growth(now + wait));
            assert_eq!(budget.is_cramped(now + wait), outvoted.is_none());
        }
    }
}
