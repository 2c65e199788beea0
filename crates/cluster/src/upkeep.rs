//! What a node does for a group, mostly as its leader: members, the way home, and telling the cluster that it leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_raft::group::Group;
use slotcast_raft::member::membership::{HomeWatch, MembershipStep, Situation, Wanted};
use slotcast_raft::state::{GroupError, GroupState, Member};
use slotcast_topology::change::Change;
use slotcast_topology::view::View;
use slotcast_topology::{Leadership, Topology};
use tokio::time::{Instant, sleep, sleep_until};

use crate::draining::Draining;
use crate::meta::identity::NodeIdentity;
use crate::meta::proposer::propose;

/// At most one look at a group in this time, however often its figures change.
const PACE: Duration = Duration::from_millis(50);
/// At least one look in this time while leading: members fall silent and homes become steady by time alone.
const TICK: Duration = Duration::from_millis(250);
/// After a step that failed, or a change that is not visible yet.
const PAUSE: Duration = Duration::from_millis(200);

/// Brings the group's members to what the topology wants, whenever this node leads it, and prepares the log for new ones. Until
/// it is shut down.
pub async fn keep_members(group: Group, identity: Arc<NodeIdentity>, view: Arc<ArcSwap<View>>) {
    let (mut state, mut topology) = (group.state(), identity.topology());
    let mut reachability = identity.bus.reachability();
    let (mut home, mut draining) = (HomeWatch::default(), Draining::default());
    let mut proven_heir = None;
    loop {
        let leads = state.borrow_and_update().am_leader;
        let now = topology.borrow_and_update().clone();
        // A source's log holds the keys of slots that have gone, which a new replica would take in vain. Followers purge too, since
        // one may come to lead while that replica is on its way.
        if now.migrations.is_recent_source(group.id()) {
            group.purge_first_entry();
        }
        let cut_off = view.load().cut_off_nodes();
        let wanted = wanted_here(&now, group.id(), &cut_off, &identity);
        draining.note(&now, group.id());
        let mut step = next(&group, &mut home, &wanted, &identity);
        let just_proven = proven_heir.take();
        if let MembershipStep::TransferTo(heir) = step
            && just_proven != Some(heir)
            && may_keep_lead(identity.site.me, &now, &wanted, &cut_off)
        {
            if group.prove_disks(heir).await {
                // The proof has taken time, so the step is decided anew.
                proven_heir = Some(heir);
                continue;
            }
            tracing::debug!("{}: the leadership stays, as too few disks sync quickly", group.id());
            home.restart();
            step = MembershipStep::Nothing;
        }
        if matches!(step, MembershipStep::ChangeVoters(_) | MembershipStep::RemoveLearner(_)) {
            // Asking takes time, in which the step may become outdated.
            let waits = draining.goes_on(&now, group.id(), &identity.bus).await;
            if waits
                || !Arc::ptr_eq(&now, &topology.borrow())
                || step != next(&group, &mut home, &wanted, &identity)
            {
                step = MembershipStep::Nothing;
            }
        }
        if let Err(error) = perform(&group, &step, &wanted).await {
            tracing::debug!("{}: {step:?} failed: {error}", group.id());
            home.restart();
            sleep(PAUSE).await;
        }
        if step == MembershipStep::Nothing {
            spare_copies(&group, &identity).await;
        }
        let next_look = Instant::now() + PACE;
        let ended = tokio::select! {
            biased;
            changed = state.changed() => changed.is_err(),
            changed = topology.changed() => changed.is_err(),
            changed = reachability.changed() => changed.is_err(),
            _ = sleep(TICK), if leads => false,
        };
        if ended {
            return;
        }
        if Instant::now() < next_look {
            sleep_until(next_look).await;
        }
    }
}

fn next(group: &Group, home: &mut HomeWatch, wanted: &Wanted, identity: &NodeIdentity) -> MembershipStep {
    let state = group.state();
    let state = state.borrow();
    let nodes = wanted.voters.values().map(|member| member.node);
    let unreachable: BTreeSet<NodeId> = nodes.filter(|node| !identity.bus.is_available(*node)).collect();
    let (me, now) = (group.member(), Instant::now());
    home.next(&Situation { me, state: &state, wanted, unreachable: &unreachable, now })
}

/// Whom a topology wants in a group, given the nodes that this one hears.
fn wanted_here(
    topology: &Topology,
    group: GroupId,
    cut_off: &BTreeSet<NodeId>,
    identity: &NodeIdentity,
) -> Wanted {
    let silent = if group == GroupId::META {
        identity.silent(topology)
    } else {
        topology.nodes.keys().copied().filter(|id| !identity.bus.is_available(*id)).collect()
    };
    let mut wanted = wanted(topology, group, &silent, cut_off);
    // The metadata group has no preferred leader, but nobody could propose anything to this one.
    if group == GroupId::META && cut_off.contains(&identity.site.me) {
        let is_fit = |node: NodeId| !cut_off.contains(&node) && identity.bus.is_available(node);
        wanted.home = wanted.voters.iter().find(|(_, member)| is_fit(member.node)).map(|(id, _)| *id);
    }
    wanted
}

/// Whether a handover can wait for better disks: this node is to stay a voter, and clients can find and use it.
fn may_keep_lead(me: NodeId, topology: &Topology, wanted: &Wanted, cut_off: &BTreeSet<NodeId>) -> bool {
    let stays = wanted.voters.values().any(|voter| voter.node == me);
    stays && !cut_off.contains(&me) && !topology.has_stale_name(me)
}

/// Whom a topology wants in a group, while these nodes are silent: for long, if it is the metadata group.
pub fn wanted(
    topology: &Topology,
    group: GroupId,
    silent: &BTreeSet<NodeId>,
    cut_off: &BTreeSet<NodeId>,
) -> Wanted {
    let member = |(id, member): (&NodeId, &MemberId)| {
        topology.nodes.get(id).map(|node| (*member, Member { node: *id, addr: node.bus }))
    };
    let next_member = topology.next_member;
    match (group, topology.shards.get(&group)) {
        (GroupId::META, _) => {
            let votes = topology.meta_voters(silent);
            let members = topology.meta.iter().filter_map(member);
            let (voters, learners) = members.partition(|(id, _)| votes.contains(id));
            Wanted { voters, learners, home: None, next_member }
        }
        (_, Some(shard)) => {
            let (voting, following) = shard.copies.iter().partition::<Vec<_>, _>(|(id, _)| shard.votes(**id));
            let leader = topology.migration_leader(group, &(silent | cut_off));
            let leader = leader.unwrap_or_else(|| topology.wanted_leader(shard, silent, cut_off));
            Wanted {
                voters: voting.into_iter().filter_map(member).collect(),
                learners: following.into_iter().filter_map(member).collect(),
                home: shard.copies.get(&leader).copied(),
                next_member,
            }
        }
        (_, None) => Wanted::default(),
    }
}

/// Tells the cluster which copies that were to go the group can do without: they are no members any more.
async fn spare_copies(group: &Group, identity: &NodeIdentity) {
    let topology = identity.topology().borrow().clone();
    let Some(shard) = topology.shards.get(&group.id()).filter(|shard| !shard.leaving.is_empty()) else {
        return;
    };
    let copies: BTreeMap<NodeId, MemberId> = {
        let state = group.state();
        let state = state.borrow();
        let is_member = |id: &MemberId| state.voters.contains_key(id) || state.learners.contains_key(id);
        let certain = state.am_leader && state.ready && state.members_committed;
        let spared = shard.leaving.iter().filter(|(_, id)| certain && !is_member(id));
        spared.map(|(node, id)| (*node, *id)).collect()
    };
    if copies.is_empty() {
        return;
    }
    let spared = Change::Spared { shard: group.id(), since: shard.arranged, copies };
    if let Err(why) = propose(identity, &spared).await {
        tracing::warn!("{}: the cluster cannot be told yet which replicas may go: {why}", group.id());
    }
}

async fn perform(group: &Group, step: &MembershipStep, wanted: &Wanted) -> Result<(), GroupError> {
    let name = group.id();
    match step {
        MembershipStep::Nothing => Ok(()),
        MembershipStep::AddLearner(id, member) => {
            tracing::info!("{name}: node {} comes as member {id} and receives the log", member.node.short());
            group.add_learner(*id, member.clone()).await
        }
        MembershipStep::ChangeVoters(voters) => {
            group.change_voters(voters.clone()).await?;
            let nodes =
                voters.iter().filter_map(|id| wanted.voters.get(id)).map(|member| member.node.short());
            tracing::info!(
                "{name}: the replicas that vote are now on {}",
                nodes.collect::<Vec<_>>().join(", ")
            );
            Ok(())
        }
        MembershipStep::RemoveLearner(id) => group.remove_learner(*id).await,
        MembershipStep::TransferTo(id) => {
            let node = wanted.voters.get(id).map(|member| member.node.short()).unwrap_or_default();
            tracing::info!("{name}: leadership goes home to {node}");
            group.transfer_leader(*id).await
        }
    }
}

/// Puts this node's leadership of a shard into the topology, until it is visible there.
pub async fn announce(group: Group, identity: Arc<NodeIdentity>) {
    let (mut state, mut topology) = (group.state(), identity.topology());
    loop {
        let term = leading_term(&state.borrow_and_update());
        let published = topology.borrow_and_update().shards.get(&group.id()).map(|shard| shard.leadership);
        let newer = |term: &u64| published.is_some_and(|known| known.is_none_or(|known| known.term < *term));
        if let Some(term) = term.filter(newer) {
            let leadership = Leadership { term, node: identity.site.me };
            if let Err(why) = propose(&identity, &Change::Lead { shard: group.id(), leadership }).await {
                tracing::warn!("{}: the cluster cannot be told that this node leads: {why}", group.id());
            }
            sleep(PAUSE).await;
            continue;
        }
        let ended = tokio::select! {
            biased;
            changed = state.changed() => changed.is_err(),
            changed = topology.changed() => changed.is_err(),
        };
        if ended {
            return;
        }
    }
}

fn leading_term(state: &GroupState) -> Option<u64> {
    (state.am_leader && state.ready).then_some(state.term)
}

#[cfg(test)]
mod tests {
    use slotcast_topology::Node;

    use super::*;

    #[test]
    fn a_topology_says_who_belongs_to_which_group() {
        let [a, b] = [1, 2].map(|n| NodeId::from_bytes([n; 20]));
        let node = |port| Node::new("h", port, ([127, 0, 0, 1], port).into());
        let (nodes, meta) = (BTreeMap::from([(a, node(1)), (b, node(2))]), BTreeMap::from([(a, 1), (b, 2)]));
        let mut topology = Topology::default();
        let nobody = BTreeSet::new();
        assert_eq!(wanted(&topology, GroupId(1), &nobody, &nobody), Wanted::default());
        topology.apply(1, &Change::Form { nodes, meta, shards: 2, copies: 1 });
        let meta = wanted(&topology, GroupId::META, &nobody, &nobody);
        assert_eq!((meta.voters.len(), meta.home, meta.next_member), (2, None, 5));
        let second = wanted(&topology, GroupId(2), &nobody, &nobody);
        let member = Member { node: b, addr: ([127, 0, 0, 1], 2).into() };
        let (voters, learners) = (BTreeMap::from([(4, member)]), BTreeMap::new());
        assert_eq!(second, Wanted { voters, learners, home: Some(4), next_member: 5 });
    }

    #[test]
    fn a_leader_that_leaves_or_is_out_of_reach_does_not_wait_for_disks() {
        let [me, other] = [1, 2].map(|n| NodeId::from_bytes([n; 20]));
        let addr = ([127, 0, 0, 1], 1).into();
        let staying =
            Wanted { voters: BTreeMap::from([(1, Member { node: me, addr })]), ..Wanted::default() };
        let mut topology = Topology::default();
        let nobody = BTreeSet::new();
        assert!(may_keep_lead(me, &topology, &staying, &BTreeSet::from([other])));
        assert!(!may_keep_lead(me, &topology, &staying, &BTreeSet::from([me])));
        assert!(!may_keep_lead(me, &topology, &Wanted::default(), &nobody));
        topology.nodes.insert(me, Node { name_is_stale: true, ..Node::new("h", 1, addr) });
        assert!(!may_keep_lead(me, &topology, &staying, &nobody));
    }
}
