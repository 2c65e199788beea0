//! What the cluster does about a bad disk: its node hands its leaderships over, and if it stays bad, spare nodes get its replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::{MemberId, NodeId};
use slotcast_net::bus::call::Peer;
use slotcast_raft::group::Group;
use slotcast_raft::groups::Groups;
use slotcast_raft::state::GroupState;
use slotcast_raft::wal::flush::Condition;
use slotcast_raft::wal::log::Wal;
use slotcast_raft::wal::timing::{DiskState, LAG};
use slotcast_topology::{Shard, Topology};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::meta::identity::NodeIdentity;
use crate::meta::message::hello;

/// Between two looks at this node's disk, unless its condition changes.
const LOOK: Duration = Duration::from_millis(300);
/// Between two looks at the other nodes'.
const SURVEY: Duration = Duration::from_secs(1);
/// A follower's disk is better than this node's if it syncs within the first time; or within half of this disk's lag, up to the
/// second.
const PROOF: (Duration, Duration) = (Duration::from_millis(400), Duration::from_secs(3));
/// Replicas on equal volumes run out of room within moments of each other. So a node that has just done so waits for this long
/// before it asks for proof, or its heir could be left without room for its first entry, and so unable to serve reads.
const FILLING: Duration = Duration::from_millis(400);
/// A disk has recovered when it has been good for so long: a slow one catches up now and then.
const RECOVERED: Duration = Duration::from_secs(10);
/// No disk loses its replicas sooner, whatever `cluster-replace-after` says: one hiccup counts as bad for some seconds.
const MIN_BAD: Duration = Duration::from_secs(5);

/// When a disk was first and last seen bad, since it last recovered.
#[derive(Default)]
struct Episode(Option<(Instant, Instant)>);

impl Episode {
    /// Its length, if there is one.
    fn look(&mut self, is_bad: bool, now: Instant) -> Option<Duration> {
        self.0.take_if(|(_, last)| now >= *last + RECOVERED);
        if is_bad {
            self.0 = Some((self.0.map_or(now, |(first, _)| first), now));
        }
        self.0.map(|(first, last)| last - first)
    }
}

/// Logs how this node's disk is, and hands its leaderships over while it is bad. For ever.
pub async fn watch_own(wal: Wal, groups: Groups, identity: Arc<NodeIdentity>) {
    let mut condition = wal.condition();
    let mut logged = Condition::Good;
    let mut episode = Episode::default();
    let mut was_bad = false;
    loop {
        let current = condition.borrow_and_update().clone();
        if current != logged {
            log_change(&logged, &current);
            logged = current;
        }
        *identity.bad_disk_for.lock() = episode.look(wal.is_bad(), Instant::now());
        let is_bad = wal.is_bad() && !wal.has_failed();
        let is_new = !std::mem::replace(&mut was_bad, is_bad);
        if is_bad && is_new && logged != Condition::Stalled {
            sleep(FILLING).await;
            continue;
        }
        if is_bad {
            join_all(groups.all().iter().map(|group| hand_over(group, &wal, &identity))).await;
        }
        let _ = timeout_at(identity.bus.tick(LOOK), condition.changed()).await;
    }
}

fn log_change(before: &Condition, now: &Condition) {
    match now {
        Condition::Stalled => tracing::warn!(
            "the disk below dir is slow or hangs: nodes with better disks take over what this one leads, until it keeps up again"
        ),
        Condition::Full => tracing::error!(
            "the disk below dir is full: this node acknowledges nothing more until there is room, and nodes with room take \
             over what it leads; it then goes on by itself"
        ),
        Condition::Good if *before == Condition::Full => {
            tracing::info!("the disk below dir has room again: this node goes on")
        }
        Condition::Good => tracing::info!("the disk below dir keeps up again"),
        Condition::Failed(why) => tracing::error!(
            "the disk below dir has failed ({why}): nothing more is acknowledged, this node's replicas stop. \
             See to the disk, then start the node again"
        ),
    }
}

/// A handover ends the lease, and the next leader serves only after a majority has synced. So a majority has to show first that it
/// can: where all disks are bad, this leader is the only one that could serve reads.
async fn hand_over(group: &Group, wal: &Wal, identity: &NodeIdentity) {
    let state = group.state().borrow().clone();
    let may_lead = |state: &GroupState, id: &MemberId| {
        state.followers.get(id).is_some_and(|follower| follower.disk != DiskState::Bad)
            && state.voters.get(id).is_some_and(|voter| identity.bus.is_available(voter.node))
    };
    let candidates: Vec<MemberId> = state.voters.keys().copied().filter(|id| may_lead(&state, id)).collect();
    // A disk that is only cramped still takes part.
    let own = usize::from(*wal.condition().borrow() == Condition::Good);
    let suffice = |others: &[MemberId]| !others.is_empty() && others.len() + own > state.voters.len() / 2;
    if !state.am_leader || !suffice(&candidates) {
        return;
    }
    let limit = (wal.timing().lag / 2).clamp(PROOF.0, PROOF.1);
    let prove = async |id: MemberId| group.flushes(id, 0, limit).await.then_some(id);
    let proven = join_all(candidates.into_iter().map(prove)).await;
    // A disk may have filled meanwhile, which its sync does not show.
    let state = group.state().borrow().clone();
    let heirs: Vec<MemberId> = proven.into_iter().flatten().filter(|id| may_lead(&state, id)).collect();
    // Disks that have stalled together also recover together, and then the others' are no better.
    let has_caught_up = async {
        let is_stalled = *wal.condition().borrow() == Condition::Stalled;
        is_stalled && tokio::time::timeout(LAG, wal.flush()).await.is_ok_and(|flushed| flushed.is_ok())
    };
    if !suffice(&heirs) || has_caught_up.await {
        return;
    }
    match group.transfer_to_first_of(&heirs).await {
        Ok(heir) => {
            let node = state.voters.get(&heir).map(|voter| voter.node.short()).unwrap_or_default();
            tracing::info!("{}: leadership went to {node}, which has a better disk", group.id());
        }
        Err(error) => tracing::warn!("{}: the leadership was not handed over: {error}", group.id()),
    }
}

/// Finds the nodes whose disks stay bad, whenever this node leads the metadata group. For ever.
pub async fn watch_others(identity: Arc<NodeIdentity>) {
    let patience = identity.site.replace_after.max(MIN_BAD).as_secs();
    loop {
        sleep_until(identity.bus.tick(SURVEY)).await;
        let Some(meta) = identity.leading_group() else {
            identity.bad_disks.lock().clear();
            continue;
        };
        let known = identity.bad_disks.lock().clone();
        let mut suspects = suspects(&meta.state().borrow(), Instant::now());
        suspects.extend(&known);
        let ask = async |node: NodeId| {
            let peer = Peer { node: Some(node), addr: identity.bus.find(node).ok()? };
            Some((node, hello(&identity.bus, peer).await.ok()?.bad_disk_seconds?))
        };
        let mut bad: Vec<_> = join_all(suspects.into_iter().map(ask)).await.into_iter().flatten().collect();
        bad.extend(identity.bad_disk_for.lock().map(|_| (identity.site.me, 0)));
        let topology = identity.topology().borrow().clone();
        let all = bad.iter().map(|(node, _)| *node).collect();
        bad.retain(|(node, seconds)| *seconds >= patience && is_exception(*node, &all, &topology));
        for (node, seconds) in bad.iter().filter(|(node, _)| !known.contains(node)) {
            tracing::warn!(
                "the disk of node {} has been bad for {seconds} s: spare nodes get its replicas, if there are any",
                node.short()
            );
        }
        *identity.bad_disks.lock() = bad.into_iter().map(|(node, _)| node).collect();
    }
}

/// The nodes whose members say that their disks are bad, or say nothing, as after a disk has failed.
fn suspects(state: &GroupState, now: Instant) -> BTreeSet<NodeId> {
    let is_suspect = |id: &MemberId| {
        state.followers.get(id).is_some_and(|follower| {
            follower.disk == DiskState::Bad || follower.heard.is_none_or(|heard| now > heard + SURVEY)
        })
    };
    state
        .voters
        .iter()
        .chain(&state.learners)
        .filter(|(id, _)| is_suspect(id))
        .map(|(_, member)| member.node)
        .collect()
}

/// Whether most voters of each of a node's shards have good disks. Otherwise the load is too much for such disks, and would be for
/// a spare's too.
fn is_exception(node: NodeId, bad: &BTreeSet<NodeId>, topology: &Topology) -> bool {
    let is_mostly_good =
        |shard: &Shard| 2 * shard.voting().filter(|id| bad.contains(id)).count() < shard.voting().count();
    topology.shards.values().filter(|shard| shard.votes(node)).all(is_mostly_good)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_catches_up_for_a_moment_has_not_recovered() {
        let mut episode = Episode::default();
        let start = Instant::now();
        let looks =
            [(0, false), (1, true), (3, true), (8, false), (9, true), (18, false), (19, false), (20, true)];
        let lengths = looks.map(|(second, is_bad)| {
            episode.look(is_bad, start + Duration::from_secs(second)).map(|time| time.as_secs())
        });
        assert_eq!(lengths, [None, Some(0), Some(2), Some(2), Some(8), Some(8), None, Some(0)]);
    }
}
