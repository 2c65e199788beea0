//! Reading arguments: integers, words, moments. What several families read alike, with Redis's errors.

use std::ops::Range;

use slotcast_base::time::Millis;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::error::CommandError;

/// Bytes of the longest string (Redis's `proto-max-bulk-len`); a command that would make a longer one is refused.
pub const MAX_STRING: usize = 512 << 20;

/// An integer.
pub fn integer(arg: &[u8]) -> Result<i64, CommandError> {
    parse_i64(arg).ok_or(CommandError::NOT_INTEGER)
}

/// A count: an integer that is not negative.
pub fn natural(arg: &[u8]) -> Result<usize, CommandError> {
    natural_or(arg, "ERR value is out of range, must be positive")
}

/// The same, with an error text of its own.
pub fn natural_or(arg: &[u8], error: &'static str) -> Result<usize, CommandError> {
    parse_i64(arg).and_then(|count| usize::try_from(count).ok()).ok_or(CommandError::text(error))
}

/// A count of at least one, with an error text of its own.
pub fn positive(arg: &[u8], error: &'static str) -> Result<usize, CommandError> {
    natural_or(arg, error)
        .and_then(|count| if count > 0 { Ok(count) } else { Err(CommandError::text(error)) })
}

/// The positions from a first to a last index of `len` elements, negative ones counted from the end.
pub fn positions(first: i64, last: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let from_start = |index: i64| if index < 0 { index.saturating_add(len) } else { index };
    let (first, last) = (from_start(first).max(0), from_start(last).min(len - 1));
    if first > last { 0..0 } else { first as usize..last as usize + 1 }
}

/// The keys that are counted by the argument at a position, and what comes behind them.
pub fn key_count(args: Args<'_>, at: usize) -> Result<(Args<'_>, Args<'_>), CommandError> {
    let count = positive(args.at(at), "ERR numkeys should be greater than 0")?;
    let rest = args.from(at + 1);
    if count > rest.len() {
        return Err(CommandError::text("ERR Number of keys can't be greater than number of args"));
    }
    Ok((rest.to(count), rest.from(count)))
}

/// Whether an argument is this word, in any case.
pub fn is_word(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// How an argument gives a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Seconds from now.
    InSeconds,
    /// Milliseconds from now.
    InMillis,
    /// Unix time in seconds.
    AtSeconds,
    /// Unix time in milliseconds.
    AtMillis,
}

impl Moment {
    /// The moment as Unix time in milliseconds (negative: before 1970); `None` if it doesn't fit.
    pub fn unix_millis(self, amount: i64, now: Millis) -> Option<i64> {
        let base = i64::try_from(now).ok()?;
        match self {
            Moment::InSeconds => amount.checked_mul(1000)?.checked_add(base),
            Moment::InMillis => amount.checked_add(base),
            Moment::AtSeconds => amount.checked_mul(1000),
            Moment::AtMillis => Some(amount),
        }
    }

    /// The deadline of `command`, which must be positive before it is resolved (SET and its kin; EXPIRE is laxer).
    pub fn deadline(self, amount: &[u8], now: Millis, command: &str) -> Result<Millis, CommandError> {
        let amount = integer(amount)?;
        let at =
            self.unix_millis(amount, now).filter(|_| amount > 0).and_then(|at| Millis::try_from(at).ok());
        at.ok_or_else(|| CommandError::expire_time(command))
    }
}

/// What the options of SET and its kin say of a deadline.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry<'a> {
    /// Nothing.
    #[default]
    Unsaid,
    /// The word that stands in a deadline's place: KEEPTTL, or PERSIST.
    Undated,
    /// `EX`, `PX`, `EXAT` or `PXAT`, and how much.
    Dated(Moment, &'a [u8]),
}

impl<'a> Expiry<'a> {
    /// Reads the option at a position, which must agree with those before it. Returns how many words it takes.
    pub fn read(&mut self, words: Args<'a>, at: usize, undated: &str) -> Result<usize, CommandError> {
        let is = |name| is_word(words.at(at), name);
        let moment = match () {
            _ if is(undated) && !matches!(self, Expiry::Dated(..)) => {
                *self = Expiry::Undated;
                return Ok(1);
            }
            _ if is("ex") => Moment::InSeconds,
            _ if is("px") => Moment::InMillis,
            _ if is("exat") => Moment::AtSeconds,
            _ if is("pxat") => Moment::AtMillis,
            _ => return Err(CommandError::SYNTAX),
        };
        let agrees = match self {
            Expiry::Unsaid => true,
            Expiry::Undated => false,
            Expiry::Dated(before, _) => *before == moment,
        };
        let amount = words.get(at + 1).filter(|_| agrees).ok_or(CommandError::SYNTAX)?;
        *self = Expiry::Dated(moment, amount);
        Ok(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_resolve_or_overflow() {
        assert_eq!(Moment::InSeconds.unix_millis(2, 500), Some(2500));
        assert_eq!(Moment::InMillis.unix_millis(-2, 500), Some(498));
        assert_eq!(Moment::AtSeconds.unix_millis(i64::MAX / 1000 + 1, 0), None);
        assert_eq!(Moment::InMillis.unix_millis(i64::MAX, 1), None);
        assert_eq!(Moment::AtMillis.deadline(b"7", 9, "set"), Ok(7), "a deadline may have passed");
        assert_eq!(
            Moment::AtMillis.deadline(b"0", 9, "set"),
            Err(CommandError::text("ERR invalid expire time in 'set' command"))
        );
    }
}
