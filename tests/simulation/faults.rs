//! What goes wrong, and when, out of the seed.
//!
//! Nodes are killed and come back, alone or all at once, with their machines or without, or stop in order; they die at
//! the n-th thing they do to their disk, while they run or while they start. They are paused; links are cut, in one
//! direction or both, and slow; disks are slow, hang, fail, run full, forget, are lost; file descriptors run out; clocks jump,
//! all a little or one far. Beside that the operator asks for
//! failovers and snapshots, and moves slots between shards.
//!
//! Where a node's copies are gone, two nodes lost at once may lose acknowledged writes, and nobody has promised otherwise.
//! Such a node is therefore lost only while all copies of all groups vote, and no other is about to be lost. Machines lose
//! power one after another, as soon as the others' disks have what the last one may have forgotten. Processes may die and
//! disks fail at any time, one or all.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_base::id::GroupId;
use slotcast_net::bus::simulated::LATENCY;
use slotcast_raft::wal::simulated::{Crash, Operation};
use slotcast_raft::wal::speed::Speed;
use slotcast_topology::migrations::Wanted;

use crate::bad_disks::slow_speed;
use crate::invariants::health::unsettled;
use crate::machines::Durability;
use crate::node::address;
use crate::setting::Layout;
use crate::workload::slots;
use crate::world::World;

/// Between two faults (ms).
const GAP: std::ops::Range<u64> = 50..900;
/// How long a fault lasts, mostly (ms) ...
const SHORT: std::ops::Range<u64> = 50..2_500;
/// ... and at times.
const LONG: std::ops::Range<u64> = 2_500..6_000;
/// Clocks jump in one of so many seeds ...
const CLOCKS: u64 = 4;
/// ... and are wrong by so much (ms) at most.
const SKEW: u64 = 150;
/// By so much (ms) one clock at a time jumps, either way: an hour, a year.
const JUMPS: [i64; 2] = [3_600_000, 365 * 24 * 3_600_000];
/// The round trip of a link that takes a detour (ms).
const DETOUR: u64 = 300;
/// A node that could not start tries again after so long (ms).
const AGAIN: u64 = 300;

/// Undoes a fault.
#[derive(Clone, Copy, Debug)]
enum Remedy {
    /// `forgets`: its copies may be lost.
    Restart {
        node: usize,
        forgets: bool,
    },
    Mend(usize, usize),
    SpeedUp(usize, usize),
    MakeRoom(usize),
    HealDisk(usize),
    ComeCloser(usize, usize),
    FreeDescriptors(usize),
    SetClock(usize),
}

/// See the module's documentation.
pub struct Faults {
    rng: SmallRng,
    nodes: usize,
    shards: u32,
    /// When the next fault comes (ms).
    pub next: u64,
    open: Vec<(u64, Remedy)>,
    /// By how much clocks may be wrong (ms).
    pub skew: u64,
    pub count: usize,
    /// Nodes whose disks may lack what a machine has forgotten that lost power.
    unsynced: Vec<bool>,
    /// Whether copies were lost, and others may not have taken their place yet.
    renewing: bool,
}

impl Faults {
    /// Nothing has gone wrong yet.
    pub fn new(seed: u64) -> Faults {
        let layout = Layout::of(seed);
        Faults {
            nodes: layout.nodes(),
            shards: layout.shards() as u32,
            rng: SmallRng::seed_from_u64(seed ^ 0xfa17),
            next: 0,
            open: Vec::new(),
            skew: if seed.is_multiple_of(CLOCKS) { SKEW } else { 0 },
            count: 0,
            unsynced: vec![false; layout.nodes()],
            renewing: false,
        }
    }

    /// Lets something go wrong, if it is time.
    pub fn step(&mut self, world: &mut World) {
        for (node, unsynced) in self.unsynced.iter_mut().enumerate() {
            *unsynced = *unsynced && !world.is_synced(node);
        }
        let due = |until: &u64| *until <= world.now;
        let over: Vec<Remedy> =
            self.open.extract_if(.., |(until, _)| due(until)).map(|(_, remedy)| remedy).collect();
        over.into_iter().for_each(|remedy| self.undo(world, remedy));
        if self.next <= world.now {
            self.next = world.now + self.rng.random_range(GAP);
            self.happen(world);
        }
    }

    /// Undoes everything.
    pub fn heal(&mut self, world: &mut World) {
        (0..self.nodes).for_each(|node| world.fill_disk(node, None));
        for node in 0..self.nodes {
            world.set_disk_speed(node, None);
        }
        (0..self.nodes).filter(|_| self.skew > 0).for_each(|node| world.set_clock(node, 0));
        for (_, remedy) in std::mem::take(&mut self.open) {
            match remedy {
                Remedy::Restart { node, .. } => drop(restart(world, node)),
                remedy => self.undo(world, remedy),
            }
        }
        world.resume_all();
    }

    fn undo(&mut self, world: &mut World, remedy: Remedy) {
        match remedy {
            Remedy::Restart { node, forgets } => self.restart(world, node, forgets),
            Remedy::Mend(from, to) => {
                world.trace.note(format!("mended: {from} to {to}"));
                world.network.mend(address(from), address(to));
            }
            Remedy::SpeedUp(from, to) => world.network.slow_down(address(from), address(to), LATENCY),
            Remedy::MakeRoom(node) => world.fill_disk(node, None),
            Remedy::HealDisk(node) => world.set_disk_speed(node, None),
            Remedy::ComeCloser(one, other) => world.set_round_trip(one, other, world.round_trip),
            Remedy::FreeDescriptors(node) => world.set_short(node, false),
            Remedy::SetClock(node) => world.set_clock(node, 0),
        }
    }

    /// It comes back, and at times dies once more on the way.
    fn restart(&mut self, world: &mut World, node: usize, forgets: bool) {
        if world.nodes()[node].is_some() {
            world.kill(node, false);
        }
        if forgets {
            self.note_power_loss(node); // It may have been one, at some time since.
        }
        if world.durability() != Durability::Memory && self.rng.random_ratio(1, 4) {
            let crash = self.draw_crash();
            world.crash(node, crash, false);
            // It may live past its start, and die later.
            self.open.push((world.now + AGAIN, Remedy::Restart { node, forgets }));
            world.start(node);
        } else if !world.start(node) {
            self.open.push((world.now + AGAIN, Remedy::Restart { node, forgets }));
        }
    }

    fn happen(&mut self, world: &mut World) {
        let node = self.rng.random_range(0..self.nodes);
        let other = (node + self.rng.random_range(1..self.nodes)) % self.nodes;
        let others: Vec<usize> = (0..self.nodes).filter(|other| *other != node).collect();
        let long = self.rng.random_ratio(1, 8);
        let until = world.now + self.rng.random_range(if long { LONG } else { SHORT });
        self.count += 1;
        if self.shards > 1 && self.rng.random_ratio(1, 6) {
            return self.migrate(world, node);
        }
        // It hinders nobody, so it comes on top of another fault.
        if self.rng.random_ratio(1, 6) {
            let wrong = if self.rng.random() { node } else { other };
            self.jump(world, wrong, until);
        }
        // On top of another fault too: a node that dies, or a link that is cut, then meets writes that wait for a disk.
        if world.durability() != Durability::Memory && self.rng.random_ratio(1, 6) {
            self.stall_disks(world);
        }
        match self.rng.random_range(0..112) {
            0..20 => self.lose(world, node, until),
            20..26 => world.pause(node, until),
            26..32 => world.pause_unfenced(node, until),
            32..42 => {
                self.cut(world, others.iter().flat_map(|other| [(node, *other), (*other, node)]), until)
            }
            42..47 => self.cut(world, [(node, other), (other, node)], until),
            47..51 => self.cut(world, [(node, other)], until),
            51..54 => self.cut(world, others.iter().map(|other| (node, *other)), until),
            54..57 => self.cut(world, others.iter().map(|other| (*other, node)), until),
            57..62 => {
                world.trace.note(format!("connections between {node} and {other} break"));
                world.network.reset(address(node), address(other));
            }
            62..69 => self.slow_down(world, node, until),
            69..85 if world.durability() != Durability::Memory => self.break_disk(world, node, until),
            69..85 => self.lose(world, node, until),
            85..92 => world.become_home(node, GroupId(self.rng.random_range(1..=self.shards))),
            92..96 => self.stop(world, node, until),
            96..98 => world.save(node),
            98..103 if self.rng.random() => self.detour(world, node, &others, until),
            98..103 => self.detour(world, node, &[other], until),
            103..110 => self.run_short(world, node, until),
            _ => {
                let most = self.skew as i64;
                let ahead = self.rng.random_range(-most..=most);
                world.set_clock(node, ahead);
            }
        }
    }

    /// A clock is far off, unless another is. It stays so for a while after `until`, when its node may have restarted.
    fn jump(&mut self, world: &mut World, node: usize, until: u64) {
        if self.open.iter().any(|(_, remedy)| matches!(remedy, Remedy::SetClock(_))) {
            return;
        }
        let by = JUMPS[self.rng.random_range(0..JUMPS.len())];
        world.set_clock(node, if self.rng.random() { by } else { -by });
        self.open.push((until + self.rng.random_range(SHORT), Remedy::SetClock(node)));
    }

    fn detour(&mut self, world: &mut World, node: usize, others: &[usize], until: u64) {
        for other in others {
            world.set_round_trip(node, *other, DETOUR);
            self.open.push((until, Remedy::ComeCloser(node, *other)));
        }
    }

    /// One disk is slow or hung, or several are.
    fn stall_disks(&mut self, world: &mut World) {
        let first = self.rng.random_range(0..self.nodes);
        for node in self.several(first) {
            let speed = if self.rng.random() { Speed::HUNG } else { slow_speed(&mut self.rng) };
            world.set_disk_speed(node, Some(speed));
            self.open.push((world.now + self.rng.random_range(SHORT), Remedy::HealDisk(node)));
        }
    }

    /// A node has no file descriptors left, or several have none.
    fn run_short(&mut self, world: &mut World, first: usize, until: u64) {
        for node in self.several(first) {
            if world.nodes()[node].is_some() {
                world.set_short(node, true);
                self.open.push((until, Remedy::FreeDescriptors(node)));
            }
        }
    }

    /// Some slots are to go to another shard; at times they are not to go after all.
    fn migrate(&mut self, world: &mut World, node: usize) {
        let Some(asked) = &world.nodes()[node] else { return };
        if self.rng.random_ratio(1, 6) {
            return world.cancel_migrations(node);
        }
        let topology = asked.cluster.topology().borrow().clone();
        let from = GroupId(self.rng.random_range(1..=self.shards));
        let to = GroupId((from.0 + self.rng.random_range(0..self.shards - 1)) % self.shards + 1);
        let mut here = slots();
        here.retain(|slot| topology.slots.owner(*slot) == Some(from) && self.rng.random_ratio(2, 3));
        here.sort_unstable();
        here.dedup();
        let slots = here.into_iter().map(|slot| (slot, slot)).collect();
        world.migrate(node, Wanted { slots, from, to });
    }

    /// Whether a node's copies may be lost now.
    fn may_forget(&self, world: &World) -> bool {
        let awaited = |remedy: &Remedy| matches!(remedy, Remedy::Restart { forgets: true, .. });
        !self.open.iter().any(|(_, remedy)| awaited(remedy)) && unsettled(world.nodes()).is_none()
    }

    /// Whether a machine may lose power now, though its disk is not waited for.
    fn may_lose_power(&mut self, world: &World, node: usize) -> bool {
        self.renewing = self.renewing && !self.may_forget(world);
        !self.renewing && !self.unsynced[node]
    }

    /// A machine has lost power, or will.
    fn note_power_loss(&mut self, node: usize) {
        (0..self.nodes).filter(|other| *other != node).for_each(|other| self.unsynced[other] = true);
    }

    /// A node dies, alone or with all others, with its machine or without.
    fn lose(&mut self, world: &mut World, node: usize, until: u64) {
        let (with_machine, all) = (self.rng.random_ratio(1, 3), self.rng.random_ratio(1, 4));
        let (durability, silent) = (world.durability(), self.rng.random());
        let (forgets, forgets_last) =
            (durability == Durability::Memory, with_machine && durability == Durability::Quorum);
        if forgets && !self.may_forget(world) || forgets_last && !self.may_lose_power(world, node) {
            return;
        }
        self.renewing |= forgets;
        if forgets_last {
            self.note_power_loss(node);
        }
        for node in (0..self.nodes).filter(|other| *other == node || all && !forgets && !forgets_last) {
            if world.nodes()[node].is_none() {
                continue;
            }
            match with_machine && durability != Durability::Memory {
                true => world.cut_power(node),
                false => world.kill(node, silent),
            }
            self.open.push((until, Remedy::Restart { node, forgets }));
        }
    }

    fn stop(&mut self, world: &mut World, node: usize, until: u64) {
        let forgets = world.durability() == Durability::Memory;
        if world.nodes()[node].is_some() && (!forgets || self.may_forget(world)) {
            world.stop(node);
            self.open.push((until, Remedy::Restart { node, forgets }));
        }
    }

    fn break_disk(&mut self, world: &mut World, node: usize, until: u64) {
        if world.nodes()[node].is_none() {
            return;
        }
        let kind = self.rng.random_range(0..100);
        if (0..15).contains(&kind) {
            let room = self.rng.random_range(0..8 << 10);
            world.fill_disk(node, Some(room));
            return self.open.push((until, Remedy::MakeRoom(node)));
        }
        if (55..75).contains(&kind) {
            return self.fail_disks(world, node, until);
        }
        let with_machine = self.rng.random();
        let forgets = kind >= 75 || with_machine && world.durability() == Durability::Quorum;
        if forgets && !self.may_forget(world) {
            return;
        }
        self.renewing |= forgets;
        match kind {
            15..55 => {
                let crash = self.draw_crash();
                world.crash(node, crash, with_machine);
            }
            75..88 => world.damage(node),
            _ => world.wipe(node),
        }
        self.open.push((until, Remedy::Restart { node, forgets }));
    }

    /// A node's disk fails once, or those of several do. No copy is lost by that.
    fn fail_disks(&mut self, world: &mut World, first: usize, until: u64) {
        for node in self.several(first) {
            if world.nodes()[node].is_some() {
                world.fail_disk(node, self.rng.random_range(1..300), self.rng.random());
                self.open.push((until, Remedy::Restart { node, forgets: false }));
            }
        }
    }

    /// One node, and perhaps others.
    fn several(&mut self, first: usize) -> Vec<usize> {
        (first..).take(self.rng.random_range(1..=self.nodes)).map(|node| node % self.nodes).collect()
    }

    /// Writes are many, the others few.
    fn draw_crash(&mut self) -> Crash {
        let (of, most) = match self.rng.random_range(0..3) {
            0 => (None, 400),
            1 => (Some(Operation::Names), 20),
            _ => (Some(Operation::Sync), 60),
        };
        Crash { left: self.rng.random_range(1..most), of, half: self.rng.random() }
    }

    fn slow_down(&mut self, world: &mut World, node: usize, until: u64) {
        let count = self.nodes;
        let (latency, all) = (self.rng.random_range(5..60), self.rng.random_ratio(1, 3));
        world.trace.note(format!("bytes of node {node} take up to {latency} ms (of all nodes: {all})"));
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            if all || from == node {
                world.network.slow_down(address(from), address(to), latency);
                self.open.push((until, Remedy::SpeedUp(from, to)));
            }
        }
    }

    fn cut(&mut self, world: &mut World, links: impl IntoIterator<Item = (usize, usize)>, until: u64) {
        for (from, to) in links {
            world.trace.note(format!("cut: {from} to {to}"));
            world.network.cut(address(from), address(to));
            self.open.push((until, Remedy::Mend(from, to)));
        }
    }
}

/// Starts a node, though it may be running with a disk that is about to fail.
fn restart(world: &mut World, node: usize) -> bool {
    if world.nodes()[node].is_some() {
        world.kill(node, false);
    }
    world.start(node)
}
