//! From the replicated state of the shards' imports to the figures that a node shows.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_keyspace::import::{ImportState, ImportStatus, SourceProgress};
use slotcast_topology::health::import::{Imports, Phase, Progress, STALLED_AFTER};

/// A source that has sent no batch for so long has missed some, and its silence counts as lag.
const OVERDUE: Millis = 3_000;

/// Times what the log has no time of: imports that have had no batch yet, and refused batches.
#[derive(Default)]
pub struct ImportWatch {
    /// When this node first saw each shard's import with this id.
    first_seen: Mutex<BTreeMap<(GroupId, String), Millis>>,
    /// When this node last refused a batch for lack of room.
    refused_at: Mutex<Option<Millis>>,
}

impl ImportWatch {
    /// Notes that a batch has found no room.
    pub fn note_full(&self, now: Millis) {
        *self.refused_at.lock() = Some(now);
    }

    /// Whether one has lately. The tool's heartbeats keep such an import from counting as stalled.
    pub fn is_full(&self, now: Millis) -> bool {
        self.refused_at.lock().is_some_and(|at| now < at + STALLED_AFTER)
    }

    /// Takes the imports of all replicas here, each with the time of its log. `now` is the node's.
    pub fn look(
        &self,
        shards: impl Iterator<Item = (GroupId, ImportStatus, Millis)>,
        now: Millis,
    ) -> Imports {
        let mut first_seen = self.first_seen.lock();
        let before = std::mem::take(&mut *first_seen);
        let active = shards.filter(|(_, status, _)| status.state.is_active());
        let figures = active.map(|(shard, status, log_time)| {
            let import = (shard, status.id.clone());
            let since = before.get(&import).copied().unwrap_or(now);
            first_seen.insert(import, since);
            (shard, progress(&status, log_time, now.saturating_sub(since)))
        });
        figures.collect()
    }
}

fn progress(status: &ImportStatus, log_time: Millis, open_for: Millis) -> Progress {
    let sources = || status.sources.values();
    let silence = |source: &SourceProgress| log_time.saturating_sub(source.applied_at);
    let lag_of = |source: &SourceProgress| match silence(source) {
        silence @ OVERDUE.. => source.lag.saturating_add(silence),
        _ => source.lag,
    };
    let idle = sources().map(silence).min().unwrap_or(open_for);
    let lag = sources().map(lag_of).max().filter(|_| sources().all(|source| source.is_following));
    let phase = match lag {
        _ if status.state == ImportState::Broken => Phase::Broken,
        _ if idle >= STALLED_AFTER => Phase::Stalled,
        Some(_) => Phase::Following,
        None => Phase::Copying,
    };
    // Sources may count in different units, so each weighs the same.
    let sum: Option<u128> = sources().map(percent_of).sum();
    let percent = sum.map(|sum| (sum / sources().len().max(1) as u128) as u8);
    Progress { phase, percent, lag, idle, error: status.error.clone() }
}

/// A total may be an estimate, so only the end of the copy makes 100.
fn percent_of(source: &SourceProgress) -> Option<u128> {
    match source.done {
        _ if source.is_following => Some(100),
        0 => Some(0),
        done => Some((u128::from(done) * 100).checked_div(source.total.into())?.min(99)),
    }
}
