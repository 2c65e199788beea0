//! A node stays away while much is written. The others must go on writing snapshots and deleting their logs.
//!
//! How fast they do depends on the machine. So the load waits while a log is beyond its bound, and only a log that stays
//! there is a finding.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::statvfs::statvfs;
use slotcast_base::platform;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::load::Load;
use crate::node::Node;

/// An absence takes no longer. Leaders keep their logs for a silent follower for a minute; this outlasts that.
const LONGEST: Duration = Duration::from_secs(75);
/// Megabytes that are written once, so that a snapshot takes a while: so many for each second of the absence,
const COLD_A_SECOND: usize = 4;
/// and at most so many, which leaves room on a node's own disk.
const MAX_COLD: usize = 64;
/// A log that is beyond its bound is back within this.
const SHRINKING: Duration = Duration::from_secs(20);
/// Between two looks at it.
const GLANCE: Duration = Duration::from_millis(100);

/// What docs/reference/durability.md says under "Disk usage": a log takes so many bytes,
const LEAST_LOG: u64 = 64 << 20;
/// or so many times the snapshots,
const GROWTH: u64 = 2;
/// and beyond that so many bytes,
const MOST_SPARE: u64 = 1 << 30;
/// but no more than this part of what is free.
const SPARE_PART: u64 = 4;

/// How long an absence is in a campaign of that length, with so many kinds of faults: twice a kind's share.
pub fn length(campaign: Duration, kinds: usize) -> Duration {
    (campaign * 2 / kinds.max(4) as u32).min(LONGEST)
}

/// Kills a node, writes for so long, and starts it again.
pub async fn stay_away(cluster: &Cluster, index: usize, lasts: Duration) -> Result<(), String> {
    let others = || cluster.nodes.iter().filter(|node| node.number != index + 1);
    let cold = if cluster.evicts { 0 } else { (COLD_A_SECOND * lasts.as_secs() as usize).min(MAX_COLD) };
    let mut load = Load::new(cluster, cold);
    cluster.nodes[index].kill().await;
    let (until, mut longest) = (Instant::now() + lasts, 0);
    while Instant::now() < until {
        load.write().await;
        for node in others() {
            match bounded(node).await {
                Ok(log) => longest = longest.max(log),
                // The clients' last reads tell more with all nodes there.
                Err(why) => return cluster.restart(index, false).and(Err(why)),
            }
        }
    }
    println!("{:11}{} MB written meanwhile; the longest log: {} MB", "", load.written() >> 20, longest >> 20);
    cluster.restart(index, false)?;
    load.delete().await;
    for disk in others().filter_map(|node| node.disk.as_ref()) {
        disk.trim().await?;
    }
    Ok(())
}

/// Waits until a node's log is within its bound; how long it was before.
async fn bounded(node: &Node) -> Result<u64, String> {
    let (until, mut longest) = (Instant::now() + SHRINKING, 0);
    loop {
        let (log, snapshots) = (bytes(&node.dir.join("wal")), bytes(&node.dir.join("snapshots")));
        let disk = statvfs(&node.dir).map_err(|error| format!("{}: {error}", node.dir.display()))?;
        // The node may have asked when its log was short.
        let most = bound(snapshots, platform::free_bytes(&disk) + log);
        longest = longest.max(log);
        if log <= most {
            return Ok(longest);
        }
        if Instant::now() > until {
            let (number, log, snapshots, most) = (node.number, log >> 20, snapshots >> 20, most >> 20);
            return Err(format!(
                "the log of node {number} stays at {log} MB; with {snapshots} MB of snapshots it may take {most} MB"
            ));
        }
        sleep(GLANCE).await;
    }
}

fn bound(snapshots: u64, free: u64) -> u64 {
    LEAST_LOG.max(GROWTH * snapshots) + MOST_SPARE.min(free / SPARE_PART)
}

/// Of the files in a folder; some may go while they are counted.
fn bytes(folder: &Path) -> u64 {
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absence_fits_its_campaign() {
        let seconds = |minutes: u64, kinds| length(Duration::from_secs(minutes * 60), kinds).as_secs();
        assert_eq!([seconds(1, 24), seconds(15, 24), seconds(60, 24), seconds(1, 1)], [5, 75, 75, 30]);
    }
}
