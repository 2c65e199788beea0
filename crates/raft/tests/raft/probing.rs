//! A new leader's search for the end of a follower's log.

use std::time::Duration;

use tokio::time::sleep;

use crate::cluster::{Cluster, host_of, network, numbered, write, write_all};

/// The log is at its limit, so each write has an entry purged, and the search begins at the oldest one that is left.
#[tokio::test(start_paused = true)]
async fn a_follower_that_has_missed_a_change_of_leader_catches_up_while_the_log_is_purged() {
    const BEFORE: usize = 12_000;
    let network = network(8);
    let cluster = Cluster::start_on(Some(&network), 1 << 20).await;
    let former = cluster.leader(&[11, 12, 13]).await;
    let mut others = [11, 12, 13].into_iter().filter(|id| *id != former.member());
    let (heir, away) = (others.next().unwrap(), others.next().unwrap());
    write_all(&former, (0..BEFORE).map(|n| numbered(n, 200))).await;
    for other in [former.member(), heir] {
        network.cut(host_of(other), host_of(away));
        network.cut(host_of(away), host_of(other));
    }
    write(&former, "missed").await;
    former.transfer_leader(heir).await.unwrap();
    let leader = cluster.leader(&[heir]).await;
    let write_for_two_seconds = async || {
        for n in 0..200 {
            write(&leader, numbered(n, 200)).await;
            sleep(Duration::from_millis(10)).await;
        }
    };
    write_for_two_seconds().await;
    network.mend_all();
    let missed = cluster.journal(heir).len();
    write_for_two_seconds().await;
    let has = cluster.journal(away).len();
    assert!(has > missed, "it has {has} of {missed} entries");
}
