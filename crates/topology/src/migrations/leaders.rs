//! One leader for both shards of a migration.
//!
//! Keys go from the source's leader to the target's leader, and from there to its followers. If one node leads both shards, they cross
//! the bus twice instead of three times. The shards' preferred leaders do not change, so the leaderships return by themselves.

use std::collections::BTreeSet;

use slotcast_base::id::{GroupId, NodeId};

use crate::Topology;

impl Topology {
    /// The node that should lead a shard, and its partner, during the migration that it is at work in. `None`: its usual leader.
    pub fn migration_leader(&self, shard: GroupId, silent: &BTreeSet<NodeId>) -> Option<NodeId> {
        let migration = self.migrations.open.iter().find(|open| open.from == shard || open.to == shard)?;
        if !migration.shares_leader || !self.migrations.is_at_work(migration) {
            return None;
        }
        let source = self.shards.get(&migration.from)?;
        let target = self.shards.get(&migration.to)?;
        let mut candidates = [source.home, target.home].into_iter().chain(source.voting());
        candidates.find(|id| {
            source.votes(*id) && target.votes(*id) && !silent.contains(id) && !self.has_stale_name(*id)
        })
    }
}
