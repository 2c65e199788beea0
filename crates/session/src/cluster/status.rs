//! CLUSTER INFO: does the cluster serve?

use std::collections::BTreeSet;

use slotcast_base::id::NodeId;
use slotcast_net::bus::roster::Roster;
use slotcast_topology::view::View;
use slotcast_wire::slot::SLOTS;
use tokio::time::Instant;

use crate::context::Context;

/// The figures of CLUSTER INFO.
#[derive(Debug, PartialEq, Eq)]
pub struct Status {
    /// Whether this node is a member, and all slots are served, or as many as `cluster-require-full-coverage` asks for.
    pub is_ok: bool,
    /// Slots that belong to a shard.
    pub assigned: usize,
    /// Of these, slots whose shard has a leader that answers and has a majority, or is being handed over; and a copy here if there should be one.
    pub served: usize,
    /// Nodes, this one included.
    pub nodes: usize,
    /// Nodes that lead slots.
    pub masters: usize,
    /// Shards; a node may lead several.
    pub shards: usize,
    /// The topology's.
    pub epoch: u64,
    /// What all nodes understand (see [`slotcast_base::version`]).
    pub version: u16,
    /// See [`View::waits`].
    pub waits: Option<String>,
}

impl Status {
    /// Reads them off the view.
    pub fn of(context: &Context, view: &View) -> Self {
        let ranges = view.topology.slots.ranges();
        let now = Instant::now();
        let is_led = |shard| !context.is_leaderless(view, shard) || view.is_in_handover(shard, now);
        let served = |shard| is_led(shard) && view.has_copy(shard);
        let served = ranges.iter().filter(|range| served(range.shard));
        let served = served.map(|range| usize::from(range.last - range.first) + 1).sum();
        let has_started = || view.topology.shards.keys().all(|shard| view.has_copy(*shard));
        let owning =
            view.topology.shards.keys().filter(|shard| !view.topology.slots.ranges_of(**shard).is_empty());
        let masters: BTreeSet<NodeId> = owning.filter_map(|shard| view.listed(*shard)).collect();
        let is_covered = served == SLOTS || served > 0 && context.may_lack_shards(view) && has_started();
        Self {
            // A joining node passes through the topologies from before it came.
            is_ok: is_covered && view.topology.nodes.contains_key(&view.me),
            assigned: view.topology.slots.assigned(),
            served,
            nodes: view.topology.nodes.len().max(1),
            masters: masters.len(),
            shards: view.topology.shards.len(),
            epoch: view.topology.epoch,
            version: view.topology.version,
            waits: view.waits.clone(),
        }
    }

    /// The lines.
    pub fn text(&self, links: &Roster) -> String {
        let lines = [
            ("cluster_slots_assigned", self.assigned as u64),
            ("cluster_slots_ok", self.served as u64),
            ("cluster_slots_pfail", 0),
            ("cluster_slots_fail", (self.assigned - self.served) as u64),
            ("cluster_known_nodes", self.nodes as u64),
            ("cluster_size", self.masters as u64),
            ("cluster_current_epoch", self.epoch),
            ("cluster_my_epoch", self.epoch),
            ("cluster_stats_messages_sent", links.sent.count()),
            ("cluster_stats_messages_received", links.received.count()),
            ("total_cluster_links_buffer_limit_exceeded", 0),
        ];
        let waits = self.waits.iter().map(|waits| format!("cluster_waits_for:{waits}\r\n"));
        let (shards, version) = (self.shards, self.version);
        let own =
            format!("cluster_shards:{shards}\r\ncluster_version:{version}\r\n{}", waits.collect::<String>());
        let state = if self.is_ok { "ok" } else { "fail" };
        let lines = lines.map(|(name, value)| format!("{name}:{value}\r\n")).concat();
        format!("cluster_state:{state}\r\n{lines}{own}")
    }
}
