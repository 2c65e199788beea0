//! A cache that is full all the time: nodes have a small `maxmemory` and a volatile policy, and fillers write keys that may
//! be evicted. The keys that are checked have no deadline, so an eviction of one shows as a lost write.
//!
//! It does not judge which of the fillers' keys go, nor how far a node is beyond its limit: that is only told.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use tokio::time::{sleep, timeout};

use crate::client::{Client, Outcome};
use crate::connection::{ask, request};
use crate::records::Records;
use crate::workload::Stop;

/// The nodes' `maxmemory`. Keys that can't be evicted take about half of it at the end of a campaign of any length.
pub const MAXMEMORY: u64 = 16 << 20;
/// Keys that the ordinary clients write once in a campaign, at most.
pub const KEPT: u32 = 40_000;
/// Clients that write keys to be evicted.
pub const FILLERS: u32 = 4;
/// Clients that write keys with a deadline and then without.
pub const REWRITERS: u32 = 4;

/// Keys that these write in a campaign, about.
const REWRITTEN: u32 = 30_000;
/// Lengths of the fillers' values.
const FILLING: std::ops::Range<usize> = 100..16_000;
/// Between two writes of a filler, at most: all together write up to 3 MB a second.
const FILL_PACE: Duration = Duration::from_millis(20);
/// Seconds that a filler's key lives: longer than a campaign.
const FILLER_LIVES: &str = "864000";
/// The same for a key that is about to be rewritten: less, so that `volatile-ttl` chooses it first.
const PENDING_LIVES: &str = "86400";
/// After the faults, a cache that has not been full yet gets so long for it.
const FILLING_UP: Duration = Duration::from_secs(60);
/// Between two looks at a node's figures.
const LOOK: Duration = Duration::from_millis(200);
/// A node that takes longer to give them is asked again.
const PATIENCE: Duration = Duration::from_secs(1);

/// A policy that takes no key without a deadline; whether there is such a one, the nodes say.
pub fn policy(name: &str) -> Result<String, String> {
    match name.starts_with("volatile-") {
        true => Ok(name.to_owned()),
        false => Err("not a volatile- policy: any other evicts the keys that are checked".into()),
    }
}

/// Writes new keys that may be evicted, until told to stop.
pub async fn fill(mut client: Client, records: Records, stop: Stop) {
    client.refresh().await;
    while !stop.get() {
        client.think(FILL_PACE).await;
        let key = format!("filler:{}", records.value());
        let value = "x".repeat(client.rng.random_range(FILLING));
        let called = client.call(&key, &[request(&["SET", &key, &value, "EX", FILLER_LIVES])]).await;
        records.count(&called.outcome);
    }
}

/// Gives new keys a deadline and writes them again without one, until told to stop. They must be there at the end, although
/// they may have been chosen for eviction in between.
pub async fn rewrite(mut client: Client, lasts: Duration, records: Records, stop: Stop) {
    let pace = (lasts * 2 * REWRITERS / REWRITTEN).max(Duration::from_millis(1));
    client.refresh().await;
    while !stop.get() {
        client.think(pace).await;
        let value = records.value();
        let key = format!("rewritten:{value}");
        let pending = client.call(&key, &[request(&["SET", &key, "pending", "EX", PENDING_LIVES])]).await;
        records.count(&pending.outcome);
        // A write of unknown outcome may take effect after the next one.
        if let Outcome::Answer(_) = pending.outcome {
            let called = client.call(&key, &[request(&["SET", &key, &value.to_string()])]).await;
            records.keep(key, value, &called);
        }
    }
}

/// What the nodes have said of their memory; a cheap handle.
#[derive(Clone, Default)]
pub struct Gauge(Rc<Readings>);

#[derive(Default)]
struct Readings {
    /// Of the node that has counted most: each counts what goes from all its copies.
    evicted: Cell<u64>,
    /// Bytes.
    highest: Cell<u64>,
}

/// A node's evictions at the last look.
#[derive(Default)]
struct Tally {
    run_id: String,
    /// By the process that has that id,
    latest: u64,
    /// and by those before it.
    earlier: u64,
}

impl Gauge {
    /// Looks at a node again and again, until told to stop: its figures end with its process.
    pub async fn watch(self, node: SocketAddr, stop: Stop) {
        let mut tally = Tally::default();
        while !stop.get() {
            let reply = ask(node, &["INFO"], PATIENCE).await;
            if let Some(text) = reply.as_ref().and_then(|reply| reply.as_bytes()) {
                self.note(&mut tally, &String::from_utf8_lossy(text));
            }
            sleep(LOOK).await;
        }
    }

    fn note(&self, tally: &mut Tally, text: &str) {
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let number = |name: &str| field(name)?.parse::<u64>().ok();
        let (Some(run_id), Some(evicted)) = (field("run_id"), number("evicted_keys")) else { return };
        let earlier = tally.earlier + if tally.run_id == run_id { 0 } else { tally.latest };
        *tally = Tally { run_id: run_id.to_owned(), latest: evicted, earlier };
        self.0.evicted.set(self.0.evicted.get().max(earlier + evicted));
        let used = number("used_memory").max(number("used_memory_peak")).unwrap_or(0);
        self.0.highest.set(self.0.highest.get().max(used));
    }

    /// Waits for the first eviction: on a slow machine, or with distance between the nodes, a short campaign writes too little.
    pub async fn filled(&self) {
        let evicted = async {
            while self.0.evicted.get() == 0 {
                sleep(LOOK).await;
            }
        };
        let _ = timeout(FILLING_UP, evicted).await;
    }

    /// What is wrong with a campaign in which the cache was to be full.
    pub fn violation(&self) -> Option<String> {
        (self.0.evicted.get() == 0).then(|| "no key was evicted: the cache has not been full".to_owned())
    }

    /// The line of the report.
    pub fn print(&self) {
        let (evicted, highest) = (self.0.evicted.get(), self.0.highest.get() as f64 / MAXMEMORY as f64);
        println!("full cache: {evicted} keys evicted; highest used_memory / maxmemory: {highest:.2}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evictions_are_summed_over_the_lives_of_a_node() {
        let (gauge, mut tally) = (Gauge::default(), Tally::default());
        let mut note = |run_id: &str, used: u64, evicted: u64| {
            let text = format!("run_id:{run_id}\r\nused_memory:{used}\r\nevicted_keys:{evicted}\r\n");
            gauge.note(&mut tally, &text);
        };
        note("a", 10, 0);
        assert!(gauge.violation().is_some());
        note("a", 30, 5);
        note("a", 20, 7);
        note("b", 20, 9);
        assert_eq!((gauge.0.evicted.get(), gauge.0.highest.get(), gauge.violation()), (16, 30, None));
    }
}
