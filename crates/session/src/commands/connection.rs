//! Commands about the connection itself: HELLO, AUTH, PING, ECHO, SELECT, RESET, QUIT, READONLY, READWRITE, ASKING.

use slotcast_command::error::CommandError;
use slotcast_command::keys::databases::database;
use slotcast_command::spec::Flags;
use slotcast_command::unbatched::CHANGES_SESSION;
use slotcast_topology::Topology;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};

use crate::commands::{client, pubsub};
use crate::context::Context;
use crate::introspection::modules;
use crate::remedy::with_remedy;
use crate::row::Row;
use crate::state::tracking::Tracking;
use crate::state::transaction::Transaction;
use crate::users::DEFAULT;
use crate::users::login::Login;
use crate::verdict::Verdict;
use crate::{CLUSTER_DISABLED, REDIS_VERSION, Replies, Session};

/// Flags of commands that work before and without everything else.
const FIRST: Flags = Flags::NOSCRIPT
    .or(Flags::LOADING)
    .or(Flags::STALE)
    .or(Flags::FAST)
    .or(Flags::NO_AUTH)
    .or(Flags::ALLOW_BUSY);
const ALWAYS: Flags = Flags::LOADING.or(Flags::STALE).or(Flags::FAST);

/// The rows of this file.
#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Row] = &[
    Row::new("hello", -1, hello).unbatched(CHANGES_SESSION).flags(FIRST)
        .docs("connection", "6.0.0", "O(1)", "Handshakes with the server."),
    Row::new("auth", -2, auth).unbatched(CHANGES_SESSION).flags(FIRST)
        .docs("connection", "1.0.0", "O(1)", "Authenticates the connection."),
    Row::new("ping", -1, ping).flags(Flags::FAST)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("connection", "1.0.0", "O(1)", "Returns the server's liveliness response."),
    Row::new("echo", 2, echo).flags(ALWAYS)
        .docs("connection", "1.0.0", "O(1)", "Returns the given string."),
    Row::new("select", 2, select).flags(ALWAYS)
        .docs("connection", "1.0.0", "O(1)", "Changes the selected database."),
    Row::new("reset", 1, reset).unbatched(CHANGES_SESSION).flags(FIRST).at_once()
        .docs("connection", "6.2.0", "O(1)", "Resets the connection."),
    Row::new("quit", -1, quit).unbatched(CHANGES_SESSION).flags(FIRST).at_once()
        .docs("connection", "1.0.0", "O(1)", "Closes the connection."),
    Row::new("readonly", 1, readonly).unbatched(CHANGES_SESSION).flags(ALWAYS).categories(&["@connection"])
        .docs("cluster", "3.0.0", "O(1)", "Enables read-only queries for a connection to a replica."),
    Row::new("readwrite", 1, readwrite).unbatched(CHANGES_SESSION).flags(ALWAYS).categories(&["@connection"])
        .docs("cluster", "3.0.0", "O(1)", "Ends READONLY."),
    Row::new("asking", 1, asking).flags(Flags::FAST).categories(&["@connection"])
        .docs("cluster", "3.0.0", "O(1)", "Sent before a request that follows an -ASK redirect."),
];

const NO_PASSWORD_SET: CommandError = CommandError::text(
    "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
);
const HELLO_NEEDS_AUTH: CommandError = CommandError::text(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
);

/// What HELLO's options ask for.
#[derive(Default)]
struct Hello<'a> {
    pub proto: Option<Proto>,
    pub login: Option<(&'a [u8], &'a [u8])>,
    pub name: Option<String>,
}

fn hello(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let asked = parse_hello(args)?;
    if let Some((user, password)) = asked.login {
        session.log_in(context, args.name(), user, password)?;
    }
    if !session.login.is_authenticated() {
        return Err(HELLO_NEEDS_AUTH);
    }
    if let Some(name) = asked.name {
        session.client.profile.lock().name = name;
    }
    if let Some(proto) = asked.proto {
        session.speak(proto);
        if proto == Proto::Resp2 {
            session.follow(None);
            session.stamped = false;
        }
    }
    let mut frames = Vec::with_capacity(160);
    describe(session, context, &mut Reply::new(&mut frames, session.proto));
    reply.raw(&frames);
    Ok(Verdict::Replied)
}

fn parse_hello(args: Args<'_>) -> Result<Hello<'_>, CommandError> {
    let mut asked = Hello::default();
    if let Some(version) = args.get(1) {
        asked.proto = Some(match parse_i64(version) {
            Some(2) => Proto::Resp2,
            Some(3) => Proto::Resp3,
            Some(_) => return Err(CommandError::text("NOPROTO unsupported protocol version")),
            None => {
                return Err(CommandError::text("ERR Protocol version is not an integer or out of range"));
            }
        });
    }
    let mut at = 2;
    while let Some(option) = args.get(at) {
        if option.eq_ignore_ascii_case(b"auth") && at + 2 < args.len() {
            asked.login = Some((args.at(at + 1), args.at(at + 2)));
            at += 3;
        } else if option.eq_ignore_ascii_case(b"setname") && at + 1 < args.len() {
            asked.name = Some(client::client_name(args.at(at + 1))?);
            at += 2;
        } else {
            let option = String::from_utf8_lossy(option);
            return Err(CommandError(format!("ERR Syntax error in HELLO option '{option}'").into()));
        }
    }
    Ok(asked)
}

fn describe(session: &Session, context: &Context, reply: &mut Reply<'_>) {
    let zone = context.config.live().announce.zone();
    reply.map(if session.port.sentinel { 6 } else { 7 + usize::from(!zone.is_empty()) });
    for (field, text) in [("server", "redis"), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(text.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(if session.proto == Proto::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(session.client.id as i64);
    if session.port.sentinel {
        for word in ["mode", "sentinel", "modules"] {
            reply.bulk(word.as_bytes());
        }
        return reply.array(0);
    }
    let is_replica = session.port.replica || context.followed(session.port).is_some();
    let role = if is_replica { "replica" } else { "master" };
    let mode = if context.shows_cluster(session.port) { "cluster" } else { "standalone" };
    for (field, text) in [("mode", mode), ("role", role)] {
        reply.bulk(field.as_bytes());
        reply.bulk(text.as_bytes());
    }
    reply.bulk(b"modules");
    modules::write_all(reply);
    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

fn auth(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let is_open = if session.port.sentinel {
        context.config.startup.sentinel_password.is_empty()
    } else {
        context.users.find(DEFAULT).is_some_and(|known| known.user.is_open())
    };
    let (user, password) = match args.len() {
        2 if is_open => return Err(NO_PASSWORD_SET),
        2 => (DEFAULT, args.at(1)),
        3 => (args.at(1), args.at(2)),
        _ => return Err(CommandError::SYNTAX),
    };
    session.log_in(context, args.name(), user, password)?;
    reply.ok();
    Ok(Verdict::Replied)
}

/// In a RESP2 connection that subscribes to something, the reply has the form of a message.
fn ping(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    match args.len() {
        1 | 2 if session.is_confined() => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(args.get(1).unwrap_or_default());
        }
        1 => reply.simple("PONG"),
        2 => reply.bulk(args.at(1)),
        _ => return Err(CommandError::arity("ping")),
    }
    Ok(Verdict::Replied)
}

fn echo(
    _: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.bulk(args.at(1));
    Ok(Verdict::Replied)
}

fn select(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.select(selected(session.port, context, args)?);
    reply.ok();
    Ok(Verdict::Replied)
}

/// The database that a SELECT request names.
pub fn selected(
    port: slotcast_topology::PortKind,
    context: &Context,
    args: Args<'_>,
) -> Result<u32, CommandError> {
    selectable(port, context, args.at(1))
}

/// The database of this number, if the port has it.
pub(crate) fn selectable(
    port: slotcast_topology::PortKind,
    context: &Context,
    number: &[u8],
) -> Result<u32, CommandError> {
    let is_other = parse_i64(number).is_some_and(|number| number != 0);
    let lacks_others = |topology: &Topology| topology.shards.len() > 1 && topology.whole(1).is_none();
    match context.view().filter(|view| !port.standalone || lacks_others(&view.topology)) {
        None => database(number, context.config.startup.databases),
        Some(_) if is_other => Err(with_remedy(CommandError::not_in_cluster("select"), context, port)),
        Some(_) => database(number, 1),
    }
}

fn reset(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.speak(Proto::Resp2);
    session.become_user(Login::begin(&context.users));
    session.select(0);
    session.accept_replicas(false);
    session.linearizable = false;
    session.asking = false;
    session.replies = Replies::On;
    session.transaction = Transaction::default();
    session.track(Tracking::default());
    session.follow(None);
    session.client.profile.lock().near_cache = None;
    session.stamped = false;
    session.monitors = false;
    pubsub::leave_all(session, context);
    session.no_touch = false;
    let mut profile = session.client.profile.lock();
    profile.name.clear();
    (profile.no_evict, profile.no_touch) = (false, false);
    profile.monitors = false;
    reply.simple("RESET");
    Ok(Verdict::Tracking)
}

fn quit(_: &mut Session, _: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    reply.ok();
    Ok(Verdict::Close)
}

fn readonly(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    in_cluster(session, context)?;
    session.accept_replicas(true);
    reply.ok();
    Ok(Verdict::Replied)
}

fn readwrite(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    in_cluster(session, context)?;
    session.accept_replicas(false);
    reply.ok();
    Ok(Verdict::Replied)
}

fn asking(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    in_cluster(session, context)?;
    session.asking = true;
    reply.ok();
    Ok(Verdict::Replied)
}

fn in_cluster(session: &Session, context: &Context) -> Result<(), CommandError> {
    if context.shows_cluster(session.port) { Ok(()) } else { Err(CLUSTER_DISABLED) }
}
