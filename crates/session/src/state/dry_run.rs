//! A request for the planner's remaining steps, while it waits for the nodes to say how full they are.

use std::collections::BTreeSet;

use slotcast_base::id::NodeId;
use slotcast_topology::Topology;
use slotcast_topology::capacity::Sizes;
use slotcast_topology::planning::plan;
use slotcast_wire::reply::Reply;

/// CLUSTER ARRANGE without arguments, or with DRYRUN.
pub struct DryRun {
    /// With the request's wish applied.
    pub topology: Topology,
    /// Nodes that do not answer.
    pub silent: BTreeSet<NodeId>,
}

impl DryRun {
    /// Lists the steps. Transactions and scripts cannot wait for sizes, and pass the default.
    pub fn answer(&self, sizes: &Sizes, reply: &mut Reply<'_>) {
        let steps = plan(&self.topology, &self.silent, sizes);
        reply.array(steps.len());
        steps.iter().for_each(|step| reply.bulk(step.as_bytes()));
    }
}
