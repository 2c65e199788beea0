//! Whether `CLUSTER SKIPENTRY` may go ahead. If one replica left out what another has applied, they would differ for good.

use std::collections::BTreeMap;

use slotcast_base::id::NodeId;
use slotcast_command::error::CommandError;
use slotcast_topology::Topology;
use slotcast_topology::health::report::{Known, Position, Report};
use slotcast_topology::skips::Skip;

/// By what the nodes say of themselves.
pub fn check(skip: Skip, topology: &Topology, nodes: &BTreeMap<NodeId, Known>) -> Result<(), CommandError> {
    if topology.skips.contains(&skip) {
        return Ok(());
    }
    let Some(shard) = topology.shards.get(&skip.shard) else { return Ok(()) };
    let mut replicas = Vec::new();
    for node in shard.copies.keys().chain(shard.leaving.keys()) {
        let position = match nodes.get(node) {
            Some(Known::Silent(_)) | None => None,
            Some(Known::Says(Report { standing: Some(standing), .. }, _)) => {
                standing.positions.get(&skip.shard).copied()
            }
            Some(_) => {
                return Err(CommandError::text(
                    "ERR A node does not say where its replica stands, try again",
                ));
            }
        };
        replicas.push((position, !shard.following.contains(node)));
    }
    judge(skip, &replicas).map_err(CommandError::text)
}

/// `replicas`: where each stands, unless it is away, and whether it votes. A minority may be away, or one dead node would keep the
/// shard down.
fn judge(skip: Skip, replicas: &[(Option<Position>, bool)]) -> Result<(), &'static str> {
    let positions = || replicas.iter().filter_map(|(position, _)| *position);
    let is_past = |position| match position {
        Position::Reached(index) => index >= skip.index,
        Position::Panicked(index, _) => index > skip.index,
    };
    let voters = || replicas.iter().filter(|(_, votes)| *votes);
    let stopped = voters().filter(|(position, _)| matches!(position, Some(Position::Panicked(..))));
    if !positions().any(|position| position == Position::Panicked(skip.index, skip.checksum)) {
        Err("ERR No replica has stopped at that entry")
    } else if positions().any(is_past) {
        Err("ERR A replica has applied that entry, or is about to")
    } else if stopped.count() * 2 < voters().count() {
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
        let skip = Skip { shard: GroupId(1), index: 8, checksum: 7 };
        // Beyond the third they do not vote.
        let judged = |replicas: &[_]| {
            judge(skip, &Vec::from_iter(replicas.iter().zip(1..).map(|(at, nth)| (*at, nth <= 3))))
        };
        let [there, mistyped, later] =
            [(8, 7), (8, 6), (9, 7)].map(|(i, sum)| Some(Position::Panicked(i, sum)));
        let [behind, past] = [7, 8].map(|index| Some(Position::Reached(index)));
        for third in [there, behind, None] {
            assert_eq!(judged(&[there, there, third]), Ok(()));
        }
        assert_eq!(judged(&[there, behind]), Ok(()), "one of two is no majority");
        assert!(judged(&[there, None, None, there]).is_err());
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
