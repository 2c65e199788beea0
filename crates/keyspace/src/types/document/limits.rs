//! What a document may hold. The limits are constants and count content, so that every replica decides alike.

use std::fmt;

/// Arrays and objects inside each other. It also bounds every recursion over a document.
pub const MAX_DEPTH: usize = 128;
/// Bytes of a document's compact text.
pub const MAX_TEXT: usize = 64 << 20;

/// Why something is no document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invalid {
    /// It is not JSON, for this reason.
    Syntax(String),
    /// Beyond [`MAX_DEPTH`].
    TooDeep,
    /// Beyond [`MAX_TEXT`].
    TooLarge,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Invalid::Syntax(reason) => f.write_str(reason),
            Invalid::TooDeep => {
                write!(f, "recursion limit exceeded: a document has at most {MAX_DEPTH} levels")
            }
            Invalid::TooLarge => {
                write!(f, "size limit exceeded: a document has at most {} MiB", MAX_TEXT >> 20)
            }
        }
    }
}

impl std::error::Error for Invalid {}
