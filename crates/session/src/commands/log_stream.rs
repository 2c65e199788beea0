//! The invalidation logs as streams that ordinary clients can read: XREAD, XRANGE and XINFO STREAM on `__inval__:{tag}`.
//!
//! The key's slot says which shard's; nothing is stored under it. Any node with a copy of the shard answers, whoever leads
//! it, so a client that has lost its connection goes on at another node with the last id it has seen. An id is
//! `index-number`, the change's place in its log entry. An entry is `lineage n key k` or `lineage n flush reason slots
//! a-b,...`; what the log does not reach back to is such a flush too. Under all other names the same commands read streams
//! (`command::stream`).

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::{GroupId, StreamId};
use slotcast_command::error::CommandError;
use slotcast_command::spec::Flags;
use slotcast_command::stream::{UNBALANCED, id, interval, timeout};
use slotcast_command::unbatched::TAKES_POSITION;
use slotcast_raft::group::Group;
use slotcast_topology::view::View;
use slotcast_tracking::excerpt::Excerpt;
use slotcast_tracking::feed::SlotOwners;
use slotcast_tracking::ring::{Extent, Ring};
use slotcast_wire::args::Args;
use slotcast_wire::invalidation::LOG_PREFIX;
use slotcast_wire::number::parse_i64;
use slotcast_wire::position::Position;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::Session;
use crate::cluster::naming::Naming;
use crate::commands::invalidations::add_prefix;
use crate::context::Context;
use crate::row::Row;
use crate::state::following::ShardSlots;
use crate::state::reading::{Reading, write};
use crate::verdict::Verdict;

/// The rows of this file, by the whole names of the commands that also read ordinary streams.
pub const ROWS: &[Row] = &[
    Row::new("xread", -4, read)
        .unbatched(TAKES_POSITION)
        .flags(Flags::READONLY.or(Flags::BLOCKING).or(Flags::NO_MULTI)),
    Row::new("xrange", -4, range).unbatched(TAKES_POSITION).flags(Flags::READONLY),
    Row::new("xinfo|stream", -3, describe).unbatched(TAKES_POSITION).flags(Flags::READONLY),
];

/// Changes in a reply, at most.
const MAX_COUNT: usize = 10_000;
/// Logs read at once.
const MAX_STREAMS: usize = 1024;

const NO_STREAM: CommandError =
    CommandError::text("ERR Invalidation logs and other streams cannot be read at once");
/// XREAD [COUNT n] [BLOCK ms] [PREFIX p]... STREAMS key... id...
fn read(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let mut reading = parse(args, session, context)?;
    let rings = context.rings.at_port(session.port.standalone);
    let positions = reading.streams.iter().filter_map(|(_, shard, after)| {
        Some(Position { shard: shard.0, lineage: rings.get(shard)?.lineage(), index: after.ms })
    });
    session.show_positions(positions, context.clock.now());
    let mut frames = Vec::new();
    if reading.read(context, &mut frames) {
        reply.raw(&frames);
    } else if reading.block.is_some() {
        return Ok(Verdict::Read(Box::new(reading)));
    } else {
        reply.null_array();
    }
    Ok(Verdict::Replied)
}

fn parse(args: Args<'_>, session: &Session, context: &Context) -> Result<Reading, CommandError> {
    let mut reading = Reading {
        streams: Vec::new(),
        count: MAX_COUNT,
        prefixes: Vec::new(),
        block: None,
        proto: session.proto,
        is_standalone: session.port.standalone,
    };
    let mut at = 1;
    loop {
        let word = args.get(at).ok_or(CommandError::SYNTAX)?.to_ascii_uppercase();
        at += 1;
        match word.as_slice() {
            b"STREAMS" => break,
            b"COUNT" => reading.count = count(args.get(at))?,
            b"PREFIX" => add_prefix(&mut reading.prefixes, args.get(at))?,
            b"BLOCK" => {
                let wait = timeout(args.get(at).unwrap_or_default())?;
                reading.block = Some(Duration::from_millis(wait));
            }
            _ => return Err(CommandError::SYNTAX),
        }
        at += 1;
    }
    session.check_hearing(context, &reading.prefixes)?;
    // Before `$` is looked up: from here on no change is left out.
    context.rings.want();
    let rest = args.len() - at;
    if rest == 0 || !rest.is_multiple_of(2) || rest / 2 > MAX_STREAMS {
        return Err(UNBALANCED);
    }
    for n in 0..rest / 2 {
        let (key, after) = (args.at(at + n), args.at(at + rest / 2 + n));
        let (shard, ring) = log_of(key, session, context)?;
        let after = match after {
            b"$" => StreamId { ms: ring.extent().head, seq: u64::MAX },
            after => id(after, 0)?,
        };
        reading.streams.push((key.into(), shard, after));
    }
    Ok(reading)
}

/// XRANGE key start end [COUNT n] [PREFIX p]...
fn range(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (mut most, mut prefixes) = (MAX_COUNT, Vec::new());
    for at in (4..args.len()).step_by(2) {
        match (args.at(at).to_ascii_uppercase().as_slice(), args.get(at + 1)) {
            (b"COUNT", word @ Some(_)) => most = count(word)?,
            (b"PREFIX", word) => add_prefix(&mut prefixes, word)?,
            _ => return Err(CommandError::SYNTAX),
        }
    }
    session.check_hearing(context, &prefixes)?;
    context.rings.want();
    let (shard, ring) = log_of(args.at(1), session, context)?;
    let (start, end) = interval(args.at(2), args.at(3))?;
    let excerpt = match start.previous() {
        Some(after) => Excerpt::after(&ring, after, end, most, &prefixes),
        None => Excerpt::from_floor(&ring, end, most, &prefixes),
    };
    write(&excerpt, &ShardSlots(context.view()), shard, reply);
    Ok(Verdict::Replied)
}

/// `XINFO STREAM key [FULL]`
fn describe(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (shard, ring) = log_of(args.at(2), session, context)?;
    // Readers take the lineage as proof that their ids still hold, and this replica's may be out of a backup. A follower
    // knows better only when it has applied what its leader had. Asked first: the log is of a new lineage before that.
    // A mirror is taken only from a leader that knows.
    let is_mirror = context.rings.ring(shard).is_none_or(|own| !Arc::ptr_eq(&own, &ring));
    let is_continuous = is_mirror
        || context.cluster.is_none()
        || context.groups.load().get(&shard).and_then(Group::as_of).is_some();
    let before =
        session.pinned_log.as_ref().filter(|pinned| pinned.shard == shard).and_then(|pinned| pinned.before);
    let extent = ring.extent();
    let (lineage, head) = before.unwrap_or((extent.lineage, extent.head));
    let extent = Extent { lineage: if is_continuous { lineage } else { 0 }, head, ..extent };
    let is_full = args.get(3).is_some_and(|word| word.eq_ignore_ascii_case(b"full"));
    reply.map(6 + usize::from(is_full));
    for (name, index) in [("last-generated-id", extent.head), ("max-deleted-entry-id", extent.floor)] {
        reply.bulk(name.as_bytes());
        reply.bulk(StreamId { ms: index, seq: u64::MAX }.to_string().as_bytes());
    }
    for (name, value) in [("lineage", extent.lineage), ("bytes", extent.bytes as u64), ("groups", 0)] {
        reply.bulk(name.as_bytes());
        reply.integer(value as i64);
    }
    // As text, because some clients round large integers.
    let position = Position { shard: shard.0, lineage: extent.lineage, index: extent.head };
    reply.bulk(b"position");
    reply.bulk(position.to_string().as_bytes());
    if is_full {
        let ranges = ShardSlots(context.view()).slots(shard).0.ranges();
        let ranges: Vec<String> = ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        reply.bulk(b"slots");
        reply.bulk(ranges.join(",").as_bytes());
    }
    Ok(Verdict::Replied)
}

fn count(word: Option<&[u8]>) -> Result<usize, CommandError> {
    let count = word.and_then(parse_i64).ok_or(CommandError::NOT_INTEGER)?;
    // As in Redis: none, or less, is no limit; here there is always one.
    Ok(usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(MAX_COUNT).min(MAX_COUNT))
}

/// The log a key stands for. A node without a copy of the shard names its leader.
fn log_of(key: &[u8], session: &Session, context: &Context) -> Result<(GroupId, Arc<Ring>), CommandError> {
    if !key.starts_with(LOG_PREFIX) {
        return Err(NO_STREAM);
    }
    let (slot, view) = (slot_of(key), context.view());
    let here = context.keyspaces.load();
    let shard = match &view {
        Some(view) => view.topology.slots.owner(slot),
        None => here.keys().next().copied(),
    };
    if let Some(pinned) = session.pinned_log.as_ref().filter(|pinned| Some(pinned.shard) == shard) {
        return Ok((pinned.shard, pinned.ring.clone()?));
    }
    let ring = shard.and_then(|shard| context.log(shard, session.port.standalone));
    if let (Some(shard), Some(ring)) = (shard, ring) {
        return Ok((shard, ring));
    }
    if session.port.standalone && shard.is_some() {
        return Err(CommandError::text(
            "ERR This takes a replica of the shard on this node, and there is none",
        ));
    }
    let leader = |view: &View| {
        let node = view.topology.nodes.get(&view.master(shard?)?)?;
        let moved = Naming::of(context, &session.client).moved(slot, node, session.port.tls);
        Some(CommandError(moved.to_string().into()))
    };
    Err(view.as_deref().and_then(leader).unwrap_or(CommandError::text("CLUSTERDOWN Hash slot not served")))
}
