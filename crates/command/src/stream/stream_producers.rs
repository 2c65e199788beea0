//! The companions of `XADD … IDMP`: XCFGSET, XIDMPRECORD, and the way of a node's `stream-idmp-*` settings into the log.

use std::ops::RangeInclusive;

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::producers::{DURATIONS, Message, Retention, SIZES};
use slotcast_keyspace::types::stream::Stream;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;

use crate::argument::{integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Flags, one_key};
use crate::stream::idempotence::{DEFAULTS, parse_retention, with_retention};
use crate::stream::{GROUP, id, names_producer};

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("xcfgset", -2, xcfgset).flags(Flags::FAST).keys(&[one_key("RW UPDATE")]).docs(
        GROUP,
        "8.6.0",
        "O(N) with N being the number of idempotent IDs that a change discards.",
        "Sets how long a stream remembers idempotent IDs, and how many for each producer.",
    ),
    Command::write("xidmprecord", 5, xidmprecord)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .keys(&[one_key("RW UPDATE")])
        .docs(
            GROUP,
            "8.6.2",
            "O(log N) with N being the number of idempotent IDs.",
            "Gives an existing message an idempotent ID.",
        ),
];

/// The request with a node's settings among its options, if they could change its effect.
pub fn with_defaults(args: Args<'_>, defaults: Retention) -> Option<OwnedArgs> {
    let may_use_them = || match args.len() {
        5.. if is_word(args.name(), "xadd") => names_producer(args),
        2.. => is_word(args.name(), "xcfgset"),
        _ => false,
    };
    if defaults == Retention::default() || !may_use_them() {
        return None;
    }
    Some(with_retention(args, 2, DEFAULTS, defaults))
}

/// One of XCFGSET's two parameters.
struct Parameter {
    name: &'static str,
    range: RangeInclusive<u64>,
    unit: &'static str,
    value: Option<u64>,
}

impl Parameter {
    fn set(&mut self, word: &[u8]) -> Outcome {
        let Self { name, range, unit, value } = self;
        if value.is_some() {
            return Err(CommandError(format!("ERR {name} specified multiple times").into()));
        }
        *value = u64::try_from(integer(word)?).ok().filter(|value| range.contains(value));
        if value.is_none() {
            let text = format!("ERR {name} must be between {} and {} {unit}", range.start(), range.end());
            return Err(CommandError(text.into()));
        }
        Ok(())
    }
}

/// XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]
fn xcfgset(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    keys.get::<Stream>(args.at(1))?.ok_or(CommandError::NO_SUCH_KEY)?;
    let defaults = parse_retention(DEFAULTS, args.from(2))?;
    let mut duration = Parameter { name: "IDMP-DURATION", range: DURATIONS, unit: "seconds", value: None };
    let mut size = Parameter { name: "IDMP-MAXSIZE", range: SIZES, unit: "entries", value: None };
    let words = args.from(if defaults.is_some() { 5 } else { 2 });
    if words.is_empty() {
        return Err(CommandError::text("ERR At least one parameter must be specified"));
    }
    for at in (0..words.len()).step_by(2) {
        let value = words.get(at + 1).ok_or(CommandError::SYNTAX)?;
        match words.at(at) {
            name if is_word(name, "idmp-duration") => duration.set(value)?,
            name if is_word(name, "idmp-maxsize") => size.set(value)?,
            _ => return Err(CommandError::SYNTAX),
        }
    }
    keys.edit(args.at(1), |stream: &mut Stream| {
        let is_first = stream.producers().is_none();
        let producers = stream.producers_mut(defaults.unwrap_or_default());
        let old = producers.retention();
        let new = Retention {
            duration: duration.value.unwrap_or(old.duration),
            size: size.value.unwrap_or(old.size),
        };
        if new != old {
            *producers = producers.emptied(new);
        }
        (is_first || new != old, ())
    })?;
    reply.ok();
    Ok(())
}

/// XIDMPRECORD key producer iid id
fn xidmprecord(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let message = Message { producer: args.at(2), iid: args.at(3), entry: id(args.at(4), 0)? };
    if message.producer.is_empty() {
        return Err(CommandError::text("ERR producer ID must be non-empty"));
    }
    if message.iid.is_empty() {
        return Err(CommandError::text("ERR idempotent ID must be non-empty"));
    }
    let stream = keys.get::<Stream>(args.at(1))?.ok_or(CommandError::NO_SUCH_KEY)?;
    if !stream.has(message.entry) {
        return Err(CommandError::text("ERR No such message in stream"));
    }
    let now = keys.now();
    match stream.producers().and_then(|producers| producers.find(message.producer, message.iid, now)) {
        Some(known) if known == message.entry => {}
        Some(_) => {
            return Err(CommandError::text(
                "ERR IID already exists for this producer with a different stream ID",
            ));
        }
        None => keys.edit(args.at(1), |stream: &mut Stream| {
            stream.producers_mut(Retention::default()).record(message);
            stream.free_expired_iids(now);
            (true, ())
        })?,
    }
    reply.ok();
    Ok(())
}
