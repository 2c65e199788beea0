//! What a node knows of [abandoned](slotcast_topology::abandonment) shards, so that it neither serves their keys nor removes them.
//!
//! A node that returns starts with the topology on its disk, and a shard's only voter would elect itself at once. So it asks the
//! other nodes before it opens a replica.

use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::{GroupId, MemberId};
use slotcast_base::version::{self, understood};
use slotcast_net::bus::call::Peer;
use slotcast_topology::Topology;
use slotcast_topology::abandonment::is_abandoned;
use tokio::time::{Instant, sleep};

use crate::meta::identity::NodeIdentity;
use crate::meta::message::{Answer, ClusterId, Phase, Request, ask};

/// For one node's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A shard's only voter waits so long for most nodes to answer. Then it serves, as a shard needs no other node for that.
const PATIENCE: Duration = Duration::from_secs(3);
/// Between two rounds of questions.
const ROUND: Duration = Duration::from_millis(50);

impl NodeIdentity {
    /// Whether a member belongs to a group that was given up, by this topology or by what other nodes have told.
    pub(crate) fn is_abandoned(&self, topology: &Topology, shard: GroupId, member: MemberId) -> bool {
        is_abandoned(&topology.abandoned, shard, member)
            || is_abandoned(&self.memo.lock().heard, shard, member)
    }

    /// To be called with each topology that names this life.
    pub(crate) fn note_replicas(&self, topology: &Topology) {
        // The further replicas that a topology names may still be empty. Only an open replica knows that.
        let votes_alone = |id: GroupId| {
            self.member_of(id).is_some_and(|group| group.state().borrow().voters.keys().eq([&group.member()]))
        };
        let is_only_voter =
            topology.shards.iter().any(|(id, shard)| shard.may_rest_on(self.site.me) || votes_alone(*id));
        self.memo.lock().is_only_voter = is_only_voter;
    }

    /// Before a restarted node opens its replicas: finds out whether their shards were abandoned while it was away.
    pub(crate) async fn inquire(&self, cluster: ClusterId) {
        let deadline = Instant::now() + PATIENCE;
        let topology = self.topology().borrow().clone();
        self.note_replicas(&topology);
        // This node has held its cluster at an earlier version. The cluster's own version says too little: it may have risen since.
        if topology.nodes.get(&self.site.me).is_some_and(|node| node.version < version::ABANDONED_SHARDS) {
            return;
        }
        // A member that has been as new as its leader has a topology that tells.
        while self.group().is_some_and(|meta| meta.as_of().is_none()) {
            let answers = self.ask_for_abandoned(&topology, cluster).await;
            let is_informed = 2 * (answers + 1) > topology.nodes.len();
            if is_informed || !self.memo.lock().is_only_voter || Instant::now() >= deadline {
                return;
            }
            sleep(ROUND).await;
        }
    }

    /// At the end of a life: whether its files may have keys that no other node has.
    pub(super) async fn has_last_replica(&self, topology: &Topology, cluster: ClusterId) -> bool {
        if self.memo.lock().is_only_voter {
            return true;
        }
        let Ok(mut remains) = self.groups.remains(self.site.snapshots.as_ref()).await else { return true };
        remains.retain(|(group, _)| *group != GroupId::META);
        if !remains.is_empty() {
            self.ask_for_abandoned(topology, cluster).await;
        }
        remains.into_iter().any(|(shard, member)| self.is_abandoned(topology, shard, member))
    }

    /// How many of the other nodes have answered.
    async fn ask_for_abandoned(&self, topology: &Topology, cluster: ClusterId) -> usize {
        if understood() < version::ABANDONED_SHARDS {
            return topology.nodes.len();
        }
        let request = Request::Abandoned(cluster);
        let others = topology.nodes.iter().filter(|(id, _)| **id != self.site.me);
        let peers = others.map(|(id, node)| Peer { node: Some(*id), addr: node.bus });
        let mut answers = 0;
        for answer in join_all(peers.map(|peer| ask(&self.bus, peer, &request, ANSWER_TIMEOUT))).await {
            match answer {
                Ok(Answer::Abandoned(theirs)) => self.memo.lock().hear(theirs),
                // A node of an earlier release refuses the question. While it runs, no shard can have been abandoned.
                Ok(Answer::Refused(_)) => {}
                Ok(_) | Err(_) => continue,
            }
            answers += 1;
        }
        answers
    }

    /// Answers a node of `cluster`, which may be one that this node's cluster has gone on from.
    pub(super) fn tell_abandoned(&self, cluster: ClusterId) -> Answer {
        let topology = self.topology().borrow().clone();
        let is_former = topology.origin.as_ref().is_some_and(|origin| origin.clusters.contains(&cluster.0));
        if topology.nodes.is_empty() || self.hello().phase != Phase::Member(cluster) && !is_former {
            return Answer::Unavailable("it knows nothing of that cluster".into());
        }
        Answer::Abandoned(topology.abandoned.clone())
    }
}
