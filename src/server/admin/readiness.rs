//! /ready: whether a load balancer should send clients to this node. It asks nobody, so probes cost the cluster nothing.
//!
//! A failover concerns all nodes at once and is only a pause, so nothing here depends on a shard having a leader at this moment.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_raft::group::Group;
use tokio::time::Instant;

use crate::server::Server;
use crate::server::dispatch::routing::standalone::FRESH;

/// Why it should not, in words for the operator.
pub fn obstacle(server: &Server) -> Option<String> {
    if server.is_stopping.load(Relaxed) {
        return Some("the node is shutting down".to_owned());
    }
    let (context, now) = (&server.context, Instant::now());
    let view = context.view()?;
    if !view.topology.staying().any(|id| id == view.me) || context.users.table().is_behind {
        return Some("the node is joining or leaving its cluster".to_owned());
    }
    if let Some(outage) = context.outage() {
        return Some(format!("the node cannot serve: {}", outage.words()));
    }
    let groups = context.groups.load();
    let is_fresh = |group: &Group| {
        group.is_within(FRESH, now)
            || group.as_of().is_some_and(|as_of| now.saturating_duration_since(as_of) <= FRESH)
    };
    view.topology.shards.iter().find_map(|(id, shard)| {
        if !view.reaches_quorum(*id) {
            return Some(format!("most replicas of {id} do not answer"));
        }
        let is_stale = shard.copies.contains_key(&view.me) && !groups.get(id).is_some_and(is_fresh);
        is_stale.then(|| format!("this node's replica of {id} is not up to date"))
    })
}
