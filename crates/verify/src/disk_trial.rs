//! Makes disks slow, hung or full, and judges how long clients go unserved. The campaign and the matrix share it.

use std::time::{Duration, Instant};

use slotcast_testkit::availability::{Access, Availability};
use slotcast_testkit::bad_disk::BadDisk;
use tokio::task::spawn_blocking;

use crate::node::Node;
use crate::slots;

/// No port leaves a client unserved for longer. Writes are exempt while all disks are bad.
const MAX_UNSERVED: Duration = Duration::from_secs(2);
/// A fault lasts at least this long, so that waiting for its end cannot meet the bound.
pub const MIN_FAULT: Duration = Duration::from_secs(4);
/// Bytes a second that the probes write: far more than a slow disk takes.
const LOAD: usize = 2 << 20;
/// A slow disk's bytes a second.
const SLOW_THROUGHPUT: u64 = 32 << 10;
/// The time of a slow disk's sync.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskFault {
    /// Writes are throttled, and syncs take long.
    Slow,
    /// No call returns.
    Hung,
    /// No block is free, and another tenant takes whatever the node frees.
    Full,
}

impl DiskFault {
    fn inflict(self, disk: &BadDisk) {
        match self {
            DiskFault::Slow => {
                disk.throttle(SLOW_THROUGHPUT);
                disk.delay_syncs(SLOW_SYNC);
            }
            DiskFault::Hung => disk.hang(),
            DiskFault::Full => disk.set_capacity(0),
        }
    }
}

/// Keeps the disk of `victim`, or without one all disks, bad until `meanwhile` is done. An error names the unserved probes.
pub async fn run(
    nodes: &[Node],
    fault: DiskFault,
    victim: Option<usize>,
    meanwhile: impl Future<Output = ()>,
) -> Result<(), String> {
    let victims = victim.map_or(nodes, |victim| &nodes[victim..=victim]);
    let disks: Option<Vec<&BadDisk>> = victims.iter().map(|node| node.bad_disk.as_ref()).collect();
    let disks = disks.ok_or("the nodes were started without a disk that can go bad")?;
    let leads = slots::leads(nodes[0].address).await.ok_or("CLUSTER SLOTS is not answered")?;
    let mut shards = Vec::new();
    // Resharding leaves many ranges; one of each leader is enough.
    for node in nodes {
        shards.extend(
            leads.iter().find(|(_, leader)| *leader == node.announced()).map(|(slots, _)| slots.clone()),
        );
    }
    let ports: Vec<_> = nodes.iter().map(Node::ports).collect();
    let watching = spawn_blocking(move || Availability::watch(&ports, &shards, LOAD));
    let probes = watching.await.map_err(|error| error.to_string())??;

    let begun = Instant::now();
    for disk in &disks {
        fault.inflict(disk);
    }
    meanwhile.await;
    for disk in &disks {
        disk.heal();
    }
    let writable_since = if victim.is_some() { begun } else { Instant::now() };

    let judging = spawn_blocking(move || {
        probes.wait_until_served();
        let reads = probes.check(Access::Reads, begun, MAX_UNSERVED);
        (reads, probes.check(Access::Writes, writable_since, MAX_UNSERVED))
    });
    match judging.await.map_err(|error| error.to_string())? {
        (Ok(reads), Ok(writes)) => {
            let whose = victim.map_or("all nodes".into(), |victim| format!("node {}", victim + 1));
            println!("  {fault:?} disk of {whose}: reads unserved for {reads:.1?}, writes for {writes:.1?}");
            Ok(())
        }
        (Err(reads), Err(writes)) => Err(format!("{reads}\n  and {writes}")),
        (Err(why), _) | (_, Err(why)) => Err(why),
    }
}
