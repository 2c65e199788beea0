//! CLUSTER RECOVER FORCE while the metadata group has a leader: each shard that has lost most of its copies goes on from the newest
//! one that is left ([`revival`](slotcast_topology::revival)). Without that leader the whole cluster goes on (`meta/alone`).

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{join, join_all};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;
use slotcast_net::bus::call::Peer;
use slotcast_topology::Topology;
use slotcast_topology::alone::Survivor;
use slotcast_topology::change::Change;
use slotcast_topology::revival::Copies;

use crate::meta::alone::{ANSWER_TIMEOUT, GONE};
use crate::meta::identity::NodeIdentity;
use crate::meta::message::{Answer, Request, ask};
use crate::meta::proposer::propose;

/// What may be missing then, a sentence a shard; none: no shard needs it, or it is not for this node to see to.
pub async fn revive(identity: &NodeIdentity, region: &str) -> Result<Vec<String>, String> {
    let topology = identity.topology().borrow().clone();
    let is_governed = || identity.led(GONE).any(|group| group == GroupId::META);
    let is_possible = is_governed() && topology.version >= version::SHARD_REVIVAL;
    if !is_possible || region != identity.site.region || !topology.is_at_home(identity.site.me) {
        return Ok(Vec::new());
    }
    let mut lines = Vec::new();
    let (answers, reports) = join(ask_all(identity, &topology), identity.sizes.ask(topology.clone())).await;
    for (shard, newest) in topology.stranded(&answers?, &reports.unwrap_or_default()) {
        let Some((id, copy)) = newest else {
            lines.push(format!(
                "Shard {} has no replica on a node that answers, and stays unserved. CLUSTER HEALTH says what to do.",
                shard.0
            ));
            continue;
        };
        if identity.groups.wal().is_none() {
            return Err("nothing is kept on disk (durability memory), so no replica can go on alone".into());
        }
        let member = topology.shards.get(&shard).and_then(|shard| shard.member_on(id)).unwrap_or_default();
        match propose(identity, &Change::Revive { shard, id, member }).await {
            Ok(()) => lines.push(sentence(&topology, shard, id, copy)),
            // The metadata group had just lost its majority too.
            Err(_) if !is_governed() => return Ok(Vec::new()),
            Err(why) => lines.push(format!("Shard {} may not go on yet: {why}.", shard.0)),
        }
    }
    lines.iter().for_each(|line| tracing::warn!("CLUSTER RECOVER: {line}"));
    Ok(lines)
}

/// What the nodes that answer say. `Err`: one of them cannot tell yet.
async fn ask_all(identity: &NodeIdentity, topology: &Topology) -> Result<BTreeMap<NodeId, Copies>, String> {
    let asked = topology.nodes.iter().map(async |(id, node)| {
        if *id == identity.site.me {
            return Some(Ok((*id, identity.copies())));
        }
        let peer = Peer { node: Some(*id), addr: node.bus };
        match ask(&identity.bus, peer, &Request::Copies, ANSWER_TIMEOUT).await.ok()? {
            Answer::Copies(copies) => Some(Ok((*id, copies))),
            Answer::Unavailable(why) => Some(Err(format!("node {}: {why}", id.short()))),
            _ => Some(Err(format!("node {} needs a newer slotcast", id.short()))),
        }
    });
    join_all(asked).await.into_iter().flatten().collect()
}

fn sentence(topology: &Topology, shard: GroupId, id: NodeId, copy: Survivor) -> String {
    let node = topology.nodes.get(&id).map_or_else(|| id.short(), |node| node.client_address());
    let missing = match copy.age_millis {
        Some(millis) => {
            format!("what was written in the last {:.1} seconds may be missing", millis as f64 / 1000.0)
        }
        None => "how much is missing is not known".to_owned(),
    };
    format!(
        "Shard {} goes on from its replica on {node}: {missing}. Log entries known to be lost: {}.",
        shard.0, copy.lacks
    )
}

impl NodeIdentity {
    /// Whether this node belongs to a cluster and has yet to read what it has of it.
    pub fn is_starting(&self) -> bool {
        self.life().borrow().resumed.is_some() && self.topology().borrow().nodes.is_empty()
    }

    /// The shards whose replicas here have nothing to go on from. A founder's is about to have, unless it stays without a leader.
    pub fn empty_replicas(&self, topology: &Topology) -> BTreeSet<GroupId> {
        let mut empty = self.damaged.lock().clone();
        for (id, shard) in &topology.shards {
            let Some(group) = self.member_of(*id) else { continue };
            let is_founding = shard.founders.contains_key(&group.member()) && group.headless_for() < GONE;
            if group.lack().last == 0 && !is_founding && shard.member_on(self.site.me) == Some(group.member())
            {
                empty.insert(*id);
            }
        }
        empty
    }

    /// What this node says of the copies that it is to have.
    pub fn copies(&self) -> Copies {
        let (topology, survivors) = (self.topology().borrow().clone(), self.survivors());
        let held = topology.shards.iter().filter(|(_, shard)| shard.member_on(self.site.me).is_some());
        let mut copies: Copies = held.map(|(group, _)| (*group, survivors.get(group).copied())).collect();
        copies.extend(self.led(GONE).filter(|group| *group != GroupId::META).map(|group| (group, None)));
        copies.retain(|group, _| !self.stopped.lock().contains_key(group));
        copies
    }
}
