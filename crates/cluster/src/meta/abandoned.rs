//! What a node knows of lost and [abandoned](slotcast_topology::abandonment) shards, so that it serves no keys that were given up, and
//! removes none that no other node has.
//!
//! A node that returns starts with the topology on its disk, and a shard's only voter would elect itself at once. So it asks the
//! other nodes before it opens a replica.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::{GroupId, MemberId};
use slotcast_base::version::{self, understood};
use slotcast_net::bus::call::Peer;
use slotcast_topology::abandonment::is_abandoned;
use slotcast_topology::view::View;
use slotcast_topology::{Shard, Topology};
use tokio::time::{Instant, sleep};

use crate::meta::identity::NodeIdentity;
use crate::meta::message::{Answer, ClusterId, Phase, Request, ask};

/// For one node's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// A shard's only voter waits so long for most nodes to answer. Then it serves, as a shard needs no other node for that. A
/// shard that has no leader for so long is in no failover.
const PATIENCE: Duration = Duration::from_secs(3);
/// Between two rounds of questions.
const ROUND: Duration = Duration::from_millis(50);

/// What the other nodes have said.
#[derive(Default)]
struct Answers {
    count: usize,
    /// The shards that all of them lack; `None`: nobody has told.
    lacking: Option<BTreeSet<GroupId>>,
}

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
        // No replica is open yet to tell its voters, and those that a shard was given later may still be empty.
        let may_vote_alone = |shard: &Shard| {
            shard.may_rest_on(self.site.me) || shard.arranged > 0 && shard.counts_on(self.site.me)
        };
        let may_vote_alone = topology.shards.values().any(may_vote_alone);
        // A member that has been as new as its leader has a topology that tells.
        while self.group().is_some_and(|meta| meta.as_of().is_none()) {
            let answers = self.ask_for_losses(&topology, cluster).await;
            let is_informed = 2 * (answers.count + 1) > topology.nodes.len();
            if is_informed || !may_vote_alone || Instant::now() >= deadline {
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
        let deadline = Instant::now() + PATIENCE;
        let mut lacking = BTreeSet::new();
        while !remains.is_empty() {
            lacking = self.ask_for_losses(topology, cluster).await.lacking.unwrap_or(lacking);
            if remains.iter().any(|(shard, member)| self.is_abandoned(topology, *shard, *member)) {
                return true;
            }
            remains.retain(|(shard, _)| lacking.contains(shard));
            if remains.is_empty() || Instant::now() >= deadline {
                break;
            }
            sleep(ROUND).await;
        }
        !remains.is_empty()
    }

    async fn ask_for_losses(&self, topology: &Topology, cluster: ClusterId) -> Answers {
        if understood() < version::ABANDONED_SHARDS {
            return Answers { count: topology.nodes.len(), lacking: None };
        }
        let request = Request::Losses(cluster);
        let others = topology.nodes.iter().filter(|(id, _)| **id != self.site.me);
        let peers = others.map(|(id, node)| Peer { node: Some(*id), addr: node.bus });
        let mut answers = Answers::default();
        for answer in join_all(peers.map(|peer| ask(&self.bus, peer, &request, ANSWER_TIMEOUT))).await {
            match answer {
                Ok(Answer::Losses { abandoned, lacking }) => {
                    self.memo.lock().hear(abandoned);
                    answers.lacking =
                        Some(answers.lacking.map_or(lacking.clone(), |others| &others & &lacking));
                }
                // A node of an earlier release refuses the question. While it runs, no shard can have been abandoned.
                Ok(Answer::Refused(_)) => {}
                Ok(_) | Err(_) => continue,
            }
            answers.count += 1;
        }
        answers
    }

    /// Answers a node of `cluster`, which may be one that this node's cluster has gone on from.
    pub(super) fn tell_losses(&self, cluster: ClusterId, view: &View) -> Answer {
        let topology = self.topology().borrow().clone();
        let is_former = topology.origin.as_ref().is_some_and(|origin| origin.clusters.contains(&cluster.0));
        if topology.nodes.is_empty() || self.hello().phase != Phase::Member(cluster) && !is_former {
            return Answer::Unavailable("it knows nothing of that cluster".into());
        }
        Answer::Losses { abandoned: topology.abandoned.clone(), lacking: view.lacking() }
    }
}
