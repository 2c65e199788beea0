//! Session commands of the standalone port whose replies the other nodes [amend](crate::server::push::amendments).

use slotcast_base::version;
use slotcast_session::commands::client_tracking::NO_TARGET;
use slotcast_session::entry::Entry;
use slotcast_wire::args::Args;

use crate::server::admin::all_nodes::{is_error, is_for_all_nodes};
use crate::server::admin::key_counts;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::standalone::keeps_up;
use crate::server::dispatch::turn::Turn;
use crate::server::push::amendments::Amendment;

/// Arranges for the other nodes to be asked, if the session command whose reply begins at `mark` concerns them.
pub fn involve_others(
    turn: &Turn<'_>,
    client: &mut Requester<'_>,
    entry: &Entry,
    args: Args<'_>,
    mark: usize,
) {
    let is_one_redis =
        turn.is_standalone() && !client.session.port.replica && turn.server.all_nodes.is_some();
    let Some(version) = turn.view.as_ref().filter(|_| is_one_redis).map(|view| view.topology.version) else {
        return;
    };
    let own = client.out.get(mark..).unwrap_or_default();
    let amendment = match entry.name {
        "client|tracking" if is_error(own, &NO_TARGET) && version >= version::CLIENT_FAN_OUT => {
            Amendment::Redirect(args.into())
        }
        "info"
            if version >= version::CLIENT_FAN_OUT
                && lacks_a_replica(turn)
                && key_counts::has_section(own) =>
        {
            Amendment::AllNodes(args.into(), own.to_vec())
        }
        _ if is_for_all_nodes(entry, own, version) => Amendment::AllNodes(args.into(), own.to_vec()),
        _ => return,
    };
    // That this node has no such client is not yet an error to count.
    client.out.truncate(mark);
    client.reply().ok();
    client.amend_later(mark, amendment);
}

/// Whether some shard has no replica on this node that is up to date.
fn lacks_a_replica(turn: &Turn<'_>) -> bool {
    let Some(view) = &turn.view else { return false };
    !view.topology.shards.keys().all(|id| {
        view.serves(*id)
            || turn.shards.get(id).is_some_and(|shard| {
                shard.lend_proposer().as_ref().is_some_and(|proposer| keeps_up(proposer.group()))
            })
    })
}
