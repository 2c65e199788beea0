//! Compares this node's replicas with the others, and has one rebuilt that a majority contradicts.
//!
//! Each replica judges only itself, by the [samples](slotcast_shard::apply::samples) of its shard's voters. A leader is judged like
//! any other: if it is the odd one it stops, and is rebuilt from the followers. A replica that is outvoted first says so and asks
//! again, and counts nobody who says the same. So two never stop on each other's word, and a majority always goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::version;
use slotcast_cluster::Cluster;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_raft::group::Group;
use slotcast_raft::state::Member;
use slotcast_shard::Shard;
use slotcast_shard::apply::samples::{PERIOD, Subject};
use slotcast_topology::health::report::Difference;
use tokio::time::sleep_until;

use crate::node::hosted::Hosted;

/// The bus's service number.
const COMPARISON_SERVICE: u8 = 9;
/// Between two comparisons, and the time for an answer.
const ROUND: Duration = Duration::from_secs(2);
/// A shard without writes is sampled once in so many periods, or in a period for each fourth shard if that is more.
const IDLE_PERIODS: u64 = 4;
/// For so many of a replica's newest samples a voter that lags is awaited. The older half of those kept is judged without it.
const AWAITED: usize = 4;

/// What a replica says of itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Statement {
    member: MemberId,
    /// It has been outvoted: it is no witness.
    is_suspect: bool,
    samples: Vec<(Subject, u64)>,
}

impl Statement {
    /// Whether the replica has yet to come to this sample.
    fn is_before(&self, &(_, entry, period): &Subject) -> bool {
        self.samples.iter().all(|&((_, its_entry, its_period), _)| (its_entry, its_period) < (entry, period))
    }
}

/// The replicas here; members that have been outvoted.
#[derive(Clone)]
struct Replicas {
    hosted: Hosted,
    suspects: Arc<Mutex<BTreeMap<GroupId, MemberId>>>,
}

impl Replicas {
    fn get(&self, id: GroupId) -> Option<(Arc<Shard>, Group)> {
        let shard = self.hosted.shards.load().get(&id)?.clone();
        let group = shard.proposer()?.group().clone();
        let runs = !group.state().borrow().voters.is_empty();
        runs.then_some((shard, group))
    }

    fn statement(&self, id: GroupId) -> Option<Statement> {
        let (shard, group) = self.get(id)?;
        let is_suspect = self.suspects.lock().get(&id) == Some(&group.member());
        Some(Statement { member: group.member(), is_suspect, samples: shard.samples.latest() })
    }
}

/// Compares, and answers the other nodes, for ever.
pub async fn compare(cluster: &Cluster, hosted: &Hosted) {
    let replicas = Replicas { hosted: hosted.clone(), suspects: Arc::default() };
    let asked = replicas.clone();
    let answer = move |_: NodeId, body: Bytes| {
        let ids: Vec<GroupId> = serde_json::from_slice(&body).unwrap_or_default();
        let statements: Vec<_> = ids.into_iter().filter_map(|id| Some((id, asked.statement(id)?))).collect();
        // Numbers only: it cannot fail.
        std::future::ready(serde_json::to_vec(&statements).unwrap_or_default().into()).boxed()
    };
    cluster.bus().serve(COMPARISON_SERVICE, Arc::new(answer));
    let mut judge = Judge { cluster, replicas, applied: BTreeMap::new(), undecided: BTreeMap::new() };
    loop {
        sleep_until(cluster.bus().tick(ROUND)).await;
        if cluster.view().load().topology.version >= version::REPLICA_COMPARISON {
            judge.round().await;
        }
    }
}

struct Judge<'a> {
    cluster: &'a Cluster,
    replicas: Replicas,
    /// The last entry that each replica had applied in the last round.
    applied: BTreeMap<GroupId, u64>,
    /// Shards whose replicas differ, and who their members were: it is over when one is replaced.
    undecided: BTreeMap<GroupId, BTreeMap<NodeId, MemberId>>,
}

impl Judge<'_> {
    async fn round(&mut self) {
        let (topology, inspector) = (self.cluster.view().load().topology.clone(), self.cluster.inspector());
        let copies = |id: &GroupId| topology.shards.get(id).map(|shard| &shard.copies);
        for (id, members) in std::mem::take(&mut self.undecided) {
            match copies(&id) == Some(&members) {
                true => drop(self.undecided.insert(id, members)),
                false => inspector.note_difference(id, None),
            }
        }
        self.sample_idle(IDLE_PERIODS.max(topology.shards.len() as u64 / 4));
        let ids: Vec<GroupId> = self.applied.keys().copied().collect();
        for (id, (group, mut found)) in self.differences(&ids).await {
            if found == Difference::Outvoted {
                self.replicas.suspects.lock().insert(id, group.member());
                match self.differences(&[id]).await.remove(&id) {
                    Some((again, difference)) if again.member() == group.member() => found = difference,
                    _ => {
                        self.replicas.suspects.lock().remove(&id);
                        continue;
                    }
                }
            }
            inspector.note_difference(id, Some(found));
            if found == Difference::Outvoted {
                self.undecided.remove(&id);
                tracing::error!(
                    "{id}: this node's replica differs from a majority that agrees: it stops, and is rebuilt"
                );
                group.condemn("it differs from the other replicas").await;
            } else if self.undecided.insert(id, copies(&id).cloned().unwrap_or_default()).is_none() {
                tracing::error!(
                    "{id}: this node's replica differs from another, and no majority tells which is right"
                );
            }
        }
    }

    /// Without entries no period begins. Replicas that are at the same entry then choose the part by the clock.
    fn sample_idle(&mut self, periods: u64) {
        let before = std::mem::take(&mut self.applied);
        for id in self.replicas.hosted.shards.load().keys() {
            let Some((shard, group)) = self.replicas.get(*id) else { continue };
            let applied = shard.history.applied();
            self.applied.insert(*id, applied);
            // Behind an entry that takes long they would pile up.
            let rests = group.state().borrow().stalled_since.is_none();
            if rests && before.get(id) == Some(&applied) {
                let period = shard.stamp.now() / PERIOD / periods * periods;
                group.between_entries(move || shard.samples.take(&shard.keyspace, &shard.history, period));
            }
        }
    }

    /// Asks the other voters of some shards, each node once. The shards whose replicas here differ from some.
    async fn differences(&self, ids: &[GroupId]) -> BTreeMap<GroupId, (Group, Difference)> {
        let mut nodes = BTreeMap::<NodeId, (Member, Vec<GroupId>)>::new();
        for (_, group) in ids.iter().filter_map(|id| self.replicas.get(*id)) {
            for (_, voter) in group.state().borrow().voters.iter().filter(|(id, _)| **id != group.member()) {
                nodes.entry(voter.node).or_insert_with(|| (voter.clone(), Vec::new())).1.push(group.id());
            }
        }
        let mut heard = BTreeMap::<GroupId, Vec<Statement>>::new();
        let answers = join_all(nodes.into_values().map(|(node, ids)| self.ask(node, ids))).await;
        for (id, statement) in answers.into_iter().flatten() {
            heard.entry(id).or_default().push(statement);
        }
        let judged = heard.into_iter().filter_map(|(id, others)| {
            let (shard, group) = self.replicas.get(id)?;
            let state = group.state().borrow().clone();
            let voters = (!state.joint).then(|| state.voters.into_keys().collect())?;
            Some((id, (group, difference(&shard.samples.latest(), &others, &voters)?)))
        });
        judged.collect()
    }

    /// Nothing, if the node does not answer.
    async fn ask(&self, node: Member, ids: Vec<GroupId>) -> Vec<(GroupId, Statement)> {
        let (peer, body) =
            (Peer { node: Some(node.node), addr: node.addr }, serde_json::to_vec(&ids).unwrap_or_default());
        let answer =
            self.cluster.bus().call(peer, Lane::Control, COMPARISON_SERVICE, body.into(), ROUND).await;
        answer.ok().and_then(|answer| serde_json::from_slice(&answer).ok()).unwrap_or_default()
    }
}

/// What follows for a replica with these samples from what the others say. `None`: it has no reason to doubt itself.
fn difference(
    own: &[(Subject, u64)],
    others: &[Statement],
    voters: &BTreeSet<MemberId>,
) -> Option<Difference> {
    let majority = voters.len() / 2 + 1;
    let mut found = None;
    for (age, (subject, digest)) in own.iter().rev().enumerate() {
        let of = |other: &Statement| {
            other.samples.iter().find(|(theirs, _)| theirs == subject).map(|(_, digest)| *digest)
        };
        let voting = || others.iter().filter(|other| voters.contains(&other.member));
        let votes =
            |digest: u64| voting().filter(|other| !other.is_suspect && of(other) == Some(digest)).count();
        let mut contrary = voting().filter_map(of).filter(|theirs| theirs != digest).peekable();
        let is_open = age < AWAITED && voting().any(|other| other.is_before(subject));
        if contrary.peek().is_some() && !is_open && votes(*digest) + 1 < majority.max(2) {
            found = Some(Difference::Undecided);
        }
        if contrary.any(|theirs| votes(theirs) >= majority) {
            return Some(Difference::Outvoted);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBJECT: Subject = (1, 2, 3);

    /// Member 1 has digest 7; the others, from 2 on, these.
    fn judged(voters: u64, others: &[(Subject, u64, bool)]) -> Option<Difference> {
        let statement = |(member, &(subject, digest, is_suspect))| Statement {
            member,
            is_suspect,
            samples: vec![(subject, digest)],
        };
        let others: Vec<Statement> = (2..).zip(others).map(statement).collect();
        difference(&[(SUBJECT, 7)], &others, &(1..=voters).collect())
    }

    #[test]
    fn only_a_majority_of_voters_that_agree_and_are_not_in_doubt_outvotes() {
        let (same, other, third) = ((SUBJECT, 7, false), (SUBJECT, 8, false), (SUBJECT, 9, false));
        assert_eq!(judged(3, &[other, other]), Some(Difference::Outvoted));
        assert_eq!([judged(3, &[same, other]), judged(3, &[])], [None; 2]);
        assert_eq!(judged(3, &[((1, 3, 3), 8, false); 2]), None, "at another entry");
        for (voters, others) in
            [(3, [other, third]), (3, [other, (SUBJECT, 8, true)]), (2, [other, other]), (5, [other, other])]
        {
            assert_eq!(judged(voters, &others), Some(Difference::Undecided), "{voters} voters, {others:?}");
        }
    }

    #[test]
    fn a_difference_is_not_undecided_while_a_voter_has_yet_to_take_the_sample() {
        let other = (SUBJECT, 8, false);
        for earlier in [(1, 1, 2), (1, 2, 2)] {
            assert_eq!(judged(3, &[other, (earlier, 7, false)]), None, "{earlier:?}");
        }
        assert_eq!(
            judged(3, &[other, ((1, 3, 4), 7, false)]),
            Some(Difference::Undecided),
            "it has missed it"
        );
        assert_eq!(judged(3, &[other]), Some(Difference::Undecided), "it does not answer");
    }

    #[test]
    fn a_voter_that_stays_behind_hides_no_difference() {
        let samples = |digest| (10..).map(|n| ((1, n, n), digest)).take(AWAITED + 1).collect::<Vec<_>>();
        let others = [(2, samples(8)), (3, vec![(SUBJECT, 7)])];
        let others = others.map(|(member, samples)| Statement { member, is_suspect: false, samples });
        assert_eq!(difference(&samples(7), &others, &(1..=3).collect()), Some(Difference::Undecided));
    }
}
