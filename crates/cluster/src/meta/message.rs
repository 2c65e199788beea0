//! What nodes say to each other about the cluster: one question, one answer, JSON, over one bus service.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_raft::state::Member;
use slotcast_topology::abandonment::Abandonments;
use slotcast_topology::alone::Survivor;
use slotcast_topology::capacity::Reservation;
use slotcast_topology::change::Change;
use slotcast_topology::gathering::Acquaintance;
use slotcast_topology::origin::Origin;
use slotcast_topology::revival::Copies;
use slotcast_topology::{Node, Shard, Topology};

/// The bus service of this room.
pub const META_SERVICE: u8 = 2;

/// A cluster, from its forming on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// How far a node's life has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// It holds nothing and belongs nowhere.
    Empty,
    /// It has agreed to form this cluster, which does not exist yet.
    Preparing(ClusterId),
    /// It belongs to this cluster.
    Member(ClusterId),
}

/// Who a node is and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Its id.
    pub id: NodeId,
    /// Its addresses and incarnation.
    pub node: Node,
    /// See there.
    pub phase: Phase,
    /// For so many seconds its disk has been bad.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bad_disk_seconds: Option<u64>,
    /// This process has begun to stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
}

/// A cluster about to be formed. Every node gets all of it, so that whoever comes to lead the metadata group can
/// finish what the first node began.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Its name.
    pub cluster: ClusterId,
    /// All its nodes.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Their members in the metadata group.
    pub meta: BTreeMap<NodeId, MemberId>,
    /// Number of shards.
    pub shards: usize,
    /// Copies of each.
    pub copies: usize,
    /// What it begins with, if it goes on from another cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heritage: Option<Box<Topology>>,
}

impl Plan {
    /// The change that makes it the topology.
    pub fn change(&self) -> Change {
        let Plan { nodes, meta, shards, copies, heritage, .. } = self.clone();
        match heritage {
            Some(heritage) => Change::Inherit(heritage),
            None => Change::Form { nodes, meta, shards, copies },
        }
    }

    /// The members of the metadata group.
    pub fn members(&self) -> BTreeMap<MemberId, Member> {
        let member = |(id, member): (&NodeId, &MemberId)| {
            self.nodes.get(id).map(|node| (*member, Member { node: *id, addr: node.bus }))
        };
        self.meta.iter().filter_map(member).collect()
    }
}

/// A cluster tells a node of the one that it comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The cluster that the node belongs to.
    pub of: ClusterId,
    /// The one that goes on.
    pub by: ClusterId,
    /// What that one comes from.
    pub origin: Origin,
    /// Its nodes, to be let in by.
    pub members: BTreeSet<SocketAddr>,
    /// The node's place there; none: it was left behind.
    pub place: Option<Place>,
}

/// With what a node goes over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The life it is to go on with; of another one nothing is known there.
    pub incarnation: u64,
    /// Its member of the metadata group.
    pub member: MemberId,
    /// The heirs of its copies.
    pub heirs: BTreeMap<GroupId, MemberId>,
}

impl Place {
    /// A node's place in a topology.
    pub fn of(topology: &Topology, id: NodeId) -> Option<Place> {
        let (node, member) = (topology.nodes.get(&id)?, *topology.meta.get(&id)?);
        // A copy that came later is brought up by the others.
        let heir = |shard: &Shard| {
            let member = shard.member_on(id).filter(|member| shard.founders.contains_key(member));
            member.filter(|_| shard.leadership.is_none())
        };
        let heirs = topology.shards.iter().filter_map(|(group, shard)| Some((*group, heir(shard)?)));
        Some(Place { incarnation: node.incarnation, member, heirs: heirs.collect() })
    }
}

/// A question to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Who are you? Answered by [`Answer::Hello`].
    Hello,
    /// Take part in forming this cluster. Answered by [`Answer::Prepared`].
    Prepare(Plan),
    /// Let me in, or know where I am now. For the metadata group's leader; answered by [`Answer::Joined`].
    Join {
        /// Who asks.
        id: NodeId,
        /// Where it is, and which incarnation.
        node: Node,
        /// The cluster that this life of it belongs to already, as far as it knows; if not: [`Answer::Replaced`].
        #[serde(default)]
        of: Option<ClusterId>,
    },
    /// Who are you, and whom do you know? From a node that tools have told to meet this one. Answered by [`Answer::Met`].
    Meet(Acquaintance),
    /// Put this change into the log. For the metadata group's leader; answered by [`Answer::Applied`].
    Propose(Change),
    /// This node's region is to go on alone: what do you have, and will you let it? Answered by [`Answer::Yields`].
    Yield(ClusterId),
    /// Your cluster goes on as this one. Answered by [`Answer::Prepared`].
    Follow(Call),
    /// This cluster misses a node that may be where you are, and the caller is at this address. Answered by [`Answer::Hello`].
    Beckon(ClusterId, SocketAddr),
    /// Which of your copies have no leader? Answered by [`Answer::Copies`].
    Copies,
    /// If you are empty, what is your host name? Answered by [`Answer::EmptyName`].
    EmptyName,
    /// I am stopping: choose me for nothing. Answered by [`Answer::Hello`].
    Stopping,
    /// Evict keys for a replica that you are to get. Since version 7; answered by [`Answer::Hello`].
    Reserve(Reservation),
    /// Which shards of this cluster are lost? Since version 8; answered by [`Answer::Losses`].
    Losses(ClusterId),
}

/// A node's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// This is me.
    Hello(Hello),
    /// This is me, and these I know.
    Met(Hello, Acquaintance),
    /// My member of the metadata group is running.
    Prepared,
    /// You belong to the cluster.
    Joined {
        /// Its name.
        cluster: ClusterId,
        /// Your member's id in the metadata group.
        member: MemberId,
    },
    /// You belonged to the cluster, and do no more: another node has your place, or another life of yours.
    Replaced,
    /// The change is committed and applied here.
    Applied,
    /// I don't do the same, and these are my copies.
    Yields(BTreeMap<GroupId, Survivor>),
    /// These.
    Copies(Copies),
    /// These shards.
    Losses {
        /// Those that were given up.
        abandoned: Abandonments,
        /// Those of which I find no leader.
        lacking: BTreeSet<GroupId>,
    },
    /// This; none: I have no host name, or am not empty.
    EmptyName(Option<String>),
    /// Ask the leader: this one, as far as I know.
    NotLeader(Option<Member>),
    /// Not now.
    Unavailable(String),
    /// No; asking again is of no use until something changes.
    Refused(String),
}

/// A request or an answer as bytes.
pub fn encode(message: &impl Serialize) -> Bytes {
    // These types have string keys and finite numbers only, so it cannot fail; an empty message would be refused.
    serde_json::to_vec(message).unwrap_or_default().into()
}

/// Asks a node and waits at most `limit`. `Err`: why there is no answer, in words.
pub async fn ask(bus: &Bus, peer: Peer, request: &Request, limit: Duration) -> Result<Answer, String> {
    let answer = bus.call(peer, Lane::Control, META_SERVICE, encode(request), limit).await;
    let answer = answer.map_err(|error| error.to_string())?;
    serde_json::from_slice(&answer).map_err(|error| format!("an answer that cannot be read: {error}"))
}

/// How long a HELLO may take: less than a round of the seeds, so that a dead one does not delay the living.
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);

/// Asks a node who it is.
pub async fn hello(bus: &Bus, peer: Peer) -> Result<Hello, String> {
    match ask(bus, peer, &Request::Hello, HELLO_TIMEOUT).await? {
        Answer::Hello(hello) => Ok(hello),
        Answer::Unavailable(why) => Err(why),
        other => Err(format!("an unexpected answer: {other:?}")),
    }
}
