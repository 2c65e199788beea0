//! CLIENT: what a connection says about itself, and what it may know of the others.

use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_command::unbatched::CHANGES_SESSION;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};

use crate::commands::client_tracking::{caching, on_or_off, redirection, tracking, tracking_state};
use crate::context::Context;
use crate::row::Row;
use crate::shared::client_filter::{Filter, Purpose};
use crate::shared::client_line::line;
use crate::shared::clients::{REMOTE_ID, Unblocked};
use crate::users::DEFAULT;
use crate::verdict::Verdict;
use crate::{Replies, Session};

const OWN: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);
const ADMIN: Flags = OWN.or(Flags::ADMIN);

/// The rows of this file.
pub const ROWS: &[Row] = &[Row::container("client", SUBCOMMANDS).docs(
    "connection",
    "2.4.0",
    "Depends on subcommand.",
    "A container for commands about connections.",
)];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("id", 2, id).flags(OWN)
        .docs("connection", "5.0.0", "O(1)", "Returns the connection's id."),
    Row::new("setname", 3, set_name).flags(OWN)
        .docs("connection", "2.6.9", "O(1)", "Names the connection."),
    Row::new("getname", 2, name).flags(OWN)
        .docs("connection", "2.6.9", "O(1)", "Returns the connection's name."),
    Row::new("setinfo", 4, set_library).flags(OWN)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .docs("connection", "7.2.0", "O(1)", "Tells the client library's name (LIB-NAME) or version (LIB-VER)."),
    Row::new("info", 2, own_line).flags(OWN).tips(&["nondeterministic_output"])
        .docs("connection", "6.2.0", "O(1)", "Returns what CLIENT LIST says about this connection."),
    Row::new("list", -2, list).flags(ADMIN).tips(&["nondeterministic_output"])
        .docs("connection", "2.4.0", "O(N) where N is the number of client connections", "Lists open connections."),
    Row::new("kill", -3, kill).flags(ADMIN)
        .docs("connection", "2.4.0", "O(N) where N is the number of client connections", "Closes open connections."),
    Row::new("pause", -3, pause).flags(ADMIN)
        .docs("connection", "3.0.0", "O(1)", "Holds requests back for some milliseconds: all, or those that WRITE."),
    Row::new("unpause", 2, unpause).flags(ADMIN)
        .docs("connection", "6.2.0", "O(N) Where N is the number of paused clients", "Lets requests go on that were held back."),
    Row::new("unblock", -3, unblock).flags(ADMIN)
        .docs("connection", "5.0.0", "O(log N) where N is the number of client connections", "Ends the wait of a connection that is blocked by a command."),
    Row::new("reply", 3, replies).flags(OWN)
        .docs("connection", "3.2.0", "O(1)", "Says whether requests are answered: ON, OFF, or SKIP the next."),
    Row::new("no-evict", 3, no_evict).flags(ADMIN)
        .docs("connection", "7.0.0", "O(1)", "Marks the connection as one not to close when memory is short."),
    Row::new("no-touch", 3, no_touch).unbatched(CHANGES_SESSION).flags(OWN)
        .docs("connection", "7.2.0", "O(1)", "Makes the connection's reads not count as uses of keys."),
    Row::new("capa", -3, capa).flags(OWN.or(Flags::ALLOW_BUSY))
        .docs("connection", "8.0.0", "O(1)", "Says what the client is capable of."),
    Row::new("reads", 3, reads).unbatched(CHANGES_SESSION).flags(OWN)
        .docs("connection", "8.0.0", "O(1)",
            "Says how the connection's reads know that they are current: by the leader's LEASE, or LINEARIZABLE by a quorum."),
    Row::new("stamp", 3, stamp).unbatched(CHANGES_SESSION).flags(OWN)
        .docs("connection", "8.0.0", "O(1)",
            "Puts an attribute in front of replies: the position in its shard's log as of which they are true, and the key's remaining time."),
    Row::new("tracking", -3, tracking).unbatched(CHANGES_SESSION).flags(OWN)
        .docs("connection", "6.0.0", "O(1). Some options may introduce additional complexity.",
            "Controls server-assisted client-side caching for the connection."),
    Row::new("trackinginfo", 2, tracking_state).flags(OWN)
        .docs("connection", "6.2.0", "O(1)", "Returns the connection's tracking mode."),
    Row::new("getredir", 2, redirection).flags(OWN)
        .docs("connection", "6.0.0", "O(1)", "Returns the id that invalidations are redirected to: 0 for none."),
    Row::new("caching", 3, caching).flags(OWN)
        .docs("connection", "6.0.0", "O(1)", "Says whether the next request's keys are tracked (OPTIN, OPTOUT)."),
];

/// CLIENT STAMP ON|OFF.
fn stamp(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let on = on_or_off(args.at(2))?;
    if on && session.proto != Proto::Resp3 {
        return Err(CommandError::text("ERR Stamps are RESP3 attributes: send HELLO 3 first"));
    }
    if on {
        context.rings.want();
    }
    session.stamped = on;
    reply.ok();
    Ok(Verdict::Replied)
}

/// Longest name, library name or version a connection may give itself; they are repeated for everyone who asks.
const LONGEST_LABEL: usize = 512;

/// Checks a connection's name.
pub fn client_name(name: &[u8]) -> Result<String, CommandError> {
    label(name, "Client names")
}

/// Only printable ASCII without blanks: CLIENT LIST's lines are split at blanks.
fn label(text: &[u8], what: &str) -> Result<String, CommandError> {
    if text.len() > LONGEST_LABEL {
        return Err(CommandError(format!("ERR {what} cannot be longer than {LONGEST_LABEL} bytes.").into()));
    }
    match std::str::from_utf8(text) {
        Ok(text) if text.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(text.to_owned()),
        _ => Err(CommandError(
            format!("ERR {what} cannot contain spaces, newlines or special characters.").into(),
        )),
    }
}

fn id(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.integer(session.client.id as i64);
    Ok(Verdict::Replied)
}

fn set_name(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.client.profile.lock().name = client_name(args.at(2))?;
    reply.ok();
    Ok(Verdict::Replied)
}

fn name(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let profile = session.client.profile.lock();
    if profile.name.is_empty() {
        reply.null()
    } else {
        reply.bulk(profile.name.as_bytes())
    }
    Ok(Verdict::Replied)
}

fn set_library(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let option = String::from_utf8_lossy(args.at(2)).to_ascii_lowercase();
    let mut profile = session.client.profile.lock();
    match option.as_str() {
        "lib-name" => profile.lib_name = label(args.at(3), "lib-name")?,
        "lib-ver" => profile.lib_version = label(args.at(3), "lib-ver")?,
        _ => {
            let option = String::from_utf8_lossy(args.at(2));
            return Err(CommandError(format!("ERR Unrecognized option '{option}'").into()));
        }
    }
    reply.ok();
    Ok(Verdict::Replied)
}

fn own_line(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.show();
    reply.verbatim("txt", line(&session.client, context.clock.now()).as_bytes());
    Ok(Verdict::Replied)
}

fn read_filter<'a>(
    session: &Session,
    context: &Context,
    args: Args<'a>,
    purpose: Purpose,
) -> Result<Filter<'a>, CommandError> {
    let filter = Filter::parse(args.from(2), purpose, context.config.startup.databases)?;
    // The node that passes a request on has checked its users, and this one may not have heard of them yet.
    if session.client.id == REMOTE_ID {
        return Ok(filter);
    }
    for user in filter.users() {
        let exists = if session.port.sentinel { user == DEFAULT } else { context.users.exists(user) };
        if !exists {
            return Err(CommandError(format!("ERR No such user '{}'", String::from_utf8_lossy(user)).into()));
        }
    }
    Ok(filter)
}

fn list(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let filter = read_filter(session, context, args, Purpose::List)?;
    session.show();
    let now = context.clock.now();
    let clients = context.connections(Some(session.port));
    let lines: String = clients
        .iter()
        .filter(|client| filter.admits(client, session.client.id, now))
        .map(|client| line(client, now))
        .collect();
    reply.verbatim("txt", lines.as_bytes());
    Ok(Verdict::Replied)
}

/// `CLIENT KILL ip:port` has found no such connection.
pub const NO_SUCH_CLIENT: CommandError = CommandError::text("ERR No such client");

/// `CLIENT KILL ip:port` answers OK or an error; with options, the number of connections closed.
fn kill(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let address_only = args.len() == 3;
    let filter = if address_only {
        Filter::of_address(args.at(2))
    } else {
        read_filter(session, context, args, Purpose::Kill)?
    };
    session.show();
    let now = context.clock.now();
    // At either port: whoever throws a user out must not leave it a connection at the other. A Sentinel reaches only its own.
    let clients = context.connections(Some(session.port).filter(|port| port.sentinel));
    let mut verdict = Verdict::Replied;
    let mut killed = 0;
    for client in clients.iter().filter(|client| filter.admits(client, session.client.id, now)) {
        killed += 1;
        if client.id == session.client.id {
            verdict = Verdict::Close;
        } else {
            client.kill();
        }
    }
    match (address_only, killed) {
        (true, 0) => return Err(NO_SUCH_CLIENT),
        (true, _) => reply.ok(),
        (false, killed) => reply.integer(killed),
    }
    Ok(verdict)
}

/// CLIENT PAUSE timeout [WRITE|ALL]
fn pause(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let all = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"all") if args.len() <= 4 => true,
        Some(b"write") if args.len() == 4 => false,
        _ => return Err(CommandError::text("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let time =
        parse_i64(args.at(2)).ok_or(CommandError::text("ERR timeout is not an integer or out of range"))?;
    let time = u64::try_from(time).map_err(|_| CommandError::text("ERR timeout is negative"))?;
    context.clients.pause.begin(context.clock.now(), time, all);
    reply.ok();
    Ok(Verdict::Replied)
}

fn unpause(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    context.clients.pause.end();
    reply.ok();
    Ok(Verdict::Replied)
}

/// CLIENT UNBLOCK id [TIMEOUT|ERROR]
fn unblock(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let how = match args.get(3).map(<[u8]>::to_ascii_lowercase).as_deref() {
        None | Some(b"timeout") if args.len() <= 4 => Unblocked::AsTimeout,
        Some(b"error") if args.len() == 4 => Unblocked::WithError,
        _ => return Err(CommandError::text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
    };
    let id = parse_i64(args.at(2)).ok_or(CommandError::NOT_INTEGER)?;
    let client = u64::try_from(id).ok().and_then(|id| context.clients.find(id));
    reply.integer(client.is_some_and(|client| client.unblock(how)).into());
    Ok(Verdict::Replied)
}

/// The dispatcher reads `Session::replies` after this, so that OFF and SKIP go unanswered and ON is answered.
fn replies(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let mode = args.at(2);
    if mode.eq_ignore_ascii_case(b"on") {
        session.replies = Replies::On;
        reply.ok();
    } else if mode.eq_ignore_ascii_case(b"off") {
        session.replies = Replies::Off;
    } else if mode.eq_ignore_ascii_case(b"skip") {
        if session.replies != Replies::Off {
            session.replies = Replies::SkipNext;
        }
    } else {
        return Err(CommandError::SYNTAX);
    }
    Ok(Verdict::Replied)
}

fn no_evict(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.client.profile.lock().no_evict = on_or_off(args.at(2))?;
    reply.ok();
    Ok(Verdict::Replied)
}

fn no_touch(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.no_touch = on_or_off(args.at(2))?;
    session.client.profile.lock().no_touch = session.no_touch;
    reply.ok();
    Ok(Verdict::Replied)
}

/// Valkey ignores what it doesn't know. `redirect` is about replicas outside a cluster, so here only the CAPA filter reads it.
fn capa(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if args.from(2).iter().any(|word| word.eq_ignore_ascii_case(b"redirect")) {
        session.client.profile.lock().follows_redirects = true;
    }
    reply.ok();
    Ok(Verdict::Replied)
}

/// slotcast's own: LEASE relies on clocks running at about the same rate, LINEARIZABLE on nothing, and costs a round
/// trip to a quorum for each batch of reads (Raft thesis §6.4).
fn reads(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.linearizable = match args.at(2).to_ascii_lowercase().as_slice() {
        b"lease" => false,
        b"linearizable" => true,
        _ => return Err(CommandError::SYNTAX),
    };
    reply.ok();
    Ok(Verdict::Replied)
}
