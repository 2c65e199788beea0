//! The simulated world: the nodes, the network between them, and virtual time, a millisecond a step.
//!
//! All of it runs on one thread. In each step the network delivers, then every node that is neither down nor paused
//! lives one millisecond on its own runtime and clock, then the clients do.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_net::bus::simulated::Network;
use slotcast_raft::wal::simulated::{Crash, Failure, SimulatedDisk};
use slotcast_raft::wal::speed::Speed;
use slotcast_topology::migrations::Wanted;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use crate::client::Doors;
use crate::invariants::disks;
use crate::invariants::leaders::Leaders;
use crate::invariants::replicas::Replicas;
use crate::invariants::staleness::Staleness;
use crate::invariants::votes::Votes;
use crate::machines::{Durability, Machines};
use crate::node::{Node, Setup, address};
use crate::setting::{Layout, healthy_speed, round_trip};
use crate::trace::Trace;
use crate::wire::Lie;
use crate::workload::{object_keys, slots};

/// What has happened to a node's disk in its present life. Each outweighs those before it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Trouble {
    #[default]
    None,
    /// It has been out of file descriptors.
    Shortage,
    /// It has a reason to give its disk up, or is known to have.
    Failure,
}

/// See the module's documentation.
pub struct World {
    pub now: u64,
    pub layout: Layout,
    /// What every round trip between nodes takes more than in one rack (ms).
    pub round_trip: u64,
    pub trace: Trace,
    pub doors: Doors,
    pub replicas: Replicas,
    pub staleness: Staleness,
    pub leaders: Leaders,
    pub network: Network,
    votes: Votes,
    seed: u64,
    lie: Option<Lie>,
    machines: Machines,
    nodes: Vec<Option<Node>>,
    paused_until: Vec<u64>,
    /// Nodes that stop in order.
    stopping: Vec<Option<JoinHandle<()>>>,
    /// Whether the machine dies with the process that its disk makes crash.
    loses_power: Vec<bool>,
    troubles: Vec<Trouble>,
    lives: u64,
    clients: Runtime,
    start: Instant,
}

impl World {
    /// Nodes that have just been started.
    pub fn new(seed: u64, lie: Option<Lie>, trace: Trace) -> World {
        let clients = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        let start = clients.block_on(async { Instant::now() });
        let (machines, layout) = (Machines::new(seed), Layout::of(seed));
        let (count, cached) = (layout.machines(), object_keys().filter(|_| layout == Layout::Usual));
        let disks: BTreeMap<_, _> =
            (0..count).map(|node| (address(node), machines.disk(node).clone())).collect();
        let has_died = move |host| disks.get(&host).is_some_and(SimulatedDisk::has_crashed);
        let mut world = World {
            now: 0,
            layout,
            round_trip: round_trip(seed),
            replicas: Replicas::new(trace.clone(), slots()),
            staleness: Staleness::new(trace.clone(), cached, round_trip(seed)),
            trace,
            doors: Doors::new(vec![None; count].into()),
            leaders: Leaders::default(),
            votes: Votes::default(),
            seed,
            lie,
            network: Network::new(seed, has_died),
            machines,
            nodes: Vec::new(),
            paused_until: vec![0; count],
            stopping: (0..count).map(|_| None).collect(),
            loses_power: vec![false; count],
            troubles: vec![Trouble::None; count],
            lives: 0,
            clients,
            start,
        };
        for (one, other) in (0..count).flat_map(|one| (0..one).map(move |other| (one, other))) {
            world.set_round_trip(one, other, world.round_trip);
        }
        for node in 0..count {
            world.set_disk_speed(node, None);
        }
        world.resize(layout.nodes());
        world
    }

    /// Starts further nodes, or takes the last ones away.
    pub fn resize(&mut self, size: usize) {
        let before = self.nodes.len();
        for node in size..before {
            self.kill(node, false);
        }
        self.nodes.resize_with(size, || None);
        for node in before..size {
            assert!(self.start(node));
        }
    }

    /// The nodes that are up.
    pub fn nodes(&self) -> &[Option<Node>] {
        &self.nodes
    }

    /// One millisecond.
    pub fn step(&mut self) {
        self.now += 1;
        self.trace.advance(self.now);
        self.network.advance(self.now);
        self.machines.advance(self.now);
        for number in 0..self.nodes.len() {
            let awake = self.paused_until[number] <= self.now;
            if let Some(node) = self.nodes[number].as_mut().filter(|_| awake) {
                node.advance(self.now);
                self.after(number);
            }
        }
        let until = self.start + Duration::from_millis(self.now);
        self.clients.block_on(async { sleep_until(until).await });
    }

    /// What a node's millisecond has led to.
    fn after(&mut self, number: usize) {
        if self.machines.disk(number).has_crashed() {
            self.note(number, "dies of what it did to its disk");
            return match self.loses_power[number] {
                true => self.cut_power(number),
                false => self.kill(number, false),
            };
        }
        if let Some(node) = &self.nodes[number] {
            if let Some(alarm) = node.cluster.inspector().differences().first_key_value() {
                self.trace.violation(format!("node {number} finds that its replica differs: {alarm:?}"));
            }
            for group in node.cluster.groups() {
                let state = group.state();
                let state = state.borrow();
                self.leaders.look(number, &group, &state, &self.trace);
                self.votes.look(number, &group, &state, &self.trace);
            }
            if self.troubles[number] == Trouble::Shortage
                && let Some(what) = disks::given_up(node)
            {
                self.trace.violation(format!("for want of file descriptors node {number} gives up {what}"));
                self.troubles[number] = Trouble::Failure;
            }
        }
        if self.stopping[number].as_ref().is_some_and(JoinHandle::is_finished) {
            self.note(number, "has stopped in order");
            self.kill(number, false);
        }
    }

    /// Steps until `holds`, at most `limit` ms; whether it came to that.
    pub fn step_until(&mut self, limit: u64, mut holds: impl FnMut(&World) -> bool) -> bool {
        let deadline = self.now + limit;
        while self.now < deadline {
            if holds(self) {
                return true;
            }
            self.step();
        }
        false
    }

    /// Starts what a client does.
    pub fn spawn<T: Send + 'static>(
        &self,
        client: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.clients.spawn(client)
    }

    /// Steps until a client is done, at most `limit` ms.
    pub fn wait_for<T>(&mut self, task: JoinHandle<T>, limit: u64) -> Option<T> {
        let done = self.step_until(limit, |_| task.is_finished());
        done.then(|| self.clients.block_on(task).unwrap())
    }

    /// Starts a node that is down: the first time or again. It may be that its disk does not let it.
    pub fn start(&mut self, node: usize) -> bool {
        self.note(node, "starts");
        self.lives += 1;
        let setup = Setup {
            node,
            life: self.lives,
            seed: self.seed,
            now: self.now,
            network: &self.network,
            replicas: &self.replicas,
            staleness: &self.staleness,
            machines: &self.machines,
            lie: self.lie,
        };
        match Node::start(&setup) {
            Ok(started) => {
                self.doors.lock()[node] = Some(started.door.clone());
                self.nodes[node] = Some(started);
                self.paused_until[node] = 0;
                true
            }
            Err(error) => {
                self.note(node, &format!("cannot start: {error}"));
                self.network.die(address(node), false);
                self.machines.process_died(node);
                false
            }
        }
    }

    /// Kills a node; `silent`: with its machine, so that nobody resets its connections.
    pub fn kill(&mut self, node: usize, silent: bool) {
        self.note(node, if silent { "is killed, silently" } else { "is killed" });
        self.network.die(address(node), silent);
        self.doors.lock()[node] = None;
        // First: what a task does when it is dropped, a process that dies does not do.
        self.machines.process_died(node);
        self.nodes[node] = None;
        self.stopping[node] = None;
        self.troubles[node] = Trouble::None;
    }

    /// Kills a node with its machine: what it has not synced may be gone.
    pub fn cut_power(&mut self, node: usize) {
        self.kill(node, true);
        self.note(node, "has lost power");
        self.machines.lost_power(node);
    }

    /// Kills a node and loses its directory.
    pub fn wipe(&mut self, node: usize) {
        self.kill(node, false);
        self.note(node, "has lost its directory");
        self.machines.wipe(node);
    }

    /// Kills a node and damages one of its files.
    pub fn damage(&mut self, node: usize) {
        self.kill(node, false);
        let name = self.machines.damage(node);
        self.note(node, &format!("has a wrong bit in {name:?}"));
    }

    /// Lets a node stop in order, and then be down.
    pub fn stop(&mut self, node: usize) {
        self.note(node, "is asked to stop");
        self.stopping[node] = self.nodes[node].as_ref().map(Node::stop);
    }

    /// Lets a node die by what it does to its disk, with its machine or without.
    pub fn crash(&mut self, node: usize, crash: Crash, with_machine: bool) {
        self.note(
            node,
            &format!("will die: {crash:?}{}", if with_machine { ", with its machine" } else { "" }),
        );
        self.loses_power[node] = with_machine;
        self.machines.disk(node).crash(crash);
    }

    /// Lets something fail that a node does to its disk, after so many other things.
    pub fn fail_disk(&mut self, node: usize, after: u64, half: bool) {
        self.note(node, &format!("has a disk that fails after {after} operations"));
        self.troubles[node] = Trouble::Failure;
        let at = self.machines.disk(node).operations() + after;
        let failure = Failure { at, times: 1, kind: std::io::ErrorKind::Other, half };
        self.machines.disk(node).fail(Some(failure));
    }

    /// Leaves so many bytes of room on a node's disk; `None`: as many as it wants.
    pub fn fill_disk(&mut self, node: usize, room: Option<u64>) {
        self.note(node, &format!("has {room:?} bytes of room"));
        let disk = self.machines.disk(node);
        disk.limit(room.map(|room| disk.used() + room));
    }

    /// Makes a node's disk slow or hung; `None`: as fast as this run's healthy disks.
    pub fn set_disk_speed(&mut self, node: usize, speed: Option<Speed>) {
        let speed = speed.unwrap_or_else(|| healthy_speed(self.seed));
        self.note(node, &format!("has a disk of {speed:?}"));
        self.machines.disk(node).set_speed(speed);
    }

    /// Lets a node's process run out of file descriptors, or have some again.
    pub fn set_short(&mut self, node: usize, is_short: bool) {
        self.note(node, if is_short { "has no file descriptors left" } else { "has file descriptors" });
        self.machines.disk(node).set_short(is_short);
        if is_short {
            self.troubles[node] = self.troubles[node].max(Trouble::Shortage);
        }
    }

    /// A copy of a node's disk as it is now.
    pub fn copy_disk(&self, node: usize) -> SimulatedDisk {
        self.note(node, "has its directory copied");
        self.machines.disk(node).copy()
    }

    /// Kills a node and gives it the files of a copy.
    pub fn put_back(&mut self, node: usize, copy: &SimulatedDisk) {
        for group in self.nodes[node].iter().flat_map(|node| node.cluster.groups()) {
            self.votes.put_back(&group);
        }
        self.kill(node, false);
        self.note(node, "has its directory put back");
        self.machines.disk(node).put_back(copy);
    }

    /// Bytes of a node's files.
    pub fn disk_used(&self, node: usize) -> u64 {
        self.machines.disk(node).used()
    }

    /// Puts two nodes so far apart (ms, there and back).
    pub fn set_round_trip(&self, one: usize, other: usize, round_trip: u64) {
        self.note(one, &format!("is a round trip of {round_trip} ms from node {other}"));
        self.network.set_distance(address(one), address(other), round_trip / 2);
    }

    /// Sets a node's clock wrong by so much (ms).
    pub fn set_clock(&mut self, node: usize, ahead: i64) {
        self.note(node, &format!("has a clock that is ahead by {ahead} ms"));
        self.machines.set_clock(node, ahead);
    }

    /// A node that leads a shard or the metadata group.
    pub fn leader(&self, group: GroupId) -> Option<usize> {
        let leads = |node: &Node| match group {
            GroupId::META => node.cluster.inspector().leads_metadata(),
            shard => node.server.context.leads(shard),
        };
        self.nodes.iter().position(|node| node.as_ref().is_some_and(leads))
    }

    /// Makes a node the home of a shard, as CLUSTER FAILOVER does.
    pub fn become_home(&mut self, node: usize, shard: GroupId) {
        self.note(node, &format!("is asked to lead {shard}"));
        if let Some(node) = &self.nodes[node] {
            node.become_home(shard);
        }
    }

    /// Asks a node for slots to be moved to another shard, as CLUSTER MIGRATESLOTS does.
    pub fn migrate(&mut self, node: usize, wanted: Wanted) {
        self.note(node, &format!("is asked to move slots: {wanted:?}"));
        if let Some(node) = &self.nodes[node] {
            node.migrate(wanted);
        }
    }

    /// Asks a node to have no more slots moved, as CLUSTER CANCELSLOTMIGRATIONS does.
    pub fn cancel_migrations(&mut self, node: usize) {
        self.note(node, "is asked to move no more slots");
        if let Some(node) = &self.nodes[node] {
            node.cancel_migrations();
        }
    }

    /// Lets a node write snapshots, as BGSAVE does.
    pub fn save(&mut self, node: usize) {
        self.note(node, "is asked to save");
        if let Some(node) = &self.nodes[node] {
            node.save();
        }
    }

    /// Whether a power loss would take nothing away that a node has written.
    pub fn is_synced(&self, node: usize) -> bool {
        self.machines.disk(node).is_synced()
    }

    /// What outlasts a process.
    pub fn durability(&self) -> Durability {
        self.machines.durability
    }

    /// Stops a node for a while; it does not notice.
    pub fn pause(&mut self, node: usize, until: u64) {
        self.note(node, &format!("is paused until {until}"));
        self.paused_until[node] = self.paused_until[node].max(until);
    }

    /// The same after DEBUG SET-FENCE 0, which lasts for the node's life. Leases must hold without the fence, which would hide them.
    pub fn pause_unfenced(&mut self, node: usize, until: u64) {
        if let Some(node) = &self.nodes[node] {
            node.server.context.clients.are_unfenced.store(true, Relaxed);
        }
        self.note(node, "has no fence");
        self.pause(node, until);
    }

    /// Ends all pauses.
    pub fn resume_all(&mut self) {
        self.paused_until.fill(0);
    }

    fn note(&self, node: usize, what: &str) {
        self.trace.note(format!("node {node} {what}"));
    }
}
