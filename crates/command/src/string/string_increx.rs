//! INCREX: a counter with bounds and a deadline, in one request.

use slotcast_keyspace::event::{Class, Event};
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::memory::record::Record;
use slotcast_wire::args::Args;
use slotcast_wire::number::{parse_i64, write_i64};
use slotcast_wire::reply::{Proto, Reply};

use crate::argument::{Expiry, is_word};
use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Flags, one_key};
use crate::string::long_double::LongDouble;

/// The rows of this file.
pub const ROWS: &[Command] = &[Command::write("increx", -2, increx)
    .event(Class::String, "incrby")
    .flags(Flags::DENYOOM.or(Flags::FAST))
    .keys(&[one_key("RW ACCESS UPDATE")])
    .docs(
        "string",
        "8.8.0",
        "O(1)",
        "Increments the numeric value of a key by a number and sets its expiration time. Uses 0 as initial value if the key doesn't exist.",
    )];

/// What follows the key.
#[derive(Default)]
struct Options<'a> {
    by_float: Option<LongDouble>,
    by: Option<i64>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturate: bool,
    only_undated: bool,
    expiry: Expiry<'a>,
}

impl<'a> Options<'a> {
    /// Each word may come once.
    fn parse(words: Args<'a>) -> Result<Self, CommandError> {
        let mut options = Self::default();
        let mut at = 0;
        while let Some(word) = words.get(at) {
            let is = |name| is_word(word, name);
            let Options { by, by_float, lower, upper, expiry, only_undated, .. } = &options;
            let counted = by.is_some() || by_float.is_some();
            let value = || words.get(at + 1).ok_or(CommandError::SYNTAX);
            let takes = match () {
                _ if is("saturate") && !options.saturate => {
                    options.saturate = true;
                    1
                }
                _ if is("enx") && !only_undated && *expiry != Expiry::Undated => {
                    options.only_undated = true;
                    1
                }
                _ if is("byint") && !counted => {
                    options.by = Some(increment(value()?)?);
                    2
                }
                _ if is("byfloat") && !counted => {
                    options.by_float = Some(float_increment(value()?)?);
                    2
                }
                _ if is("lbound") && lower.is_none() => {
                    options.lower = Some(value()?);
                    2
                }
                _ if is("ubound") && upper.is_none() => {
                    options.upper = Some(value()?);
                    2
                }
                _ if *expiry == Expiry::Unsaid && !(*only_undated && is("persist")) => {
                    options.expiry.read(words, at, "persist")?
                }
                _ => return Err(CommandError::SYNTAX),
            };
            at += takes;
        }
        Ok(options)
    }

    /// The bounds, as `read` understands them; `None`: none.
    fn bounds<T>(
        &self,
        read: impl Fn(&[u8]) -> Option<T>,
        kind: &str,
        is_above: impl Fn(&T, &T) -> bool,
    ) -> Result<(Option<T>, Option<T>), CommandError> {
        let bound = |text: Option<&[u8]>, name| match text {
            Some(text) => {
                read(text).map(Some).ok_or_else(|| CommandError(format!("ERR {name} is not {kind}").into()))
            }
            None => Ok(None),
        };
        let (lower, upper) = (bound(self.lower, "LBOUND")?, bound(self.upper, "UBOUND")?);
        if lower.as_ref().zip(upper.as_ref()).is_some_and(|(lower, upper)| is_above(lower, upper)) {
            return Err(CommandError::text("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok((lower, upper))
    }
}

fn increment(text: &[u8]) -> Result<i64, CommandError> {
    parse_i64(text).ok_or(CommandError::text("ERR Increment is not an integer or out of range"))
}

fn float_increment(text: &[u8]) -> Result<LongDouble, CommandError> {
    let by = LongDouble::parse(text).ok_or(CommandError::text("ERR Increment is not a valid float"))?;
    if by.is_finite() { Ok(by) } else { Err(CommandError::text("ERR BYFLOAT increment cannot be Infinity")) }
}

/// What becomes of a number.
struct Sum {
    value: Vec<u8>,
    added: Vec<u8>,
    /// A bound forbids any change.
    is_refused: bool,
}

fn increx(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = Options::parse(args.from(2))?;
    let key = args.at(1);
    // Bounds are looked at before the deadline, and both before the key.
    let (sum, deadline) = match options.by_float {
        Some(by) => {
            keys.events.call_changes(Some(Event::new(Class::String, "incrbyfloat")));
            let bounds = options.bounds(LongDouble::parse, "a valid float", |a, b| a.is_above(*b))?;
            let deadline = deadline(keys, key, &options)?;
            (add_float(keys.string(key)?, by, bounds, options.saturate)?, deadline)
        }
        None => {
            let bounds = options.bounds(parse_i64, "an integer or out of range", |a, b| a > b)?;
            let deadline = deadline(keys, key, &options)?;
            (add(keys.string(key)?, options.by.unwrap_or(1), bounds, options.saturate)?, deadline)
        }
    };
    if !sum.is_refused {
        keys.put_bytes(key, &sum.value, deadline);
    }
    reply.array(2);
    for number in [sum.value, sum.added] {
        match parse_i64(&number).filter(|_| options.by_float.is_none()) {
            Some(number) => reply.integer(number),
            None if reply.proto() == Proto::Resp3 => reply.raw(&[b",", &number[..], b"\r\n"].concat()),
            None => reply.bulk(&number),
        }
    }
    Ok(())
}

fn deadline(keys: &Locked<'_>, key: &[u8], options: &Options<'_>) -> Result<Deadline, CommandError> {
    let (moment, amount) = match options.expiry {
        Expiry::Dated(moment, amount) => (moment, amount),
        _ if options.only_undated => {
            return Err(CommandError::text("ERR ENX flag requires an expiration"));
        }
        Expiry::Undated => return Ok(Deadline::Never),
        Expiry::Unsaid => return Ok(Deadline::Keep),
    };
    let deadline = moment.deadline(amount, keys.now(), "increx")?;
    let is_dated = keys.live(key).and_then(Record::expires_at).is_some();
    Ok(if options.only_undated && is_dated { Deadline::Keep } else { Deadline::At(deadline) })
}

fn add(
    old: Option<&[u8]>,
    by: i64,
    (lower, upper): (Option<i64>, Option<i64>),
    saturate: bool,
) -> Result<Sum, CommandError> {
    let old = old.map_or(Some(0), parse_i64).ok_or(CommandError::NOT_INTEGER)?;
    let sum = i128::from(old) + i128::from(by);
    let bounded = sum.clamp(lower.unwrap_or(i64::MIN).into(), upper.unwrap_or(i64::MAX).into());
    let is_refused = bounded != sum && !saturate;
    let value = if is_refused { old } else { bounded as i64 };
    let added = value.checked_sub(old).ok_or(CommandError::text("ERR applied increment would overflow"))?;
    let text = |number| {
        let mut text = Vec::with_capacity(20);
        write_i64(&mut text, number);
        text
    };
    Ok(Sum { value: text(value), added: text(added), is_refused })
}

fn add_float(
    old: Option<&[u8]>,
    by: LongDouble,
    (lower, upper): (Option<LongDouble>, Option<LongDouble>),
    saturate: bool,
) -> Result<Sum, CommandError> {
    let old = old.map_or(Some(LongDouble::ZERO), LongDouble::parse).ok_or(CommandError::NOT_FLOAT)?;
    if !old.is_finite() {
        return Err(CommandError::text("ERR value cannot be Infinity"));
    }
    let sum = old.plus(by);
    let above = upper.filter(|upper| sum.map_or(!by.is_negative(), |sum| sum.is_above(*upper)));
    let below = lower.filter(|lower| sum.map_or(by.is_negative(), |sum| lower.is_above(sum)));
    let bound = above.or(below);
    let is_refused = (bound.is_some() || sum.is_none()) && !saturate;
    let value = if is_refused { Some(old) } else { bound.or(sum) };
    let added = value.and_then(|value| value.plus(old.negated()));
    let (value, added) =
        value.zip(added).ok_or(CommandError::text("ERR applied increment would be Infinity"))?;
    let text = |number: LongDouble| {
        let mut text = Vec::new();
        number.write(&mut text);
        text
    };
    Ok(Sum { value: text(value), added: text(added), is_refused })
}
