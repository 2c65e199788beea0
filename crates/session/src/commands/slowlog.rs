//! SLOWLOG, and COMMANDLOG as Valkey calls it: the requests that took longer than `slowlog-log-slower-than` to execute, newest first.
//!
//! Commands that may be slow are all timed, quick ones only now and then (see `metrics::calls`), unless the limit is below a
//! millisecond. In a cluster a write executes when the log is applied, which is not timed.

use slotcast_command::argument::{is_word, natural_or};
use slotcast_command::error::{CommandError, Outcome};
use slotcast_command::spec::Flags;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::row::Row;
use crate::verdict::Verdict;

const ADMIN: Flags = Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE);
const EVERYWHERE: &[&str] = &["request_policy:all_nodes", "nondeterministic_output"];
/// Entries that GET returns if it isn't told how many.
const FEW: usize = 10;

/// The rows of this file.
pub const ROWS: &[Row] = &[
    Row::container("slowlog", SUBCOMMANDS).docs(
        "server",
        "2.2.12",
        "Depends on subcommand.",
        "A container for slow log commands.",
    ),
    Row::container("commandlog", OF_A_KIND).docs(
        "server",
        "8.1.0",
        "Depends on subcommand.",
        "A container for command log commands.",
    ),
];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("get", -2, get).flags(ADMIN).tips(EVERYWHERE)
        .docs("server", "2.2.12", "O(N) where N is the number of entries returned", "Returns the slow log's newest entries."),
    Row::new("len", 2, len).flags(ADMIN)
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .docs("server", "2.2.12", "O(1)", "Returns the number of entries in the slow log."),
    Row::new("reset", 2, reset).flags(ADMIN).tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("server", "2.2.12", "O(N) where N is the number of entries in the slowlog", "Clears all entries from the slow log."),
];

#[rustfmt::skip] // a row reads as a row
const OF_A_KIND: &[Row] = &[
    Row::new("get", 4, newest_of_kind).flags(ADMIN).tips(EVERYWHERE)
        .docs("server", "8.1.0", "O(N) where N is the number of entries returned", "Returns the newest entries of a kind; only slow ones are kept."),
    Row::new("len", 3, len_of_kind).flags(ADMIN)
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .docs("server", "8.1.0", "O(1)", "Returns the number of entries of a kind."),
    Row::new("reset", 3, reset_kind).flags(ADMIN).tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("server", "8.1.0", "O(N) where N is the number of entries in the commandlog", "Clears all entries of a kind."),
];

fn get(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    write_newest(context, args.get(2), reply)?;
    Ok(Verdict::Replied)
}

fn write_newest(context: &Context, count: Option<&[u8]>, reply: &mut Reply<'_>) -> Outcome {
    let count = match count {
        None => FEW,
        Some(b"-1") => usize::MAX,
        Some(count) => natural_or(count, "ERR count should be greater than or equal to -1")?,
    };
    let slow = context.metrics.slow.newest(count);
    reply.array(slow.len());
    for one in slow {
        reply.array(6);
        reply.integer(one.id as i64);
        reply.integer(one.at as i64);
        reply.integer(one.took.as_micros() as i64);
        reply.array(one.args.len());
        one.args.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(one.address.as_bytes());
        reply.bulk(one.name.as_bytes());
    }
    Ok(())
}

fn len(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.integer(context.metrics.slow.len() as i64);
    Ok(Verdict::Replied)
}

fn reset(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    context.metrics.slow.reset();
    reply.ok();
    Ok(Verdict::Replied)
}

/// Whether COMMANDLOG is asked for slow requests; the other kinds are known, and there are never any.
fn is_slow(kind: &[u8]) -> Result<bool, CommandError> {
    match () {
        _ if is_word(kind, "slow") => Ok(true),
        _ if is_word(kind, "large-request") || is_word(kind, "large-reply") => Ok(false),
        _ => Err(CommandError::text(
            "ERR type should be one of the following: slow, large-request, large-reply",
        )),
    }
}

fn newest_of_kind(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    match is_slow(args.at(3))? {
        true => write_newest(context, args.get(2), reply)?,
        false => reply.array(0),
    }
    Ok(Verdict::Replied)
}

fn len_of_kind(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.integer(if is_slow(args.at(2))? { context.metrics.slow.len() as i64 } else { 0 });
    Ok(Verdict::Replied)
}

fn reset_kind(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if is_slow(args.at(2))? {
        context.metrics.slow.reset();
    }
    reply.ok();
    Ok(Verdict::Replied)
}
