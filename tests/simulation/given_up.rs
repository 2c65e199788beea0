//! Nodes that their clients give up, and that come back. No request that a client has left behind may undo its newer writes, and a
//! node that comes back to a working cluster may report no loss of it.

use slotcast_wire::frame::Frame;

use crate::client::{Client, Outcome};
use crate::connection::Request;
use crate::door::{Door, Port};
use crate::invariants::health::{PATIENCE, recover};
use crate::invariants::ports::{self, ask, master, readiness, words};
use crate::node::address;
use crate::wire::Stream;
use crate::workload::{CLIENTS, command, kept_key};
use crate::world::World;

/// A node that has been silent for so long (ms) is given up.
const SILENCE: u64 = 1_000;
/// How long a client waits before it closes (ms).
const TIMEOUT: u64 = 300;
/// A node that has waited for its cluster for so long (ms) sends its clients away.
const OUTAGE: u64 = 7_000;
/// Of a CLIENT PAUSE (ms).
const PAUSE: u64 = 1_000;

/// Lets it happen; what came of it in words. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let nodes = world.layout.nodes();
    let victim = seed as usize / 3 % nodes;
    ports::check(world);
    freeze(world, seed, victim)?;
    // A partition fences the Sentinels' master, which would hide the rule for closed clients.
    let first = door(world, 0);
    let master = world.wait_for(world.spawn(async move { master(&first).await }), PATIENCE)??;
    cut_off(world, seed, (master + 1) % nodes)?;
    pause(world, seed, victim)?;
    replace(world, seed, victim)?;
    ports::check(world);
    Some(format!("{:?}, node {victim} is given up", world.layout))
}

/// The clients' connections stay open, so only the fence stops their requests. Some have yet to be accepted.
fn freeze(world: &mut World, seed: u64, node: usize) -> Option<()> {
    let accepted = connect(world, node);
    world.step_until(TIMEOUT, |_| false);
    world.pause(node, u64::MAX);
    let waiting = connect(world, node);
    send_old(&accepted);
    send_old(&waiting);
    world.step_until(SILENCE, |_| false);
    write_new(world, seed)?;
    world.resume_all();
    expect_new(world, seed, "a frozen node")
}

fn cut_off(world: &mut World, seed: u64, node: usize) -> Option<()> {
    world.trace.note(format!("node {node} is cut off"));
    world.network.isolate(address(node));
    world.step_until(SILENCE, |_| false);
    send_old_and_close(world, node);
    write_new(world, seed)?;
    world.network.mend_all();
    expect_new(world, seed, "a closed client without a leader")
}

fn pause(world: &mut World, seed: u64, node: usize) -> Option<()> {
    let door = door(world, node);
    let pausing = async move { ask(&door, Port::Standalone, &["CLIENT", "PAUSE", &PAUSE.to_string()]).await };
    world.wait_for(world.spawn(pausing), PATIENCE)?;
    send_old_and_close(world, node);
    world.step_until(PAUSE, |_| false);
    expect_new(world, seed, "a closed client in a pause")
}

/// An empty node takes another's place, at once or after a long wait, and is asked for the cluster's health until it is ready.
fn replace(world: &mut World, seed: u64, node: usize) -> Option<()> {
    world.wipe(node);
    write_new(world, seed)?;
    world.step_until(2 * SILENCE, |_| false);
    world.start(node);
    if seed.is_multiple_of(2) {
        world.network.isolate(address(node));
        world.step_until(OUTAGE, |_| false);
        let door = door(world, node);
        let said = world.wait_for(world.spawn(async move { readiness(&door).await }), PATIENCE)??;
        if !said.contains("is joining") {
            world.trace.violation(format!("a node that knows no cluster yet is {said}"));
        }
        world.network.mend_all();
    }
    let door = door(world, node);
    let trace = world.trace.clone();
    let asking = world.spawn(async move {
        assert_ne!(readiness(&door).await.as_deref(), Some("ready"));
        while readiness(&door).await.as_deref() != Some("ready") {
            let health = ask(&door, Port::Cluster, &["CLUSTER", "HEALTH"]).await;
            let said = health.iter().flat_map(words).collect::<Vec<_>>().join(" ");
            trace.note(format!("node {node} says {said}"));
            let reports_loss = said.starts_with("down") && !said.contains("belongs to no cluster yet");
            if said.is_empty() || reports_loss || said.contains("RECOVER FORCE") {
                trace.violation(format!("a node that joins a working cluster says {said}"));
            }
        }
    });
    world.wait_for(asking, PATIENCE)?;
    recover(world, seed).map(drop)
}

fn door(world: &World, node: usize) -> Door {
    world.doors.lock()[node].clone().expect("the node is up")
}

/// Keys in all shards.
fn keys() -> impl Iterator<Item = String> {
    (0..CLIENTS).map(|client| kept_key(client, 0))
}

/// A plain connection for each key.
fn connect(world: &World, node: usize) -> Vec<Stream> {
    keys().map(|_| door(world, node).connect(Port::Standalone)).collect()
}

fn send_old(connections: &[Stream]) {
    for (connection, key) in connections.iter().zip(keys()) {
        assert!(connection.send(&[command(&["SET", &key, "old"])]));
    }
}

fn send_old_and_close(world: &mut World, node: usize) {
    let connections = connect(world, node);
    send_old(&connections);
    world.step_until(TIMEOUT, |_| false);
}

/// At whichever nodes serve.
fn write_new(world: &mut World, seed: u64) -> Option<()> {
    let writers = keys().enumerate().map(|(number, key)| {
        let mut client = Client::new(number, seed, world.doors.clone(), world.trace.clone());
        client.patience = TIMEOUT..TIMEOUT + 1;
        let request = Request::Commands(vec![command(&["SET", &key, "new"])]);
        world.spawn(async move { while !matches!(client.request(&request).await, Outcome::Replies(_)) {} })
    });
    Vec::from_iter(writers).into_iter().try_for_each(|writer| world.wait_for(writer, PATIENCE))
}

fn expect_new(world: &mut World, seed: u64, whose: &'static str) -> Option<()> {
    recover(world, seed)?;
    world.step_until(SILENCE, |_| false);
    let mut client = Client::new(93, seed, world.doors.clone(), world.trace.clone());
    let reading = world.spawn(async move {
        for key in keys() {
            let value = client.read(key.as_bytes()).await;
            if value != Some(Frame::Bulk(b"new".into())) {
                client.trace.violation(format!("a request of {whose} has undone a newer write of {key}"));
            }
        }
    });
    world.wait_for(reading, PATIENCE)
}
