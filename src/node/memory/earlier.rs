//! Nodes of an earlier release, where the same keys may take more or less memory than here.
//!
//! Such a node takes all replicas of a shard to be of one size, so this node converts in both directions: it scales its own sizes to
//! tell how full that node is, and it sends that node reports in that node's measure.

use std::collections::BTreeMap;
use std::time::Duration;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version::understood;
use slotcast_shard::Shard;
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::node::memory::ratio::{Ratio, Sizes};
use crate::node::memory::reports::Heard;
use crate::server::memory::budget::{Measure, Replicas, Report};

/// A follower here that is further behind its leader does not tell how large the shard is.
const MAX_STALENESS: Duration = Duration::from_millis(500);
/// A converted limit is rounded to so many steps. With every lower limit, its receiver lets writes pass the hard limit for a while.
const LIMIT_STEPS: f64 = 256.0;

/// What is known of the replicas that earlier nodes and this one both have. Empty in a cluster of one version.
#[derive(Default)]
pub struct EarlierNodes(BTreeMap<(NodeId, GroupId), Pair>);

#[derive(Default)]
struct Pair {
    ratio: Ratio,
    /// Whether the replica here is up to date.
    is_current: bool,
}

impl EarlierNodes {
    /// Compares the last reports with the replicas here.
    pub fn observe<'a>(
        &mut self,
        heard: impl Iterator<Item = &'a Heard>,
        replicas: Replicas<'_>,
        view: &View,
        now: Instant,
    ) {
        let mut before = std::mem::take(&mut self.0);
        for Heard { node, report, .. } in heard.filter(|heard| is_earlier(heard.node, view)) {
            for (id, replica) in report.shards.iter().filter(|(id, _)| replicas.shards.contains_key(id)) {
                let mut pair = before.remove(&(*node, *id)).unwrap_or_default();
                let leads = view.serves(*id);
                let current = replicas.sizes(*id).filter(|shard| leads || is_fresh(shard, now));
                pair.is_current = current.is_some();
                if let Some(shard) = current {
                    let own = replicas.counted(shard, Some(report));
                    pair.ratio.observe(Sizes { own, reported: replica.bytes, leads }, now);
                } else {
                    pair.ratio.interrupt();
                }
                self.0.insert((*node, *id), pair);
            }
        }
        // A node whose report is forgotten may return with keys that have gone here since, which only its ratio can tell.
        before.retain(|(node, id), _| {
            let has_copy = view.topology.shards.get(id).is_some_and(|shard| shard.copies.contains_key(node));
            has_copy && is_earlier(*node, view) && replicas.shards.contains_key(id)
        });
        self.0.append(&mut before);
    }

    /// How a node's replica is measured.
    pub fn measure(&self, node: NodeId, shard: GroupId) -> Measure {
        match self.0.get(&(node, shard)) {
            None => Measure::Same,
            Some(pair) if pair.is_current => Measure::Scaled(pair.ratio.get()),
            Some(_) => Measure::Reported,
        }
    }

    /// This node's report as another one has to get it; `None`: as it is.
    pub fn report_for(&self, node: NodeId, report: &Report) -> Option<Report> {
        let ratio = |shard: &GroupId| Some((*shard, self.0.get(&(node, *shard))?.ratio.get()));
        let ratios = BTreeMap::from_iter(report.shards.keys().filter_map(ratio));
        (!ratios.is_empty()).then(|| converted(report, &ratios))
    }
}

fn is_earlier(node: NodeId, view: &View) -> bool {
    view.topology.nodes.get(&node).is_some_and(|node| node.version < understood())
}

fn is_fresh(shard: &Shard, now: Instant) -> bool {
    shard.proposer().is_some_and(|proposer| proposer.group().is_within(MAX_STALENESS, now))
}

/// A report in the measure of a node that needs so many bytes for each one here.
///
/// The limit is only ever lowered. A limit that is too low for a node that needs less costs no key which the cluster could hold
/// before that node was upgraded.
fn converted(report: &Report, ratios: &BTreeMap<GroupId, f64>) -> Report {
    let mut converted = report.clone();
    for (id, replica) in &mut converted.shards {
        // The receiver would add as a surplus what the limit allows for already.
        replica.sizes = Default::default();
        let ratio = ratios.get(id).copied().unwrap_or(1.0);
        let groups = replica.coldness.iter_mut().flat_map(|coldness| &mut coldness.groups);
        for bytes in groups.map(|(_, bytes)| bytes).chain([&mut replica.bytes]) {
            *bytes = (*bytes as f64 * ratio) as u64;
        }
    }
    let part = (converted.bytes() as f64 / report.bytes().max(1) as f64 * LIMIT_STEPS).round() / LIMIT_STEPS;
    if part > 0.0 && part < 1.0 {
        converted.limit = (report.limit as f64 * part).ceil() as u64;
    }
    converted
}

#[cfg(test)]
mod tests {
    use slotcast_keyspace::reclaim::eviction::{Coldness, First};

    use super::*;
    use crate::server::memory::budget::Replica;

    fn report(limit: u64, sizes: [u64; 2]) -> Report {
        let replica = |bytes| {
            let coldness = Coldness { first: First::Random, groups: vec![(7, bytes)] };
            Replica { bytes, share: 0.5, coldness: Some(coldness), ..Replica::default() }
        };
        let shards = [GroupId(1), GroupId(2)].into_iter().zip(sizes.map(replica));
        Report { limit, shards: shards.collect(), ..Report::default() }
    }

    #[test]
    fn an_earlier_node_is_told_sizes_in_its_measure_and_the_limit_at_which_this_one_is_full() {
        let told = |limit, sizes, ratio| converted(&report(limit, sizes), &[(GroupId(1), ratio)].into());
        assert_eq!(told(8000, [400, 400], 12.0), report(8000, [4800, 400]));
        assert_eq!(told(8000, [400, 400], 0.75), report(7000, [300, 400]));
        assert_eq!(told(8000, [4000, 4000], 0.999), report(8000, [3996, 4000]));
        assert_eq!(told(8000, [0, 0], 0.75), report(8000, [0, 0]));
        assert_eq!([0, 1].map(|limit| told(limit, [400, 400], 0.75).limit), [0, 1]);
    }
}
