//! CLIENT PAUSE: which requests are held back.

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

/// What is held back besides writes, as in Redis, where copies hear of it too.
const HEARD_BY_COPIES: [&str; 3] = ["pfcount", "publish", "spublish"];

impl Dispatch<'_> {
    /// Whether a request has to wait for the end of the pause.
    #[cold]
    pub(super) fn is_held_back(&self, entry: &Entry, args: Args<'_>) -> bool {
        let changes = match entry.name {
            "exec" => self
                .session
                .transaction
                .requests()
                .any(|args| entry_of(args).is_ok_and(|entry| self.changes(entry, args))),
            _ => self.changes(entry, args),
        };
        // Who has paused the others must be able to end it.
        !entry.name.starts_with("client|") && self.server.context.clients.pause.holds(changes, self.now)
    }

    /// Whether a request may change something.
    pub(super) fn changes(&self, entry: &Entry, args: Args<'_>) -> bool {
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
}

impl Connection {
    /// Waits for the end of a pause, as a blocked client.
    pub(crate) async fn wait_out_pause(&mut self) {
        let (context, profile) = (&self.server.context, &self.session.client.profile);
        profile.lock().paused = true;
        context.clients.pause.over(&context.clock).await;
        profile.lock().paused = false;
    }
}
