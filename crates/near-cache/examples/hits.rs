//! What does it cost to read a value that is here, beside a plain cache that nobody keeps right? What scripts/bench's section
//! `hits` runs.
//!
//! `hits --server 127.0.0.1:7001 --keys 100000 --seconds 3`: both caches hold the same values and are read in the same order, some
//! keys much more often than others, in turns. Prints JSON: nanoseconds a read, the median of the turns.

use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quick_cache::sync::Cache;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::options::Options;

const READS: usize = 1_000_000;
const TURN: Duration = Duration::from_millis(200);
/// For the cache to hold all keys.
const LIMIT: Duration = Duration::from_secs(60);

type Error = Box<dyn std::error::Error>;

fn flag(name: &str, default: &str) -> String {
    let words: Vec<String> = std::env::args().collect();
    let at = words.iter().position(|word| word == name);
    at.and_then(|at| words.get(at + 1)).map_or(default, String::as_str).to_owned()
}

/// Keys in the order in which they are read: each ten times as many as before it are read as often together.
fn trace(keys: &[String]) -> Vec<&str> {
    let mut rng = SmallRng::seed_from_u64(1);
    let skewed = |draw: f64| (keys.len() as f64).powf(draw) as usize;
    (0..READS).map(|_| keys[skewed(rng.random()) - 1].as_str()).collect()
}

async fn fill(near: &NearCache, keys: &[String]) -> Result<(), Error> {
    let begun = Instant::now();
    for some in keys.chunks(1000) {
        let writes = some.iter().map(|key| near.set(key, format!("the value of {key}"), None));
        futures::future::try_join_all(writes).await?;
    }
    for key in keys {
        while near.read(key).await?.1 != Source::Near {
            if begun.elapsed() > LIMIT {
                return Err("the cache does not hold all keys".into());
            }
        }
    }
    Ok(())
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times.get(times.len() / 2).copied().unwrap_or_default()
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let seconds: u64 = flag("--seconds", "3").parse()?;
    let near = NearCache::connect(Options::new([flag("--server", "127.0.0.1:6379")])).await?;
    let number: usize = flag("--keys", "100000").parse()?;
    let keys: Vec<String> = (0..number).map(|n| format!("product:{n}")).collect();
    fill(&near, &keys).await?;
    let plain: Cache<Box<[u8]>, Bytes> = Cache::new(2 * number);
    for key in &keys {
        plain.insert(key.as_bytes().into(), format!("the value of {key}").into());
    }
    let mut reads = trace(&keys).into_iter().cycle();
    let (mut near_ns, mut plain_ns) = (Vec::new(), Vec::new());
    let end = Instant::now() + Duration::from_secs(seconds);
    while Instant::now() < end {
        let (begun, mut count) = (Instant::now(), 0);
        while begun.elapsed() < TURN {
            for key in reads.by_ref().take(1000) {
                black_box(near.get(key).await?);
            }
            count += 1000;
        }
        near_ns.push(begun.elapsed().as_nanos() as f64 / f64::from(count));
        let (begun, mut count) = (Instant::now(), 0);
        while begun.elapsed() < TURN {
            for key in reads.by_ref().take(1000) {
                black_box(plain.get(key.as_bytes()));
            }
            count += 1000;
        }
        plain_ns.push(begun.elapsed().as_nanos() as f64 / f64::from(count));
    }
    println!(r#"{{"near_ns": {:.1}, "plain_ns": {:.1}}}"#, median(near_ns), median(plain_ns));
    Ok(())
}
