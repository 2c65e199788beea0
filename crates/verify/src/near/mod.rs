//! The campaign for near caches (`--near`): the Rust and the Node library are held to the same two promises while the cluster
//! is rearranged, restored and full. No read is stale beyond the bound, and no acknowledged write behind is lost or reordered.
//!
//! It has none of the general campaign's clients, because restores and evictions break their histories by design.

mod behind;
pub mod faults;
mod late;
mod node_cache;
mod relay;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use clap::ValueEnum;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use slotcast_verify::staleness::Share;
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::authors::{self, AUTHORS};
use crate::caches::{self, Caches, Pace, Watch};
use crate::calm::Calm;
use crate::client::Client;
use crate::clock;
use crate::cluster::{Cluster, FORMATION};
use crate::freshness::Freshness;
use crate::full::Gauge;
use crate::near::faults::{BOUNDS, Kind, SHARDS, Stage};
use crate::near::node_cache::NodeCache;
use crate::near::relay::Relays;
use crate::records::Records;
use crate::source::Source;
use crate::workload::{self, Stop};

/// Nodes, of which the last joins later.
pub const NODES: usize = 4;
/// Caches of each language whose reads are judged. The Rust ones have the lower numbers.
const CACHES: usize = 2;
/// Between two writes of an author, at most: a key changes about every five seconds.
const THINK: Duration = Duration::from_millis(128);
/// Each key twice a second, as in `cache.mjs`. Without a limit on waiting reads, those that bypass a cache after a fault can keep
/// a busy machine from ever confirming its stream in time.
const PACE: Pace = Pace { tick: Duration::from_millis(50), at_a_tick: 60, max_waiting: 8 };
/// The workers get so long to empty the queues at the end: a queue may be without a worker for a lease of 30 seconds.
const DRAINING: Duration = Duration::from_secs(70);
/// Between two looks at the source.
const GLANCE: Duration = Duration::from_millis(100);

/// The nodes' flags.
pub fn flags() -> Vec<String> {
    ["--cluster-shards", &SHARDS.to_string(), "--maxmemory-policy", "allkeys-lru"].map(str::to_owned).to_vec()
}

/// Starts the cluster and runs the campaign, with all faults if `kinds` is empty. Returns whether nothing was found.
pub async fn verify(
    mut cluster: Cluster,
    kinds: &[Kind],
    library: &Path,
    lasts: Duration,
    seed: u64,
) -> Result<bool, String> {
    let kinds = if kinds.is_empty() { Kind::value_variants() } else { kinds };
    println!(
        "seed {seed}, near caches on {SHARDS} shards under {}",
        Vec::from_iter(kinds.iter().map(name)).join(", ")
    );
    let nodes: Rc<[_]> = cluster.addresses().into();
    let spare = cluster.nodes.pop();
    cluster.is_rearranged = true;
    cluster.start()?;
    cluster.settled(FORMATION).await?;

    let relays = Relays::start(&nodes).await.map_err(|error| format!("no relay: {error}"))?;
    // The calm never begins: only the Rust cache promises to be prompt, and the general campaign checks that.
    let watch = Watch::new(2 * CACHES, &BOUNDS, Calm::default());
    let caches =
        Caches::start(CACHES, PACE, watch.clone(), relays.routes.clone(), cluster.cache_pause.clone())?;
    let client = |number: usize| Client::new(number as u16, nodes.clone(), seed);
    // The last number is one of a client that outwaits the server.
    let mut stage = Stage {
        cluster,
        spare,
        relays,
        watch,
        node_package: library.into(),
        source: Rc::default(),
        client: client(u16::MAX.into()),
    };
    let (stop, gauge) = (Stop::default(), Gauge::default());
    let (mut tasks, mut workers) = start_writing_behind(&stage, &stop).await?;
    for author in 0..AUTHORS {
        let write = authors::write(
            client(author),
            author,
            THINK,
            stage.watch.clone(),
            Records::default(),
            stop.clone(),
        );
        tasks.push(spawn_local(write));
    }
    let evicts = kinds.contains(&Kind::Outage);
    tasks.extend(evicts.then(|| spawn_local(gauge.clone().watch(nodes[0], stop.clone()))));

    let (watch, source) = (stage.watch.clone(), stage.source.clone());
    let run = async {
        let broke_off = run_faults(&mut stage, kinds, lasts, seed).await.err();
        // At once, because the rest can take more than a minute.
        broke_off.iter().for_each(|why| println!("the campaign breaks off: {why}"));
        stage.relays.set_cut(false);
        source.borrow_mut().is_down = false;
        let unfinished = workload::finish(&stop, tasks).await.err();
        drain(&source).await;
        (Vec::from_iter(broke_off.into_iter().chain(unfinished)), Freshness::of(caches).await)
    };
    let (mut findings, freshness) = tokio::select! {
        ran = run => ran,
        Some(ended) = workers.join_next() => return Err(ended.unwrap_or_else(|error| error.to_string())),
    };
    findings.extend(gauge.violation().filter(|_| evicts));
    evicts.then(|| gauge.print());
    let shares = watch.judge().tally().shares.clone();
    Ok(report(&shares, &source.borrow(), &freshness, findings))
}

/// Starts the Node processes, and a writer and a worker in each of them and in one more Rust cache. Returns the writers, and the
/// tasks that end only with an error.
async fn start_writing_behind(
    stage: &Stage,
    stop: &Stop,
) -> Result<(Vec<JoinHandle<()>>, JoinSet<String>), String> {
    let Stage { relays, watch, source, node_package, .. } = stage;
    let mut workers = JoinSet::new();
    let queues = caches::connect(&relays.routes, BOUNDS[0]).await?.write_behind(behind::QUEUES);
    workers.spawn_local(behind::work(queues.clone(), source.clone()));
    let put = async move |key: &[u8], number| behind::put(&queues, key, number).await;
    let write = behind::write(b"rust:\xff".to_vec(), put, source.clone(), watch.clone(), stop.clone());
    let mut writers = vec![spawn_local(write)];
    for number in CACHES..2 * CACHES {
        let (cache, child) =
            NodeCache::start(number, node_package, &relays.routes, watch.clone(), source.clone())?;
        let cache = Rc::new(cache);
        workers.spawn_local(cache.clone().listen(child));
        let put = async move |key: &[u8], number| cache.put(key, number).await;
        let prefix = format!("node{number}:").into_bytes();
        writers.push(spawn_local(behind::write(prefix, put, source.clone(), watch.clone(), stop.clone())));
    }
    Ok((writers, workers))
}

/// One round of all kinds, then further ones in random order until the time is over.
async fn run_faults(stage: &mut Stage, kinds: &[Kind], lasts: Duration, seed: u64) -> Result<(), String> {
    let (mut turns, mut rng) = (kinds.to_vec(), SmallRng::seed_from_u64(seed));
    let time = || Duration::from_nanos(clock::now());
    stage.caches_serve().await?;
    for round in 0.. {
        for kind in &turns {
            let (began, before) = (time(), stage.watch.judge().tally().beyond_bound);
            if round > 0 && began >= lasts {
                return Ok(());
            }
            stage.inflict(*kind).await.map_err(|why| format!("{}: {why}", name(kind)))?;
            let stale = stage.watch.judge().tally().beyond_bound - before;
            let (began, ended, nodes) =
                (began.as_secs_f64(), time().as_secs_f64(), stage.cluster.nodes.len());
            println!(
                "{began:7.1} s  {}: over at {ended:.1} s, {nodes} nodes; stale over the bound: {stale}",
                name(kind)
            );
        }
        turns.shuffle(&mut rng);
    }
    Ok(())
}

fn name(kind: &Kind) -> String {
    format!("{kind:?}").to_lowercase()
}

/// Waits until the source has every acknowledged write, or it is no use.
async fn drain(source: &RefCell<Source>) {
    let drained = async {
        while source.borrow().is_draining() {
            sleep(GLANCE).await;
        }
    };
    let _ = timeout(DRAINING, drained).await;
}

/// Prints the figures and what is wrong, of which `other` has all that concerns neither promise. Returns whether nothing is.
fn report(shares: &[Share], source: &Source, freshness: &Freshness, mut other: Vec<String>) -> bool {
    for (language, shares) in ["Rust", "Node"].into_iter().zip(shares.chunks(CACHES)) {
        let near: u64 = shares.iter().map(|share| share.near).sum();
        let stale: u64 = shares.iter().map(|share| share.beyond_bound).sum();
        println!("{CACHES} {language} caches: {near} reads from memory; stale over the bound: {stale}");
    }
    let Source { acknowledged, refused, .. } = source;
    let reordered = source.reordered().count();
    let lost: usize = source.missing().map(|(_, count)| count).sum();
    println!(
        "writes behind: {acknowledged} acknowledged, {refused} batches refused by the source; lost: {lost}; reordered: {reordered}"
    );
    other.extend((*acknowledged == 0).then(|| "no write behind was acknowledged".to_owned()));
    let behind = source.violations();
    behind.iter().for_each(|line| println!("{line}"));
    let stale = freshness.violations();
    stale.iter().for_each(|line| println!("stale: {line}"));
    other.iter().for_each(|line| println!("also: {line}"));
    behind.is_empty() && stale.is_empty() && other.is_empty()
}
