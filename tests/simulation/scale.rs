//! A cluster of any size in three zones: it forms, idles, loses a zone, grows by a tenth and shrinks again, while clients write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use slotcast_wire::frame::Frame;

use crate::client::{Client, Outcome};
use crate::connection::{Kind, Request};
use crate::door::Port;
use crate::invariants::health::{PATIENCE, come_to_rest, missing, recover};
use crate::invariants::ports::{self, ask};
use crate::invariants::replicas;
use crate::node::{Node, ZONES};
use crate::workload::command;
use crate::world::World;

/// Before an idle node's messages are counted, and for how long they are (ms).
const IDLE: (u64, u64) = (6_000, 4_000);
/// The other zones serve every shard within this time (ms).
const FAILOVER: u64 = 3_000;
/// How long a zone stays away after that (ms): its replicas are not given to others yet.
const AWAY: u64 = 3_000;
/// For the moves that each added or removed node takes (ms).
const RESIZE: u64 = 60_000;
const WRITERS: usize = 8;
/// Between two writes of a client (ms), at most.
const THINK: u64 = 100;
/// Between two looks at all nodes (ms).
const EVERY: u64 = 50;

/// Lets it happen; what came of it in words. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let (nodes, formed) = (world.layout.nodes(), world.now);
    let idle = idle_messages(world);
    let stop = Arc::new(AtomicBool::new(false));
    let writers = Vec::from_iter((0..WRITERS).map(|number| {
        let kind = if number.is_multiple_of(2) { Kind::Untracked } else { Kind::Plain };
        let client = Client::new(number, seed, world.doors.clone(), world.trace.clone()).of_kind(kind);
        world.spawn(write(client, stop.clone()))
    }));
    let failover = lose_zone(world, seed)?;
    let (grown, most_ranges) = resize(world, world.layout.machines())?;
    let (shrunk, ranges) = resize(world, nodes)?;
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = 0;
    let written: Vec<_> = writers.into_iter().filter_map(|writer| world.wait_for(writer, PATIENCE)).collect();
    assert_eq!(written.len(), WRITERS);
    let readers = Vec::from_iter(written.into_iter().map(|(client, keys)| world.spawn(read(client, keys))));
    for reader in readers {
        acknowledged += world.wait_for(reader, RESIZE * 10)?;
    }
    come_to_rest(world);
    replicas::check(world);
    ports::check(world);
    Some(format!(
        "{nodes} nodes formed in {formed} ms; idle, they send {idle}; a zone failed over in {failover} ms; grown in {grown} ms to \
         {most_ranges} ranges, shrunk in {shrunk} ms to {ranges}; {acknowledged} acknowledged writes are there"
    ))
}

fn idle_messages(world: &mut World) -> String {
    let sent =
        |world: &World| Vec::from_iter(living(world).map(|node| node.server.context.links.sent.count()));
    world.step_until(IDLE.0, |_| false);
    let before = sent(world);
    world.step_until(IDLE.1, |_| false);
    let rates = sent(world).into_iter().zip(before).map(|(now, before)| (now - before) * 1000 / IDLE.1);
    let mut rates = Vec::from_iter(rates);
    rates.sort_unstable();
    assert!(rates[0] > 0, "messages are counted");
    format!("{} messages a second (median; at most {})", rates[rates.len() / 2], rates[rates.len() - 1])
}

/// How long it takes until every other node knows a serving leader of every shard.
fn lose_zone(world: &mut World, seed: u64) -> Option<u64> {
    let zone = Vec::from_iter((seed as usize / 3 % ZONES..world.layout.nodes()).step_by(ZONES));
    for node in &zone {
        world.cut_power(*node);
    }
    let begun = world.now;
    let has_failed_over = |node: &Node| {
        let view = node.cluster.view().load_full();
        view.unreachable.len() == zone.len() && !view.topology.shards.keys().any(|shard| view.lacks(*shard))
    };
    if !world.step_until(FAILOVER, |world| world.now.is_multiple_of(10) && living(world).all(has_failed_over))
    {
        world.trace.violation(format!("not all shards are served {FAILOVER} ms after a zone's loss"));
        return None;
    }
    let failover = world.now - begun;
    world.step_until(AWAY, |_| false);
    for node in zone {
        world.start(node);
    }
    recover(world, seed)?;
    Some(failover)
}

/// Starts or removes the last nodes; how long that takes, and the ranges of the slot map afterwards.
fn resize(world: &mut World, size: usize) -> Option<(u64, usize)> {
    let (begun, before) = (world.now, world.nodes().len());
    let leaving = Vec::from_iter(living(world).skip(size).map(|node| node.server.context.me.to_string()));
    if leaving.is_empty() {
        world.resize(size);
    } else {
        let door = world.doors.lock()[0].clone()?;
        let asking = world.spawn(async move {
            let without = leaving.iter().flat_map(|id| ["WITHOUT", id]);
            ask(&door, Port::Cluster, &Vec::from_iter(["CLUSTER", "ARRANGE"].into_iter().chain(without)))
                .await
        });
        assert_eq!(world.wait_for(asking, PATIENCE)?, Some(Frame::Simple("OK".into())));
    }
    let lacks = |world: &World| {
        let topology = living(world).next()?.cluster.topology().borrow().clone();
        let counts = (topology.nodes.len(), topology.shards.len());
        if counts != (size, size) || !topology.migrations.open.is_empty() {
            return Some(format!("nodes and shards: {counts:?}; {:?}", topology.migrations.open));
        }
        missing(&world.nodes()[..size])
    };
    let limit = RESIZE * before.abs_diff(size) as u64;
    // The planner pauses between its steps.
    let mut quiet_since = world.now;
    let is_over = world.step_until(limit, |world| {
        if world.now.is_multiple_of(EVERY) && lacks(world).is_some() {
            quiet_since = world.now;
        }
        world.now > quiet_since + FAILOVER
    });
    if !is_over {
        world.trace.violation(format!("not at {size} nodes after {limit} ms: {:?}", lacks(world)));
        return None;
    }
    world.resize(size);
    let ranges = living(world).next()?.cluster.topology().borrow().slots.ranges().len();
    Some((quiet_since - begun, ranges))
}

fn living(world: &World) -> impl Iterator<Item = &Node> {
    world.nodes().iter().flatten()
}

/// Writes new keys, in any slots, until told to stop; those that were acknowledged.
async fn write(mut client: Client, stop: Arc<AtomicBool>) -> (Client, Vec<String>) {
    let mut acknowledged = Vec::new();
    for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        client.pause(THINK).await;
        let key = format!("{}:{number}", client.number);
        let outcome = client.request(&Request::Commands(vec![command(&["SET", &key, &key])])).await;
        if let Outcome::Replies(replies) = outcome {
            assert_eq!(replies, [Frame::Simple("OK".into())]);
            acknowledged.push(key);
        }
    }
    (client, acknowledged)
}

async fn read(mut client: Client, keys: Vec<String>) -> usize {
    assert!(!keys.is_empty());
    for key in &keys {
        if client.read(key.as_bytes()).await != Some(Frame::Bulk(key.clone().into())) {
            client.trace.violation(format!("the acknowledged write of {key} is lost"));
        }
    }
    keys.len()
}
