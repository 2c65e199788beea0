//! A short sequence of whole numbers that all take 2, 4 or 8 bytes: small sets of ids. They keep the order in which they came, so a
//! search compares them all, many at a time.
//!
//! The first byte is the width. The numbers follow, each with its lowest byte first.

use crate::containers::allocation::{make_room, trim};
use crate::containers::cell::{read_number, width_of};
use crate::containers::packed::Packed;

/// Numbers that are compared without a branch between them.
const AT_ONCE: usize = 32;

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Numbers(pub(crate) Packed);

impl Numbers {
    /// The width, and the numbers' bytes.
    #[inline]
    fn parts(&self) -> (usize, &[u8]) {
        self.0.bytes().split_first().map_or((1, b""), |(width, bytes)| (usize::from(*width), bytes))
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        let (width, bytes) = self.parts();
        bytes.len() >> width.trailing_zeros()
    }

    /// The numbers from a position on.
    pub fn iter_from(&self, position: usize) -> impl Iterator<Item = i64> + Clone {
        let (width, bytes) = self.parts();
        bytes.chunks_exact(width).skip(position).map(read_number)
    }

    /// Where a number is.
    pub fn find(&self, number: i64) -> Option<usize> {
        match self.parts() {
            (2, bytes) => find(bytes, i16::try_from(number).ok()?, i16::from_le_bytes),
            (4, bytes) => find(bytes, i32::try_from(number).ok()?, i32::from_le_bytes),
            (_, bytes) => find(bytes, number, i64::from_le_bytes),
        }
    }

    /// Appends a number. If that is wider than the others, they are widened.
    pub fn push(&mut self, number: i64) {
        let needed = width_of(number).next_power_of_two().max(2);
        if needed > self.parts().0 {
            let narrow = std::mem::take(self);
            let bytes = self.0.unframed_mut();
            make_room(bytes, 1 + (narrow.len() + 1) * needed);
            bytes.push(needed as u8);
            for number in narrow.iter_from(0) {
                bytes.extend_from_slice(&number.to_le_bytes()[..needed]);
            }
        }
        let width = self.parts().0;
        let bytes = self.0.unframed_mut();
        make_room(bytes, width);
        bytes.extend_from_slice(&number.to_le_bytes()[..width]);
    }

    /// Takes the number at a position out, which must be there, and moves the last one into the gap.
    pub fn swap_remove(&mut self, position: usize) {
        let width = self.parts().0;
        let bytes = self.0.unframed_mut();
        let last = bytes.len() - width;
        bytes.copy_within(last.., 1 + position * width);
        bytes.truncate(last);
        trim(bytes);
    }
}

#[inline]
fn find<const WIDTH: usize, T: Copy + Eq>(
    bytes: &[u8],
    wanted: T,
    read: impl Fn([u8; WIDTH]) -> T,
) -> Option<usize> {
    let numbers = bytes.as_chunks::<WIDTH>().0;
    let is_it = |number: &[u8; WIDTH]| read(*number) == wanted;
    let lacks_it = |run: &&[[u8; WIDTH]; AT_ONCE]| !run.iter().fold(false, |has, number| has | is_it(number));
    let passed = AT_ONCE * numbers.as_chunks::<AT_ONCE>().0.iter().take_while(lacks_it).count();
    numbers[passed..].iter().position(is_it).map(|position| passed + position)
}
