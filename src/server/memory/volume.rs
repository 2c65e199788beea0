//! What a node says of a volume that is too small for its keys, or for its `maxmemory`.

use slotcast_config::sizing::VOLUME_FACTOR;
use slotcast_raft::space::budget::DiskBudget;

/// For CLUSTER HEALTH, behind the node's name.
pub const REFUSES_GROWTH: &str = "refuses writes that add data, because its disk or those of its followers lack room. Remove keys or \
                                  other files, or enlarge the volumes.";

/// The warning about a volume that is too small, as a sentence without its subject, the node.
pub fn small_volume(disk: &DiskBudget, maxmemory: u64) -> Option<String> {
    let advised = maxmemory.saturating_mul(VOLUME_FACTOR);
    let volume = disk.volume().filter(|volume| *volume < advised)?;
    Some(format!(
        "has a disk volume of {} MB, which is too small for a maxmemory of {} MB: it writes more snapshots, and may refuse writes \
         before its memory is full. Give it at least {} MB, or lower maxmemory.",
        volume >> 20,
        maxmemory >> 20,
        advised >> 20
    ))
}
