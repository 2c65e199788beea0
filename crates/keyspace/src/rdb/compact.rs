//! Small collections as Redis wrote them before it had listpacks (ziplists, zipmaps), and sets of integers.

use slotcast_base::codec::{read_u32, take};

use crate::rdb::listpack::{END, Element, MAX_ELEMENTS, signed, split};
use crate::rdb::unfit::Unfit;

/// The elements of a ziplist: each has the length of the one before it in front.
pub fn read_ziplist(bytes: &[u8]) -> Result<Vec<Element<'_>>, Unfit> {
    let mut from = bytes;
    if read_u32(&mut from)? as usize != bytes.len() {
        return Err(Unfit::DAMAGED);
    }
    split(&mut from, 6)?; // where the last one is, and how many there are as far as that fits
    let mut elements = Vec::new();
    while from != [END] {
        if elements.len() == MAX_ELEMENTS {
            return Err(Unfit::DAMAGED);
        }
        if let [254] = take(&mut from)? {
            split(&mut from, 4)?;
        }
        elements.push(read_ziplist_element(&mut from)?);
    }
    Ok(elements)
}

fn read_ziplist_element<'a>(from: &mut &'a [u8]) -> Result<Element<'a>, Unfit> {
    let [first] = take(from)?;
    Ok(match first {
        0..0x40 => Element::Text(split(from, first.into())?),
        0x40..0x80 => {
            let len = u16::from_be_bytes([first & 0x3f, take::<1>(from)?[0]]);
            Element::Text(split(from, len.into())?)
        }
        0x80 => {
            let len = u32::from_be_bytes(take(from)?);
            Element::Text(split(from, len as usize)?)
        }
        0xc0 => Element::Integer(signed(split(from, 2)?)),
        0xd0 => Element::Integer(signed(split(from, 4)?)),
        0xe0 => Element::Integer(signed(split(from, 8)?)),
        0xf0 => Element::Integer(signed(split(from, 3)?)),
        0xfe => Element::Integer(signed(split(from, 1)?)),
        0xf1..=0xfd => Element::Integer(i64::from(first & 0x0f) - 1),
        _ => return Err(Unfit::DAMAGED),
    })
}

/// The fields and values of a zipmap, one after the other.
pub fn read_zipmap(bytes: &[u8]) -> Result<Vec<Element<'_>>, Unfit> {
    let mut from = bytes;
    take::<1>(&mut from)?; // how many there are, as far as that fits
    let mut elements = Vec::new();
    while from != [END] {
        if elements.len() == MAX_ELEMENTS {
            return Err(Unfit::DAMAGED);
        }
        let is_value = elements.len() % 2 == 1;
        let len = match take(&mut from)? {
            [253] => read_u32(&mut from)? as usize,
            [len @ 0..253] => len.into(),
            _ => return Err(Unfit::DAMAGED),
        };
        let unused = if is_value { take::<1>(&mut from)?[0] } else { 0 };
        elements.push(Element::Text(split(&mut from, len)?));
        split(&mut from, unused.into())?;
    }
    Ok(elements)
}

/// The members of an intset.
pub fn read_intset(bytes: &[u8]) -> Result<Vec<Element<'_>>, Unfit> {
    let mut from = bytes;
    let (width, count) = (read_u32(&mut from)? as usize, read_u32(&mut from)? as usize);
    if ![2, 4, 8].contains(&width) || width.checked_mul(count) != Some(from.len()) {
        return Err(Unfit::DAMAGED);
    }
    Ok(from.chunks_exact(width).map(|number| Element::Integer(signed(number))).collect())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn texts(elements: Result<Vec<Element<'_>>, Unfit>) -> Vec<String> {
        elements.unwrap().iter().map(|element| String::from_utf8_lossy(&element.text()).into()).collect()
    }

    #[test]
    fn the_forms_of_old_files_are_read() {
        let ziplist = b"\x23\0\0\0\x1e\0\0\0\x04\0\0\xe0\xff\xff\xff\xff\xff\xff\xff\x7f\x0a\xd0\xff\xff\0\0\x06\xc0\xfc\x3f\x04\xc0\x3f\0\xff";
        assert_eq!(texts(read_ziplist(ziplist)), ["9223372036854775807", "65535", "16380", "63"]);
        let small = b"\x15\0\0\0\x0a\0\0\0\x04\0\0\x01a\x03\xf1\x02\xfd\x02\xfe\x80\xff";
        assert_eq!(texts(read_ziplist(small)), ["a", "0", "12", "-128"]);
        let zipmap = b"\x02\x06MKD1G6\x01\x002\x05YNNXK\x04\x02F7TI..\xff";
        assert_eq!(texts(read_zipmap(zipmap)), ["MKD1G6", "2", "YNNXK", "F7TI"]);
        assert_eq!(texts(read_intset(b"\x02\0\0\0\x02\0\0\0\xfe\xff\x07\0")), ["-2", "7"]);
    }

    proptest! {
        #[test]
        fn nonsense_is_refused(mut bytes: Vec<u8>, width in 0..9u8) {
            let _ = read_zipmap(&bytes);
            let len = bytes.len() as u32;
            if let Some(head) = bytes.first_chunk_mut() {
                *head = len.to_le_bytes();
            }
            let _ = read_ziplist(&bytes);
            if let Some(head) = bytes.first_chunk_mut() {
                *head = [width, 0, 0, 0];
            }
            let _ = read_intset(&bytes);
        }
    }
}
