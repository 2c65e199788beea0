//! BLPOP and its kin, which wait until there is an element.
//!
//! Their functions never wait: they answer as Redis does inside MULTI, where nothing waits. Whoever executes them has them
//! wait before that, for what [`awaited`] says.

pub mod awaited;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::list::End;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::blocking::awaited::longest_wait;
use crate::error::Outcome;
use crate::list::{self, lmove, lmpop, rpoplpush};
use crate::sorted_set::{self, zmpop};
use crate::spec::{Command, Find, Flags, KeySpec, one_key};

/// Of commands that wait.
const WAITS: Flags = Flags::BLOCKING.or(Flags::NOSCRIPT);
/// All arguments but the last, the timeout.
const POPPED: KeySpec =
    KeySpec { flags: "RW ACCESS DELETE", begin: 1, find: Find::Range { last: -2, step: 1 } };
/// As many as the second argument says.
const COUNTED: KeySpec =
    KeySpec { flags: "RW ACCESS DELETE", begin: 2, find: Find::Number { first: 1, step: 1 } };
const TARGET: KeySpec = KeySpec { flags: "RW INSERT", begin: 2, find: Find::Range { last: 0, step: 1 } };

/// The rows of this file.
#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Command] = &[
    Command::write("blpop", -3, blpop).flags(WAITS).keys(&[POPPED])
        .docs("list", "2.0.0", "O(N) where N is the number of provided keys.",
            "Removes and returns the first element of the first list that has any; waits until one has."),
    Command::write("brpop", -3, brpop).flags(WAITS).keys(&[POPPED])
        .docs("list", "2.0.0", "O(N) where N is the number of provided keys.",
            "Removes and returns the last element of the first list that has any; waits until one has."),
    Command::write("blmpop", -5, blmpop).flags(Flags::BLOCKING.or(Flags::MOVABLEKEYS)).keys(&[COUNTED])
        .docs("list", "7.0.0", "O(N+M) where N is the number of provided keys and M is the number of elements returned.",
            "Removes and returns elements of the first list that has any; waits until one has."),
    Command::write("blmove", 6, blmove).flags(WAITS.or(Flags::DENYOOM)).keys(&[one_key("RW ACCESS DELETE"), TARGET])
        .docs("list", "6.2.0", "O(1)", "Moves an element from one list to another and returns it; waits until there is one."),
    Command::write("brpoplpush", 4, brpoplpush).flags(WAITS.or(Flags::DENYOOM)).keys(&[one_key("RW ACCESS DELETE"), TARGET])
        .docs("list", "2.2.0", "O(1)", "Moves the last element of a list to the front of another and returns it; waits until there is one.")
        .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments"),
    Command::write("bzpopmin", -3, bzpopmin).flags(WAITS.or(Flags::FAST)).keys(&[POPPED])
        .docs("sorted-set", "5.0.0", "O(log(N)) with N being the number of elements in the sorted set.",
            "Removes and returns the member with the lowest score of the first sorted set that has any; waits until one has."),
    Command::write("bzpopmax", -3, bzpopmax).flags(WAITS.or(Flags::FAST)).keys(&[POPPED])
        .docs("sorted-set", "5.0.0", "O(log(N)) with N being the number of elements in the sorted set.",
            "Removes and returns the member with the highest score of the first sorted set that has any; waits until one has."),
    Command::write("bzmpop", -5, bzmpop).flags(Flags::BLOCKING.or(Flags::MOVABLEKEYS)).keys(&[COUNTED])
        .docs("sorted-set", "7.0.0",
            "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements in the sorted set, and M being the number of elements popped.",
            "Removes and returns members with their scores of the first sorted set that has any; waits until one has."),
];

fn pop_element(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Outcome {
    longest_wait(args)?;
    for key in args.from(1).to(args.len() - 2).iter() {
        if let Some(element) = list::pop(keys, key, end, 1)?.first() {
            reply.array(2);
            reply.bulk(key);
            reply.bulk(element);
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

fn blpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_element(keys, args, reply, End::Left)
}

fn brpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_element(keys, args, reply, End::Right)
}

fn pop_member(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>, end: End) -> Outcome {
    longest_wait(args)?;
    for key in args.from(1).to(args.len() - 2).iter() {
        if let Some((member, score)) = sorted_set::pop(keys, key, end, 1)?.first() {
            reply.array(3);
            reply.bulk(key);
            reply.bulk(member);
            reply.double(*score);
            return Ok(());
        }
    }
    reply.null_array();
    Ok(())
}

fn bzpopmin(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_member(keys, args, reply, End::Left)
}

fn bzpopmax(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    pop_member(keys, args, reply, End::Right)
}

/// Behind the timeout the arguments are LMPOP's.
fn blmpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    longest_wait(args)?;
    lmpop(keys, args.from(1), reply)
}

fn bzmpop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    longest_wait(args)?;
    zmpop(keys, args.from(1), reply)
}

/// In front of the timeout they are LMOVE's.
fn blmove(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    longest_wait(args)?;
    lmove(keys, args, reply)
}

fn brpoplpush(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    longest_wait(args)?;
    rpoplpush(keys, args, reply)
}
