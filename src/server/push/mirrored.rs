//! When the standalone port reads a shard's invalidation log from a [mirror](slotcast_tracking::mirror), and how requests wait for one.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_shard::Shard;
use slotcast_shard::forwarding::answered::Answered;
use slotcast_tracking::ring::Ring;
use tokio::time::{Instant, timeout};

use crate::server::Server;
use crate::server::push::source::Trackers;

/// A mirror takes the place of a replica that is further behind than this. Requests pass over that replica only later.
const MAX_LAG: Duration = Duration::from_secs(1);
/// Between two looks at a replica's log, which wakes nobody who waits here.
const LOOK: Duration = Duration::from_millis(10);

/// Whether a shard's log can be mirrored, and this node has no replica of it that stays and keeps up.
pub fn needs_mirror(server: &Server, shard: GroupId) -> bool {
    let Some(view) = server.context.view() else { return false };
    let keeps_up = |replica: &Arc<Shard>| {
        let is_fresh =
            || replica.proposer().is_some_and(|proposer| proposer.group().is_within(MAX_LAG, Instant::now()));
        !replica.has_failed() && (view.serves(shard) || is_fresh())
    };
    view.topology.version >= version::RELAYED_POSITIONS
        && view.topology.shards.contains_key(&shard)
        && !(view.keeps_copy(shard) && server.shards.load().get(&shard).is_some_and(keeps_up))
}

/// A standalone client reads a shard's log: begins or keeps its mirror. False: none is needed.
pub fn want_mirror(server: &Server, shard: GroupId) -> bool {
    let is_needed = needs_mirror(server, shard);
    if is_needed {
        server.context.rings.mirrors.want(shard, Instant::now());
    }
    is_needed
}

/// The same for all shards.
pub fn want_all_mirrors(server: &Server) {
    let Some(view) = server.context.view() else { return };
    view.topology.shards.keys().for_each(|shard| _ = want_mirror(server, *shard));
}

/// Passes the answers of a shard's leader on to their connections, in step with the mirror if any client here tracks keys.
pub fn pass_on(server: &Server, shard: GroupId, answers: Vec<Answered>) {
    let trackers = &*server.invalidation;
    if answers.is_empty() || !trackers.has_standalone() {
        return answers.into_iter().for_each(Answered::send);
    }
    let source = trackers.source(shard);
    let is_wanted = source.is_mirrored() || want_mirror(server, shard);
    source.deliver(trackers, answers, is_wanted, Instant::now());
}

/// Begins all mirrors that are needed. Returns whether one is about to have caught up.
pub fn are_mirrors_starting(server: &Server) -> bool {
    let Some(view) = server.context.view() else { return false };
    let needed = view.topology.shards.keys().filter(|shard| want_mirror(server, **shard));
    needed.filter(|shard| server.invalidation.source(**shard).is_starting(Instant::now())).count() > 0
}

/// Waits until none is.
pub async fn await_mirrors(server: &Server) {
    while are_mirrors_starting(server) {
        let _ = timeout(LOOK, server.context.rings.mirrors.progress.notified()).await;
    }
}

/// Waits for a shard's log, as the standalone port has it, to be `enough`.
pub async fn await_log(
    server: &Server,
    shard: GroupId,
    until: Instant,
    enough: impl Fn(&Ring) -> bool,
) -> Option<Arc<Ring>> {
    loop {
        let progress = server.context.rings.mirrors.progress.notified();
        want_mirror(server, shard);
        let ring = server.context.log(shard, true).filter(|ring| enough(ring));
        if ring.is_some()
            || Instant::now() >= until
            || !server.context.view()?.topology.shards.contains_key(&shard)
        {
            return ring;
        }
        let _ = timeout(LOOK, progress).await;
    }
}
