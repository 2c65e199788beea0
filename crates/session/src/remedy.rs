//! What the standalone port adds to a refusal that is due to the number of shards. Its clients take it for one Redis, so Redis
//! Cluster's words alone tell their users nothing. Those words stay in front: clients recognise errors by them.

use slotcast_command::error::CommandError;
use slotcast_topology::PortKind;

use crate::context::Context;

const NUMBERED: &str = "This needs all keys in one shard: use a numbered database (SELECT 1, or /1 at the end of the URL), \
    or merge the shards with CLUSTER ARRANGE SHARDS 1";
/// Until an upgrade has brought numbered databases to several shards.
const MERGE: &str = "This needs a cluster of one shard: CLUSTER ARRANGE SHARDS 1 merges the shards and keeps the keys. \
    Once all nodes are upgraded, a numbered database (SELECT 1) does as well";
const MERGING: &str = "CLUSTER ARRANGE SHARDS 1 is still merging the shards: try again when CLUSTER ARRANGE lists no more steps";

/// `error` refuses something that works with one shard. At other ports it stays as it is.
pub fn with_remedy(error: CommandError, context: &Context, port: PortKind) -> CommandError {
    let Some(view) = context.view().filter(|view| port.standalone && !view.topology.shards.is_empty()) else {
        return error;
    };
    // The merge may have ended since the request was refused. Then too the advice is to try again.
    let is_merging = view.topology.shape.is_some_and(|shape| shape.shards == 1);
    if !is_merging && view.topology.undivided().is_some() {
        return error;
    }
    let remedy = match view.topology.separates_databases() {
        _ if is_merging => MERGING,
        true => NUMBERED,
        false => MERGE,
    };
    let words = error.0.trim_end_matches('.');
    CommandError(format!("{words}. {remedy}").into())
}
