//! SET and its kin: everything that replaces, removes or dates a whole string.

use slotcast_base::time::Millis;
use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, FETCHED, Locked};
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::argument::{Expiry, Moment, is_word, positive};
use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Find, Flags, KeySpec, all_keys, one_key};
use crate::string::comparison::Comparison;

const ONE_READ_WRITE: &[KeySpec] = &[one_key("RW ACCESS UPDATE")];
const PER_KEY: &str = "O(N) where N is the number of keys to set.";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("set", -3, set).event(Class::String, "set")
        .flags(Flags::DENYOOM)
        .keys(&[one_key("RW ACCESS UPDATE VARIABLE_FLAGS")])
        .docs(
            "string",
            "1.0.0",
            "O(1)",
            "Sets the string value of a key, ignoring its type. The key is created if it doesn't exist.",
        ),
    Command::write("setnx", 3, setnx).event(Class::String, "set")
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .keys(&[one_key("OW INSERT")])
        .docs("string", "1.0.0", "O(1)", "Set the string value of a key only when the key doesn't exist.")
        .deprecated("2.6.12", "`SET` with the `NX` argument"),
    Command::write("setex", 4, setex).event(Class::String, "set")
        .flags(Flags::DENYOOM)
        .keys(&[one_key("OW UPDATE")])
        .docs(
            "string",
            "2.0.0",
            "O(1)",
            "Sets the string value and expiration time of a key. Creates the key if it doesn't exist.",
        )
        .deprecated("2.6.12", "`SET` with the `EX` argument"),
    Command::write("psetex", 4, psetex).event(Class::String, "set")
        .flags(Flags::DENYOOM)
        .keys(&[one_key("OW UPDATE")])
        .docs(
            "string",
            "2.6.0",
            "O(1)",
            "Sets both string value and expiration time in milliseconds of a key. The key is created if it doesn't exist.",
        )
        .deprecated("2.6.12", "`SET` with the `PX` argument"),
    Command::write("getset", 3, getset).event(Class::String, "set")
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .keys(ONE_READ_WRITE)
        .docs(
            "string",
            "1.0.0",
            "O(1)",
            "Returns the previous string value of a key after setting it to a new value.",
        )
        .deprecated("6.2.0", "`SET` with the `GET` argument"),
    Command::write("getex", -2, getex).flags(Flags::FAST).keys(ONE_READ_WRITE).docs(
        "string",
        "6.2.0",
        "O(1)",
        "Returns the string value of a key after setting its expiration time.",
    ),
    Command::write("getdel", 2, getdel).flags(Flags::FAST).keys(&[one_key("RW ACCESS DELETE")]).docs(
        "string",
        "6.2.0",
        "O(1)",
        "Returns the string value of a key after deleting the key.",
    ),
    Command::write("mset", -3, mset).splits().event(Class::String, "set")
        .flags(Flags::DENYOOM)
        .keys(&[all_keys("OW UPDATE", 2)])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .docs(
            "string",
            "1.0.1",
            PER_KEY,
            "Atomically creates or modifies the string values of one or more keys.",
        ),
    Command::write("msetnx", -3, msetnx).event(Class::String, "set")
        .flags(Flags::DENYOOM)
        .keys(&[all_keys("OW INSERT", 2)])
        .tips(&["request_policy:multi_shard", "response_policy:agg_min"])
        .docs(
            "string",
            "1.0.1",
            PER_KEY,
            "Atomically modifies the string values of one or more keys only when all keys don't exist.",
        ),
    Command::write("msetex", -4, msetex).event(Class::String, "set")
        .flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS))
        .keys(&[KeySpec { flags: "OW UPDATE", begin: 1, find: Find::Number { first: 1, step: 2 } }])
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .docs(
            "string",
            "9.1.0",
            PER_KEY,
            "Atomically creates or modifies the string values of one or more keys, and optionally set their expiration.",
        ),
];

/// Under which condition SET sets.
#[derive(Clone, Copy)]
enum Condition<'a> {
    Always,
    Absent,
    Present,
    /// If the key compares so with this.
    Compares(Comparison, &'a [u8]),
}

impl<'a> Condition<'a> {
    /// The condition that a word stands for.
    fn named(word: &[u8], next: Option<&'a [u8]>) -> Option<Self> {
        match word {
            _ if is_word(word, "nx") => Some(Condition::Absent),
            _ if is_word(word, "xx") => Some(Condition::Present),
            _ => Comparison::named(word).zip(next).map(|(how, with)| Condition::Compares(how, with)),
        }
    }

    /// Another condition beside this one: NX and XX may be repeated, no more.
    fn and(self, other: Self) -> Result<Self, CommandError> {
        match (self, other) {
            (Condition::Always, _)
            | (Condition::Absent, Condition::Absent)
            | (Condition::Present, Condition::Present) => Ok(other),
            _ => Err(CommandError::SYNTAX),
        }
    }

    fn is_met(self, keys: &Locked<'_>, key: &[u8]) -> Result<bool, CommandError> {
        match self {
            Condition::Always => Ok(true),
            Condition::Absent => Ok(keys.find(key).is_none()),
            Condition::Present => Ok(keys.find(key).is_some()),
            Condition::Compares(how, with) => how.is_met(keys, key, with),
        }
    }
}

/// What follows the key and the value of SET.
struct SetOptions<'a> {
    condition: Condition<'a>,
    deadline: Deadline,
    old_value: bool,
}

fn set(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() == 3 {
        keys.put_bytes(args.at(1), args.at(2), Deadline::Never);
        reply.ok();
        return Ok(());
    }
    let options = set_options(args, keys.now(), "set")?;
    set_with(keys, args, &options, reply)
}

/// Whether a request is a SET, SETEX or PSETEX that answers OK whatever its key holds and whenever it executes. If so, which kind of
/// deadline it gives.
pub fn unconditional_set(command: &Command, args: Args<'_>) -> Option<Deadline> {
    // Later than any clock: a TTL that does not overflow then never does.
    const LATEST: Millis = 1 << 62;
    let moment = match command.name {
        "set" => {
            let SetOptions { condition, deadline, old_value } = set_options(args, LATEST, "set").ok()?;
            return (matches!(condition, Condition::Always) && !old_value).then_some(deadline);
        }
        "setex" => Moment::InSeconds,
        "psetex" => Moment::InMillis,
        _ => return None,
    };
    moment.deadline(args.at(2), LATEST, command.name).ok().map(Deadline::At)
}

/// Reads what stands behind the third argument.
fn set_options<'a>(args: Args<'a>, now: Millis, command: &str) -> Result<SetOptions<'a>, CommandError> {
    let mut condition = Condition::Always;
    let mut old_value = false;
    let mut expiry = Expiry::default();
    let mut at = 3;
    while let Some(word) = args.get(at) {
        if let Some(next) = Condition::named(word, args.get(at + 1)) {
            condition = condition.and(next)?;
            at += 1 + usize::from(matches!(next, Condition::Compares(..)));
        } else if is_word(word, "get") {
            old_value = true;
            at += 1;
        } else {
            at += expiry.read(args, at, "keepttl")?;
        }
    }
    let deadline = match expiry {
        Expiry::Dated(moment, amount) => Deadline::At(moment.deadline(amount, now, command)?),
        Expiry::Undated => Deadline::Keep,
        Expiry::Unsaid => Deadline::Never,
    };
    Ok(SetOptions { condition, deadline, old_value })
}

fn set_with(
    keys: &mut Locked<'_>,
    args: Args<'_>,
    options: &SetOptions<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let key = args.at(1);
    if options.old_value {
        write_string(keys, key, reply)?;
    }
    let wanted = options.condition.is_met(keys, key)?;
    if wanted {
        keys.put_bytes(key, args.at(2), options.deadline);
    }
    match (options.old_value, wanted) {
        (true, _) => {}
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    Ok(())
}

/// Answers with a key's string; whether there is one.
fn write_string(keys: &mut Locked<'_>, key: &[u8], reply: &mut Reply<'_>) -> Result<bool, CommandError> {
    if let Some(value) = keys.string(key)? {
        reply.bulk(value);
        return Ok(true);
    }
    reply.null();
    keys.events.missed(key);
    Ok(false)
}

fn setnx(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let absent = keys.find(args.at(1)).is_none();
    if absent {
        keys.put_bytes(args.at(1), args.at(2), Deadline::Never);
    }
    reply.integer(absent as i64);
    Ok(())
}

fn setex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    set_for(keys, args, reply, Moment::InSeconds, "setex")
}

fn psetex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    set_for(keys, args, reply, Moment::InMillis, "psetex")
}

fn set_for(
    keys: &mut Locked<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    moment: Moment,
    command: &str,
) -> Outcome {
    let deadline = moment.deadline(args.at(2), keys.now(), command)?;
    keys.put_bytes(args.at(1), args.at(3), Deadline::At(deadline));
    reply.ok();
    Ok(())
}

fn getset(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    write_string(keys, args.at(1), reply)?;
    keys.put_bytes(args.at(1), args.at(2), Deadline::Never);
    Ok(())
}

fn getdel(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if write_string(keys, args.at(1), reply)? {
        keys.remove(args.at(1));
    }
    Ok(())
}

fn getex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut expiry = Expiry::default();
    let mut at = 2;
    while at < args.len() {
        at += expiry.read(args, at, "persist")?;
    }
    let key = args.at(1);
    if !write_string(keys, key, reply)? {
        return Ok(());
    }
    match expiry {
        Expiry::Dated(moment, amount) => {
            let deadline = moment.deadline(amount, keys.now(), "getex")?;
            keys.set_deadline(key, Some(deadline));
        }
        Expiry::Undated if keys.peek(key).is_some_and(|record| record.expires_at().is_some()) => {
            keys.set_deadline(key, None);
        }
        _ => {}
    }
    Ok(())
}

fn mset(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    set_pairs(keys, args, "mset")?;
    reply.ok();
    Ok(())
}

fn msetnx(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let absent = args.from(1).iter().step_by(2).all(|key| keys.find(key).is_none());
    if absent {
        set_pairs(keys, args, "msetnx")?;
    } else if args.len().is_multiple_of(2) {
        return Err(CommandError::arity("msetnx"));
    }
    reply.integer(absent as i64);
    Ok(())
}

fn set_pairs(keys: &mut Locked<'_>, args: Args<'_>, command: &str) -> Outcome {
    if args.len().is_multiple_of(2) {
        return Err(CommandError::arity(command));
    }
    for at in (1..args.len()).step_by(2) {
        if (at / 2).is_multiple_of(FETCHED) {
            keys.fetch(args.from(at).iter().step_by(2));
        }
        keys.put_bytes(args.at(at), args.at(at + 1), Deadline::Never);
    }
    Ok(())
}

fn msetex(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    const NO_COUNT: &str = "ERR invalid numkeys value or out of range";
    let count = positive(args.at(1), NO_COUNT)?;
    if i32::try_from(count).is_err() {
        return Err(CommandError::text(NO_COUNT));
    }
    let end = 2 + 2 * count;
    if end > args.len() {
        return Err(CommandError::SYNTAX);
    }
    // The same options as behind SET's key and value.
    let options = set_options(args.from(end - 3), keys.now(), "msetex")?;
    if options.old_value || matches!(options.condition, Condition::Compares(..)) {
        return Err(CommandError::SYNTAX);
    }
    let pairs = (2..end).step_by(2).map(|at| (args.at(at), args.at(at + 1)));
    for (key, _) in pairs.clone() {
        if !options.condition.is_met(keys, key)? {
            reply.integer(0);
            return Ok(());
        }
    }
    pairs.for_each(|(key, value)| keys.put_bytes(key, value, options.deadline));
    reply.integer(1);
    Ok(())
}
