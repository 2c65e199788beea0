//! Faults of a node's surroundings: its machine's clock, its limit of open files, its settings, and its directory.

use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use tokio::process::Command;
use tokio::time::{sleep, timeout};

use crate::campaign::RECOVERY;
use crate::cluster::Cluster;
use crate::load::Load;
use crate::network::Sender;
use crate::node::{CLOCK_NOTICED, Node};

/// In seconds.
pub const HOUR: i64 = 60 * 60;
/// Seconds by which a clock jumps.
const JUMPS: [i64; 4] = [HOUR, -HOUR, 365 * 24 * HOUR, -365 * 24 * HOUR];
/// Values of `cluster-election-timeout` that one node has instead of the default,
const TIMEOUTS: [u32; 3] = [2_000, 1_000, 150];
/// which is this.
const USUAL_TIMEOUT: u32 = 200;
/// A limit of open files that the standard streams use up.
const NO_FILES: &str = "3";
/// After so many bytes a log has needed a new file,
const NEW_FILE: usize = 20 << 20;
/// unless the machine is so slow that writing them takes longer than this.
const LONGEST_SHORTAGE: Duration = Duration::from_secs(8);
/// Within this the other nodes have on their disks that a node has started again.
const WITNESSED: Duration = Duration::from_secs(3);
/// For so long writes are acknowledged that the old copy of a directory lacks.
const WRITING: Duration = Duration::from_millis(1_500);

/// Seconds by which a clock jumps, for a fault's choice.
pub fn jump(choice: u32) -> i64 {
    JUMPS[choice as usize % JUMPS.len()]
}

/// A node's `cluster-election-timeout`, for a fault's choice.
pub fn election_timeout(choice: u32) -> u32 {
    TIMEOUTS[choice as usize % TIMEOUTS.len()]
}

/// A node's clock is wrong for a while; if it `restarts` meanwhile, its new process begins with the wrong time.
pub async fn wrong_clock(
    cluster: &Cluster,
    index: usize,
    ahead: i64,
    restarts: bool,
    lasts: Duration,
) -> Result<(), String> {
    let node = &cluster.nodes[index];
    node.set_clock(ahead)?;
    sleep(CLOCK_NOTICED).await;
    if restarts {
        node.kill().await;
        cluster.restart(index, false)?;
    }
    sleep(lasts).await;
    node.set_clock(0)?;
    // Or the next fault could make it two wrong clocks, which are a majority.
    sleep(CLOCK_NOTICED).await;
    Ok(())
}

/// A running node can open nothing, for so long at least, and its log needs a new file.
pub async fn without_files(cluster: &Cluster, index: usize, lasts: Duration) -> Result<(), String> {
    let (node, mut load) = (&cluster.nodes[index], Load::new(cluster, 0));
    let usual = prlimit(node, &["--nofile", "--raw", "--noheadings", "--output=SOFT"]).await?;
    prlimit(node, &[&format!("--nofile={NO_FILES}:")]).await?;
    let until = Instant::now() + lasts;
    let write = async {
        while Instant::now() < until || load.written() < NEW_FILE {
            load.write().await;
        }
    };
    let _ = timeout(LONGEST_SHORTAGE, write).await;
    prlimit(node, &[&format!("--nofile={usual}:")]).await?;
    load.delete().await;
    Ok(())
}

async fn prlimit(node: &Node, words: &[&str]) -> Result<String, String> {
    let pid = node.pid().filter(|_| node.is_running());
    let pid = pid.ok_or_else(|| format!("node {} has ended by itself", node.number))?;
    let output = Command::new("prlimit").arg(format!("--pid={pid}")).args(words).output().await;
    let output = output.map_err(|error| format!("prlimit cannot be run: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(format!("prlimit failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

/// A node runs with another election timeout, as in the middle of a rolling change of it. Then a leader that has the longer
/// one is out of the others' reach, and must not count on their waiting as long as it would.
pub async fn unequal_timeouts(
    cluster: &Cluster,
    index: usize,
    millis: u32,
    lasts: Duration,
) -> Result<(), String> {
    let node = &cluster.nodes[index];
    let restart_with = async |millis| {
        node.election_timeout.set(millis);
        node.terminate().await?;
        cluster.restart(index, false)
    };
    restart_with(Some(millis)).await?;
    cluster.settled(RECOVERY).await?;
    let patient = if millis > USUAL_TIMEOUT { index } else { (index + 1) % cluster.nodes.len() };
    if let Some(network) = &cluster.network {
        for other in (0..cluster.nodes.len()).filter(|other| *other != patient) {
            network.cut(Sender::Node(other), patient).await?;
            network.cut(Sender::Node(patient), other).await?;
        }
        sleep(lasts).await;
        network.heal().await?;
    } else {
        cluster.nodes[patient].signal(Signal::SIGSTOP);
        sleep(lasts).await;
        cluster.nodes[patient].signal(Signal::SIGCONT);
    }
    restart_with(None).await
}

/// A node's directory is put back from a copy made before an earlier restart, at the worst moment: it has acknowledged writes
/// that its neighbour has missed, and for a while these two are the only ones that run.
pub async fn old_directory(cluster: &Cluster, index: usize, lasts: Duration) -> Result<(), String> {
    let count = cluster.nodes.len();
    let (node, neighbour) = (&cluster.nodes[index], (index + 1) % count);
    let copy = node.dir.with_extension("old");
    node.terminate().await?;
    copy_files(&node.dir, &copy).await?;
    cluster.restart(index, false)?;
    cluster.settled(RECOVERY).await?;
    sleep(WITNESSED).await;
    cluster.nodes[neighbour].terminate().await?;
    sleep(WRITING).await;
    for node in &cluster.nodes {
        node.kill().await;
    }
    node.lose().await?;
    copy_files(&copy, &node.dir).await?;
    tokio::task::spawn_blocking(move || std::fs::remove_dir_all(copy))
        .await
        .map_err(|error| error.to_string())?
        .map_err(|error| error.to_string())?;
    // A later power loss is to take no more than what the node itself has not synced.
    if let Some(disk) = &node.disk {
        disk.trim().await?;
    }
    [neighbour, index].into_iter().try_for_each(|node| cluster.restart(node, false))?;
    sleep(lasts).await;
    (0..count)
        .filter(|other| ![neighbour, index].contains(other))
        .try_for_each(|node| cluster.restart(node, false))
}

/// Copies the contents of one directory to another.
pub async fn copy_files(from: &Path, to: &Path) -> Result<(), String> {
    let status = Command::new("cp").arg("-aT").args([from, to]).status().await;
    let is_copied = status.is_ok_and(|status| status.success());
    is_copied.then_some(()).ok_or_else(|| format!("{} cannot be copied", from.display()))
}
