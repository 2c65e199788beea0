//! Power losses that may take acknowledged writes along: under `durability quorum` some or all machines die within a
//! second of writes. What clients were told is then not to be had any more, and nobody has promised it; but the copies
//! must find together again, and caches must not go on with what was lost. At times a node stays away for so long that the
//! others go on without it; what it alone still had is lost then, and it must notice.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_base::id::GroupId;

use crate::client::Client;
use crate::connection::Request;
use crate::invariants::health::{PATIENCE, recover};
use crate::invariants::staleness::Weather;
use crate::invariants::{atomic, near};
use crate::near::{Near, keep_using};
use crate::node::{MISSING_COPIES, NODES, address};
use crate::story::REST;
use crate::transfers::Transfers;
use crate::workload::{CLIENTS, OBJECTS, Records, command, key, work};
use crate::world::World;

/// How long clients have been at work before (ms).
const WORK: std::ops::Range<u64> = 300..1_300;
/// How long one node hears nothing of the others before those die (ms).
const ALONE: std::ops::Range<u64> = 1..400;
/// When a node dies once more, after all have started (ms).
const ON_THE_WAY: std::ops::Range<u64> = 1..2_000;
/// Nodes that have waited long enough for another then elect leaders within this (ms).
const FAILOVER: u64 = 5_000;
/// Writes to each object afterwards: more than were lost.
const ROUNDS: usize = 40;

/// Lets it happen, and looks at the caches; what came of it in words. `None`: they do not find together.
pub fn tell(
    world: &mut World,
    seed: u64,
    records: &Records,
    transfers: &Transfers,
    caches: &[Near],
) -> Option<String> {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0x10_5e);
    let stop = Arc::new(AtomicBool::new(false));
    world.staleness.set_weather(Weather::Mended);
    let client = |number| Client::new(number, seed, world.doors.clone(), world.trace.clone());
    let workers = (0..CLIENTS).map(|n| world.spawn(work(client(60 + n), records.clone(), stop.clone())));
    let users = caches.iter().map(|near| {
        let client = client(70 + near.number);
        world.spawn(keep_using(near.clone(), client, records.clone(), stop.clone()))
    });
    let clients: Vec<_> = workers.chain(users).chain(transfers.start(world, seed, &stop)).collect();
    let work = rng.random_range(WORK);
    transfers.expect_fault(world.now + work);
    world.step_until(work, |_| false);

    let spared = rng.random_bool(0.75).then(|| rng.random_range(0..NODES));
    if let Some(spared) = spared {
        world.network.isolate(address(spared));
    }
    world.step_until(rng.random_range(ALONE), |_| false);
    stop.store(true, Ordering::Relaxed);
    let dead: Vec<usize> = (0..NODES).filter(|node| Some(*node) != spared).collect();
    dead.iter().for_each(|node| world.cut_power(*node));
    transfers.bank.excuse_losses();
    world.replicas.lost();
    world.staleness.lost();
    world.step_until(rng.random_range(1..500), |_| false);
    world.network.mend_all();
    let away = rng.random_ratio(1, 3).then(|| dead[rng.random_range(0..dead.len())]);
    for node in dead.into_iter().filter(|node| Some(*node) != away) {
        world.step_until(rng.random_range(1..200), |_| false);
        world.start(node);
    }
    if let Some(node) = away {
        go_on_without(world, node)?;
        world.start(node);
    }
    if rng.random() {
        stumble(world, &mut rng);
    }
    let recovery = recover(world, seed)?;
    for client in clients {
        if world.wait_for(client, PATIENCE).is_none() {
            world.trace.violation("a client waits for ever".into());
        }
    }
    overtake(world, seed)?;
    world.step_until(REST, |_| false);
    let held = near::check(world, caches, seed);
    atomic::check(world, transfers, seed);
    Some(format!("together after {recovery} ms with {spared:?} spared and {away:?} away, {held} near"))
}

/// The others serve every shard again, by themselves.
fn go_on_without(world: &mut World, away: usize) -> Option<()> {
    let is_served = |world: &World| {
        let views: Vec<_> =
            world.nodes().iter().flatten().map(|node| node.cluster.view().load_full()).collect();
        let shards = views.first().map(|view| view.topology.shards.keys().copied().collect::<Vec<_>>());
        let served = |shard: &GroupId| views.iter().any(|view| view.serves(*shard));
        shards.is_some_and(|shards| shards.len() == NODES && shards.iter().all(served))
    };
    if !world.step_until(MISSING_COPIES.as_millis() as u64 + FAILOVER, is_served) {
        world.trace.violation(format!("while node {away} is away not all shards are served by the others"));
        return None;
    }
    Some(())
}

/// Some node dies once more on the way, at times with its machine, and comes back.
fn stumble(world: &mut World, rng: &mut SmallRng) {
    let (node, with_machine) = (rng.random_range(0..NODES), rng.random_ratio(1, 3));
    world.step_until(rng.random_range(ON_THE_WAY), |_| false);
    match with_machine {
        true => world.cut_power(node),
        false => world.kill(node, rng.random()),
    }
    world.step_until(rng.random_range(1..500), |_| false);
    world.start(node);
}

/// Writes one field of each object, so that logs outgrow what was lost, and leaves the other as it is.
fn overtake(world: &mut World, seed: u64) -> Option<()> {
    let mut writer = Client::new(97, seed, world.doors.clone(), world.trace.clone());
    let writing = world.spawn(async move {
        for round in 0..ROUNDS {
            for object in 0..OBJECTS {
                let set = command(&["SET", &key(object, 0), &format!("{round}")]);
                writer.request(&Request::Commands(vec![set])).await;
            }
        }
    });
    if world.wait_for(writing, PATIENCE + (ROUNDS * OBJECTS) as u64 * world.round_trip).is_none() {
        world.trace.violation("writing takes for ever".into());
        return None;
    }
    Some(())
}
