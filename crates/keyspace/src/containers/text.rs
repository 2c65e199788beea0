//! A byte string that takes no allocation of its own while it is short, and that its clones share when it is long.

use std::sync::Arc;

use crate::containers::allocation::granted;
use crate::memory::loose::IsLoose;

/// Bytes that fit without an allocation.
const SHORT: usize = 22;
/// Bytes beyond which clones share them, so that the copy of a page costs little whatever its entries hold.
const LONG: usize = 1024;

/// See the module's documentation.
#[derive(Clone, Debug)]
pub enum Text {
    /// Its length and its bytes.
    Short(u8, [u8; SHORT]),
    /// With an allocation of its own.
    Long(Box<[u8]>),
    /// With one that its clones share.
    Shared(Arc<[u8]>),
}

const _: () = assert!(size_of::<Text>() == 24);

impl Text {
    /// The bytes.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Text::Short(len, bytes) => &bytes[..*len as usize],
            Text::Long(bytes) => bytes,
            Text::Shared(bytes) => bytes,
        }
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        match self {
            Text::Short(..) => 0,
            Text::Long(bytes) => granted(bytes.len()),
            Text::Shared(bytes) => granted(bytes.len() + 2 * size_of::<usize>()),
        }
    }

    /// Moves its bytes, if they are loose and no clone shares them.
    pub fn relocate(&mut self, is_loose: &mut IsLoose<'_>) {
        let is_own = match self {
            Text::Short(..) => false,
            Text::Long(_) => true,
            Text::Shared(bytes) => Arc::strong_count(bytes) == 1,
        };
        if is_own && is_loose(self.bytes().as_ptr()) {
            *self = Text::from(self.bytes());
        }
    }
}

impl From<&[u8]> for Text {
    fn from(bytes: &[u8]) -> Self {
        if bytes.len() > LONG {
            return Text::Shared(bytes.into());
        }
        if bytes.len() > SHORT {
            return Text::Long(bytes.into());
        }
        let mut short = [0; SHORT];
        short[..bytes.len()].copy_from_slice(bytes);
        Text::Short(bytes.len() as u8, short)
    }
}
