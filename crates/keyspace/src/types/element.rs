//! An element as a collection hands it out: bytes that it lends, or the digits of a number that it keeps in fewer bytes.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt::{self, Debug};
use std::hash::{Hash, Hasher};
use std::ops::Deref;

/// Of the lowest `i64`, with its sign.
const MAX_DIGITS: usize = 20;

/// See the module's documentation. It compares and hashes as its bytes do.
#[derive(Clone, Copy)]
pub struct Element<'a>(Form<'a>);

#[derive(Clone, Copy)]
enum Form<'a> {
    Lent(&'a [u8]),
    /// How many there are, and the digits.
    Digits(u8, [u8; MAX_DIGITS]),
}

impl Element<'_> {
    #[inline]
    pub(crate) fn of_number(number: i64) -> Self {
        let mut buffer = itoa::Buffer::new();
        let text = buffer.format(number).as_bytes();
        let mut digits = [0; MAX_DIGITS];
        digits[..text.len()].copy_from_slice(text);
        Element(Form::Digits(text.len() as u8, digits))
    }
}

impl<'a> From<&'a [u8]> for Element<'a> {
    #[inline]
    fn from(bytes: &'a [u8]) -> Self {
        Element(Form::Lent(bytes))
    }
}

impl Default for Element<'_> {
    fn default() -> Self {
        Element(Form::Lent(b""))
    }
}

impl Deref for Element<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Form::Lent(bytes) => bytes,
            Form::Digits(count, digits) => &digits[..usize::from(*count)],
        }
    }
}

impl AsRef<[u8]> for Element<'_> {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Borrow<[u8]> for Element<'_> {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Debug for Element<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "\"{}\"", self.escape_ascii())
    }
}

impl<T: AsRef<[u8]>> PartialEq<T> for Element<'_> {
    #[inline]
    fn eq(&self, other: &T) -> bool {
        **self == *other.as_ref()
    }
}

impl Eq for Element<'_> {}

impl PartialOrd for Element<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Element<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl Hash for Element<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}
