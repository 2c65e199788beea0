//! When a member's snapshot is written to disk: once the log since the last one has grown so long that a restart would
//! take longer by it than by the snapshot. The log up to there may then go.
//!
//! Counted is the log of all members together, because that is what the files hold: a member with a single entry in the
//! oldest file keeps all files. So all members are saved in turn, and the log is compared with all their snapshots together:
//! however many there are, snapshots write half as much as the log does, or less: a small cache that turns over in seconds would
//! be writing snapshots all the time, so where the disk has room to spare the log may grow longer, until the writes cease.
//! States that have grown count by their new size: a log that has only filled them is no longer than the snapshots in its place.
//! Where the disk has too little room, `raft/space` has snapshots written earlier; where the states have shrunk, `raft/storage/shrinking`.

use std::sync::Arc;
use std::time::Duration;

use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;

use crate::member::inside::Inside;
use crate::storage::attempts::Demand;
use crate::storage::retention::{self, Lacking};
use crate::wal::Key;
use crate::wal::log::Wal;

/// Before the first snapshot. When a node starts, other members still read their logs, and nobody is served by theirs meanwhile.
const START: Duration = Duration::from_secs(5);
/// The log grows to so many times the snapshots of all members.
const GROWTH: u64 = 2;
/// Where there is room to spare it grows to so many times, as far as that room goes, or else by their size once more.
const SPARE_GROWTH: u64 = 8;
/// But not beyond so many entries: a restart takes the longer the more they are.
const SPARE_ENTRIES: u64 = 1 << 19;
/// A log that has taken so long for this part of `GroupOptions::log_bytes` is quiet: snapshots are in nobody's way then.
const QUIET: (Duration, u64) = (Duration::from_secs(2), 64);
/// Between two looks.
const LOOK: Duration = Duration::from_millis(500);
/// After a snapshot that could not be written.
const PAUSE: Duration = Duration::from_secs(10);

/// What is known of one member's snapshots. Belongs to its driver.
pub struct Saving {
    /// How much had been written to the log when the last snapshot was cut.
    since: Option<u64>,
    /// The index it covers.
    covered: Option<u64>,
    /// The index up to which the files may go.
    released: Option<u64>,
    next_look: Option<Instant>,
    /// No snapshot is written before this.
    begins: Instant,
    task: Option<tokio::task::JoinHandle<bool>>,
    /// Where the log stood when the one being written was cut.
    cut_at: u64,
    /// When the log was last seen to grow by its part of [`QUIET`], and where it stood then.
    busy: (Instant, u64),
}

impl Saving {
    /// Of a member that starts `now`.
    pub fn new(now: Instant) -> Saving {
        let (since, covered, released, next_look, task) = Default::default();
        Saving { since, covered, released, next_look, begins: now + START, task, cut_at: 0, busy: (now, 0) }
    }

    /// Looks whether a snapshot has come to the disk, and whether one should.
    pub async fn look(&mut self, inside: &Arc<Inside>, lacking: &Lacking, now: Instant) {
        let Some((wal, key)) = inside.log.behind_it() else { return };
        if self.next_look.is_some_and(|at| now < at) && !inside.kept.budget.is_compaction_due() {
            return;
        }
        self.next_look = Some(now + LOOK);
        let mut cut_at = None;
        if let Some(task) = self.task.take_if(|task| task.is_finished()) {
            match task.await {
                Ok(true) => cut_at = Some(self.cut_at),
                _ => self.begins = now + PAUSE,
            }
        }
        self.cover(inside, wal, cut_at);
        let least = inside.options.log_bytes;
        if wal.written() > self.busy.1 + least as u64 / QUIET.1 {
            self.busy = (now, wal.written());
        }
        let entries = uncovered_entries(inside);
        let snapshots = expected_bytes(snapshot_bytes(inside), state_bytes(inside), entries);
        let usual = (least as u64).max(GROWTH * snapshots);
        let spare = retention::spare(least, free(inside, wal)).min(if now < self.busy.0 + QUIET.0 {
            u64::MAX
        } else {
            usual
        });
        self.release(inside, (wal, key), lacking, spare);
        let since = *self.since.get_or_insert_with(|| wal.written().saturating_sub(wal.behind(key)));
        let grown = wal.written().saturating_sub(since);
        let spare = if entries < SPARE_ENTRIES && now < self.busy.0 + QUIET.0 { spare } else { 0 };
        let is_long = grown > longest(least as u64, snapshots, spare);
        // Not what is still there: a follower may hold files back that the newest snapshot covers already.
        let has_news = wal.since(key, self.covered.map_or(0, |covered| covered + 1)) > 0;
        // Short of room, the order of the members' snapshots matters, and one that does not fit would only fill the disk.
        let has_room = inside.kept.budget.allows_snapshots();
        if self.task.is_none() && now >= self.begins && is_long && has_news && has_room {
            self.cut_at = wal.written();
            self.task = Some(spawn_joined(Class::Control, save(inside.clone(), grown)));
        }
    }

    /// Takes note of the newest snapshot, whether written here or received.
    fn cover(&mut self, inside: &Inside, wal: &Wal, cut_at: Option<u64>) {
        let newest = inside.kept.newest();
        if newest > self.covered || cut_at.is_some() {
            self.covered = newest;
            // The log behind one that was found at the start counts, or it would grow with every restart.
            self.since = self.since.map(|_| cut_at.unwrap_or_else(|| wal.written()));
        }
    }

    /// Lets the files go that the newest snapshot covers, but for those from which a follower can still catch up: `spare` bytes at
    /// most for one that is silent.
    fn release(&mut self, inside: &Inside, (wal, key): (&Wal, Key), lacking: &Lacking, spare: u64) {
        let Some(covered) = self.covered.filter(|_| self.covered > self.released) else { return };
        let readable = wal.readable(key);
        let most =
            retention::spare_for_awaited(inside.options.log_bytes, snapshot_bytes(inside), free(inside, wal));
        let is_awaited = |index: &u64| lacking.prompt.contains(index) || lacking.cuts.contains(index);
        let most = |index: &u64| if is_awaited(index) { most } else { spare };
        let has_room = inside.log.takes_entries();
        let is_held =
            |index: &u64| has_room && readable.contains(index) && wal.since(key, *index) <= most(index);
        let kept = lacking.all().filter(is_held).fold(covered + 1, u64::min);
        if let Some(upto) = kept.checked_sub(1).filter(|upto| Some(*upto) > self.released) {
            self.released = Some(upto);
            wal.release(key, upto);
        }
    }
}

/// Bytes of log after which a snapshot is written: `least` or more, on a node whose snapshots have so many bytes, with `spare` to spare.
fn longest(least: u64, snapshots: u64, spare: u64) -> u64 {
    let of_small = (SPARE_GROWTH * snapshots).min(spare);
    let of_large = GROWTH * snapshots + snapshots.min(spare);
    least.max(of_small).max(of_large)
}

/// Bytes of snapshots that a log of so many entries is compared with: those that are `stored`, or the next ones if the states' `memory`
/// has outgrown them. A file is somewhat shorter than its state, so a state that keeps its size counts as stored.
fn expected_bytes(stored: u64, memory: u64, entries: u64) -> u64 {
    if entries < SPARE_ENTRIES { stored.max(memory / 4 * 3) } else { stored }
}

/// Memory of the states of all members on this node.
fn state_bytes(inside: &Inside) -> u64 {
    inside.members.read().values().map(|member| member.kept.need().data.current).sum()
}

/// Bytes of the disk that are free, and not set aside for the next snapshots.
fn free(inside: &Inside, wal: &Wal) -> u64 {
    wal.free().min(inside.kept.budget.longest_log())
}

/// Bytes of the newest snapshots of all members on this node.
fn snapshot_bytes(inside: &Inside) -> u64 {
    inside.members.read().values().map(|member| member.kept.newest_bytes()).sum()
}

/// Entries of all members on this node behind their newest snapshots.
fn uncovered_entries(inside: &Inside) -> u64 {
    let last = |member: &Inside| member.log.last().map_or(0, |id| id.index);
    inside
        .members
        .read()
        .values()
        .map(|member| last(member).saturating_sub(member.kept.newest().unwrap_or(0)))
        .sum()
}

/// Writes a snapshot, after the log has `grown` by so many bytes; whether it is on the disk.
pub async fn save(inside: Arc<Inside>, grown: u64) -> bool {
    let Ok(turn) = inside.saving.acquire().await else { return false };
    save_in_turn(&inside, grown, Demand::Background, turn).await
}

/// The same for a caller that has the node's [turn](Inside::saving).
pub async fn save_in_turn(inside: &Inside, grown: u64, demand: Demand, _turn: SemaphorePermit<'_>) -> bool {
    let group = inside.options.group;
    let begun = Instant::now();
    match inside.save_snapshot(demand).await {
        Ok(index) => {
            let seconds = begun.elapsed().as_secs_f32();
            tracing::info!(
                "{group}: a snapshot up to entry {index} is on disk after {seconds:.1} s ({} MB of log since the last)",
                grown >> 20
            );
            true
        }
        Err(error) => {
            tracing::warn!("{group}: no snapshot could be written, so the log stays: {error}");
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_has_only_filled_the_states_stays_unless_its_entries_are_many() {
        let allowed = |stored, memory, entries| longest(64, expected_bytes(stored, memory, entries), 0);
        assert_eq!([0, 60, 180, 400].map(|stored| allowed(stored, 200, 1000)), [300, 300, 360, 800]);
        assert_eq!(allowed(60, 200, SPARE_ENTRIES), 120);
    }

    #[test]
    fn spare_room_puts_snapshots_off_at_any_size() {
        let snapshots = [1, 100, 200, 600, 4000];
        assert_eq!(snapshots.map(|size| longest(64, size, 0)), [64, 200, 400, 1200, 8000]);
        assert_eq!(snapshots.map(|size| longest(64, size, 1024)), [64, 800, 1024, 1800, 9024]);
    }
}
