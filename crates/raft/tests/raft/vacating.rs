//! Members that have no room for a snapshot beside their state.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use slotcast_net::bus::simulated::Network;
use slotcast_raft::group::Group;
use slotcast_raft::machine::{Cut, InstallError, Local, Machine, Staged, Stager, TooNew};
use slotcast_raft::state::{GroupOptions, Timing};
use slotcast_raft::wal::disk::Disk;
use slotcast_raft::wal::simulated::SimulatedDisk;
use slotcast_raft::workers::Work;
use tokio::time::{Instant, sleep};

use crate::cluster::{GROUP, Node, becomes, eventually, host, in_virtual_time, network, numbered, write_all};

/// Payloads that may be staged beside a state.
const BESIDE: usize = 10;
/// The third member is cut off after so many payloads ...
const BEFORE: usize = 500;
/// ... of so many.
const ALL: usize = 1000;

#[derive(Default)]
struct State {
    index: u64,
    payloads: Vec<Bytes>,
    /// The most payloads that it has held, with those that were staged.
    peak: usize,
    disk: Option<Arc<dyn Disk>>,
    /// The snapshot's file is gone when it is to be read.
    loses_file: bool,
}

#[derive(Clone)]
struct Tight(Arc<Mutex<State>>);

impl Machine for Tight {
    fn apply(&mut self, index: u64, _: u64, bytes: &Bytes, _: Option<Local>) -> Result<(), TooNew> {
        let mut state = self.0.lock();
        state.index = index;
        state.payloads.push(bytes.clone());
        Ok(())
    }

    fn snapshot(&mut self) -> Option<Cut> {
        let state = self.0.lock();
        let head = Bytes::copy_from_slice(&state.index.to_be_bytes());
        let mut chunks = [head].into_iter().chain(state.payloads.clone());
        // Without a size hint it is sent at the usual pace, and can be interrupted.
        Some(Box::new(std::iter::from_fn(move || chunks.next().map(Ok))))
    }

    fn stager(&self) -> Stager {
        let machine = self.clone();
        Arc::new(move || Box::new(Incoming { machine: machine.clone(), index: None, payloads: Vec::new() }))
    }

    fn vacate(&mut self) -> Work {
        let mut state = self.0.lock();
        if let Some(disk) = &state.disk {
            assert!(disk.list().unwrap().iter().any(|name| name.ends_with(".snap")), "the file counts first");
            if state.loses_file {
                disk.list().unwrap().iter().for_each(|name| disk.remove(name).unwrap());
            }
        }
        state.payloads.clear();
        Box::new(|| {})
    }
}

struct Incoming {
    machine: Tight,
    index: Option<u64>,
    payloads: Vec<Bytes>,
}

impl Staged for Incoming {
    fn take(&mut self, chunk: &Bytes) -> Result<(), InstallError> {
        match self.index {
            None => self.index = Some(chunk.clone().get_u64()),
            Some(_) => self.payloads.push(chunk.clone()),
        }
        let mut state = self.machine.0.lock();
        state.peak = state.peak.max(state.payloads.len() + self.payloads.len());
        Ok(())
    }

    fn needs_room(&self) -> Option<u64> {
        self.index.filter(|_| self.payloads.len() > BESIDE && !self.machine.0.lock().payloads.is_empty())
    }

    fn install(self: Box<Self>) -> Result<(), InstallError> {
        let mut state = self.machine.0.lock();
        (state.index, state.payloads) = (self.index.unwrap(), self.payloads);
        Ok(())
    }
}

struct Three {
    network: Network,
    _nodes: Vec<Node>,
    members: Vec<(Group, Tight)>,
}

impl Three {
    /// The first member leads, and has begun to send the third a snapshot. The second keeps `second_log` bytes of its log.
    async fn in_a_transfer(seed: u64, has_files: bool, second_log: usize) -> Three {
        let (network, mut nodes, mut members) = (network(seed), Vec::new(), Vec::new());
        for (n, log_bytes) in (1..).zip([64 << 10, second_log, 64 << 10]) {
            let node = Node::start(n, Some(&network)).await;
            let snapshots = has_files.then(|| SimulatedDisk::default().mount("snapshots"));
            let machine = Tight(Arc::new(Mutex::new(State { disk: snapshots.clone(), ..State::default() })));
            let (member, me, timing) = (10 + u64::from(n), node.as_member(), Timing::default());
            let options = GroupOptions { cluster: 1, group: GROUP, member, me, timing, log_bytes, snapshots };
            members.push((node.groups.start(options, Box::new(machine.clone())).await.unwrap(), machine));
            nodes.push(node);
        }
        members[0].0.initialize((11..).zip(nodes.iter().map(Node::as_member)).collect()).await.unwrap();
        let three = Three { network, _nodes: nodes, members };
        three.write(0, 0..BEFORE).await;
        three.third_comes_to(BEFORE).await;
        three.network.isolate(host(3));
        three.write(0, BEFORE..ALL).await;
        sleep(Duration::from_secs(5)).await;
        three.third().peak = 0;
        // Or the entries that were under way would still arrive.
        three.network.reset(host(1), host(3));
        three.network.mend_all();
        eventually("a part of a snapshot", || (three.third().peak > BEFORE + BESIDE).then_some(())).await;
        three
    }

    fn third(&self) -> parking_lot::MutexGuard<'_, State> {
        self.members[2].1.0.lock()
    }

    async fn write(&self, leader: usize, numbers: std::ops::Range<usize>) {
        let leader = &self.members[leader].0;
        eventually("it to lead", || leader.lease().is_valid(Instant::now()).then_some(())).await;
        write_all(leader, numbers.map(|n| numbered(n, 1000))).await;
    }

    async fn third_comes_to(&self, count: usize) {
        let expected = Vec::from_iter((0..count).map(|n| numbered(n, 1000)));
        eventually("the third to have all", || (self.third().payloads == expected).then_some(())).await;
    }
}

#[test]
fn the_old_state_and_the_new_one_are_never_held_together() {
    for has_files in [true, false] {
        in_virtual_time(async {
            let three = Three::in_a_transfer(1, has_files, 64 << 10).await;
            three.third_comes_to(ALL).await;
            assert_eq!(three.third().peak, ALL);
            three.members[0].0.transfer_leader(13).await.unwrap();
            three.write(2, ALL..ALL + 1).await;
        });
    }
}

#[test]
fn a_member_that_cannot_read_its_snapshot_back_stops_and_never_counts_as_caught_up() {
    in_virtual_time(async {
        let three = Three::in_a_transfer(1, true, 64 << 10).await;
        three.third().loses_file = true;
        becomes(&three.members[2].0, "the member to stop", |state| state.failed.is_some()).await;
        three.write(0, ALL..ALL + 1).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(three.members[0].0.holders(ALL as u64), 1);
        assert!(three.third().payloads.is_empty());
    });
}

#[test]
fn proposals_are_slowed_while_the_log_is_kept_for_a_follower_that_answers() {
    for answers in [true, false] {
        in_virtual_time(async {
            let three = Three::in_a_transfer(1, false, 64 << 10).await;
            let leader = &three.members[0].0;
            three.network.set_distance(host(1), host(3), 50);
            if !answers {
                three.network.isolate(host(3));
            }
            three.write(0, ALL..ALL + 100).await;
            sleep(Duration::from_millis(1500)).await;
            three.write(0, ALL + 100..ALL + 101).await;
            assert_eq!(leader.throttled_until().is_some(), answers);
            three.network.mend_all();
            three.third_comes_to(ALL + 101).await;
            sleep(Duration::from_secs(1)).await;
            assert_eq!(leader.throttled_until(), None);
        });
    }
}

#[test]
fn the_group_goes_on_when_the_sender_dies_however_much_log_the_next_leader_has() {
    // Too little for the third member, enough for it, and all from the first entry on.
    for (seed, second_log) in (1..).zip([64 << 10, 800 << 10, 64 << 20]) {
        for has_files in [true, false] {
            in_virtual_time(async {
                let three = Three::in_a_transfer(seed, has_files, second_log).await;
                three.network.isolate(host(1));
                sleep(Duration::from_millis(100)).await;
                assert_eq!(three.third().payloads.len(), if has_files { BEFORE } else { 0 });
                assert_eq!(three.members[2].0.is_within(Duration::MAX, Instant::now()), has_files);
                three.write(1, ALL..ALL + 10).await;
                three.third_comes_to(ALL + 10).await;
                assert!(three.third().peak <= ALL + 10);
            });
        }
    }
}
