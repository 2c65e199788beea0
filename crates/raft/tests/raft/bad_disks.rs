//! Members whose disks are slow or hang.

use std::time::Duration;

use bytes::Bytes;
use slotcast_raft::proposal::Outcome;
use slotcast_raft::wal::backlog::APPEND_BYTES;
use slotcast_raft::wal::speed::Speed;
use slotcast_raft::wal::timing::DiskState;
use slotcast_raft::wal::trust::Sync;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{becomes, eventually, in_virtual_time, propose};
use crate::durable::{Machines, payloads};

const SECOND: Duration = Duration::from_secs(1);
const MODES: [Sync; 2] = [Sync::Background, Sync::Always];

/// Three members with ten entries; the leader, and its followers.
async fn settled(seed: u64, sync: Sync) -> (Machines, [usize; 3]) {
    let machines = Machines::start(seed, sync).await;
    machines.write(payloads(0..10).into_iter()).await;
    machines.all_have(&payloads(0..10)).await;
    let leader = machines.leader().await;
    (machines, [0, 1, 2].map(|n| (leader + n) % 3))
}

#[test]
fn while_all_disks_hang_the_lease_lasts_and_nothing_is_acknowledged() {
    for sync in MODES {
        in_virtual_time(async {
            let (machines, [leader, ..]) = settled(1, sync).await;
            let group = &machines.life(leader).group;
            machines.disks.iter().for_each(|disk| disk.set_speed(Speed::HUNG));
            let mut outcome = propose(group, "waits".into());
            for _ in 0..300 {
                sleep(SECOND / 10).await;
                assert!(group.lease().is_valid(Instant::now()));
            }
            group.read_barrier().await.unwrap();
            assert!(outcome.try_recv().is_err());
            machines.disks.iter().for_each(|disk| disk.set_speed(Speed::default()));
            assert!(matches!(timeout(SECOND, outcome).await, Ok(Ok(Outcome::Applied { .. }))));
        });
    }
}

#[test]
fn a_member_with_a_hung_disk_follows_a_new_leader_and_acknowledges_nothing() {
    for sync in MODES {
        in_virtual_time(async {
            let (mut machines, [sick, heir, third]) = settled(2, sync).await;
            machines.disks[sick].set_speed(Speed::HUNG);
            machines.write(payloads(10..20).into_iter()).await;
            machines.life(sick).group.transfer_leader(11 + heir as u64).await.unwrap();
            for round in 2..12 {
                machines.write(payloads(round * 10..round * 10 + 10).into_iter()).await;
                timeout(SECOND / 2, machines.all_have(&payloads(0..round * 10 + 10))).await.unwrap();
                sleep(SECOND).await;
            }
            assert!(machines.life(sick).group.is_within(SECOND, Instant::now()));
            machines.kill(third).await;
            let mut outcome = propose(&machines.life(heir).group, payloads(120..121).remove(0));
            assert!(timeout(10 * SECOND, &mut outcome).await.is_err());
            machines.lose_power(sick, 1).await;
            machines.disks[sick].set_speed(Speed::default());
            machines.start_one(sick).await.unwrap();
            machines.all_have(&payloads(0..121)).await;
        });
    }
}

#[test]
fn what_waits_for_a_hung_disk_is_bounded_and_its_member_catches_up_later() {
    in_virtual_time(async {
        let (machines, [_, sick, _]) = settled(3, Sync::Background).await;
        machines.disks[sick].set_speed(Speed::HUNG);
        let megabyte = Bytes::from(vec![7; 1 << 20]);
        for _ in 0..50 {
            machines.write([megabyte.clone()].into_iter()).await;
            sleep(SECOND / 20).await;
        }
        let sick_group = &machines.life(sick).group;
        assert!(sick_group.log_memory() < APPEND_BYTES && sick_group.is_held_back());
        machines.disks[sick].set_speed(Speed::default());
        eventually("all entries", || (machines.life(sick).journal.0.lock().len() == 60).then_some(())).await;
        eventually("it to serve", || (!sick_group.is_held_back()).then_some(())).await;
    });
}

#[test]
fn nobody_is_elected_by_a_vote_that_is_not_synced() {
    for sick in [1, 2] {
        in_virtual_time(async {
            let (mut machines, members) = settled(4, Sync::Background).await;
            machines.disks[members[sick]].set_speed(Speed { sync: Duration::MAX, ..Speed::default() });
            machines.kill(members[0]).await;
            for _ in 0..200 {
                sleep(SECOND / 10).await;
                assert!(members[1..].iter().all(|n| machines.life(*n).group.led_term().is_none()));
            }
            machines.disks[members[sick]].set_speed(Speed::default());
            timeout(2 * SECOND, machines.leader()).await.unwrap();
        });
    }
}

#[test]
fn an_election_ends_within_five_syncs() {
    let cases = [[true, true], [true, false], [false, true]].into_iter().cycle();
    for (seed, slow) in (0..18).zip(cases) {
        in_virtual_time(async {
            let sync = [SECOND, 3 * SECOND, SECOND / 2][seed as usize / 6];
            let (mut machines, [leader, first, second]) = settled(seed, MODES[seed as usize % 2]).await;
            for (n, _) in [first, second].into_iter().zip(slow).filter(|(_, is_slow)| *is_slow) {
                machines.disks[n].set_speed(Speed { sync, ..Speed::default() });
            }
            machines.write(payloads(10..11).into_iter()).await;
            sleep(SECOND / 7 * (seed as u32 * 5 % 12)).await;
            machines.kill(leader).await;
            assert!(timeout(5 * sync, machines.leader()).await.is_ok(), "seed {seed}");
        });
    }
}

/// The group is idle, so nobody knows of the slow disks before the leader asks.
#[test]
fn a_proof_takes_the_heirs_disk_and_a_majority_and_waits_for_no_other() {
    let cases: [(&[usize], bool); 6] =
        [(&[], true), (&[0], true), (&[2], true), (&[1], false), (&[0, 2], false), (&[0, 1, 2], false)];
    for (slow, is_proven) in cases {
        for sync in MODES {
            in_virtual_time(async {
                let (machines, members) = settled(6, sync).await;
                sleep(2 * SECOND).await;
                for n in slow {
                    machines.disks[members[*n]].set_speed(Speed { sync: SECOND, ..Speed::default() });
                }
                let [leader, heir] = [0, 1].map(|n| &machines.life(members[n]).group);
                let begun = Instant::now();
                assert_eq!(leader.prove_disks(heir.member()).await, is_proven, "slow: {slow:?}");
                assert!(leader.lease().is_valid(Instant::now()));
                assert!(!is_proven || begun.elapsed() < SECOND / 4, "it has waited for {slow:?}");
            });
        }
    }
}

#[test]
fn a_proof_does_not_stall_disks_that_are_known_to_be_slow() {
    in_virtual_time(async {
        let (machines, [leader, heir, third]) = settled(7, Sync::Background).await;
        for n in [leader, third] {
            machines.disks[n].set_speed(Speed { sync: 2 * SECOND, ..Speed::default() });
        }
        machines.write(payloads(10..11).into_iter()).await;
        sleep(5 * SECOND).await;
        let group = &machines.life(leader).group;
        assert!(!group.prove_disks(machines.life(heir).group.member()).await);
        for _ in 0..50 {
            sleep(SECOND / 10).await;
            assert!(
                group.state().borrow().followers.values().all(|follower| follower.disk != DiskState::Bad)
            );
        }
    });
}

/// The room that it has found may last for a few writes only, so it is no place for a leadership yet.
#[test]
fn a_disk_that_was_full_counts_as_bad_for_a_while() {
    in_virtual_time(async {
        let (machines, [leader, sick, _]) = settled(8, Sync::Background).await;
        let group = &machines.life(leader).group;
        let said = || group.state().borrow().followers[&machines.life(sick).group.member()].disk;
        machines.disks[sick].limit(Some(0));
        machines.write([Bytes::from(vec![7; 1 << 20])].into_iter()).await;
        eventually("a full disk", || (said() == DiskState::Bad).then_some(())).await;
        machines.disks[sick].limit(None);
        sleep(SECOND * 3 / 2).await;
        assert_eq!(machines.life(sick).journal.0.lock().len(), 11);
        assert_eq!(said(), DiskState::Bad);
        sleep(2 * SECOND).await;
        assert_eq!(said(), DiskState::Good);
    });
}

#[test]
fn slow_disks_recover_from_a_power_loss() {
    in_virtual_time(async {
        let (mut machines, members) = settled(5, Sync::Background).await;
        sleep(2 * SECOND).await;
        for n in members {
            machines.lose_power(n, 1).await;
            machines.disks[n].set_speed(Speed { sync: SECOND, ..Speed::default() });
        }
        for n in members {
            machines.start_one(n).await.unwrap();
        }
        becomes(&machines.life(0).group, "a leader", |state| state.leader.is_some()).await;
        machines.all_have(&payloads(0..10)).await;
    });
}
