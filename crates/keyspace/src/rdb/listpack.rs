//! Listpacks: the elements of a small collection, or of a part of a stream, in one string. Each is a text or an integer,
//! with its length behind it for walking backwards.

use std::borrow::Cow;

use slotcast_base::codec::{read_u32, take};
use slotcast_wire::number::{parse_i64, write_i64};

use crate::rdb::unfit::Unfit;

/// One element of a string that holds many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element<'a> {
    /// Bytes.
    Text(&'a [u8]),
    /// A number, which stands for its decimal digits.
    Integer(i64),
}

impl<'a> Element<'a> {
    /// Its bytes.
    pub fn text(self) -> Cow<'a, [u8]> {
        match self {
            Element::Text(text) => text.into(),
            Element::Integer(number) => {
                let mut text = Vec::new();
                write_i64(&mut text, number);
                text.into()
            }
        }
    }

    /// The number it is.
    pub fn integer(self) -> Option<i64> {
        match self {
            Element::Text(text) => parse_i64(text),
            Element::Integer(number) => Some(number),
        }
    }
}

/// Takes `len` bytes.
pub fn split<'a>(from: &mut &'a [u8], len: usize) -> Result<&'a [u8], Unfit> {
    let (bytes, rest) = from.split_at_checked(len).ok_or(Unfit::DAMAGED)?;
    *from = rest;
    Ok(bytes)
}

/// An integer of so many bytes, the lowest first.
pub fn signed(bytes: &[u8]) -> i64 {
    let negative = bytes.last().is_some_and(|byte| *byte >= 0x80);
    let mut wide = [if negative { 0xff } else { 0 }; 8];
    wide[..bytes.len()].copy_from_slice(bytes);
    i64::from_le_bytes(wide)
}

/// Elements that a listpack or a ziplist may have: more are refused, as each takes many times its bytes.
pub const MAX_ELEMENTS: usize = 1 << 24;
/// What ends a listpack, as it ends a ziplist.
pub const END: u8 = 0xff;

/// The elements of a listpack.
pub fn read_listpack(bytes: &[u8]) -> Result<Vec<Element<'_>>, Unfit> {
    let mut from = bytes;
    if read_u32(&mut from)? as usize != bytes.len() {
        return Err(Unfit::DAMAGED);
    }
    split(&mut from, 2)?; // how many there are, as far as that fits
    let mut elements = Vec::new();
    while from != [END] {
        if elements.len() == MAX_ELEMENTS {
            return Err(Unfit::DAMAGED);
        }
        let before = from.len();
        elements.push(read_element(&mut from)?);
        let behind = back_length_size(before - from.len());
        split(&mut from, behind)?;
    }
    Ok(elements)
}

fn read_element<'a>(from: &mut &'a [u8]) -> Result<Element<'a>, Unfit> {
    let [first] = take(from)?;
    let low = usize::from(first & 0x0f);
    Ok(match first {
        0..0x80 => Element::Integer(first.into()),
        0x80..0xc0 => Element::Text(split(from, (first & 0x3f).into())?),
        0xc0..0xe0 => {
            let number = i64::from(first & 0x1f) << 8 | i64::from(take::<1>(from)?[0]);
            Element::Integer(if number >= 1 << 12 { number - (1 << 13) } else { number })
        }
        0xe0..0xf0 => {
            let len = low << 8 | usize::from(take::<1>(from)?[0]);
            Element::Text(split(from, len)?)
        }
        0xf0 => {
            let len = read_u32(from)? as usize;
            Element::Text(split(from, len)?)
        }
        0xf1..=0xf3 => Element::Integer(signed(split(from, low + 1)?)),
        0xf4 => Element::Integer(signed(split(from, 8)?)),
        _ => return Err(Unfit::DAMAGED),
    })
}

/// Bytes that an element's length takes behind it.
fn back_length_size(len: usize) -> usize {
    match len {
        0..=127 => 1,
        128..16383 => 2,
        16383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    }
}

/// Puts a listpack together.
pub struct Listpack {
    bytes: Vec<u8>,
    count: usize,
}

/// Bytes in front of the elements.
const HEAD: usize = 6;

impl Default for Listpack {
    fn default() -> Self {
        Self { bytes: vec![0; HEAD], count: 0 }
    }
}

impl Listpack {
    /// Appends a number.
    pub fn push_integer(&mut self, number: i64) {
        match (u8::try_from(number), i32::try_from(number)) {
            (Ok(small @ 0..0x80), _) => self.push(&[small], b""),
            (_, Ok(number)) => self.push(&[0xf3], &number.to_le_bytes()),
            _ => self.push(&[0xf4], &number.to_le_bytes()),
        }
    }

    /// Appends bytes.
    pub fn push_text(&mut self, text: &[u8]) {
        match text.len() {
            len @ 0..0x40 => self.push(&[0x80 | len as u8], text),
            len @ 0x40..0x1000 => self.push(&[0xe0 | (len >> 8) as u8, len as u8], text),
            len => {
                let [a, b, c, d] = (len as u32).to_le_bytes();
                self.push(&[0xf0, a, b, c, d], text);
            }
        }
    }

    fn push(&mut self, head: &[u8], rest: &[u8]) {
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(rest);
        self.count += 1;
        let len = head.len() + rest.len();
        // Seven bits a byte, the highest first; all but the first are marked.
        let size = back_length_size(len);
        for byte in (0..size).rev() {
            let mark = if byte == size - 1 { 0 } else { 0x80 };
            self.bytes.push((len >> (7 * byte)) as u8 & 0x7f | mark);
        }
    }

    /// The whole of it.
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes.push(END);
        let size = self.bytes.len() as u32;
        self.bytes[..4].copy_from_slice(&size.to_le_bytes());
        self.bytes[4..HEAD].copy_from_slice(&(self.count.min(u16::MAX.into()) as u16).to_le_bytes());
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn what_redis_writes_is_read() {
        let bytes = b"\x1d\0\0\0\x06\0\x81f\x02\xc3\xe8\x02\xdf\xff\x02\xf1\x00\x80\x03\xf2\xff\xff\xff\x04\x7f\x01\xff";
        let elements = [
            Element::Text(b"f"),
            Element::Integer(1000),
            Element::Integer(-1),
            Element::Integer(-32768),
            Element::Integer(-1),
            Element::Integer(127),
        ];
        let mut whole = bytes.to_vec();
        whole[0] = whole.len() as u8;
        assert_eq!(read_listpack(&whole), Ok(elements.to_vec()));
        assert!(read_listpack(&whole[..whole.len() - 1]).is_err());
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(elements in proptest::collection::vec((any::<bool>(), any::<i64>(), 0..20_000usize, 0..64u32), 0..20)) {
            let mut listpack = Listpack::default();
            let texts: Vec<Vec<u8>> = elements.iter().map(|(_, _, len, _)| vec![b'x'; *len]).collect();
            let mut expected = Vec::new();
            for ((is_text, number, _, shift), text) in elements.iter().zip(&texts) {
                if *is_text {
                    listpack.push_text(text);
                    expected.push(Element::Text(text));
                } else {
                    listpack.push_integer(number >> shift);
                    expected.push(Element::Integer(number >> shift));
                }
            }
            let bytes = listpack.finish();
            prop_assert_eq!(read_listpack(&bytes), Ok(expected));
        }

        #[test]
        fn nonsense_is_refused(mut bytes: Vec<u8>) {
            let len = bytes.len() as u32;
            if let Some(head) = bytes.first_chunk_mut() {
                *head = len.to_le_bytes();
            }
            let _ = read_listpack(&bytes);
        }
    }
}
