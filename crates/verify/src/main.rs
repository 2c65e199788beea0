//! A fault campaign on real slotcast processes: clients work, nodes are killed, stopped and cut off; then every
//! acknowledged write must be there, every key's history linearizable, and no cache stale. `scripts/verify` starts it.

mod absence;
mod application;
mod authors;
mod cached;
mod caches;
mod calm;
mod campaign;
mod client;
mod clock;
mod closing;
mod cluster;
mod connection;
mod deadlines;
mod disk;
mod disk_trial;
mod distance;
mod faults;
mod freshness;
mod full;
mod load;
mod matrix;
mod members;
mod mishaps;
mod near;
mod network;
mod node;
mod probe;
mod processors;
mod records;
mod report;
mod slots;
mod source;
mod transfers;
mod workload;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use clap::Parser;
use rand::RngExt;
use rand::rngs::SmallRng;
use slotcast_verify::bank::Bank;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::{JoinHandle, LocalSet, spawn_local};

use crate::authors::{AUTHORS, THINK};
use crate::caches::{BOUNDS, Caches, Pace, Watch};
use crate::calm::Calm;
use crate::campaign::Campaign;
use crate::client::Client;
use crate::cluster::{Cluster, FORMATION};
use crate::deadlines::Tolerance;
use crate::distance::Detour;
use crate::faults::{KINDS, Kind};
use crate::freshness::Freshness;
use crate::full::Gauge;
use crate::node::Launch;
use crate::probe::Probes;
use crate::records::Records;
use crate::report::Findings;
use crate::transfers::Tellers;
use crate::workload::Stop;

/// Clients that watch keys expire.
const TIMED: u16 = 4;

/// A fault campaign on slotcast processes. scripts/verify starts it.
#[derive(Debug, Parser)]
struct Flags {
    /// The server's binary.
    #[arg(long)]
    server: PathBuf,
    /// Where nodes keep their directories and logs; must be empty or absent.
    #[arg(long)]
    dir: PathBuf,
    /// How long faults go on.
    #[arg(long, default_value_t = 3.0)]
    minutes: f64,
    /// What faults and clients' choices come from.
    #[arg(long)]
    seed: Option<u64>,
    /// Kinds of faults, apart by commas; all that are possible if not given.
    #[arg(long, value_delimiter = ',', value_parser = kind)]
    faults: Vec<Kind>,
    /// A fault begins while its victim coordinates a transaction across shards. Only those that begin with a signal, such
    /// as kill, restart and stop, are quick enough to meet it.
    #[arg(long, conflicts_with_all = ["near", "matrix"])]
    midway: bool,
    /// The nodes' `durability`; their default if not given.
    #[arg(long)]
    durability: Option<String>,
    /// A full cache: nodes have little memory and evict by this volatile- policy, and further clients keep them full.
    #[arg(long, value_name = "POLICY", num_args = 0..=1, default_missing_value = "volatile-ttl", value_parser = full::policy)]
    full: Option<String>,
    /// The campaign for near caches instead: Rust and Node caches on 12 shards, under all its faults or those named. Each
    /// occurs at least once, however few the minutes.
    #[arg(long, value_name = "FAULTS", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["faults", "full", "durability", "nodes", "shards", "clients", "caches"])]
    near: Option<Vec<near::faults::Kind>>,
    /// The matrix of ways in, workloads, states and events instead: the gate's cells, `pairs` for every pair of values,
    /// `six` for six nodes under partial partitions, or cells by name, such as follower-kill-huge-queues.
    #[arg(long, value_name = "CELLS", num_args = 0.., value_delimiter = ',')]
    #[arg(conflicts_with_all = ["near", "minutes", "faults", "full", "durability", "nodes", "shards", "clients", "caches"])]
    matrix: Option<Vec<String>>,
    /// The near cache for Node that --near and --matrix run, with its dependencies installed.
    #[arg(long, value_name = "DIR", default_value = "clients/node")]
    node_library: PathBuf,
    /// The caller made network and mount namespaces for this: give each node a network of its own.
    #[arg(long)]
    namespaces: bool,
    /// The caller may mount images: give each node a disk of its own. Needs --namespaces.
    #[arg(long, requires = "namespaces")]
    disks: bool,
    /// Nodes.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Shards; one per node if not given.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    shards: Option<u16>,
    /// Clients. Every third knows no clusters, and uses a standalone port.
    #[arg(long, default_value_t = 24)]
    clients: u16,
    /// Near caches whose reads are judged; 0: none. For a long run with emphasis on them, more, and fewer clients.
    #[arg(long, default_value_t = 8)]
    caches: usize,
    /// Port of the first node, or of all with --namespaces. A node's standalone port is 50 higher, and any Sentinel and
    /// metrics ports 100 and 150.
    #[arg(long, default_value_t = 7301)]
    port: u16,
}

impl Flags {
    /// How long faults go on.
    fn lasts(&self) -> Duration {
        Duration::from_secs_f64(self.minutes * 60.0)
    }
}

fn kind(name: &str) -> Result<Kind, String> {
    let found = KINDS.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
    let names = KINDS.map(|(name, _)| name).join(", ");
    found.ok_or_else(|| format!("not a kind of fault; there are {names}"))
}

fn main() -> ExitCode {
    let flags = Flags::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let verified = match runtime {
        Ok(runtime) => LocalSet::new().block_on(&runtime, until_signal(flags)),
        Err(error) => Err(error.to_string()),
    };
    match verified {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(why) => {
            eprintln!("verify: {why}");
            ExitCode::FAILURE
        }
    }
}

/// A signal ends the campaign, and with it the nodes.
async fn until_signal(flags: Flags) -> Result<bool, String> {
    let listen = |kind| signal(kind).map_err(|error| error.to_string());
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    tokio::select! {
        verified = verify(flags) => verified,
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
    }
}

/// Whether nothing was found.
async fn verify(flags: Flags) -> Result<bool, String> {
    if let Some(names) = &flags.matrix {
        make_folder(&flags.dir)?;
        let seed = flags.seed.unwrap_or_default();
        return matrix::verify(
            names,
            &flags.server,
            &flags.node_library,
            &flags.dir,
            flags.port,
            flags.namespaces,
            seed,
        )
        .await;
    }
    let seed = flags.seed.unwrap_or_else(|| rand::make_rng::<SmallRng>().random::<u32>().into());
    let is_clean = match &flags.near {
        Some(kinds) => {
            let cluster = cluster(&flags, near::NODES, near::flags(), None).await?;
            near::verify(cluster, kinds, &flags.node_library, flags.lasts(), seed).await?
        }
        None => verify_nodes(&flags, seed).await?,
    };
    if !is_clean {
        println!(
            "\nthe nodes' logs and any histories are in {}; again with --seed {seed}",
            flags.dir.display()
        );
    }
    Ok(is_clean)
}

/// The general campaign; whether nothing was found.
async fn verify_nodes(flags: &Flags, seed: u64) -> Result<bool, String> {
    let kinds = kinds(flags);
    let names: Vec<&str> = kinds.iter().map(|kind| kind.name()).collect();
    println!("seed {seed}, {} minutes of {}", flags.minutes, names.join(", "));
    let faketime =
        slotcast_testkit::faketime::library().filter(|_| kinds.iter().any(|kind| kind.sets_a_clock()));
    let mut cluster = cluster(flags, flags.nodes, Vec::new(), faketime).await?;
    if kinds.iter().any(|kind| kind.uses_bad_disks()) {
        for node in &mut cluster.nodes {
            node.use_bad_disk();
        }
    }
    cluster.start()?;
    cluster.is_rearranged = kinds.iter().any(|kind| kind.rearranges());
    cluster.all_lead = flags.shards.is_none_or(|shards| usize::from(shards) >= flags.nodes);
    let leads = cluster.settled(FORMATION).await?;
    println!("{} nodes serve {} shards; logs in {}", cluster.nodes.len(), leads.len(), flags.dir.display());

    let nodes: Rc<[_]> = cluster.addresses().into();
    let (records, stop, calm) = (Records::default(), Stop::default(), Calm::default());
    let probes = Probes::start(&leads, &nodes, &stop);
    let caches = match flags.caches {
        0 => None,
        count => {
            let routes = cluster.nodes.iter().map(|node| (node.address, node.cache_address)).collect();
            let watch = Watch::new(count, &BOUNDS, calm.clone());
            Some(Caches::start(count, Pace::BRISK, watch, routes, cluster.cache_pause.clone())?)
        }
    };
    let mut tasks = start_clients(flags, &nodes, seed, caches.as_ref(), &records, &stop);
    let bank = Bank::new("", flags.shards == Some(1));
    let tellers = Tellers::of(&bank);
    tasks.extend(tellers.start(&nodes, seed, &stop));
    let gauge = flags.full.as_ref().map(|_| Gauge::default());
    if let Some(gauge) = &gauge {
        tasks.extend(nodes.iter().map(|node| spawn_local(gauge.clone().watch(*node, stop.clone()))));
    }
    let lasts = flags.lasts();
    let midway = flags.midway.then_some(&tellers);
    let campaign = Campaign { cluster: &cluster, probes: &probes, kinds: &kinds, calm: &calm, midway, lasts };
    let (past, broke_off) = campaign.run(seed).await;
    if let Some(network) = &cluster.network {
        network.heal().await?;
    }
    if let Some(gauge) = &gauge {
        gauge.filled().await;
    }
    transfers::make_up(&bank).await;
    workload::finish(&stop, tasks).await?;
    let mut findings = look(&records, Client::new(u16::MAX, nodes.clone(), seed)).await;
    findings.torn = transfers::check(&bank, &nodes).await;
    findings.other.extend(broke_off);
    findings.other.extend(gauge.as_ref().and_then(Gauge::violation));
    let freshness = match caches {
        Some(caches) => Some(Freshness::of(caches).await),
        None => None,
    };
    findings.stale.extend(freshness.iter().flat_map(Freshness::violations));
    report::print_faults(&past);
    print_summary(&records, &bank, &findings);
    gauge.iter().for_each(Gauge::print);
    freshness.iter().for_each(Freshness::print);
    if !findings.is_empty() {
        records.look(|seen| findings.explain(seen, &flags.dir));
    }
    Ok(findings.is_empty())
}

/// All that work on the cluster until they are told to stop.
fn start_clients(
    flags: &Flags,
    nodes: &Rc<[SocketAddr]>,
    seed: u64,
    caches: Option<&Caches>,
    records: &Records,
    stop: &Stop,
) -> Vec<JoinHandle<()>> {
    let mut numbers = 0..;
    let mut client = || Client::new(numbers.next().unwrap_or_default(), nodes.clone(), seed);
    let mut tasks = Vec::new();
    for number in 0..flags.clients {
        let worker = if number % 3 == 2 { client().plain() } else { client() };
        tasks.push(spawn_local(workload::work(worker, records.clone(), stop.clone())));
    }
    for node in 0..nodes.len() {
        for reader in [client(), client().plain()] {
            tasks.push(spawn_local(workload::read_loyally(reader, node, records.clone(), stop.clone())));
        }
    }
    let tolerance = if flags.full.is_some() { Tolerance::USUAL.with_eviction() } else { Tolerance::USUAL };
    tasks.push(spawn_local(deadlines::watch_lasting(client(), tolerance, records.clone(), stop.clone())));
    for _ in 0..TIMED {
        tasks.push(spawn_local(deadlines::watch(client(), tolerance, records.clone(), stop.clone())));
    }
    for (author, caches) in (0..AUTHORS).filter_map(|author| Some((author, caches?))) {
        let write =
            authors::write(client(), author, THINK, caches.watch.clone(), records.clone(), stop.clone());
        tasks.push(spawn_local(write));
    }
    if flags.full.is_some() {
        records.ration(flags.lasts() / full::KEPT);
        for _ in 0..full::FILLERS {
            tasks.push(spawn_local(full::fill(client(), records.clone(), stop.clone())));
        }
        for _ in 0..full::REWRITERS {
            tasks.push(spawn_local(full::rewrite(client(), flags.lasts(), records.clone(), stop.clone())));
        }
    }
    tasks
}

/// What all clients saw, and what is there at the end.
async fn look(records: &Records, mut reader: Client) -> Findings {
    let read = workload::read_all(&mut reader, records).await;
    let mut findings = records.look(|seen| Findings::of(seen, read.is_ok()));
    findings.other.extend(records.look(|seen| seen.untimely.clone()));
    match read {
        Ok(lost) => findings.lost.extend(lost),
        Err(why) => findings.other.push(why),
    }
    let unasked = connection::unasked();
    findings
        .other
        .extend((unasked > 0).then(|| format!("{unasked} times a node sent what nobody had asked for")));
    let redirected = client::redirected();
    findings
        .other
        .extend((redirected > 0).then(|| format!("{redirected} times a plain client was redirected")));
    let unparked = client::unparked();
    findings.other.extend(
        (unparked > 0).then(|| format!("{unparked} times EXEC got CLUSTERDOWN without waiting for a leader")),
    );
    findings
}

/// The kinds asked for; those that are not possible here are named and left out.
fn kinds(flags: &Flags) -> Vec<Kind> {
    let all: Vec<Kind> = KINDS.iter().map(|(_, kind)| *kind).collect();
    let asked = if flags.faults.is_empty() { &all } else { &flags.faults };
    let keeps = flags.durability.as_deref() != Some("memory");
    let mut possible = asked.clone();
    let skip = |kinds: Vec<Kind>, why: &str| {
        if !kinds.is_empty() {
            let names: Vec<&str> = kinds.into_iter().map(Kind::name).collect();
            println!("skipped, as {why}: {}", names.join(", "));
        }
    };
    if flags.caches == 0 {
        let cuts = possible.extract_if(.., |kind| kind.hits_caches()).collect();
        skip(cuts, "there are no near caches");
    }
    if flags.shards.is_some() {
        let needs_others = |kind: &mut Kind| {
            *kind == Kind::Shards || *kind == Kind::Reshard && flags.shards < Some(flags.nodes as u16)
        };
        skip(possible.extract_if(.., needs_others).collect(), "they need a shard for each node");
    }
    if !flags.namespaces {
        let cuts = possible.extract_if(.., |kind| kind.needs_network()).collect();
        skip(cuts, "the nodes have no network of their own");
    }
    if !flags.disks {
        let broken = possible.extract_if(.., |kind| kind.needs_own_disks()).collect();
        skip(broken, "the nodes have no disks of their own");
    }
    if flags.durability.as_deref() != Some("quorum-fsync") {
        let outages = possible.extract_if(.., |kind| *kind == Kind::PowerAll).collect();
        skip(outages, "only with --durability quorum-fsync does anything outlast that");
    }
    if slotcast_testkit::faketime::library().is_none() {
        let jumps = possible.extract_if(.., |kind| kind.sets_a_clock()).collect();
        skip(jumps, "libfaketime is not installed (Debian: faketime)");
    }
    if !Detour::is_possible() {
        let delays = possible.extract_if(.., |kind| kind.delays()).collect();
        skip(delays, "/dev/net/tun cannot be opened");
    }
    if std::process::Command::new("prlimit").arg("--version").output().is_err() {
        let shortages = possible.extract_if(.., |kind| *kind == Kind::NoFiles).collect();
        skip(shortages, "prlimit is not installed (Debian: util-linux)");
    }
    if flags.faults.is_empty() {
        let special = possible.extract_if(.., |kind| kind.must_be_asked_for()).collect();
        skip(special, "they must be asked for");
    }
    if !keeps {
        let losses = possible.extract_if(.., |kind| kind.needs_keeping()).collect();
        skip(losses, "the nodes keep their keys in memory only");
    }
    possible
}

/// A cluster that does not run yet; its nodes get `words` besides what the flags imply.
async fn cluster(
    flags: &Flags,
    nodes: usize,
    mut words: Vec<String>,
    faketime: Option<PathBuf>,
) -> Result<Cluster, String> {
    make_folder(&flags.dir)?;
    words.extend(["--cluster-enabled", "yes", "--protected-mode", "no"].map(str::to_owned));
    if let Some(durability) = &flags.durability {
        words.extend(["--durability".to_owned(), durability.clone()]);
    }
    if let Some(shards) = flags.shards {
        words.extend(["--cluster-shards".to_owned(), shards.to_string()]);
    }
    if let Some(policy) = &flags.full {
        let limit = full::MAXMEMORY.to_string();
        words.extend(["--maxmemory", &limit, "--maxmemory-policy", policy].map(str::to_owned));
    }
    let launch = Launch { server: flags.server.clone(), flags: words, faketime };
    Cluster::new(nodes, flags.port, &flags.dir, launch, flags.namespaces, flags.disks).await
}

fn make_folder(folder: &Path) -> Result<(), String> {
    if std::fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(format!("{} is not empty: give an empty folder with --dir", folder.display()));
    }
    std::fs::create_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))
}

fn print_summary(records: &Records, bank: &Bank, findings: &Findings) {
    records.look(|seen| {
        println!(
            "{} operations, {} refused, {} of unknown outcome; {} keys' histories checked, {} keys written once",
            seen.calls,
            seen.refused,
            seen.unknown,
            seen.histories.len(),
            seen.kept.len()
        );
        for (error, count) in &seen.errors {
            println!("  {count} x {error}");
        }
    });
    println!("{}; violations: {}", bank.summary(), findings.torn.len());
    println!(
        "acknowledged writes lost: {}; linearizability violations: {} keys; undecided: {}",
        findings.lost.len(),
        findings.broken.len(),
        findings.undecided.len()
    );
}
