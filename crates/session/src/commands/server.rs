//! Commands about the node and other servers: TIME, ROLE, LOLWUT, WAIT, WAITAOF, MEMORY, MIGRATE, SHUTDOWN.

use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_command::spec::{Find, Flags, KeySpec};
use slotcast_command::unbatched::{ADMINISTERS, WAITS};
use slotcast_config::setting::Durability;
use slotcast_config::shutdown::AtEnd;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::cluster::naming::Naming;
use crate::context::Context;
use crate::info::statistics::memory_statistics;
use crate::introspection::modules;
use crate::row::{Refused, Row};
use crate::shared::allocator;
use crate::shared::copies::Followed;
use crate::state::migration::Migration;
use crate::verdict::{Copies, Verdict};
use crate::{Session, VERSION};

const STOP: Flags = Flags::ADMIN
    .or(Flags::NOSCRIPT)
    .or(Flags::LOADING)
    .or(Flags::STALE)
    .or(Flags::NO_MULTI)
    .or(Flags::ALLOW_BUSY);

/// A key, or if it is empty those behind KEYS.
const MIGRATED: KeySpec = KeySpec { flags: "RW ACCESS DELETE", begin: 3, find: Find::OrBehind("KEYS") };

/// The rows of this file.
#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Row] = &[
    Row::new("time", 1, time).flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .tips(&["nondeterministic_output"])
        .docs("server", "2.6.0", "O(1)", "Returns the node's time: Unix seconds, and microseconds in the second."),
    Row::new("role", 1, role).flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST))
        .categories(&["@admin", "@dangerous"])
        .docs("server", "2.8.12", "O(1)", "Returns the node's role, master, and the nodes that hold replicas of what it leads."),
    Row::new("lolwut", -1, lolwut).flags(Flags::READONLY.or(Flags::FAST))
        .docs("server", "5.0.0", "", "Returns slotcast's version."),
    Row::new("wait", 3, wait).unbatched(WAITS).categories(&["@connection"])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .docs("generic", "3.0.0", "O(1)", "Waits until as many replicas hold the connection's writes; returns how many do."),
    Row::new("waitaof", 4, waitaof).unbatched(WAITS).categories(&["@connection"])
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .docs("generic", "7.2.0", "O(1)", "Waits until the connection's writes are on this node's disk and on as many replicas' disks; returns on how many they are."),
    Row::container("memory", MEMORY)
        // MEMORY USAGE is about a key: `command::keys::object` has it.
        .refuses(&[Refused { names: &["malloc-stats"], why: "the allocator looks after itself" }])
        .docs("server", "4.0.0", "Depends on subcommand.", "A container for commands about memory."),
    Row::container("module", MODULE)
        .refuses(&[Refused { names: &["load", "loadex", "unload"], why: "JSON and Bloom filters are built in, and no module can be loaded" }])
        .docs("server", "4.0.0", "Depends on subcommand.", "A container for commands about modules."),
    Row::new("migrate", -6, migrate).unbatched(WAITS).flags(Flags::WRITE.or(Flags::MOVABLEKEYS)).keys(&[MIGRATED])
        .categories(&["@keyspace", "@dangerous"]).tips(&["nondeterministic_output"])
        .docs("generic", "2.6.0", "O(N) for each key, to write its value here and to read it there.",
            "Moves keys to another server, each as a whole."),
    Row::new("replicaof", 3, replicaof).flags(REPLICA)
        .docs("server", "5.0.0", "O(1)", "Confirms with NO ONE that the node is no Redis's replica."),
    Row::new("slaveof", 3, replicaof).flags(REPLICA)
        .docs("server", "1.0.0", "O(1)", "Confirms with NO ONE that the node is no Redis's replica."),
    Row::new("monitor", 1, monitor)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .docs("server", "1.0.0", "", "Shows all requests that the node receives, as they come."),
    Row::new("shutdown", -1, shutdown).flags(STOP)
        .docs("server", "1.0.0", "O(1)", "Stops the node in order."),
];

const FIGURES: &[&str] = &["nondeterministic_output", "request_policy:all_shards", "response_policy:special"];

#[rustfmt::skip] // a row reads as a row
const MEMORY: &[Row] = &[
    Row::new("stats", 2, memory_statistics).unbatched(ADMINISTERS).tips(FIGURES)
        .docs("server", "4.0.0", "O(1)", "Returns figures about the keys' memory."),
    Row::new("doctor", 2, memory_report).unbatched(ADMINISTERS).tips(FIGURES)
        .docs("server", "4.0.0", "O(1)", "Says in words how memory stands."),
    Row::new("purge", 2, purge).unbatched(ADMINISTERS).tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .docs("server", "4.0.0", "O(1)", "Returns free pages to the system at once."),
];

#[rustfmt::skip]
const MODULE: &[Row] = &[
    Row::new("list", 2, modules).flags(Flags::ADMIN.or(Flags::NOSCRIPT)).tips(&["nondeterministic_output_order"])
        .docs("server", "4.0.0", "O(1)", "Returns the modules of Redis whose commands are built in."),
];

const REPLICA: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE).or(Flags::NO_ASYNC_LOADING);

fn purge(_: &mut Session, _: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    allocator::purge();
    reply.ok();
    Ok(Verdict::Replied)
}

fn modules(
    _: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    modules::write_all(reply);
    Ok(Verdict::Replied)
}

/// Copies are a cluster's concern.
fn replicaof(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if context.cluster.is_some() {
        return Err(CommandError::text(
            "ERR REPLICAOF not allowed in cluster mode. To copy a running Redis, use slotcast follow",
        ));
    }
    if !args.at(1).eq_ignore_ascii_case(b"no") || !args.at(2).eq_ignore_ascii_case(b"one") {
        return Err(CommandError::text(
            "ERR A single node has no replicas; a cluster keeps them (cluster-enabled yes). To copy a running Redis, use slotcast follow",
        ));
    }
    reply.ok();
    Ok(Verdict::Replied)
}

fn time(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let now = context.clock.machine_micros();
    reply.array(2);
    reply.bulk_integer((now / 1_000_000) as i64);
    reply.bulk_integer((now % 1_000_000) as i64);
    Ok(Verdict::Replied)
}

/// With the nodes that hold copies of what this one leads, as INFO's replication section has them.
fn role(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let naming = Naming::of(context, &session.client);
    if let Some(Followed { host, port, answers, offset }) = context.followed(session.port) {
        reply.array(5);
        reply.bulk(b"slave");
        reply.bulk(naming.reachable(&host).as_bytes());
        reply.integer(port.into());
        reply.bulk(if answers { b"connected" } else { b"connect" });
        reply.integer(offset as i64);
        return Ok(Verdict::Replied);
    }
    let replicas = context.replicas_shown_at(session.port);
    reply.array(3);
    reply.bulk(b"master");
    reply.integer(replicas.written as i64);
    reply.array(replicas.nodes.len());
    for replica in &replicas.nodes {
        reply.array(3);
        reply.bulk(naming.reachable(&replica.host).as_bytes());
        [u64::from(replica.port), replica.offset]
            .iter()
            .for_each(|figure| reply.bulk(figure.to_string().as_bytes()));
    }
    Ok(Verdict::Replied)
}

fn lolwut(_: &mut Session, _: &Context, _: Args<'_>, reply: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    reply.verbatim("txt", format!("slotcast ver. {VERSION}\n").as_bytes());
    Ok(Verdict::Replied)
}

/// A single node has no replicas and never will: there is nothing to wait for.
fn wait(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let replicas = parse_i64(args.at(1)).ok_or(CommandError::NOT_INTEGER)?;
    let timeout = timeout(args.at(2))?;
    if context.cluster.is_none() {
        reply.integer(0);
        return Ok(Verdict::Replied);
    }
    Ok(Verdict::Wait(Copies { on_disk: None, replicas: usize::try_from(replicas).unwrap_or(0), timeout }))
}

fn waitaof(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let local = parse_i64(args.at(1)).ok_or(CommandError::NOT_INTEGER)?;
    if !(0..=1).contains(&local) {
        return Err(CommandError::text("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = parse_i64(args.at(2)).ok_or(CommandError::NOT_INTEGER)?;
    let replicas = usize::try_from(replicas)
        .map_err(|_| CommandError::text("ERR value is out of range, must be positive"))?;
    let timeout = timeout(args.at(3))?;
    if let Some(journal) = context.journal() {
        let is_on_disk = journal.is_on_disk(session.journaled.written(&journal));
        if local > 0 && !is_on_disk {
            return Ok(Verdict::Wait(Copies { on_disk: Some(true), replicas, timeout }));
        }
        reply.array(2);
        reply.integer(is_on_disk.into());
        reply.integer(0);
        return Ok(Verdict::Replied);
    }
    let error = match (&context.cluster, context.config.startup.durability) {
        (None, _) => "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        (_, Durability::Memory) => {
            "ERR WAITAOF cannot be used when numlocal is set but durability is memory."
        }
        _ => return Ok(Verdict::Wait(Copies { on_disk: Some(local > 0), replicas, timeout })),
    };
    if local > 0 {
        return Err(CommandError::text(error));
    }
    // Nothing is ever on a disk.
    reply.array(2);
    reply.integer(0);
    reply.integer(0);
    Ok(Verdict::Replied)
}

/// Milliseconds; zero: without limit.
fn timeout(word: &[u8]) -> Result<Duration, CommandError> {
    let timeout =
        parse_i64(word).ok_or(CommandError::text("ERR timeout is not an integer or out of range"))?;
    let timeout = u64::try_from(timeout).map_err(|_| CommandError::text("ERR timeout is negative"))?;
    Ok(Duration::from_millis(timeout))
}

/// Keys and bytes of the keyspaces this node holds a copy of.
fn held(context: &Context) -> (u64, u64) {
    let keyspaces = context.keyspaces.load();
    let databases = keyspaces.values().flat_map(|keyspace| keyspace.databases());
    databases.map(|keyspace| keyspace.usage()).fold((0, 0), |(keys, bytes), usage| {
        (keys + usage.keys.max(0) as u64, bytes + usage.bytes.max(0) as u64)
    })
}

fn memory_report(
    _: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (keys, bytes) = held(context);
    let live = context.config.live();
    let text = match live.maxmemory {
        0 => format!("{keys} keys take {bytes} bytes; maxmemory sets no limit.\n"),
        limit => {
            format!("{keys} keys take {bytes} bytes, {} % of maxmemory.\n", bytes.saturating_mul(100) / limit)
        }
    };
    reply.verbatim("txt", text.as_bytes());
    Ok(Verdict::Replied)
}

fn monitor(
    _: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    reply.ok();
    Ok(Verdict::Monitor)
}

fn migrate(_: &mut Session, _: &Context, args: Args<'_>, _: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    Migration::parse(args).map(|migration| Verdict::Migrate(Box::new(migration)))
}

fn shutdown(
    _: &mut Session,
    context: &Context,
    args: Args<'_>,
    _: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let mut wish = AtEnd::default();
    for option in args.from(1) {
        if option.eq_ignore_ascii_case(b"abort") {
            return Err(CommandError::text("ERR No shutdown in progress."));
        }
        wish = wish.with(option).ok_or(CommandError::SYNTAX)?;
    }
    context.saves.at_end(wish);
    Ok(Verdict::Shutdown)
}
