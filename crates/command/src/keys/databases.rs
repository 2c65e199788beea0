//! Commands that reach into other databases: MOVE, COPY, SWAPDB, FLUSHALL. With several shards they stay on one [side](Side).

use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::keys::scan::{EVERY_SHARD, check_flush};
use crate::keys::second_key;
use crate::spec::{Beside, Command, Flags, Run, one_key};

/// The rows of this file.
#[rustfmt::skip] // a row reads as a row
pub const ROWS: &[Command] = &[
    Command::across("copy", -3, Beside::Behind("DB"), copy).flags(Flags::DENYOOM)
        .keys(&[one_key("RO ACCESS"), second_key("OW UPDATE")])
        .docs("generic", "6.2.0", "O(N) worst case for collections, where N is the number of nested items. O(1) for string values.", "Copies the value of a key to a new key."),
    Command::across("move", 3, Beside::At(&[2]), move_key).flags(Flags::FAST).alone()
        .keys(&[one_key("RW ACCESS UPDATE")])
        .docs("generic", "1.0.0", "O(1)", "Moves a key to another database."),
    Command::across("swapdb", 3, Beside::At(&[1, 2]), swap).flags(Flags::FAST).alone()
        .categories(&["@keyspace", "@dangerous"])
        .docs("server", "4.0.0", "O(N) where N is the count of clients watching or blocking on keys from both databases.", "Swaps two databases."),
    Command::across("flushall", -1, Beside::All, flush_all).tips(EVERY_SHARD)
        .categories(&["@keyspace", "@dangerous"])
        .docs("server", "1.0.0", "O(N) where N is the total number of keys in all databases.", "Removes all keys from all databases."),
];

const OUT_OF_RANGE: CommandError = CommandError::text("ERR DB index is out of range");
const SAME: CommandError = CommandError::text("ERR source and destination objects are the same");

/// What a request gets with several shards if it is on [both sides](Side::Both).
pub const MIXED: CommandError = CommandError::text(
    "ERR With several shards, a command, transaction or script cannot use database 0 together with another database",
);

/// Which databases a request uses. Several shards divide database 0 by slots, and the first holds all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// Database 0 alone.
    Zero,
    /// This numbered database, and perhaps further ones.
    Numbered(u32),
    /// Database 0 and another.
    Both,
}

impl Side {
    /// Of a request that stays in one database.
    #[inline]
    pub fn of_database(database: u32) -> Side {
        if database == 0 { Side::Zero } else { Side::Numbered(database) }
    }

    /// Of a request in the `selected` database, of so many. FLUSHALL in database 0 is an ordinary request for all shards.
    #[inline]
    pub fn of(selected: u32, command: &Command, args: Args<'_>, count: u32) -> Side {
        let own = Side::of_database(selected);
        let Run::Across(beside, _) = command.run else { return own };
        let Some(named) = named(beside, args, count) else { return own.and(Side::Zero) };
        // SWAPDB has no key in the selected database.
        let keys = (!command.keys.is_empty()).then_some(own);
        keys.into_iter().chain(named.into_iter().map(Side::of_database)).reduce(Side::and).unwrap_or(own)
    }

    /// Of two requests that execute as one.
    pub fn and(self, other: Side) -> Side {
        match (self, other) {
            (Side::Zero, Side::Zero) | (Side::Numbered(_), Side::Numbered(_)) => self,
            _ => Side::Both,
        }
    }

    /// Whether it leaves database 0 alone, so that no slot's owner matters to it.
    #[inline]
    pub fn is_numbered(self) -> bool {
        matches!(self, Side::Numbered(_))
    }
}

/// A database's number, of so many.
pub fn database(arg: &[u8], count: u32) -> Result<u32, CommandError> {
    let number = integer(arg)?;
    if i32::try_from(number).is_err() {
        return Err(CommandError::not_between(i32::MIN.into(), i32::MAX.into()));
    }
    u32::try_from(number).ok().filter(|number| *number < count).ok_or(OUT_OF_RANGE)
}

/// The numbers of the databases that a request is about besides the selected one; none: all.
pub fn named(beside: Beside, args: Args<'_>, count: u32) -> Option<Vec<u32>> {
    let positions = match beside {
        Beside::All => return None,
        Beside::At(positions) => positions.to_vec(),
        // COPY's options follow its two keys, which may have any name.
        Beside::Behind(option) => (4..args.len()).filter(|at| is_word(args.at(at - 1), option)).collect(),
    };
    // The command itself says what is wrong with others.
    Some(positions.into_iter().filter_map(|at| database(args.get(at)?, count).ok()).collect())
}

/// Whether a request is of no use where there is only database 0: MOVE, SWAPDB, and COPY to another database.
pub fn is_about_databases(command: &Command, args: Args<'_>) -> bool {
    let Run::Across(beside, _) = command.run else { return false };
    command.alone || named(beside, args, u32::MAX).is_some_and(|named| named.iter().any(|number| *number > 0))
}

/// Where a database is among those that are held.
fn find(databases: &[Locked<'_>], arg: &[u8]) -> Result<usize, CommandError> {
    let number = database(arg, u32::MAX)?;
    databases.iter().position(|database| database.keyspace().number == number).ok_or(OUT_OF_RANGE)
}

fn copy(databases: &mut [Locked<'_>], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let (mut replace, mut target) = (false, 0);
    let mut at = 3;
    while let Some(word) = args.get(at) {
        at += 1;
        if is_word(word, "replace") {
            replace = true;
        } else if let Some(number) = args.get(at).filter(|_| is_word(word, "db")) {
            target = find(databases, number)?;
            at += 1;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    let (from, to) = (args.at(1), args.at(2));
    if target == 0 && from == to {
        return Err(SAME);
    }
    let Some((keys, others)) = databases.split_first_mut() else { return Err(OUT_OF_RANGE) };
    let found = keys.find(from).is_some();
    if !found {
        keys.events.missed(from);
    }
    let copied = found
        && match target.checked_sub(1).and_then(|at| others.get_mut(at)) {
            Some(other) => (replace || other.find(to).is_none()) && keys.copy_to(other, from, to),
            None => (replace || keys.find(to).is_none()) && keys.copy(from, to),
        };
    reply.integer(copied as i64);
    Ok(())
}

fn move_key(databases: &mut [Locked<'_>], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let target = find(databases, args.at(2))?;
    let Some((keys, others)) = databases.split_first_mut() else { return Err(OUT_OF_RANGE) };
    let other = target.checked_sub(1).and_then(|at| others.get_mut(at)).ok_or(SAME)?;
    let moved = other.find(args.at(1)).is_none() && keys.move_to(other, args.at(1));
    reply.integer(moved as i64);
    Ok(())
}

fn swap(databases: &mut [Locked<'_>], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let number = |at, error| {
        let fits = |number: &i64| i32::try_from(*number).is_ok();
        integer(args.at(at)).ok().filter(fits).ok_or(CommandError::text(error))
    };
    number(1, "ERR invalid first DB index")?;
    number(2, "ERR invalid second DB index")?;
    let (one, other) = (find(databases, args.at(1))?, find(databases, args.at(2))?);
    if let Ok([one, other]) = databases.get_disjoint_mut([one, other]) {
        one.swap(other);
    }
    reply.ok();
    Ok(())
}

fn flush_all(databases: &mut [Locked<'_>], args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    check_flush(args)?;
    databases.iter_mut().for_each(Locked::flush);
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::table::row_of;

    #[test]
    fn a_requests_side_follows_from_the_databases_that_it_uses() {
        for (selected, request, expected) in [
            (0, "GET a", Side::Zero),
            (2, "FLUSHDB", Side::Numbered(2)),
            (0, "FLUSHALL", Side::Zero),
            (2, "FLUSHALL", Side::Both),
            (0, "MOVE a 1", Side::Both),
            (1, "MOVE a 0", Side::Both),
            (1, "MOVE a 2", Side::Numbered(1)),
            (1, "COPY a b REPLACE DB 0", Side::Both),
            (1, "COPY db 0", Side::Numbered(1)),
            (0, "SWAPDB 3 2", Side::Numbered(3)),
            (0, "SWAPDB 99 2", Side::Numbered(2)),
            (1, "SWAPDB 1 0", Side::Both),
        ] {
            let words = OwnedArgs::from_iter(request.split(' '));
            let args = words.as_args();
            assert_eq!(
                Side::of(selected, row_of(args).unwrap(), args, 16),
                expected,
                "{request} in {selected}"
            );
        }
    }
}
