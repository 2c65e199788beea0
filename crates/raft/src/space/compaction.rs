//! Writes snapshots of all members when the plan asks for them. They share the log's files, so only all together free it.

use std::sync::Arc;
use std::time::Duration;

use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::member::inside::Inside;
use crate::space::plan::{Progress, SnapshotSizes};
use crate::storage::saving::save;

/// After its last snapshot, a compaction waits so long for the log's files to go.
const REMOVAL: Duration = Duration::from_millis(400);
/// After so many compactions in a row that freed nothing, no write waits for the next ...
const ATTEMPTS: u32 = 3;
/// ... which begins after this pause.
const PAUSE: Duration = Duration::from_secs(10);

/// A node's compactions, one at a time.
#[derive(Default)]
pub struct Compaction {
    task: Option<JoinHandle<()>>,
    /// When the last one ended, if another has been due ever since.
    ended: Option<Instant>,
    /// How many have ended since the log shrank.
    attempts: u32,
    log_bytes: u64,
}

impl Compaction {
    /// How it goes, with a log of so many bytes.
    pub fn observe(&mut self, log_bytes: u64, now: Instant) -> Progress {
        if self.task.take_if(|task| task.is_finished()).is_some() {
            self.ended = Some(now);
            self.attempts = self.attempts.saturating_add(1);
        }
        if log_bytes < std::mem::replace(&mut self.log_bytes, log_bytes) {
            self.attempts = 0;
        }
        if self.task.is_some() || self.ended.is_some_and(|ended| now < ended + REMOVAL) {
            Progress::Running
        } else if self.attempts >= ATTEMPTS {
            Progress::Stuck
        } else {
            Progress::Idle
        }
    }

    /// Begins one if it `is_due`, unless it is too early after the last.
    pub fn follow(&mut self, is_due: bool, members: Vec<Arc<Inside>>, now: Instant) {
        let pause = if self.attempts >= ATTEMPTS { PAUSE } else { REMOVAL };
        if !is_due {
            self.ended = None;
        } else if self.task.is_none() && self.ended.is_none_or(|ended| ended + pause <= now) {
            self.task = Some(spawn_joined(Class::Control, compact(members)));
        }
    }
}

/// Of a member's snapshots.
pub fn sizes(member: &Inside) -> SnapshotSizes {
    SnapshotSizes { stored: member.kept.newest_bytes(), next: member.kept.next_bytes() }
}

async fn compact(mut members: Vec<Arc<Inside>>) {
    members.sort_by_cached_key(|member| sizes(member).order());
    for member in members {
        let Some((wal, key)) = member.log.behind_it() else { continue };
        if member.has_state() && member.has_unsaved_entries() {
            save(member.clone(), wal.behind(key)).await;
        }
        member.release_covered();
    }
}
