//! Consumer groups of streams: who was handed which entry, and has acknowledged it.

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_keyspace::effect::Scope;
use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::consumer_group::{Activity, Consumer, Group, Pending};
use slotcast_keyspace::types::producers::{Producers, Retention};
use slotcast_keyspace::types::stream::Stream;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::reply_limit::Room;
use crate::spec::{Command, Find, Flags, KeySpec, one_key};
use crate::stream::idempotence::{INITIAL, parse_retention};
use crate::stream::{
    Reading, can_be_made, close_streams, edit, id, interval, open_stream, write_entry, write_id,
    write_id_and_fields,
};

const GROUP: &str = "stream";
const JOINED: Event = Event::new(Class::Stream, "xgroup-createconsumer");
/// The delivery count that `XNACK … FATAL` sets. Further deliveries leave it as it is.
pub(super) const MAX_DELIVERIES: u64 = i64::MAX as u64;

const fn subcommand_key(flags: &'static str) -> KeySpec {
    KeySpec { flags, begin: 2, find: Find::Range { last: 0, step: 1 } }
}

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::container(
        "xgroup",
        &[
            Command::write("create", -5, create)
                .event(Class::Stream, "xgroup-create")
                .flags(Flags::DENYOOM)
                .keys(&[subcommand_key("RW INSERT")])
                .docs(GROUP, "5.0.0", "O(1)", "Creates a consumer group."),
            Command::write("setid", -5, setid)
                .event(Class::Stream, "xgroup-setid")
                .keys(&[subcommand_key("RW UPDATE")])
                .docs(GROUP, "5.0.0", "O(1)", "Sets the last-delivered ID of a consumer group."),
            Command::write("destroy", 4, destroy)
                .event(Class::Stream, "xgroup-destroy")
                .keys(&[subcommand_key("RW DELETE")])
                .docs(
                    GROUP,
                    "5.0.0",
                    "O(N) where N is the number of entries in the group's pending entries list (PEL).",
                    "Destroys a consumer group.",
                ),
            Command::write("createconsumer", 5, create_consumer)
                .event(Class::Stream, "xgroup-createconsumer")
                .flags(Flags::DENYOOM)
                .keys(&[subcommand_key("RW INSERT")])
                .docs(GROUP, "6.2.0", "O(1)", "Creates a consumer in a consumer group."),
            Command::write("delconsumer", 5, delete_consumer)
                .event(Class::Stream, "xgroup-delconsumer")
                .keys(&[subcommand_key("RW DELETE")])
                .docs(GROUP, "5.0.0", "O(1)", "Deletes a consumer from a consumer group."),
        ],
    )
    .docs(GROUP, "5.0.0", "Depends on subcommand.", "A container for consumer groups commands."),
    Command::write("xreadgroup", -7, xreadgroup)
        .flags(Flags::BLOCKING.or(Flags::MOVABLEKEYS))
        .keys(&[KeySpec { flags: "RO ACCESS", begin: 4, find: Find::Streams }])
        .docs(
            GROUP,
            "5.0.0",
            "O(M) for each stream, with M being the number of elements returned.",
            "Returns new or historical messages from a stream for a consumer in a group. Blocks until a message is available otherwise.",
        ),
    Command::write("xack", -4, xack).flags(Flags::FAST).keys(&[one_key("RW UPDATE")]).docs(
        GROUP,
        "5.0.0",
        "O(1) for each message ID processed.",
        "Returns the number of messages that were successfully acknowledged by the consumer group member of a stream.",
    ),
    Command::read("xpending", -3, xpending)
        .keys(&[one_key("RO ACCESS")])
        .tips(&["nondeterministic_output"])
        .docs(
            GROUP,
            "5.0.0",
            "O(N) with N being the number of elements returned.",
            "Returns the information and entries from a stream consumer group's pending entries list.",
        ),
];

const NO_KEY: CommandError = CommandError::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
);

/// XGROUP and XINFO name a group that isn't there.
pub fn no_group(group: &[u8], key: &[u8]) -> CommandError {
    let (group, key) = (String::from_utf8_lossy(group), String::from_utf8_lossy(key));
    CommandError(format!("NOGROUP No such consumer group '{group}' for key name '{key}'").into())
}

/// Others name a stream or a group that isn't there.
pub(super) fn nothing_there(key: &[u8], group: &[u8], where_: &str) -> CommandError {
    let (group, key) = (String::from_utf8_lossy(group), String::from_utf8_lossy(key));
    CommandError(format!("NOGROUP No such key '{key}' or consumer group '{group}'{where_}").into())
}

/// `XGROUP … key group id|$ [MKSTREAM] [ENTRIESREAD n]`: where the group begins, and the [`INITIAL`] retention of a stream that it makes.
fn beginning(
    keys: &Locked<'_>,
    args: Args<'_>,
) -> Result<(StreamId, Option<u64>, Option<Retention>), CommandError> {
    let is_create = is_word(args.at(1), "create");
    let (mut read, mut makes, mut at) = (None, false, 5);
    let mut initial = None;
    while let Some(word) = args.get(at) {
        if is_create && is_word(word, "mkstream") {
            makes = true;
            at += 1;
        } else if is_word(word, "entriesread") && at + 1 < args.len() {
            let count = integer(args.at(at + 1))?;
            if count < -1 {
                return Err(CommandError::text("ERR value for ENTRIESREAD must be positive or -1"));
            }
            read = u64::try_from(count).ok();
            at += 2;
        } else if is_create
            && keys.rules >= version::EXTENDED_STREAMS
            && let Some(retention) = parse_retention(INITIAL, args.from(at))?
        {
            initial = Some(retention);
            at += 3;
        } else {
            return Err(bad_subcommand("XGROUP", args.at(1)));
        }
    }
    let stream = keys.get::<Stream>(args.at(2))?;
    if stream.is_none() && !makes {
        return Err(NO_KEY);
    }
    let last = match args.at(4) {
        b"$" => stream.map_or(StreamId::MIN, |stream| stream.marks().last),
        b"-" => StreamId::MIN,
        b"+" => StreamId::MAX,
        from => id(from, 0)?,
    };
    let added = stream.map_or(0, |stream| stream.marks().added);
    let read = read.map(|read| if keys.rules >= version::GROUP_LAG { read.min(added) } else { read });
    Ok((last, read, initial.filter(|_| stream.is_none())))
}

/// A subcommand was given words it doesn't know.
pub fn bad_subcommand(container: &str, word: &[u8]) -> CommandError {
    let word = String::from_utf8_lossy(word);
    let text =
        format!("ERR unknown subcommand or wrong number of arguments for '{word}'. Try {container} HELP.");
    CommandError(text.into())
}

fn create(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (args.at(2), args.at(3));
    can_be_made(key)?;
    let (last, read, initial) = beginning(keys, args)?;
    if keys.get::<Stream>(key)?.is_some_and(|stream| stream.group(name).is_some()) {
        return Err(CommandError::text("BUSYGROUP Consumer Group name already exists"));
    }
    // A new stream may replace an expired one, whose groups then are gone.
    let scope = if keys.is_absent(key) { Scope::All } else { Scope::Group(name.into()) };
    keys.edit_within(key, scope, |stream: &mut Stream| {
        if let Some(retention) = initial {
            stream.set_producers(Producers::new(retention));
        }
        (true, stream.add_group(name, Group::new(last, read)))
    })?;
    reply.ok();
    Ok(())
}

/// Changes a group for XGROUP; `f` returns whether it changed anything, and its result.
fn edit_group<R>(
    keys: &mut Locked<'_>,
    args: Args<'_>,
    f: impl FnOnce(&mut Group) -> (bool, R),
) -> Result<R, CommandError> {
    let (key, name) = (args.at(2), args.at(3));
    let edited = edit(keys, key, Scope::Group(name.into()), |stream| match stream.edit_group(name, f) {
        Some((changed, result)) => (changed, Some(result)),
        None => (false, None),
    })?;
    edited.ok_or(NO_KEY)?.ok_or_else(|| no_group(name, key))
}

fn setid(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (last, read, _) = beginning(keys, args)?;
    edit_group(keys, args, |group| (true, (group.last, group.read) = (last, read)))?;
    reply.ok();
    Ok(())
}

fn destroy(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let destroyed = edit(keys, args.at(2), Scope::Group(args.at(3).into()), |stream| {
        let destroyed = stream.remove_group(args.at(3));
        (destroyed, destroyed)
    })?;
    reply.integer(destroyed.ok_or(NO_KEY)? as i64);
    Ok(())
}

/// A consumer at the moment of its request.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    name: &'a [u8],
    now: Millis,
    rules: u16,
}

impl<'a> Caller<'a> {
    pub(super) fn new(keys: &Locked<'_>, name: &'a [u8]) -> Self {
        Caller { name, now: keys.now(), rules: keys.rules }
    }

    /// Notes that it was heard of; whether it is new.
    pub(super) fn join(self, group: &mut Group) -> bool {
        let active = group.consumer(self.name).and_then(Consumer::active_at);
        let is_new = group.join(self.name, self.now);
        self.record(group, active.map_or(Activity::Never, Activity::At));
        is_new
    }

    /// Makes an entry pending with it that it has read for the first time, or claimed.
    pub(super) fn take(self, group: &mut Group, id: StreamId, delivered: Millis, times: u64) {
        group.assign(id, self.name, delivered, times);
        self.record(group, Activity::At(self.now));
    }

    /// An entry's delivery count after a further delivery.
    pub(super) fn count_delivery(self, times: u64) -> u64 {
        if times >= MAX_DELIVERIES && self.rules >= version::EXTENDED_STREAMS {
            times
        } else {
            times.wrapping_add(1)
        }
    }

    fn record(self, group: &mut Group, active: Activity) {
        if self.rules >= version::CONSUMER_ACTIVE_TIME {
            group.set_active(self.name, active);
        }
    }
}

/// Announces a consumer that a read or a claim has created.
pub(super) fn announce_consumer(keys: &mut Locked<'_>, key: &[u8]) {
    keys.events.call_changes(Some(JOINED));
    keys.events.value_changed(key);
    keys.events.call_changes(None);
}

fn create_consumer(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let caller = Caller::new(keys, args.at(4));
    let created = edit_group(keys, args, |group| {
        let is_new = group.consumer(caller.name).is_none() && caller.join(group);
        (is_new, is_new)
    })?;
    reply.integer(created as i64);
    Ok(())
}

fn delete_consumer(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let pending = edit_group(keys, args, |group| {
        let left = group.leave(args.at(4));
        (left.is_some(), left)
    })?;
    reply.integer(pending.unwrap_or(0) as i64);
    Ok(())
}

/// What a consumer wants of a stream.
enum Wanted {
    /// Entries that nobody was handed yet.
    New,
    /// What it was handed and has not acknowledged, behind an id.
    History(StreamId),
}

fn xreadgroup(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let reading = Reading::parse_by(keys.rules, args, true)?;
    let (group, consumer) = reading.group.unwrap_or_default();
    let mut wanted = Vec::new();
    for (key, after) in reading.streams() {
        let stream = keys.get::<Stream>(key)?;
        if stream.and_then(|stream| stream.group(group)).is_none() {
            return Err(nothing_there(key, group, " in XREADGROUP with GROUP option"));
        }
        let after = match after {
            b">" => Wanted::New,
            b"$" => {
                return Err(CommandError::text(
                    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
                ));
            }
            b"+" if keys.rules >= version::XREAD_ERROR_TEXTS => {
                return Err(CommandError::text(
                    "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set.",
                ));
            }
            after => Wanted::History(id(after, 0)?),
        };
        wanted.push((key, after));
    }
    let (mark, mut found, mut room) = (reply.mark(), 0, Room::default());
    let caller = Caller::new(keys, consumer);
    for (key, wanted) in wanted {
        let read = edit(keys, key, Scope::Group(group.into()), |stream| {
            let joined = stream.edit_group(group, |group| caller.join(group)).unwrap_or(false);
            let found = match wanted {
                Wanted::New => hand_out(stream, (key, group, caller), &reading, (&mut room, reply)),
                Wanted::History(after) => {
                    let reader = (key, group, caller);
                    tell_again(stream, reader, (after, reading.count), (&mut room, reply))
                }
            };
            // Even if there is nothing to read: the consumer was heard of.
            (true, (joined, found))
        })?;
        let Some((joined, read)) = read else { continue };
        if joined {
            announce_consumer(keys, key);
        }
        found += usize::from(read?);
    }
    close_streams(mark, found, reply);
    Ok(())
}

/// Hands a consumer the entries that it claims, and then new ones; whether there were any.
fn hand_out(
    stream: &mut Stream,
    (key, group, caller): (&[u8], &[u8], Caller<'_>),
    reading: &Reading<'_>,
    (room, reply): (&mut Room, &mut Reply<'_>),
) -> Result<bool, CommandError> {
    if reading.claim.is_some() {
        stream.skip_removed(group);
    }
    let Some(state) = stream.group(group) else { return Ok(false) };
    let start = reply.mark();
    open_stream(key, reply);
    let mark = reply.mark();
    let mut write = |entry, idle: Millis, times: u64| {
        let start = reply.mark();
        if reading.claim.is_some() {
            reply.array(4);
            write_id_and_fields(entry, reply);
            reply.integer(idle as i64);
            reply.integer(times as i64);
        } else {
            write_entry(entry, reply);
        }
        room.take(reply, start)
    };
    let mut claimed = Vec::new();
    if let Some(least) = reading.claim {
        let idle =
            stream.claimable(state).map(|(delivered, entry)| (caller.now.saturating_sub(delivered), entry));
        for (idle, entry) in idle.take_while(|(idle, _)| *idle >= least).take(reading.count) {
            let times = state.pending_at(entry.id).map_or(0, |pending| pending.times);
            write(entry, idle, times)?;
            claimed.push((entry.id, caller.count_delivery(times)));
        }
    }
    let mut handed = Vec::new();
    let unread = state.last.next().into_iter().flat_map(|from| stream.range(from, StreamId::MAX));
    for entry in unread.take(reading.count - claimed.len()) {
        write(entry, 0, 0)?;
        handed.push(entry.id);
    }
    if claimed.is_empty() && handed.is_empty() {
        reply.truncate(start);
        return Ok(false);
    }
    reply.array_at(mark, claimed.len() + handed.len());
    let (last, read) = position_behind(stream, state, &handed, caller.rules);
    stream.edit_group(group, |state| {
        state.last = last;
        state.read = read;
        let new = handed.into_iter().filter(|_| !reading.noack).map(|id| (id, 1));
        for (id, times) in claimed.into_iter().chain(new) {
            caller.take(state, id, caller.now, times);
        }
    });
    Ok(true)
}

/// A group's last id and its count of read entries, once it has read these.
fn position_behind(
    stream: &Stream,
    group: &Group,
    handed: &[StreamId],
    rules: u16,
) -> (StreamId, Option<u64>) {
    let mut last = group.last;
    let mut read = group.read;
    let first = stream.first().map_or(StreamId::MIN, |entry| entry.id);
    for id in handed {
        // Entries that were removed between the last one and this one count as read.
        let is_next = match rules {
            version::GROUP_LAG.. => last >= first && !stream.has_gaps_from(last),
            _ => !stream.has_gaps_from(*id),
        };
        read = read.filter(|_| is_next).map(|read| read.wrapping_add(1)).or_else(|| stream.ordinal(*id));
        last = *id;
    }
    (last, read)
}

/// Tells a consumer again what it has not acknowledged. That is an answer even if there is nothing.
fn tell_again(
    stream: &mut Stream,
    (key, group, caller): (&[u8], &[u8], Caller<'_>),
    (after, count): (StreamId, usize),
    (room, reply): (&mut Room, &mut Reply<'_>),
) -> Result<bool, CommandError> {
    open_stream(key, reply);
    let owner = stream.group(group).and_then(|group| group.consumer(caller.name));
    let from = after.next();
    let ids = owner.zip(from).into_iter().flat_map(|(owner, from)| owner.pending(from));
    let ids: Vec<StreamId> = ids.take(count).collect();
    reply.array(ids.len());
    for id in ids {
        let start = reply.mark();
        let Some(entry) = stream.range(id, id).next() else {
            reply.array(2);
            write_id(id, reply);
            room.take(reply, start)?;
            reply.null_array();
            continue;
        };
        write_entry(entry, reply);
        room.take(reply, start)?;
        stream.edit_group(group, |group| {
            let times = group.pending_at(id).map_or(0, |pending| pending.times);
            group.assign(id, caller.name, caller.now, caller.count_delivery(times));
        });
    }
    Ok(true)
}

fn xack(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let known = keys.get::<Stream>(key)?.is_some_and(|stream| stream.group(args.at(2)).is_some());
    let mut acknowledged = 0;
    if known {
        let ids = args.from(3).iter().map(|arg| id(arg, 0)).collect::<Result<Vec<_>, _>>()?;
        let released = edit(keys, key, Scope::Nobody, |stream| {
            let release = |group: &mut Group| ids.into_iter().filter(|id| group.release(*id)).count();
            let released = stream.edit_group(args.at(2), release).unwrap_or(0);
            (released > 0, released)
        })?;
        acknowledged = released.unwrap_or(0);
    }
    reply.integer(acknowledged as i64);
    Ok(())
}

/// XPENDING key group [[IDLE min] start end count \[consumer\]]
fn xpending(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (key, name) = (args.at(1), args.at(2));
    let idles = args.get(3).is_some_and(|word| is_word(word, "idle"));
    let at = if idles { 5 } else { 3 };
    let range = match args.len() {
        3 => None,
        _ if !(at + 3..=at + 4).contains(&args.len()) => return Err(CommandError::SYNTAX),
        _ => {
            let idle = if idles { integer(args.at(4))? } else { 0 };
            let count = usize::try_from(integer(args.at(at + 2))?).unwrap_or(0);
            Some((idle, interval(args.at(at), args.at(at + 1))?, count))
        }
    };
    let group = keys.get::<Stream>(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| nothing_there(key, name, ""))?;
    let Some((idle, (start, end), count)) = range else {
        summarize(group, reply);
        return Ok(());
    };
    let pending: &mut dyn Iterator<Item = (StreamId, &Pending)> = match args.get(at + 3) {
        Some(owner) => &mut group.pending_with(owner, start, end),
        None => &mut group.pending(start, end),
    };
    let idles_for = |pending: &Pending| match pending.owner {
        Some(_) => keys.now().saturating_sub(pending.delivered) as i64,
        None => -1,
    };
    let least = Millis::try_from(idle).unwrap_or(0);
    let (mark, mut shown) = (reply.mark(), 0);
    for (id, pending) in pending.filter(|(_, pending)| pending.has_idled(least, keys.now())).take(count) {
        reply.array(4);
        write_id(id, reply);
        reply.bulk(pending.owner_name());
        reply.integer(idles_for(pending));
        reply.integer(pending.times as i64);
        shown += 1;
    }
    reply.array_at(mark, shown);
    Ok(())
}

fn summarize(group: &Group, reply: &mut Reply<'_>) {
    reply.array(4);
    reply.integer(group.pending_len() as i64);
    let Some((first, last)) = group.pending_ends() else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    write_id(first, reply);
    write_id(last, reply);
    let busy = || group.consumers().filter(|(_, consumer)| !consumer.is_empty());
    reply.array(busy().count());
    for (name, consumer) in busy() {
        reply.array(2);
        reply.bulk(name);
        reply.bulk(consumer.len().to_string().as_bytes());
    }
}
