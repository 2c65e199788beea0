//! Asks the shards that are suspects (`outages.rs`) until they answer, one request a shard at a time.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};

use crate::memory::l1::L1;
use crate::net::breaker::Breaker;
use crate::net::cluster::{Cluster, jittered};
use crate::net::gate::Gate;

/// Before each probe. A shard that answers other requests meanwhile needs none.
const PAUSE: Duration = Duration::from_millis(200);
/// Longer than a node holds a request by default.
const PATIENCE: Duration = Duration::from_millis(2500);
/// How long the nodes are asked for the slots, one after the other.
const REFRESH: Duration = Duration::from_secs(60);

/// Has the gate let everything through when the prober ends.
struct Running<'a>(&'a Gate);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        *self.0.owners.write() = None;
    }
}

/// Probes for ever.
pub async fn run(cluster: &Cluster, l1: Arc<L1>, breaker: &Breaker) {
    let gate = &cluster.gate;
    *gate.owners.write() = Some(l1);
    let _running = Running(gate);
    let (mut probed, mut probes, mut refreshes) =
        (HashSet::new(), FuturesUnordered::new(), FuturesUnordered::new());
    loop {
        let suspects: Vec<u32> = gate.outages.lock().suspects().map(|(shard, _)| shard).collect();
        for shard in suspects.into_iter().filter(|shard| probed.insert(*shard)) {
            probes.push(async move { (shard, is_silent(cluster, breaker, shard).await) });
        }
        tokio::select! {
            () = gate.suspected.notified() => {}
            Some((shard, is_silent)) = probes.next() => {
                probed.remove(&shard);
                if is_silent && refreshes.is_empty() {
                    refreshes.push(cluster.refresh(Instant::now() + REFRESH));
                }
            }
            Some(told) = refreshes.next() => gate.outages.lock().is_cut_off = told.is_err(),
        }
    }
}

async fn is_silent(cluster: &Cluster, breaker: &Breaker, shard: u32) -> bool {
    sleep(jittered(PAUSE)).await;
    let outages = &cluster.gate.outages;
    let probe = outages.lock().suspects().find(|(id, _)| *id == shard).map(|(_, probe)| probe.clone());
    let Some((slot, read)) = probe else { return false };
    if timeout(PATIENCE, cluster.answers(slot, without_value(read))).await != Ok(true) {
        outages.lock().still_silent(shard, Instant::now());
        return true;
    }
    outages.lock().answered(shard, Instant::now());
    breaker.answered(shard);
    false
}

/// Turns a GET into a PTTL. A value that takes longer than [`PATIENCE`] to arrive would keep its shard down.
fn without_value(read: Vec<u8>) -> Vec<u8> {
    match read.strip_prefix(b"*2\r\n$3\r\nGET\r\n") {
        Some(key) => [b"*2\r\n$4\r\nPTTL\r\n".as_slice(), key].concat(),
        None => read,
    }
}

#[cfg(test)]
mod tests {
    use super::without_value;
    use crate::net::connection::request;

    #[test]
    fn a_probe_fetches_no_value() {
        assert_eq!(without_value(request(&["GET", "large"])), request(&["PTTL", "large"]));
    }
}
