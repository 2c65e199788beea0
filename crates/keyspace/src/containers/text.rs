//! A byte string that takes no allocation of its own while it is short, as members of large collections mostly are.

use std::sync::Arc;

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
            Text::Long(bytes) => bytes.len(),
            Text::Shared(bytes) => bytes.len() + 2 * size_of::<usize>(),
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
