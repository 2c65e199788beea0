//! Time in which a member itself does not run is not its leader's silence.

use std::time::Duration;

use slotcast_base::id::MemberId;
use slotcast_raft::proposal::Outcome;
use tokio::time::{advance, sleep};

use crate::cluster::{Cluster, host_of, in_virtual_time, network, write};

const MEMBERS: [MemberId; 3] = [11, 12, 13];
/// Longer than any member waits for its leader.
const PAUSE: Duration = Duration::from_secs(2);
/// The leader's process is scheduled so much later than the others.
const HEAD_START: Duration = Duration::from_millis(80);

fn others(leader: MemberId) -> Vec<MemberId> {
    MEMBERS.into_iter().filter(|id| *id != leader).collect()
}

async fn all_pause_together(seed: u64) {
    let network = network(seed);
    let cluster = Cluster::start_on(Some(&network), 1 << 20).await;
    let leader = cluster.leader(&MEMBERS).await;
    let terms = || MEMBERS.map(|id| cluster.group(id).state().borrow().term);
    let before = terms();
    for _ in 0..5 {
        sleep(Duration::from_secs(1)).await;
        others(leader.member()).iter().for_each(|id| network.cut(host_of(leader.member()), host_of(*id)));
        advance(PAUSE).await;
        sleep(HEAD_START).await;
        network.mend_all();
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(terms(), before, "seed {seed}");
    assert!(matches!(write(&leader, "after").await, Outcome::Applied { .. }));
}

#[test]
fn a_pause_of_all_members_at_once_causes_no_election() {
    (1..=5).for_each(|seed| in_virtual_time(all_pause_together(seed)));
}

/// How many terms it takes to replace a silent leader while the machine pauses again and again.
async fn terms_until_replaced(seed: u64) -> u64 {
    let network = network(seed);
    let cluster = Cluster::start_on(Some(&network), 1 << 20).await;
    let leader = cluster.leader(&MEMBERS).await;
    sleep(Duration::from_secs(1)).await;
    let before = leader.state().borrow().term;
    // Its node goes on answering, so only the silence tells.
    leader.shutdown().await;
    for _ in 0..20 {
        advance(PAUSE).await;
        sleep(HEAD_START).await;
        for id in others(leader.member()) {
            let state = cluster.group(id).state().borrow().clone();
            if state.am_leader {
                return state.term - before;
            }
        }
    }
    panic!("seed {seed}: nobody has taken over");
}

#[test]
fn members_that_pause_again_and_again_still_replace_a_silent_leader() {
    let terms: Vec<u64> = (1..=20).map(|seed| in_virtual_time(terms_until_replaced(seed))).collect();
    let split_votes: u64 = terms.iter().map(|terms| terms - 1).sum();
    assert!(split_votes <= 5, "members stand together after a pause: {terms:?}");
}
