//! A node stays away while many times as much is written as a log may hold. The others' logs must stay within their bounds
//! ([`logs`]), and it must catch up afterwards.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::client::{Client, Outcome};
use crate::connection::Request;
use crate::invariants::health::{PATIENCE, recover};
use crate::invariants::logs;
use crate::node::{NODES, address};
use crate::workload::{FILLER_TAGS, command, filler_key};
use crate::world::World;

/// A node writes no snapshot in its first seconds (ms).
const SETTLED: u64 = 5_000;
/// Acknowledged writes while it is away, ...
const WRITES: usize = 500;
/// ... each of so many bytes, ...
const VALUE_BYTES: usize = 3_000;
/// ... with so long between two.
const PACE: Duration = Duration::from_millis(10);
/// Between two writes after it is back.
const SLOWLY: Duration = Duration::from_millis(100);
/// For the writes while it is away (ms), also between nodes that are far apart.
const WRITING: u64 = 5 * PATIENCE;

/// Lets it happen; what came of it in words. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0xa3a7);
    let (node, is_down) = (rng.random_range(0..NODES), rng.random_ratio(2, 3));
    world.step_until(SETTLED, |_| false);
    match is_down {
        true => world.kill(node, rng.random()),
        false => world.network.isolate(address(node)),
    }
    let writing = world.spawn(write(Client::new(96, seed, world.doors.clone(), world.trace.clone())));
    let mut peak = logs::Peak::default();
    let is_written = world.step_until(WRITING, |world| {
        peak.look(world);
        writing.is_finished()
    });
    if !is_written {
        world.trace.violation(format!("while node {node} is away writing takes for ever"));
        return None;
    }
    peak.check(world, seed);
    world.network.mend_all();
    if is_down {
        world.start(node);
    }
    let recovery = recover(world, seed)?;
    let removing = world.spawn(remove(Client::new(95, seed, world.doors.clone(), world.trace.clone())));
    if world.wait_for(removing, PATIENCE).is_none() {
        world.trace.violation(format!("after node {node} is back writing takes for ever"));
        return None;
    }
    Some(format!("{peak} while a node is away, back after {recovery} ms"))
}

/// Overwrites a few keys, so that only the logs grow.
async fn write(mut client: Client) {
    let value = "x".repeat(VALUE_BYTES);
    for tag in (0..FILLER_TAGS).cycle().take(WRITES) {
        insist(&mut client, &["SET", &filler_key(tag, 0), &value]).await;
        sleep(PACE).await;
    }
}

/// Removes them, slowly: a leader still pauses before its first two appends to a follower that was away, and with that the fault
/// is over.
async fn remove(mut client: Client) {
    for tag in 0..FILLER_TAGS {
        insist(&mut client, &["DEL", &filler_key(tag, 0)]).await;
        sleep(SLOWLY).await;
    }
}

async fn insist(client: &mut Client, words: &[&str]) {
    let request = Request::Commands(vec![command(words)]);
    while !matches!(client.request(&request).await, Outcome::Replies(_)) {}
}
