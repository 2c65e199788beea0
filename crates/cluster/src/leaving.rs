//! What a node does for the others before it stops: waits until they can do without it, and hands its leaderships over.

use std::time::Duration;

use slotcast_base::id::{MemberId, NodeId};
use slotcast_raft::group::Group;
use slotcast_raft::groups::Groups;
use slotcast_raft::state::{GroupError, GroupState};
use slotcast_raft::wal::timing::DiskState;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::meta::identity::NodeIdentity;

/// By then a group that still counts on a node's member has told it who leads.
const HEARD: Duration = Duration::from_secs(3);
/// A node that was replaced stays so long at most for the groups that still count on its members.
const FAREWELL: Duration = Duration::from_secs(30);
/// Between two attempts.
const AGAIN: Duration = Duration::from_millis(50);

/// Waits until every group can do without this node's member, or the moment has come: copies that lag, here or
/// elsewhere, take what they lack meanwhile. Nodes that don't answer are not waited for.
pub async fn wait_until_spared(groups: &[Group], identity: &NodeIdentity, until: Instant) {
    let spared = async |group: &Group| {
        let mut told = false;
        while group.has_others(|node| identity.bus.is_reachable(node)) && !group.is_spared().await {
            if !told {
                tracing::info!(
                    "{}: the other replicas lack some of the log: this node stays for them",
                    group.id()
                );
            }
            told = true;
            sleep(AGAIN).await;
        }
    };
    let all = futures::future::join_all(groups.iter().map(spared));
    if timeout_at(until, all).await.is_err() {
        tracing::warn!(
            "this node stops, although other replicas still lack some of the log: the time to wait for them is over"
        );
    }
}

/// What a node that was replaced does before it removes its copies: where its replacement has not caught up yet, they may
/// be needed for a majority.
pub async fn take_leave(groups: &Groups, identity: &NodeIdentity) {
    sleep(HEARD).await;
    let is_led = |group: &Group| group.state().borrow().leader.is_some();
    let groups: Vec<Group> = groups.all().into_iter().filter(is_led).collect();
    wait_until_spared(&groups, identity, Instant::now() + FAREWELL).await;
}

/// Hands each leadership of this node to a voter that has the whole log; at most `limit` in all.
pub async fn hand_over(groups: &[Group], identity: &NodeIdentity, limit: Duration) {
    let hand_over = async |group: &Group| {
        let topology = identity.topology().borrow().clone();
        let has_fresh_name = |(_, node): &(MemberId, NodeId)| !topology.has_stale_name(*node);
        for attempt in 0u32.. {
            let mut heirs =
                heirs(&group.state().borrow(), group.member(), |node| identity.bus.is_available(node));
            if heirs.is_empty() {
                return;
            }
            if attempt == 0 && heirs.iter().any(has_fresh_name) {
                heirs.retain(has_fresh_name);
            }
            let ids: Vec<MemberId> = heirs.iter().map(|(id, _)| *id).collect();
            match group.transfer_to_first_of(&ids).await {
                Ok(heir) => {
                    let node = heirs.iter().find(|(id, _)| *id == heir).map(|(_, node)| node.short());
                    let node = node.unwrap_or_default();
                    tracing::info!("{}: leadership went to {node}, as this node cannot keep it", group.id());
                    return;
                }
                Err(GroupError::NotLeader { .. }) => return,
                Err(error) => tracing::warn!("{}: the leadership was not handed over: {error}", group.id()),
            }
            sleep(AGAIN).await;
        }
    };
    let all = futures::future::join_all(groups.iter().map(hand_over));
    if timeout(limit, all).await.is_err() {
        tracing::warn!("not all leaderships were handed over within {limit:?}");
    }
}

/// Who could lead in this member's place, those with most of the log first; nobody, if it doesn't lead.
fn heirs(state: &GroupState, me: MemberId, answers: impl Fn(NodeId) -> bool) -> Vec<(MemberId, NodeId)> {
    let others = state.voters.iter().filter(|(id, member)| **id != me && answers(member.node));
    let mut heirs: Vec<_> =
        others.filter(|_| state.am_leader).map(|(id, member)| (*id, member.node)).collect();
    let matched = |id: &MemberId| state.followers.get(id).and_then(|follower| follower.matched);
    let has_good_disk = |(id, _): &(MemberId, NodeId)| {
        state.followers.get(id).is_none_or(|follower| follower.disk != DiskState::Bad)
    };
    if heirs.iter().any(has_good_disk) {
        heirs.retain(has_good_disk);
    }
    heirs.sort_by_key(|(id, _)| std::cmp::Reverse(matched(id)));
    heirs
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use slotcast_raft::state::{Follower, Member};

    use super::*;

    #[test]
    fn those_that_answer_are_asked_and_those_with_most_of_the_log_first() {
        let node = |n: u64| NodeId::from_bytes([n as u8; 20]);
        let member = |n: u64| (n, Member { node: node(n), addr: ([127, 0, 0, 1], 1).into() });
        let follower = |n, matched| (n, Follower { matched, ..Follower::default() });
        let state = GroupState {
            am_leader: true,
            voters: BTreeMap::from([1, 2, 3, 4].map(member)),
            followers: BTreeMap::from([follower(2, Some(7)), follower(3, Some(9)), follower(4, None)]),
            ..GroupState::default()
        };
        let ids = |heirs: Vec<(MemberId, NodeId)>| heirs.into_iter().map(|(id, _)| id).collect::<Vec<_>>();
        assert_eq!(ids(heirs(&state, 1, |_| true)), [3, 2, 4]);
        assert_eq!(ids(heirs(&state, 1, |other| other != node(3))), [2, 4]);
        assert!(heirs(&GroupState { am_leader: false, ..state }, 1, |_| true).is_empty());
    }
}
