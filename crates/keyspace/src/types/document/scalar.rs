//! Numbers in few bytes, and what strings take as text.

/// The divisors of a short decimal, by its three lowest bits.
const SCALES: [f64; 8] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7];
/// The digits of a short decimal are below this, so that they fit seven bytes with their sign and scale.
const MAX_DIGITS: f64 = 1e15;

/// An integer in as few bytes as it needs, with its sign in the lowest bit.
pub(super) fn pack_int(number: i64, room: &mut [u8; 8]) -> &[u8] {
    let folded = ((number << 1) ^ (number >> 63)) as u64;
    *room = folded.to_le_bytes();
    &room[..8 - folded.leading_zeros() as usize / 8]
}

/// Up to eight bytes, the lowest first.
#[inline]
pub(super) fn unpack_uint(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

#[inline]
pub(super) fn unpack_int(bytes: &[u8]) -> i64 {
    let folded = unpack_uint(bytes);
    (folded >> 1) as i64 ^ -((folded & 1) as i64)
}

/// A double as a short decimal, if that gives the same bits back: `1.5` would otherwise take twice its text.
pub(super) fn pack_float(number: f64, room: &mut [u8; 8]) -> &[u8] {
    for (places, scale) in (0..).zip(SCALES).take_while(|(_, scale)| number.abs() * scale < MAX_DIGITS) {
        let digits = (number * scale + 0.5f64.copysign(number)) as i64;
        if (digits as f64 / scale).to_bits() == number.to_bits() {
            return pack_int(digits << 3 | places, room);
        }
    }
    *room = number.to_le_bytes();
    room
}

pub(super) fn unpack_float(bytes: &[u8]) -> f64 {
    if let Ok(bits) = bytes.try_into() {
        return f64::from_le_bytes(bits);
    }
    let decimal = unpack_int(bytes);
    (decimal >> 3) as f64 / SCALES[(decimal & 7) as usize]
}

/// Whether a string prints as it is. It has no early exit, so that it compiles to vector instructions.
#[inline]
pub(super) fn is_plain(string: &[u8]) -> bool {
    !string.iter().fold(false, |found, byte| found | (*byte < b' ') | (*byte == b'"') | (*byte == b'\\'))
}

/// The letter behind the backslash, if the byte needs one.
pub(super) fn escape(byte: u8) -> Option<u8> {
    match byte {
        b'"' | b'\\' => Some(byte),
        0x08 => Some(b'b'),
        0x0c => Some(b'f'),
        b'\n' => Some(b'n'),
        b'\r' => Some(b'r'),
        b'\t' => Some(b't'),
        _ => (byte < b' ').then_some(b'u'),
    }
}

/// Bytes of a string as JSON text, quoted and escaped.
pub fn string_size(string: &[u8]) -> usize {
    if is_plain(string) {
        return string.len() + 2;
    }
    let escapes = string.iter().filter_map(|byte| escape(*byte));
    string.len() + 2 + escapes.map(|letter| if letter == b'u' { 5 } else { 1 }).sum::<usize>()
}
