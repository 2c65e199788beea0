//! Whether the replicas that are left of a shard can elect a leader. Health and `CLUSTER RECOVER` both ask this.
//!
//! The topology only says who is to vote. While a replica moves or is added, the group's own log names other voters, and those count.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};

use crate::Shard;
use crate::health::report::{Electorate, Known};

/// A set of voters of which no majority is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// How many are left.
    pub left: usize,
    /// How many it has.
    pub voters: usize,
}

/// `None`: the replicas on the nodes that `has_log` accepts are enough.
pub fn shortfall(
    (id, shard): (GroupId, &Shard),
    nodes: &BTreeMap<NodeId, Known>,
    has_log: impl Fn(NodeId) -> bool,
) -> Option<Shortfall> {
    let holders = shard.copies.keys().chain(shard.leaving.keys()).copied();
    let left = Vec::from_iter(holders.filter(|node| has_log(*node)));
    let members = BTreeSet::from_iter(left.iter().filter_map(|node| shard.member_on(*node)));
    // One that does not say may have the newest log. Then any replica that is to vote, or is to go, is taken for a voter.
    let said: Option<Vec<&Electorate>> = left.iter().map(|node| electorate(nodes.get(node)?, id)).collect();
    let newest = said.into_iter().flatten().max_by_key(|electorate| electorate.last);
    let presumed = shard.voting().map(|node| shard.copies[&node]).chain(shard.leaving.values().copied());
    let presumed = vec![presumed.collect()];
    let sets = newest.map_or(&presumed, |electorate| &electorate.voters).iter();
    sets.map(|voters| Shortfall { left: voters.intersection(&members).count(), voters: voters.len() })
        .find(|set| set.left <= set.voters / 2)
}

fn electorate(node: &Known, shard: GroupId) -> Option<&Electorate> {
    match node {
        Known::Says(report, _) => report.standing.as_ref()?.electorates.get(&shard),
        Known::Reticent | Known::Silent(_) => None,
    }
}
