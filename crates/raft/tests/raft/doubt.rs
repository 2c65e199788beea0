//! Members whose machines die before their disks have what they acknowledged.

use std::time::Duration;

use slotcast_raft::proposal::Outcome;
use slotcast_raft::state::Timing;
use slotcast_raft::wal::trust::Sync;
use tokio::time::{Instant, sleep};

use crate::cluster::{becomes, eventually, in_virtual_time, write};
use crate::durable::{Machines, payloads};

/// The disks have everything that was written before it.
const SYNCED: Duration = Duration::from_millis(1_100);

/// While the one is still asking for what it has forgotten the next one dies: a majority is in doubt, time and again.
#[test]
fn power_lost_by_one_machine_after_another_loses_nothing() {
    for seed in 1..6 {
        in_virtual_time(async {
            let mut machines = Machines::start(seed, Sync::Background).await;
            machines.write(payloads(0..50).into_iter()).await;
            sleep(SYNCED).await;
            for n in [1, 2, 0, 1] {
                machines.lose_power(n, seed).await;
                machines.start_one(n).await.unwrap();
                sleep(Duration::from_millis(40 * seed)).await;
            }
            machines.write(payloads(50..60).into_iter()).await;
            machines.all_have(&payloads(0..60)).await;
            for n in 0..3 {
                eventually("no doubt", || (!machines.life(n).group.is_doubted()).then_some(())).await;
            }
        });
    }
}

#[test]
fn what_one_machine_has_forgotten_is_not_voted_away() {
    in_virtual_time(async {
        let mut machines = Machines::start(7, Sync::Background).await;
        machines.write(payloads(0..50).into_iter()).await;
        let leader = machines.leader().await;
        let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
        machines.kill(others[0]).await;
        machines.write(payloads(50..60).into_iter()).await;
        // Only the leader still has the last ten, and its process dies as well.
        machines.lose_power(others[1], 3).await;
        machines.kill(leader).await;
        machines.start_one(others[0]).await.unwrap();
        machines.start_one(others[1]).await.unwrap();
        sleep(Timing::default().missing_copies / 2).await;
        assert!(others.iter().all(|n| !machines.life(*n).group.state().borrow().am_leader));
        machines.start_one(leader).await.unwrap();
        machines.leader().await;
        machines.all_have(&payloads(0..60)).await;
    });
}

#[test]
fn a_majority_goes_on_after_a_while_and_who_comes_later_with_more_is_over() {
    in_virtual_time(async {
        let mut machines = Machines::start(8, Sync::Background).await;
        machines.write(payloads(0..50).into_iter()).await;
        sleep(SYNCED).await;
        machines.write(payloads(50..350).into_iter()).await;
        let survivor = machines.leader().await;
        let others: Vec<usize> = (0..3).filter(|n| *n != survivor).collect();
        for n in &others {
            machines.lose_power(*n, 3).await;
        }
        machines.kill(survivor).await;
        let begun = Instant::now();
        for n in &others {
            machines.start_one(*n).await.unwrap();
        }
        sleep(Timing::default().missing_copies).await;
        let leader = machines.leader().await;
        assert!(begun.elapsed() >= Timing::default().missing_copies);
        assert!(machines.life(leader).journal.0.lock().starts_with(&payloads(0..50)));
        assert!(machines.life(leader).journal.0.lock().len() < 350, "the disks had them");
        assert!(matches!(write(&machines.life(leader).group, "after").await, Outcome::Applied { .. }));
        machines.start_one(survivor).await.unwrap();
        becomes(&machines.life(survivor).group, "to be over", |state| state.failed.is_some()).await;
        assert!(matches!(write(&machines.life(leader).group, "and on").await, Outcome::Applied { .. }));
    });
}

#[test]
fn who_was_away_follows_a_leader_of_another_era_that_has_joined_meanwhile() {
    in_virtual_time(async {
        let mut machines = Machines::start(9, Sync::Background).await;
        machines.write(payloads(0..50).into_iter()).await;
        let leader = machines.leader().await;
        let (away, replaced) = ((leader + 1) % 3, (leader + 2) % 3);
        machines.write(payloads(50..60).into_iter()).await;
        machines.all_have(&payloads(0..60)).await;
        machines.kill(away).await;
        machines.replace(replaced).await;
        sleep(SYNCED).await;
        machines.kill(leader).await;
        machines.lose_power(3, 1).await;
        machines.start_one(3).await.unwrap();
        machines.start_one(away).await.unwrap();
        sleep(Timing::default().missing_copies).await;
        machines.write(payloads(60..70).into_iter()).await;
        machines.all_have(&payloads(0..70)).await;
    });
}

#[test]
fn who_lost_power_votes_for_a_member_that_has_joined_meanwhile() {
    in_virtual_time(async {
        let mut machines = Machines::start(10, Sync::Background).await;
        machines.write(payloads(0..50).into_iter()).await;
        machines.all_have(&payloads(0..50)).await;
        let leader = machines.leader().await;
        let (away, replaced) = ((leader + 1) % 3, (leader + 2) % 3);
        machines.lose_power(away, 1).await;
        machines.replace(replaced).await;
        machines.write(payloads(50..60).into_iter()).await;
        machines.kill(leader).await;
        machines.start_one(away).await.unwrap();
        machines.write(payloads(60..70).into_iter()).await;
        machines.all_have(&payloads(0..70)).await;
    });
}
