//! `appendonly yes` on a single node: whether the journal takes a write, and which writes a reply has to wait for.
//!
//! A read of named keys depends on their last writes, a command about the node on none, and anything else on all.

use slotcast_command::error::CommandError;
use slotcast_command::needs::named_keys;
use slotcast_command::spec::{Command, Flags};
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_wire::args::Args;

use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;

/// Commands whose replies show no key, with their subcommands. EXEC's requests count one by one.
#[rustfmt::skip] // by subject
const SHOW_NO_KEYS: &[&str] = &[
    "ping", "multi", "exec", "discard", "watch", "unwatch",
    "hello", "auth", "select", "client", "echo", "reset", "quit", "command",
    "info", "config", "acl", "time", "role", "slowlog", "latency", "module", "lastsave", "bgsave", "bgrewriteaof", "waitaof",
    "publish", "spublish", "pubsub", "subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe",
];

/// Refuses a write that the disk would not take, and holds one back while the disk is behind.
#[inline]
pub fn admit_to_journal(turn: &Turn<'_>, session: &mut Session, command: &Command) -> Result<(), Refusal> {
    // SCRIPT LOAD changes nothing that is kept.
    let is_kept = || command.flags.has(Flags::WRITE) || command.runs_scripts() && command.is_write();
    if !turn.server.journal.is_on() || !is_kept() {
        return Ok(());
    }
    if let Some(why) = turn.server.journal.failure() {
        return Err(CommandError(format!("MISCONF Errors writing to the AOF file: {why}").into()).into());
    }
    if turn.server.journal.is_congested(turn.journal_stage, session.journaled.has_waited) {
        session.journaled.depend_on_all(&turn.server.journal);
        return Err(Refusal::Passing(Obstacle::Journal));
    }
    session.journaled.is_writing = true;
    Ok(())
}

/// Notes which writes the reply to a request may show. To be called after it has executed.
pub fn note_dependency(turn: &Turn<'_>, session: &mut Session, entry: &Entry, args: Args<'_>) {
    let journal = &turn.server.journal;
    let journaled = &mut session.journaled;
    if journaled.is_writing || shows_no_keys(entry) {
        return;
    }
    let end = journal.appended();
    // A stamp names the newest write of any key, and a version counts the other writes of its slot.
    let shows_more = entry.session.is_some() || session.stamped || entry.name == "version";
    if shows_more || journal.is_ready((turn.journal_stage, end), true) {
        journaled.seen = end;
        return;
    }
    let last =
        named_keys(entry.command, args).and_then(|keys| keys.map(|key| journal.last_write_of(key)).max());
    journaled.seen = journaled.seen.max(last.unwrap_or(end));
}

fn shows_no_keys(entry: &Entry) -> bool {
    entry.session.is_some() && entry.name.split('|').next().is_some_and(|name| SHOW_NO_KEYS.contains(&name))
}
