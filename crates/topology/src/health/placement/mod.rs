//! Findings about where the replicas are: zones that a group depends on, replicas that wait for room, and crowded nodes.
//!
//! What the planner is going to mend is `degraded`, so waiting for `good` is enough. What it cannot mend is a remark: the remedy
//! often takes a rolling restart, which waits for `good`.

pub mod crowding;

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, MemberId, NodeId};

use crate::Topology;
use crate::capacity::{Limit, Sizes, Wait};
use crate::health::report::{Known, import_of};
use crate::health::{Case, State};
use crate::memory_settings::{MemorySettings, inherit};
use crate::planning::Forecast;

/// Changes that a health check looks ahead. Replicas move in the first few; later ones add or end one shard each.
const FORECAST_STEPS: usize = 16;
/// With fewer voters a group survives no loss at all, which is another finding.
const FEWEST_VOTERS: usize = 3;

/// What the planner needs of the nodes' reports.
pub fn sizes(topology: &Topology, nodes: &BTreeMap<NodeId, Known>) -> Sizes {
    let mut sizes = Sizes {
        unknown_nodes: topology.nodes.keys().copied().collect(),
        unknown_shards: topology.shards.keys().copied().collect(),
        is_importing: import_of(nodes).is_some(),
        ..Sizes::default()
    };
    let reports = nodes.iter().filter_map(|(id, known)| match known {
        Known::Says(report, _) => Some((id, report)),
        _ => None,
    });
    // Leaders evict for their followers, and any node may come to lead.
    let evicts = reports.clone().all(|(_, report)| report.evicts);
    let settings = reports.clone().filter_map(|(_, report)| report.settings.as_ref());
    let memories: Vec<&MemorySettings> = settings.map(|settings| &settings.memory).collect();
    sizes.spares_keys = memories.iter().any(|memory| !memory.running.policy.starts_with("allkeys-"));
    for (id, report) in reports {
        sizes.unknown_nodes.remove(id);
        sizes.unknown_shards.retain(|shard| !report.led.contains_key(shard));
        // A starting node is about to take over what CONFIG SET has changed on the others.
        let bytes = match report.settings.as_ref().map(|settings| &settings.memory) {
            Some(own) if !own.is_settled && own.running.bytes == own.configured.bytes => {
                inherit(&own.configured, &memories, topology.nodes.len()).bytes
            }
            _ => report.maxmemory,
        };
        let bytes = if sizes.is_importing { bytes.max(report.import_limit) } else { bytes };
        if (1..u64::MAX).contains(&bytes) {
            sizes.limits.insert(*id, Limit { bytes, evicts });
        }
        for (shard, bytes) in &report.replica_bytes {
            sizes.shards.insert(*shard, sizes.of(*shard).max(*bytes));
        }
        for (shard, bytes) in &report.numbered_bytes {
            let most = sizes.immovable.entry(*shard).or_default();
            *most = (*bytes).max(*most);
        }
    }
    sizes
}

impl Case<'_> {
    pub(super) fn placement(&self) -> Vec<(State, String)> {
        let topology = &self.view.topology;
        let sizes = sizes(topology, self.nodes);
        if sizes.limits.is_empty() && !topology.has_zones() {
            return Vec::new();
        }
        let silent = topology.nodes.keys().copied().filter(|id| !self.lives(*id)).collect();
        let mut forecast = Forecast::new(topology, &sizes);
        let is_final = (0..FORECAST_STEPS).any(|_| forecast.step(&silent).is_none());
        let mut found = self.critical_zones(&forecast.topology, &silent);
        found.extend(forecast.waits.iter().map(|(wait, shards)| waiting(*wait, shards, &forecast)));
        found.extend(self.too_small(&forecast).filter(|_| is_final).map(|sentence| (State::Good, sentence)));
        found.extend(self.crowding(&sizes).map(|sentence| (State::Good, sentence)));
        found
    }

    fn critical_zones(&self, future: &Topology, silent: &BTreeSet<NodeId>) -> Vec<(State, String)> {
        let topology = &self.view.topology;
        let mut lasting = planned_voters(future, silent);
        lasting.retain(|_, voters| !future.critical_zones(voters.iter().copied()).is_empty());
        // A replica that has been moved in the topology votes until its group has changed too.
        let standings = self.reports().flat_map(|(_, report)| &report.standing);
        let actual = standings.flat_map(|standing| &standing.voters);
        let actual = actual.map(|(group, voters)| (*group, nodes_of(topology, *group, voters)));
        let all = planned_voters(topology, silent).into_iter().chain(actual);
        let mut critical: BTreeMap<(bool, &str), BTreeSet<GroupId>> = BTreeMap::new();
        for (group, voters) in all.filter(|(_, voters)| voters.len() >= FEWEST_VOTERS) {
            let ends = group != GroupId::META && !future.shards.contains_key(&group);
            let lasts = if ends { !lasting.is_empty() } else { lasting.contains_key(&group) };
            for zone in topology.critical_zones(voters) {
                critical.entry((lasts, zone)).or_default().insert(group);
            }
        }
        let found = critical.into_iter().map(|((lasts, zone), groups)| {
            let (state, advice) = match lasts {
                false => (State::Degraded, "Votes are moving to other zones. Wait for them"),
                true => (
                    State::Good,
                    "To survive it takes an odd number of replicas, and running nodes with room in three zones",
                ),
            };
            (state, format!("The loss of zone {zone} would stop {}. {advice}.", listed(&groups)))
        });
        found.collect()
    }

    /// Nodes that would get replicas, if any fitted.
    fn too_small(&self, Forecast { topology, sizes, .. }: &Forecast) -> Option<String> {
        let smallest = topology.shards.keys().map(|shard| sizes.of(*shard)).min()?;
        let is_too_small = |id: &NodeId| {
            sizes.limits.get(id).is_some_and(|limit| limit.bytes < smallest)
                && topology.shards.values().all(|shard| shard.member_on(*id).is_none())
        };
        let nodes: Vec<NodeId> = topology.staying().filter(is_too_small).collect();
        let (names, size) = (self.names(&nodes), smallest.div_ceil(1 << 20));
        (!nodes.is_empty()).then(|| {
            format!("No shard fits into {names}: the smallest takes {size} MB. Raise maxmemory there.")
        })
    }
}

/// The nodes that are to vote in each group, the metadata group too.
fn planned_voters(topology: &Topology, silent: &BTreeSet<NodeId>) -> BTreeMap<GroupId, Vec<NodeId>> {
    let shards = topology.shards.iter().map(|(group, shard)| (*group, shard.voting().collect()));
    shards
        .chain([(GroupId::META, nodes_of(topology, GroupId::META, &topology.meta_voters(silent)))])
        .collect()
}

fn nodes_of(topology: &Topology, group: GroupId, members: &BTreeSet<MemberId>) -> Vec<NodeId> {
    let of_shard = topology.shards.get(&group).into_iter().flat_map(|shard| [&shard.copies, &shard.leaving]);
    let all = of_shard.chain((group == GroupId::META).then_some(&topology.meta)).flatten();
    all.filter(|(_, member)| members.contains(member)).map(|(id, _)| *id).collect()
}

fn waiting(
    wait: Wait,
    shards: &BTreeSet<GroupId>,
    Forecast { topology, sizes, .. }: &Forecast,
) -> (State, String) {
    let is_cache = sizes.limits.values().any(|limit| limit.evicts);
    let (what, remedy) = match wait {
        Wait::Takeover if is_cache => (
            "Taking over a silent node's replicas",
            "Start or replace that node, or remove it with CLUSTER FORGET, for which the others evict keys",
        ),
        Wait::Takeover => {
            ("Taking over a silent node's replicas", "Start or replace that node, or raise maxmemory")
        }
        Wait::Replica => ("Placing new replicas", "Raise maxmemory, remove keys or add a node"),
        Wait::ReplicaInZone => (
            "Placing new replicas",
            "In another zone they would survive less. Raise maxmemory, remove keys or add a node in the fullest zone",
        ),
        Wait::Zone => {
            ("Spreading the replicas", "Raise maxmemory, remove keys or add a node in the smallest zone")
        }
        Wait::Slots => ("Moving slots", "Raise maxmemory or remove keys"),
    };
    let largest = shards.iter().map(|shard| sizes.of(*shard)).max().unwrap_or(0).div_ceil(1 << 20);
    let mut sentence =
        format!("{what} of {} (up to {largest} MB a shard) waits for room. {remedy}.", listed(shards));
    if is_cache && wait != Wait::Takeover {
        sentence.push_str(" Or lower maxmemory for a while, which evicts keys, and raise it again.");
    }
    // It was configured to survive the loss of a node, and does not.
    let wanted = topology.shape.map_or(0, |shape| shape.copies).min(topology.at_home().count());
    let mut waiting = shards.iter().filter_map(|shard| topology.shards.get(shard));
    let is_fragile = wanted >= FEWEST_VOTERS && waiting.any(|shard| shard.voting().count() < FEWEST_VOTERS);
    (if is_fragile { State::Degraded } else { State::Good }, sentence)
}

fn listed(groups: &BTreeSet<GroupId>) -> String {
    let shards = groups.iter().filter(|group| **group != GroupId::META).map(|group| group.0.to_string());
    let shards = match &shards.collect::<Vec<_>>()[..] {
        [] => None,
        [only] => Some(format!("shard {only}")),
        several => Some(format!("shards {}", several.join(", "))),
    };
    let meta = groups.contains(&GroupId::META).then(|| "the metadata group".to_owned());
    Vec::from_iter(meta.into_iter().chain(shards)).join(" and ")
}
