//! Set commands on members of one set; those that combine sets are in `set_algebra`.

pub(crate) mod set_algebra;

use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::set::Set;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, natural};
use crate::error::{CommandError, Outcome};
use crate::iteration::draw::{check_count, distinct, draw, repeats};
use crate::iteration::scan_options::{ScanOptions, cursor, positions, write_cursor};
use crate::reply_limit::check;
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("sadd", -3, sadd).event(Class::Set, "sadd").flags(Flags::DENYOOM.or(Flags::FAST)).keys(&[one_key("RW INSERT")]).docs("set", "1.0.0", "O(1) for each element added, so O(N) to add N elements when the command is called with multiple arguments.", "Add one or more members to a set."),
    Command::write("srem", -3, srem).event(Class::Set, "srem").flags(Flags::FAST).keys(&[one_key("RW DELETE")]).docs("set", "1.0.0", "O(N) where N is the number of members to be removed.", "Remove one or more members from a set."),
    Command::write("smove", 4, smove).event(Class::Set, "srem").flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE"), KeySpec { flags: "RW INSERT", begin: 2, find: Find::Range { last: 0, step: 1 } }]).docs("set", "1.0.0", "O(1)", "Move a member from one set to another."),
    Command::read("sismember", 3, sismember).flags(Flags::FAST).keys(&[one_key("RO")]).docs("set", "1.0.0", "O(1)", "Determine if a given value is a member of a set."),
    Command::read("smismember", -3, smismember).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs("set", "6.2.0", "O(N) where N is the number of elements being checked for membership", "Returns the membership associated with the given elements for a set."),
    Command::read("scard", 2, scard).flags(Flags::FAST).keys(&[one_key("RO")]).docs("set", "1.0.0", "O(1)", "Get the number of members in a set."),
    Command::read("smembers", 2, smembers).keys(&[one_key("RO ACCESS")]).tips(&["nondeterministic_output_order"]).docs("set", "1.0.0", "O(N) where N is the set cardinality.", "Get all the members in a set."),
    Command::write("spop", -2, spop).event(Class::Set, "spop").flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE")]).tips(&["nondeterministic_output"]).docs("set", "1.0.0", "Without the count argument O(1), otherwise O(N) where N is the value of the passed count.", "Remove and return one or multiple random members from a set."),
    Command::read("srandmember", -2, srandmember).keys(&[one_key("RO ACCESS")]).tips(&["nondeterministic_output"]).docs("set", "1.0.0", "Without the count argument O(1), otherwise O(N) where N is the absolute value of the passed count.", "Get one or multiple random members from a set."),
    Command::read("sscan", -3, sscan).keys(&[one_key("RO ACCESS")]).tips(&["nondeterministic_output"]).docs("set", "2.8.0", "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection.", "Incrementally iterate Set elements."),
];

fn sadd(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let added = keys.edit(args.at(1), |set: &mut Set| {
        let added = args.from(2).iter().filter(|member| set.add(member)).count();
        (added > 0, added)
    })?;
    reply.integer(added as i64);
    Ok(())
}

fn srem(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let removed = keys.edit(args.at(1), |set: &mut Set| {
        let removed = args.from(2).iter().filter(|member| set.remove(member)).count();
        (removed > 0, removed)
    })?;
    reply.integer(removed as i64);
    Ok(())
}

fn smove(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (from, to, member) = (args.at(1), args.at(2), args.at(3));
    let Some(source) = keys.get::<Set>(from)? else {
        reply.integer(0);
        return Ok(());
    };
    let moved = source.contains(member);
    keys.get::<Set>(to)?;
    if moved && from != to {
        keys.edit(from, |set: &mut Set| (set.remove(member), ()))?;
        keys.events.call_changes(Some(Event::new(Class::Set, "sadd")));
        keys.edit(to, |set: &mut Set| (set.add(member), ()))?;
    }
    reply.integer(moved as i64);
    Ok(())
}

fn sismember(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let held = keys.get::<Set>(args.at(1))?.is_some_and(|set| set.contains(args.at(2)));
    reply.integer(held as i64);
    Ok(())
}

fn smismember(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<Set>(args.at(1))?;
    reply.array(args.len() - 2);
    for member in args.from(2).iter() {
        reply.integer(set.is_some_and(|set| set.contains(member)) as i64);
    }
    Ok(())
}

fn scard(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.integer(keys.get::<Set>(args.at(1))?.map_or(0, Set::len) as i64);
    Ok(())
}

fn smembers(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let set = keys.get::<Set>(args.at(1))?;
    let start = reply.mark();
    reply.set(set.map_or(0, Set::len));
    for member in set.iter().flat_map(|set| set.iter()) {
        reply.bulk(&member);
        check(reply, start)?;
    }
    Ok(())
}

fn spop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(CommandError::SYNTAX);
    }
    let count = args.get(2).map(natural).transpose()?;
    let len = keys.get::<Set>(args.at(1))?.map_or(0, Set::len);
    let popped = count.unwrap_or(1).min(len);
    match count {
        None if len == 0 => reply.null(),
        None => {}
        Some(_) => reply.set(popped),
    }
    if popped == 0 {
        return Ok(());
    }
    let draws: Vec<usize> = (0..popped).map(|gone| draw(keys, len - gone)).collect();
    keys.edit(args.at(1), |set: &mut Set| {
        for position in draws {
            reply.bulk(&set.at(position).unwrap_or_default());
            set.remove_at(position);
        }
        (true, ())
    })?;
    Ok(())
}

fn srandmember(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(CommandError::SYNTAX);
    }
    let Some(count) = args.get(2) else {
        let set = keys.get::<Set>(args.at(1))?;
        match set.and_then(|set| set.at(draw(keys, set.len()))) {
            Some(member) => reply.bulk(&member),
            None => reply.null(),
        }
        return Ok(());
    };
    let count = integer(count)?;
    check_count(count, false)?;
    let Some(set) = keys.get::<Set>(args.at(1))?.filter(|_| count != 0) else {
        reply.array(0);
        return Ok(());
    };
    let start = reply.mark();
    let members: Box<dyn Iterator<Item = Option<Element<'_>>>> = if count < 0 {
        let count = repeats(count)?;
        reply.array(count);
        Box::new((0..count).map(|_| set.at(draw(keys, set.len()))))
    } else if count as usize >= set.len() {
        reply.array(set.len());
        Box::new(set.iter().map(Some))
    } else {
        reply.array(count as usize);
        Box::new(distinct(keys, set.len(), count as usize).into_iter().map(|position| set.at(position)))
    };
    for member in members.flatten() {
        reply.bulk(&member);
        check(reply, start)?;
    }
    Ok(())
}

fn sscan(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let cursor = cursor(args.at(2))?;
    let Some(set) = keys.get::<Set>(args.at(1))? else {
        write_cursor(reply, 0);
        reply.array(0);
        return Ok(());
    };
    let options = ScanOptions::parse(args.from(3), None, keys.rules)?;
    let positions = positions(cursor, set.len(), options.count);
    write_cursor(reply, positions.start as u64);
    let (mark, mut found) = (reply.mark(), 0);
    for member in set.iter_from(positions.start).take(positions.len()).filter(|member| options.wants(member))
    {
        reply.bulk(&member);
        found += 1;
    }
    reply.array_at(mark, found);
    Ok(())
}
