//! What nodes say of themselves when one asks for the cluster's health. Nodes of other releases read it too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId, TransferId};

use crate::copies::Led;
use crate::health::impact::Impacts;
use crate::health::import::{Imports, Progress};
use crate::health::settings::Settings;
use crate::migrations::Ranges;

/// What a node says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// Its machine's clock (Unix milliseconds).
    pub clock: u64,
    /// Which slotcast it runs.
    pub software: String,
    /// Why its disk takes nothing.
    pub disk_trouble: Option<String>,
    /// Bytes free on its disk, and how many it may need soon; none: it keeps nothing there.
    pub disk: Option<(u64, u64)>,
    /// Whether it refuses writes that add data, for lack of room on a disk.
    pub refuses_growth: bool,
    /// Bytes of its fullest copy of a shard, and how many that may take; none: no limit, or keys go when it is reached.
    pub memory: Option<(u64, u64)>,
    /// The shards it leads.
    pub led: BTreeMap<GroupId, Led>,
    /// Since version 5: what only it knows of its part in the cluster.
    pub standing: Option<Standing>,
    /// Since version 6: what it runs with.
    pub settings: Option<Settings>,
    /// Its `durability`.
    pub durability: Option<String>,
    /// Since version 6: its `maxmemory`; 0: it has none.
    pub maxmemory: u64,
    /// Since version 7: the limit that replaces it during an import.
    pub import_limit: u64,
    /// Since version 6: whether its policy lets it evict at least half of its keys.
    pub evicts: bool,
    /// Since version 6: what the keys of each of its replicas take.
    pub replica_bytes: BTreeMap<GroupId, u64>,
    /// Since version 8: how much of that is in numbered databases, where any is.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub numbered_bytes: BTreeMap<GroupId, u64>,
    /// Since version 8, and only if it was asked for them: what the slots of its replicas take, by estimate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub slot_bytes: Vec<SlotBytes>,
    /// Since version 6: how many of their slots the shards that it leads refuse.
    pub refused_slots: BTreeMap<GroupId, usize>,
    /// Since version 8: for each open migration whose target it leads, the slots that the target has adopted so far, and the last
    /// transfer by which it did.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub adopted: BTreeMap<u64, (TransferId, Ranges)>,
    /// Since version 8: the slots of the shards that it leads which transactions have held for seconds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lasting_holds: Vec<LastingHolds>,
    /// Since version 6: the nodes that it does not reach.
    pub unreached: BTreeSet<NodeId>,
    /// Since version 6: the imports into its replicas.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub imports: Imports,
    /// What the troubles and remarks of its standing mean for clients.
    pub impacts: Impacts,
}

/// The holds in one shard that have lasted for seconds, and wait for the same deciding shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastingHolds {
    /// The shard whose slots are held.
    pub shard: GroupId,
    /// The shard that knows their outcomes.
    pub decider: GroupId,
    /// How many slots they have together.
    pub slots: usize,
    /// The age of the oldest.
    pub millis: u64,
}

/// Consecutive slots of one shard, and what their keys take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotBytes {
    /// First slot.
    pub first: u16,
    /// Last slot, included.
    pub last: u16,
    /// Their bytes.
    pub bytes: u64,
}

/// A node's part in its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// Whether it has heard a leader of the metadata group lately.
    pub is_governed: bool,
    /// What is wrong there, in sentences that go on from its name.
    pub troubles: Vec<String>,
    /// The same of what can wait.
    pub remarks: Vec<String>,
    /// How far its replicas have come, those that run and those that have panicked.
    pub positions: BTreeMap<GroupId, Position>,
    /// The voters of the groups that it leads, the metadata group too; none while a change of them is not committed.
    pub voters: BTreeMap<GroupId, BTreeSet<MemberId>>,
    /// Since version 8: its replicas from which a shard cannot go on, because they never had an entry or their files are damaged.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub empty: BTreeSet<GroupId>,
    /// Since version 8: it has no files of any cluster, and waits to be let in.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub belongs_nowhere: bool,
    /// Since version 8: it has restarted, and has yet to open its replicas.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_loading: bool,
    /// Since version 8: who votes, by the logs of its replicas.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub electorates: BTreeMap<GroupId, Electorate>,
}

/// Who votes in a group, by one replica's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Electorate {
    /// Term and index of that log's last entry.
    pub last: (u64, u64),
    /// A leader needs a majority of each set. There are two during a change of voters.
    pub voters: Vec<BTreeSet<MemberId>>,
}

/// Where a replica stands in its shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// It runs, and applies nothing beyond this entry unless a leader says so.
    Reached(u64),
    /// It has stopped at the entry with this index and checksum.
    Panicked(u64, u32),
}

/// What has come of a replica here that differed from another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// No majority of the others agrees, so it goes on.
    Undecided,
    /// It was stopped, to be rebuilt.
    Outvoted,
}

/// What is known of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "one for each node, and most say something")]
pub enum Known {
    /// What it says, and by how many milliseconds its clock is ahead of this node's for certain.
    Says(Report, i64),
    /// It answers, but not this question: it is of the first version, starting or overloaded.
    Reticent,
    /// It has not answered for so long.
    Silent(Duration),
}

/// The cluster's import. Followers may lag, so they speak only for a shard whose leader has not answered.
pub fn import_of(nodes: &BTreeMap<NodeId, Known>) -> Option<Progress> {
    let reports = nodes.values().filter_map(|known| match known {
        Known::Says(report, _) => Some(report),
        _ => None,
    });
    let led: &BTreeSet<_> = &reports.clone().flat_map(|report| report.led.keys()).collect();
    let imports = reports.flat_map(|report| {
        report.imports.iter().filter(move |(shard, _)| report.led.contains_key(shard) || !led.contains(shard))
    });
    Progress::of_all(imports.map(|(_, progress)| progress.clone()))
}
