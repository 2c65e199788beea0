//! Undoing LZF, with which Redis packs longer strings: runs of plain bytes, and references to what was there before.

use crate::rdb::unfit::Unfit;

/// How far back a reference can point.
pub const WINDOW: usize = 8 << 10;
/// The most packed bytes of one run or reference.
pub const MAX_TOKEN: usize = 33;

/// The `len` bytes that were packed into these. Grows only by what they give.
pub fn unpack(packed: &[u8], len: usize) -> Result<Vec<u8>, Unfit> {
    let mut out = Vec::new();
    unpack_into(packed, len, &mut out).map(|()| out)
}

/// The same in place of what `out` holds.
pub fn unpack_into(packed: &[u8], len: usize, out: &mut Vec<u8>) -> Result<(), Unfit> {
    out.clear();
    unpack_more(packed, 0, len, out)?;
    if out.len() == len { Ok(()) } else { Err(Unfit::DAMAGED) }
}

/// Appends to `out`, which may grow to `len`, until at most `spared` packed bytes are left. Returns those.
pub fn unpack_more<'p>(
    mut packed: &'p [u8],
    spared: usize,
    len: usize,
    out: &mut Vec<u8>,
) -> Result<&'p [u8], Unfit> {
    while packed.len() > spared
        && let [control, rest @ ..] = packed
    {
        let control = *control as usize;
        if control < 32 {
            let (run, rest) = rest.split_at_checked(control + 1).ok_or(Unfit::DAMAGED)?;
            out.extend_from_slice(run);
            packed = rest;
        } else {
            let (more, rest) = match (control >> 5, rest) {
                (7, [more, rest @ ..]) => (*more as usize, rest),
                (_, rest) => (0, rest),
            };
            let [near, rest @ ..] = rest else { return Err(Unfit::DAMAGED) };
            let back = ((control & 31) << 8 | *near as usize) + 1;
            let start = out.len().checked_sub(back).ok_or(Unfit::DAMAGED)?;
            let count = (control >> 5) + more + 2;
            // What is copied may only come into being by the copying.
            match back {
                1 => out.resize(out.len() + count, out[start]),
                _ => (start..start + count).for_each(|at| out.push(out[at])),
            }
            packed = rest;
        }
        if out.len() > len {
            return Err(Unfit::DAMAGED);
        }
    }
    Ok(packed)
}

/// So many zero bytes, packed.
pub fn packed_zeros(len: usize) -> Vec<u8> {
    /// The most that one reference repeats.
    const RUN: usize = 264;
    // A reference needs a byte in front of it.
    let runs = len.saturating_sub(1) / RUN;
    [[0, 0].repeat(len - runs * RUN), [0xe0, 0xff, 0].repeat(runs)].concat()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn runs_and_references_give_the_string() {
        // As redis-server packs 30 times "a".
        assert_eq!(unpack(b"\x01aa\xe0\x11\x00\x01aa", 30), Ok(vec![b'a'; 30]));
        assert_eq!(unpack(b"\x02abc\x20\x02", 6), Ok(b"abcabc".to_vec()));
        assert_eq!(unpack(b"\x02abc\x20\x02", 5), Err(Unfit::DAMAGED));
        assert_eq!(unpack(b"\x02abc\x20\x03", 6), Err(Unfit::DAMAGED), "in front of the beginning");
    }

    proptest! {
        #[test]
        fn zeros_are_packed(len in 0..1000usize) {
            prop_assert_eq!(unpack(&packed_zeros(len), len), Ok(vec![0; len]));
        }

        #[test]
        fn nonsense_is_refused(packed: Vec<u8>, len in 0..4000usize) {
            prop_assert!(unpack(&packed, len).is_ok_and(|out| out.len() == len) || unpack(&packed, len).is_err());
        }
    }
}
