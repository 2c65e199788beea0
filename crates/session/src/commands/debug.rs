//! DEBUG: the few subcommands that clients' tests call. Refused unless `enable-debug-command` allows it, as in Redis.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::time::Millis;
use slotcast_command::error::CommandError;
use slotcast_command::keys::object::encoding_of;
use slotcast_command::spec::Flags;
use slotcast_config::setting::DebugAccess;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::snapshot::HASHES;
use slotcast_keyspace::snapshot::cut::Cut;
use slotcast_keyspace::snapshot::hold::{SCRIPT_PATIENCE, hold, hold_between_scripts};
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_f64;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::slot_of;

use crate::Session;
use crate::context::Context;
use crate::row::Row;
use crate::table::entries;
use crate::verdict::Verdict;

/// The rows of this file.
pub const ROWS: &[Row] = &[Row::new("debug", -2, debug)
    .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
    .docs(
        "server",
        "1.0.0",
        "Depends on subcommand.",
        "Helps to test clients: DIGEST, OBJECT, PROTOCOL, SLEEP.",
    )];

const NOT_ALLOWED: CommandError = CommandError::text(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);

/// Whether `enable-debug-command` lets a client use it.
pub fn is_allowed(session: &Session, context: &Context) -> bool {
    match context.config.startup.enable_debug_command {
        DebugAccess::Yes => true,
        DebugAccess::Local => session.client.addr.ip().is_loopback(),
        DebugAccess::No => false,
    }
}

fn debug(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if !is_allowed(session, context) {
        return Err(NOT_ALLOWED);
    }
    match (args.at(1).to_ascii_lowercase().as_slice(), args.len()) {
        (b"sleep", 3) => {
            let seconds = parse_f64(args.at(2)).unwrap_or(0.0);
            return Ok(Verdict::Sleep(Duration::try_from_secs_f64(seconds).unwrap_or(Duration::ZERO)));
        }
        (b"digest", 2) => reply.simple(&format!("{:040x}", digest_of_all(context)?)),
        (b"object", 3..) => object(session, context, args.at(2), reply)?,
        (b"diverge", 3) => reply.integer(diverge(context, args.at(2)) as i64),
        (b"set-fence", 3) => {
            context.clients.are_unfenced.store(args.at(2) == b"0", Relaxed);
            reply.ok();
        }
        (b"unbatched", 2) => unbatched(session, context, reply),
        (b"protocol", 3) => protocol(args.at(2), reply)?,
        _ => {
            let word = String::from_utf8_lossy(args.at(1));
            let error =
                format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try DEBUG HELP.");
            return Err(CommandError(error.into()));
        }
    }
    Ok(Verdict::Replied)
}

/// The commands that end a write batch at this port, each followed by its reason.
fn unbatched(session: &Session, context: &Context, reply: &mut Reply<'_>) {
    let is_whole = session.port.standalone
        && context.view().is_some_and(|view| view.topology.whole(session.database).is_some());
    let rows = entries().iter().flat_map(|entry| match entry.subcommands {
        [] => std::slice::from_ref(entry),
        subcommands => subcommands,
    });
    let found = Vec::from_iter(rows.filter_map(|entry| Some([entry.name, entry.why_unbatched(is_whole)?])));
    reply.array(2 * found.len());
    for word in found.as_flattened() {
        reply.bulk(word.as_bytes());
    }
}

/// The same on all nodes that have copies of the same shards and have applied as much; 0 without keys.
fn digest_of_all(context: &Context) -> Result<u64, CommandError> {
    let (mut sum, failed) = (0u64, |why: &str| CommandError(format!("ERR No digest: {why}").into()));
    for first in context.keyspaces.load_full().values() {
        let held = match context.cluster {
            Some(_) => hold(first, 0),
            None => hold_between_scripts(first, 0, SCRIPT_PATIENCE).map_err(failed)?,
        };
        let cut = Cut::of_held(first, &held, HASHES);
        drop(held);
        for chunk in cut {
            let hashes = chunk.map_err(|lost| failed(lost.0))?;
            sum = hashes
                .as_chunks()
                .0
                .iter()
                .map(|hash| u64::from_le_bytes(*hash))
                .fold(sum, u64::wrapping_add);
        }
    }
    Ok(sum)
}

/// Removes a key behind the log's back, to test that replicas are compared. From how many keyspaces.
fn diverge(context: &Context, key: &[u8]) -> usize {
    let (slot, now) = (slot_of(key), context.time_of(0, slot_of(key)));
    let shards = context.keyspaces.load();
    let holding = shards.values().filter(|keyspace| keyspace.slot_len(slot) > 0);
    holding.filter(|keyspace| Locked::new(keyspace, &Needs::Slot(slot), now, 0, &Nobody).remove(key)).count()
}

/// What is known of a key's record. There is no address to show.
fn object(
    session: &Session,
    context: &Context,
    key: &[u8],
    reply: &mut Reply<'_>,
) -> Result<(), CommandError> {
    let (slot, now) = (slot_of(key), context.time_of(session.database, slot_of(key)));
    let shards = context.keyspaces.load();
    let owner = context.view().map(|view| view.topology.owner(session.database, slot));
    let first = match owner {
        Some(owner) => owner.and_then(|owner| shards.get(&owner)),
        None => shards.values().next(),
    };
    let first = first.ok_or(CommandError::NO_SUCH_KEY)?;
    let database = first.databases().find(|database| database.number == session.database);
    let keyspace = database.ok_or(CommandError::NO_SUCH_KEY)?;
    let locked = Locked::new(keyspace, &Needs::Slot(slot), now, 0, &Nobody);
    let record = locked.live(key).ok_or(CommandError::NO_SUCH_KEY)?;
    let (encoding, length, idle) =
        (encoding_of(record), record.memory(), record.last_use().idle(now).unwrap_or(0) / 1000);
    reply.simple(&describe_object(encoding, length as u64, idle, now));
    Ok(())
}

/// The reply of DEBUG OBJECT, for a record of so many bytes that has been `idle` for so many seconds.
pub fn describe_object(encoding: &str, length: u64, idle: u64, now: Millis) -> String {
    let used = (now / 1000).saturating_sub(idle) & 0xff_ffff;
    format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{length} lru:{used} lru_seconds_idle:{idle}"
    )
}

/// A reply of each type there is.
fn protocol(kind: &[u8], reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match kind.to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        #[expect(clippy::approx_constant)] // It is Redis's.
        b"double" => reply.double(3.141),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|n| reply.integer(n));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|n| reply.integer(n));
        }
        b"map" => {
            reply.map(3);
            (0..3).for_each(|n| {
                reply.integer(n);
                reply.boolean(n == 1);
            });
        }
        b"attrib" => {
            if reply.attribute(1) {
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if reply.proto() == Proto::Resp2 => {
            return Err(CommandError::text("ERR RESP2 is not supported by this command"));
        }
        b"push" => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            reply.bulk(b"Some real reply following the push reply");
        }
        b"verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"bignum" => reply.big_number("1234567999999999999999999999999999999"),
        _ => {
            return Err(CommandError::text(
                "ERR Wrong protocol type name. Please use one of the following: string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(())
}
