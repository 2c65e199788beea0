//! Many bytes, to make logs grow: a megabyte at a time, in one command, so that a busy machine still writes a lot.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::client::{Client, Outcome};
use crate::cluster::Cluster;

/// Bytes of one write,
const BYTES: usize = 1 << 20;
/// which are the values of so many keys of one slot.
const KEYS: usize = 8;
/// From one write to the next, at least: 25 MB a second.
const PACE: Duration = Duration::from_millis(40);
/// Sets of keys that are written again and again.
const HOT: usize = 3;

/// A client that writes some sets of keys once, and then a few others in turn.
pub struct Load {
    client: Client,
    /// Sets that are written once.
    cold: usize,
    /// Writes that were begun,
    begun: usize,
    /// and acknowledged.
    acknowledged: usize,
}

impl Load {
    /// One whose first `cold` megabytes stay.
    pub fn new(cluster: &Cluster, cold: usize) -> Load {
        Load { client: Client::new(u16::MAX, cluster.addresses().into(), 0), cold, begun: 0, acknowledged: 0 }
    }

    /// Writes once.
    pub async fn write(&mut self) {
        let next = Instant::now() + PACE;
        let set = self.begun.checked_sub(self.cold).map_or(self.begun, |later| self.cold + later % HOT);
        self.begun += 1;
        let pairs = keys(set).flat_map(|key| [key, "x".repeat(BYTES / KEYS)]);
        self.acknowledged += usize::from(self.call("MSET", pairs).await);
        sleep_until(next).await;
    }

    /// Bytes that were acknowledged.
    pub fn written(&self) -> usize {
        self.acknowledged * BYTES
    }

    /// Deletes its keys, so that later faults are no slower. It gives up where a second fault is in the way.
    pub async fn delete(mut self) {
        for set in 0..self.begun.min(self.cold + HOT) {
            if !self.call("DEL", keys(set)).await {
                return;
            }
        }
    }

    async fn call(&mut self, command: &str, arguments: impl Iterator<Item = String>) -> bool {
        let words = [Vec::from_iter(std::iter::once(command.to_owned()).chain(arguments))];
        matches!(self.client.call(&words[0][1], &words).await.outcome, Outcome::Answer(_))
    }
}

fn keys(set: usize) -> impl Iterator<Item = String> {
    (0..KEYS).map(move |n| format!("load:{{{set}}}:{n}"))
}
