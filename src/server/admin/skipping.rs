//! Whether `CLUSTER SKIPENTRY` may go ahead. If one replica left out what another has applied, they would differ for good.

use std::collections::BTreeMap;

use slotcast_base::id::NodeId;
use slotcast_command::error::CommandError;
use slotcast_topology::Topology;
use slotcast_topology::health::{Known, Position};
use slotcast_topology::skips::Skip;

/// By what the nodes say of themselves.
pub fn check(skip: Skip, topology: &Topology, nodes: &BTreeMap<NodeId, Known>) -> Result<(), CommandError> {
    if topology.skips.contains(&skip) {
        return Ok(());
    }
    let position = |node| match nodes.get(node)? {
        Known::Says(report, _) => report.standing.as_ref()?.positions.get(&skip.shard).copied(),
        Known::Reticent | Known::Silent(_) => None,
    };
    let holders = topology.shards.get(&skip.shard).into_iter().flat_map(|shard| shard.copies.keys());
    judge(skip, &holders.map(position).collect::<Vec<_>>()).map_err(CommandError::text)
}

/// `replicas`: where each stands, if it says so. A minority may be away, or one dead node would keep the shard down.
fn judge(skip: Skip, replicas: &[Option<Position>]) -> Result<(), &'static str> {
    let is_past = |position: &Position| match *position {
        Position::Reached(index) => index >= skip.index,
        Position::Panicked(index, _) => index > skip.index,
    };
    let has_stopped = |position: &&Position| matches!(position, Position::Panicked(..));
    if !replicas.contains(&Some(Position::Panicked(skip.index, skip.checksum))) {
        Err("ERR No replica has stopped at that entry")
    } else if replicas.iter().flatten().any(is_past) {
        Err("ERR A replica has applied that entry, or is about to")
    } else if replicas.iter().flatten().filter(has_stopped).count() * 2 < replicas.len() {
        Err("ERR The other replicas may yet apply that entry: most have not stopped")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;

    use super::*;

    #[test]
    fn an_entry_is_skipped_only_if_no_majority_can_get_past_it_and_nobody_has() {
        let judged = |replicas: &[_]| judge(Skip { shard: GroupId(1), index: 8, checksum: 7 }, replicas);
        let [there, mistyped, later] =
            [(8, 7), (8, 6), (9, 7)].map(|(i, sum)| Some(Position::Panicked(i, sum)));
        let [behind, past] = [7, 8].map(|index| Some(Position::Reached(index)));
        for third in [there, behind, None] {
            assert_eq!(judged(&[there, there, third]), Ok(()));
        }
        assert_eq!(judged(&[there, behind]), Ok(()), "one of two is no majority");
        for (replicas, why) in [
            ([mistyped; 3], "No replica"),
            ([there, there, past], "has applied"),
            ([there, there, later], "has applied"),
            ([there, behind, behind], "may yet"),
            ([there, None, None], "may yet"),
        ] {
            assert!(judged(&replicas).unwrap_err().contains(why), "{replicas:?}");
        }
    }
}
