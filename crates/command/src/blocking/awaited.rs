//! What a request waits for that wants an element or an entry (BLPOP … BZMPOP, XREAD, XREADGROUP), for how long, and how an
//! element is given back that its client did not take any more. Whose turn it is, `shard::blocking::waiters` knows.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::stream::Stream;
use slotcast_keyspace::types::value::Typed;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::frame::{Frame, FrameDecoder};
use slotcast_wire::number::parse_i64;
use smallvec::SmallVec;

use crate::argument::is_word;
use crate::error::CommandError;
use crate::spec::{Command, Flags};
use crate::stream::{Reading, before_newest, id};

/// Blocks of a stream in which unread entries are counted, for a group that keeps no count. Further entries get their turns when these
/// are handed out.
const COUNTED_BLOCKS: usize = 64;

/// See the module's documentation.
pub struct Awaited {
    /// The keys, in the request's order.
    pub keys: SmallVec<Box<[u8]>, 1>,
    /// Requests with the same one compete for what a key has.
    pub queue: Arc<[u8]>,
    /// The least idle time of `XREADGROUP … CLAIM`.
    pub claim: Option<Millis>,
    what: What,
}

enum What {
    /// Elements of a value of this type.
    Elements(&'static str),
    /// Entries of each stream behind an id. Each id comes with its key's place in the request, and they are sorted by key.
    Entries(Vec<(usize, StreamId)>),
    /// Entries that this group has not read, so many at a time.
    Unread(Box<[u8]>, usize),
}

impl Awaited {
    /// What a request waits for, if it may wait.
    pub fn by(command: &Command, args: Args<'_>) -> Result<Option<Self>, CommandError> {
        if !command.flags.has(Flags::BLOCKING) {
            return Ok(None);
        }
        let mut claim = None;
        let mut what = match command.group {
            "list" => What::Elements("list"),
            "sorted-set" => What::Elements("zset"),
            _ => {
                let reading = Reading::parse(args, command.is_write())?;
                claim = reading.claim;
                let ids = || reading.streams().map(|(_, after)| after);
                match reading.group {
                    _ if reading.block.is_none() => return Ok(None),
                    Some((group, _)) if ids().all(|after| after == b">") => {
                        What::Unread(group.into(), reading.count)
                    }
                    // What a consumer has been given already is there at once.
                    Some(_) => return Ok(None),
                    None => {
                        let placed =
                            ids().enumerate().map(|(place, after)| id(after, 0).map(|id| (place, id)));
                        What::Entries(placed.collect::<Result<_, _>>()?)
                    }
                }
            }
        };
        let queue = match &what {
            What::Elements(type_name) => type_name.as_bytes().into(),
            What::Entries(_) => Arc::default(),
            What::Unread(group, _) => queue_of_group(group),
        };
        let mut keys = SmallVec::<Box<[u8]>, 1>::new();
        for spec in command.keys.iter().filter(|spec| spec.flags != "RW INSERT") {
            let only = Command { keys: std::slice::from_ref(spec), ..*command };
            let positions = only.key_positions(args).unwrap_or_default();
            keys.extend(positions.iter().map(|position| Box::from(args.at(*position as usize))));
        }
        if let What::Entries(ids) = &mut what {
            ids.sort_by_key(|(place, _)| keys.get(*place));
        }
        Ok(Some(Self { keys, queue, claim, what }))
    }

    /// Whether a key has something for this request.
    pub fn finds(&self, locked: &Locked<'_>, key: &[u8]) -> bool {
        self.served_by(locked, key) > 0 || self.claims_at(locked, key).is_some_and(|due| due <= locked.now())
    }

    /// From when on this request can claim an entry of a key, if the key stays as it is.
    pub fn claims_at(&self, locked: &Locked<'_>, key: &[u8]) -> Option<Millis> {
        Some(self.claim?.saturating_add(self.idle_since(locked, key)?))
    }

    /// Since when the entry has been idle that is claimed next in this request's group.
    pub fn idle_since(&self, locked: &Locked<'_>, key: &[u8]) -> Option<Millis> {
        let What::Unread(group, _) = &self.what else { return None };
        let value = locked.live(key)?.value();
        let stream = value.of::<Stream>()?;
        let (delivered, _) = stream.claimable(stream.group(group)?).next()?;
        Some(delivered.min(locked.now()))
    }

    /// An item for each request like this one that can claim entries of a key now.
    pub fn claims<'a>(&self, locked: &'a Locked<'_>, key: &[u8]) -> Option<impl Iterator + use<'a>> {
        let What::Unread(group, count) = &self.what else { return None };
        let least = self.claim?;
        let now = locked.now();
        let stream = Stream::of(locked.collection(locked.live(key)?)?)?;
        let idle =
            stream.claimable(stream.group(group)?).map(move |(delivered, _)| now.saturating_sub(delivered));
        Some(idle.take_while(move |idle| *idle >= least).step_by((*count).max(1)))
    }

    /// How many entries an XREADGROUP takes at a time.
    pub fn count(&self) -> Option<usize> {
        if let What::Unread(_, count) = self.what { Some(count) } else { None }
    }

    /// The id behind which an XREAD reads a key.
    pub fn reads_behind(&self, key: &[u8]) -> Option<StreamId> {
        let What::Entries(ids) = &self.what else { return None };
        let key_at = |place: usize| self.keys.get(place).map(|key| &**key);
        let (place, after) = ids.get(ids.partition_point(|(place, _)| key_at(*place) < Some(key)))?;
        (key_at(*place) == Some(key)).then_some(*after)
    }

    /// How many requests that wait for this can be served by a key, without claiming.
    pub fn served_by(&self, locked: &Locked<'_>, key: &[u8]) -> usize {
        let Some(value) = locked.live(key).map(|record| record.value()) else {
            // A group that is gone is an answer for all its waiters.
            return if matches!(self.what, What::Unread(..)) { usize::MAX } else { 0 };
        };
        match &self.what {
            What::Elements(type_name) if value.type_name() == *type_name => value.len(),
            What::Elements(_) => 0,
            What::Entries(_) => {
                let has_more =
                    |stream: &Stream| self.reads_behind(key).is_some_and(|after| has_behind(stream, after));
                if value.of::<Stream>().is_some_and(has_more) { usize::MAX } else { 0 }
            }
            What::Unread(group, count) => {
                let Some((stream, group)) =
                    value.of::<Stream>().and_then(|stream| Some((stream, stream.group(group)?)))
                else {
                    return usize::MAX;
                };
                if !has_behind(stream, group.last) {
                    return 0;
                }
                // At most: some may have been removed. Who finds nothing keeps its place.
                let unread = match group.read {
                    Some(read) => stream.marks().added.saturating_sub(read) as usize,
                    None => stream.count_behind(group.last, COUNTED_BLOCKS),
                };
                unread.min(value.len()).div_ceil((*count).max(1)).max(1)
            }
        }
    }

    /// An error if a key holds another type before one can serve the request.
    pub fn check(&self, locked: &Locked<'_>) -> Result<(), CommandError> {
        let type_name = if let What::Elements(type_name) = self.what { type_name } else { "stream" };
        for key in &self.keys {
            match locked.live(key) {
                Some(record) if record.value().type_name() != type_name => {
                    return Err(CommandError::WRONG_TYPE);
                }
                Some(_) if self.finds(locked, key) => return Ok(()),
                _ => {}
            }
        }
        Ok(())
    }
}

/// The [`Awaited::queue`] of a consumer group.
pub fn queue_of_group(group: &[u8]) -> Arc<[u8]> {
    b"group ".iter().chain(group).copied().collect()
}

/// Whether a stream has entries behind an id. Its last id doesn't tell: that entry may be gone.
fn has_behind(stream: &Stream, after: StreamId) -> bool {
    let is_there = |from| stream.range(from, StreamId::MAX).next().is_some();
    stream.marks().last > after && after.next().is_some_and(is_there)
}

/// XREAD with the ids that `$` and `+` stand for now, so that they stay the same while the request waits; none: it has neither.
pub fn with_last_ids(command: &Command, args: Args<'_>, locked: &Locked<'_>) -> Option<OwnedArgs> {
    let is_read = command.name == "xread" && args.iter().any(|arg| arg == b"$" || arg == b"+");
    let streams: Vec<_> = Reading::parse(args, false).ok().filter(|_| is_read)?.streams().collect();
    let first = args.len() - streams.len();
    let last = |key: &[u8], sign: &[u8]| {
        let stream = locked.live(key).and_then(|record| Stream::of(locked.collection(record)?));
        let id = match sign {
            b"+" => before_newest(stream),
            _ => stream.map_or(StreamId::MIN, |stream| stream.marks().last),
        };
        id.to_string().into_bytes()
    };
    let fixed = args.iter().enumerate().map(|(at, arg)| match at.checked_sub(first) {
        Some(stream) if arg == b"$" || arg == b"+" => last(streams[stream].0, arg),
        _ => arg.to_vec(),
    });
    Some(fixed.collect())
}

/// How long a request waits at most (zero: without limit): BLOCK says so, or the last argument, or the first where a number
/// of keys follows.
pub fn longest_wait(args: Args<'_>) -> Result<Duration, CommandError> {
    if is_word(args.name(), "xread") || is_word(args.name(), "xreadgroup") {
        let reading = Reading::parse(args, is_word(args.name(), "xreadgroup"))?;
        return Ok(Duration::from_millis(reading.block.unwrap_or(0)));
    }
    let counts_keys = args.name().to_ascii_lowercase().ends_with(b"mpop");
    let word = args.at(if counts_keys { 1 } else { args.len() - 1 });
    let seconds = std::str::from_utf8(word).ok().and_then(|word| word.parse::<f64>().ok());
    let seconds = seconds.filter(|seconds| seconds.is_finite());
    let seconds = seconds.ok_or(CommandError::text("ERR timeout is not a float or out of range"))?;
    if seconds < 0.0 {
        return Err(CommandError::text("ERR timeout is negative"));
    }
    if seconds > MAX_SECONDS {
        return Err(CommandError::text("ERR timeout is out of range"));
    }
    Ok(Duration::from_millis((seconds * 1000.0).ceil() as u64))
}

/// A hundred years: what a clock can still add.
const MAX_SECONDS: f64 = 3.2e9;

/// The request that puts back what a reply has taken out, for a client that has gone; none if nothing is lost: what was
/// moved is where it was to go.
pub fn undo(args: Args<'_>, reply: &[u8]) -> Option<OwnedArgs> {
    let (_, frame) = FrameDecoder::default().decode(reply).ok()?;
    let mut leaves = Vec::new();
    collect(&frame?, &mut leaves);
    let (key, taken) = leaves.split_first()?;
    let name = args.name().to_ascii_lowercase();
    let is_left = match &name[..] {
        b"blpop" => true,
        b"brpop" => false,
        b"blmpop" => {
            let keys = parse_i64(args.at(2)).and_then(|keys| usize::try_from(keys).ok())?;
            args.at(3 + keys).eq_ignore_ascii_case(b"left")
        }
        b"bzpopmin" | b"bzpopmax" | b"bzmpop" => {
            let scored = taken.as_chunks::<2>().0.iter().flat_map(|pair| [&pair[1], &pair[0]]);
            let head = [&b"ZADD"[..], key, b"NX"].into_iter();
            return Some(head.chain(scored.map(|leaf| &leaf[..])).collect());
        }
        _ => return None,
    };
    // The last that was taken goes back first.
    let head = [if is_left { &b"LPUSH"[..] } else { b"RPUSH" }, key].into_iter();
    Some(head.chain(taken.iter().rev().map(|leaf| &leaf[..])).collect())
}

/// The strings and numbers in a reply, in order.
fn collect(frame: &Frame, leaves: &mut Vec<Vec<u8>>) {
    match frame {
        Frame::Array(frames) => frames.iter().for_each(|frame| collect(frame, leaves)),
        Frame::Bulk(bytes) => leaves.push(bytes.to_vec()),
        Frame::Double(number) => leaves.push(number.to_string().into_bytes()),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_may_be_called_as_an_option_is() {
        let wait = |line: &str| {
            let args: OwnedArgs = line.split(' ').collect();
            longest_wait(args.as_args()).map(|wait| wait.as_millis())
        };
        assert_eq!(wait("XREADGROUP GROUP block 7 BLOCK 20 STREAMS s >"), Ok(20));
        assert_eq!(wait("XREADGROUP GROUP count block COUNT 5 BLOCK 20 STREAMS s >"), Ok(20));
        assert_eq!(wait("XREAD BLOCK 30 STREAMS block 0"), Ok(30));
    }

    #[test]
    fn what_was_taken_goes_back_where_it_was() {
        let undone = |line: &str, reply: &str| {
            let args: OwnedArgs = line.split(' ').collect();
            let request = undo(args.as_args(), reply.replace(' ', "\r\n").as_bytes());
            request.map(|request| format!("{:?}", request.as_args()))
        };
        let one = "*2 $1 k $1 a ";
        assert_eq!(undone("BLPOP k 0", one).as_deref(), Some(r#"["LPUSH", "k", "a"]"#));
        assert_eq!(undone("brpop k 0", one).as_deref(), Some(r#"["RPUSH", "k", "a"]"#));
        let two = "*2 $1 k *2 $1 a $1 b ";
        assert_eq!(undone("BLMPOP 0 1 k LEFT COUNT 2", two).as_deref(), Some(r#"["LPUSH", "k", "b", "a"]"#));
        assert_eq!(undone("BLMPOP 0 1 k RIGHT", two).as_deref(), Some(r#"["RPUSH", "k", "b", "a"]"#));
        let scored = Some(r#"["ZADD", "k", "NX", "1.5", "a"]"#);
        assert_eq!(undone("BZPOPMIN k 0", "*3 $1 k $1 a $3 1.5 ").as_deref(), scored);
        assert_eq!(undone("BZMPOP 0 1 k MIN", "*2 $1 k *1 *2 $1 a ,1.5 ").as_deref(), scored);
        assert_eq!(undone("BLMOVE k l LEFT LEFT 0", "$1 a "), None);
        assert_eq!(undone("BLPOP k 0", "-WRONGTYPE "), None);
    }
}
