//! Finds out whether a shard's log has gone back within its lineage, as when a backup's directories are put back under a server
//! that does not notice. Its indexes would then be used again, for other writes.
//!
//! A replica that has not reached the cache's position may merely lag. But the leader has all that was ever committed, so if its
//! reply is from before that position, the history is another one. A leader that is slow to apply looks the same, and costs one
//! needless flush.

use slotcast_wire::position::Position;
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::net::cluster::{Cluster, Kind};

/// Names that are tried to find one in the shard's slots.
const MAX_NAMES: usize = 8 * SLOTS;

/// Whether the leader of the shard with these slots is behind `known`. `prefix`: one that the user may read.
pub async fn has_gone_back(cluster: &Cluster, prefix: &[u8], slots: &[(u16, u16)], known: Position) -> bool {
    let is_there = |key: &Vec<u8>| slots.iter().any(|(first, last)| (*first..=*last).contains(&slot_of(key)));
    let mut names = (0..MAX_NAMES).map(|n| [prefix, format!("position:{n}").as_bytes()].concat());
    let Some(key) = slots.first().and_then(|_| names.find(is_there)) else { return false };
    let answer = cluster.request(slot_of(&key), Kind::Read, &[b"GET", &key]).await;
    let stamp = answer.ok().and_then(|(answer, _)| answer.stamp);
    stamp.is_some_and(|(at, _)| {
        (at.shard, at.lineage) == (known.shard, known.lineage) && at.index < known.index
    })
}
