//! Streams: adding, removing and reading entries. Consumer groups are in `stream_group` and `stream_claim`, XINFO in `stream_info`.
//!
//! Names that begin with `__inval__:` are no keys here: they stand for the invalidation logs, which the session answers
//! for (`session::commands::log_stream`).

pub mod idempotence;
pub(crate) mod stream_claim;
pub(crate) mod stream_group;
pub(crate) mod stream_info;
pub(crate) mod stream_nack;
pub mod stream_producers;
pub(crate) mod stream_removal;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_base::version::{self, NEWEST};
use slotcast_keyspace::effect::Scope;
use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::producers::Producers;
use slotcast_keyspace::types::stream::{Keep, Marks, References, Stream};
use slotcast_keyspace::types::stream_block::Entry;
use slotcast_wire::args::Args;
use slotcast_wire::invalidation::LOG_PREFIX;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::{Proto, Reply};
use smallvec::SmallVec;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::reply_limit::Room;
use crate::spec::{Command, Find, Flags, KeySpec, one_key};
use crate::stream::idempotence::Idempotence;

const GROUP: &str = "stream";
const RANGE_COST: &str = "O(N) with N being the number of elements returned.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("xadd", -5, xadd)
        .event(Class::Stream, "xadd")
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .keys(&[one_key("RW UPDATE")])
        .tips(&["nondeterministic_output"])
        .docs(
            GROUP,
            "5.0.0",
            "O(1) when adding a new entry, O(N) when trimming where N being the number of entries evicted.",
            "Appends a new message to a stream. Creates the key if it doesn't exist.",
        ),
    Command::write("xtrim", -4, xtrim)
        .event(Class::Stream, "xtrim")
        .keys(&[one_key("RW DELETE")])
        .tips(&["nondeterministic_output"])
        .docs(
            GROUP,
            "5.0.0",
            "O(N), with N being the number of evicted entries.",
            "Deletes messages from the beginning of a stream.",
        ),
    Command::write("xdel", -3, xdel)
        .event(Class::Stream, "xdel")
        .flags(Flags::FAST)
        .keys(&[one_key("RW DELETE")])
        .docs(
            GROUP,
            "5.0.0",
            "O(1) for each single item to delete in the stream, regardless of the stream size.",
            "Returns the number of messages after removing them from a stream.",
        ),
    Command::write("xsetid", -3, xsetid)
        .event(Class::Stream, "xsetid")
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .keys(&[one_key("RW UPDATE")])
        .docs(GROUP, "5.0.0", "O(1)", "Sets the last id of a stream, and what it remembers of entries that are gone."),
    Command::read("xlen", 2, xlen).flags(Flags::FAST).keys(&[one_key("RO")]).docs(
        GROUP,
        "5.0.0",
        "O(1)",
        "Returns the number of messages in a stream.",
    ),
    Command::read("xrange", -4, xrange).reads_logs().keys(&[one_key("RO ACCESS")]).docs(
        GROUP,
        "5.0.0",
        RANGE_COST,
        "Returns the messages from a stream within a range of IDs.",
    ),
    Command::read("xrevrange", -4, xrevrange).keys(&[one_key("RO ACCESS")]).docs(
        GROUP,
        "5.0.0",
        RANGE_COST,
        "Returns the messages from a stream within a range of IDs in reverse order.",
    ),
    Command::read("xread", -4, xread)
        .reads_logs()
        .flags(Flags::BLOCKING.or(Flags::MOVABLEKEYS))
        .keys(&[KeySpec { flags: "RO ACCESS", begin: 1, find: Find::Streams }])
        .docs(
            GROUP,
            "5.0.0",
            RANGE_COST,
            "Returns messages from multiple streams with IDs greater than the ones requested. Blocks until a message is available otherwise.",
        ),
];

const TRIMMED: Event = Event::new(Class::Stream, "xtrim");
/// Entries that an approximate trim removes at once, as in Redis, unless LIMIT says otherwise.
const TRIMMED_AT_ONCE: usize = 10_000;

const INVALID_ID: CommandError =
    CommandError::text("ERR Invalid stream ID specified as stream command argument");
/// The keys and ids of XREAD don't make pairs.
pub const UNBALANCED: CommandError = CommandError::text(
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be specified.",
);
const UNBALANCED_IN_GROUP: CommandError = CommandError::text(
    "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.",
);
/// Both, as scripts see them in log entries before version 5.
const OLD_UNBALANCED: CommandError = CommandError::text(
    "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
);
const NOT_NEWEST: CommandError =
    CommandError::text("ERR The ID specified in XADD is equal or smaller than the target stream top item");
const RESERVED: CommandError = CommandError::text(
    "ERR names that begin with __inval__: stand for invalidation logs; choose another key",
);

/// An id with this `seq` if it names none.
pub fn id(arg: &[u8], seq: u64) -> Result<StreamId, CommandError> {
    StreamId::parse(arg, seq).ok_or(INVALID_ID)
}

/// Refuses to make a stream under a name that stands for something else.
pub fn can_be_made(key: &[u8]) -> Outcome {
    if key.starts_with(LOG_PREFIX) { Err(RESERVED) } else { Ok(()) }
}

/// From one id to another as a range's two ends give them: `-`, `+`, an id, or `(` and an id that is left out.
pub fn interval(first: &[u8], last: &[u8]) -> Result<(StreamId, StreamId), CommandError> {
    let end = |arg: &[u8], seq: u64, inward: fn(StreamId) -> Option<StreamId>, out_of_range| match arg {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        [b'(', rest @ ..] if !rest.is_empty() => inward(id(rest, seq)?).ok_or(out_of_range),
        arg => id(arg, seq),
    };
    let start = CommandError::text("ERR invalid start ID for the interval");
    let stop = CommandError::text("ERR invalid end ID for the interval");
    Ok((end(first, 0, StreamId::next, start)?, end(last, u64::MAX, StreamId::previous, stop)?))
}

/// Writes an id.
pub fn write_id(id: StreamId, reply: &mut Reply<'_>) {
    // Two numbers of up to 20 digits, and a dash.
    let mut text = SmallVec::<u8, 64>::from(itoa::Buffer::new().format(id.ms).as_bytes());
    text.push(b'-');
    text.extend_from_slice_copy(itoa::Buffer::new().format(id.seq).as_bytes());
    reply.bulk(&text);
}

/// Writes an entry: its id, its fields.
pub fn write_entry(entry: Entry<'_>, reply: &mut Reply<'_>) {
    reply.array(2);
    write_id_and_fields(entry, reply);
}

fn write_id_and_fields(entry: Entry<'_>, reply: &mut Reply<'_>) {
    write_id(entry.id, reply);
    let fields = entry.fields();
    reply.array(fields.len() * 2);
    for (name, value) in fields {
        reply.bulk(name);
        reply.bulk(&value);
    }
}

/// Writes entries.
pub fn write_entries<'a>(
    entries: impl Iterator<Item = Entry<'a>>,
    room: &mut Room,
    reply: &mut Reply<'_>,
) -> Outcome {
    let (mark, mut count) = (reply.mark(), 0);
    for entry in entries {
        let start = reply.mark();
        write_entry(entry, reply);
        room.take(reply, start)?;
        count += 1;
    }
    reply.array_at(mark, count);
    Ok(())
}

/// The option that a word names, if it is one of these.
pub fn references(word: &[u8]) -> Option<References> {
    let options =
        [("keepref", References::Keep), ("delref", References::Drop), ("acked", References::Respect)];
    options.into_iter().find_map(|(name, option)| is_word(word, name).then_some(option))
}

/// How many pending entries XADD or XTRIM may pass over without removing one.
pub fn passed_over(keys: &Locked<'_>, args: Args<'_>, is_add: bool) -> usize {
    let trim = Options::parse(args, is_add, keys.rules).ok().and_then(|options| options.trim);
    let stream = trim.filter(|trim| trim.how == References::Respect).and_then(|trim| {
        let is_short = |stream: &&Stream| matches!(trim.keep, Keep::Newest(most) if stream.len() < most);
        keys.get::<Stream>(args.at(1)).ok()?.filter(|stream| !is_short(stream))
    });
    stream.map_or(0, |stream| stream.groups().map(|(_, group)| group.pending_len()).sum())
}

/// Whether an XADD is valid in its options, and has IDMP or IDMPAUTO among them.
fn names_producer(args: Args<'_>) -> bool {
    Options::parse(args, true, NEWEST).is_ok_and(|options| options.idempotence.producer.is_some())
}

/// Since which version nodes know the options of a request on streams; 0 if its command's own version says that.
pub fn version_of_options(command: &Command, args: Args<'_>) -> u16 {
    let is_extended = match command.name {
        "xadd" => names_producer(args),
        "xreadgroup" => Reading::parse(args, true).is_ok_and(|reading| reading.claim.is_some()),
        _ => false,
    };
    if is_extended { version::EXTENDED_STREAMS } else { 0 }
}

/// Which entries go when a stream is trimmed.
struct Trim {
    keep: Keep,
    most: usize,
    how: References,
}

/// What stands before the fields of XADD, or behind the key of XTRIM.
struct Options<'a> {
    idempotence: Idempotence<'a>,
    trim: Option<Trim>,
    /// XADD makes no stream.
    existing: bool,
    /// Where the options end: at XADD's id.
    end: usize,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, is_add: bool, rules: u16) -> Result<Self, CommandError> {
        let mut idempotence = Idempotence::default();
        let mut how = None;
        let (mut keep, mut limit, mut approximate, mut existing, mut at) = (None, None, false, false, 2);
        while let Some(word) = args.get(at) {
            let more = args.len() - at - 1;
            let by_length = is_word(word, "maxlen");
            if (by_length || is_word(word, "minid")) && more > 0 {
                if keep.is_some() {
                    return Err(CommandError::text(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                let sign = args.at(at + 1);
                approximate = sign == b"~" && more > 1;
                at += 1 + usize::from(more > 1 && matches!(sign, b"~" | b"="));
                keep = Some(if by_length {
                    let length = usize::try_from(integer(args.at(at))?);
                    Keep::Newest(
                        length.map_err(|_| CommandError::text("ERR The MAXLEN argument must be >= 0."))?,
                    )
                } else {
                    Keep::From(id(args.at(at), 0)?)
                });
            } else if is_word(word, "limit") && more > 0 {
                at += 1;
                let most = usize::try_from(integer(args.at(at))?);
                limit = Some(most.map_err(|_| CommandError::text("ERR The LIMIT argument must be >= 0."))?);
            } else if is_add && is_word(word, "nomkstream") {
                existing = true;
            } else if let (None, Some(named), version::TRIM_REFERENCES..) = (how, references(word), rules) {
                how = Some(named);
            } else if is_add
                && rules >= version::EXTENDED_STREAMS
                && let Some(length) = idempotence.parse(args.from(at))?
            {
                at += length - 1;
            } else if is_add {
                // Redis names a wrong id before a wrong LIMIT.
                if limit.is_some() && rules >= version::STREAM_ERROR_ORDER || idempotence.producer.is_some() {
                    wanted_id(word)?;
                    idempotence.check_id(word)?;
                }
                break;
            } else {
                return Err(CommandError::SYNTAX);
            }
            at += 1;
        }
        let most = most_trimmed(keep, limit, approximate, is_add)?;
        let how = how.unwrap_or_default();
        Ok(Options { idempotence, trim: keep.map(|keep| Trim { keep, most, how }), existing, end: at })
    }
}

/// Checks that the options of a trim go together, and returns how many entries it may remove.
fn most_trimmed(
    keep: Option<Keep>,
    limit: Option<usize>,
    approximate: bool,
    is_add: bool,
) -> Result<usize, CommandError> {
    let error = match (keep, limit) {
        (None, Some(1..)) => "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
        (None, _) if !is_add => "ERR syntax error, XTRIM must be called with a trimming strategy",
        (_, Some(_)) if !approximate => "ERR syntax error, LIMIT cannot be used without the special ~ option",
        _ => "",
    };
    if !error.is_empty() {
        return Err(CommandError::text(error));
    }
    Ok(match limit {
        Some(0) => usize::MAX,
        Some(most) => most,
        None if approximate => TRIMMED_AT_ONCE,
        None => usize::MAX,
    })
}

/// The two parts of XADD's id; none: the stream chooses.
fn wanted_id(wanted: &[u8]) -> Result<(Option<u64>, Option<u64>), CommandError> {
    Ok(match (wanted, wanted.strip_suffix(b"-*")) {
        (b"*", _) => (None, None),
        (_, Some(ms)) => (Some(id(ms, 0)?.ms), None),
        _ => {
            let StreamId { ms, seq } = id(wanted, 0)?;
            (Some(ms), Some(seq))
        }
    })
}

fn xadd(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, options) = (args.at(1), Options::parse(args, true, keys.rules)?);
    let wanted = args.get(options.end).ok_or(CommandError::arity("xadd"))?;
    let (ms, seq) = wanted_id(wanted)?;
    let fields = args.from(options.end + 1);
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(CommandError::arity("xadd"));
    }
    if (ms, seq) == (Some(0), Some(0)) {
        return Err(CommandError::text("ERR The ID specified in XADD must be greater than 0-0"));
    }
    can_be_made(key)?;
    let submission = options.idempotence.submission(fields);
    if let Some(submission) = &submission
        && let Some(entry) = submission.deduplicate(keys, key, wanted)?
    {
        write_id(entry, reply);
        return Ok(());
    }
    let stream = keys.get::<Stream>(key)?;
    if stream.is_none() && options.existing {
        reply.null();
        return Ok(());
    }
    let last = stream.map_or(StreamId::MIN, |stream| stream.marks().last);
    let after = last.next().ok_or(CommandError::text(
        "ERR The stream has exhausted the last possible ID, unable to add more items",
    ))?;
    let id = match (ms, seq) {
        (Some(ms), Some(seq)) => StreamId { ms, seq },
        // The next of the last one's millisecond, or the first of its own.
        (ms, _) => {
            let first = StreamId { ms: ms.unwrap_or(keys.now()), seq: 0 };
            if ms.is_none() || after.ms == first.ms { first.max(after) } else { first }
        }
    };
    if id <= last {
        return Err(NOT_NEWEST);
    }
    let pairs = (0..fields.len() / 2).map(|pair| (fields.at(pair * 2), fields.at(pair * 2 + 1)));
    let initial = options.idempotence.initial.filter(|_| stream.is_none());
    let now = keys.now();
    let trimmed = keys.edit(key, |stream: &mut Stream| {
        if let Some(retention) = initial {
            stream.set_producers(Producers::new(retention));
        }
        stream.append(id, pairs);
        if let Some(submission) = submission {
            submission.record(stream, id);
        }
        stream.free_expired_iids(now);
        (true, options.trim.map_or(0, |Trim { keep, most, how }| stream.trim_with(keep, most, how)))
    })?;
    if trimmed > 0 {
        keys.events.call_changes(Some(TRIMMED));
        keys.events.value_changed(key);
    }
    write_id(id, reply);
    Ok(())
}

fn xtrim(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let Options { trim: Some(Trim { keep, most, how }), .. } = Options::parse(args, false, keys.rules)?
    else {
        return Err(CommandError::SYNTAX);
    };
    let trimmed = edit(keys, args.at(1), Scope::Nobody, |stream| {
        let trimmed = stream.trim_with(keep, most, how);
        (trimmed > 0, trimmed)
    })?;
    reply.integer(trimmed.unwrap_or(0) as i64);
    Ok(())
}

/// Changes a stream that is there.
pub fn edit<R>(
    keys: &mut Locked<'_>,
    key: &[u8],
    scope: Scope,
    f: impl FnOnce(&mut Stream) -> (bool, R),
) -> Result<Option<R>, CommandError> {
    if keys.get::<Stream>(key)?.is_none() {
        return Ok(None);
    }
    Ok(Some(keys.edit_within(key, scope, f)?))
}

fn xdel(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut ids = match args.from(2).iter().map(|arg| id(arg, 0)).collect::<Result<Vec<_>, _>>() {
        // Redis looks at the key first.
        Err(_) if keys.rules >= version::STREAM_ERROR_ORDER && keys.get::<Stream>(args.at(1))?.is_none() => {
            Vec::new()
        }
        ids => ids?,
    };
    ids.sort_unstable();
    ids.dedup();
    let removed = edit(keys, args.at(1), Scope::Nobody, |stream| {
        let removed = stream.remove_all(&ids);
        (removed > 0, removed)
    })?;
    reply.integer(removed.unwrap_or(0) as i64);
    Ok(())
}

/// XSETID key last-id [ENTRIESADDED n] [MAXDELETEDID id]
fn xsetid(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let last = id(args.at(2), 0)?;
    let (mut added, mut deleted, mut at) = (None, None, 3);
    while let Some(word) = args.get(at) {
        let value = args.get(at + 1).ok_or(CommandError::SYNTAX)?;
        if is_word(word, "entriesadded") {
            let count = u64::try_from(integer(value)?);
            added = Some(count.map_err(|_| CommandError::text("ERR entries_added must be positive"))?);
        } else if is_word(word, "maxdeletedid") {
            deleted = Some(id(value, 0)?);
        } else {
            return Err(CommandError::SYNTAX);
        }
        at += 2;
    }
    let smaller = |than: &str| {
        CommandError(format!("ERR The ID specified in XSETID is smaller than the {than}").into())
    };
    if deleted.is_some_and(|deleted| last < deleted) {
        return Err(smaller("provided max_deleted_entry_id"));
    }
    let stream = keys.get::<Stream>(args.at(1))?.ok_or(CommandError::NO_SUCH_KEY)?;
    let now = stream.marks();
    if last < now.deleted && keys.rules >= version::XSETID_DELETED_CHECK {
        return Err(CommandError::text(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if stream.last().is_some_and(|top| last < top.id) {
        return Err(smaller("target stream top item"));
    }
    if added.is_some_and(|added| added < stream_len(stream)) {
        return Err(CommandError::text(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    let deleted = deleted.filter(|deleted| *deleted != StreamId::MIN).unwrap_or(now.deleted);
    let marks = Marks { last, added: added.unwrap_or(now.added), deleted };
    edit(keys, args.at(1), Scope::All, |stream| (true, stream.set_marks(marks)))?;
    reply.ok();
    Ok(())
}

fn stream_len(stream: &Stream) -> u64 {
    stream.len() as u64
}

fn xlen(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(keys.get::<Stream>(args.at(1))?.map_or(0, stream_len) as i64);
    Ok(())
}

fn xrange(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (start, end) = interval(args.at(2), args.at(3))?;
    write_range(keys, args, reply, |stream| stream.range(start, end))
}

fn xrevrange(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (start, end) = interval(args.at(3), args.at(2))?;
    write_range(keys, args, reply, |stream| stream.range_back(start, end))
}

fn write_range<'k, I: Iterator<Item = Entry<'k>>>(
    keys: &'k Locked<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    entries: impl FnOnce(&'k Stream) -> I,
) -> Outcome {
    let count = match args.len() {
        4 => None,
        6 if is_word(args.at(4), "count") => Some(integer(args.at(5))?),
        _ => return Err(CommandError::SYNTAX),
    };
    match (keys.get::<Stream>(args.at(1))?, count) {
        (None, _) => reply.array(0),
        (_, Some(..=0)) => reply.null_array(),
        (Some(stream), count) => {
            let count = count.map_or(usize::MAX, |count| count as usize);
            write_entries(entries(stream).take(count), &mut Room::default(), reply)?;
        }
    }
    Ok(())
}

/// What XREAD and XREADGROUP are asked for.
pub struct Reading<'a> {
    /// The group and its consumer.
    pub group: Option<(&'a [u8], &'a [u8])>,
    /// What is handed out needs no acknowledgement.
    pub noack: bool,
    /// Entries of each stream, at most.
    pub count: usize,
    /// How long to wait for some, in milliseconds.
    pub block: Option<u64>,
    /// Pending entries that have been idle for so long come before the new ones.
    pub claim: Option<Millis>,
    keys: Args<'a>,
    streams: usize,
}

impl<'a> Reading<'a> {
    /// `is_group`: XREADGROUP.
    pub fn parse(args: Args<'a>, is_group: bool) -> Result<Self, CommandError> {
        Self::parse_by(NEWEST, args, is_group)
    }

    /// The same, with the options and errors of a version.
    fn parse_by(rules: u16, args: Args<'a>, is_group: bool) -> Result<Self, CommandError> {
        let only_in_groups = |option: &str| {
            let text =
                format!("ERR The {option} option is only supported by XREADGROUP. You called XREAD instead.");
            CommandError(text.into())
        };
        let mut reading = Reading {
            group: None,
            noack: false,
            count: usize::MAX,
            block: None,
            claim: None,
            keys: args,
            streams: 0,
        };
        let mut at = 1;
        while let Some(word) = args.get(at) {
            let more = args.len() - at - 1;
            if is_word(word, "streams") && more > 0 {
                if more % 2 == 1 {
                    return Err(match rules {
                        ..version::XREAD_ERROR_TEXTS => OLD_UNBALANCED,
                        _ if is_group => UNBALANCED_IN_GROUP,
                        _ => UNBALANCED,
                    });
                }
                (reading.keys, reading.streams) = (args.from(at + 1), more / 2);
                break;
            } else if is_word(word, "count") && more > 0 {
                let count = usize::try_from(integer(args.at(at + 1))?).unwrap_or(0);
                reading.count = if count == 0 { usize::MAX } else { count };
                at += 2;
            } else if is_word(word, "block") && more > 0 {
                reading.block = Some(timeout(args.at(at + 1))?);
                at += 2;
            } else if is_word(word, "group") && more > 1 {
                if !is_group {
                    return Err(only_in_groups("GROUP"));
                }
                reading.group = Some((args.at(at + 1), args.at(at + 2)));
                at += 3;
            } else if is_word(word, "claim") && more > 0 && rules >= version::EXTENDED_STREAMS {
                if !is_group {
                    return Err(only_in_groups("CLAIM"));
                }
                reading.claim = Some(least_idle_time(args.at(at + 1))?);
                at += 2;
            } else if is_word(word, "noack") {
                if !is_group {
                    return Err(only_in_groups("NOACK"));
                }
                reading.noack = true;
                at += 1;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        match reading.group {
            _ if reading.streams == 0 => Err(CommandError::SYNTAX),
            None if is_group => Err(CommandError::text("ERR Missing GROUP option for XREADGROUP")),
            _ => Ok(reading),
        }
    }

    /// The streams, each with the id behind which to read.
    pub fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let (keys, streams) = (self.keys, self.streams);
        (0..streams).map(move |stream| (keys.at(stream), keys.at(streams + stream)))
    }
}

fn least_idle_time(arg: &[u8]) -> Result<Millis, CommandError> {
    let idle =
        parse_i64(arg).ok_or(CommandError::text("ERR min-idle-time is not an integer or out of range"))?;
    Millis::try_from(idle).map_err(|_| CommandError::text("ERR min-idle-time must be a positive integer"))
}

/// How long to wait, in milliseconds.
pub fn timeout(arg: &[u8]) -> Result<u64, CommandError> {
    let wait = parse_i64(arg).ok_or(CommandError::text("ERR timeout is not an integer or out of range"))?;
    u64::try_from(wait).map_err(|_| CommandError::text("ERR timeout is negative"))
}

/// Ends a reply of several streams that was begun at `mark`; none: nothing was found.
pub fn close_streams(mark: usize, streams: usize, reply: &mut Reply<'_>) {
    match reply.proto() {
        _ if streams == 0 => reply.null_array(),
        Proto::Resp2 => reply.array_at(mark, streams),
        Proto::Resp3 => reply.map_at(mark, streams),
    }
}

/// Begins one stream of such a reply.
pub fn open_stream(key: &[u8], reply: &mut Reply<'_>) {
    if reply.proto() == Proto::Resp2 {
        reply.array(2);
    }
    reply.bulk(key);
}

/// What `+` stands for in XREAD: the id behind which only the newest entry lies.
pub fn before_newest(stream: Option<&Stream>) -> StreamId {
    stream.and_then(|stream| stream.last()?.id.previous()).unwrap_or(StreamId::MIN)
}

fn xread(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let reading = Reading::parse_by(keys.rules, args, false)?;
    let mut wanted = Vec::new();
    for (key, after) in reading.streams() {
        let stream = keys.get::<Stream>(key)?;
        let after = match after {
            b"$" => stream.map_or(StreamId::MIN, |stream| stream.marks().last),
            b"+" if keys.rules >= version::XREAD_LAST_ENTRY => before_newest(stream),
            b">" => {
                return Err(CommandError::text(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                ));
            }
            after => id(after, 0)?,
        };
        wanted.extend(stream.zip(after.next()).map(|(stream, from)| (key, stream, from)));
    }
    let (mark, mut found, mut room) = (reply.mark(), 0, Room::default());
    for (key, stream, from) in wanted {
        if stream.marks().last >= from && stream.range(from, StreamId::MAX).next().is_some() {
            open_stream(key, reply);
            write_entries(stream.range(from, StreamId::MAX).take(reading.count), &mut room, reply)?;
            found += 1;
        }
    }
    close_streams(mark, found, reply);
    Ok(())
}
