//! CLIENT PAUSE: which requests are held back.

use std::sync::Arc;

use slotcast_command::script::source::Script;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_wire::args::Args;

use crate::server::dispatch::turn::Turn;

/// What is held back besides writes, as in Redis, where copies hear of it too.
const HEARD_BY_COPIES: [&str; 3] = ["pfcount", "publish", "spublish"];

/// Whether a request has to wait for the end of the pause.
#[cold]
pub fn is_held_back(turn: &Turn<'_>, session: &Session, entry: &Entry, args: Args<'_>) -> bool {
    let changes = match entry.name {
        "exec" => session
            .transaction
            .requests()
            .any(|args| entry_of(args).is_ok_and(|entry| has_effects(turn, entry, args))),
        _ => has_effects(turn, entry, args),
    };
    // The client that has paused the others must be able to end the pause.
    !entry.name.starts_with("client|") && turn.server.context.clients.pause.holds(changes, turn.now)
}

/// Whether a request may change something.
pub fn has_effects(turn: &Turn<'_>, entry: &Entry, args: Args<'_>) -> bool {
    let Command { flags, .. } = entry.command;
    match entry.command.runs_scripts() {
        true => !flags.has(Flags::READONLY) && !declares_no_writes(turn, entry, args),
        false => flags.has(Flags::WRITE) || HEARD_BY_COPIES.contains(&entry.name),
    }
}

/// Whether a request's script has the flag `no-writes`. Each shard has functions of its own, which may differ for a moment.
fn declares_no_writes(turn: &Turn<'_>, entry: &Entry, args: Args<'_>) -> bool {
    let script =
        |shard: &Arc<Shard>| Script::of(entry.command, args, &mut shard.lock(&Needs::Nothing, 0)).ok();
    turn.shards.values().filter_map(script).map(|script| script.only_reads).min().unwrap_or(false)
}
