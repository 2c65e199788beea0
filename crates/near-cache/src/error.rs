//! What can go wrong, by what the caller may conclude from it.

use std::fmt;
use std::sync::Arc;

use crate::memory::content::Reason;

/// See [`Error::is_certain`].
#[derive(Clone, Debug)]
pub enum Error {
    /// The cluster answered with an error; the request did nothing.
    Refused(String),
    /// Nobody served the request in time; it did nothing.
    Unserved(String),
    /// The request was sent and its fate is unknown: a write may have taken effect, or may yet.
    Uncertain(String),
    /// The application's source failed, and this is why. All who waited for a loader get the same; what became of a write
    /// there nobody knows.
    Source(Arc<dyn std::error::Error + Send + Sync>),
    /// What is stored isn't of the type that was asked for.
    Malformed(String),
}

impl Error {
    pub(crate) fn unloaded(reason: Reason) -> Error {
        Error::Source(reason.into())
    }

    /// Whether a write that failed like this certainly did nothing and may be repeated without thought.
    pub fn is_certain(&self) -> bool {
        !matches!(self, Error::Uncertain(_) | Error::Source(_))
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Refused(text) => write!(f, "the cluster refused: {text}"),
            Error::Unserved(text) => write!(f, "nobody served the request in time ({text}); it did nothing"),
            Error::Uncertain(text) => write!(f, "the outcome is unknown ({text}): it may have taken effect"),
            Error::Source(reason) => write!(f, "it could not be loaded: {reason}"),
            Error::Malformed(text) => write!(f, "what is stored is of another type: {text}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Error::Source(reason) => Some(&**reason),
            _ => None,
        }
    }
}

impl Eq for Error {}

/// By what they say.
impl PartialEq for Error {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}
