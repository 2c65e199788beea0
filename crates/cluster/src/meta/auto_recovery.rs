//! `cluster-auto-recover`: CLUSTER RECOVER FORCE without an operator, for nodes whose files end with their machine.
//!
//! Silence proves nothing, since a node may only be cut off. A node counts as lost when an empty one answers under its host name.
//! Recovery begins only when every node either answers or is lost, and the lost ones leave a group no majority. So no other part of
//! the cluster can be serving, and waiting would bring nothing back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::time::Clock;
use slotcast_base::version;
use slotcast_raft::group::Group;
use slotcast_topology::Topology;
use tokio::time::sleep;

use crate::meta::alone::{ANSWER_TIMEOUT, GONE, go_alone};
use crate::meta::identity::NodeIdentity;
use crate::meta::message::{Answer, Request, ask};
use crate::meta::revival::revive;

/// Between two looks at the groups.
const PACE: Duration = Duration::from_secs(1);
/// After an attempt: for its effect to show, and so that a failing one does not fill the log.
const PAUSE: Duration = Duration::from_secs(5);

/// For ever.
pub async fn watch(identity: Arc<NodeIdentity>, clock: Clock) {
    loop {
        sleep(PACE).await;
        let Some(group) = stranded_group(&identity).await else { continue };
        tracing::warn!("{group} has lost its majority for good: recovering, as cluster-auto-recover says");
        let outcome = match group {
            GroupId::META => go_alone(&identity, &identity.site.region, clock.machine()).await,
            _ => revive(&identity, &identity.site.region).await,
        };
        if let Err(why) = outcome {
            tracing::error!("the cluster cannot recover by itself: {why}");
        }
        sleep(PAUSE).await;
    }
}

/// A group that can never elect a leader, if it is for this node to recover it.
async fn stranded_group(identity: &NodeIdentity) -> Option<GroupId> {
    let (topology, me) = (identity.topology().borrow().clone(), identity.site.me);
    let mut leaderless = identity.groups.all();
    leaderless.retain(|group| group.headless_for() > GONE);
    if leaderless.is_empty() || topology.version < version::AUTO_RECOVERY {
        return None;
    }
    let names = empty_names(identity, &topology).await;
    let survivors = survivors(&topology, &names, |id| identity.bus.is_reachable(id))?;
    let is_stranded = |group: &&Group| {
        let state = group.state();
        let voters = &state.borrow().voters;
        !voters.is_empty()
            && voters.values().filter(|voter| survivors.contains(&voter.node)).count() <= voters.len() / 2
    };
    let stranded = match leaderless.iter().find(|group| group.id() == GroupId::META) {
        // Only one node tries, since two would refuse each other.
        Some(meta) => {
            let is_first = topology.at_home().find(|id| survivors.contains(id)) == Some(me);
            Some(meta).filter(|meta| is_first && is_stranded(meta))
        }
        None => leaderless.iter().find(is_stranded),
    };
    stranded.map(Group::id)
}

/// The host names of the nodes that answer and belong to no cluster.
async fn empty_names(identity: &NodeIdentity, topology: &Topology) -> BTreeSet<String> {
    let mut peers = identity.bus.answering();
    peers.retain(|peer| peer.node.is_some_and(|id| !topology.nodes.contains_key(&id)));
    let asked = peers.into_iter().map(|peer| ask(&identity.bus, peer, &Request::EmptyName, ANSWER_TIMEOUT));
    let name = |answer| if let Ok(Answer::EmptyName(name)) = answer { name } else { None };
    join_all(asked).await.into_iter().filter_map(name).collect()
}

/// The nodes that answer; `None`: one of the others may come back.
fn survivors(
    topology: &Topology,
    empty: &BTreeSet<String>,
    answers: impl Fn(NodeId) -> bool,
) -> Option<BTreeSet<NodeId>> {
    // A name that nodes share, such as a load balancer's, does not tell which of them is lost.
    let is_unique = |name: &str| topology.nodes.values().filter(|node| node.hostname == name).count() == 1;
    let mut survivors = BTreeSet::new();
    for (id, node) in &topology.nodes {
        if answers(*id) {
            survivors.insert(*id);
        } else if !empty.contains(&node.hostname) || !is_unique(&node.hostname) {
            return None;
        }
    }
    Some(survivors)
}
