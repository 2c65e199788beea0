//! The moment at which a command from another server's log or replication stream is replayed.
//!
//! A log does not say when a command ran, and replaying it at the present would be wrong: after `SET k 1 PXAT past`, `PERSIST k` would
//! find no key, and `INCR k` would make one that never expires. But Redis logs a removal when a key or a field expires. So a command
//! ran before every deadline that it met or set, and is replayed at the last moment for which that is true. That is the present for
//! most commands, which matters to those that record a time, as XCLAIM does.

use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::argument::is_word;
use crate::hash::field_list::{Grammar, HGETEX, HSETEX};
use crate::spec::Command;

/// The slots must be locked at time 0, at which no key has expired.
pub fn moment(command: &Command, args: Args<'_>, held: &[Locked<'_>], now: Millis) -> Millis {
    // It may meet any key.
    if command.keys.is_empty() || command.names_by_content(args).is_some() {
        return 0;
    }
    let positions = command.key_positions(args).unwrap_or_default();
    let keys = positions.iter().filter(|_| !overwrites(command, args)).map(|at| args.at(*at as usize));
    let met = keys.flat_map(|key| held.iter().filter_map(move |locked| locked.live(key)?.lasts_until()));
    met.chain(deadline_set(command, args)).map(|deadline| deadline.saturating_sub(1)).fold(now, Millis::min)
}

/// Whether the key's old value and deadline make no difference. A time to live then counts from the present, as in Redis.
fn overwrites(command: &Command, args: Args<'_>) -> bool {
    match command.name {
        "setex" | "psetex" => true,
        "set" => args.len() == 5 && (is_word(args.at(3), "ex") || is_word(args.at(3), "px")),
        _ => false,
    }
}

/// The time of day that a command sets as a deadline.
fn deadline_set(command: &Command, args: Args<'_>) -> Option<Millis> {
    let around_fields = |grammar: Grammar| {
        grammar.split(args, version::TRAILING_HASH_OPTIONS)?.options.into_iter().find_map(deadline_among)
    };
    match command.name {
        "pexpireat" | "hpexpireat" => scaled(args.get(2)?, 1),
        "expireat" | "hexpireat" => scaled(args.get(2)?, 1000),
        "restore" | "restore-asking" if args.iter().skip(4).any(|word| is_word(word, "absttl")) => {
            scaled(args.get(2)?, 1).filter(|deadline| *deadline > 0)
        }
        "hgetex" => around_fields(HGETEX),
        "hsetex" => around_fields(HSETEX),
        "getex" | "increx" => deadline_among(args.from(2)),
        "set" => deadline_among(args.from(3)),
        "msetex" => {
            let pair_words = usize::try_from(scaled(args.get(1)?, 2)?).ok()?;
            deadline_among(args.from(pair_words.saturating_add(2)))
        }
        _ => None,
    }
}

/// The time behind PXAT or EXAT.
fn deadline_among(options: Args<'_>) -> Option<Millis> {
    // Imports in existing logs were applied with this end, also where the word is the operand of IFEQ.
    let mut positions = (0..options.len()).take_while(|at| !is_word(options.at(*at), "fields"));
    positions.find_map(|at| match options.at(at) {
        word if is_word(word, "pxat") => scaled(options.get(at + 1)?, 1),
        word if is_word(word, "exat") => scaled(options.get(at + 1)?, 1000),
        _ => None,
    })
}

fn scaled(number: &[u8], unit: u64) -> Option<u64> {
    Some((parse_i64(number)?.max(0) as u64).saturating_mul(unit))
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::table::find;

    #[test]
    fn a_deadline_is_found_on_both_sides_of_the_fields_and_not_among_them() {
        for (request, deadline) in [
            ("hsetex h pxat 5 fields 1 pxat 9", Some(5)),
            ("hsetex h fields 1 pxat 9 fxx pxat 5", Some(5)),
            ("hgetex h fields 2 pxat 9 exat 5", Some(5000)),
            ("hgetex h fields 2 pxat 9", None),
            ("msetex 9223372036854775807 pxat 9", None),
        ] {
            let words: OwnedArgs = request.split(' ').collect();
            let args = words.as_args();
            assert_eq!(deadline_set(find(args.name()).unwrap(), args), deadline, "{request}");
        }
    }
}
