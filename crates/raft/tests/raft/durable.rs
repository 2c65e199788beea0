//! Members whose logs outlast them, on simulated disks.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use rand::SeedableRng;
use rand::rngs::StdRng;
use slotcast_base::id::NodeId;
use slotcast_net::bus::Bus;
use slotcast_net::bus::secret::Secret;
use slotcast_net::bus::simulated::Network;
use slotcast_net::bus::transport::Tcp;
use slotcast_raft::group::Group;
use slotcast_raft::groups::Groups;
use slotcast_raft::proposal::{Outcome, Proposal};
use slotcast_raft::wal::disk::Disk;
use slotcast_raft::wal::record::{Kind, Record};
use slotcast_raft::wal::recovery::{WalOptions, open};
use slotcast_raft::wal::segment::number;
use slotcast_raft::wal::simulated::{Failure, SimulatedDisk};
use slotcast_raft::wal::trust::{Boot, Sync};
use slotcast_raft::wal::writer::Sizes;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::cluster::{
    GROUP, Journal, Node, PATIENCE, Scratch, becomes, eventually, host, in_virtual_time, network, numbered,
    propose, write, write_all,
};

const LOG: usize = 1 << 20;

/// With little room taken ahead, so that a disk without any is noticed at once.
const SIZES: Sizes = Sizes { first: 1 << 20, longest: 64 << 20, room: 512 };

/// A node, its disk, and what runs its log.
pub struct Life {
    node: Node,
    pub group: Group,
    pub journal: Journal,
    flusher: JoinHandle<()>,
}

/// Makes a simulated disk into the one that a log is given.
type Mount = fn(SimulatedDisk) -> Arc<dyn Disk>;

/// Three nodes in a network in memory, and one more that has not been started.
pub struct Machines {
    pub network: Network,
    pub disks: [SimulatedDisk; 4],
    mount: Mount,
    starts: u64,
    boots: [u128; 4],
    sync: Sync,
    lives: [Option<Life>; 4],
}

impl Machines {
    pub async fn start(seed: u64, sync: Sync) -> Machines {
        Machines::start_on(seed, sync, |files| Arc::new(files)).await
    }

    pub async fn start_on(seed: u64, sync: Sync, mount: Mount) -> Machines {
        let (disks, lives) = Default::default();
        let mut machines =
            Machines { network: network(seed), disks, mount, starts: 0, boots: [1; 4], sync, lives };
        machines.start_all().await;
        let members = (0..3).map(|n| (11 + n as u64, machines.life(n).node.as_member())).collect();
        machines.life(0).group.initialize(members).await.unwrap();
        machines
    }

    pub fn life(&self, n: usize) -> &Life {
        self.lives[n].as_ref().unwrap()
    }

    async fn start_all(&mut self) {
        for n in 0..3 {
            if self.lives[n].is_none() {
                self.start_one(n).await.unwrap();
            }
        }
    }

    pub async fn start_one(&mut self, n: usize) -> io::Result<()> {
        let disk = (self.mount)(self.disks[n].clone());
        let options = WalOptions {
            disk,
            sync: self.sync,
            boot: Some(Boot(self.boots[n])),
            draw: n as u64,
            sizes: SIZES,
        };
        let (wal, flusher, past) = open(options)?;
        assert_eq!(past.distrusted, None);
        let flusher = tokio::spawn(flusher.run());
        let (id, addr) = (NodeId::from_bytes([n as u8 + 1; 20]), host(n as u8 + 1));
        let bus = Bus::start(id, Secret::none(), addr, self.network.host(addr)).await.unwrap();
        // As a node does with all that its topology names.
        bus.keep(&(1..=self.lives.len() as u8).map(host).filter(|other| *other != addr).collect());
        self.starts += 1;
        let groups = Groups::durable(bus.clone(), wal, past.members, Duration::ZERO, self.starts);
        let node = Node { id, bus, groups };
        let (group, journal) = node.join(11 + n as u64, LOG).await;
        self.lives[n] = Some(Life { node, group, journal, flusher });
        Ok(())
    }

    /// The fourth machine gets the place of a member that does not lead, and that one's machine is switched off.
    pub async fn replace(&mut self, n: usize) {
        self.vote_out(n).await;
        self.kill(n).await;
    }

    /// The same, but it goes on running.
    pub async fn vote_out(&mut self, n: usize) {
        self.start_one(3).await.unwrap();
        let leader = self.life(self.leader().await).group.clone();
        leader.add_learner(14, self.life(3).node.as_member()).await.unwrap();
        becomes(&leader, "the learner to catch up", |state| {
            state.followers.get(&14).is_some_and(|follower| follower.matched == Some(state.last_log))
        })
        .await;
        leader.change_voters((11..=14).filter(|member| *member != 11 + n as u64).collect()).await.unwrap();
    }

    /// Lets all that live tell each other how far their disks have come, and keep what they are told.
    pub async fn witness(&self) {
        let lives = self.lives.iter().flatten();
        let all = futures::future::join_all(lives.map(|life| life.node.groups.clone().keep_witnesses()));
        assert!(tokio::time::timeout(Duration::from_secs(5), all).await.is_err());
    }

    /// The process dies.
    pub async fn kill(&mut self, n: usize) {
        self.disks[n].kill();
        self.bury(n).await;
    }

    /// The machine dies.
    pub async fn lose_power(&mut self, n: usize, seed: u64) {
        self.boots[n] += 1;
        self.disks[n].lose_power(&mut StdRng::seed_from_u64(seed));
        self.bury(n).await;
    }

    async fn bury(&mut self, n: usize) {
        let Some(life) = self.lives[n].take() else { return };
        life.flusher.abort();
        self.network.die(host(n as u8 + 1), false);
        life.group.shutdown().await;
        life.node.bus.shutdown();
    }

    pub async fn leader(&self) -> usize {
        eventually("a leader", || {
            (0..self.lives.len()).find(|n| {
                let Some(life) = &self.lives[*n] else { return false };
                life.group.state().borrow().ready && life.group.lease().is_valid(tokio::time::Instant::now())
            })
        })
        .await
    }

    pub async fn write(&self, payloads: impl Iterator<Item = Bytes>) {
        write_all(&self.life(self.leader().await).group, payloads).await;
    }

    /// All that live have applied exactly this.
    pub async fn all_have(&self, expected: &[Bytes]) {
        for life in self.lives.iter().flatten() {
            let what = format!("member {} to have all {} entries", life.group.member(), expected.len());
            eventually(&what, || (life.journal.0.lock().len() >= expected.len()).then_some(())).await;
            assert_eq!(*life.journal.0.lock(), expected);
        }
    }
}

pub fn payloads(range: std::ops::Range<usize>) -> Vec<Bytes> {
    range.map(|n| numbered(n, 100)).collect()
}

#[test]
fn all_members_killed_at_once_come_back_with_everything_acknowledged() {
    for sync in [Sync::Background, Sync::Always] {
        in_virtual_time(async {
            let mut machines = Machines::start(1, sync).await;
            let mut term = 0;
            for round in 0..4 {
                machines.write(payloads(round * 100..(round + 1) * 100).into_iter()).await;
                for n in 0..3 {
                    machines.kill(n).await;
                }
                machines.start_all().await;
                let leader = machines.leader().await;
                let state = machines.life(leader).group.state().borrow().clone();
                assert!(state.term > term, "no leader comes back without an election");
                assert_eq!(state.voters.keys().copied().collect::<Vec<_>>(), [11, 12, 13]);
                term = state.term;
                machines.all_have(&payloads(0..(round + 1) * 100)).await;
            }
        });
    }
}

#[test]
fn all_machines_losing_power_at_once_come_back_if_the_disks_were_waited_for() {
    in_virtual_time(async {
        let mut machines = Machines::start(2, Sync::Always).await;
        for round in 0..3 {
            machines.write(payloads(round * 100..(round + 1) * 100).into_iter()).await;
            for n in 0..3 {
                machines.lose_power(n, round as u64).await;
            }
            machines.start_all().await;
            machines.all_have(&payloads(0..(round + 1) * 100)).await;
        }
    });
}

#[test]
fn one_that_was_away_catches_up_by_the_log_under_its_old_id() {
    in_virtual_time(async {
        let mut machines = Machines::start(3, Sync::Background).await;
        for part in [0..99, 99..100] {
            // What is committed is noted with the entries after it.
            machines.write(payloads(part.clone()).into_iter()).await;
            machines.all_have(&payloads(0..part.end)).await;
        }
        let away = (machines.leader().await + 1) % 3;
        machines.kill(away).await;
        machines.write(payloads(100..300).into_iter()).await;
        machines.start_one(away).await.unwrap();
        assert!(
            machines.life(away).journal.0.lock().len() >= 64,
            "what it knew to be committed is there at once"
        );
        machines.all_have(&payloads(0..300)).await;
        assert_eq!(machines.life(away).journal.installed(), 0, "no snapshot was needed");
    });
}

#[test]
fn whatever_operation_of_a_disk_is_its_last_nothing_acknowledged_is_lost() {
    for at in (1..400).step_by(25) {
        in_virtual_time(async {
            let mut machines = Machines::start(5 + at, Sync::Always).await;
            let leader = machines.leader().await;
            let group = machines.life(leader).group.clone();
            let fail = Failure {
                at: machines.disks[leader].operations() + at,
                times: u64::MAX,
                kind: io::ErrorKind::Other,
                half: true,
            };
            machines.disks[leader].fail(Some(fail));
            let mut acknowledged = Vec::new();
            for payload in payloads(0..100) {
                let outcome = propose(&group, payload.clone());
                match tokio::time::timeout(std::time::Duration::from_secs(2), outcome).await {
                    Ok(Ok(Outcome::Applied { .. })) => acknowledged.push(payload),
                    _ => break,
                }
            }
            for n in 0..3 {
                machines.lose_power(n, at).await;
            }
            machines.start_all().await;
            let leader = machines.leader().await;
            assert!(matches!(write(&machines.life(leader).group, "after").await, Outcome::Applied { .. }));
            let journal = machines.life(leader).journal.0.lock().clone();
            assert!(
                journal.starts_with(&acknowledged),
                "{} acknowledged, {} there",
                acknowledged.len(),
                journal.len()
            );
        });
    }
}

#[test]
fn a_member_of_another_id_begins_empty_and_the_former_one_is_forgotten() {
    in_virtual_time(async {
        let disk = SimulatedDisk::default();
        let network = network(6);
        let start = async |member: u64| {
            let options = WalOptions {
                disk: Arc::new(disk.clone()),
                sync: Sync::Background,
                boot: Some(Boot(1)),
                draw: 1,
                sizes: SIZES,
            };
            let (wal, _, past) = open(options).unwrap();
            let known: Vec<u64> = past.members.keys().map(|key| key.1).collect();
            let bus = Bus::start(NodeId::from_bytes([1; 20]), Secret::none(), host(1), network.host(host(1)))
                .await
                .unwrap();
            let groups = Groups::durable(bus.clone(), wal.clone(), past.members, Duration::ZERO, 7);
            let node = Node { id: NodeId::from_bytes([1; 20]), bus, groups };
            let (group, journal) = node.join(member, LOG).await;
            (wal, node, group, journal, known)
        };
        let (wal, node, ..) = start(11).await;
        wal.append([Record::new(Kind::Committed, (GROUP, 11), 1, 1)], Box::new(drop));
        network.die(host(1), false);
        node.bus.shutdown();
        disk.kill();
        let (_wal, node, group, journal, known) = start(24).await;
        assert_eq!(known, [11]);
        assert!(journal.0.lock().is_empty() && group.state().borrow().voters.is_empty());
        network.die(host(1), false);
        node.bus.shutdown();
        disk.kill();
        assert!(!start(24).await.4.contains(&11));
    });
}

#[tokio::test]
async fn snapshots_let_the_log_go_and_both_together_bring_everything_back() {
    const LOG: usize = 256 << 10;
    let scratch = Scratch::new();
    let disk = SimulatedDisk::default();
    let (mut written, mut gone) = (0, 1);
    for life in 0..3 {
        let options = WalOptions {
            disk: Arc::new(disk.clone()),
            sync: Sync::Background,
            boot: Some(Boot(1)),
            draw: 1,
            sizes: SIZES,
        };
        let (wal, flusher, past) = open(options).unwrap();
        let flusher = tokio::spawn(flusher.run());
        let bus = Bus::start(
            NodeId::from_bytes([1; 20]),
            Secret::none(),
            ([127, 0, 0, 1], 0).into(),
            Arc::new(Tcp),
        )
        .await
        .unwrap();
        let groups = Groups::durable(bus.clone(), wal, past.members, Duration::ZERO, 7);
        let node = Node { id: NodeId::from_bytes([1; 20]), bus, groups };
        let (group, journal) = node.join_in(Some(&scratch.0), 11, LOG).await;
        let begun_with = journal.0.lock().len();
        if life == 0 {
            group.initialize(BTreeMap::from([(11, node.as_member())])).await.unwrap();
        }
        becomes(&group, "to lead", |state| state.ready).await;
        assert_eq!(*journal.0.lock(), (0..written).map(|n| numbered(n, 60_000)).collect::<Vec<_>>());
        assert_eq!((begun_with > 0, group.saved_snapshot().is_some()), (life > 0, life > 0));
        // A snapshot is due when the log is twice as long as the last one.
        let more = 60 + 2 * written;
        // One by one: what is appended together goes into one segment, and the last segment always stays.
        for n in written..written + more {
            write_all(&group, std::iter::once(numbered(n, 60_000))).await;
        }
        written += more;
        eventually("a snapshot", || group.saved_snapshot().filter(|index| *index > 0)).await;
        let oldest = || disk.list().unwrap().iter().filter_map(|name| number(name)).min();
        eventually("the log to go", || (oldest() > Some(gone)).then_some(())).await;
        gone = oldest().unwrap();
        disk.kill();
        flusher.abort();
        group.shutdown().await;
        node.bus.shutdown();
    }
}

#[test]
fn a_leader_with_a_full_disk_loses_nothing_and_goes_on_when_there_is_room() {
    in_virtual_time(async {
        let mut machines = Machines::start(7, Sync::Background).await;
        machines.write(payloads(0..50).into_iter()).await;
        let full = machines.leader().await;
        machines.disks[full].limit(Some(machines.disks[full].used()));
        // A majority has room: what is acknowledged is on the two others.
        machines.write(payloads(50..100).into_iter()).await;
        let group = machines.life(full).group.clone();
        let heir = (11..14).find(|member| *member != group.member()).unwrap();
        group.transfer_leader(heir).await.unwrap();
        let leader = machines.leader().await;
        assert_ne!(leader, full);
        machines.write(payloads(100..150).into_iter()).await;
        let refused = machines.life(leader).group.transfer_leader(group.member()).await;
        assert!(refused.is_err(), "it cannot lead");
        machines.disks[full].limit(None);
        machines.leader().await;
        machines.all_have(&payloads(0..150)).await;
        for n in 0..3 {
            machines.kill(n).await;
        }
        machines.start_all().await;
        machines.all_have(&payloads(0..150)).await;
    });
}

#[test]
fn with_all_disks_full_nothing_is_acknowledged_until_there_is_room() {
    in_virtual_time(async {
        let machines = Machines::start(8, Sync::Background).await;
        machines.write(payloads(0..50).into_iter()).await;
        let group = machines.life(machines.leader().await).group.clone();
        machines.disks.iter().for_each(|disk| disk.limit(Some(disk.used())));
        let mut waiting = propose(&group, numbered(50, 2000));
        let early = tokio::time::timeout(std::time::Duration::from_secs(3), &mut waiting).await;
        assert!(!matches!(early, Ok(Ok(Outcome::Applied { .. }))), "nobody has it on a disk");
        machines.disks.iter().for_each(|disk| disk.limit(None));
        let leader = machines.leader().await;
        eventually("writes again", || machines.life(leader).group.state().borrow().ready.then_some(())).await;
        assert!(matches!(write(&machines.life(leader).group, "after").await, Outcome::Applied { .. }));
        assert!(machines.lives.iter().flatten().all(|life| life.group.state().borrow().failed.is_none()));
    });
}

#[test]
fn after_a_failed_fsync_the_member_fails_and_the_others_go_on() {
    in_virtual_time(async {
        let machines = Machines::start(9, Sync::Always).await;
        machines.write(payloads(0..50).into_iter()).await;
        let bad = machines.leader().await;
        let at = machines.disks[bad].operations() + 1;
        machines.disks[bad].fail(Some(Failure {
            at,
            times: u64::MAX,
            kind: io::ErrorKind::Other,
            half: true,
        }));
        let _ = propose(&machines.life(bad).group, Bytes::from_static(b"perhaps")).await;
        becomes(&machines.life(bad).group, "to fail", |state| state.failed.is_some()).await;
        let leader = eventually("another leader", || {
            (0..3).find(|n| *n != bad && machines.life(*n).group.state().borrow().ready)
        })
        .await;
        assert!(matches!(write(&machines.life(leader).group, "after").await, Outcome::Applied { .. }));
    });
}

/// Proposes, and again from within each outcome, as a shard's proposer does; in between gives other calls up. Tells the last outcome.
fn propose_in_turn(group: Group, times: usize, give_up: fn(&Group), last: oneshot::Sender<Outcome>) {
    let proposal = Proposal { bytes: Bytes::from_static(b"perhaps"), local: None };
    let same = group.clone();
    let done = move |outcome| match times {
        1 => drop(last.send(outcome)),
        _ => {
            give_up(&same);
            propose_in_turn(same, times - 1, give_up, last);
        }
    };
    group.propose(proposal, Box::new(done));
}

#[test]
fn a_failed_member_that_stops_bears_proposals_and_calls_that_are_given_up() {
    call_while_it_stops(|_| ());
    call_while_it_stops(|group| drop(group.read_barrier().now_or_never()));
    call_while_it_stops(|group| drop(group.remove_learner(14).now_or_never()));
}

fn call_while_it_stops(give_up: fn(&Group)) {
    in_virtual_time(async {
        let machines = Machines::start(9, Sync::Always).await;
        let bad = machines.leader().await;
        let (group, at) = (machines.life(bad).group.clone(), machines.disks[bad].operations() + 1);
        let failure = Failure { at, times: u64::MAX, kind: io::ErrorKind::Other, half: true };
        machines.disks[bad].fail(Some(failure));
        // One at each turn of the runtime, so that some are in openraft's queue when its core ends.
        let mut outcomes = Vec::new();
        while group.state().borrow().failed.is_none() {
            let (last, outcome) = oneshot::channel();
            propose_in_turn(group.clone(), 4, give_up, last);
            outcomes.push(outcome);
            assert!(outcomes.len() < 10_000, "the member does not fail");
            tokio::task::yield_now().await;
        }
        for outcome in outcomes {
            let outcome = tokio::time::timeout(PATIENCE, outcome).await.expect("in time").expect("told");
            assert!(!matches!(outcome, Outcome::Applied { .. }));
        }
        assert!(group.remove_learner(14).await.is_err());
    });
}
