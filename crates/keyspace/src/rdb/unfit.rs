//! Why a file or a payload is refused.

use std::borrow::Cow;
use std::fmt;
use std::io;

use slotcast_base::codec::Malformed;

/// Why bytes are not taken for what they should be, in words for people.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfit(pub Cow<'static, str>);

impl Unfit {
    /// They mean nothing.
    pub const DAMAGED: Unfit = Unfit(Cow::Borrowed("it is damaged"));

    /// They may mean something, but not here.
    pub fn new(why: impl Into<Cow<'static, str>>) -> Self {
        Unfit(why.into())
    }
}

impl fmt::Display for Unfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<io::Error> for Unfit {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Unfit::new("it ends too early"),
            _ => Unfit::new(format!("it cannot be read: {error}")),
        }
    }
}

impl From<Malformed> for Unfit {
    fn from(_: Malformed) -> Self {
        Unfit::DAMAGED
    }
}

impl From<Unfit> for io::Error {
    fn from(Unfit(why): Unfit) -> Self {
        io::Error::new(io::ErrorKind::InvalidData, why)
    }
}
