//! One element of a collection as it is kept. Text that is a whole number as Redis writes one is kept as that number.

use slotcast_wire::number::parse_i64;

use crate::containers::index::{Spot, hash};
use crate::containers::text::Text;
use crate::types::element::Element;

/// See the module's documentation.
#[derive(Clone, Copy, Debug)]
pub enum Cell<'a> {
    /// A whole number.
    Number(i64),
    /// Any other bytes.
    Bytes(&'a [u8]),
    /// The same in an allocation of their own, which goes along when the cell is put elsewhere.
    Apart(&'a Text),
}

impl Default for Cell<'_> {
    fn default() -> Self {
        Cell::Bytes(b"")
    }
}

impl<'a> Cell<'a> {
    /// Of what a client has sent.
    #[inline]
    pub fn of(text: &'a [u8]) -> Self {
        parse_i64(text).map_or(Cell::Bytes(text), Cell::Number)
    }

    /// As a client sees it.
    #[inline]
    pub fn element(self) -> Element<'a> {
        match self {
            Cell::Number(number) => Element::of_number(number),
            other => Element::from(other.bytes()),
        }
    }

    /// Its bytes; none in a number.
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Cell::Number(_) => b"",
            Cell::Bytes(bytes) => bytes,
            Cell::Apart(text) => text.bytes(),
        }
    }

    /// Its number, if it is one.
    #[inline]
    pub fn number(self) -> Option<i64> {
        if let Cell::Number(number) = self { Some(number) } else { None }
    }

    /// Bytes of its content.
    #[inline]
    pub fn size(self) -> usize {
        self.number().map_or(self.bytes().len(), width_of)
    }

    /// Where it belongs in an index.
    #[inline]
    pub fn spot(self) -> Spot {
        match self {
            Cell::Number(number) => Spot::of_hash(hash(&number.to_le_bytes())),
            other => Spot::of(other.bytes()),
        }
    }
}

impl PartialEq for Cell<'_> {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        self.number() == other.number() && self.bytes() == other.bytes()
    }
}

/// How many of a number's bytes tell it, the lowest first: 1 to 8.
#[inline]
pub fn width_of(number: i64) -> usize {
    let bits = i64::BITS + 1 - (number ^ number >> (i64::BITS - 1)).leading_zeros();
    bits.div_ceil(8) as usize
}

/// The number that these bytes tell, the lowest first.
#[inline]
pub fn read_number(bytes: &[u8]) -> i64 {
    let Some((highest, lower)) = bytes.split_last() else { return 0 };
    lower.iter().rev().fold(i64::from(*highest as i8), |number, byte| number << 8 | i64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_takes_the_fewest_bytes_that_tell_it() {
        let edges = (0..63).flat_map(|bit| [1i64 << bit, (1 << bit) - 1]).chain([i64::MAX]);
        for number in edges.flat_map(|number| [number, !number]) {
            let tells = |width: usize| read_number(&number.to_le_bytes()[..width]) == number;
            assert_eq!((1..=8).find(|width| tells(*width)), Some(width_of(number)), "{number}");
        }
    }

    #[test]
    fn text_comes_back_as_it_was_sent() {
        let numbers = ["0", "-1", "9223372036854775807", "-9223372036854775808"];
        let others = ["", "-", "-0", "007", "+7", " 7", "7 ", "7.0", "9223372036854775808"];
        for text in numbers.iter().chain(&others) {
            let cell = Cell::of(text.as_bytes());
            assert_eq!(cell.element(), text.as_bytes());
            assert_eq!(cell.number().is_some(), numbers.contains(text), "{text}");
        }
    }
}
