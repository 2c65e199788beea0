//! Members that ask others what they remember of a disk: because it was put back from a copy, or only because it might have been.

use std::time::Duration;

use slotcast_raft::proposal::Outcome;
use slotcast_raft::state::Timing;
use slotcast_raft::wal::simulated::SimulatedDisk;
use slotcast_raft::wal::trust::Sync;
use tokio::time::{sleep, timeout};

use crate::cluster::{becomes, host, in_virtual_time, propose};
use crate::durable::{Machines, payloads};

const A_WHILE: Duration = Duration::from_secs(3);

fn address(n: usize) -> std::net::SocketAddr {
    host(n as u8 + 1)
}

/// Three machines with ten entries; the leader and the two others.
async fn ten_entries() -> (Machines, [usize; 3]) {
    let machines = Machines::start(1, Sync::Always).await;
    machines.write(payloads(0..10).into_iter()).await;
    machines.all_have(&payloads(0..10)).await;
    let leader = machines.leader().await;
    (machines, [leader, (leader + 1) % 3, (leader + 2) % 3])
}

/// Behind the leader's back `forgetful` helps another to lead and to commit ten entries. Then its disk is put back, and `witness`
/// tells it so.
async fn depose_and_forget(
    machines: &mut Machines,
    [leader, forgetful, witness]: [usize; 3],
    copy: &SimulatedDisk,
) {
    machines.network.isolate(address(leader));
    // What the cut holds back would tell it of the later term.
    (0..4).for_each(|other| machines.network.reset(address(leader), address(other)));
    machines.kill(forgetful).await;
    machines.start_one(forgetful).await.unwrap();
    machines.witness().await;
    machines.write(payloads(10..20).into_iter()).await;
    machines.kill(forgetful).await;
    machines.disks[forgetful].put_back(copy);
    machines.start_one(forgetful).await.unwrap();
    machines.witness().await;
    assert!(machines.life(forgetful).group.is_doubted());
    machines.kill(witness).await;
}

/// The deposed leader is heard again, and gets no majority; when the witness is back, nothing is missing.
async fn nothing_is_lost(machines: &mut Machines, [leader, witness]: [usize; 2]) {
    machines.network.mend_all();
    sleep(A_WHILE).await;
    let outcome = timeout(A_WHILE, propose(&machines.life(leader).group, "deposed".into())).await;
    assert!(!matches!(outcome, Ok(Ok(Outcome::Applied { .. }))), "a deposed leader has committed");
    machines.start_one(witness).await.unwrap();
    sleep(Timing::default().missing_copies).await;
    let journal = machines.life(machines.leader().await).journal.0.lock().clone();
    assert_eq!(journal, payloads(0..20));
}

#[test]
fn a_restart_does_not_make_it_forget_that_it_has_forgotten_terms() {
    in_virtual_time(async {
        let (mut machines, [leader, forgetful, witness]) = ten_entries().await;
        let copy = machines.disks[forgetful].copy();
        depose_and_forget(&mut machines, [leader, forgetful, witness], &copy).await;
        machines.kill(forgetful).await;
        machines.start_one(forgetful).await.unwrap();
        nothing_is_lost(&mut machines, [leader, witness]).await;
    });
}

#[test]
fn voters_that_only_the_old_disk_names_cannot_tell_it_its_terms() {
    in_virtual_time(async {
        let (mut machines, [leader, forgetful, former]) = ten_entries().await;
        let copy = machines.disks[forgetful].copy();
        machines.vote_out(former).await;
        sleep(A_WHILE).await;
        depose_and_forget(&mut machines, [leader, forgetful, 3], &copy).await;
        nothing_is_lost(&mut machines, [leader, 3]).await;
    });
}

#[test]
fn after_the_wait_it_follows_no_leader_of_an_earlier_term_than_its_witness_names() {
    in_virtual_time(async {
        let (mut machines, [leader, forgetful, former]) = ten_entries().await;
        let copy = machines.disks[forgetful].copy();
        machines.vote_out(former).await;
        sleep(A_WHILE).await;
        machines.network.isolate(address(leader));
        (0..4).for_each(|other| machines.network.reset(address(leader), address(other)));
        machines.kill(forgetful).await;
        machines.start_one(forgetful).await.unwrap();
        machines.witness().await;
        if machines.leader().await == forgetful {
            machines.life(forgetful).group.transfer_leader(14).await.unwrap();
        }
        machines.write(payloads(10..20).into_iter()).await;
        machines.kill(forgetful).await;
        machines.disks[forgetful].put_back(&copy);
        machines.start_one(forgetful).await.unwrap();
        machines.witness().await;
        machines.network.mend_all();
        machines.network.isolate(address(3));
        (0..3).for_each(|other| machines.network.reset(address(3), address(other)));
        sleep(Timing::default().missing_copies + A_WHILE).await;
        let outcome = timeout(A_WHILE, propose(&machines.life(leader).group, "deposed".into())).await;
        let is_applied = matches!(outcome, Ok(Ok(Outcome::Applied { .. })));
        assert!(
            !is_applied
                || machines.life(leader).group.state().borrow().term
                    > machines.life(3).group.state().borrow().term
        );
    });
}

#[test]
fn it_follows_a_leader_with_a_lease_at_once_whoever_the_voters_are_by_now() {
    in_virtual_time(async {
        let (mut machines, [_, forgetful, former]) = ten_entries().await;
        let copy = machines.disks[forgetful].copy();
        machines.kill(forgetful).await;
        machines.start_one(forgetful).await.unwrap();
        machines.replace(former).await;
        machines.witness().await;
        machines.kill(forgetful).await;
        machines.write(payloads(10..20).into_iter()).await;
        machines.disks[forgetful].put_back(&copy);
        machines.start_one(forgetful).await.unwrap();
        timeout(A_WHILE, machines.all_have(&payloads(0..20))).await.expect("it has waited for others");
    });
}

#[test]
fn a_restarted_follower_takes_the_entries_of_a_leader_that_it_cannot_call() {
    in_virtual_time(async {
        let (mut machines, [leader, follower, _]) = ten_entries().await;
        machines.kill(follower).await;
        machines.network.bar(address(follower), address(leader));
        machines.write(payloads(10..20).into_iter()).await;
        machines.start_one(follower).await.unwrap();
        timeout(A_WHILE, machines.all_have(&payloads(0..20))).await.expect("it has refused them");
    });
}

#[test]
fn if_that_leader_needs_it_for_a_majority_it_waits_as_for_a_missing_copy() {
    in_virtual_time(async {
        let (mut machines, [leader, follower, third]) = ten_entries().await;
        machines.kill(follower).await;
        machines.network.bar(address(follower), address(leader));
        machines.kill(third).await;
        machines.start_one(follower).await.unwrap();
        sleep(Timing::default().missing_copies).await;
        becomes(&machines.life(follower).group, "a leader", |state| state.leader.is_some()).await;
        machines.write(payloads(10..20).into_iter()).await;
        machines.all_have(&payloads(0..20)).await;
    });
}
