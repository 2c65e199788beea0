//! Sends hit reports as pipelines of `TOUCH`.
//!
//! A report is a hint: one round is under way at a time, and what cannot be sent now is dropped. While the cluster evicts nothing,
//! this task has no timer: it runs with each proof of freshness, and seldom sends anything.

use std::sync::Arc;
use std::time::Duration;

use slotcast_wire::slot::slot_of;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::error::Error;
use crate::hits::schedule::{Round, Schedule};
use crate::memory::first_hit::FirstHit;
use crate::net::connection::request;
use crate::read::fetching::Fetching;

/// Between two rounds: the time of so many changes, within these bounds.
const ROUND_CHANGES: u32 = 64;
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// The cluster counts as full for so long after an eviction.
const FULL_FOR: Duration = Duration::from_secs(5);
/// A round is given up after this.
const PATIENCE: Duration = Duration::from_secs(1);
/// After `TOUCH` was refused, it is not sent for so long.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// The user may not send the command, or it is renamed.
const REFUSALS: [&str; 2] = ["NOPERM", "ERR unknown command"];

/// Reports a cache's hits, for ever. `evictions`: the cluster's per second; none: it does not count them, and may be full.
pub async fn report_hits(fetching: Arc<Fetching>, mut evictions: watch::Receiver<Option<u64>>) {
    let (mut schedule, mut pause) = (Schedule::default(), MAX_PAUSE);
    let (mut last, mut refused_until) = (fetching.now(), Duration::ZERO);
    let mut full_until = Duration::ZERO;
    loop {
        if last < full_until {
            sleep(pause).await;
        } else if evictions.changed().await.is_err() {
            return;
        }
        let now = fetching.now();
        let per_second = *evictions.borrow_and_update();
        if per_second != Some(0) {
            full_until = now + FULL_FOR;
        }
        let elapsed = now.saturating_sub(std::mem::replace(&mut last, now));
        let Round { tokens, values, changes } = if now < full_until {
            schedule.evictions_per_second = per_second.unwrap_or(0);
            schedule.round(&fetching.l1, elapsed)
        } else {
            schedule.quiet_round(&fetching.l1, elapsed)
        };
        if now < refused_until {
            // Every user of a cache may GET, and a token is short.
            send(&fetching, b"GET", &tokens).await;
        } else if send(&fetching, b"TOUCH", &[tokens, values].concat()).await {
            refused_until = now + REFUSED_PAUSE;
        }
        let paced = (elapsed * ROUND_CHANGES).checked_div(changes.try_into().unwrap_or(u32::MAX));
        pause = paced.unwrap_or(MAX_PAUSE).clamp(MIN_PAUSE, MAX_PAUSE);
    }
}

/// Leaves out the keys of shards that do not answer. Returns whether the command was refused for all others.
async fn send(fetching: &Fetching, command: &[u8], hits: &[FirstHit]) -> bool {
    let now = fetching.now();
    let answers =
        |key: &&[u8]| fetching.is_heard(key, now) && !fetching.breaker.is_open(fetching.shard_of(key));
    let keys = hits.iter().map(|hit| &hit.key[..]).filter(answers);
    let requests: Vec<_> = keys.map(|key| (slot_of(key), request(&[command, key]))).collect();
    if requests.is_empty() {
        return false;
    }
    let mut refused = 0;
    let sending = fetching.cluster.read_all(&requests, |_, outcome| {
        if let Err(Error::Refused(why)) = outcome {
            refused += usize::from(REFUSALS.iter().any(|refusal| why.starts_with(refusal)));
        }
    });
    if timeout(PATIENCE, sending).await.is_err() {
        // A cache that only hits has no other request that would find the new leader.
        let _ = fetching.cluster.refresh(Instant::now() + fetching.timeout).await;
    }
    refused == requests.len()
}
