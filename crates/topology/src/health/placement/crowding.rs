//! Nodes that fill up beside emptier ones, and the slots that would relieve them.
//!
//! The planner divides slots by their number, so a few large hash tags can fill the nodes of one shard. Health advises a move and
//! leaves it to the operator, because the tags' sizes may change as fast as they came.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;

use crate::Topology;
use crate::capacity::Sizes;
use crate::health::Case;
use crate::health::placement::sizes;
use crate::health::report::{Known, SlotBytes};
use crate::migrations::{Ranges, joined};
use crate::planning::next_within;

/// A node is crowded from this part of its `maxmemory` on, ...
const CROWDED: f64 = 0.75;
/// ... if another node with replicas uses so much less of its own.
const GAP: f64 = 0.3;
/// No advice takes a node beyond this part of its `maxmemory`.
const ROOMY: f64 = 0.9;
/// Advice is given only if it frees this part of the crowded node's `maxmemory`.
const WORTHWHILE: f64 = 0.1;

/// The bytes on each node, beside its limit.
#[derive(Clone)]
struct Fills<'a> {
    sizes: &'a Sizes,
    used: BTreeMap<NodeId, u64>,
}

impl<'a> Fills<'a> {
    fn new(topology: &Topology, sizes: &'a Sizes) -> Self {
        let mut used: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (group, shard) in &topology.shards {
            for id in shard.copies.keys() {
                let bytes = used.entry(*id).or_default();
                *bytes = bytes.saturating_add(sizes.of(*group));
            }
        }
        Fills { sizes, used }
    }

    /// The part of its limit that a node would use with so many bytes more; 0 without a limit.
    fn with(&self, id: NodeId, bytes: f64) -> f64 {
        let used = self.used.get(&id).copied().unwrap_or(0) as f64;
        self.sizes.limits.get(&id).map_or(0.0, |limit| (used + bytes) / limit.bytes as f64)
    }

    fn of(&self, id: NodeId) -> f64 {
        self.with(id, 0.0)
    }

    /// How much more even the nodes become if bytes leave some and come to others. The fullest nodes count most.
    fn benefit(&self, from: &BTreeSet<NodeId>, to: &BTreeSet<NodeId>, bytes: u64) -> f64 {
        let change = |id: &NodeId, bytes: f64| self.of(*id).powi(4) - self.with(*id, bytes).powi(4);
        let freed: f64 = from.difference(to).map(|id| change(id, -(bytes as f64))).sum();
        freed + to.difference(from).map(|id| change(id, bytes as f64)).sum::<f64>()
    }

    fn shift(&mut self, from: &BTreeSet<NodeId>, to: &BTreeSet<NodeId>, bytes: u64) {
        for (id, used) in &mut self.used {
            match (from.contains(id), to.contains(id)) {
                (true, false) => *used = used.saturating_sub(bytes),
                (false, true) => *used = used.saturating_add(bytes),
                _ => {}
            }
        }
    }

    /// The fullest node and the emptiest one, if the first is crowded.
    fn extremes(&self) -> Option<(NodeId, NodeId)> {
        let by_fill = |one: &NodeId, other: &NodeId| self.of(*one).total_cmp(&self.of(*other));
        let fullest = self.used.keys().copied().max_by(by_fill)?;
        let emptiest = self.used.keys().copied().min_by(by_fill)?;
        (self.of(fullest) >= CROWDED && self.of(fullest) - self.of(emptiest) >= GAP)
            .then_some((fullest, emptiest))
    }
}

/// The node that should be asked for its [`slot_bytes`](crate::health::report::Report::slot_bytes): the fullest one, if it is crowded
/// and the cluster is at rest.
pub fn crowded_node(topology: &Topology, nodes: &BTreeMap<NodeId, Known>) -> Option<NodeId> {
    let sizes = sizes(topology, nodes);
    let (fullest, _) = Fills::new(topology, &sizes).extremes()?;
    let is_at_rest = topology.migrations.open.is_empty()
        && topology.shards.values().all(|shard| shard.leaving.is_empty())
        && sizes.unknown_nodes.is_empty()
        && !sizes.is_importing
        && next_within(topology, &BTreeSet::new(), &sizes, 0).is_none();
    (is_at_rest && topology.version >= version::SLOT_WEIGHTS).then_some(fullest)
}

impl Case<'_> {
    /// The command that relieves a crowded node of slots of one shard. If more is needed, the next health check says so.
    pub(super) fn crowding(&self, sizes: &Sizes) -> Option<String> {
        let topology = &self.view.topology;
        let (crowded, report) = self.reports().find(|(_, report)| !report.slot_bytes.is_empty())?;
        let before = Fills::new(topology, sizes);
        let (_, emptiest) = before.extremes()?;
        let mut sources =
            Vec::from_iter(topology.shards.iter().filter(|(_, shard)| shard.copies.contains_key(&crowded)));
        sources.sort_by_key(|(group, _)| Reverse(sizes.of(**group)));
        sources.into_iter().find_map(|(source, _)| {
            let leader = self.leader(*source)?;
            let mut after = before.clone();
            let moves = relief(topology, *source, leader, &report.slot_bytes, &mut after);
            (before.of(crowded) - after.of(crowded) >= WORTHWHILE).then(|| {
                format!(
                    "{} uses {:.0}% of its maxmemory, and {} only {:.0}%. To move slots of shard {} to where there is room, which \
                     leaves it at about {:.0}%, send this to {}: {}",
                    self.name(crowded),
                    100.0 * before.of(crowded),
                    self.name(emptiest),
                    100.0 * before.of(emptiest),
                    source.0,
                    100.0 * after.of(crowded),
                    self.name(leader),
                    command(moves),
                )
            })
        })
    }
}

/// Deals the largest parts of a shard out while that makes the nodes more even. The slots for each preferred leader's shard.
fn relief(
    topology: &Topology,
    source: GroupId,
    leader: NodeId,
    parts: &[SlotBytes],
    fills: &mut Fills<'_>,
) -> BTreeMap<NodeId, Ranges> {
    let nodes_of = |group| {
        BTreeSet::from_iter(
            topology.shards.get(group).into_iter().flat_map(|shard| shard.copies.keys().copied()),
        )
    };
    let from = nodes_of(&source);
    // CLUSTER MIGRATESLOTS names a target by its preferred leader, and means that node's first shard.
    let mut targets =
        BTreeMap::from_iter(topology.shards.iter().rev().map(|(group, shard)| (shard.home, group)));
    targets.retain(|home, group| *home != leader && **group != source);
    let targets = Vec::from_iter(targets.into_iter().map(|(home, group)| (home, nodes_of(group))));
    let is_of_source =
        |part: &&SlotBytes| (part.first..=part.last).all(|slot| topology.slots.owner(slot) == Some(source));
    let mut parts = Vec::from_iter(parts.iter().filter(is_of_source));
    parts.sort_by_key(|part| Reverse(part.bytes));
    // The parts are estimates, and the shard's size is known.
    let scale = fills.sizes.of(source) as f64 / parts.iter().map(|part| part.bytes as f64).sum::<f64>();
    let before = fills.clone();
    let mut moves: BTreeMap<NodeId, Ranges> = BTreeMap::new();
    let mut arriving: BTreeMap<NodeId, f64> = BTreeMap::new();
    for part in parts {
        let bytes = part.bytes as f64 * scale;
        // A target's leader takes slots only while they fit, even if it drops them from the source afterwards.
        let has_room = |(home, to): &&(NodeId, BTreeSet<NodeId>)| {
            to.difference(&from).all(|id| fills.with(*id, bytes) <= ROOMY)
                && before.with(*home, bytes + arriving.get(home).unwrap_or(&0.0)) <= 1.0
        };
        let benefits = targets
            .iter()
            .filter(has_room)
            .map(|(home, to)| (fills.benefit(&from, to, bytes as u64), home, to));
        let best = benefits.max_by(|one, other| one.0.total_cmp(&other.0));
        if let Some((_, home, to)) = best.filter(|(benefit, ..)| *benefit > 0.0) {
            fills.shift(&from, to, bytes as u64);
            *arriving.entry(*home).or_default() += bytes;
            moves.entry(*home).or_default().push((part.first, part.last));
        }
    }
    moves
}

fn command(moves: BTreeMap<NodeId, Ranges>) -> String {
    let mut command = "CLUSTER MIGRATESLOTS".to_owned();
    for (home, mut ranges) in moves {
        ranges.sort_unstable();
        let ranges =
            Vec::from_iter(joined(ranges).into_iter().map(|(first, last)| format!("{first} {last}")));
        command += &format!(" SLOTSRANGE {} NODE {home}", ranges.join(" "));
    }
    command
}
