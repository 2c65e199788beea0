//! The shards that a client may expect at this node although another leads them: see [`slotcast_topology::past`].
//!
//! That is a guess about the client's slot map. It may widen a listing, but never a flush, which is refused instead.

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_command::execute::answer_nowhere;
use slotcast_command::spec::Command;
use slotcast_session::Session;
use slotcast_shard::unit::Resolved;
use slotcast_topology::view::View;
use slotcast_wire::reply::{Proto, Reply};
use tokio::time::Instant;

use crate::server::dispatch::routing::leases::is_fresh;
use crate::server::dispatch::routing::moving::has_all;
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;

/// The answer to a flush that [might miss a shard](may_flush_too_little).
pub const FLUSH_AFTER_HANDOVER: CommandError = CommandError::text(
    "TRYAGAIN Nothing was deleted: a shard of this node has a new master. Retry in 15 seconds with a fresh slot map, or use the standalone port",
);

/// Those that a client may still expect here.
fn led_lately(view: &View, now: Instant) -> impl Iterator<Item = GroupId> {
    let can_forward = view.topology.version >= version::FORWARDING;
    view.topology
        .shards
        .keys()
        .copied()
        .filter(move |shard| can_forward && view.was_master_lately(*shard, now))
}

/// Whether a request is a valid flush whose client may also mean a shard that another node leads by now.
pub fn may_flush_too_little(view: &View, (command, args): Resolved<'_>, now: Instant) -> bool {
    if !matches!(command.name, "flushall" | "flushdb") || led_lately(view, now).next().is_none() {
        return false;
    }
    let mut reply = Vec::new();
    answer_nowhere(command, args, &mut Reply::new(&mut reply, Proto::Resp2));
    !reply.starts_with(b"-")
}

/// Whether a listing or a flush has to wait because this node has just started, and does not know yet what clients expect of it.
/// One without seeds and cluster is an empty master.
pub fn is_too_early_for(turn: &Turn<'_>, command: &Command) -> bool {
    let context = &turn.server.context;
    let Some(view) = &turn.view else { return false };
    matches!(command.name, "keys" | "scan" | "flushall" | "flushdb")
        && context.users.table().is_behind
        && !(view.topology.nodes.is_empty() && context.config.startup.cluster_seeds.is_empty())
        && !view.observed.values().any(|seen| seen.serving)
}

/// The replicas that a read without keys walks at the node's `port`, beside the shards that it leads.
///
/// A key that is listed twice does no harm, but one that is counted twice does: programs add up the DBSIZE of all nodes.
pub fn followed_in_walk(
    turn: &Turn<'_>,
    session: &Session,
    view: &View,
    command: &Command,
) -> Result<Vec<GroupId>, Refusal> {
    let lists = matches!(command.name, "keys" | "scan");
    let is_replica_read = session.reads_replicas();
    let is_walk = lists || is_replica_read && matches!(command.name, "dbsize" | "randomkey");
    if !is_walk || session.port.replica || view.topology.version < version::FORWARDING {
        return Ok(Vec::new());
    }
    let master = view.followed(view.me);
    let of_master = view.topology.shards.keys().copied().filter(|shard| view.listed(*shard) == master);
    let former = led_lately(view, Instant::now()).filter(|_| lists);
    let mut walked = Vec::new();
    for id in of_master.chain(former).filter(|id| view.keeps_copy(*id)) {
        let shard = turn.shards.get(&id).filter(|shard| has_all(view, shard));
        let shard = shard.ok_or(Refusal::Passing(Obstacle::Rejection))?;
        let may_lag = is_replica_read && master.is_some() && is_fresh(turn, session, shard);
        if !may_lag && !turn.confirmed.has(id) {
            return Err(Refusal::Passing(Obstacle::ReadIndex(shard.clone())));
        }
        walked.push(id);
    }
    Ok(walked)
}
