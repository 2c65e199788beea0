//! Watches how long writes wait, and how fast the disk is.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_config::setting::Fsync;
use slotcast_keyspace::journal::queue::{Journal, Stage};
use slotcast_raft::wal::flush::Condition;
use slotcast_raft::wal::log::Wal;
use slotcast_session::context::Context;
use slotcast_session::info::exposition::DiskSpeed;
use tokio::time::{Instant, sleep};

use crate::node::health::backlog::Backlog;
use crate::node::health::holds;
use crate::node::health::slowness::Slowness;
use crate::server::admin::health::readings::WriteReading;
use crate::server::{SINGLE, Server};

/// Between two samples.
const INTERVAL: Duration = Duration::from_millis(250);
/// No failover keeps a write waiting for so long.
const OVERDUE: Duration = Duration::from_secs(3);
/// With `appendfsync everysec`, a write waits so long for its sync to begin.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);

/// The state between two samples.
#[derive(Default)]
struct Watch {
    /// Of the shards that are led here.
    unapplied: BTreeMap<GroupId, Backlog>,
    /// Of a single node's journal.
    unwritten: Backlog,
    unsynced: Backlog,
    slowness: Slowness,
}

/// Samples for ever.
pub async fn watch(server: Arc<Server>, wal: Option<Wal>) {
    let context = &*server.context;
    let mut watch = Watch::default();
    loop {
        let now = Instant::now();
        let mut reading = match context.journal() {
            Some(journal) => watch.journal(&journal, context.config.live().appendfsync, now),
            None => WriteReading {
                disk: wal.as_ref().map(speed),
                overdue: watch.overdue_shards(context, now),
                lasting_holds: holds::sample(&server),
                ..WriteReading::default()
            },
        };
        reading.slowness = watch.slowness.judge(reading.disk.unwrap_or_default(), now);
        reading.is_stalled = wal.as_ref().is_some_and(|wal| *wal.condition().borrow() == Condition::Stalled);
        server.readings.writes.store(Arc::new(reading));
        sleep(INTERVAL).await;
    }
}

fn speed(wal: &Wal) -> DiskSpeed {
    let timing = wal.timing();
    DiskSpeed {
        sync: Some(timing.sync),
        lag: timing.lag,
        unsynced: timing.unsynced,
        queued_bytes: timing.queued_bytes as u64,
    }
}

impl Watch {
    fn journal(&mut self, journal: &Journal, fsync: Fsync, now: Instant) -> WriteReading {
        let end = journal.appended();
        let has_reached = |stage| move |position| journal.is_ready((stage, position), true);
        let unwritten = self.unwritten.age(end, has_reached(Stage::Written), now);
        let unsynced = self.unsynced.age(end, has_reached(Stage::Synced), now);
        let lag = match fsync {
            Fsync::Always => unsynced,
            Fsync::EverySecond => unwritten.max(unsynced.saturating_sub(SYNC_INTERVAL)),
            Fsync::Never => unwritten,
        };
        let reply_wait = if fsync == Fsync::Always { unsynced } else { unwritten };
        WriteReading {
            disk: Some(DiskSpeed { sync: None, lag, unsynced, queued_bytes: journal.sizes().buffered }),
            overdue: Vec::from_iter((reply_wait >= OVERDUE).then_some(SINGLE)),
            ..WriteReading::default()
        }
    }

    fn overdue_shards(&mut self, context: &Context, now: Instant) -> Vec<GroupId> {
        let mut before = std::mem::take(&mut self.unapplied);
        let mut overdue = Vec::new();
        // A deposed leader that is cut off keeps its last entries unapplied, while its successor serves.
        for (shard, group) in context.groups.load().iter().filter(|(_, group)| group.lease().is_valid(now)) {
            let state = group.state();
            let state = state.borrow();
            let mut backlog = before.remove(shard).unwrap_or_default();
            if backlog.age(state.last_log, |index| index <= state.last_applied, now) >= OVERDUE {
                overdue.push(*shard);
            }
            self.unapplied.insert(*shard, backlog);
        }
        overdue
    }
}
