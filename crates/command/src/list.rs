//! List commands.
//!
//! [`pop`] and [`transfer`] are what the blocking forms call once there is something to take.

use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::list::{End, List};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word, natural, natural_or, positions, positive};
use crate::error::{CommandError, Outcome};
use crate::reply_limit::check;
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("lpush", -3, lpush).event(Class::List, "lpush").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW INSERT")]).docs("list", "1.0.0", "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.", "Prepend one or multiple elements to a list."),
    Command::write("rpush", -3, rpush).event(Class::List, "rpush").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW INSERT")]).docs("list", "1.0.0", "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.", "Append one or multiple elements to a list."),
    Command::write("lpushx", -3, lpushx).event(Class::List, "lpush").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW INSERT")]).docs("list", "2.2.0", "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.", "Prepend an element to a list, only if the list exists."),
    Command::write("rpushx", -3, rpushx).event(Class::List, "rpush").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW INSERT")]).docs("list", "2.2.0", "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.", "Append an element to a list, only if the list exists."),
    Command::write("lpop", -2, lpop).event(Class::List, "lpop").flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE")]).docs("list", "1.0.0", "O(N) where N is the number of elements returned", "Remove and get the first elements in a list."),
    Command::write("rpop", -2, rpop).event(Class::List, "rpop").flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE")]).docs("list", "1.0.0", "O(N) where N is the number of elements returned", "Remove and get the last elements in a list."),
    Command::write("lmpop", -4, lmpop).flags(Flags::MOVABLEKEYS).keys(&[KeySpec { flags: "RW ACCESS DELETE", begin: 1, find: Find::Number { first: 1, step: 1 } }]).docs("list", "7.0.0", "O(N+M) where N is the number of provided keys and M is the number of elements returned.", "Pop elements from a list."),
    Command::write("lmove", 5, lmove).in_one_slot().flags(Flags::DENYOOM).keys(&[one_key("RW ACCESS DELETE"), KeySpec { flags: "RW INSERT", begin: 2, find: Find::Range { last: 0, step: 1 } }]).docs("list", "6.2.0", "O(1)", "Pop an element from a list, push it to another list and return it."),
    Command::write("rpoplpush", 3, rpoplpush).in_one_slot().flags(Flags::DENYOOM).keys(&[one_key("RW ACCESS DELETE"), KeySpec { flags: "RW INSERT", begin: 2, find: Find::Range { last: 0, step: 1 } }]).docs("list", "1.2.0", "O(1)", "Remove the last element in a list, prepend it to another list and return it.").deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments"),
    Command::read("llen", 2, llen).flags(Flags::FAST).keys(&[one_key("RO")]).docs("list", "1.0.0", "O(1)", "Get the length of a list."),
    Command::read("lindex", 3, lindex).keys(&[one_key("RO ACCESS")]).docs("list", "1.0.0", "O(N) where N is the number of elements to traverse to get to the element at index. This makes asking for the first or the last element of the list O(1).", "Get an element from a list by its index."),
    Command::read("lrange", 4, lrange).keys(&[one_key("RO ACCESS")]).docs("list", "1.0.0", "O(S+N) where S is the distance of start offset from HEAD for small lists, from nearest end (HEAD or TAIL) for large lists; and N is the number of elements in the specified range.", "Get a range of elements from a list."),
    Command::read("lpos", -3, lpos).keys(&[one_key("RO ACCESS")]).docs("list", "6.0.6", "O(N) where N is the number of elements in the list, for the average case. When searching for elements near the head or the tail of the list, or when the MAXLEN option is provided, the command may run in constant time.", "Return the index of matching elements on a list."),
    Command::write("lset", 4, lset).event(Class::List, "lset").flags(Flags::DENYOOM).keys(&[one_key("RW UPDATE")]).docs("list", "1.0.0", "O(N) where N is the length of the list. Setting either the first or the last element of the list is O(1).", "Set the value of an element in a list by its index."),
    Command::write("linsert", 5, linsert).event(Class::List, "linsert").flags(Flags::DENYOOM).keys(&[one_key("RW INSERT")]).docs("list", "2.2.0", "O(N) where N is the number of elements to traverse before seeing the value pivot. This means that inserting somewhere on the left end on the list (head) can be considered O(1) and inserting somewhere on the right end (tail) is O(N).", "Insert an element before or after another element in a list."),
    Command::write("lrem", 4, lrem).event(Class::List, "lrem").keys(&[one_key("RW DELETE")]).docs("list", "1.0.0", "O(N+M) where N is the length of the list and M is the number of elements removed.", "Remove elements from a list."),
    Command::write("ltrim", 4, ltrim).event(Class::List, "ltrim").keys(&[one_key("RW DELETE")]).docs("list", "1.0.0", "O(N) where N is the number of elements to be removed by the operation.", "Trim a list to the specified range."),
];

fn push(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Outcome {
    let len = keys.edit(args.at(1), |list: &mut List| {
        args.from(2).iter().for_each(|element| list.push(end, element));
        (true, list.len())
    })?;
    reply.integer(len as i64);
    Ok(())
}

/// Only if there is a list.
fn push_to_list(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Outcome {
    if keys.get::<List>(args.at(1))?.is_some() {
        return push(keys, args, reply, end);
    }
    reply.integer(0);
    Ok(())
}

fn lpush(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    push(keys, args, reply, End::Left)
}

fn rpush(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    push(keys, args, reply, End::Right)
}

fn lpushx(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    push_to_list(keys, args, reply, End::Left)
}

fn rpushx(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    push_to_list(keys, args, reply, End::Right)
}

const fn popped(end: End) -> Event {
    Event::new(Class::List, if matches!(end, End::Left) { "lpop" } else { "rpop" })
}

const fn pushed(end: End) -> Event {
    Event::new(Class::List, if matches!(end, End::Left) { "lpush" } else { "rpush" })
}

/// Takes up to `count` elements from an end; none if the key is absent.
pub fn pop(keys: &mut Locked<'_>, key: &[u8], end: End, count: usize) -> Result<Vec<Vec<u8>>, CommandError> {
    keys.events.call_changes(Some(popped(end)));
    Ok(keys.edit(key, |list: &mut List| {
        let elements = list.pop_many(end, count);
        (!elements.is_empty(), elements)
    })?)
}

fn write_elements<E: AsRef<[u8]>>(elements: &[E], reply: &mut Reply<'_>) {
    reply.array(elements.len());
    elements.iter().for_each(|element| reply.bulk(element.as_ref()));
}

fn pop_one_or_some(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Outcome {
    if args.len() > 3 {
        return Err(CommandError::arity(if end == End::Left { "lpop" } else { "rpop" }));
    }
    let Some(count) = args.get(2).map(natural).transpose()? else {
        keys.events.call_changes(Some(popped(end)));
        return Ok(keys.edit(args.at(1), |list: &mut List| {
            let found = list.pop_with(end, |element| reply.bulk(element));
            (found.is_some(), found.unwrap_or_else(|| reply.null()))
        })?);
    };
    match keys.get::<List>(args.at(1))? {
        Some(_) => write_elements(&pop(keys, args.at(1), end, count)?, reply),
        None => reply.null_array(),
    }
    Ok(())
}

fn lpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_one_or_some(keys, args, reply, End::Left)
}

fn rpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_one_or_some(keys, args, reply, End::Right)
}

fn end(word: &[u8]) -> Result<End, CommandError> {
    match word {
        _ if is_word(word, "left") => Ok(End::Left),
        _ if is_word(word, "right") => Ok(End::Right),
        _ => Err(CommandError::SYNTAX),
    }
}

/// LMPOP.
pub fn lmpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (names, end, count) = pop_options(args.from(1), "left", "right")?;
    for name in names.iter() {
        if keys.get::<List>(name)?.is_some() {
            let elements = pop(keys, name, end, count)?;
            reply.array(2);
            reply.bulk(name);
            write_elements(&elements, reply);
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

/// `numkeys key … END [COUNT n]`, as LMPOP and ZMPOP have it: the keys, the end (by the words for it), the count.
pub fn pop_options<'a>(
    args: Args<'a>,
    left: &str,
    right: &str,
) -> Result<(Args<'a>, End, usize), CommandError> {
    let count = positive(args.at(0), "ERR numkeys should be greater than 0")?;
    let (names, rest) = (args.from(1).to(count), args.from(1).from(count));
    let end = match rest.at(0) {
        word if is_word(word, left) => End::Left,
        word if is_word(word, right) => End::Right,
        _ => return Err(CommandError::SYNTAX),
    };
    let most = match rest.len() {
        1 => 1,
        3.. if is_word(rest.at(1), "count") => positive(rest.at(2), "ERR count should be greater than 0")?,
        _ => return Err(CommandError::SYNTAX),
    };
    if rest.len() > 3 {
        return Err(CommandError::SYNTAX);
    }
    Ok((names, end, most))
}

/// Moves an element from an end of a list to an end of another (or the same); `None`: there was none.
pub fn transfer(
    keys: &mut Locked<'_>,
    (from, taken): (&[u8], End),
    (to, put): (&[u8], End),
) -> Result<Option<Vec<u8>>, CommandError> {
    let Some(source) = keys.get::<List>(from)? else { return Ok(None) };
    let position = if taken == End::Left { 0 } else { source.len() - 1 };
    let element = source.get(position).unwrap_or_default().to_vec();
    keys.get::<List>(to)?;
    keys.events.call_changes(Some(pushed(put)));
    if from == to {
        keys.edit(from, |list: &mut List| {
            list.pop(taken);
            (true, list.push(put, &element))
        })?;
        keys.events.call_changes(Some(popped(taken)));
        keys.events.value_changed(from);
    } else {
        keys.edit(to, |list: &mut List| (true, list.push(put, &element)))?;
        pop(keys, from, taken, 1)?;
    }
    Ok(Some(element))
}

fn write_transferred(element: Option<Vec<u8>>, reply: &mut Reply<'_>) {
    match element {
        Some(element) => reply.bulk(&element),
        None => reply.null(),
    }
}

/// LMOVE.
pub fn lmove(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (taken, put) = (end(args.at(3))?, end(args.at(4))?);
    write_transferred(transfer(keys, (args.at(1), taken), (args.at(2), put))?, reply);
    Ok(())
}

/// RPOPLPUSH.
pub fn rpoplpush(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write_transferred(transfer(keys, (args.at(1), End::Right), (args.at(2), End::Left))?, reply);
    Ok(())
}

fn llen(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(keys.get::<List>(args.at(1))?.map_or(0, List::len) as i64);
    Ok(())
}

/// The position that an index means, negative ones counted from the end.
fn position(index: i64, len: usize) -> Option<usize> {
    let position = if index < 0 { index.checked_add(len as i64)? } else { index };
    usize::try_from(position).ok().filter(|position| *position < len)
}

fn lindex(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let list = keys.get::<List>(args.at(1))?;
    let index = list.map(|_| integer(args.at(2))).transpose()?;
    match list.zip(index).and_then(|(list, index)| list.get(position(index, list.len())?)) {
        Some(element) => reply.bulk(&element),
        None => reply.null(),
    }
    Ok(())
}

fn lrange(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (first, last) = (integer(args.at(2))?, integer(args.at(3))?);
    let Some(list) = keys.get::<List>(args.at(1))? else {
        reply.array(0);
        return Ok(());
    };
    let positions = positions(first, last, list.len());
    let start = reply.mark();
    reply.array(positions.len());
    for element in list.range(positions) {
        reply.bulk(&element);
        check(reply, start)?;
    }
    Ok(())
}

fn lset(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let len = keys.get::<List>(args.at(1))?.ok_or(CommandError::NO_SUCH_KEY)?.len();
    let index = integer(args.at(2))?;
    let position = position(index, len).ok_or(CommandError::text("ERR index out of range"))?;
    keys.edit(args.at(1), |list: &mut List| (true, list.replace(position, args.at(3))))?;
    reply.ok();
    Ok(())
}

fn linsert(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let behind = match args.at(2) {
        word if is_word(word, "before") => 0,
        word if is_word(word, "after") => 1,
        _ => return Err(CommandError::SYNTAX),
    };
    let len = keys.edit(args.at(1), |list: &mut List| {
        if list.is_empty() {
            return (false, 0);
        }
        let Some(pivot) = list.iter().position(|element| element == args.at(3)) else { return (false, -1) };
        list.insert(pivot + behind, args.at(4));
        (true, list.len() as i64)
    })?;
    reply.integer(len);
    Ok(())
}

fn lrem(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = integer(args.at(2))?;
    let end = if count < 0 { End::Right } else { End::Left };
    let most = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let removed = keys.edit(args.at(1), |list: &mut List| {
        let removed = list.remove_equal(args.at(3), most, end);
        (removed > 0, removed)
    })?;
    reply.integer(removed as i64);
    Ok(())
}

fn ltrim(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (first, last) = (integer(args.at(2))?, integer(args.at(3))?);
    keys.edit(args.at(1), |list: &mut List| {
        let positions = positions(first, last, list.len());
        (true, list.keep(positions))
    })?;
    reply.ok();
    Ok(())
}

fn lpos(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut rank, mut count, mut most) = (1, None, 0);
    for at in (3..args.len()).step_by(2) {
        let (word, value) = (args.at(at), args.get(at + 1).ok_or(CommandError::SYNTAX)?);
        if is_word(word, "rank") {
            rank = integer(value)?;
        } else if is_word(word, "count") {
            count = Some(natural_or(value, "ERR COUNT can't be negative")?);
        } else if is_word(word, "maxlen") {
            most = natural_or(value, "ERR MAXLEN can't be negative")?;
        } else {
            return Err(CommandError::SYNTAX);
        }
        if rank == 0 {
            return Err(CommandError::text(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative \
                 to start from the end of the list",
            ));
        }
    }
    let list = keys.get::<List>(args.at(1))?;
    let len = list.map_or(0, List::len);
    let most = if most == 0 { len } else { most.min(len) };
    let wanted = count.unwrap_or(1);
    let skipped = rank.unsigned_abs() as usize - 1;
    let elements = list.into_iter().flat_map(List::iter);
    let found: Vec<usize> = if rank > 0 {
        let elements = elements.take(most).enumerate().filter(|(_, element)| *element == args.at(2));
        let found = elements.map(|(at, _)| at).skip(skipped);
        found.take(if wanted == 0 { len } else { wanted }).collect()
    } else {
        let elements = elements.rev().take(most).enumerate().filter(|(_, element)| *element == args.at(2));
        let found = elements.map(|(at, _)| len - 1 - at).skip(skipped);
        found.take(if wanted == 0 { len } else { wanted }).collect()
    };
    match (count, found.first()) {
        (Some(_), _) => {
            reply.array(found.len());
            found.iter().for_each(|position| reply.integer(*position as i64));
        }
        (None, Some(position)) => reply.integer(*position as i64),
        (None, None) => reply.null(),
    }
    Ok(())
}
