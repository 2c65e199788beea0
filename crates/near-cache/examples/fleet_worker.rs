//! One process of a fleet, whose cost scripts/bench measures.
//!
//! `fleet_worker ADDRESS[,ADDRESS...] PREFIX READS_PER_SECOND` reads the keys `PREFIXk0` to `PREFIXk19` once and prints `ready`.
//! Then it reads them in turn at that rate (0: never) until its input ends. It answers each line of input with its counts, as JSON.

use std::time::Duration;

use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::Options;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

const KEYS: usize = 20;
const POLL: Duration = Duration::from_millis(10);
const MAX_START: Duration = Duration::from_secs(60);
const USAGE: &str = "usage: fleet_worker ADDRESS[,ADDRESS...] PREFIX READS_PER_SECOND";

async fn keep_reading(cache: NearCache, keys: Vec<String>, period: Duration) {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for key in keys.iter().cycle() {
        ticks.tick().await;
        // The benchmark kills nodes, and the worker is to outlive that.
        if let Err(error) = cache.get(key).await {
            eprintln!("{error}");
        }
    }
}

fn print_counts(cache: &NearCache) {
    let stats = cache.stats();
    let reads = stats.hits + stats.misses + stats.bypassed;
    // A subscription can begin with a flush, and a push can bring one.
    let flushes = stats.flushed + stats.invalidated_slots;
    println!(r#"{{"hits": {}, "reads": {reads}, "flushes": {flushes}}}"#, stats.hits);
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [addresses, prefix, rate] = arguments.as_slice() else { return Err(USAGE.into()) };
    let rate: f64 = rate.parse().map_err(|_| USAGE)?;
    let options = Options { prefixes: vec![prefix.clone().into()], ..Options::new(addresses.split(',')) };
    let cache = NearCache::connect(options).await?;
    let keys: Vec<String> = (0..KEYS).map(|n| format!("{prefix}k{n}")).collect();
    // What is read before the stream begins is not kept. To ask `verified` would keep an idle cache following.
    let subscribed = async {
        while cache.stats().subscriptions == 0 {
            sleep(POLL).await;
        }
    };
    timeout(MAX_START, subscribed).await?;
    cache.mget(&keys).await?;
    println!("ready");
    if rate != 0.0 {
        let period = Duration::try_from_secs_f64(1.0 / rate).ok().filter(|period| !period.is_zero());
        tokio::spawn(keep_reading(cache.clone(), keys, period.ok_or(USAGE)?));
    }
    let (sender, mut lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(Result::ok).try_for_each(|line| sender.blocking_send(line))
    });
    while lines.recv().await.is_some() {
        print_counts(&cache);
    }
    Ok(())
}
