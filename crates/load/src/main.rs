//! Sends GET, SET or any other request as fast as one core can and prints what came of it as one line of JSON.
//!
//! A closed loop: each connection writes a batch of `--pipeline` requests, waits for all their replies and goes on. Keys are
//! 16 bytes (`key:` and twelve digits), drawn from `--keys`: uniformly, but for `--op zipf`. Other requests stand at the end of the command line, and a run
//! of `#` in them is replaced by a random number of so many digits: `--op call -- SADD set:### member:#####`. Unlike redis-benchmark it reports p99.9, counts error
//! replies and misses apart from successes, can fill a server with every key once, and spends little of its own core.

mod aside;
mod batch;
mod histogram;
mod limit;
mod pace;
mod random;
mod replies;
mod timeline;
mod track;
mod worker;
mod zipf;

use std::cell::RefCell;
use std::io::{BufReader, stdin};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use clap::{Parser, ValueEnum};
use tokio::task::LocalSet;

use crate::aside::Aside;
use crate::batch::{Batch, SEPARATOR};
use crate::limit::Limit;
use crate::pace::Pace;
use crate::random::Random;
use crate::timeline::Timeline;
use crate::track::{Mode, Trackers};
use crate::worker::{KeySource, Outcome, Worker};
use crate::zipf::Zipf;

/// What to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Op {
    /// GET of a random key.
    Get,
    /// SET of a random key.
    Set,
    /// SET of every key once, in order; ends when all are written. A request given gets their numbers instead.
    Fill,
    /// Cache-aside: GET of keys drawn by Zipf's law, then SET with a TTL of those that missed. An operation is a GET with its
    /// SET, if any.
    Zipf,
    /// The request given.
    Call,
    /// Nothing: clients that track, until they are killed.
    Track,
}

/// The load generator of scripts/bench.
#[derive(Debug, Parser)]
struct Flags {
    /// Address of the server; with --cluster any of its nodes.
    #[arg(long, default_value = "127.0.0.1:6379")]
    server: SocketAddr,
    /// What to send.
    #[arg(long, value_enum)]
    op: Op,
    /// Number of distinct keys.
    #[arg(long, default_value_t = 1_000_000)]
    keys: u32,
    /// Bytes of a value.
    #[arg(long, default_value_t = 64)]
    value: usize,
    /// Requests on the way per connection.
    #[arg(long, default_value_t = 1)]
    pipeline: usize,
    /// Connections, spread over the masters with --cluster.
    #[arg(long, default_value_t = 50)]
    connections: usize,
    /// How long to measure.
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Measure until so many requests are answered instead.
    #[arg(long)]
    operations: Option<usize>,
    /// Measure from a line on standard input until that is closed instead. Connections are made before.
    #[arg(long, conflicts_with = "operations")]
    gated: bool,
    /// Operations a second, of all connections together. Those that are sent late count the delay as latency.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Send WAIT for so many replicas behind each batch; with --op zipf, behind its SETs. It counts as latency, not as an operation.
    #[arg(long, value_name = "REPLICAS")]
    wait: Option<u32>,
    /// Also report operations, error replies and p99 for each whole second, and the Unix time at which the first began.
    #[arg(long)]
    timeline: bool,
    /// Runs with the same seed draw the same keys, which a cache that evicts would still hold from the run before.
    #[arg(long, default_value_t = 0)]
    seed: u32,
    /// Of Zipf's law (--op zipf): 0 is uniform, and the greater it is the fewer keys are hot.
    #[arg(long, default_value_t = 1.0)]
    exponent: f64,
    /// Seconds to live for what was missing (--op zipf).
    #[arg(long, default_value_t = 3600)]
    ttl: u32,
    /// Speak TLS with a server whose certificate this CA has signed: a file in PEM.
    #[arg(long)]
    tls: Option<PathBuf>,
    /// Ask CLUSTER SLOTS and send each key to its slot's master.
    #[arg(long)]
    cluster: bool,
    /// How clients track (--op track).
    #[arg(long, value_enum, default_value_t = Mode::Reads)]
    mode: Mode,
    /// How many keys they have read together.
    #[arg(long, default_value_t = 10_000)]
    tracked: u32,
    /// Number of the first of these keys: beyond --keys they are none that SET writes.
    #[arg(long, default_value_t = 0)]
    first: u32,
    /// They read again what they are told has changed.
    #[arg(long)]
    again: bool,
    /// What to send instead of GET or SET, word by word. Commands with the word `;` between them count as one request.
    #[arg(last = true)]
    request: Vec<String>,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let flags = Flags::parse();
    if flags.pipeline == 0 || flags.connections == 0 || flags.keys == 0 {
        return Err("--pipeline, --connections and --keys must be at least 1".into());
    }
    if flags.op == Op::Call && flags.request.is_empty() {
        return Err("--op call wants a request: -- INCR counter:###".into());
    }
    if !flags.request.is_empty() && flags.request.split(|word| word == SEPARATOR).any(<[String]>::is_empty) {
        return Err("a `;` must stand between two commands: -- MULTI ';' INCR counter ';' EXEC".into());
    }
    if flags.op == Op::Zipf && !(flags.request.is_empty() && (0.0..=4.0).contains(&flags.exponent)) {
        return Err("--op zipf wants an --exponent from 0 to 4, and no request".into());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    if flags.op == Op::Track {
        let Flags { server, mode, connections, keys, tracked, first, again, .. } = flags;
        let trackers = Trackers { server, mode, connections, keys, tracked, first, again };
        return Ok(LocalSet::new().block_on(&runtime, trackers.run())?);
    }
    let line = LocalSet::new().block_on(&runtime, run(flags))?;
    println!("{line}");
    Ok(())
}

async fn run(flags: Flags) -> Result<String, Box<dyn std::error::Error>> {
    let sources = if flags.cluster {
        worker::split_by_master(flags.server, flags.keys).await?
    } else {
        vec![(flags.server, Rc::new(KeySource::All(flags.keys)))]
    };
    let connections = flags.connections.max(sources.len());
    let secure = flags.tls.as_deref().map(worker::connector).transpose()?;
    let zipf_of =
        |keys: &KeySource| Rc::new(Zipf::new((0..keys.len()).map(|at| keys.at(at)), flags.exponent));
    let zipfs: Vec<_> =
        sources.iter().map(|(_, keys)| (flags.op == Op::Zipf).then(|| zipf_of(keys))).collect();
    // A master gets the part of --rate that its keys have, so that a key is asked for as often whoever leads it.
    let weight =
        |source: usize| zipfs[source].as_ref().map_or(sources[source].1.len() as f64, |zipf| zipf.weight());
    let all_weight: f64 = (0..sources.len()).map(weight).sum();
    let mut workers = Vec::new();
    for number in 0..connections {
        let source = number % sources.len();
        let (address, keys) = &sources[source];
        let sharers = (connections - source).div_ceil(sources.len());
        let batch = Batch::new(flags.op, &flags.request, flags.value, flags.pipeline)
            .waiting_for(flags.wait.filter(|_| flags.op != Op::Zipf));
        let aside = zipfs[source].clone().map(|zipf| {
            Aside::new(zipf, Batch::expiring(flags.value, flags.ttl, flags.pipeline).waiting_for(flags.wait))
        });
        let stream = worker::connect(*address, secure.as_ref()).await?;
        let most =
            flags.operations.map_or(usize::MAX, |all| all.saturating_sub(number).div_ceil(connections));
        let (random, share) = (Random::new(flags.seed, number as u32), (number / sources.len(), sharers));
        let apart = flags.rate.map(|rate| {
            let of_master = f64::from(rate) * weight(source) / all_weight;
            Duration::from_secs_f64((flags.pipeline * sharers) as f64 / of_master)
        });
        workers.push((Worker::new(stream, random, keys.clone(), share, batch, aside, most), apart));
    }
    let limit = if flags.gated {
        Limit::gated(BufReader::new(stdin()))?
    } else if flags.op == Op::Fill || flags.operations.is_some() {
        Limit::default()
    } else {
        Limit::at(Instant::now() + Duration::from_secs_f64(flags.seconds))
    };
    let start = Instant::now();
    let timeline = flags.timeline.then(|| Rc::new(RefCell::new(Timeline::new(start, SystemTime::now()))));
    let mut tasks = Vec::new();
    for (number, (worker, apart)) in workers.into_iter().enumerate() {
        let pace = apart.map(|apart| Pace::new(start, apart, number as f64 / connections as f64));
        tasks.push(tokio::task::spawn_local(worker.run(limit.clone(), pace, timeline.clone())));
    }
    let mut whole = Outcome::default();
    for task in tasks {
        whole.add(task.await??);
    }
    let end = Instant::now();
    let seconds = timeline.map(|timeline| timeline.borrow_mut().json_fields(end));
    Ok(whole.to_json(end - start, &seconds.unwrap_or_default()))
}
