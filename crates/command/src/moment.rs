//! The moment at which a command from another server's log or replication stream is replayed.
//!
//! A log does not say when a command ran, and replaying it at the present would be wrong: after `SET k 1 PXAT past`, `PERSIST k` would
//! find no key, and `INCR k` would make one that never expires. But Redis logs a removal when a key or a field expires. So a command
//! ran before every deadline that it met or set, and is replayed at the last moment for which that is true. That is the present for
//! most commands, which matters to those that record a time, as XCLAIM does.

use slotcast_base::time::Millis;
use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::argument::is_word;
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
    let number = |at: usize, unit: u64| Some((parse_i64(args.get(at)?)?.max(0) as u64).saturating_mul(unit));
    let first_option = match command.name {
        "pexpireat" | "hpexpireat" => return number(2, 1),
        "expireat" | "hexpireat" => return number(2, 1000),
        "restore" | "restore-asking" if args.iter().skip(4).any(|word| is_word(word, "absttl")) => {
            return number(2, 1).filter(|deadline| *deadline > 0);
        }
        "getex" | "hgetex" | "hsetex" | "increx" => 2,
        "set" => 3,
        "msetex" => usize::try_from(number(1, 2)?).ok()?.saturating_add(2),
        _ => return None,
    };
    let mut options = (first_option..args.len()).take_while(|at| !is_word(args.at(*at), "fields"));
    options.find_map(|at| match args.at(at) {
        word if is_word(word, "pxat") => number(at + 1, 1),
        word if is_word(word, "exat") => number(at + 1, 1000),
        _ => None,
    })
}
