//! `slotcast --salvage`: writes what is intact of a cluster node's log and snapshots to an RDB file.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::time::Clock;
use slotcast_cluster::directory::lock;
use slotcast_keyspace::effect::Nobody;
use slotcast_raft::recovery::salvage::{Salvaged, salvage};
use slotcast_raft::wal::disk::{Directory, Disk};
use slotcast_shard::Shard;
use slotcast_shard::apply::machine::ShardMachine;
use slotcast_wire::slot::SLOTS;

use crate::node::dump::save_slots;

/// What is written, beside the folders that are read.
const FILE: &str = "salvaged.rdb";

/// Reads `wal` and `snapshots` in a folder, and changes no file there. What was found, for the operator.
pub fn run(folder: &Path) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    if !["wal", "snapshots"].iter().any(|name| folder.join(name).is_dir()) {
        let advice = "name a node's dir, or one of the folders in its set-aside";
        return Err(format!("{} has neither wal nor snapshots: {advice}", folder.display()));
    }
    let _no_node_runs = lock(folder).map_err(failed)?;
    let open = |name| Directory::open(&folder.join(name), folder).map_err(failed);
    let (wal, snapshots) = (open("wal")?, Arc::new(open("snapshots")?) as Arc<dyn Disk>);
    let mut shards = BTreeMap::new();
    let (found, damaged) = salvage(&wal, &snapshots, |group| {
        let shard = Arc::new(Shard::new(group, Arc::new(Nobody), Clock::System, 0));
        shards.insert(group, shard.clone());
        Box::new(ShardMachine::new(shard))
    })
    .map_err(failed)?;
    let mut parts = Vec::new();
    // Of a slot that was moving, or whose move is among the damage: the shard that serves it, else the one with most keys.
    for slot in 0..SLOTS as u16 {
        let holders = shards.values().filter(|shard| shard.keyspace.slot_len(slot) > 0);
        let holder =
            holders.max_by_key(|shard| (shard.ownership.serves(slot), shard.keyspace.slot_len(slot)));
        parts.extend(holder.map(|shard| (slot, shard.keyspace.clone())));
    }
    // Further databases never move.
    for database in shards.values().flat_map(|shard| shard.keyspace.databases().skip(1)) {
        parts.extend(
            (0..SLOTS as u16)
                .filter(|slot| database.slot_len(*slot) > 0)
                .map(|slot| (slot, database.clone())),
        );
    }
    let libraries: Vec<_> = shards.values().map(|shard| shard.keyspace.clone()).collect();
    let path = folder.join(FILE);
    let keys = save_slots(&parts, &libraries, &path, Clock::System.machine())?;
    let mut lines: String = found.iter().map(|(group, found)| line(*group, found)).collect();
    for shard in shards.values().filter(|shard| shard.keyspace.import.is_active()) {
        lines += &format!("{}: an import was under way, so its keys are an unfinished copy\n", shard.id);
    }
    Ok(format!("{lines}damaged places in the log: {damaged}\n{keys} keys are in {}\n", path.display()))
}

fn line(group: GroupId, Salvaged { snapshot, missing, stopped }: &Salvaged) -> String {
    let snapshot = snapshot.iter().map(|why| format!("keys of its snapshot are missing: {why}"));
    let missing =
        (*missing > 0).then(|| format!("{missing} entries of its log are missing, each a batch of writes"));
    let stopped = stopped.iter().map(|why| format!("the end of its log is left out: {why}"));
    let all: Vec<String> = snapshot.chain(missing).chain(stopped).collect();
    format!(
        "{group}: {}\n",
        if all.is_empty() { "nothing is known to be missing".into() } else { all.join("; ") }
    )
}
