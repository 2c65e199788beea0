//! Where a cluster comes from that goes on from others ([`alone`](crate::alone)): what their nodes go by when it
//! tells them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use slotcast_base::id::NodeId;
use slotcast_base::time::Millis;

/// Where a cluster comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The clusters that it goes on from.
    pub clusters: BTreeSet<u64>,
    /// When that was decided last. Epochs count from there, so that all are later than those of the clusters before.
    pub since: Millis,
    /// Nodes of theirs that are none of this one, and where they were.
    pub left: BTreeMap<NodeId, SocketAddr>,
}

impl Origin {
    /// Whether a node of this cluster, which comes from `theirs`, is to go over to the one that comes from here.
    pub fn precedes(&self, cluster: u64, theirs: Option<&Origin>) -> bool {
        let is_older_sibling =
            |theirs: &Origin| !theirs.clusters.is_disjoint(&self.clusters) && theirs.since < self.since;
        self.clusters.contains(&cluster) || theirs.is_some_and(is_older_sibling)
    }
}
