//! The invalidation logs as streams that ordinary clients can read: XREAD, XRANGE and XINFO STREAM on `__inval__:{tag}`.
//!
//! The key's slot and the database say which shard's; nothing is stored under it. Any node with a copy of the shard answers, whoever leads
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
use slotcast_tracking::interest::Interest;
use slotcast_tracking::ring::{Extent, Ring};
use slotcast_wire::args::Args;
use slotcast_wire::invalidation::LOG_PREFIX;
use slotcast_wire::number::parse_i64;
use slotcast_wire::position::Position;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;
use tokio::time::Instant;

use crate::Session;
use crate::cluster::naming::Naming;
use crate::commands::connection::selectable;
use crate::commands::invalidations::add_prefix;
use crate::context::Context;
use crate::row::Row;
use crate::state::following::ShardSlots;
use crate::state::reading::{Reading, Selection};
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

/// The options of XREAD and XRANGE.
struct Options<'a> {
    count: usize,
    /// Not checked yet.
    database: Option<&'a [u8]>,
    prefixes: Vec<Box<[u8]>>,
    has_reasons: bool,
    block: Option<Duration>,
    confirms: bool,
    /// Where the words behind the options begin.
    end: usize,
}

impl<'a> Options<'a> {
    /// XREAD's end with STREAMS. XRANGE's follow its interval, and have neither BLOCK nor CONFIRM.
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let is_read = args.name().eq_ignore_ascii_case(b"xread");
        let mut options = Options {
            count: MAX_COUNT,
            database: None,
            prefixes: Vec::new(),
            has_reasons: false,
            block: None,
            confirms: false,
            end: 0,
        };
        let mut words = args.iter().enumerate().skip(if is_read { 1 } else { 4 });
        while let Some((at, word)) = words.next() {
            let mut value = || words.next().map(|(_, value)| value);
            match word.to_ascii_uppercase().as_slice() {
                b"STREAMS" if is_read => return Ok(Options { end: at + 1, ..options }),
                b"COUNT" => options.count = count(value().ok_or(CommandError::SYNTAX)?)?,
                b"DB" => options.database = Some(value().ok_or(CommandError::SYNTAX)?),
                b"PREFIX" => add_prefix(&mut options.prefixes, value())?,
                b"REASONS" => options.has_reasons = true,
                b"BLOCK" if is_read => {
                    options.block = Some(Duration::from_millis(timeout(value().unwrap_or_default())?))
                }
                b"CONFIRM" if is_read => options.confirms = true,
                _ => return Err(CommandError::SYNTAX),
            }
        }
        if is_read { Err(CommandError::SYNTAX) } else { Ok(options) }
    }

    /// What the session asks for, if it may hear of that.
    fn selection(&self, session: &Session, context: &Context) -> Result<Selection, CommandError> {
        let named = self.database.map(|number| selectable(session.port, context, number)).transpose()?;
        session.check_hearing(context, &self.prefixes)?;
        Ok(Selection {
            interest: Interest { database: named, prefixes: self.prefixes.clone() },
            database: named.unwrap_or(session.database),
            count: self.count,
            has_reasons: self.has_reasons,
        })
    }
}

/// The database whose shards the log names in a request stand for: that of its option `DB`, or else the selected one.
pub fn database_of(args: Args<'_>, selected: u32) -> u32 {
    let named = Options::parse(args).ok().and_then(|options| parse_i64(options.database?));
    named.and_then(|number| number.try_into().ok()).unwrap_or(selected)
}

/// `XREAD [COUNT n] [BLOCK ms] [DB n] [PREFIX p]... [REASONS] [CONFIRM] STREAMS key... id...`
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
    if reading.block.is_none() {
        reading.finish(context, &mut frames);
    } else if !reading.read(context, &mut frames) {
        return Ok(Verdict::Read(Box::new(reading)));
    }
    reply.raw(&frames);
    Ok(Verdict::Replied)
}

fn parse(args: Args<'_>, session: &Session, context: &Context) -> Result<Reading, CommandError> {
    let options = Options::parse(args)?;
    let mut reading = Reading {
        streams: Vec::new(),
        selection: options.selection(session, context)?,
        block: options.block,
        confirms_since: options.confirms.then(Instant::now),
        proto: session.proto,
        is_standalone: session.port.standalone,
    };
    // Before `$` is looked up: from here on no change is left out.
    context.rings.want();
    let at = options.end;
    let rest = args.len() - at;
    if rest == 0 || !rest.is_multiple_of(2) || rest / 2 > MAX_STREAMS {
        return Err(UNBALANCED);
    }
    for n in 0..rest / 2 {
        let (key, after) = (args.at(at + n), args.at(at + rest / 2 + n));
        let (shard, ring) = log_of(key, reading.selection.database, session, context)?;
        let after = match after {
            b"$" => StreamId { ms: ring.extent().head, seq: u64::MAX },
            after => id(after, 0)?,
        };
        reading.streams.push((key.into(), shard, after));
    }
    Ok(reading)
}

/// `XRANGE key start end [COUNT n] [DB n] [PREFIX p]... [REASONS]`
fn range(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let selection = Options::parse(args)?.selection(session, context)?;
    context.rings.want();
    let (shard, ring) = log_of(args.at(1), selection.database, session, context)?;
    let (start, end) = interval(args.at(2), args.at(3))?;
    let excerpt = match start.previous() {
        Some(after) => Excerpt::after(&ring, after, end, selection.count, &selection.interest),
        None => Excerpt::from_floor(&ring, end, selection.count, &selection.interest),
    };
    reply.array(excerpt.changes.len());
    selection.write_entries(context, shard, &excerpt, reply);
    Ok(Verdict::Replied)
}

/// `XINFO STREAM key [FULL]`
fn describe(
    session: &mut Session,
    context: &Context,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Verdict, CommandError> {
    let (shard, ring) = log_of(args.at(2), session.database, session, context)?;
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
        let ranges = ShardSlots { view: context.view(), database: session.database }.slots(shard).0.ranges();
        let ranges: Vec<String> = ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        reply.bulk(b"slots");
        reply.bulk(ranges.join(",").as_bytes());
    }
    Ok(Verdict::Replied)
}

fn count(word: &[u8]) -> Result<usize, CommandError> {
    let count = parse_i64(word).ok_or(CommandError::NOT_INTEGER)?;
    // As in Redis: none, or less, is no limit; here there is always one.
    Ok(usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(MAX_COUNT).min(MAX_COUNT))
}

/// The log a key stands for. A node without a copy of the shard names its leader.
fn log_of(
    key: &[u8],
    database: u32,
    session: &Session,
    context: &Context,
) -> Result<(GroupId, Arc<Ring>), CommandError> {
    if !key.starts_with(LOG_PREFIX) {
        return Err(NO_STREAM);
    }
    let (slot, view) = (slot_of(key), context.view());
    let here = context.keyspaces.load();
    let shard = match &view {
        Some(view) => view.topology.owner(database, slot),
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
