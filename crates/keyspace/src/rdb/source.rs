//! The smallest pieces, lengths and strings: read in all the forms they have, written in the plain ones.

use std::io::Read;

use slotcast_base::version::NEWEST;
use slotcast_wire::number::{parse_i64, write_i64};

use crate::rdb::lzf::{MAX_TOKEN, WINDOW, packed_zeros, unpack, unpack_into, unpack_more};
use crate::rdb::unfit::Unfit;
use crate::types::value::{Typed, Value};

/// What an auxiliary field begins with; its name and its value follow as strings.
pub const REMARK: u8 = 250;
/// The longest string that a keyspace holds. A longer one is refused.
const MAX_STRING: u64 = u32::MAX as u64 - 1;
/// Room that is taken for a string before its bytes have come.
const ADVANCE: usize = 64 << 10;
/// Memory at which the elements so far are handed over, where a value is read in parts.
const PART_BYTES: usize = 4 << 20;

/// Takes a part of a value: some of its elements, as a value of the same type.
pub type TakePart<'a> = &'a mut dyn FnMut(Value) -> Result<(), Unfit>;

/// Where pieces are read from.
pub struct Source<'a> {
    from: &'a mut dyn Read,
    /// Bytes that packed strings may still become, all together.
    room: u64,
    /// Takes all parts of a large value but the last. `None`: values are read whole.
    take_part: Option<TakePart<'a>>,
    /// The [version](slotcast_base::version) whose reading of the bytes counts.
    pub rules: u16,
}

impl<'a> Source<'a> {
    /// With so much room for what is packed.
    pub fn new(from: &'a mut dyn Read, room: u64) -> Self {
        Self { from, room, take_part: None, rules: NEWEST }
    }

    /// One that hands over all parts of a large value but the last, which is returned as the value.
    pub fn in_parts(from: &'a mut dyn Read, take_part: TakePart<'a>) -> Self {
        Self { from, room: u64::MAX, take_part: Some(take_part), rules: NEWEST }
    }

    /// Hands the elements so far over, if they make a part.
    pub fn hand_over(&mut self, value: &mut impl Typed) -> Result<(), Unfit> {
        match &mut self.take_part {
            Some(take) if value.memory() > PART_BYTES => take(std::mem::take(value).into_value()),
            _ => Ok(()),
        }
    }

    /// Takes some of that room.
    pub fn unfold(&mut self, bytes: u64) -> Result<(), Unfit> {
        self.room = self.room.checked_sub(bytes).ok_or(Unfit::new("it is packed too densely"))?;
        Ok(())
    }
}

/// The next `N` bytes.
pub fn read_array<const N: usize>(from: &mut Source<'_>) -> Result<[u8; N], Unfit> {
    let mut bytes = [0; N];
    from.from.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// The next `len` bytes.
pub fn read_bytes(from: &mut Source<'_>, len: u64) -> Result<Vec<u8>, Unfit> {
    if len > MAX_STRING {
        return Err(Unfit::new("a string in it is longer than 4 GB"));
    }
    let (mut bytes, len) = (Vec::new(), len as usize);
    while bytes.len() < len {
        let there = bytes.len();
        bytes.resize(len.min(there + there.max(ADVANCE)), 0);
        from.from.read_exact(&mut bytes[there..])?;
    }
    Ok(bytes)
}

/// What stands where a length or a string begins.
enum Begin {
    Length(u64),
    /// A string in another form.
    Form(u8),
}

fn read_begin(from: &mut Source<'_>) -> Result<Begin, Unfit> {
    let [first] = read_array(from)?;
    let low = first & 0x3f;
    Ok(match first >> 6 {
        0 => Begin::Length(low.into()),
        1 => Begin::Length(u16::from_be_bytes([low, read_array::<1>(from)?[0]]).into()),
        2 if low == 0 => Begin::Length(u32::from_be_bytes(read_array(from)?).into()),
        2 if low == 1 => Begin::Length(u64::from_be_bytes(read_array(from)?)),
        2 => return Err(Unfit::DAMAGED),
        _ => Begin::Form(low),
    })
}

/// A length, or another number that is not negative.
pub fn read_length(from: &mut Source<'_>) -> Result<u64, Unfit> {
    match read_begin(from)? {
        Begin::Length(length) => Ok(length),
        Begin::Form(_) => Err(Unfit::DAMAGED),
    }
}

/// A string.
pub fn read_string(from: &mut Source<'_>) -> Result<Vec<u8>, Unfit> {
    read_behind(read_begin(from)?, from)
}

/// A string, unless it announces more than `most` bytes. Nothing can be read after that.
pub fn read_string_within(from: &mut Source<'_>, most: u64) -> Result<Option<Vec<u8>>, Unfit> {
    match read_begin(from)? {
        Begin::Length(length) if length > most => Ok(None),
        Begin::Form(3) => {
            let (packed, len) = (read_length(from)?, read_length(from)?);
            (len <= most).then(|| read_packed(from, packed, len)).transpose()
        }
        begin => read_behind(begin, from).map(Some),
    }
}

/// A string that is a key's value, and so may be read in parts.
pub fn read_string_value(from: &mut Source<'_>) -> Result<Vec<u8>, Unfit> {
    let mut left = match read_begin(from)? {
        Begin::Length(length @ ..=MAX_STRING) if from.take_part.is_some() => length,
        Begin::Form(3) if from.take_part.is_some() => return unpack_in_parts(from),
        begin => return read_behind(begin, from),
    };
    while left > PART_BYTES as u64 {
        let part = Value::Bytes(read_bytes(from, PART_BYTES as u64)?);
        from.take_part.as_mut().map_or(Ok(()), |take| take(part))?;
        left -= PART_BYTES as u64;
    }
    read_bytes(from, left)
}

/// Hands over the same parts as for a plain string, and holds neither form of it whole.
fn unpack_in_parts(from: &mut Source<'_>) -> Result<Vec<u8>, Unfit> {
    let (mut unread, len @ ..=MAX_STRING) = (read_length(from)?, read_length(from)?) else {
        return Err(Unfit::DAMAGED);
    };
    let (mut packed, mut out, mut left) = (Vec::new(), Vec::new(), len as usize);
    while unread > 0 {
        let (there, more) = (packed.len(), unread.min(ADVANCE as u64));
        packed.resize(there + more as usize, 0);
        from.from.read_exact(&mut packed[there..])?;
        unread -= more;
        // Before the end, the last token may be cut off, and later ones refer to the window.
        let (spared, window) = if unread > 0 { (MAX_TOKEN, WINDOW) } else { (0, 0) };
        packed = unpack_more(&packed, spared, left, &mut out)?.to_vec();
        while out.len() > PART_BYTES + window {
            let rest = out.split_off(PART_BYTES);
            let part = Value::Bytes(std::mem::replace(&mut out, rest));
            from.take_part.as_mut().map_or(Ok(()), |take| take(part))?;
            left -= PART_BYTES;
        }
    }
    if out.len() == left { Ok(out) } else { Err(Unfit::DAMAGED) }
}

fn read_behind(begin: Begin, from: &mut Source<'_>) -> Result<Vec<u8>, Unfit> {
    let number = match begin {
        Begin::Length(length) => return read_bytes(from, length),
        Begin::Form(0) => i8::from_le_bytes(read_array(from)?).into(),
        Begin::Form(1) => i16::from_le_bytes(read_array(from)?).into(),
        Begin::Form(2) => i32::from_le_bytes(read_array(from)?).into(),
        Begin::Form(3) => {
            let (packed, len) = (read_length(from)?, read_length(from)?);
            return read_packed(from, packed, len);
        }
        Begin::Form(_) => return Err(Unfit::DAMAGED),
    };
    let mut text = Vec::new();
    write_i64(&mut text, number);
    Ok(text)
}

fn read_packed(from: &mut Source<'_>, packed: u64, len: u64) -> Result<Vec<u8>, Unfit> {
    from.unfold(len)?;
    let packed = read_bytes(from, packed)?;
    if len <= MAX_STRING { unpack(&packed, len as usize) } else { Err(Unfit::DAMAGED) }
}

/// A length below 16,384 at the start of `bytes`.
fn short_length(bytes: &mut &[u8]) -> Option<usize> {
    match *bytes.split_off_first()? {
        first @ 0..0x40 => Some(first.into()),
        first @ 0x40..0x80 => Some(u16::from_be_bytes([first & 0x3f, *bytes.split_off_first()?]).into()),
        _ => None,
    }
}

/// A string of less than 16 KB that is whole in `bytes`; one that has to be decoded is put into `spare`. `None`: see [`read_string`].
pub fn short_string<'a, 'b: 'a>(bytes: &mut &'b [u8], spare: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    let number;
    (number, *bytes) = match **bytes {
        [0xc0, a, ref rest @ ..] => (i8::from_le_bytes([a]).into(), rest),
        [0xc1, a, b, ref rest @ ..] => (i16::from_le_bytes([a, b]).into(), rest),
        [0xc2, a, b, c, d, ref rest @ ..] => (i32::from_le_bytes([a, b, c, d]).into(), rest),
        [0xc3, ref rest @ ..] => {
            *bytes = rest;
            let (packed, len) = (short_length(bytes)?, short_length(bytes)?);
            unpack_into(bytes.split_off(..packed)?, len, spare).ok()?;
            return Some(spare);
        }
        _ => return short_length(bytes).and_then(|len| bytes.split_off(..len)),
    };
    spare.clear();
    write_i64(spare, number);
    Some(spare)
}

/// Appends a length, or another number.
pub fn put_length(out: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => out.push(length as u8),
        0x40..0x4000 => out.extend_from_slice(&(length as u16 | 0x4000).to_be_bytes()),
        _ => match u32::try_from(length) {
            Ok(length) => {
                out.push(0x80);
                out.extend_from_slice(&length.to_be_bytes());
            }
            Err(_) => {
                out.push(0x81);
                out.extend_from_slice(&length.to_be_bytes());
            }
        },
    }
}

/// Digits of the longest number that has a form of its own, with its sign.
const MAX_DIGITS: usize = 11;

/// Appends a string; a number takes less.
pub fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    let number = if text.len() <= MAX_DIGITS { parse_i64(text) } else { None };
    match number.and_then(|number| i32::try_from(number).ok()) {
        Some(number @ -0x80..0x80) => out.extend_from_slice(&[0xc0, number as u8]),
        Some(number @ -0x8000..0x8000) => {
            out.push(0xc1);
            out.extend_from_slice(&(number as i16).to_le_bytes());
        }
        Some(number) => {
            out.push(0xc2);
            out.extend_from_slice(&number.to_le_bytes());
        }
        None => {
            put_length(out, text.len() as u64);
            out.extend_from_slice(text);
        }
    }
}

/// Appends a string of so many zero bytes, packed.
pub fn put_zeros(out: &mut Vec<u8>, len: usize) {
    let packed = packed_zeros(len);
    out.push(0xc3);
    put_length(out, packed.len() as u64);
    put_length(out, len as u64);
    out.extend(packed);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(mut bytes: &[u8]) -> Result<String, Unfit> {
        read_string(&mut Source::new(&mut bytes, 10)).map(|text| String::from_utf8(text).unwrap())
    }

    #[test]
    fn strings_have_many_forms() {
        assert_eq!(string(b"\x03abc"), Ok("abc".into()));
        assert_eq!(string(b"\x40\x03abc"), Ok("abc".into()));
        assert_eq!(string(b"\x80\0\0\0\x03abc"), Ok("abc".into()));
        assert_eq!(string(b"\x81\0\0\0\0\0\0\0\x03abc"), Ok("abc".into()));
        assert_eq!(string(b"\xc0\xff"), Ok("-1".into()));
        assert_eq!(string(b"\xc1\x39\x30"), Ok("12345".into()));
        assert_eq!(string(b"\xc2\0\0\0\x80"), Ok("-2147483648".into()));
        assert_eq!(string(b"\xc3\x06\x06\x02abc\x20\x02"), Ok("abcabc".into()));
    }

    #[test]
    fn short_strings_are_read_alike_or_not_at_all() {
        let spare = &mut b"earlier".to_vec();
        for form in [
            &b"\x03abc"[..],
            b"\x40\x03abc",
            b"\xc0\xff",
            b"\xc1\x39\x30",
            b"\xc2\0\0\0\x80",
            b"\xc3\x06\x06\x02abc\x20\x02",
        ] {
            let mut rest = form;
            assert_eq!(short_string(&mut rest, spare), Some(string(form).unwrap().as_bytes()));
            assert!(
                rest.is_empty()
                    && (0..form.len()).all(|cut| short_string(&mut &form[..cut], spare).is_none())
            );
        }
    }

    #[test]
    fn a_long_packed_string_is_read_in_parts() {
        // Runs of 32 bytes, and then also references of 264 bytes to the far end of the window.
        let run = |n: usize| [&[31], format!("{n:032}").as_bytes()].concat();
        let mixed = (0..30_000).flat_map(|n| [run(n), vec![0xff; 3]].concat());
        let (packed, len) = (Vec::from_iter((0..256).flat_map(run).chain(mixed)), WINDOW + 30_000 * 296);
        let parts = |len: usize| {
            let (mut bytes, mut parts) = (vec![0xc3], Vec::new());
            [packed.len(), len].into_iter().for_each(|length| put_length(&mut bytes, length as u64));
            bytes.extend(&packed);
            let take = &mut |part| {
                let Value::Bytes(part) = part else { return Err(Unfit::DAMAGED) };
                parts.push(part);
                Ok(())
            };
            let last = read_string_value(&mut Source::in_parts(&mut &bytes[..], take));
            last.map(|last| [parts, vec![last]].concat())
        };
        assert!(parts(len).unwrap().iter().eq(unpack(&packed, len).unwrap().chunks(PART_BYTES)));
        assert!(parts(len - 1).is_err() && parts(len + 1).is_err());
    }

    #[test]
    fn no_length_is_believed() {
        let early = Err(Unfit::new("it ends too early"));
        assert_eq!(string(b"\x05abc"), early);
        assert_eq!(string(b"\x80\x1f\xff\xff\xffabc"), early, "512 MB are said to follow");
        assert!(string(b"\x81\xff\xff\xff\xff\xff\xff\xff\xffabc").is_err());
        let long = b"\xc3\x06\x0b\x02abc\x20\x02";
        assert_eq!(string(long), Err(Unfit::new("it is packed too densely")), "there is room for ten bytes");
        assert!(string(b"\x82abc").is_err() && string(b"\xc4abc").is_err());
        assert!(string(b"\xc3\x06\x81\0\0\0\xff\0\0\0\0\x02abc\x20\x02").is_err());
    }
}
