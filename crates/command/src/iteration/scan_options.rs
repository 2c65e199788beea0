//! What the SCAN family has in common: the cursor and the options behind it.

use std::ops::Range;

use slotcast_base::glob::matches;
use slotcast_base::version;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use slotcast_wire::slot::slot_of;

use crate::argument::{integer, is_word};
use crate::error::CommandError;

/// Elements a call looks at without COUNT.
const DEFAULT_COUNT: usize = 10;

/// An option that only one of the family knows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Own {
    /// SCAN's.
    Type,
    /// HSCAN's.
    NoValues,
    /// ZSCAN's.
    NoScores,
}

/// MATCH, COUNT, TYPE, NOVALUES and NOSCORES.
pub struct ScanOptions<'a> {
    /// About how many elements a call looks at; at least one.
    pub count: usize,
    /// Whether fields come with their values, and members with their scores.
    pub with_values: bool,
    pattern: Option<&'a [u8]>,
    type_name: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// Reads the arguments behind the cursor.
    pub fn parse(words: Args<'a>, own: Option<Own>, rules: u16) -> Result<Self, CommandError> {
        let mut options = Self { count: DEFAULT_COUNT, with_values: true, pattern: None, type_name: None };
        let mut words = words.iter();
        while let Some(word) = words.next() {
            if is_word(word, "novalues") && own == Some(Own::NoValues) {
                options.with_values = false;
                continue;
            }
            if is_word(word, "noscores") && own == Some(Own::NoScores) {
                options.with_values = false;
                continue;
            }
            if is_word(word, "novalues") && rules >= version::NOVALUES_ERROR {
                return Err(CommandError::text("ERR NOVALUES option can only be used in HSCAN"));
            }
            let value = words.next().ok_or(CommandError::SYNTAX)?;
            if is_word(word, "count") {
                options.count = match integer(value)? {
                    count @ 1.. => count as usize,
                    _ => return Err(CommandError::SYNTAX),
                };
            } else if is_word(word, "match") {
                options.pattern = Some(value).filter(|pattern| *pattern != b"*");
            } else if is_word(word, "type") && own == Some(Own::Type) {
                options.type_name = Some(value);
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(options)
    }

    /// Whether MATCH lets an element through.
    pub fn wants(&self, element: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| matches(pattern, element))
    }

    /// The slot of all keys that MATCH lets through, if it names one.
    pub fn slot(&self) -> Option<u16> {
        self.pattern.and_then(slot_of_pattern)
    }

    /// Whether TYPE lets a key through.
    pub fn wants_type(&self, name: &str) -> bool {
        self.type_name.is_none_or(|wanted| is_word(wanted, name))
    }
}

/// The slot of all keys that match a pattern, if it has a whole hash tag before its first wildcard.
pub fn slot_of_pattern(pattern: &[u8]) -> Option<u16> {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next()?;
    let open = literal.iter().position(|byte| *byte == b'{')?;
    let tag = literal[open + 1..].iter().position(|byte| *byte == b'}')?;
    (tag > 0).then(|| slot_of(literal))
}

/// The positions of a collection that a call visits, from the last down, and then `start` is the next cursor: a position
/// never grows (a removal moves the last element into the gap, a new one comes last), so none that stays is passed over.
pub fn positions(cursor: u64, len: usize, count: usize) -> Range<usize> {
    let end = if cursor == 0 { len } else { len.min(usize::try_from(cursor).unwrap_or(usize::MAX)) };
    end.saturating_sub(count)..end
}

/// Begins the reply with the next cursor; the array of elements follows.
pub fn write_cursor(reply: &mut Reply<'_>, cursor: u64) {
    reply.array(2);
    reply.bulk(cursor.to_string().as_bytes());
}

/// The cursor in the first argument, as strtoul takes it: nothing is 0, and less than that counts from the end of all numbers.
pub fn cursor(arg: &[u8]) -> Result<u64, CommandError> {
    let (negative, digits) = arg.strip_prefix(b"-").map_or((false, arg), |digits| (true, digits));
    let digits = std::str::from_utf8(digits).ok();
    let number = digits.and_then(|digits| if arg.is_empty() { Some(0) } else { digits.parse::<u64>().ok() });
    let number = number.ok_or(CommandError::text("ERR invalid cursor"))?;
    Ok(if negative { number.wrapping_neg() } else { number })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_names_a_slot_only_by_a_whole_literal_tag() {
        for pattern in ["{t}*", "a{t}?{u}", "{t}"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), Some(slot_of(b"t")), "{pattern}");
        }
        for pattern in ["*{t}", "{t*}", "{}{t}*", "{t", "\\{t}", "[{]t}", "t"] {
            assert_eq!(slot_of_pattern(pattern.as_bytes()), None, "{pattern}");
        }
    }
}
