//! CLUSTER SKIPENTRY: has all replicas of a shard leave out an entry of its log that panics when it is applied.

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_topology::change::Change;
use slotcast_topology::skips::Skip;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::cluster::lookup::view;
use crate::context::Context;
use crate::verdict::Verdict;

/// SKIPENTRY shard index checksum, as the log of a node that has stopped there names them.
pub fn skip_entry(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let view = view(context)?;
    if view.topology.version < version::ENTRY_SKIPS {
        return Err(CommandError::too_new("cluster|skipentry"));
    }
    let skip = Skip {
        shard: GroupId(number(args.at(2))?),
        index: number(args.at(3))?,
        checksum: number(args.at(4))?,
    };
    if !view.topology.shards.contains_key(&skip.shard) {
        return Err(CommandError::text("ERR No such shard"));
    }
    Ok(Verdict::ChangeTopology(Box::new(Change::Skip(skip))))
}

fn number<N: TryFrom<i64>>(word: &[u8]) -> Result<N, CommandError> {
    let number = parse_i64(word).and_then(|number| number.try_into().ok());
    number.ok_or(CommandError::text("ERR value is not an integer or out of range"))
}
