//! A leader that has missed its successor's whole term.

use std::time::Duration;

use slotcast_raft::proposal::Outcome;
use tokio::time::sleep;

use crate::cluster::{Cluster, becomes, host_of, in_virtual_time, network, numbered, write, write_all};

/// The successor is lost before its follower has caught up. Only the old leader can be elected then, and it stands only once that
/// follower has told it of the later term.
async fn successor_is_lost(seed: u64) {
    let network = network(seed);
    let cluster = Cluster::start_on(Some(&network), 1 << 20).await;
    let old = cluster.leader(&[11, 12, 13]).await;
    let [successor, behind] = [1, 2].map(|offset| 11 + (old.member() - 11 + offset) % 3);
    let cut_off_only = |member| {
        network.mend_all();
        network.isolate(host_of(member));
    };
    cut_off_only(behind);
    write_all(&old, (0..20).map(|n| numbered(n, 0))).await;
    cut_off_only(old.member());
    becomes(cluster.group(behind), "the successor to be heard", |state| {
        state.leader.is_some_and(|(id, _)| id == successor)
    })
    .await;
    network.isolate(host_of(successor));
    sleep(Duration::from_secs(1)).await;
    assert!(cluster.group(behind).state().borrow().last_log < 20, "seed {seed}: it has caught up");
    cut_off_only(successor);
    assert_eq!(cluster.leader(&[old.member(), behind]).await.member(), old.member());
    assert!(matches!(write(&old, "after").await, Outcome::Applied { .. }));
}

#[test]
fn a_follower_tells_it_of_the_later_term() {
    (1..=5).for_each(|seed| in_virtual_time(successor_is_lost(seed)));
}
