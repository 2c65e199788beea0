//! Numbers and byte strings in what nodes write for each other: little-endian, every length a u32 in front. Where they lie
//! in memory by the million, numbers and lengths take as few bytes as they need (*short*).
//!
//! Reading is bounded by the bytes at hand and refuses what doesn't fit; it never panics and allocates nothing. What
//! the numbers mean is the business of whoever writes them.

/// The bytes are not what they should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Appends a number.
pub fn put_u32(out: &mut Vec<u8>, n: u32) {
    out.extend_from_slice(&n.to_le_bytes());
}

/// Appends a byte string (shorter than 4 GiB).
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_u32(out, bytes.len() as u32);
    out.extend_from_slice(bytes);
}

/// Takes the next `N` bytes.
pub fn take<const N: usize>(from: &mut &[u8]) -> Result<[u8; N], Malformed> {
    let (head, rest) = from.split_first_chunk().ok_or(Malformed)?;
    *from = rest;
    Ok(*head)
}

/// Takes a number.
pub fn read_u32(from: &mut &[u8]) -> Result<u32, Malformed> {
    take(from).map(u32::from_le_bytes)
}

/// Takes a byte string.
pub fn read_bytes<'a>(from: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = read_u32(from)? as usize;
    let (head, rest) = from.split_at_checked(len).ok_or(Malformed)?;
    *from = rest;
    Ok(head)
}

/// Appends a number, seven bits a byte, the lowest first.
pub fn put_short(out: &mut Vec<u8>, mut n: u64) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

/// Takes such a number.
pub fn read_short(from: &mut &[u8]) -> Result<u64, Malformed> {
    let mut n = 0;
    for shift in (0..64).step_by(7) {
        let [byte] = take(from)?;
        n |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(n);
        }
    }
    Err(Malformed)
}

/// Bytes that such a number takes.
pub fn short_len(n: u64) -> usize {
    (64 - (n | 1).leading_zeros() as usize).div_ceil(7)
}

/// Appends a byte string behind its short length.
pub fn put_short_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_short(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Takes such a byte string.
pub fn read_short_bytes<'a>(from: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let len = usize::try_from(read_short(from)?).map_err(|_| Malformed)?;
    let (head, rest) = from.split_at_checked(len).ok_or(Malformed)?;
    *from = rest;
    Ok(head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_put_is_read_and_a_cut_is_noticed() {
        let mut bytes = Vec::new();
        put_u32(&mut bytes, 7);
        put_bytes(&mut bytes, b"abc");
        let mut from = &bytes[..];
        assert_eq!(read_u32(&mut from), Ok(7));
        assert_eq!(read_bytes(&mut from), Ok(&b"abc"[..]));
        assert_eq!(take::<1>(&mut from), Err(Malformed));
        let mut cut = &bytes[..bytes.len() - 1];
        assert_eq!(read_u32(&mut cut), Ok(7));
        assert_eq!(read_bytes(&mut cut), Err(Malformed));
    }

    #[test]
    fn short_numbers_take_what_they_need() {
        for n in [0, 1, 127, 128, 16_383, 16_384, u64::from(u32::MAX), u64::MAX] {
            let mut bytes = Vec::new();
            put_short(&mut bytes, n);
            assert_eq!((read_short(&mut &bytes[..]), bytes.len()), (Ok(n), short_len(n)), "{n}");
            assert_eq!(read_short(&mut &bytes[..bytes.len() - 1]), Err(Malformed));
        }
        assert_eq!(read_short(&mut &[0xff; 11][..]), Err(Malformed), "it never ends");
        assert_eq!(read_short_bytes(&mut &[5, b'a'][..]), Err(Malformed));
    }
}
