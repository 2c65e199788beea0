//! A node's directory is put back from a copy, at the worst moment: it alone could tell a node that has missed writes of them.
//!
//! The copy is from before a restart that the others have had time to write down. One that no witness knows to be old may lose
//! writes, and nobody has promised otherwise.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::invariants::health::recover;
use crate::node::{NODES, address};
use crate::world::World;

/// Peers have a node's new start on their disks within this (ms).
const WITNESSED: u64 = 2_500;
/// How long one node misses what is written (ms).
const BEHIND: std::ops::Range<u64> = 300..1_500;
/// How long the only node that has all writes is cut off (ms): at times long enough for the others to elect.
const ALONE: std::ops::Range<u64> = 500..2_500;

/// Lets it happen while clients are at work; what came of it in words. `None`: the nodes do not find together.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let mut rng = SmallRng::seed_from_u64(seed ^ 0xbac4);
    let node = rng.random_range(0..NODES);
    let (behind, complete) = ((node + 1) % NODES, (node + 2) % NODES);
    let copy = world.copy_disk(node);
    world.kill(node, false);
    world.start(node);
    recover(world, seed)?;
    world.step_until(WITNESSED, |_| false);

    world.network.isolate(address(behind));
    world.step_until(rng.random_range(BEHIND), |_| false);
    world.put_back(node, &copy);
    world.network.mend_all();
    world.network.isolate(address(complete));
    world.start(node);
    world.step_until(rng.random_range(ALONE), |_| false);
    world.network.mend_all();
    Some(format!("together {} ms after a directory was put back", recover(world, seed)?))
}
