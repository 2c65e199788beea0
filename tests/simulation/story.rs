//! One run, from the first node's start to the last check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use slotcast_raft::groups::seed_elections;
use slotcast_topology::migrations::State;
use tokio::task::JoinHandle;

use crate::client::Client;
use crate::connection::Kind;
use crate::entropy;
use crate::faults::Faults;
use crate::full;
use crate::invariants::health::{Fences, PATIENCE, come_to_rest, recover};
use crate::invariants::linearizable::Pair;
use crate::invariants::staleness::{Counts, Weather};
use crate::invariants::{
    acknowledged, atomic, caches, expiry, linearizable, near, once, owners, ports, replicas,
};
use crate::machines::Durability;
use crate::near::{KINDS, LATE, Near, follow, keep_using};
use crate::setting::{
    COORDINATOR_SEEDS, FROZEN_SEEDS, GIVEN_UP_SEEDS, Layout, PARTIAL_SEEDS, Prelude, SCALE_SEEDS, disk_fault,
    fills_early, prelude,
};
use crate::tally::{Tallies, count};
use crate::trace::Trace;
use crate::transfers::Transfers;
use crate::wire::Lie;
use crate::workload::{CLIENTS, Records, read_loyally, work};
use crate::world::World;
use crate::{absence, bad_disks, coordinator, fills, frozen, given_up, outage, partial, put_back, scale};

/// How long things go wrong (ms).
pub const CHAOS: u64 = 5_000;
/// Between two faults, or behind them, caches are right at once; and so long (ms) that is looked at.
const CALM: u64 = 500;
/// A near cache takes in a frame a millisecond, so it needs so long (ms) for those that have waited behind a late one.
const CATCHING_UP: u64 = 600;
/// A near cache may take so long (ms) to notice that its connection was closed, and to follow another node.
const NOTICING: u64 = 1_100;
/// Long enough for every key's time to live to be over, every push to arrive, every write to be on the disks (ms).
pub const REST: u64 = 1_200;

/// What the clients of a run have done and seen.
struct Work {
    /// By database. Both have keys of the same names.
    records: [Records; 2],
    tallies: Tallies,
    transfers: Transfers,
}

impl Work {
    fn new(layout: Layout) -> Work {
        Work { records: Default::default(), tallies: Tallies::default(), transfers: Transfers::new(layout) }
    }

    /// Allows the next phase its keys without a deadline. A full cache has room for them in one database.
    fn make_room(&self, seed: u64) {
        let room = full::room_for_kept(seed);
        self.records[0].limit_kept(room);
        self.records[1].limit_kept(room.map(|_| 0));
    }
}

/// Runs a seed; what it did in one line, or what went wrong and the events before. To be called on a new thread.
pub fn tell(seed: u64, lie: Option<Lie>, trace: &Trace) -> Result<String, String> {
    entropy::seed(seed);
    seed_elections(seed);
    let mut world = World::new(seed, lie, trace.clone());
    let summary = live(&mut world, seed);
    match summary.filter(|_| trace.violations().is_empty()) {
        Some(summary) => Ok(format!("seed {seed}: trace {:016x}, {} ms, {summary}", trace.hash(), world.now)),
        None => {
            let violations: String =
                trace.violations().iter().map(|what| format!("VIOLATION: {what}\n")).collect();
            Err(format!("{}\n{violations}", trace.tail()))
        }
    }
}

/// `None`: it does not come to an end.
fn live(world: &mut World, seed: u64) -> Option<String> {
    recover(world, seed)?;
    match seed {
        _ if fills_early(seed) => fills::tell(world, seed),
        _ if seed > FROZEN_SEEDS => frozen::tell(world, seed),
        _ if seed > COORDINATOR_SEEDS => coordinator::tell(world, seed),
        _ if seed > SCALE_SEEDS => scale::tell(world, seed),
        _ if seed > PARTIAL_SEEDS => partial::tell(world, seed),
        _ if seed > GIVEN_UP_SEEDS => given_up::tell(world, seed),
        _ => endure(world, seed),
    }
}

/// Clients of all kinds under random faults.
fn endure(world: &mut World, seed: u64) -> Option<String> {
    let mut first = match prelude(seed) {
        Some(Prelude::Absence) => absence::tell(world, seed)?,
        _ => "no prelude".into(),
    };
    let work = Work::new(world.layout);
    let stop = Arc::new(AtomicBool::new(false));
    work.make_room(seed);
    let (caches, clients) = begin_work(world, seed, &work, &stop);
    world.staleness.set_weather(Weather::Calm);
    world.step_until(CALM, |_| false);
    world.staleness.set_weather(Weather::Storm);
    if prelude(seed) == Some(Prelude::PutBack) && world.durability() != Durability::Memory {
        first = put_back::tell(world, seed)?;
    }
    if let Some((fault, victims)) = disk_fault(seed).filter(|_| world.durability() != Durability::Memory) {
        first = format!("{first}, {}", bad_disks::tell(world, seed, fault, victims)?);
    }
    work.make_room(seed);
    let mut faults = Faults::new(seed);
    let end = world.now + CHAOS;
    while world.now < end {
        faults.step(world);
        work.transfers.expect_fault(faults.next);
        world.step();
        atomic::report(world, &work.transfers);
    }
    world.trace.note("all is mended".into());
    world.staleness.set_weather(Weather::Mended);
    let heard_all = world.now + LATE.1 + CATCHING_UP;
    faults.heal(world);
    let mut fences = Fences::of(world);
    let recovery = recover(world, seed)?;
    let mended = world.now;
    // What is on its way to caches since before has come by then.
    world.step_until(CALM.max(heard_all.saturating_sub(world.now)), |_| false);
    while fences.take_closing() {
        world.step_until(NOTICING + CATCHING_UP, |_| false);
    }
    world.staleness.set_weather(Weather::Calm);
    world.step_until(CALM, |_| false);
    atomic::require_work(world, &work.transfers);
    stop.store(true, Ordering::Relaxed);
    let evicted = full::check(world, seed);
    let idle = end_work(world, clients);
    world.step_until(REST, |_| false);
    expiry::check(world);
    let tracked = caches::check(world, idle, seed);
    let near = near::check(world, &caches, seed);
    let after = lose_all_power(world, seed)?;
    for (database, records) in (0..).zip(&work.records) {
        acknowledged::check(world, records, database, seed);
    }
    come_to_rest(world);
    replicas::check(world);
    owners::check(world);
    // It writes, and so ends the rest.
    let counted = once::check(world, &work.tallies, seed);
    let moved = atomic::check(world, &work.transfers, seed);
    ports::check(world);
    let pair = Pair { mended, skew: faults.skew, round_trip: world.round_trip, evicts: full::is_full(seed) };
    for records in &work.records {
        linearizable::check(records, &pair, &world.trace);
    }

    let records = &work.records[0];
    let outage = match world.durability() {
        Durability::Quorum if world.layout == Layout::Usual => {
            outage::tell(world, seed, records, &work.transfers, &caches)?
        }
        _ => "nothing lost".into(),
    };

    let ((calls, unknown), (installed, compared)) = (records.counts(), world.replicas.counts());
    Some(format!(
        "{:?}, {first}, {counted}, {moved}, {} faults, {}, {calls} calls ({unknown} without an answer), {} leaderships, {installed} snapshots, \
         {evicted} evicted, {compared} digests, {tracked} tracked values, {near} near, {}, healthy after {recovery} ms, {after}, {outage}",
        world.layout,
        faults.count,
        migrated(world),
        world.leaders.count(),
        told(world, &caches),
    ))
}

/// Starts the near caches, and clients that work until they are told to `stop`.
fn begin_work(
    world: &World,
    seed: u64,
    Work { records: [records, numbered], tallies, transfers }: &Work,
    stop: &Arc<AtomicBool>,
) -> (Vec<Near>, Vec<JoinHandle<Client>>) {
    let client = |number| Client::new(number, seed, world.doors.clone(), world.trace.clone());
    let kind = |number| match number {
        0 | 2 | 4 => Kind::Cluster,
        1 | 5 => Kind::PlainTracking,
        _ => Kind::Plain,
    };
    let worker = |number, database, records: &Records| {
        let client = client(number).of_kind(kind(number)).in_database(database);
        world.spawn(work(client, records.clone(), stop.clone()))
    };
    let workers = (0..CLIENTS - 1).map(|number| worker(number, 0, records));
    // At different nodes. Their numbers name the slots of their keys, which are theirs alone in that database.
    let workers = workers.chain([3, 5].map(|number| worker(number, 1, numbered)));
    let counters = (0..world.layout.nodes())
        .map(|node| world.spawn(count(client(20 + node), world.layout, tallies.clone(), stop.clone())));
    let readers = (CLIENTS..CLIENTS + world.layout.nodes())
        .map(|number| world.spawn(read_loyally(client(number), records.clone(), stop.clone())));
    let caches: Vec<Near> = (0..KINDS.len())
        .filter(|_| world.layout == Layout::Usual)
        .map(|number| Near::new(number, world.staleness.clone(), world.doors.clone(), world.trace.clone()))
        .collect();
    let users = caches.iter().map(|near| {
        world.spawn(follow(near.clone(), seed));
        world.spawn(keep_using(near.clone(), client(40 + near.number), records.clone(), stop.clone()))
    });
    let filler = full::is_full(seed).then(|| world.spawn(full::fill(client(50), stop.clone())));
    let visitor = world.spawn(ports::visit(client(60), stop.clone()));
    let tellers = transfers.start(world, seed, stop);
    let clients = workers.chain(counters).chain(readers).chain(users).chain(tellers);
    let clients = clients.chain(filler).chain([visitor]).collect();
    (caches, clients)
}

/// Waits for the clients, which have been told to stop.
fn end_work(world: &mut World, clients: Vec<JoinHandle<Client>>) -> Vec<Client> {
    let mut idle = Vec::new();
    for client in clients {
        match world.wait_for(client, PATIENCE) {
            Some(client) => idle.push(client),
            None => world.trace.violation("a client waits for ever".into()),
        }
    }
    idle
}

/// How many migrations of slots have ended, and how many of them well.
fn migrated(world: &World) -> String {
    let node = world.nodes().iter().flatten().next();
    let over = node.map(|node| node.cluster.topology().borrow().migrations.over.clone()).unwrap_or_default();
    let done = over.iter().filter(|migration| migration.state == State::Done).count();
    format!("{done} of {} migrations", over.len())
}

/// What near caches have been through.
fn told(world: &World, caches: &[Near]) -> String {
    let Counts { overtaken, served, stale, longest, needless } = world.staleness.counts();
    let starts = caches.iter().fold([0; 4], |sum, near| {
        let starts = *near.starts.lock();
        std::array::from_fn(|kind| sum[kind] + starts[kind])
    });
    let [resumed, fresh, flushed, not_served] = starts;
    format!(
        "{overtaken} overtaken, {served} served, {stale} of them late by up to {longest} ms, {needless} dropped \
         needlessly, {resumed} resumed, {fresh} fresh, {flushed} flushed, {not_served} not served"
    )
}

/// All machines die at once. That is the last thing in every other run whose nodes keep anything; all writes are old
/// enough to be on the disks.
fn lose_all_power(world: &mut World, seed: u64) -> Option<String> {
    if world.durability() == Durability::Memory || seed.is_multiple_of(2) {
        return Some("no power lost".into());
    }
    (0..world.layout.nodes()).for_each(|node| world.cut_power(node));
    for node in 0..world.layout.nodes() {
        world.start(node);
    }
    Some(format!("after a power loss {} ms", recover(world, seed)?))
}
