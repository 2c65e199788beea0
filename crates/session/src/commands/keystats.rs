//! KEYSTATS: this node's busiest and largest keys, as far as the user may read them. See [`sampling`](crate::sampling).

use slotcast_command::argument::{is_word, positive};
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::row::Row;
use crate::sampling::name::KeyName;
use crate::users::sight::Sight;
use crate::verdict::Verdict;

const ADMIN: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE);
const EVERYWHERE: &[&str] = &["request_policy:all_nodes", "nondeterministic_output"];
/// Keys in a reply without COUNT.
const FEW: usize = 10;

/// The rows of this file.
pub const ROWS: &[Row] = &[Row::container("keystats", SUBCOMMANDS).docs(
    "server",
    "8.0.0",
    "Depends on subcommand.",
    "A container for commands that find busy and large keys.",
)];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("hot", -2, hot).flags(ADMIN).tips(EVERYWHERE)
        .docs("server", "8.0.0", "O(1)", "Returns the keys with most requests at this node in the last seconds, estimated from samples."),
    Row::new("large", -2, large).flags(ADMIN).tips(EVERYWHERE)
        .docs("server", "8.0.0", "O(1)", "Returns the largest keys that this node has found so far, and has it look at all of its keys."),
];

fn hot(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (count, sight) = (count(args)?, Sight::of(session.login.user()));
    let mut keys = context.samples.traffic.hot_keys(context.clock.now());
    keys.retain(|key| sight.sees_sampled(&key.name));
    keys.truncate(count);
    reply.array(keys.len());
    for key in keys {
        reply.map(5);
        write_name(&key.name, reply);
        for (field, rate) in [("reads-per-second", key.reads), ("writes-per-second", key.writes)] {
            reply.bulk(field.as_bytes());
            reply.double((rate * 100.0).round() / 100.0);
        }
    }
    Ok(Verdict::Replied)
}

fn large(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (count, sight) = (count(args)?, Sight::of(session.login.user()));
    let mut survey = context.large_keys();
    survey.keys.retain(|key| sight.sees_sampled(&key.name));
    survey.keys.truncate(count);
    reply.map(3);
    write_number("passes", survey.passes, reply);
    write_number("percent", survey.percent, reply);
    reply.bulk(b"keys");
    reply.array(survey.keys.len());
    for key in survey.keys {
        reply.map(6);
        write_name(&key.name, reply);
        reply.bulk(b"type");
        reply.bulk(key.kind.as_bytes());
        write_number("bytes", key.bytes as u64, reply);
        write_number("length", key.length as u64, reply);
    }
    Ok(Verdict::Replied)
}

fn count(args: Args<'_>) -> Result<usize, CommandError> {
    match args.len() {
        2 => Ok(FEW),
        4 if is_word(args.at(2), "count") => positive(args.at(3), "ERR count should be greater than 0"),
        _ => Err(CommandError::SYNTAX),
    }
}

/// Three fields.
fn write_name(name: &KeyName, reply: &mut Reply<'_>) {
    reply.bulk(b"key");
    reply.bulk(&name.shown());
    write_number("db", name.database.into(), reply);
    write_number("slot", name.slot.into(), reply);
}

fn write_number(field: &str, number: u64, reply: &mut Reply<'_>) {
    reply.bulk(field.as_bytes());
    reply.integer(number as i64);
}
