//! Why a path is refused, and the limits that those errors name.

use std::fmt;

/// Bytes of a path.
pub const MAX_PATH: usize = 4096;

/// Filters, parentheses and negations inside each other. The parser and the evaluation recurse for each.
pub const MAX_NESTING: usize = 32;

/// Why a path is refused. Its text has no error code in front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathError {
    /// It is not in the grammar.
    Syntax {
        /// How many bytes were understood.
        offset: usize,
        /// What could have followed them.
        expected: &'static str,
    },
    /// It is longer than [`MAX_PATH`].
    TooLong,
    /// It is nested deeper than [`MAX_NESTING`].
    TooNested,
    /// A regular expression is invalid.
    Pattern,
    /// Its regular expressions take too much time or memory to compile.
    PatternTooLarge,
    /// A write has `=~`.
    PatternInWrite,
    /// It has used up its budget on this document.
    TooCostly,
    /// It has used up the budget that the documents of one request share.
    TooManyDocuments,
}

impl fmt::Display for PathError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax { offset, expected } => {
                write!(f, "invalid JSON path: expected {expected} at position {}", offset + 1)
            }
            Self::TooLong => write!(f, "JSON path is longer than {MAX_PATH} bytes"),
            Self::TooNested => write!(f, "JSON path nests more than {MAX_NESTING} filters and parentheses"),
            Self::Pattern => f.write_str("invalid regular expression in JSON path"),
            Self::PatternTooLarge => {
                f.write_str("regular expressions in JSON path are too large or too many")
            }
            Self::PatternInWrite => f.write_str("=~ is not allowed in the JSON path of a write command"),
            Self::TooCostly => f.write_str("JSON path takes too many steps or has too many matches"),
            Self::TooManyDocuments => {
                f.write_str("JSON path takes too many steps for so many keys; send fewer at a time")
            }
        }
    }
}
