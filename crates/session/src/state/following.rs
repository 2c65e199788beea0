//! A connection's subscription to the stream of invalidations, and which slots are whose. What was asked for is parsed
//! elsewhere, and what is new is pushed elsewhere.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_topology::view::View;
use slotcast_tracking::crowd::Listening;
use slotcast_tracking::feed::{Feed, SlotOwners};
use slotcast_tracking::pace::Pace;
use slotcast_tracking::slots::Slots;

/// A connection's subscription.
pub struct Following {
    /// What it is told.
    pub feed: Feed,
    /// Between two heartbeats.
    pub heartbeat: Duration,
    /// How long changes may be gathered before they are pushed.
    pub pace: Pace,
    /// The subscriber has asked for a heartbeat now.
    pub is_heartbeat_wanted: bool,
    /// Whether it is told of mirrors too.
    pub is_standalone: bool,
    /// Woken by news.
    pub listening: Listening,
}

/// The slots of shards in one database, as this node sees the cluster.
pub struct ShardSlots {
    /// None on a single node.
    pub view: Option<Arc<View>>,
    /// A numbered one has all its slots on one shard.
    pub database: u32,
}

impl ShardSlots {
    /// Whether a shard may have keys of the database.
    pub fn includes(&self, shard: GroupId) -> bool {
        self.database == 0
            || self.view.as_ref().is_none_or(|view| view.topology.whole(self.database) == Some(shard))
    }
}

impl SlotOwners for ShardSlots {
    fn slots(&self, shard: GroupId) -> (Slots, u64) {
        let Some(view) = &self.view else { return (Slots::all(), 0) };
        let slots = match self.database {
            0 => view.topology.slots.slots_of(shard).collect(),
            _ if self.includes(shard) => Slots::all(),
            _ => Slots::default(),
        };
        (slots, view.topology.epoch)
    }

    fn changed(&self, shard: GroupId) -> u64 {
        let view = self.view.as_ref().filter(|_| self.database == 0);
        view.map_or(0, |view| view.topology.migrations.epoch_of(shard))
    }
}
