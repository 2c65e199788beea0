//! While disks are bad, no client goes unserved for long: at either port of any node, in any shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_wire::slot::slot_of;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::client::{Client, Outcome};
use crate::connection::{Kind, Request};
use crate::invariants::health::PATIENCE;
use crate::workload::{FILLER_TAGS, command, filler_key};
use crate::world::World;

/// The longest time without service (ms) between nodes in one rack.
const MAX_UNSERVED: u64 = 2_000;
/// Round trips on top of that: a handover, its votes, the new leader's first entry, the news of it, and a forwarded write.
const ROUND_TRIPS: u64 = 6;
/// Between two requests of a probe.
const PACE: Duration = Duration::from_millis(100);

/// Clients that each repeat one request at one port, and wait for its reply. They end when this is dropped.
pub struct Probes(Vec<Probe>);

struct Probe {
    name: String,
    writes: bool,
    /// When it was last served (ms).
    served: Arc<Mutex<u64>>,
    task: JoinHandle<()>,
}

impl Probes {
    /// Starts a writer, and a reader of a key that nobody writes, for every port and shard.
    pub fn start(world: &World, seed: u64) -> Probes {
        let mut probes = Vec::new();
        for key in key_of_each_shard(world) {
            for node in 0..world.layout.nodes() {
                for kind in [Kind::Untracked, Kind::Plain] {
                    probes.push(Probe::start(world, seed, node, kind, &["GET", &format!("{key}:read")]));
                    probes.push(Probe::start(
                        world,
                        seed,
                        node,
                        kind,
                        &["SET", &format!("{key}:written"), "1"],
                    ));
                }
            }
        }
        Probes(probes)
    }

    /// Steps for `duration` ms, and gives the longest wait. Writers count from `writable_since` on. `None`: a wait is too long.
    pub fn watch(&self, world: &mut World, duration: u64, writable_since: u64) -> Option<u64> {
        let mut longest = 0;
        for _ in 0..duration {
            world.step();
            for probe in &self.0 {
                let excused_until = if probe.writes { writable_since } else { 0 };
                let waited = world.now.saturating_sub(excused_until.max(*probe.served.lock()));
                if waited > bound(world) {
                    world.trace.violation(format!("{} goes unserved for {waited} ms", probe.name));
                    return None;
                }
                longest = longest.max(waited);
            }
        }
        Some(longest)
    }
}

/// The longest time that a probe may go unserved (ms).
pub fn bound(world: &World) -> u64 {
    MAX_UNSERVED + ROUND_TRIPS * world.round_trip
}

impl Probe {
    fn start(world: &World, seed: u64, node: usize, kind: Kind, words: &[&str]) -> Probe {
        let mut client = Client::new(60 + node, seed, world.doors.clone(), world.trace.clone()).of_kind(kind);
        client.patience = PATIENCE..PATIENCE + 1;
        let served = Arc::new(Mutex::new(world.now));
        let task = world.spawn(repeat(client, node, Request::Commands(vec![command(words)]), served.clone()));
        let name = format!("{} of a {kind:?} client at node {node}", words.join(" "));
        Probe { name, writes: words[0] != "GET", served, task }
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn repeat(mut client: Client, node: usize, request: Request, served: Arc<Mutex<u64>>) {
    loop {
        let mut outcome = client.request_at(node, &request).await;
        if let Err(Some(leader)) = outcome {
            outcome = client.request_at(leader, &request).await;
        }
        if matches!(outcome, Ok(Outcome::Replies(replies)) if replies[0].as_error().is_none()) {
            *served.lock() = client.trace.now();
        }
        sleep(PACE).await;
    }
}

/// The keys are in the fillers' slots, which no script reserves.
fn key_of_each_shard(world: &World) -> Vec<String> {
    let node = world.nodes().iter().flatten().next().expect("a node that is up");
    let topology = node.cluster.topology().borrow().clone();
    let keys = (0..FILLER_TAGS).map(|tag| filler_key(tag, 0));
    let by_shard: BTreeMap<_, _> =
        keys.map(|key| (topology.slots.owner(slot_of(key.as_bytes())), key)).collect();
    assert_eq!(by_shard.len(), world.layout.shards(), "the fillers' slots are in all shards");
    by_shard.into_values().collect()
}
