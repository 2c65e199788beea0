//! Removing entries of a stream with regard to its groups: XDELEX and XACKDEL.

use slotcast_base::id::StreamId;
use slotcast_keyspace::effect::Scope;
use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::stream::{References, Stream};
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::argument::is_word;
use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Flags, one_key};
use crate::stream::{edit, id, references};

const COST: &str = "O(1) for each ID; with DELREF or ACKED, O(N) with N being the number of groups.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("xdelex", -5, xdelex).flags(Flags::FAST).keys(&[one_key("RW DELETE")]).docs(
        "stream",
        "8.2.0",
        COST,
        "Removes messages from a stream, with regard to its consumer groups.",
    ),
    Command::write("xackdel", -6, xackdel).flags(Flags::FAST).keys(&[one_key("RW UPDATE DELETE")]).docs(
        "stream",
        "8.2.0",
        COST,
        "Acknowledges messages for a group and removes them from the stream.",
    ),
];

// What is answered for an id.
const ABSENT: i64 = -1;
const REMOVED: i64 = 1;
const NEEDED: i64 = 2;

fn xdelex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    remove_all(keys, args.at(1), None, args.from(2), reply)
}

fn xackdel(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    remove_all(keys, args.at(1), Some(args.at(2)), args.from(3), reply)
}

/// `[KEEPREF | DELREF | ACKED] IDS count id…`, in any order.
fn parse(mut rest: Args<'_>) -> Result<(References, Args<'_>), CommandError> {
    const NO_COUNT: CommandError = CommandError::text("ERR Number of IDs must be a positive integer");
    const TOO_FEW: CommandError =
        CommandError::text("ERR The `numids` parameter must match the number of arguments");
    let (mut how, mut ids) = (None, None);
    while let Some(word) = rest.get(0) {
        if let (None, Some(named)) = (how, references(word)) {
            (how, rest) = (Some(named), rest.from(1));
        } else if is_word(word, "ids") && rest.len() > 1 {
            let count = parse_i64(rest.at(1)).filter(|count| *count > 0).ok_or(NO_COUNT)?;
            let count =
                usize::try_from(count).ok().filter(|count| *count <= rest.len() - 2).ok_or(TOO_FEW)?;
            (ids, rest) = (Some(rest.from(2).to(count)), rest.from(2 + count));
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    Ok((how.unwrap_or_default(), ids.ok_or(CommandError::SYNTAX)?))
}

/// `group`: the one that acknowledges the entries first.
fn remove_all(
    keys: &mut Locked<'_>,
    key: &[u8],
    group: Option<&[u8]>,
    options: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let stream = keys.get::<Stream>(key)?;
    let is_there = stream.is_some_and(|stream| group.is_none_or(|name| stream.group(name).is_some()));
    let (how, ids) = parse(options)?;
    reply.array(ids.len());
    if !is_there {
        ids.iter().for_each(|_| reply.integer(ABSENT));
        return Ok(());
    }
    let ids = ids.iter().map(|arg| id(arg, 0)).collect::<Result<Vec<_>, _>>()?;
    let is_shorter = edit(keys, key, Scope::Nobody, |stream| {
        let (before, mut has_changed) = (stream.len(), false);
        for id in ids {
            let (changed, answer) = match group {
                Some(group) => acknowledge(stream, group, id, how),
                None => remove(stream, id, how),
            };
            has_changed |= changed;
            reply.integer(answer);
        }
        (has_changed, stream.len() < before)
    })?;
    // The rows name no event, because what changes only groups is not announced.
    if is_shorter == Some(true) {
        keys.events.call_changes(Some(Event::new(Class::Stream, "xdel")));
        keys.events.value_changed(key);
    }
    Ok(())
}

/// Whether anything has changed, and the answer.
fn remove(stream: &mut Stream, id: StreamId, how: References) -> (bool, i64) {
    if how == References::Respect && stream.is_needed(id) {
        return (false, NEEDED);
    }
    let was_pending = how == References::Drop && stream.release(id);
    if stream.remove(id) { (true, REMOVED) } else { (was_pending, ABSENT) }
}

/// The same for an entry that is pending in a group. It counts as removed also if it had gone before.
fn acknowledge(stream: &mut Stream, group: &[u8], id: StreamId, how: References) -> (bool, i64) {
    if stream.edit_group(group, |group| group.release(id)) != Some(true) {
        return (false, ABSENT);
    }
    let (_, answer) = remove(stream, id, how);
    (true, if answer == NEEDED { NEEDED } else { REMOVED })
}
