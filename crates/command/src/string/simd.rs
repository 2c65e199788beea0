//! The inner loops of bitmaps and HyperLogLog, in vector instructions.
//!
//! `dispatch!` compiles a loop once for each instruction set, and `level` picks one at run time. All give the same bytes, so
//! replicas on different processors agree. Only inlined code gets the wider instructions: hence `for` loops, and no closures.

use fearless_simd::prelude::*;
use fearless_simd::{Level, dispatch, u8x16, u8x32, u8x64, u16x32, u32x8};

/// Counts of a byte's bits that can be added up in a byte.
const SUMMANDS: usize = u8::MAX as usize / 8;

/// How many bits are set.
pub fn count_ones(level: Level, bytes: &[u8]) -> u64 {
    let (blocks, rest) = bytes.as_chunks::<64>();
    let in_blocks = dispatch!(level, simd => {
        let mut total = 0;
        for group in blocks.chunks(SUMMANDS) {
            let mut counts = u8x64::splat(simd, 0);
            for block in group {
                counts += u8x64::from_slice(simd, block).count_ones();
            }
            let pairs: u16x32<_> = counts.bitcast();
            total += u64::from(((pairs & 0xff) + (pairs >> 8)).reduce_sum());
        }
        total
    });
    in_blocks + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// How many bytes at the start equal `byte`.
pub fn run_length(level: Level, bytes: &[u8], byte: u8) -> usize {
    let mut length = 0;
    dispatch!(level, simd => {
        for block in bytes.as_chunks::<64>().0 {
            let equal = u8x64::from_slice(simd, block).simd_eq(byte);
            if !equal.all_true() {
                length += equal.to_bitmask().trailing_ones() as usize;
                break;
            }
            length += block.len();
        }
    });
    length + bytes[length..].iter().take_while(|other| **other == byte).count()
}

/// Converts words between the stored byte order and the processor's.
#[inline(always)]
fn little_endian<S: Simd>(mut words: u32x8<S>) -> u32x8<S> {
    if cfg!(target_endian = "big") {
        words.as_mut_slice().iter_mut().for_each(|word| *word = word.swap_bytes());
    }
    words
}

/// Raises registers of a byte each to those of six bits each in `packed`, 32 at a time.
pub fn raise_to_packed(level: Level, registers: &mut [[u8; 32]], packed: &[[u8; 24]]) {
    /// Three bytes to a word, out of the first 16 bytes and the last 16.
    #[rustfmt::skip] // by halves
    const SPREAD: [u8; 32] = [
        0, 1, 2, 0, 3, 4, 5, 0, 6, 7, 8, 0, 9, 10, 11, 0,
        4, 5, 6, 0, 7, 8, 9, 0, 10, 11, 12, 0, 13, 14, 15, 0,
    ];
    dispatch!(level, simd => {
        for (registers, packed) in registers.iter_mut().zip(packed) {
            let halves = u8x16::from_slice(simd, &packed[..16]).combine(u8x16::from_slice(simd, &packed[8..]));
            let words = little_endian(halves.swizzle_dyn_within_blocks(SPREAD).bitcast());
            let pairs = words & 0xfff | words << 4 & 0x0fff_0000;
            let others: u8x32<_> = little_endian(pairs & 0x003f_003f | pairs << 2 & 0x3f00_3f00).bitcast();
            u8x32::from_slice(simd, registers).max(others).store_slice(registers);
        }
    });
}

/// Writes registers of a byte each as six bits each, 32 at a time.
pub fn pack(level: Level, registers: &[[u8; 32]], packed: &mut [[u8; 24]]) {
    /// The three low bytes of each word.
    #[rustfmt::skip] // by halves
    const GATHER: [u8; 32] = [
        0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14, 16, 17, 18, 20,
        21, 22, 24, 25, 26, 28, 29, 30, 0, 0, 0, 0, 0, 0, 0, 0,
    ];
    dispatch!(level, simd => {
        for (registers, packed) in registers.iter().zip(packed) {
            let words = little_endian(u8x32::from_slice(simd, registers).bitcast());
            let pairs = words & 0x003f_003f | words >> 2 & 0x0fc0_0fc0;
            let bytes: u8x32<_> = little_endian(pairs & 0xfff | pairs >> 4 & 0x00ff_f000).bitcast();
            packed.copy_from_slice(&bytes.swizzle_dyn(GATHER).as_slice()[..24]);
        }
    });
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Every instruction set that this processor has.
    fn levels() -> impl Iterator<Item = Level> {
        let levels = [Level::new(), Level::baseline()].into_iter();
        #[cfg(target_arch = "x86_64")]
        let levels = levels
            .chain(Level::new().as_sse4_2().map(Level::Sse4_2))
            .chain(Level::new().as_avx2().map(Level::Avx2));
        levels
    }

    fn unpacked(packed: &[[u8; 24]]) -> Vec<u8> {
        let bits: Vec<u8> =
            packed.iter().flatten().flat_map(|byte| (0..8).map(move |nth| byte >> nth & 1)).collect();
        bits.chunks(6).map(|six| six.iter().rev().fold(0, |register, bit| register << 1 | bit)).collect()
    }

    proptest! {
        #[test]
        fn counts_and_skips_like_one_byte_at_a_time(
            byte in prop_oneof![Just(0), Just(u8::MAX), any::<u8>()],
            run in prop_oneof![0..200usize, 0..5_000usize],
            rest in vec(any::<u8>(), 0..200),
        ) {
            let bytes = [vec![byte; run], rest].concat();
            let ones: u32 = bytes.iter().map(|byte| byte.count_ones()).sum();
            let equal = bytes.iter().take_while(|other| **other == byte).count();
            for level in levels() {
                prop_assert_eq!(count_ones(level, &bytes), u64::from(ones));
                prop_assert_eq!(run_length(level, &bytes, byte), equal);
                prop_assert_eq!(run_length(level, &bytes[..run], byte), run);
            }
        }

        #[test]
        fn merges_and_packs_like_one_bit_at_a_time(one: [[u8; 24]; 3], other: [[u8; 24]; 3]) {
            let highest: Vec<u8> = unpacked(&one).into_iter().zip(unpacked(&other)).map(|(a, b)| a.max(b)).collect();
            for level in levels() {
                let (mut registers, mut packed) = (unpacked(&one), one);
                raise_to_packed(level, registers.as_chunks_mut().0, &other);
                prop_assert_eq!(&registers, &highest);
                pack(level, registers.as_chunks().0, &mut packed);
                prop_assert_eq!(&unpacked(&packed), &highest);
            }
        }
    }
}
