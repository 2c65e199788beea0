//! Plain clients whose writes show how often they were executed: each adds one to a byte that no other write touches.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rand::RngExt;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;

use crate::client::{Client, Outcome};
use crate::connection::{Kind, Request};
use crate::setting::Layout;
use crate::workload::{CLIENTS, command, kept_key};

/// Between two requests (ms), at most.
const THINK: u64 = 30;
/// Longer than a node keeps a write open (ms), so that whatever it does with one is done to a client that still waits.
const PATIENCE: u64 = 12_000;
/// With a further key, which is in another slot, it runs aside.
const SCRIPT: &str = "if ARGV[2] then redis.pcall('exists', ARGV[2]) end
    return redis.call('bitfield', KEYS[1], 'incrby', 'u8', ARGV[1], 1)";

/// What a client knows of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Acknowledged,
    Refused,
    Unknown,
}

/// For each tally, the writes to its bytes. A cheap handle.
pub type Tallies = Arc<Mutex<[Vec<Fate>; CLIENTS]>>;

/// A tally's key. Each is in another slot.
pub fn key(tally: usize) -> String {
    kept_key(tally, -2)
}

/// Writes at one node, whatever becomes of it, until told to stop: single commands, scripts, transactions, and pipelines over
/// several shards.
pub async fn count(client: Client, layout: Layout, tallies: Tallies, stop: Arc<AtomicBool>) -> Client {
    let mut client = client.of_kind(Kind::Plain);
    client.patience = PATIENCE..PATIENCE + 1;
    while !stop.load(Ordering::Relaxed) {
        client.pause(THINK).await;
        let (first, is_transaction) = (client.rng.random_range(0..CLIENTS), client.rng.random_ratio(1, 4));
        let is_spread = !is_transaction || layout == Layout::Undivided;
        let (mut bytes, mut writes) = (Vec::new(), Vec::new());
        for next in 0..[1, 1, 2, 3][client.rng.random_range(0..4)] {
            let tally = (first + if is_spread { next } else { 0 }) % CLIENTS;
            let fates = &mut tallies.lock()[tally];
            bytes.push((tally, fates.len()));
            writes.push(write(tally, fates.len(), client.rng.random_range(0..6)));
            fates.push(Fate::Unknown);
        }
        let request = if is_transaction { Request::Transaction(writes) } else { Request::Commands(writes) };
        let fate = match client.request_at(client.home(), &request).await {
            Ok(Outcome::Replies(replies)) => {
                if replies != vec![Frame::Array(vec![Frame::Integer(1)]); bytes.len()] {
                    client.trace.violation(format!("the first writes to {bytes:?} are answered {replies:?}"));
                }
                Fate::Acknowledged
            }
            Ok(Outcome::Unknown) => Fate::Unknown,
            Ok(Outcome::Refused) | Err(_) => Fate::Refused,
        };
        client.trace.note(format!("node {} counts {bytes:?}: {fate:?}", client.home()));
        bytes.into_iter().for_each(|(tally, byte)| tallies.lock()[tally][byte] = fate);
    }
    client
}

fn write(tally: usize, byte: usize, way: u8) -> OwnedArgs {
    let (name, offset) = (key(tally), format!("#{byte}"));
    match way {
        0 => command(&["EVAL", SCRIPT, "1", &name, &offset]),
        1 => command(&["EVAL", SCRIPT, "1", &name, &offset, &key((tally + 1) % CLIENTS)]),
        _ => command(&["BITFIELD", &name, "INCRBY", "u8", &offset, "1"]),
    }
}
