//! CONFIG: reading and changing directives (`slotcast_config` knows which and how), and resetting the counters.

use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::Session;
use crate::context::Context;
use crate::row::Row;
use crate::users::DEFAULT;
use crate::verdict::Verdict;

const ADMIN: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE);

/// The rows of this file.
pub const ROWS: &[Row] = &[Row::container("config", SUBCOMMANDS).docs(
    "server",
    "2.0.0",
    "Depends on subcommand.",
    "A container for commands about the configuration.",
)];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("get", -3, get).flags(ADMIN)
        .docs("server", "2.0.0", "O(N) when N is the number of configuration parameters provided", "Returns directives that match patterns."),
    Row::new("set", -4, set).flags(ADMIN).tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("server", "2.0.0", "O(N) when N is the number of configuration parameters provided", "Changes directives on this node, all or none."),
    Row::new("resetstat", 2, reset_statistics).flags(ADMIN)
        .docs("server", "2.0.0", "O(1)", "Sets INFO's counters back to zero."),
    Row::new("rewrite", 2, rewrite).flags(ADMIN)
        .docs("server", "2.8.0", "O(1)", "Answers an error: the file belongs to the operator."),
];

fn get(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let patterns: Vec<&[u8]> = args.from(2).iter().collect();
    let found = context.config.matching(&patterns);
    let has_one_database =
        context.view().is_some_and(|view| view.topology.shards.len() > 1 && view.topology.whole(1).is_none());
    reply.map(found.len());
    for (name, value) in found {
        // Clients and tools choose their mode, and the databases that they offer, by these two.
        let value = match name {
            "cluster-enabled" if session.port.standalone => "no",
            "databases" if session.port.standalone && has_one_database => "1",
            _ => &value,
        };
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    Ok(Verdict::Replied)
}

fn set(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    change(context, args)?;
    reply.ok();
    Ok(Verdict::Replied)
}

/// Executes a CONFIG SET request on this node.
pub fn change(context: &Context, args: Args<'_>) -> Result<(), CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::SYNTAX);
    }
    let pairs: Vec<(&[u8], &[u8])> =
        (2..args.len()).step_by(2).map(|at| (args.at(at), args.at(at + 1))).collect();
    let names_password = pairs.iter().any(|(name, _)| name.eq_ignore_ascii_case(b"requirepass"));
    if names_password && context.users.are_replicated() && context.users.is_overridden(DEFAULT) {
        return Err(CommandError::text(
            "ERR CONFIG SET failed (possibly related to argument 'requirepass') - the default user was changed for the whole cluster: use ACL SETUSER default resetpass >PASSWORD",
        ));
    }
    context.config.set(&pairs).map_err(|error| CommandError(error.to_string().into()))
}

fn reset_statistics(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    context.metrics.reset();
    context.links.sent.reset();
    context.links.received.reset();
    context.samples.traffic.reset();
    reply.ok();
    Ok(Verdict::Replied)
}

fn rewrite(_: &mut Session, _: &Context, _: Args<'_>, _: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    Err(CommandError::text(
        "ERR Rewriting config file is not supported: the file is the same on every node and belongs to the operator; edit it there",
    ))
}
