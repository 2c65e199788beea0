//! What nodes tell each other about themselves.
//!
//! The topology says what should be, and needs the metadata group for it. A [`Bulletin`] says what is, and needs only the link to its
//! node. So a shard's leader is found while that group is down, and a node can tell a failure of its own from one that all have.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};

use crate::{Leadership, Topology};

/// One node's account of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bulletin {
    /// The shards that it leads and may serve.
    pub leads: BTreeMap<GroupId, Lead>,
    /// What its clients get.
    pub offer: Offer,
    /// The nodes that it has missed for longer than a failover takes. One that reaches it cannot tell that by itself.
    pub missed: BTreeSet<NodeId>,
}

/// A member that leads its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lead {
    /// Its node, and its term.
    pub leadership: Leadership,
    /// Terms compare only within one group, and a shard may get a new one. The member tells which it is.
    pub member: MemberId,
}

/// What a node's clients get.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Offer {
    /// It cannot tell yet: it has to catch up with the metadata group, or has only just come out of an outage.
    #[default]
    Unknown,
    /// All shards but these, which have been missing for longer than a failover takes.
    AllBut(BTreeSet<GroupId>),
    /// Nothing, because it is cut off or hears no leaders. That may be so for all nodes.
    Nothing,
    /// It sends them away for a fault of its own, or because it leaves.
    Elsewhere,
}

/// The newest leader of each shard among those `known` and those in the bulletins.
pub fn newest_leads<'a>(
    topology: &Topology,
    known: &'a BTreeMap<GroupId, Lead>,
    bulletins: impl Iterator<Item = &'a Bulletin>,
) -> BTreeMap<GroupId, Lead> {
    let mut newest = BTreeMap::new();
    for (id, lead) in known.iter().chain(bulletins.flat_map(|bulletin| &bulletin.leads)) {
        let member = topology.shards.get(id).and_then(|shard| shard.member_on(lead.leadership.node));
        let is_newer = |other: &Lead| other.leadership.term < lead.leadership.term;
        if member == Some(lead.member) && newest.get(id).is_none_or(is_newer) {
            newest.insert(*id, *lead);
        }
    }
    newest
}
