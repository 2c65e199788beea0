//! The matrix: every workload, by every way in, in every state, through every event, on real processes.
//!
//! A *cell* is one workload with one [`setup::Setup`]. The cells of a setup share one *run*: its nodes start, the workloads
//! work side by side, the event happens, and each workload checks what it was told against what is there. To add a
//! feature, add a row to [`workloads::WORKLOADS`].

mod backup;
mod balancer;
mod events;
mod fleet;
mod gaps;
mod health;
mod import;
mod ledger;
mod link;
mod operator;
mod scene;
mod selection;
mod setup;
mod workloads;

use std::path::Path;
use std::time::{Duration, Instant};

use tokio::task::{JoinSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::application::node;
use crate::matrix::backup::Backup;
use crate::matrix::events::Director;
use crate::matrix::fleet::{Fleet, MAX_NODES, MAXMEMORY, Site};
use crate::matrix::link::{Link, Outcome};
use crate::matrix::scene::{Case, GLANCE, HANG, PREFIX, progress, value};
use crate::matrix::selection::Run;
use crate::matrix::setup::{Event, State, Way};
use crate::network::Network;

/// Without an event, the workloads run for so long.
const UNEVENTFUL: Duration = Duration::from_secs(2);
/// Bytes of a filler's value, and its pause once the nodes are full.
const FILLER: (usize, Duration) = (64 << 10, Duration::from_millis(50));

/// Runs the cells that `names` select; whether none has failed.
pub async fn verify(
    names: &[String],
    server: &Path,
    node_library: &Path,
    folder: &Path,
    port: u16,
    namespaces: bool,
    seed: u64,
) -> Result<bool, String> {
    let mut runs = selection::select(names)?;
    let network = if namespaces { Some(Network::new(MAX_NODES).await?) } else { None };
    let site = Site { server, node_library, port, network: network.as_ref() };
    let (mut passed, mut failed, mut skipped) = (0, 0, 0);
    if let Some(obstacle) = node::obstacle(node_library).await {
        for run in &mut runs {
            for workload in run.workloads.extract_if(.., |workload| workload.needs_node) {
                println!("SKIPPED {}-{}: {obstacle}", run.setup, workload.name);
                skipped += 1;
            }
        }
        runs.retain(|run| !run.workloads.is_empty());
    }
    for (index, run) in runs.iter().enumerate() {
        let (name, cells) = (run.setup.to_string(), run.workloads.len());
        if let Some(obstacle) = events::obstacle(run.setup.event, site.network).await {
            println!("SKIPPED {name}: {obstacle}");
            skipped += cells;
            continue;
        }
        let (began, folder) = (Instant::now(), folder.join(format!("{}-{name}", index + 1)));
        let Verdict { of_nodes, of_cells, peak } = perform(run, &site, &folder, seed).await;
        let clean = of_cells.iter().filter(|findings| findings.is_empty() && of_nodes.is_empty()).count();
        let seconds = began.elapsed().as_secs_f64();
        println!("{name}: {clean} of {cells} cells hold; {seconds:.1} s, peak RSS {} MB", peak >> 20);
        of_nodes.iter().for_each(|finding| println!("  FAILED {name}, {finding}"));
        for (workload, findings) in run.workloads.iter().zip(of_cells) {
            findings.iter().for_each(|finding| println!("  FAILED {name}-{}, {finding}", workload.name));
        }
        if clean == cells {
            let _ = std::fs::remove_dir_all(&folder);
        } else {
            println!("  the nodes' logs are in {}", folder.display());
        }
        (passed, failed) = (passed + clean, failed + cells - clean);
    }
    println!("{passed} passed, {failed} failed, {skipped} skipped");
    Ok(failed == 0)
}

/// What a run has found.
struct Verdict {
    /// These fail all its cells.
    of_nodes: Vec<String>,
    of_cells: Vec<Vec<String>>,
    /// The highest RSS of a node, in bytes.
    peak: usize,
}

async fn perform(run: &Run, site: &Site<'_>, folder: &Path, seed: u64) -> Verdict {
    let fleet = Fleet::new(&run.setup, site, folder, seed);
    let cases: Vec<Case> = run.workloads.iter().map(|_| Case::new(&fleet.scene)).collect();
    if let Err(why) = work(run, &fleet, &cases, site.network).await {
        fleet.case.fail(why);
    }
    fleet.inspect().await;
    if let Some(network) = site.network {
        fleet.case.check("the network", network.heal().await);
    }
    Verdict {
        of_nodes: fleet.case.findings(),
        of_cells: cases.iter().map(Case::findings).collect(),
        peak: fleet.peak.get(),
    }
}

async fn work(run: &Run, fleet: &Fleet, cases: &[Case], network: Option<&Network>) -> Result<(), String> {
    fleet.form().await?;
    for (workload, case) in run.workloads.iter().zip(cases) {
        if let Some(burst) = workload.burst
            && timeout(3 * HANG, burst(case.clone())).await.is_err()
        {
            case.hangs("its burst does not end");
        }
    }
    // Dropping a set ends its tasks.
    let mut background = JoinSet::new();
    let is_cluster = !run.setup.way.is_single();
    if is_cluster {
        background.spawn_local(health::watch(fleet.case.clone()));
    }
    if run.setup.has(State::Full) {
        background.spawn_local(fill(fleet.case.clone()));
        fleet.until_counted("evicted_keys").await?;
    }
    if run.setup.has(State::Gaps) {
        background.spawn_local(gaps::open(fleet.case.clone()));
        fleet.until_counted("active_defrag_hits").await?;
    }
    let start = |(workload, case): (&&workloads::Workload, &Case)| spawn_local((workload.run)(case.clone()));
    let tasks: Vec<_> = run.workloads.iter().zip(cases).map(start).collect();
    progress(cases).await;
    // A follower's writes wait for the quorum, so only these ways are sure to fill early.
    let reaches_leader = matches!(run.setup.way, Way::Cluster | Way::Leader | Way::Sentinel);
    if run.setup.has(State::Early) && reaches_leader && run.workloads.iter().any(|it| it.name == "fills") {
        fleet.until_counted("early_fills").await?;
    }
    if run.setup.event == Event::None {
        sleep(UNEVENTFUL).await;
        progress(cases).await;
    }
    let played = match run.setup.event {
        Event::Backup => Backup::take(run, fleet, cases).await.map(Some),
        Event::Import => import::copy_out(fleet, cases).await.map(|()| None),
        _ => Director { fleet, network, cases }.play().await.map(|()| None),
    };
    *fleet.scene.phase.borrow_mut() = "at the end".into();
    fleet.scene.is_over.set(true);
    let ended = Instant::now();
    for (task, case) in tasks.into_iter().zip(cases) {
        while played.is_ok() && !task.is_finished() && !case.has_hung() {
            if ended.elapsed() > 2 * HANG {
                case.hangs("the workload does not end");
            }
            sleep(GLANCE).await;
        }
        task.abort();
        if task.await.is_err_and(|error| error.is_panic()) {
            case.fail("the workload has panicked");
        }
    }
    background.shutdown().await;
    if let Some(backup) = played? {
        backup.restore(run, fleet, cases).await?;
    }
    if run.setup.event == Event::Import {
        import::move_back(run, fleet, cases).await?;
    }
    if is_cluster { health::lose_a_node(fleet).await } else { Ok(()) }
}

/// Fills the nodes with keys that may be evicted, and keeps them full.
async fn fill(case: Case) {
    let (mut link, (bytes, pause)) = (Link::new(&case), FILLER);
    let mut written = 0;
    for number in (0..).take_while(|_| case.goes_on()) {
        let key = format!("{PREFIX}filler:{number}");
        match link.call(&key, &["SET", &key, &value(number, bytes), "EX", "86400"]).await {
            // With more nodes than replicas, a cluster holds more than one node does.
            Outcome::Done(_) if written < MAXMEMORY * 3 / 2 => written += bytes,
            _ => sleep(pause).await,
        }
    }
}
