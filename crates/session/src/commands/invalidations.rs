//! INVALIDATIONS: the stream of what a cache has to drop, from where it stood.
//!
//! Not Redis's: `CLIENT TRACKING` is, which forgets what it has told. The reply to SUBSCRIBE says of each shard how its
//! part begins; what follows are pushes ([`slotcast_wire::invalidation`]), written by the connection whenever its socket
//! takes more. Here is only what was asked for.

use std::collections::BTreeSet;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_command::unbatched::TAKES_POSITION;
use slotcast_tracking::feed::{Feed, SlotOwners};
use slotcast_tracking::gathered::Wishes;
use slotcast_tracking::pace::Pace;
use slotcast_tracking::slots::Slots;
use slotcast_wire::args::Args;
use slotcast_wire::invalidation::write_ranges;
use slotcast_wire::number::parse_i64;
use slotcast_wire::position::Position;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::slot::SLOTS;

use crate::Session;
use crate::cluster::naming::Naming;
use crate::commands::connection::selectable;
use crate::context::Context;
use crate::row::Row;
use crate::shared::near_cache::NearCache;
use crate::state::following::{Following, ShardSlots};
use crate::users::selector::Selector;
use crate::verdict::Verdict;

const OWN: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::NO_MULTI);

/// The rows of this file.
pub const ROWS: &[Row] = &[Row::container("invalidations", SUBCOMMANDS).unbatched(TAKES_POSITION).docs(
    "connection",
    "8.0.0",
    "Depends on subcommand.",
    "A container for commands about the stream of invalidations.",
)];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Row] = &[
    Row::new("subscribe", -2, subscribe).flags(OWN)
        .docs("connection", "8.0.0", "O(N) where N is the number of changes since the positions given.",
            "Pushes which keys change, of all shards with a replica here: from positions on that were reached before, or from now on."),
    Row::new("unsubscribe", 2, unsubscribe).flags(OWN)
        .docs("connection", "8.0.0", "O(1)", "Ends the pushes."),
    Row::new("ack", -3, acknowledge).flags(OWN)
        .docs("connection", "8.0.0", "O(1)", "Says how far the pushes have been taken in, for STATUS and CACHES."),
    Row::new("confirm", -2, confirm).flags(OWN)
        .docs("connection", "8.0.0", "O(N) where N is the number of shards.",
            "Like ACK, and has the pending pushes and a heartbeat follow at once. Returns a counter of evicted keys."),
    Row::new("prefixes", 2, prefixes).flags(OWN)
        .docs("connection", "8.0.0", "O(N) where N is the number of the user's key patterns.",
            "Returns how the keys begin whose changes this user may be told. An empty one stands for all."),
    Row::new("status", 2, status).flags(OWN)
        .docs("connection", "8.0.0", "O(1)", "Returns each shard's invalidation log and how far this connection has come in it."),
    Row::new("identify", 5, identify).flags(OWN)
        .docs("connection", "8.0.0", "O(1)", "Gives the id, name and language of the near cache that follows over this connection, for CACHES."),
    Row::new("caches", 2, caches).flags(OWN.or(Flags::ADMIN)).tips(&["nondeterministic_output"])
        .docs("connection", "8.0.0", "O(N) where N is the number of client connections in the cluster.",
            "Lists the near caches that are connected to any node, with their positions and lag."),
];

/// Prefixes of a subscription.
const MAX_PREFIXES: usize = 64;
/// Bytes of one of them.
const MAX_PREFIX: usize = 1024;
/// Keys a cache may say that it holds.
const MAX_L1: i64 = 1_000_000;
/// Pushes that a subscriber may ask to get without delay.
const MAX_BURST: i64 = 10_000;
/// Bytes of a near cache's id, of its name and of its language.
const MAX_LABEL: usize = 256;
const DEFAULT_HEARTBEAT: Duration = Duration::from_millis(250);

const NEEDS_RESP3: CommandError = CommandError::text(
    "ERR The stream of invalidations needs RESP3, since it is pushed: send HELLO 3 first. XREAD reads the same from __inval__:{tag}",
);
const NOT_SUBSCRIBED: CommandError =
    CommandError::text("ERR This connection has not subscribed: INVALIDATIONS SUBSCRIBE comes first");
const BAD_POSITION: CommandError =
    CommandError::text("ERR Invalid position: shard:lineage:index was expected");

/// What SUBSCRIBE asks for.
struct Asked {
    wishes: Wishes,
    heartbeat: Duration,
    max_delay: Duration,
    burst: u32,
    from: Vec<Position>,
}

fn subscribe(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    if session.proto != Proto::Resp3 {
        return Err(NEEDS_RESP3);
    }
    let Asked { wishes, heartbeat, max_delay, burst, from } = parse(args, session, context)?;
    session.check_hearing(context, &wishes.interest.prefixes)?;
    let database = wishes.interest.database.unwrap_or(0);
    // First of all: from here on no change is left out.
    let mut following = Following {
        listening: context.rings.listen(wishes.interest.clone(), session.client.clone()),
        feed: Feed::new(wishes),
        heartbeat,
        pace: Pace::new(max_delay, burst),
        is_heartbeat_wanted: true,
        is_standalone: session.port.standalone,
    };
    let shard_slots = ShardSlots { view: context.view(), database };
    let shards = shards(context, &shard_slots);
    reply.map(shards.len());
    for shard in shards {
        let from = from.iter().find(|from| from.shard == shard.0).map(|from| (from.lineage, from.index));
        let (slots, epoch) = shard_slots.slots(shard);
        // A copy whose history isn't known yet has no positions to give.
        let ring = context.log(shard, session.port.standalone).filter(|ring| ring.has_history());
        let (start, position, elsewhere) = match ring {
            Some(ring) => {
                let (start, position) = following.feed.follow(shard, &ring, from);
                (start.name(), position, String::new())
            }
            None => {
                following.feed.expect(shard, from);
                (
                    "notserved",
                    Position::default(),
                    master(&shard_slots, shard, session.port.tls, Naming::of(context, &session.client)),
                )
            }
        };
        reply.integer(shard.0.into());
        reply.array(6);
        reply.bulk(start.as_bytes());
        reply.integer(position.lineage as i64);
        reply.integer(position.index as i64);
        reply.integer(epoch as i64);
        write_ranges(reply, &slots.and(&following.feed.wishes().slots).ranges());
        reply.bulk(elsewhere.as_bytes());
    }
    session.follow(Some(Box::new(following)));
    Ok(Verdict::Replied)
}

/// The shards that have the database.
fn shards(context: &Context, shard_slots: &ShardSlots) -> Vec<GroupId> {
    match &shard_slots.view {
        Some(view) => {
            view.topology.shards.keys().copied().filter(|shard| shard_slots.includes(*shard)).collect()
        }
        None => context.keyspaces.load().keys().copied().collect(),
    }
}

/// The address of a shard's leader.
fn master(shard_slots: &ShardSlots, shard: GroupId, tls: bool, naming: Naming) -> String {
    let node = shard_slots.view.as_ref().and_then(|view| view.topology.nodes.get(&view.master(shard)?));
    node.map(|node| format!("{}:{}", naming.host(node), node.ports().of(tls))).unwrap_or_default()
}

fn unsubscribe(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    session.follow(None);
    reply.ok();
    Ok(Verdict::Replied)
}

fn acknowledge(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    note_positions(session, context, args)?;
    reply.ok();
    Ok(Verdict::Replied)
}

fn confirm(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    note_positions(session, context, args)?;
    if let Some(following) = &mut session.following {
        following.is_heartbeat_wanted = true;
    }
    let rings = context.rings.at_port(session.port.standalone);
    reply.integer(rings.values().map(|ring| ring.evicted()).sum::<u64>() as i64);
    Ok(Verdict::Replied)
}

fn note_positions(session: &mut Session, context: &Context, args: Args<'_>) -> Result<(), CommandError> {
    let Some(following) = &mut session.following else { return Err(NOT_SUBSCRIBED) };
    let positions: Vec<Position> = args.from(2).iter().map(position).collect::<Result<_, _>>()?;
    positions.iter().for_each(|position| following.feed.acknowledge(*position));
    let rings = context.rings.at_port(session.port.standalone);
    let here = positions.into_iter().filter(|position| rings.contains_key(&GroupId(position.shard)));
    session.show_positions(here, context.clock.now());
    Ok(())
}

/// `id name language`
fn identify(
    session: &mut Session,
    _: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (id, name, language) = (label(args.at(2))?, label(args.at(3))?, label(args.at(4))?);
    let mut profile = session.client.profile.lock();
    let known = profile.near_cache.take().filter(|known| known.id == id);
    let positions = known.map(|known| known.positions).unwrap_or_default();
    profile.near_cache = Some(Box::new(NearCache { id, name, language, positions }));
    reply.ok();
    Ok(Verdict::Replied)
}

fn label(word: &[u8]) -> Result<String, CommandError> {
    let fits = |text: &&str| (1..=MAX_LABEL).contains(&text.len()) && !text.contains(char::is_control);
    std::str::from_utf8(word).ok().filter(fits).map(str::to_owned).ok_or_else(|| {
        let text = format!(
            "ERR Id, name and language must be 1 to {MAX_LABEL} bytes of UTF-8 without control characters"
        );
        CommandError(text.into())
    })
}

fn caches(_: &mut Session, _: &Context, _: Args<'_>, _: &mut Reply<'_>) -> Result<Verdict, CommandError> {
    Ok(Verdict::ListCaches)
}

/// What a cache keeps that has been told no prefixes: of other keys it could not learn that they have changed.
fn prefixes(
    session: &mut Session,
    _: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let readable = session.login.user().selectors().flat_map(Selector::readable);
    let mut prefixes: BTreeSet<&[u8]> = readable.filter(|prefix| prefix.len() <= MAX_PREFIX).collect();
    if prefixes.contains(&b""[..]) {
        prefixes = BTreeSet::from([&b""[..]]);
    }
    reply.array(prefixes.len().min(MAX_PREFIXES));
    prefixes.into_iter().take(MAX_PREFIXES).for_each(|prefix| reply.bulk(prefix));
    Ok(Verdict::Replied)
}

fn status(
    session: &mut Session,
    context: &Context,
    _: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let rings = context.rings.at_port(session.port.standalone);
    let standings: std::collections::BTreeMap<_, _> =
        session.following.iter().flat_map(|following| following.feed.standings()).collect();
    reply.map(rings.len());
    for (shard, ring) in rings.iter() {
        let (extent, standing) = (ring.extent(), standings.get(shard));
        reply.integer(shard.0.into());
        reply.map(4 + 2 * usize::from(standing.is_some()));
        let mut fields = vec![
            ("lineage", extent.lineage),
            ("floor", extent.floor),
            ("head", extent.head),
            ("bytes", extent.bytes as u64),
        ];
        if let Some(standing) = standing {
            fields.extend([("told", standing.told.index), ("acked", standing.acknowledged)]);
        }
        for (name, value) in fields {
            reply.bulk(name.as_bytes());
            reply.integer(value as i64);
        }
    }
    Ok(Verdict::Replied)
}

/// `[DB n] [PREFIX p]... [SLOTS a-b ...] [REASONS] [L1SIZE n] [HEARTBEAT ms] [MAXDELAY us] [BURST n] [FROM shard:lineage:index ...]`
fn parse(args: Args<'_>, session: &Session, context: &Context) -> Result<Asked, CommandError> {
    let mut asked = Asked {
        wishes: Wishes::default(),
        heartbeat: DEFAULT_HEARTBEAT,
        max_delay: Duration::ZERO,
        burst: 1,
        from: Vec::new(),
    };
    let mut words = args.from(2).iter().peekable();
    while let Some(word) = words.next() {
        match word.to_ascii_uppercase().as_slice() {
            b"DB" => {
                let number = words.next().ok_or(CommandError::SYNTAX)?;
                asked.wishes.interest.database = Some(selectable(session.port, context, number)?);
            }
            b"PREFIX" => add_prefix(&mut asked.wishes.interest.prefixes, words.next())?,
            b"REASONS" => asked.wishes.has_reasons = true,
            b"BURST" => asked.burst = number(words.next(), 1..=MAX_BURST)? as u32,
            b"SLOTS" => {
                let mut slots = Slots::default();
                let first = words.next().and_then(range).ok_or(CommandError::SYNTAX)?;
                first.for_each(|slot| slots.insert(slot));
                while let Some(range) = words.peek().and_then(|word| range(word)) {
                    range.for_each(|slot| slots.insert(slot));
                    words.next();
                }
                asked.wishes.slots = slots;
            }
            b"L1SIZE" => asked.wishes.max_keys = number(words.next(), 1..=MAX_L1)? as usize,
            b"HEARTBEAT" => asked.heartbeat = Duration::from_millis(number(words.next(), 10..=60_000)?),
            b"MAXDELAY" => asked.max_delay = Duration::from_micros(number(words.next(), 0..=1_000_000)?),
            b"FROM" => asked.from = words.by_ref().map(position).collect::<Result<_, _>>()?,
            _ => return Err(CommandError::SYNTAX),
        }
    }
    Ok(asked)
}

/// Takes the argument of a `PREFIX` option.
pub(crate) fn add_prefix(prefixes: &mut Vec<Box<[u8]>>, word: Option<&[u8]>) -> Result<(), CommandError> {
    let prefix = word.ok_or(CommandError::SYNTAX)?;
    if prefix.len() > MAX_PREFIX || prefixes.len() == MAX_PREFIXES {
        let text = format!("ERR At most {MAX_PREFIXES} prefixes of {MAX_PREFIX} bytes are allowed");
        return Err(CommandError(text.into()));
    }
    prefixes.push(prefix.into());
    Ok(())
}

fn number(word: Option<&[u8]>, range: std::ops::RangeInclusive<i64>) -> Result<u64, CommandError> {
    let number = word.and_then(parse_i64).filter(|number| range.contains(number));
    number.map(|number| number as u64).ok_or(CommandError::OUT_OF_RANGE)
}

/// `a-b` or `a`.
fn range(word: &[u8]) -> Option<std::ops::RangeInclusive<u16>> {
    let text = std::str::from_utf8(word).ok()?;
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let slot = |text: &str| text.parse::<u16>().ok().filter(|slot| usize::from(*slot) < SLOTS);
    Some(slot(first)?..=slot(last)?).filter(|range| !range.is_empty())
}

fn position(word: &[u8]) -> Result<Position, CommandError> {
    std::str::from_utf8(word).ok().and_then(|text| text.parse().ok()).ok_or(BAD_POSITION)
}
