//! Whether a node's memory is limited, and how a write that waits for room learns of a change.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_config::setting::Live;
use slotcast_config::sizing;

use crate::server::Server;

/// A write that waits for room looks again after so long, if nobody wakes it: the wake-up may have come just before it waited.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

impl Server {
    /// Whether any limit of memory holds here: this node's own, or another's.
    pub fn limits_memory(&self, live: &Live) -> bool {
        live.maxmemory > 0 || self.context.cluster.is_some() && !self.budget.peers.load().is_empty()
    }

    /// Waits until there may be room again.
    pub(crate) async fn room_changed(&self) {
        let _ = tokio::time::timeout(LOOK_AGAIN, self.budget.freed.notified()).await;
    }

    /// Follows CONFIG SET. To be called before clients are served.
    pub fn follow_memory_settings(&self) {
        let changed = self.budget.changed.clone();
        let (configured, clock) = (self.budget.configured.clone(), self.context.clock);
        let machine_limit = sizing::machine_limit(&self.context.config.startup);
        let import_limit = self.budget.import_limit.clone();
        import_limit.store(self.context.config.import_limit(), Relaxed);
        self.context.config.on_change(move |live| {
            import_limit.store(sizing::import_limit(live, machine_limit), Relaxed);
            configured.store(clock.now(), Relaxed);
            changed.notify_one();
        });
    }
}
