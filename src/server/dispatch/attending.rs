//! What comes before a request executes, while somebody has asked for it: it is held back (CLIENT PAUSE), or shown to others
//! (MONITOR).

use std::sync::Arc;

use slotcast_command::script::source::Script;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_wire::args::Args;

use crate::server::connection::Connection;
use crate::server::dispatch::Dispatch;
use crate::server::wait::pending::Deferred;

/// What is held back besides writes, as in Redis, where copies hear of it too.
const HEARD_BY_COPIES: [&str; 3] = ["pfcount", "publish", "spublish"];

impl Dispatch<'_> {
    /// Shows a request to whoever looks on; false: it is held back.
    #[cold]
    pub(super) fn lets_pass(&mut self, entry: &Entry, args: Args<'_>) -> bool {
        let changes = match entry.name {
            "exec" => self
                .session
                .transaction
                .requests()
                .any(|args| entry_of(args).is_ok_and(|entry| self.changes(entry, args))),
            _ => self.changes(entry, args),
        };
        // Who has paused the others must be able to end it.
        let waits =
            !entry.name.starts_with("client|") && self.server.context.clients.pause.holds(changes, self.now);
        match waits {
            true => self.session.last_command = entry.name,
            false => self.show(entry, args),
        }
        !waits
    }

    /// Whether a request may change something.
    fn changes(&self, entry: &Entry, args: Args<'_>) -> bool {
        let Command { flags, .. } = entry.command;
        match entry.command.runs_scripts() {
            true => !flags.has(Flags::READONLY) && !self.declares_no_writes(entry, args),
            false => flags.has(Flags::WRITE) || HEARD_BY_COPIES.contains(&entry.name),
        }
    }

    /// Whether a request's script has the flag `no-writes`. Each shard has functions of its own, which may differ for a moment.
    fn declares_no_writes(&self, entry: &Entry, args: Args<'_>) -> bool {
        let script =
            |shard: &Arc<Shard>| Script::of(entry.command, args, &mut shard.lock(&Needs::Nothing, 0)).ok();
        self.shards.values().filter_map(script).map(|script| script.only_reads).min().unwrap_or(false)
    }

    /// Shows a request to the monitors, unless its sender has yet to authenticate.
    pub(super) fn show(&self, entry: &Entry, args: Args<'_>) {
        if self.session.login.is_authenticated() {
            self.server.show_call(self.session.database, &self.session.client.addr, entry, args);
        }
    }
}

impl Connection {
    /// Waits for the end of a pause, as a blocked client.
    pub(crate) async fn wait_out_pause(&mut self) -> Deferred {
        let (context, profile) = (&self.server.context, &self.session.client.profile);
        profile.lock().paused = true;
        context.clients.pause.over(&context.clock).await;
        profile.lock().paused = false;
        Deferred::Again
    }
}
