//! What a leader holds back from its followers, and for how long. The time is virtual.

use std::sync::Arc;
use std::time::Duration;

use slotcast_raft::group::Group;
use slotcast_raft::proposal::Outcome;
use slotcast_raft::wal::trust::Sync;
use tokio::time::{Instant, sleep, timeout};

use crate::blocking_disk::BlockingDisk;
use crate::cluster::{Cluster, PATIENCE, in_virtual_time, network, numbered, propose, write};
use crate::durable::{Machines, payloads};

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

#[test]
fn a_follower_that_catches_up_from_the_files_gets_no_pause() {
    const REQUESTS: u32 = 40;
    in_virtual_time(async {
        let mut machines =
            Machines::start_on(1, Sync::Background, |files| Arc::new(BlockingDisk::over(files))).await;
        machines.write(payloads(0..1).into_iter()).await;
        machines.all_have(&payloads(0..1)).await;
        let leading = machines.leader().await;
        let leader = machines.life(leading).group.clone();
        let away = (leading + 1) % 3;
        machines.kill(away).await;
        for n in 0..REQUESTS {
            write(&leader, numbered(n as usize, 1 << 20)).await;
        }
        sleep(Duration::from_secs(5)).await;
        assert!(leader.log_memory() < 4 << 20, "the entries are in the files only");
        machines.start_one(away).await.unwrap();
        let journal = &machines.life(away).journal;
        // A follower is paused only while the others commit.
        let write_until = async |entries: u32| {
            while journal.0.lock().len() < entries as usize {
                drop(propose(&leader, "meanwhile".into()));
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(PATIENCE, write_until(2)).await.unwrap();
        let began = Instant::now();
        timeout(PATIENCE, write_until(REQUESTS)).await.unwrap();
        assert_eq!(journal.installed(), 0);
        // The simulated network takes 7 ms for each request. A pause would take 20.
        assert!(began.elapsed() < REQUESTS * Duration::from_millis(12), "{:?}", began.elapsed());
    });
}
