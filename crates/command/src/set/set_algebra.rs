//! Set commands that combine several sets.

use std::collections::HashSet;

use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::element::Element;
use slotcast_keyspace::types::set::Set;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{is_word, key_count, natural_or};
use crate::error::{CommandError, Outcome};
use crate::reply_limit::check;
use crate::spec::{Command, Find, Flags, KeySpec, all_keys, one_key};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::read("sinter", -2, sinter)
        .keys(&[all_keys("RO ACCESS", 1)])
        .tips(&["nondeterministic_output_order"])
        .docs(
            "set",
            "1.0.0",
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
            "Intersect multiple sets.",
        ),
    Command::write("sinterstore", -3, sinterstore)
        .event(Class::Set, "sinterstore")
        .flags(Flags::DENYOOM)
        .keys(&[
            one_key("RW UPDATE"),
            KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Range { last: -1, step: 1 } },
        ])
        .docs(
            "set",
            "1.0.0",
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
            "Intersect multiple sets and store the resulting set in a key.",
        ),
    Command::read("sintercard", -3, sintercard)
        .flags(Flags::MOVABLEKEYS)
        .keys(&[KeySpec { flags: "RO ACCESS", begin: 1, find: Find::Number { first: 1, step: 1 } }])
        .docs(
            "set",
            "7.0.0",
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the number of sets.",
            "Intersect multiple sets and return the cardinality of the result.",
        ),
    Command::read("sunion", -2, sunion)
        .keys(&[all_keys("RO ACCESS", 1)])
        .tips(&["nondeterministic_output_order"])
        .docs(
            "set",
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "Add multiple sets.",
        ),
    Command::write("sunionstore", -3, sunionstore)
        .event(Class::Set, "sunionstore")
        .flags(Flags::DENYOOM)
        .keys(&[
            one_key("OW UPDATE"),
            KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Range { last: -1, step: 1 } },
        ])
        .docs(
            "set",
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "Add multiple sets and store the resulting set in a key.",
        ),
    Command::read("sdiff", -2, sdiff)
        .keys(&[all_keys("RO ACCESS", 1)])
        .tips(&["nondeterministic_output_order"])
        .docs(
            "set",
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "Subtract multiple sets.",
        ),
    Command::write("sdiffstore", -3, sdiffstore)
        .event(Class::Set, "sdiffstore")
        .flags(Flags::DENYOOM)
        .keys(&[
            one_key("OW UPDATE"),
            KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Range { last: -1, step: 1 } },
        ])
        .docs(
            "set",
            "1.0.0",
            "O(N) where N is the total number of elements in all given sets.",
            "Subtract multiple sets and store the resulting set in a key.",
        ),
];

/// How sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Combine {
    Inter,
    Union,
    Diff,
}

/// The sets at some keys; `None`: absent, which is empty.
fn sets<'k>(keys: &'k Locked<'_>, names: Args<'_>) -> Result<Vec<Option<&'k Set>>, CommandError> {
    names.iter().map(|name| Ok(keys.get::<Set>(name)?)).collect()
}

/// Members that all sets hold, in the order of the smallest.
fn intersection<'k>(sets: &[Option<&'k Set>]) -> impl Iterator<Item = Element<'k>> {
    let sets: Option<Vec<&Set>> = sets.iter().copied().collect();
    let mut sets = sets.unwrap_or_default();
    sets.sort_by_key(|set| set.len());
    let others = sets.split_off(sets.len().min(1));
    let smallest = sets.into_iter().flat_map(Set::iter);
    smallest.filter(move |member| others.iter().all(|set| set.contains(member)))
}

/// Whether one of the `others` that are subtracted from a set of `from` members is read once, into a pool with those like it,
/// instead of being asked for each of these members.
pub fn is_pooled(len: usize, from: usize, others: usize) -> bool {
    others > 2 && len < from / 2
}

fn combined(keys: &Locked<'_>, names: Args<'_>, how: Combine) -> Result<Set, CommandError> {
    let sets = sets(keys, names)?;
    let mut result = Set::default();
    match how {
        Combine::Inter => intersection(&sets).for_each(|member| _ = result.add(&member)),
        Combine::Union => {
            sets.into_iter().flatten().flat_map(Set::iter).for_each(|member| _ = result.add(&member));
        }
        Combine::Diff => {
            let (first, others) = (sets.first().copied().flatten(), sets.get(1..).unwrap_or_default());
            let len = first.map_or(0, Set::len);
            let (pooled, large): (Vec<&Set>, Vec<_>) =
                others.iter().flatten().partition(|set| is_pooled(set.len(), len, others.len()));
            let pool: HashSet<Element<'_>> = pooled.into_iter().flat_map(Set::iter).collect();
            let elsewhere =
                |member: &[u8]| pool.contains(member) || large.iter().any(|set| set.contains(member));
            let left = first.into_iter().flat_map(Set::iter).filter(|member| !elsewhere(member));
            left.for_each(|member| _ = result.add(&member));
        }
    }
    Ok(result)
}

fn show(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, how: Combine) -> Outcome {
    let set = combined(keys, args.from(1), how)?;
    let start = reply.mark();
    reply.set(set.len());
    for member in set.iter() {
        reply.bulk(&member);
        check(reply, start)?;
    }
    Ok(())
}

fn store(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, how: Combine) -> Outcome {
    let set = combined(keys, args.from(2), how)?;
    reply.integer(set.len() as i64);
    keys.put(args.at(1), set, Deadline::Never);
    Ok(())
}

fn sinter(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, Combine::Inter)
}

fn sunion(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, Combine::Union)
}

fn sdiff(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    show(keys, args, reply, Combine::Diff)
}

fn sinterstore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    store(keys, args, reply, Combine::Inter)
}

fn sunionstore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    store(keys, args, reply, Combine::Union)
}

fn sdiffstore(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    store(keys, args, reply, Combine::Diff)
}

fn sintercard(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (names, options) = key_count(args, 1)?;
    let limit = intersection_limit(options)?;
    reply.integer(intersection(&sets(keys, names)?).take(limit).count() as i64);
    Ok(())
}

/// `LIMIT n` of SINTERCARD and ZINTERCARD; 0 is none.
pub fn intersection_limit(options: Args<'_>) -> Result<usize, CommandError> {
    let mut limit = 0;
    for at in (0..options.len()).step_by(2) {
        let value = options.get(at + 1).filter(|_| is_word(options.at(at), "limit"));
        limit = natural_or(value.ok_or(CommandError::SYNTAX)?, "ERR LIMIT can't be negative")?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}
