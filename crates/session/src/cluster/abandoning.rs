//! CLUSTER ABANDON: shards that have no replica left [begin anew](slotcast_topology::abandonment), empty.

use std::collections::BTreeSet;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::cluster::lookup::view;
use crate::context::Context;
use crate::verdict::Verdict;

const NEEDS_FORCE: CommandError = CommandError::text(
    "ERR CLUSTER ABANDON gives up all keys of a shard: make sure that the nodes with its replicas are down, and add FORCE",
);

/// ABANDON shard \[shard ...\] FORCE
pub fn abandon(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    if view.topology.version < version::ABANDONED_SHARDS {
        return Err(CommandError::too_new("cluster|abandon"));
    }
    let is_forced = args.at(args.len() - 1).eq_ignore_ascii_case(b"force");
    let mut shards = BTreeSet::new();
    for at in 2..args.len() - usize::from(is_forced) {
        let number = parse_i64(args.at(at)).ok_or(CommandError::NOT_INTEGER)?;
        let shard =
            u32::try_from(number).ok().map(GroupId).filter(|id| view.topology.shards.contains_key(id));
        shards.insert(shard.ok_or_else(|| CommandError(format!("ERR There is no shard {number}").into()))?);
    }
    if shards.is_empty() {
        return Err(CommandError::text("ERR Name the shards to abandon, by their numbers in CLUSTER HEALTH"));
    }
    if !is_forced {
        return Err(NEEDS_FORCE);
    }
    Ok(Verdict::Abandon(shards))
}
