//! SAVE, BGSAVE, BGREWRITEAOF and LASTSAVE: what a restart begins with is written to disk. For a single node that is its keys.
//! In a cluster it is a snapshot of every copy here; no acknowledged write depends on it, since the log holds it and the copies
//! do, it only makes the next restart shorter. SYNC and REPLCONF are here for backups (`server/admin/backup`), not for replicas.

use slotcast_base::time::Millis;
use slotcast_command::argument::is_word;
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::row::Row;
use crate::shared::saves::Saves;
use crate::verdict::Verdict;

const ADMIN: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING);

/// The rows of this file.
#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Row] = &[
    Row::new("save", 1, save).flags(ADMIN.or(Flags::NO_MULTI))
        .docs("server", "1.0.0", "O(N) where N is the number of keys the node holds", "Writes this node's keys to disk and waits for the end."),
    Row::new("bgsave", -1, save_in_background).flags(ADMIN)
        .docs("server", "1.0.0", "O(1)", "Begins to write this node's keys to disk."),
    Row::new("bgrewriteaof", 1, rewrite_in_background).flags(ADMIN)
        .docs("server", "1.0.0", "O(1)", "Begins to compact a single node's append-only log."),
    Row::new("lastsave", 1, last_save).flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .categories(&["@admin", "@dangerous"])
        .tips(&["nondeterministic_output"])
        .docs("server", "1.0.0", "O(1)", "Returns the Unix time of the last SAVE or BGSAVE that succeeded."),
    Row::new("sync", 1, sync).flags(ADMIN.or(Flags::NO_MULTI))
        .docs("server", "1.0.0", "O(N) where N is the number of keys the node serves", "Sends the keys that this node of a cluster serves, as an RDB file."),
    Row::new("replconf", -1, configure_sync).flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE).or(Flags::ALLOW_BUSY))
        .docs("server", "3.0.0", "O(1)", "Confirms what redis-cli says before SYNC."),
];

/// Asks for a save.
fn ask(context: &Context, how: fn(&Saves, Millis) -> bool) -> Result<(), CommandError> {
    if let Some(why) = context.keeps_nothing() {
        return Err(CommandError(format!("ERR Nothing to save: {why}").into()));
    }
    match how(&context.saves, context.clock.now()) {
        true => Ok(()),
        false => Err(CommandError::text("ERR Background save already in progress")),
    }
}

fn save(_: &mut Session, context: &Context, _: Args<'_>, _: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    ask(context, Saves::ask_in_foreground).map(|()| Verdict::Saved)
}

/// SCHEDULE is accepted and changes nothing: there is nothing else that a save could have to wait for.
fn save_in_background(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if args.len() > 2 || args.len() == 2 && !args.at(1).eq_ignore_ascii_case(b"schedule") {
        return Err(CommandError::SYNTAX);
    }
    ask(context, Saves::ask)?;
    reply.simple("Background saving started");
    Ok(Verdict::Replied)
}

fn rewrite_in_background(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if !context.config.live().appendonly {
        return Err(CommandError::text("ERR Nothing to rewrite: appendonly is disabled"));
    }
    if !context.rewrites.ask(context.clock.now()) {
        return Err(CommandError::text("ERR Background append only file rewriting already in progress"));
    }
    reply.simple("Background append only file rewriting started");
    Ok(Verdict::Replied)
}

fn sync(session: &mut Session, _: &Context, _: Args<'_>, _: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    match session.port.replica {
        true => Err(CommandError::text("ERR A replica-port sends no file: ask the master")),
        false => Ok(Verdict::Backup),
    }
}

/// Takes only what SYNC does anyway.
fn configure_sync(
    _: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    match args.len() {
        3 if is_word(args.at(1), "capa") || is_word(args.at(1), "rdb-only") && args.at(2) == b"1" => {
            reply.ok()
        }
        _ => {
            return Err(CommandError::text(
                "ERR Unrecognized REPLCONF option: SYNC sends a whole file and no changes",
            ));
        }
    }
    Ok(Verdict::Replied)
}

fn last_save(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.integer((context.clock.on_machine(context.saves.status().succeeded) / 1000) as i64);
    Ok(Verdict::Replied)
}
