//! The ports agree. At any time a Sentinel names only a standalone port, and a replica port takes no write. In a healthy cluster every
//! node is ready, a master and in good health; all Sentinels name one node; and every replica port shows what is written there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::RngExt;
use slotcast_wire::frame::Frame;
use tokio::time::{sleep, timeout};

use crate::client::Client;
use crate::door::{Door, Port};
use crate::invariants::health::PATIENCE;
use crate::workload::{command, kept_key};
use crate::world::World;

/// Between two visits (ms), at most.
const THINK: u64 = 200;
/// For a reply.
const ANSWER: Duration = Duration::from_secs(3);
/// A replica port shows a write within this time.
const LAG: Duration = Duration::from_millis(300);

/// The reply to a command on a new connection; `None`: none comes.
pub async fn ask(door: &Door, port: Port, words: &[&str]) -> Option<Frame> {
    let mut stream = door.connect(port);
    stream.send(&[command(words)]);
    timeout(ANSWER, stream.frames.recv()).await.ok()?
}

/// The texts of a reply, whatever its shape.
pub fn words(reply: &Frame) -> Vec<String> {
    match reply {
        Frame::Array(all) => all.iter().flat_map(words).collect(),
        other => Vec::from_iter(other.as_bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned())),
    }
}

/// The body of `/ready`.
pub async fn readiness(door: &Door) -> Option<String> {
    let mut stream = door.connect(Port::Metrics);
    stream.send_bytes(b"GET /ready HTTP/1.0\r\n\r\n".to_vec());
    let mut response = String::new();
    while let Some(piece) = timeout(ANSWER, stream.frames.recv()).await.ok()? {
        response.extend(words(&piece));
    }
    Some(response.split_once("\r\n\r\n")?.1.trim().to_owned())
}

/// The node that a Sentinel names.
pub async fn master(door: &Door) -> Option<usize> {
    let reply = ask(door, Port::Sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "simulated"]).await?;
    Some(Port::Standalone.node_of(words(&reply).get(1)?.parse().ok()?))
}

/// Goes from node to node until told to stop.
pub async fn visit(mut client: Client, stop: Arc<AtomicBool>) -> Client {
    let nodes = client.doors.lock().len();
    while !stop.load(Ordering::Relaxed) {
        client.pause(THINK).await;
        let node = client.rng.random_range(0..nodes);
        let Some(door) = client.doors.lock()[node].clone() else { continue };
        let readiness = readiness(&door).await;
        let master = master(&door).await;
        let written = ask(&door, Port::Replica, &["SET", &kept_key(0, -1), "probe"]).await;
        let seen =
            format!("node {node} is {readiness:?}, names {master:?}, and as a replica answers {written:?}");
        if master.is_some_and(|master| master >= nodes)
            || written.is_some_and(|reply| reply.as_error().is_none())
        {
            client.trace.violation(seen);
        } else {
            client.trace.note(seen);
        }
    }
    client
}

/// Waits until the ports of a healthy cluster agree.
pub fn check(world: &mut World) {
    let until = world.now + PATIENCE;
    loop {
        let doors = world.doors.lock().iter().flatten().cloned().collect();
        let looking = world.spawn(agreement(doors, world.now.to_string()));
        match world.wait_for(looking, PATIENCE) {
            Some(Ok(())) => return,
            found if world.now > until => {
                return world.trace.violation(format!("the ports disagree: {found:?}"));
            }
            _ => world.step_until(THINK, |_| false),
        };
    }
}

async fn agreement(doors: Vec<Door>, value: String) -> Result<(), String> {
    let key = kept_key(0, -1);
    let named = master(&doors[0]).await.ok_or("no master is named")?;
    ask(&doors[named], Port::Standalone, &["SET", &key, &value]).await;
    sleep(LAG).await;
    for (node, door) in doors.iter().enumerate() {
        let found = (readiness(door).await, master(door).await);
        if found != (Some("ready".into()), Some(named)) {
            return Err(format!("node 0 names node {named}, and node {node} says {found:?}"));
        }
        for (port, request, expected) in [
            (Port::Standalone, &["ROLE"][..], "master"),
            (Port::Cluster, &["CLUSTER", "HEALTH"], "good"),
            (Port::Replica, &["GET", &key], &value),
        ] {
            let reply = ask(door, port, request).await;
            let said = Vec::from_iter(reply.iter().flat_map(words));
            if !said.iter().any(|word| word == expected) {
                return Err(format!("node {node} answers {request:?} with {said:?}"));
            }
        }
    }
    Ok(())
}
