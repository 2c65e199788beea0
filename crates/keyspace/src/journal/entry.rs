//! What a journal consists of, as bytes: a kind, then numbers and byte strings in their [short](slotcast_base::codec) form.

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};
use slotcast_base::time::Millis;
use smallvec::SmallVec;

const BEGIN: u8 = 1;
const REQUEST: u8 = 2;
const EXPIRY: u8 = 3;
const EVICTION: u8 = 4;
const SHIFT: u8 = 5;
const SNAPSHOT: u8 = 6;
const END: u8 = 7;
const FUNCTIONS: u8 = 8;
const IMPORT: u8 = 9;
const FLUSH_SLOTS: u8 = 10;

/// One step of a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Entry<'a> {
    /// A process begins to write a file.
    Begin {
        /// The [version](slotcast_base::version) by whose rules it executes requests.
        rules: u16,
        /// What `IFVERSION` compares with.
        lineage: u64,
    },
    /// A write, by a client or by a script.
    Request {
        /// When it was executed.
        now: Millis,
        /// Where its random sequence began.
        seed: u64,
        /// Those that it was about, the selected one first.
        databases: SmallVec<u32, 2>,
        /// The command and its arguments.
        words: SmallVec<&'a [u8], 8>,
    },
    /// The texts of all libraries of functions, after a change of them.
    Functions(Vec<&'a [u8]>),
    /// A key, or some fields of it, were removed without a request.
    Removal {
        /// When.
        now: Millis,
        /// Where.
        database: u32,
        /// Which.
        key: &'a [u8],
        /// For lack of memory, not by a deadline.
        is_eviction: bool,
    },
    /// All deadlines were moved, because the machine's clock was set back.
    Shift {
        /// When, by the time before.
        now: Millis,
        /// Milliseconds.
        by: i64,
    },
    /// The next bytes of a database's [snapshot](crate::snapshot).
    Snapshot {
        /// Which.
        database: u32,
        /// They may end within an item.
        bytes: &'a [u8],
    },
    /// The snapshots of all databases are complete.
    End,
    /// The [status](crate::import::ImportStatus::encode) of the import, after a change of it.
    Import(&'a [u8]),
    /// An import has removed the keys of some slots.
    FlushSlots {
        /// Where.
        database: u32,
        /// The first and the last slot of each range.
        ranges: Vec<(u16, u16)>,
    },
}

impl<'a> Entry<'a> {
    /// Appends it.
    pub fn put(&self, out: &mut Vec<u8>) {
        let mut head = |kind: u8, numbers: &[u64]| {
            out.push(kind);
            numbers.iter().for_each(|number| put_short(out, *number));
        };
        match self {
            Entry::Begin { rules, lineage } => head(BEGIN, &[u64::from(*rules), *lineage]),
            Entry::Request { now, seed, databases, words } => {
                head(REQUEST, &[*now, *seed, databases.len() as u64, words.len() as u64]);
                databases.iter().for_each(|database| put_short(out, u64::from(*database)));
                words.iter().for_each(|word| put_short_bytes(out, word));
            }
            Entry::Functions(texts) => {
                head(FUNCTIONS, &[texts.len() as u64]);
                texts.iter().for_each(|text| put_short_bytes(out, text));
            }
            Entry::Removal { now, database, key, is_eviction } => {
                head(if *is_eviction { EVICTION } else { EXPIRY }, &[*now, u64::from(*database)]);
                put_short_bytes(out, key);
            }
            Entry::Shift { now, by } => head(SHIFT, &[*now, *by as u64]),
            Entry::Snapshot { database, bytes } => {
                head(SNAPSHOT, &[u64::from(*database)]);
                put_short_bytes(out, bytes);
            }
            Entry::End => head(END, &[]),
            Entry::Import(status) => {
                head(IMPORT, &[]);
                put_short_bytes(out, status);
            }
            Entry::FlushSlots { database, ranges } => {
                head(FLUSH_SLOTS, &[u64::from(*database), ranges.len() as u64]);
                ranges
                    .iter()
                    .flat_map(|(first, last)| [*first, *last])
                    .for_each(|slot| put_short(out, slot.into()));
            }
        }
    }

    /// Takes the next one.
    pub fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok(match take(from)? {
            [BEGIN] => Entry::Begin { rules: number(from)?, lineage: number(from)? },
            [REQUEST] => {
                let (now, seed) = (number(from)?, number(from)?);
                let (databases, words): (u64, u64) = (number(from)?, number(from)?);
                let databases = (0..databases).map(|_| number(from)).collect::<Result<_, _>>()?;
                let words = (0..words).map(|_| read_short_bytes(from)).collect::<Result<_, _>>()?;
                Entry::Request { now, seed, databases, words }
            }
            [kind @ (EXPIRY | EVICTION)] => Entry::Removal {
                now: number(from)?,
                database: number(from)?,
                key: read_short_bytes(from)?,
                is_eviction: kind == EVICTION,
            },
            [FUNCTIONS] => {
                let texts = (0..read_short(from)?).map(|_| read_short_bytes(from));
                Entry::Functions(texts.collect::<Result<_, _>>()?)
            }
            [SHIFT] => Entry::Shift { now: number(from)?, by: read_short(from)? as i64 },
            [SNAPSHOT] => Entry::Snapshot { database: number(from)?, bytes: read_short_bytes(from)? },
            [END] => Entry::End,
            [IMPORT] => Entry::Import(read_short_bytes(from)?),
            [FLUSH_SLOTS] => {
                let database = number(from)?;
                let ranges = (0..read_short(from)?).map(|_| Ok((number(from)?, number(from)?)));
                Entry::FlushSlots { database, ranges: ranges.collect::<Result<_, _>>()? }
            }
            _ => return Err(Malformed),
        })
    }
}

fn number<N: TryFrom<u64>>(from: &mut &[u8]) -> Result<N, Malformed> {
    N::try_from(read_short(from)?).map_err(|_| Malformed)
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn the_bytes_of_each_kind_stay_what_they_are() {
        let entries: [(Entry<'_>, &[u8]); 10] = [
            (Entry::Begin { rules: 5, lineage: 128 }, b"\x01\x05\x80\x01"),
            (
                Entry::Request { now: 9, seed: 8, databases: [3, 0].into(), words: [&b"ab"[..]].into() },
                b"\x02\x09\x08\x02\x01\x03\x00\x02ab",
            ),
            (Entry::Removal { now: 9, database: 1, key: b"k", is_eviction: false }, b"\x03\x09\x01\x01k"),
            (Entry::Removal { now: 9, database: 1, key: b"k", is_eviction: true }, b"\x04\x09\x01\x01k"),
            (Entry::Shift { now: 9, by: -1 }, b"\x05\x09\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
            (Entry::Snapshot { database: 2, bytes: b"xy" }, b"\x06\x02\x02xy"),
            (Entry::Import(b"s"), b"\x09\x01s"),
            (Entry::FlushSlots { database: 2, ranges: vec![(3, 4)] }, b"\x0a\x02\x01\x03\x04"),
            (Entry::End, b"\x07"),
            (Entry::Functions(vec![b"f"]), b"\x08\x01\x01f"),
        ];
        for (entry, mut bytes) in entries {
            let mut out = Vec::new();
            entry.put(&mut out);
            assert_eq!(out, bytes);
            assert_eq!(Entry::read(&mut &bytes[..bytes.len() - 1]), Err(Malformed));
            assert_eq!(Entry::read(&mut bytes), Ok(entry));
        }
    }
}
