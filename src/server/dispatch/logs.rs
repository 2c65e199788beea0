//! Requests that read invalidation logs: their mirrors at the standalone port, and their place in a transaction.

use slotcast_base::id::GroupId;
use slotcast_session::commands::log_stream::database_of;
use slotcast_session::entry::Entry;
use slotcast_session::state::reading::PinnedLog;
use slotcast_session::state::transaction::Queued;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;
use slotcast_wire::invalidation::LOG_PREFIX;
use slotcast_wire::slot::slot_of;

use crate::server::dispatch::step::{Obstacle, Step};
use crate::server::dispatch::turn::Turn;
use crate::server::push::mirrored::{are_mirrors_starting, want_all_mirrors, want_mirror};

/// Whether it is a stream command that names an invalidation log.
pub(super) fn reads_log(entry: &Entry) -> bool {
    entry.session.is_some() && matches!(entry.name, "xread" | "xrange" | "xinfo|stream")
}

/// Whether a transaction has one.
pub(crate) fn reads_logs(queued: &Queued) -> bool {
    queued.requests.iter().any(|args| entry_of(args.as_args()).is_ok_and(reads_log))
}

/// Whether a transaction reads nothing of its keys but their versions. The position in front of those is taken after them, not before:
/// near caches check the log up to there and then write with IFVERSION, which would pass over a later change that the version includes.
/// A version that is too old only makes that write fail.
pub(crate) fn reads_only_versions(queued: &Queued) -> bool {
    let mut entries = queued.requests.iter().filter_map(|args| entry_of(args.as_args()).ok());
    entries.all(|entry| entry.session.is_some() || entry.name == "version")
}

/// Moves a pinned position behind all that its transaction has read.
pub(super) fn pin_behind(pinned: &mut PinnedLog) {
    if let (Ok(ring), Some((_, index))) = (&pinned.ring, &mut pinned.before) {
        *index = ring.last_noted();
    }
}

/// Asks for the mirrors that a session command of the standalone port needs. Returns a step if the command has to wait for one.
pub(super) fn want_logs(turn: &Turn<'_>, selected: u32, entry: &Entry, args: Args<'_>) -> Option<Step> {
    if matches!(entry.name, "invalidations|subscribe" | "invalidations|status") {
        // These report each shard by itself, so one that is down must not hold them up.
        want_all_mirrors(turn.server);
    }
    // A mirror that begins later cannot say what has changed in between, and has the client drop everything.
    let is_broadcast =
        entry.name == "client|tracking" && args.iter().any(|word| word.eq_ignore_ascii_case(b"bcast"));
    if is_broadcast && are_mirrors_starting(turn.server) {
        return Some(Step::Retry(Obstacle::Mirrors));
    }
    let topology = &turn.view.as_ref().filter(|_| reads_log(entry))?.topology;
    let database = database_of(args, selected);
    let names = args.iter().filter(|word| word.starts_with(LOG_PREFIX));
    let mut shards = names.filter_map(|name| topology.owner(database, slot_of(name)));
    let missing = shards
        .find(|shard| want_mirror(turn.server, *shard) && turn.server.context.log(*shard, true).is_none());
    missing.map(|shard| Step::Retry(Obstacle::Mirror(shard)))
}

/// The log of a replica here, before a transaction reads its keys: another thread may apply entries meanwhile.
pub(super) fn pin_log(turn: &Turn<'_>, shard: GroupId) -> Option<Box<PinnedLog>> {
    let ring = turn.server.context.rings.ring(shard)?;
    let extent = ring.extent();
    Some(Box::new(PinnedLog { shard, before: Some((extent.lineage, extent.head)), ring: Ok(ring) }))
}
