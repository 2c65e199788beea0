//! One lease at a time, whatever the network does to answers.

use std::time::Duration;

use slotcast_base::id::MemberId;
use slotcast_raft::proposal::Outcome;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Cluster, PATIENCE, eventually, host_of, in_virtual_time, network, propose, write};

/// How long the followers' answers are on their way: nearly a lease. Soon after that one of them may stand for election.
const DELAY: Duration = Duration::from_millis(290);

/// The answers to an entry take long, and nothing from the leader arrives after it. By the first answer the entry is
/// committed; the leader tells the other follower, and then that one's answer to the *entry* comes. It says nothing of
/// what was sent later.
async fn late_answers(seed: u64) {
    let network = network(seed);
    let cluster = Cluster::start_on(Some(&network), 1 << 20).await;
    let old = cluster.leader(&[11, 12, 13]).await;
    assert!(matches!(write(&old, "before").await, Outcome::Applied { .. }));
    sleep(Duration::from_secs(1)).await; // All connections are there.
    let leader = host_of(old.member());
    let others: Vec<MemberId> = [11, 12, 13].into_iter().filter(|id| *id != old.member()).collect();
    let followers = [host_of(others[0]), host_of(others[1])];
    followers.iter().for_each(|follower| network.cut(*follower, leader));
    let late = propose(&old, "late".into());
    sleep(Duration::from_millis(5)).await;
    followers.iter().for_each(|follower| network.cut(leader, *follower));
    sleep(DELAY).await;
    network.mend_all();
    followers.iter().for_each(|follower| network.cut(leader, *follower));
    network.cut(followers[1], leader);
    assert!(matches!(timeout(PATIENCE, late).await.unwrap(), Ok(Outcome::Applied { .. })));
    sleep(Duration::from_millis(5)).await;
    network.mend_all();
    followers.iter().for_each(|follower| network.cut(leader, *follower));
    eventually("another leader", || {
        let now = Instant::now();
        let valid = |id: &&MemberId| cluster.group(**id).lease().is_valid(now);
        assert!([11, 12, 13].iter().filter(valid).count() <= 1, "seed {seed}: two leases at a time");
        others.iter().find(valid).map(drop)
    })
    .await;
}

#[test]
fn a_late_answer_speaks_for_nothing_that_was_sent_after_its_question() {
    (1..=20).for_each(|seed| in_virtual_time(late_answers(seed)));
}
