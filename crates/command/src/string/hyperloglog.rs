//! HyperLogLog: how many different elements were added, about, in at most 12 KB.
//!
//! A sketch is an ordinary string in Redis's own format, so that GET, SET and RESTORE carry it between the two:
//! `HYLL`, the encoding, three zeros, eight bytes for a count that Redis remembers (here always marked as outdated),
//! then 16384 registers: *dense*, six bits each, or *sparse*, as runs. The estimate is Ertl's ("New cardinality
//! estimation algorithms for HyperLogLog sketches", 2017).
//!
//! PFCOUNT is a read, which any replica serves, so it cannot note its count in the string as Redis does. Each thread remembers
//! counts by a hash of the whole string instead.

use std::cell::RefCell;

use fearless_simd::Level;
use slotcast_keyspace::event::Class;
use slotcast_keyspace::locked::{Deadline, Locked};
use slotcast_keyspace::murmur::murmur;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::error::{CommandError, Outcome};
use crate::spec::{Command, Find, Flags, KeySpec, all_keys, one_key};
use crate::string::simd::{pack, raise_to_packed, run_length};

const GROUP: &str = "hyperloglog";

/// The rows of this file.
pub const ROWS: &[Command] = &[
    Command::write("pfadd", -2, pfadd)
        .event(Class::String, "pfadd")
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .keys(&[one_key("RW INSERT")])
        .docs(
            GROUP,
            "2.8.9",
            "O(1) to add every element.",
            "Adds elements to a HyperLogLog key. Creates the key if it doesn't exist.",
        ),
    Command::read("pfcount", -2, pfcount).keys(&[all_keys("RW ACCESS", 1)]).docs(
        GROUP,
        "2.8.9",
        "O(N) where N is the number of keys, with a large constant.",
        "Returns the approximated cardinality of the set(s) observed by the HyperLogLog key(s).",
    ),
    Command::write("pfmerge", -2, pfmerge)
        .event(Class::String, "pfadd")
        .flags(Flags::DENYOOM)
        .keys(&[
            one_key("RW ACCESS INSERT"),
            KeySpec { flags: "RO ACCESS", begin: 2, find: Find::Range { last: -1, step: 1 } },
        ])
        .docs(
            GROUP,
            "2.8.9",
            "O(N) to merge N HyperLogLogs, but with high constant times.",
            "Merges one or more HyperLogLog values into a single key.",
        ),
];

/// Registers: the lowest bits of an element's hash choose one,
const REGISTERS: usize = 1 << INDEX_BITS;
const INDEX_BITS: u32 = 14;
/// and it keeps the longest run of zeros (plus one) that was seen in the others.
const MOST: usize = 64 - INDEX_BITS as usize + 1;

const HEADER: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = HEADER + REGISTERS * 6 / 8;
/// A sparse sketch that would be longer becomes dense (redis.conf's `hll-sparse-max-bytes`).
const MAX_SPARSE_BYTES: usize = 3000;
/// The largest register that a sparse sketch can hold.
const MOST_SPARSE: u8 = 32;

/// Counts that a thread remembers; a new one takes the place of another.
const REMEMBERED: usize = 4096;

thread_local! {
    /// Hashes of sketches, each with its count.
    static COUNTS: RefCell<Vec<Option<(u64, u64)>>> = RefCell::new(vec![None; REMEMBERED]);
}

const NO_SKETCH: CommandError = CommandError::text("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: CommandError = CommandError::text("INVALIDOBJ Corrupted HLL object detected");

/// All registers of a sketch, a byte each.
struct Sketch(Box<[u8; REGISTERS]>);

impl Sketch {
    fn new() -> Sketch {
        Sketch(Box::new([0; REGISTERS]))
    }

    /// Takes in what another sketch has seen.
    fn merge(&mut self, string: &[u8]) -> Result<(), CommandError> {
        if is_dense(string)? {
            raise_to_packed(Level::new(), self.0.as_chunks_mut().0, string[HEADER..].as_chunks().0);
            return Ok(());
        }
        let mut at = 0;
        for run in runs(string) {
            let (value, length) = run?;
            let registers = self.0.get_mut(at..at + length).ok_or(CORRUPT)?;
            if value > 0 {
                registers.iter_mut().for_each(|register| *register = (*register).max(value));
            }
            at += length;
        }
        if at == REGISTERS { Ok(()) } else { Err(CORRUPT) }
    }

    fn note(&mut self, (index, value): (usize, u8)) {
        self.0[index] = self.0[index].max(value);
    }

    /// As a string: sparse, if it can be.
    fn encode(&self) -> Vec<u8> {
        self.encode_sparse().unwrap_or_else(|| {
            let mut string = header(DENSE);
            string.resize(DENSE_BYTES, 0);
            pack(Level::new(), self.0.as_chunks().0, string[HEADER..].as_chunks_mut().0);
            string
        })
    }

    /// Whether it has more runs than a sparse sketch has bytes. Counting them takes a fraction of the time of encoding them.
    fn has_too_many_runs(&self) -> bool {
        // A block's count fits a byte, so the compiler compares a vector of registers at a time.
        const BLOCK: usize = 128;
        let mut runs = 0;
        self.0.as_chunks::<BLOCK>().0.iter().zip(self.0[1..].as_chunks::<BLOCK>().0).any(
            |(block, shifted)| {
                runs += usize::from(
                    block.iter().zip(shifted).map(|(one, next)| u8::from(one != next)).sum::<u8>(),
                );
                runs > MAX_SPARSE_BYTES
            },
        )
    }

    fn encode_sparse(&self) -> Option<Vec<u8>> {
        if self.has_too_many_runs() {
            return None;
        }
        let (mut string, mut rest, level) = (header(SPARSE), &self.0[..], Level::new());
        while let Some(&value) = rest.first() {
            let mut left = if rest.get(1) == Some(&value) { run_length(level, rest, value) } else { 1 };
            rest = &rest[left..];
            while left > 0 {
                let longest = if value == 0 { REGISTERS } else { 4 };
                let length = left.min(longest);
                match (value, length - 1) {
                    (0, more @ 0..64) => string.push(more as u8),
                    (0, more) => string.extend([0x40 | (more >> 8) as u8, more as u8]),
                    (1..=MOST_SPARSE, more) => string.push(0x80 | (value - 1) << 2 | more as u8),
                    _ => return None,
                }
                left -= length;
            }
            if string.len() > MAX_SPARSE_BYTES {
                return None;
            }
        }
        Some(string)
    }

    /// How many different elements it has seen, about.
    fn estimate(&self) -> u64 {
        // Neighbours are often equal, and would wait for each other on one counter.
        let mut lanes = [[0u32; 64]; 8];
        for eight in self.0.as_chunks::<8>().0 {
            lanes.iter_mut().zip(eight).for_each(|(lane, register)| lane[usize::from(*register & 63)] += 1);
        }
        let counts: [u32; 64] = std::array::from_fn(|value| lanes.iter().map(|lane| lane[value]).sum());
        let registers = REGISTERS as f64;
        let full = f64::from(counts[MOST..].iter().sum::<u32>());
        let mut sum = registers * tau((registers - full) / registers);
        for count in counts[1..MOST].iter().rev() {
            sum = (sum + f64::from(*count)) * 0.5;
        }
        sum += registers * sigma(f64::from(counts[0]) / registers);
        (registers * registers / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64
    }
}

/// What a sketch holds, whatever its encoding and its cached count; `None` for any other string.
pub fn registers(string: &[u8]) -> Option<Box<[u8]>> {
    is_dense(string).ok()?;
    let mut sketch = Sketch::new();
    sketch.merge(string).ok()?;
    Some(sketch.0)
}

/// Corrects for registers that are still empty.
fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut sum) = (1.0, x);
    loop {
        x *= x;
        let before = sum;
        sum += x * power;
        power += power;
        if sum == before {
            return sum;
        }
    }
}

/// Corrects for registers that are full.
fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut power, mut sum) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = sum;
        power *= 0.5;
        sum -= (1.0 - x) * (1.0 - x) * power;
        if sum == before {
            return sum / 3.0;
        }
    }
}

fn header(encoding: u8) -> Vec<u8> {
    // The last byte's highest bit says that the count in front of it is outdated.
    [b'H', b'Y', b'L', b'L', encoding, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x80].to_vec()
}

/// Whether a string is a dense sketch; an error if it is none at all.
fn is_dense(string: &[u8]) -> Result<bool, CommandError> {
    match string.get(4) {
        Some(&DENSE) if string.starts_with(b"HYLL") && string.len() == DENSE_BYTES => Ok(true),
        Some(&SPARSE) if string.starts_with(b"HYLL") && string.len() >= HEADER => Ok(false),
        _ => Err(NO_SKETCH),
    }
}

/// The two bytes in which a register lies as one number, where they are, and how far from its low end the register is.
fn place(string: &[u8], index: usize) -> (u16, usize, u32) {
    let at = HEADER + index * 6 / 8;
    let pair = u16::from_le_bytes([string[at], string.get(at + 1).copied().unwrap_or(0)]);
    (pair, at, (index * 6 % 8) as u32)
}

fn dense_register(string: &[u8], index: usize) -> u8 {
    let (pair, _, shift) = place(string, index);
    (pair >> shift) as u8 & 63
}

/// Raises a register to a value, if that is higher.
fn raise_dense(string: &mut [u8], (index, value): (usize, u8)) {
    let (pair, at, shift) = place(string, index);
    let more = value.saturating_sub(dense_register(string, index));
    let [low, high] = (pair + (u16::from(more) << shift)).to_le_bytes();
    string[at] = low;
    // The last register lies in the last byte alone.
    if let Some(next) = string.get_mut(at + 1) {
        *next = high;
    }
}

/// The runs of a sparse sketch: a register's value, and how many have it.
fn runs(string: &[u8]) -> impl Iterator<Item = Result<(u8, usize), CommandError>> {
    let mut codes = string[HEADER..].iter();
    std::iter::from_fn(move || {
        let code = *codes.next()?;
        Some(match code >> 6 {
            0 => Ok((0, usize::from(code) + 1)),
            1 => match codes.next() {
                Some(low) => Ok((0, (usize::from(code & 63) << 8 | usize::from(*low)) + 1)),
                None => Err(CORRUPT),
            },
            _ => Ok(((code >> 2 & 31) + 1, usize::from(code & 3) + 1)),
        })
    })
}

/// The register that an element belongs to, and the value it gives it.
fn observe(element: &[u8]) -> (usize, u8) {
    // Redis's seed: sketches of both must agree about every element.
    let hash = murmur(element, 0xadc8_3b19);
    let rest = hash >> INDEX_BITS | 1 << (64 - INDEX_BITS);
    (hash as usize % REGISTERS, rest.trailing_zeros() as u8 + 1)
}

fn pfadd(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let observed = args.from(2).iter().map(observe);
    let Some(string) = keys.string(key)? else {
        let mut sketch = Sketch::new();
        observed.for_each(|seen| sketch.note(seen));
        keys.put_bytes(key, &sketch.encode(), Deadline::Never);
        reply.integer(1);
        return Ok(());
    };
    let changes = if is_dense(string)? {
        let higher = |(index, value): &(usize, u8)| *value > dense_register(string, *index);
        let higher: Vec<(usize, u8)> = observed.filter(higher).collect();
        let changes = !higher.is_empty();
        if changes {
            keys.edit_bytes(key, |string| higher.into_iter().for_each(|seen| raise_dense(string, seen)))?;
        }
        changes
    } else {
        let mut sketch = Sketch::new();
        sketch.merge(string)?;
        let higher: Vec<(usize, u8)> = observed.filter(|(index, value)| *value > sketch.0[*index]).collect();
        let changes = !higher.is_empty();
        if changes {
            higher.into_iter().for_each(|seen| sketch.note(seen));
            keys.put_bytes(key, &sketch.encode(), Deadline::Keep);
        }
        changes
    };
    reply.integer(changes as i64);
    Ok(())
}

fn pfcount(keys: &Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let count = match args.len() {
        2 => keys
            .string(args.at(1))?
            .map_or(Ok(0), |string| count(string, |bytes| keys.keyspace().hash(bytes)))?,
        _ => merged(keys, args.from(1))?.estimate(),
    };
    reply.integer(count as i64);
    Ok(())
}

/// The estimate of one sketch. `hash` is seeded and has 64 bits, so equal hashes are taken for equal strings.
fn count(string: &[u8], hash: impl FnOnce(&[u8]) -> u64) -> Result<u64, CommandError> {
    is_dense(string)?;
    let hash = hash(string);
    COUNTS.with_borrow_mut(|counts| match &mut counts[hash as usize % REMEMBERED] {
        Some((known, count)) if *known == hash => Ok(*count),
        place => {
            let mut sketch = Sketch::new();
            sketch.merge(string)?;
            Ok(place.insert((hash, sketch.estimate())).1)
        }
    })
}

fn merged(keys: &Locked<'_>, names: Args<'_>) -> Result<Sketch, CommandError> {
    let mut sketch = Sketch::new();
    for key in names {
        keys.string(key)?.map_or(Ok(()), |string| sketch.merge(string))?;
    }
    Ok(sketch)
}

fn pfmerge(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let sketch = merged(keys, args.from(1))?;
    keys.put_bytes(args.at(1), &sketch.encode(), Deadline::Keep);
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The encoding, register by register.
    fn plainly_encoded(sketch: &Sketch) -> Vec<u8> {
        let mut string = header(SPARSE);
        for run in sketch.0.chunk_by(|one, next| one == next) {
            match (run[0], run.len() as u16 - 1) {
                (0, more @ 0..64) => string.push(more as u8),
                (0, more) => string.extend((0x4000 | more).to_be_bytes()),
                (value, _) => {
                    string.extend(run.chunks(4).map(|part| 0x80 | (value - 1) << 2 | (part.len() as u8 - 1)))
                }
            }
        }
        if string.len() > MAX_SPARSE_BYTES || sketch.0.iter().any(|register| *register > MOST_SPARSE) {
            string = header(DENSE);
            string.resize(DENSE_BYTES, 0);
            sketch.0.iter().copied().enumerate().for_each(|seen| raise_dense(&mut string, seen));
        }
        string
    }

    proptest! {
        #[test]
        fn encodes_like_one_register_at_a_time(
            runs in prop::collection::vec((0..REGISTERS, 1..7usize, 1..=MOST_SPARSE), 0..3_000),
            last in 0..40u8,
        ) {
            let mut sketch = Sketch::new();
            runs.into_iter().for_each(|(at, length, value)| sketch.0[at..REGISTERS.min(at + length)].fill(value));
            sketch.0[REGISTERS - 1] = last;
            prop_assert_eq!(sketch.encode(), plainly_encoded(&sketch));
        }
    }

    #[test]
    fn a_sketch_is_sparse_up_to_the_last_byte_of_the_limit() {
        // A byte for each of these runs, and two for the zeros behind them.
        let (mut sketch, runs) = (Sketch::new(), MAX_SPARSE_BYTES - HEADER - 2);
        (0..runs).for_each(|index| sketch.note((index, 1 + index as u8 % 2)));
        assert_eq!(sketch.encode().len(), MAX_SPARSE_BYTES);
        sketch.note((runs, 3));
        assert_eq!(sketch.encode().len(), DENSE_BYTES);
    }

    fn sketch_of(elements: u32) -> Sketch {
        let mut sketch = Sketch::new();
        (0..elements).for_each(|element| sketch.note(observe(&element.to_le_bytes())));
        sketch
    }

    #[test]
    fn both_encodings_hold_every_register() {
        for elements in [0, 1, 500, 3_000, 200_000] {
            let (sketch, mut again) = (sketch_of(elements), Sketch::new());
            let string = sketch.encode();
            assert_eq!(is_dense(&string).unwrap(), elements > 2_000, "{elements}");
            again.merge(&string).unwrap();
            assert!(again.0 == sketch.0, "{elements}");
        }
    }

    #[test]
    fn estimates_are_near() {
        for elements in [0, 1, 10, 1_000, 40_000, 1_000_000] {
            let (estimate, exact) = (sketch_of(elements).estimate() as f64, f64::from(elements));
            assert!((estimate - exact).abs() <= exact * 0.025, "{estimate} of {exact}");
        }
    }

    #[test]
    fn a_count_is_worked_out_once_for_each_hash() {
        let [one, other] = [3_000, 9_000].map(sketch_of);
        let counted = |sketch: &Sketch, hash| count(&sketch.encode(), |_| hash).unwrap();
        assert_eq!([counted(&one, 1), counted(&other, 1)], [one.estimate(); 2]);
        assert_eq!(counted(&other, 1 + REMEMBERED as u64), other.estimate());
    }

    #[test]
    fn damaged_sketches_are_errors() {
        let damaged = |string: &[u8]| Sketch::new().merge(string).unwrap_err();
        let sparse = |codes: &[u8]| [&header(SPARSE), codes].concat();
        assert_eq!(damaged(b"HYLL"), NO_SKETCH);
        assert_eq!(damaged(&[header(DENSE), vec![0; 9]].concat()), NO_SKETCH);
        assert_eq!(damaged(&sparse(&[0x7f])), CORRUPT, "half a run");
        assert_eq!(damaged(&sparse(&[0x7f, 0xfe])), CORRUPT, "a register is missing");
        assert_eq!(damaged(&sparse(&[0x7f, 0xff, 0])), CORRUPT, "one too many");
        assert_eq!(Sketch::new().merge(&sparse(&[0x7f, 0xff])), Ok(()));
    }
}
