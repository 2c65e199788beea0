//! The arguments of BF.RESERVE and BF.INSERT, which say what filter to create.
//!
//! Defaults and ranges are constants: settings could differ between the replicas that apply a request.

use slotcast_keyspace::types::filter::head::{Head, Invalid};
use slotcast_wire::args::Args;
use slotcast_wire::number::{parse_f64, parse_i64};

use crate::argument::is_word;
use crate::error::CommandError;

/// A larger capacity or expansion is refused.
const MAX_CAPACITY: i64 = 1 << 30;
const MAX_EXPANSION: i64 = 1 << 15;
/// A higher error rate counts as this one.
const MAX_ERROR: f64 = 0.25;
const DEFAULT_EXPANSION: u32 = 2;

impl From<Invalid> for CommandError {
    fn from(invalid: Invalid) -> Self {
        Self(format!("ERR {invalid}").into())
    }
}

/// What a request says of a new filter.
#[derive(Clone, Copy)]
pub struct Options {
    capacity: u64,
    error: f64,
    expansion: Option<u32>,
    scales: bool,
}

impl Options {
    /// Of a filter that BF.ADD creates.
    pub const DEFAULT: Self = Self { capacity: 100, error: 0.01, expansion: None, scales: true };

    /// `BF.RESERVE key error capacity [EXPANSION n] [NONSCALING]`.
    pub fn of_reserve(args: Args<'_>) -> Result<Self, CommandError> {
        let mut options =
            Self { error: error_rate(args.at(2))?, capacity: capacity(args.at(3))?, ..Self::DEFAULT };
        let mut words = args.from(4).iter();
        while let Some(word) = words.next() {
            if is_word(word, "nonscaling") {
                options.scales = false;
            } else if is_word(word, "expansion") {
                let number = words.next().ok_or(CommandError::text("ERR no expansion"))?;
                options.expansion = Some(expansion(number)?);
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        if !options.scales && options.expansion.is_some_and(|expansion| expansion > 0) {
            return Err(CommandError::text("ERR Nonscaling filters cannot expand"));
        }
        Ok(options)
    }

    /// The numbers of such a filter. An expansion of 0 means NONSCALING.
    pub fn head(self) -> Result<Head, Invalid> {
        let expansion = self.expansion.unwrap_or(DEFAULT_EXPANSION);
        Head::new(self.capacity, self.error, expansion, self.scales && expansion > 0)
    }
}

/// Items to add, and what to create for them if the key is absent.
#[derive(Clone, Copy)]
pub struct Insertion<'a> {
    pub key: &'a [u8],
    pub items: Args<'a>,
    /// `None`: NOCREATE.
    pub options: Option<Options>,
}

impl<'a> Insertion<'a> {
    /// `BF.ADD key item` and `BF.MADD key item...`.
    pub fn of_add(args: Args<'a>) -> Self {
        Self { key: args.at(1), items: args.from(2), options: Some(Options::DEFAULT) }
    }

    /// `BF.INSERT key [CAPACITY n] [ERROR rate] [EXPANSION n] [NOCREATE] [NONSCALING] ITEMS item...`.
    pub fn of_insert(args: Args<'a>) -> Result<Self, CommandError> {
        let (mut options, mut creates) = (Options::DEFAULT, true);
        let mut words = args.iter().enumerate().skip(2);
        let mut next = || words.next().ok_or_else(|| CommandError::arity("bf.insert"));
        loop {
            match next()?.1 {
                word if is_word(word, "items") => break,
                word if is_word(word, "capacity") => options.capacity = capacity(next()?.1)?,
                word if is_word(word, "error") => options.error = error_rate(next()?.1)?,
                word if is_word(word, "expansion") => options.expansion = Some(expansion(next()?.1)?),
                word if is_word(word, "nocreate") => creates = false,
                word if is_word(word, "nonscaling") => options.scales = false,
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(Self { key: args.at(1), items: args.from(next()?.0), options: creates.then_some(options) })
    }
}

fn error_rate(arg: &[u8]) -> Result<f64, CommandError> {
    match parse_f64(arg) {
        Some(rate) if rate > 0.0 && rate < 1.0 => Ok(rate.min(MAX_ERROR)),
        Some(_) => Err(CommandError::text("ERR error rate must be in the range (0.000000, 1.000000)")),
        None => Err(CommandError::text("ERR bad error rate")),
    }
}

fn capacity(arg: &[u8]) -> Result<u64, CommandError> {
    match parse_i64(arg) {
        Some(capacity @ 1..=MAX_CAPACITY) => Ok(capacity as u64),
        Some(_) => Err(CommandError::text("ERR capacity must be in the range [1, 1073741824]")),
        None => Err(CommandError::text("ERR bad capacity")),
    }
}

fn expansion(arg: &[u8]) -> Result<u32, CommandError> {
    match parse_i64(arg) {
        Some(expansion @ 0..=MAX_EXPANSION) => Ok(expansion as u32),
        Some(_) => Err(CommandError::text("ERR expansion must be in the range [0, 32768]")),
        None => Err(CommandError::text("ERR bad expansion")),
    }
}
