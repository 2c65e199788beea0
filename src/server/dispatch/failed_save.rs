//! `stop-writes-on-bgsave-error yes`: which requests a single node refuses while it cannot save.

use slotcast_command::script::source::Script;
use slotcast_command::spec::Flags;
use slotcast_keyspace::locked::Needs;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;

use crate::server::dispatch::Dispatch;

impl Dispatch<'_> {
    /// As in Redis, PING is among them, so that health checks notice.
    pub(super) fn needs_working_saves(&self, entry: &Entry, args: Args<'_>) -> bool {
        match entry.name {
            "ping" => true,
            "exec" => {
                let mut queued = self.session.transaction.requests();
                queued.any(|args| entry_of(args).is_ok_and(|entry| self.declares_writes(entry, args)))
            }
            _ => self.declares_writes(entry, args),
        }
    }

    /// A script without a shebang declares nothing, and runs up to its first write.
    fn declares_writes(&self, entry: &Entry, args: Args<'_>) -> bool {
        match self.single {
            Some(shard) if entry.command.runs_scripts() => {
                let script = Script::of(entry.command, args, &mut shard.lock(&Needs::Nothing, 0));
                script.is_ok_and(|script| script.flags.is_some() && !script.only_reads)
            }
            _ => entry.command.flags.has(Flags::WRITE),
        }
    }
}
