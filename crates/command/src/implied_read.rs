//! Redis 7.0 passes an XREADGROUP on as one XCLAIM for each entry, which leaves the group's `entries-read` behind. Its `lag` would
//! stay too high for ever, so a replay repeats the read in front of such a claim.

use slotcast_base::id::StreamId;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::stream::Stream;
use slotcast_wire::args::{Args, OwnedArgs};

use crate::argument::is_word;
use crate::spec::Command;
use crate::table;

/// The request to execute first, if this one moves its group on to the next entry:
/// `XCLAIM key group consumer 0 id TIME time RETRYCOUNT 1 FORCE JUSTID LASTID id`.
pub fn implied_read(
    command: &Command,
    args: Args<'_>,
    held: &[Locked<'_>],
) -> Option<(&'static Command, OwnedArgs)> {
    if command.name != "xclaim" || !is_word(args.at(12), "lastid") || args.at(13) != args.at(5) {
        return None;
    }
    let (key, group, consumer) = (args.at(1), args.at(2), args.at(3));
    let stream = held.first()?.get::<Stream>(key).ok()??;
    let next = stream.range(stream.group(group)?.last.next()?, StreamId::MAX).next()?;
    if next.id != StreamId::parse(args.at(5), 0)? {
        return None;
    }
    let words: [&[u8]; 10] =
        [b"XREADGROUP", b"GROUP", group, consumer, b"COUNT", b"1", b"NOACK", b"STREAMS", key, b">"];
    Some((table::find(words[0])?, words.into_iter().collect()))
}
