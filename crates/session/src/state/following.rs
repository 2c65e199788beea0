//! A connection's subscription to the stream of invalidations, and which slots are whose. What was asked for is parsed
//! elsewhere, and what is new is pushed elsewhere.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_topology::view::View;
use slotcast_tracking::feed::{Feed, SlotOwners};
use slotcast_tracking::rings::{Listening, Rings};
use slotcast_tracking::slots::Slots;

use crate::shared::clients::Client;

/// A connection's subscription.
pub struct Following {
    /// What it is told.
    pub feed: Feed,
    /// Between two heartbeats.
    pub heartbeat: Duration,
    /// How long changes may be gathered before they are pushed.
    pub max_delay: Duration,
    /// Whether it is told of mirrors too.
    pub is_standalone: bool,
    /// Woken by news.
    pub listening: Listening,
}

impl Following {
    /// Begins to be woken.
    pub fn new(feed: Feed, rings: Arc<Rings>, client: Arc<Client>) -> Self {
        let listening = Listening::join(rings, client);
        Self { feed, heartbeat: Duration::ZERO, max_delay: Duration::ZERO, is_standalone: false, listening }
    }
}

/// The slots of shards, as this node sees the cluster.
pub struct ShardSlots(pub Option<Arc<View>>);

impl SlotOwners for ShardSlots {
    fn slots(&self, shard: GroupId) -> (Slots, u64) {
        let Some(view) = &self.0 else { return (Slots::all(), 0) };
        (view.topology.slots.slots_of(shard).collect(), view.topology.epoch)
    }

    fn changed(&self, shard: GroupId) -> u64 {
        self.0.as_ref().map_or(0, |view| view.topology.migrations.epoch_of(shard))
    }
}
