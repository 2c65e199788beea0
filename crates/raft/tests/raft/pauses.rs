//! Time in which a member itself does not run is not its leader's silence.

use std::time::Duration;

use slotcast_base::id::MemberId;
use slotcast_raft::groups::seed_elections;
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
    seed_elections(seed);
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

#[test]
fn members_that_pause_again_and_again_still_replace_a_silent_leader() {
    in_virtual_time(async {
        let network = network(1);
        let cluster = Cluster::start_on(Some(&network), 1 << 20).await;
        let leader = cluster.leader(&MEMBERS).await;
        sleep(Duration::from_secs(1)).await;
        // Its node goes on answering, so only the silence tells.
        leader.shutdown().await;
        let followers = others(leader.member());
        let is_led = || followers.iter().any(|id| cluster.group(*id).state().borrow().am_leader);
        for _ in 0..20 {
            advance(PAUSE).await;
            sleep(HEAD_START).await;
            if is_led() {
                return;
            }
        }
        panic!("nobody has taken over");
    });
}
