//! The other nodes' copies of the shards that this node leads, as the leader knows them: what INFO, ROLE, /metrics and
//! CLUSTER HEALTH tell of replication.
//!
//! A Redis has one log and counts its bytes; here each shard has one, of entries. What is shown as a node's offset is the
//! sum over the shards led here, so that "offset of the master less offset of the replica" is what the replica lacks.

use std::collections::BTreeMap;

use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_raft::group::Group;
use slotcast_raft::state::Follower;
use slotcast_topology::PortKind;
use slotcast_topology::copies::{CopyState, Led};
use tokio::time::Instant;

use crate::cluster::naming::Naming;
use crate::context::Context;

/// A node with copies of shards that are led here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// Which.
    pub node: NodeId,
    /// Where clients reach it.
    pub host: String,
    /// See `host`.
    pub port: u16,
    /// Entries it has of all that were written here.
    pub offset: u64,
    /// Whether all its copies vote; one that does not is still being brought up.
    pub votes: bool,
    /// Seconds since all of its copies have answered.
    pub silent: u64,
}

/// The master that this node is shown as a replica of (see `session::cluster`), though it may follow others too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Followed {
    /// Where clients reach it.
    pub host: String,
    /// See `host`.
    pub port: u16,
    /// Whether it answers.
    pub answers: bool,
    /// Entries that this node has of its shards' logs.
    pub offset: u64,
}

/// All of them that answer, and how many entries were written here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replicas {
    /// Entries in the logs of the shards led here.
    pub written: u64,
    /// By node.
    pub nodes: Vec<Replica>,
}

impl Context {
    /// The shards that this node leads, with their copies elsewhere.
    pub fn led(&self) -> BTreeMap<GroupId, Led> {
        let groups = self.groups.load();
        let led = groups.iter().filter(|(shard, _)| self.leads(**shard));
        led.map(|(shard, group)| (*shard, led_by(group, Instant::now()))).collect()
    }

    /// The master of this node where a client has come to it as to a replica. During an outage the standalone port is a replica
    /// that has lost its master, which is what load balancers and Sentinel clients check for.
    pub fn followed(&self, port: PortKind) -> Option<Followed> {
        if port.standalone && self.outage().is_some() {
            return Some(Followed { host: "?".to_owned(), port: 0, answers: false, offset: 0 });
        }
        let view = self.view()?;
        let master = self.listings.followed(&view, port)?;
        let groups = self.groups.load();
        let of_master = groups.iter().filter(|(shard, _)| view.listed(**shard) == Some(master.id));
        let offset = of_master.map(|(_, group)| group.state().borrow().last_log).sum();
        let (host, port) = (Naming::general(self).host(master.node), master.ports.of(port.tls));
        Some(Followed { host, port, answers: master.answers, offset })
    }

    /// What INFO and ROLE list. At the standalone port nobody: clients would follow the addresses to ports that redirect.
    pub fn replicas_shown_at(&self, port: PortKind) -> Replicas {
        let replicas = self.replicas();
        if port.standalone { Replicas { nodes: Vec::new(), ..replicas } } else { replicas }
    }

    /// The nodes with copies of the shards that this node leads.
    pub fn replicas(&self) -> Replicas {
        let (Some(view), led) = (self.view(), self.led()) else { return Replicas::default() };
        let written = led.values().map(|led| led.last).sum();
        let mut nodes: BTreeMap<NodeId, Replica> = BTreeMap::new();
        for copy in led.values().flat_map(|led| &led.copies) {
            let Some(node) = view.topology.nodes.get(&copy.node) else { continue };
            if view.unreachable.contains(&copy.node) {
                continue;
            }
            let replica = nodes.entry(copy.node).or_insert_with(|| Replica {
                node: copy.node,
                host: Naming::general(self).host(node),
                port: node.client_port(),
                offset: written,
                votes: true,
                silent: 0,
            });
            replica.offset = replica.offset.saturating_sub(copy.behind);
            replica.votes &= copy.votes;
            replica.silent = replica.silent.max(copy.silent_millis / 1000);
        }
        Replicas { written, nodes: nodes.into_values().collect() }
    }
}

fn led_by(group: &Group, now: Instant) -> Led {
    let state = group.state();
    let state = state.borrow();
    let copy = |(id, follower): (&MemberId, &Follower)| {
        let (voter, learner) = (state.voters.get(id), state.learners.get(id));
        let silent = follower.heard.map_or(0, |heard| now.saturating_duration_since(heard).as_millis());
        Some(CopyState {
            node: voter.or(learner)?.node,
            votes: voter.is_some(),
            behind: state.last_log.saturating_sub(follower.matched.unwrap_or(0)),
            silent_millis: silent as u64,
        })
    };
    Led { last: state.last_log, copies: state.followers.iter().filter_map(copy).collect() }
}
