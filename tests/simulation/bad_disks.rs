//! Disks are slow, hung or full while clients work and nothing else is wrong, so that [`unserved`] time can be judged.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_base::id::GroupId;
use slotcast_raft::wal::speed::Speed;

use crate::invariants::health::recover;
use crate::invariants::unserved::{self, Probes};
use crate::setting::{DiskFault, Victims};
use crate::world::World;

/// How long the disks are bad (ms): longer than any bound.
const LASTS: std::ops::Range<u64> = 3_000..7_000;
/// What a slow disk's write takes (ms).
const SLOW_WRITE: std::ops::Range<u64> = 20..1_000;
/// What its sync takes (ms).
const SLOW_SYNC: std::ops::Range<u64> = 200..2_000;

/// Draws the speed of a slow disk.
pub fn slow_speed(rng: &mut SmallRng) -> Speed {
    Speed {
        write: Duration::from_millis(rng.random_range(SLOW_WRITE)),
        sync: Duration::from_millis(rng.random_range(SLOW_SYNC)),
    }
}

/// Lets it happen; what came of it in words. `None`: an invariant is violated.
pub fn tell(world: &mut World, seed: u64, fault: DiskFault, victims: Victims) -> Option<String> {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0xd15c);
    let nodes = match victims {
        Victims::All => Vec::from_iter(0..world.layout.nodes()),
        _ => vec![member(world, victims == Victims::Leader)],
    };
    let probes = Probes::start(world, seed);
    for &node in &nodes {
        match fault {
            DiskFault::Slow => world.set_disk_speed(node, Some(slow_speed(&mut rng))),
            DiskFault::Hung => world.set_disk_speed(node, Some(Speed::HUNG)),
            DiskFault::Full => world.fill_disk(node, Some(0)),
        }
    }
    let lasts = rng.random_range(LASTS);
    let writable_since = if victims == Victims::All { world.now + lasts } else { world.now };
    let during = probes.watch(world, lasts, writable_since)?;
    for node in nodes {
        world.set_disk_speed(node, None);
        world.fill_disk(node, None);
    }
    let after = probes.watch(world, unserved::bound(world) + 1, writable_since)?;
    drop(probes);
    recover(world, seed)?;
    Some(format!("{fault:?} disk of {victims:?}, unserved for {} ms", during.max(after)))
}

/// The node that leads the first shard, or one that follows there.
fn member(world: &World, leads: bool) -> usize {
    let shard = GroupId(1);
    let found = world.nodes().iter().flatten().position(|node| {
        let view = node.cluster.view().load_full();
        let placed = &view.topology.shards[&shard];
        placed.copies.contains_key(&view.me) && (placed.home == view.me) == leads
    });
    found.expect("a healthy cluster, whose shards are led at home")
}
