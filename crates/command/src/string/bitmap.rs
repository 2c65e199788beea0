//! Commands on the bits of a string: bit 0 is the highest of the first byte, and a string ends in zeros without end.

use std::collections::BTreeMap;
use std::ops::Range;

use fearless_simd::Level;
use slotcast_base::version;
use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::reply::Reply;

use crate::argument::{MAX_STRING, integer, is_word};
use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Find, Flags, KeySpec, one_key};
use crate::string::simd::{count_ones, run_length};

const GROUP: &str = "bitmap";
const BAD_OFFSET: CommandError = CommandError::text("ERR bit offset is not an integer or out of range");
/// It begins as Redis's error does, whose limit is higher by default.
const BEYOND_LIMIT: CommandError = CommandError::text(
    "ERR bit offset is not an integer or out of range: the string would exceed proto-max-bulk-len",
);

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("setbit", 4, setbit)
        .grows(setbit_within)
        .event(Class::String, "setbit")
        .flags(Flags::DENYOOM)
        .keys(&[one_key("RW ACCESS UPDATE")])
        .docs(
            GROUP,
            "2.2.0",
            "O(1)",
            "Sets or clears the bit at offset of the string value. Creates the key if it doesn't exist.",
        ),
    Command::read("getbit", 3, getbit).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs(
        GROUP,
        "2.2.0",
        "O(1)",
        "Returns a bit value by offset.",
    ),
    Command::read("bitcount", -2, bitcount).keys(&[one_key("RO ACCESS")]).docs(
        GROUP,
        "2.6.0",
        "O(N) where N is the length of the range.",
        "Counts the number of set bits (population counting) in a string.",
    ),
    Command::read("bitpos", -3, bitpos).keys(&[one_key("RO ACCESS")]).docs(
        GROUP,
        "2.8.7",
        "O(N) where N is the length of the range.",
        "Finds the first set (1) or clear (0) bit in a string.",
    ),
    Command::write("bitop", -4, bitop)
        .event(Class::String, "set")
        .flags(Flags::DENYOOM)
        .keys(&[
            KeySpec { flags: "OW UPDATE", begin: 2, find: Find::Range { last: 0, step: 1 } },
            KeySpec { flags: "RO ACCESS", begin: 3, find: Find::Range { last: -1, step: 1 } },
        ])
        .docs(
            GROUP,
            "2.6.0",
            "O(N) where N is the length of the longest string.",
            "Performs bitwise operations on multiple strings, and stores the result.",
        ),
    Command::write("bitfield", -2, bitfield)
        .grows(bitfield_within)
        .event(Class::String, "setbit")
        .flags(Flags::DENYOOM)
        .keys(&[one_key("RW ACCESS UPDATE VARIABLE_FLAGS")])
        .docs(
            GROUP,
            "3.2.0",
            "O(1) for each subcommand specified",
            "Performs arbitrary bitfield integer operations on strings.",
        ),
    Command::read("bitfield_ro", -2, bitfield_ro).flags(Flags::FAST).keys(&[one_key("RO ACCESS")]).docs(
        GROUP,
        "6.0.0",
        "O(1) for each subcommand specified",
        "Performs arbitrary read-only bitfield integer operations on strings.",
    ),
];

/// A bit's offset that a string can have.
fn bit_offset(arg: &[u8]) -> Result<u64, CommandError> {
    in_a_string(parse_i64(arg)).ok_or(BAD_OFFSET)
}

fn in_a_string(offset: Option<i64>) -> Option<u64> {
    offset.and_then(|offset| u64::try_from(offset).ok()).filter(|offset| offset / 8 < MAX_STRING as u64)
}

fn setbit_within(args: Args<'_>, _: usize, limit: usize) -> Result<usize, CommandError> {
    within(bit_offset(args.at(2))?, limit)
}

/// The bytes that a string needs to have a bit, if they are at most `limit`.
fn within(offset: u64, limit: usize) -> Result<usize, CommandError> {
    if offset / 8 < limit as u64 { Ok((offset / 8) as usize + 1) } else { Err(BEYOND_LIMIT) }
}

fn setbit(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let offset = bit_offset(args.at(2))?;
    let bit = parse_i64(args.at(3)).filter(|bit| matches!(bit, 0 | 1));
    let bit = bit.ok_or(CommandError::text("ERR bit is not an integer or out of range"))? == 1;
    let (at, mask) = ((offset / 8) as usize, 0x80 >> (offset % 8));
    let byte = keys.string(args.at(1))?.map(|value| value.get(at).copied());
    let before = byte.flatten().unwrap_or(0) & mask != 0;
    if before != bit || byte.flatten().is_none() {
        keys.edit_bytes(args.at(1), |value| {
            value.resize(value.len().max(at + 1), 0);
            value[at] = value[at] & !mask | if bit { mask } else { 0 };
        })?;
    }
    reply.integer(before as i64);
    Ok(())
}

fn getbit(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let offset = bit_offset(args.at(2))?;
    let byte = keys.string(args.at(1))?.and_then(|value| value.get((offset / 8) as usize)).unwrap_or(&0);
    reply.integer((byte << (offset % 8) >> 7) as i64);
    Ok(())
}

fn bitcount(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let span = match args.len() {
        2 => Ok(Span::ALL),
        4 | 5 => Span::parse(args.from(2), false),
        _ => Err(CommandError::SYNTAX),
    };
    let found = spanned(keys, args.at(1), span)?;
    reply.integer(found.map_or(0, |(value, span)| count(value, span.bits(value.len(), false))) as i64);
    Ok(())
}

fn bitpos(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let bit = match integer(args.at(2))? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(CommandError::text("ERR The bit argument must be 1 or 0.")),
    };
    let span = match args.len() {
        3 => Ok(Span::ALL),
        4..=6 => Span::parse(args.from(3), keys.rules >= version::BIT_RANGE_ERROR_ORDER),
        _ => Err(CommandError::SYNTAX),
    };
    let Some((value, span)) = spanned(keys, args.at(1), span)? else {
        reply.integer(if bit { -1 } else { 0 });
        return Ok(());
    };
    let range = span.bits(value.len(), keys.rules >= version::BITPOS_CLAMPING);
    // Behind a string there are zeros, but not behind an end that was given.
    let behind = (!bit && args.len() < 5 && !range.is_empty()).then_some(range.end);
    reply.integer(find(value, range, bit).or(behind).map_or(-1, |position| position as i64));
    Ok(())
}

/// The string at a key, and the span that is meant of it. Before version 5 a bad span counts only if there is a string.
fn spanned<'k>(
    keys: &'k Locked<'_>,
    key: &[u8],
    span: Result<Span, CommandError>,
) -> Result<Option<(&'k [u8], Span)>, CommandError> {
    let span = if keys.rules >= version::BIT_RANGE_ERROR_ORDER { Ok(span?) } else { span };
    keys.string(key)?.map(|value| Ok((value, span?))).transpose()
}

/// `start [end [BYTE | BIT]]`.
#[derive(Clone, Copy)]
struct Span {
    first: i64,
    last: i64,
    /// Bits of the unit.
    width: i64,
}

impl Span {
    const ALL: Span = Span { first: 0, last: -1, width: 8 };

    /// `unit_first`: a bad unit is named before a bad end, as Redis's BITPOS does.
    fn parse(args: Args<'_>, unit_first: bool) -> Result<Span, CommandError> {
        let first = integer(args.at(0))?;
        let width = match args.get(2) {
            None => Ok(8),
            Some(unit) if is_word(unit, "byte") => Ok(8),
            Some(unit) if is_word(unit, "bit") => Ok(1),
            Some(_) if unit_first => return Err(CommandError::SYNTAX),
            Some(_) => Err(CommandError::SYNTAX),
        };
        Ok(Span { first, last: args.get(1).map_or(Ok(-1), integer)?, width: width? })
    }

    /// The bits that it names in a string of so many bytes. `clamps_first`: two places in front of the string are both its
    /// start, in whichever order. In Redis that is so for BITPOS only.
    fn bits(self, len: usize, clamps_first: bool) -> Range<u64> {
        let Span { first, last, width } = self;
        if !clamps_first && first < 0 && last < 0 && first > last {
            return 0..0;
        }
        let len = len as i64 * 8 / width;
        let from_start = |at: i64| if at < 0 { at.saturating_add(len).max(0) } else { at };
        let (first, last) = (from_start(first), from_start(last).min(len - 1));
        if first > last { 0..0 } else { (first * width) as u64..((last + 1) * width) as u64 }
    }
}

/// How many bits of a range are set.
fn count(value: &[u8], range: Range<u64>) -> u64 {
    if range.is_empty() {
        return 0;
    }
    let (first, last) = ((range.start / 8) as usize, ((range.end - 1) / 8) as usize);
    let before = value[first] & !(0xff >> (range.start % 8));
    let behind = value[last] & !(0xff << (7 - (range.end - 1) % 8));
    count_ones(Level::new(), &value[first..=last]) - u64::from(before.count_ones() + behind.count_ones())
}

/// The first bit of a range that is so.
fn find(value: &[u8], range: Range<u64>, bit: bool) -> Option<u64> {
    if range.is_empty() {
        return None;
    }
    let flip = if bit { 0 } else { 0xff };
    let (first, last) = ((range.start / 8) as usize, ((range.end - 1) / 8) as usize);
    let begin = (value[first] ^ flip) & (0xff >> (range.start % 8));
    let (at, byte) = match begin {
        0 => {
            let at = first + 1 + run_length(Level::new(), &value[first + 1..=last], flip);
            (at, value[..=last].get(at)? ^ flip)
        }
        byte => (first, byte),
    };
    let position = at as u64 * 8 + u64::from(byte.leading_zeros());
    (position < range.end).then_some(position)
}

/// Combines each byte with that of a string, which is no longer and counts as filled up with zeros.
fn merge(result: &mut [u8], string: &[u8], combine: impl Fn(u8, u8) -> u8) {
    let (both, alone) = result.split_at_mut(string.len());
    both.iter_mut().zip(string).for_each(|(byte, other)| *byte = combine(*byte, *other));
    alone.iter_mut().for_each(|byte| *byte = combine(*byte, 0));
}

/// What one of BITOP's operators makes of strings, of which the longest has `len` bytes.
fn combined(operator: &str, strings: &[&[u8]], len: usize) -> Vec<u8> {
    let mut result = vec![if operator == "AND" { u8::MAX } else { 0 }; len];
    match operator {
        "AND" => strings.iter().for_each(|string| merge(&mut result, string, |a, b| a & b)),
        "OR" => strings.iter().for_each(|string| merge(&mut result, string, |a, b| a | b)),
        "XOR" => strings.iter().for_each(|string| merge(&mut result, string, |a, b| a ^ b)),
        "NOT" => merge(&mut result, strings[0], |_, byte| !byte),
        "ONE" => {
            let mut seen = vec![0; len];
            for string in strings {
                for ((once, seen), byte) in result.iter_mut().zip(&mut seen).zip(*string) {
                    *once = (*once & !byte) | (byte & !*seen);
                    *seen |= byte;
                }
            }
        }
        // These set the first string against all others.
        _ => {
            strings[1..].iter().for_each(|string| merge(&mut result, string, |a, b| a | b));
            match operator {
                "DIFF" => merge(&mut result, strings[0], |others, first| first & !others),
                "DIFF1" => merge(&mut result, strings[0], |others, first| others & !first),
                _ => merge(&mut result, strings[0], |others, first| first & others),
            }
        }
    }
    result
}

fn bitop(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let newer: &[&str] =
        if keys.rules >= version::BITOP_SET_OPERATORS { &["DIFF", "DIFF1", "ANDOR", "ONE"] } else { &[] };
    let mut known = ["AND", "OR", "XOR", "NOT"].iter().chain(newer);
    let operator =
        *known.find(|name| args.at(1).eq_ignore_ascii_case(name.as_bytes())).ok_or(CommandError::SYNTAX)?;
    let wants = |what| CommandError(format!("ERR BITOP {operator} must be called with {what}.").into());
    match (operator, args.len() - 3) {
        ("NOT", 2..) => return Err(wants("a single source key")),
        ("DIFF" | "DIFF1" | "ANDOR", 1) => return Err(wants("at least two source keys")),
        _ => {}
    }
    let strings = args.from(3).iter().map(|key| Ok(keys.string(key)?.unwrap_or_default()));
    let strings = strings.collect::<Result<Vec<&[u8]>, CommandError>>()?;
    let len = strings.iter().map(|string| string.len()).max().unwrap_or_default();
    let result = combined(operator, &strings, len);
    if result.is_empty() {
        keys.remove(args.at(2));
    } else {
        keys.put_bytes(args.at(2), &result, Deadline::Never);
    }
    reply.integer(len as i64);
    Ok(())
}

/// What to do with a number that doesn't fit its field.
#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

/// One of BITFIELD's operations.
struct Operation {
    action: Action,
    overflow: Overflow,
    offset: u64,
    field: Field,
}

/// The type of a number in a bit field: `i1` to `i64`, `u1` to `u63`.
#[derive(Clone, Copy)]
struct Field {
    signed: bool,
    bits: u32,
}

impl Field {
    fn parse(arg: &[u8]) -> Result<Field, CommandError> {
        let signed = matches!(arg.first(), Some(b'i' | b'I'));
        let known = signed || matches!(arg.first(), Some(b'u' | b'U'));
        let bits = arg.get(1..).and_then(parse_i64).filter(|bits| (1..64 + i64::from(signed)).contains(bits));
        match bits.filter(|_| known) {
            Some(bits) => Ok(Field { signed, bits: bits as u32 }),
            None => Err(CommandError::text(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
            )),
        }
    }

    /// Where the field begins: `100`, or `#3` for the fourth of its kind.
    fn offset(self, arg: &[u8]) -> Result<u64, CommandError> {
        let offset = match arg.strip_prefix(b"#") {
            Some(index) => parse_i64(index).and_then(|index| index.checked_mul(i64::from(self.bits))),
            None => parse_i64(arg),
        };
        in_a_string(offset).ok_or(BAD_OFFSET)
    }

    /// The number that these bits stand for.
    fn number(self, bits: u64) -> i128 {
        let unused = 64 - self.bits;
        if self.signed { i128::from((bits << unused) as i64 >> unused) } else { i128::from(bits) }
    }

    /// The number that is stored in place of one that may not fit; `None`: none.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i128> {
        let (least, most) = match self.signed {
            true => (-(1i128 << (self.bits - 1)), (1i128 << (self.bits - 1)) - 1),
            false => (0, (1i128 << self.bits) - 1),
        };
        match overflow {
            _ if (least..=most).contains(&number) => Some(number),
            Overflow::Wrap => Some(self.number(number as u64 & self.mask())),
            Overflow::Saturate => Some(number.clamp(least, most)),
            Overflow::Fail => None,
        }
    }

    fn mask(self) -> u64 {
        u64::MAX >> (64 - self.bits)
    }
}

/// A string whose changes are noted beside it, so that it is left alone if there are none.
struct Overlay<'a> {
    value: &'a [u8],
    changed: BTreeMap<usize, u8>,
}

impl Overlay<'_> {
    fn byte(&self, at: usize) -> u8 {
        self.changed.get(&at).or(self.value.get(at)).copied().unwrap_or(0)
    }

    /// The up to nine bytes that a field touches, as one number, and how far above its end the field begins.
    fn window(&self, offset: u64, field: Field) -> (usize, usize, u32, u128) {
        let (first, last) = ((offset / 8) as usize, ((offset + u64::from(field.bits) - 1) / 8) as usize);
        let above = (last as u64 * 8 + 8 - offset) as u32 - field.bits;
        let bytes = (first..=last).fold(0, |number, at| number << 8 | u128::from(self.byte(at)));
        (first, last, above, bytes)
    }

    fn get(&self, offset: u64, field: Field) -> u64 {
        let (.., above, bytes) = self.window(offset, field);
        (bytes >> above) as u64 & field.mask()
    }

    fn set(&mut self, offset: u64, field: Field, bits: u64) {
        let (first, last, above, bytes) = self.window(offset, field);
        let kept = bytes & !(u128::from(field.mask()) << above);
        let bytes = kept | u128::from(bits & field.mask()) << above;
        for at in first..=last {
            self.changed.insert(at, (bytes >> ((last - at) * 8)) as u8);
        }
    }
}

fn operations(args: Args<'_>) -> Result<Vec<Operation>, CommandError> {
    let (mut operations, mut overflow, mut at) = (Vec::new(), Overflow::Wrap, 2);
    while let Some(word) = args.get(at) {
        let more = args.len() - at - 1;
        if is_word(word, "overflow") && more >= 1 {
            overflow = match args.at(at + 1) {
                word if is_word(word, "wrap") => Overflow::Wrap,
                word if is_word(word, "sat") => Overflow::Saturate,
                word if is_word(word, "fail") => Overflow::Fail,
                _ => return Err(CommandError::text("ERR Invalid OVERFLOW type specified")),
            };
            at += 2;
            continue;
        }
        let takes = match word {
            word if is_word(word, "get") => 2,
            word if is_word(word, "set") || is_word(word, "incrby") => 3,
            _ => return Err(CommandError::SYNTAX),
        };
        if more < takes {
            return Err(CommandError::SYNTAX);
        }
        let field = Field::parse(args.at(at + 1))?;
        let offset = field.offset(args.at(at + 2))?;
        let action = match takes {
            2 => Action::Get,
            _ if is_word(word, "set") => Action::Set(integer(args.at(at + 3))?),
            _ => Action::Add(integer(args.at(at + 3))?),
        };
        operations.push(Operation { action, overflow, offset, field });
        at += takes + 1;
    }
    Ok(operations)
}

/// Whether a BITFIELD saturates a number that is so far below its field's maximum that Redis's subtraction overflows.
pub(crate) fn saturates_near_minimum(args: Args<'_>) -> bool {
    operations(args).unwrap_or_default().iter().any(|Operation { action, overflow, field, .. }| {
        let most = (field.mask() >> 1) as i64;
        let overflows = matches!(action, Action::Set(number) if most.checked_sub(*number).is_none());
        overflows && field.signed && field.bits < 64 && matches!(overflow, Overflow::Saturate)
    })
}

fn bitfield_ro(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let operations = operations(args)?;
    if operations.iter().any(|operation| !matches!(operation.action, Action::Get)) {
        return Err(CommandError::text("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    let value = keys.string(args.at(1))?.unwrap_or_default();
    answer(&operations, &mut Overlay { value, changed: BTreeMap::new() }, reply);
    Ok(())
}

fn bitfield_within(args: Args<'_>, _: usize, limit: usize) -> Result<usize, CommandError> {
    operations(args)?.iter().try_fold(0, |most, operation| Ok(within(operation.offset, limit)?.max(most)))
}

fn bitfield(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let operations = operations(args)?;
    let writes = operations.iter().filter(|operation| !matches!(operation.action, Action::Get));
    let ends = writes.map(|write| (write.offset + u64::from(write.field.bits)).div_ceil(8) as usize);
    // Redis makes room for every write, also for one that then fails.
    let end = ends.max().unwrap_or(0);
    let value = keys.string(args.at(1))?.unwrap_or_default();
    let mut overlay = Overlay { value, changed: BTreeMap::new() };
    answer(&operations, &mut overlay, reply);
    let mut changed = overlay.changed;
    changed.retain(|at, byte| value.get(*at) != Some(byte));
    if !changed.is_empty() || value.len() < end {
        keys.edit_bytes(args.at(1), |value| {
            value.resize(value.len().max(end), 0);
            changed.into_iter().for_each(|(at, byte)| value[at] = byte);
        })?;
    }
    Ok(())
}

fn answer(operations: &[Operation], overlay: &mut Overlay<'_>, reply: &mut Reply<'_>) {
    reply.array(operations.len());
    for Operation { action, overflow, offset, field } in operations {
        let before = field.number(overlay.get(*offset, *field));
        let after = match action {
            Action::Get => Some(before),
            // As Redis reads it: of an unsigned field the number's bits count.
            Action::Set(number) if !field.signed => field.fit(i128::from(*number as u64), *overflow),
            Action::Set(number) => field.fit(i128::from(*number), *overflow),
            Action::Add(by) => field.fit(before + i128::from(*by), *overflow),
        };
        match (action, after) {
            (Action::Get, _) => reply.integer(before as i64),
            (_, None) => reply.null(),
            (Action::Set(_), Some(after)) => {
                overlay.set(*offset, *field, after as u64);
                reply.integer(before as i64);
            }
            (Action::Add(_), Some(after)) => {
                overlay.set(*offset, *field, after as u64);
                reply.integer(after as i64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_finds_like_one_bit_at_a_time() {
        let value: Vec<u8> = (0..40u8).map(|n| n.wrapping_mul(n).rotate_left(3)).chain([0; 9]).collect();
        let bit = |at: u64| value[(at / 8) as usize] >> (7 - at % 8) & 1 == 1;
        let end = value.len() as u64 * 8;
        for first in (0..end).step_by(7) {
            for last in (first..=end).step_by(5) {
                let set = (first..last).filter(|at| bit(*at)).count() as u64;
                assert_eq!(count(&value, first..last), set, "{first}..{last}");
                for wanted in [true, false] {
                    let position = (first..last).find(|at| bit(*at) == wanted);
                    assert_eq!(find(&value, first..last, wanted), position, "{wanted} in {first}..{last}");
                }
            }
        }
    }

    #[test]
    fn fields_lie_anywhere_and_leave_their_neighbours_alone() {
        for bits in 1..=64 {
            for offset in 0..9 {
                let field = Field { signed: bits == 64, bits };
                let mut overlay = Overlay { value: &[0xff; 10], changed: BTreeMap::new() };
                overlay.set(offset, field, 0x5a5a_5a5a_5a5a_5a5a);
                assert_eq!(overlay.get(offset, field), 0x5a5a_5a5a_5a5a_5a5a & field.mask());
                let cleared: u32 = overlay.changed.values().map(|byte| byte.count_zeros()).sum();
                assert_eq!(
                    cleared,
                    (!0x5a5a_5a5a_5a5a_5a5a & field.mask()).count_ones(),
                    "{bits} at {offset}"
                );
            }
        }
    }
}
