//! What a leader holds back from its followers, and for how long. The time is virtual.

use std::time::Duration;

use slotcast_raft::group::Group;
use slotcast_raft::proposal::Outcome;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, in_virtual_time, network, write};

/// Over many bursts of writes, the time from each one's last acknowledgement until a condition on its index holds.
async fn lag(leader: &Group, until: impl AsyncFn(u64)) -> Duration {
    let mut sum = Duration::ZERO;
    for _ in 0..300 {
        write(leader, "first").await;
        let Outcome::Applied { index } = write(leader, "last").await else { panic!("it leads no more") };
        let acknowledged = Instant::now();
        until(index).await;
        sum += acknowledged.elapsed();
    }
    sum / 300
}

#[test]
fn a_follower_hears_of_commits_later_while_nobody_reads_it() {
    in_virtual_time(async {
        let network = network(1);
        let cluster = Cluster::start_on(Some(&network), 1 << 20).await;
        let leader = cluster.leader(&[11, 12, 13]).await;
        let at = usize::from(leader.member() == 11);
        let (follower, node) = (&cluster.members[at].0, cluster.nodes[at].id);
        let applied = async |index| follower.until_applied(index).await;
        let unread = lag(&leader, applied).await;
        follower.note_reader();
        let read = lag(&leader, applied).await;
        sleep(Duration::from_secs(100)).await;
        let unread_again = lag(&leader, applied).await;
        let hurried = lag(&leader, async |index| {
            leader.hurry(node);
            applied(index).await;
        })
        .await;
        let (all, millis) = ([hurried, read, unread, unread_again], Duration::from_millis);
        assert!(hurried < read && read + millis(2) < unread.min(unread_again), "{all:?}");
        assert!(unread.max(unread_again) <= hurried + millis(12), "{all:?}");
    });
}
