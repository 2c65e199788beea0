//! A plain client's write is executed once if it was acknowledged, never if it was refused, and otherwise once at most. At rest every
//! node serves such clients.

use slotcast_wire::frame::Frame;

use crate::client::{Client, Outcome};
use crate::connection::{Kind, Request};
use crate::invariants::health::PATIENCE;
use crate::tally::{Fate, Tallies, key};
use crate::workload::{CLIENTS, command, kept_key};
use crate::world::World;

/// Has each node write to all shards and read all tallies; how many writes there were, in words.
pub fn check(world: &mut World, tallies: &Tallies, seed: u64) -> String {
    let fates = tallies.lock().clone();
    for node in 0..world.layout.nodes() {
        let mut client = Client::new(94, seed, world.doors.clone(), world.trace.clone()).of_kind(Kind::Plain);
        client.patience = PATIENCE..PATIENCE + 1;
        let keys: Vec<String> = (0..CLIENTS).map(key).collect();
        let read = ["MGET"].into_iter().chain(keys.iter().map(String::as_str)).collect::<Vec<_>>();
        let writes = (0..CLIENTS).map(|client| command(&["SET", &kept_key(client, -1), "probe"]));
        let request = Request::Commands([command(&read)].into_iter().chain(writes).collect());
        let asking = world.spawn(async move { client.request_at(node, &request).await });
        match world.wait_for(asking, PATIENCE) {
            Some(Ok(Outcome::Replies(replies))) => match &replies[..] {
                [Frame::Array(values), written @ ..]
                    if values.len() == CLIENTS && written.iter().all(|reply| reply.as_error().is_none()) =>
                {
                    (0..CLIENTS).for_each(|tally| compare(world, tally, &fates[tally], &values[tally]));
                }
                _ => world.trace.violation(format!("at rest node {node} tells a plain client {replies:?}")),
            },
            other => world.trace.violation(format!("at rest node {node} serves no plain client: {other:?}")),
        }
    }
    let [acknowledged, refused, unknown] = [Fate::Acknowledged, Fate::Refused, Fate::Unknown]
        .map(|fate| fates.iter().flatten().filter(|other| **other == fate).count());
    if acknowledged == 0 {
        world.trace.violation("no plain client's write was acknowledged".into());
    }
    format!("{acknowledged} counted once ({refused} refused, {unknown} unknown)")
}

fn compare(world: &World, tally: usize, fates: &[Fate], value: &Frame) {
    for (byte, fate) in fates.iter().enumerate() {
        let times = value.as_bytes().and_then(|bytes| bytes.get(byte)).copied().unwrap_or(0);
        if !matches!(
            (fate, times),
            (Fate::Acknowledged | Fate::Unknown, 1) | (Fate::Refused | Fate::Unknown, 0)
        ) {
            return world
                .trace
                .violation(format!("write ({tally}, {byte}), {fate:?}, is executed {times} times"));
        }
    }
}
