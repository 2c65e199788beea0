//! Plays a trace through near caches and counts the loads from the source, for scripts/bench.
//!
//! `replay --server 127.0.0.1:7001 --caches 3 --entries 1000 --value 4000`. Each line of the input has keys that are read at once;
//! the caches take the lines in turn.

use std::convert::Infallible;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;

const DAY: Duration = Duration::from_secs(86_400);
const PATIENCE: Duration = Duration::from_secs(5);

fn flag(name: &str, default: &str) -> String {
    std::env::args().skip_while(|word| word != name).nth(1).unwrap_or_else(|| default.to_owned())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let trace = std::io::read_to_string(std::io::stdin())?;
    let count: usize = flag("--caches", "1").parse()?;
    let value = Bytes::from(vec![b'v'; flag("--value", "4000").parse()?]);
    // Only eviction is to cause a load: no TTL, no timeout on a busy machine, and no value that another cache is just storing.
    let lease = if count > 1 { PATIENCE } else { Duration::ZERO };
    let options = Options {
        max_entries: flag("--entries", "10000").parse()?,
        policy: Policy { ttl: DAY, soft_timeout: PATIENCE, lease, ..Policy::default() },
        ..Options::new([flag("--server", "127.0.0.1:7001")])
    };
    let caches = try_join_all((0..count).map(|_| NearCache::connect(options.clone()))).await?;
    let load = |_| ready(Ok::<_, Infallible>(Some(value.clone())));
    for (line, cache) in trace.lines().zip(caches.iter().cycle()) {
        try_join_all(line.split(' ').map(|key| cache.get_or_load(key, load))).await?;
        tokio::task::yield_now().await;
    }
    let loads: u64 = caches.iter().map(|cache| cache.stats().loads).sum();
    let hits: u64 = caches.iter().map(|cache| cache.stats().hits).sum();
    println!(r#"{{"loads": {loads}, "hits": {hits}}}"#);
    Ok(())
}
