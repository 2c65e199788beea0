//! `stop-writes-on-bgsave-error yes`: which requests a single node refuses while it cannot save.

use std::sync::Arc;

use slotcast_command::script::source::Script;
use slotcast_command::spec::Flags;
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_wire::args::Args;

/// Whether a request is refused while saves fail. As in Redis, PING is, so that health checks notice.
pub fn needs_working_saves(
    database: Option<&Arc<Shard>>,
    session: &Session,
    entry: &Entry,
    args: Args<'_>,
) -> bool {
    match entry.name {
        "ping" => true,
        "exec" => {
            let mut queued = session.transaction.requests();
            queued.any(|args| entry_of(args).is_ok_and(|entry| declares_writes(database, entry, args)))
        }
        _ => declares_writes(database, entry, args),
    }
}

/// A script without a shebang declares nothing, and runs up to its first write.
fn declares_writes(database: Option<&Arc<Shard>>, entry: &Entry, args: Args<'_>) -> bool {
    match database {
        Some(shard) if entry.command.runs_scripts() => {
            let script = Script::of(entry.command, args, &mut shard.lock(&Needs::Nothing, 0));
            script.is_ok_and(|script| script.flags.is_some() && !script.only_reads)
        }
        _ => entry.command.flags.has(Flags::WRITE),
    }
}
