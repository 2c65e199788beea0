//! Lists, numbers and flags in forwarded messages.

use slotcast_base::codec::{Malformed, put_short, read_short, take};

/// Appends how many things there are, and each.
pub fn put_list<T>(out: &mut Vec<u8>, things: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    put_short(out, things.len() as u64);
    things.iter().for_each(|thing| put(out, thing));
}

/// Takes them. Each takes a byte at least, so a wrong count reserves nothing.
pub fn read_list<'a, T>(
    from: &mut &'a [u8],
    read: impl Fn(&mut &'a [u8]) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    (0..read_short(from)?).map(|_| read(from)).collect()
}

/// Takes a number that has to fit.
pub fn read_number<N: TryFrom<u64>>(from: &mut &[u8]) -> Result<N, Malformed> {
    N::try_from(read_short(from)?).map_err(|_| Malformed)
}

/// Takes yes or no.
pub fn read_flag(from: &mut &[u8]) -> Result<bool, Malformed> {
    take(from).map(|[byte]| byte != 0)
}
