//! The topology: which nodes there are, which shards, which slots each owns, which nodes hold a copy of it.
//!
//! It is the metadata group's state: a [`change::Change`] goes through that group's log, every node applies it and
//! publishes the new [`Topology`], whose `epoch` is the log index. Pure data and functions: who proposes a change,
//! and what a node does about one, is `meta`'s and `node`'s concern; who leads a shard *right now* is known best by
//! that shard's own group, and the view that a node routes by ([`view::View`]) puts the two together.
//!
//! A part of the slotcast server, without a stable API.

pub mod abandonment;
pub mod accounts;
pub mod alone;
pub mod arrangement;
pub mod bulletin;
pub mod capacity;
pub mod change;
pub mod copies;
mod databases;
mod division;
pub mod formation;
pub mod gathering;
pub mod health;
pub mod memory_settings;
pub mod migrations;
mod offers;
pub mod origin;
pub mod past;
mod placement;
pub mod planning;
pub mod regions;
pub mod revival;
mod roles;
pub mod route;
pub mod skips;
pub mod slot_map;
pub mod stale_names;
pub mod standalone;
pub mod view;
mod zones;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::version::{self, first};

use crate::accounts::Accounts;
use crate::migrations::Migrations;
use crate::origin::Origin;
use crate::skips::Skip;
use crate::slot_map::SlotMap;

/// The metadata group's state. Cloned and published whole on each change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Log index of the last change.
    pub epoch: u64,
    /// All nodes that belong to the cluster.
    pub nodes: BTreeMap<NodeId, Node>,
    /// All shards.
    pub shards: BTreeMap<GroupId, Shard>,
    /// Which shard owns which slot.
    pub slots: SlotMap,
    /// Members of the metadata group.
    pub meta: BTreeMap<NodeId, MemberId>,
    /// The next member id to hand out; ids are never used twice, in any group.
    pub next_member: MemberId,
    /// The users that were made since the cluster began.
    #[serde(default)]
    pub accounts: Accounts,
    /// Slots on their way from one shard to another.
    #[serde(default)]
    pub migrations: Migrations,
    /// How many shards and copies there are to be; none: nobody has said so yet.
    #[serde(default)]
    pub shape: Option<Shape>,
    /// Nodes that are to leave, and those that have left: they are not let in again. The newest last.
    #[serde(default)]
    pub removed: Vec<NodeId>,
    /// What all nodes understand (see [`slotcast_base::version`]). It never goes back: the logs may hold it already.
    #[serde(default = "first")]
    pub version: u16,
    /// The region where shards are led (see [`regions`]); empty: nobody has named it yet.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub home: String,
    /// The clusters that this one goes on from; none: it was formed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
    /// Entries of shards' logs that no replica applies. The newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skips: Vec<Skip>,
    /// The node that Sentinels name for as long as it serves. Recorded since [`version::SENTINEL_MASTER`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel_master: Option<NodeId>,
    /// The `notify-keyspace-events` that clients have set for the cluster. Recorded since [`version::SHARED_KEYSPACE_EVENTS`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub keyspace_events: String,
    /// The shards that have begun anew, empty. Recorded since [`version::ABANDONED_SHARDS`].
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub abandoned: BTreeMap<GroupId, Abandonment>,
    /// Which numbers of `shape` no operator has chosen. Recorded since [`version::CONFIGURED_SHAPE`].
    #[serde(default, skip_serializing_if = "Configured::is_none")]
    pub configured: Configured,
    /// A merge from before [`version::WHOLE_DATABASES`] is unfinished, and may yet end the first shard.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_older_merge: bool,
}

/// How a cluster is to be divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    /// Number of shards; 0: one a node.
    pub shards: usize,
    /// Copies of each, as far as there are nodes.
    pub copies: usize,
}

/// Which numbers of the [`Shape`] are still those of a node's configuration. Once an operator has chosen one, the directive is moot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Configured {
    shards: bool,
    copies: bool,
}

/// The last time that a shard was [abandoned](abandonment).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Abandonment {
    /// The topology's epoch then.
    pub epoch: u64,
    /// The founder of the new group. Lower ids are members of a former one.
    pub first_member: MemberId,
    /// Lower terms are those of a former group.
    pub first_term: u64,
    /// The new group has yet to get the cluster's functions and scripts, and serves nobody.
    pub is_closed: bool,
}

/// One process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Address or name that clients reach it at.
    pub host: String,
    /// A further name for clients (`cluster-announce-hostname`); empty: none. Named only since [`version::HOSTNAMES`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub hostname: String,
    /// DNS caches may still have another address for its name (see [`stale_names`]).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub name_is_stale: bool,
    /// Port that clients reach it at; 0: only by the next one.
    pub port: u16,
    /// Port that clients with TLS reach it at; 0: none.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub tls_port: u16,
    /// Ports where clients read its copies, and see it as a replica (`replica-port`). Named only since [`version::REPLICA_PORTS`].
    #[serde(default, skip_serializing_if = "Ports::are_none")]
    pub replica_ports: Ports,
    /// Ports for clients that know no clusters. Named only since [`version::STANDALONE_PORTS`].
    #[serde(default, skip_serializing_if = "StandalonePorts::are_none")]
    pub standalone: StandalonePorts,
    /// Where it stands, as `cluster-region` says (see [`regions`]); empty: at home. Named only since [`version::REGIONS`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub region: String,
    /// Its `availability-zone`; empty: none. Named only since [`version::ZONES`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// Where other nodes reach it (`ip:port`).
    pub bus: std::net::SocketAddr,
    /// Drawn when a node begins anew: another one means that what it held is gone.
    pub incarnation: u64,
    /// What it understands (see [`slotcast_base::version`]).
    #[serde(default = "first")]
    pub version: u16,
}

/// Ports of one kind; 0: none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ports {
    /// For clients without TLS.
    pub plain: u16,
    /// For those with it.
    pub tls: u16,
}

impl Ports {
    /// The port for a client that speaks TLS, or doesn't. As in Redis it is 0 if there is none of that kind: a client must
    /// not be sent to where it isn't understood.
    pub fn of(self, tls: bool) -> u16 {
        if tls { self.tls } else { self.plain }
    }

    /// Whether there is neither.
    pub fn are_none(&self) -> bool {
        *self == Ports::default()
    }
}

/// Where a node serves clients that know no clusters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandalonePorts {
    /// `standalone-port`.
    pub data: Ports,
    /// `sentinel-port`.
    pub sentinel: Ports,
}

impl StandalonePorts {
    /// Whether there is no standalone port, and so no Sentinel port either.
    pub fn are_none(&self) -> bool {
        self.data.are_none()
    }
}

/// Which of a node's ports a client has come to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortKind {
    /// It speaks TLS there.
    pub tls: bool,
    /// The node is a replica there: it answers reads out of its copies, and redirects everything else.
    pub replica: bool,
    /// The cluster looks like one standalone Redis there: nothing is redirected.
    pub standalone: bool,
    /// The node is a Sentinel there, and serves no keys.
    pub sentinel: bool,
}

/// Nodes of versions without TLS leave it out, and read what they know.
fn is_zero(port: &u16) -> bool {
    *port == 0
}

impl Node {
    /// A node in its first life, with only what format version 1 records.
    pub fn new(host: &str, port: u16, bus: std::net::SocketAddr) -> Node {
        Node {
            host: host.to_owned(),
            hostname: String::new(),
            name_is_stale: false,
            port,
            tls_port: 0,
            replica_ports: Ports::default(),
            standalone: Default::default(),
            region: String::new(),
            zone: String::new(),
            bus,
            incarnation: 1,
            version: version::FIRST,
        }
    }

    /// As a topology of this version records it. A node names its zone before it knows its cluster's version.
    pub fn recorded_in(&self, version: u16) -> Node {
        let zone = if version >= version::ZONES { self.zone.clone() } else { String::new() };
        Node { zone, name_is_stale: self.name_is_stale && version >= version::STALE_NAMES, ..self.clone() }
    }

    /// Its host name, if it has one.
    pub fn name(&self) -> Option<&str> {
        match self.hostname.as_str() {
            "" => self.host.parse::<std::net::IpAddr>().is_err().then_some(&self.host),
            hostname => Some(hostname),
        }
    }

    /// The port it is known by: that of clients without TLS, if there is one.
    pub fn client_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// `HOST:PORT`, as logs and health findings name the node.
    pub fn client_address(&self) -> String {
        format!("{}:{}", self.host, self.client_port())
    }

    /// The ports where it serves what it leads.
    pub fn ports(&self) -> Ports {
        Ports { plain: self.port, tls: self.tls_port }
    }
}

/// One Raft group and the slots it serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shard {
    /// The node that leads it when all is well.
    pub home: NodeId,
    /// The nodes that are to have a copy, and their members' ids in the group.
    pub copies: BTreeMap<NodeId, MemberId>,
    /// Those of them that only follow and don't vote: copies in other regions than home.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub following: BTreeSet<NodeId>,
    /// Copies that go as soon as the group can do without them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub leaving: BTreeMap<NodeId, MemberId>,
    /// The epoch since when its copies are to be there.
    #[serde(default)]
    pub arranged: u64,
    /// The members its group began with. Each of them that still is itself may initialise the group, with exactly
    /// these; a member that came later never does.
    pub founders: BTreeMap<MemberId, Founder>,
    /// Who was last published to lead it.
    pub leadership: Option<Leadership>,
}

impl Shard {
    /// A node's member of its group, also one that is to go.
    pub fn member_on(&self, node: NodeId) -> Option<MemberId> {
        self.copies.get(&node).or_else(|| self.leaving.get(&node)).copied()
    }

    /// Whether a node has a copy that no other one has taken over from, as far as is published.
    pub fn counts_on(&self, node: NodeId) -> bool {
        self.member_on(node).is_some() && self.leadership.is_none_or(|leadership| leadership.node == node)
    }

    /// Whether no leader is published and the only founder, on another node, still has its replica. So it is right after a forced
    /// recovery, when the replicas that the planner has assigned since are empty.
    pub fn rests_on_another_than(&self, node: NodeId) -> bool {
        let is_there = |(member, founder): (&MemberId, &Founder)| {
            founder.node != node && self.member_on(founder.node) == Some(*member)
        };
        self.leadership.is_none() && self.founders.len() == 1 && self.founders.iter().all(is_there)
    }

    /// Whether a node's copy votes, and so may lead.
    pub fn votes(&self, node: NodeId) -> bool {
        self.copies.contains_key(&node) && !self.following.contains(&node)
    }

    /// The nodes whose copies do.
    pub fn voting(&self) -> impl Iterator<Item = NodeId> {
        self.copies.keys().copied().filter(|id| !self.following.contains(id))
    }
}

/// Where one of a group's first members lived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    /// Its node.
    pub node: NodeId,
    /// That node's bus address.
    pub bus: std::net::SocketAddr,
    /// The member there with whose state it begins ([`revival`]); none: it begins empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heir_of: Option<MemberId>,
}

/// A leader and its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leadership {
    /// The group's term.
    pub term: u64,
    /// Who leads in it.
    pub node: NodeId,
}
