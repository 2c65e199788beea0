//! How the metadata group's leader learns the sizes of shards and the limits of nodes. This crate knows no keys, so the server lends
//! it the reports of its health check.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use slotcast_base::id::NodeId;
use slotcast_topology::Topology;
use slotcast_topology::change::Change;
use slotcast_topology::health::placement::sizes;
use slotcast_topology::health::report::Known;

/// Asks every node of a topology for its report; `None`: this node is stopping.
pub type AskNodes =
    Box<dyn Fn(Arc<Topology>) -> BoxFuture<'static, Option<BTreeMap<NodeId, Known>>> + Send + Sync>;

/// Empty until the server runs.
#[derive(Default)]
pub(crate) struct SizeSource(pub OnceLock<AskNodes>);

impl SizeSource {
    pub async fn ask(&self, topology: Arc<Topology>) -> Option<BTreeMap<NodeId, Known>> {
        self.0.get()?(topology).await
    }

    /// Why an empty node may not take a lost one's place, where it would inherit all replicas without the planner having a say.
    pub async fn objection(&self, topology: &Topology, change: &Change) -> Option<String> {
        let Change::Replace { old, id, .. } = change else { return None };
        let mut after = topology.clone();
        after.apply(after.epoch + 1, change);
        let after = Arc::new(after);
        let needed = sizes(&after, &self.ask(after.clone()).await?).too_much_for(&after, *id)?;
        Some(format!(
            "it would get the replicas of node {}, which take {} MB: raise its maxmemory",
            old.short(),
            needed.div_ceil(1 << 20)
        ))
    }
}
