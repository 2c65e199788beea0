//! What a leader says to an [errand](crate::forwarding::errand), and what it tells through the log.

use std::time::Duration;

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};

use crate::forwarding::fields::{put_list, read_flag, read_list, read_number};

/// Among [`Told::messages`], the first byte of what is no request but a script's [`Tally`](slotcast_command::script::tally::Tally).
pub const TALLY: u8 = 0;

/// Among [`Told::messages`]: those behind it belong to the transaction's next request. Senders before version 8 skip it.
pub const NEXT_REQUEST: &[u8] = b"";

/// Among [`Told::messages`]: those behind it belong to the batch's next job. Senders before version 8 skip it.
pub const NEXT_SCRIPT: &[u8] = &[1];

/// Replies, and what goes with them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Told<'a> {
    /// The replies.
    pub bytes: &'a [u8],
    /// As in [`PieceReply::Applied`](crate::asker::PieceReply::Applied).
    pub transaction: Option<Option<Vec<usize>>>,
    /// The PUBLISH requests of scripts, which the sender carries out: the leader may die before it applies them. See also [`TALLY`].
    pub messages: Vec<&'a [u8]>,
    /// The keys that scripts have read, if their client tracks them.
    pub read: Vec<&'a [u8]>,
}

impl<'a> Told<'a> {
    /// Only replies.
    pub fn of(bytes: &'a [u8]) -> Self {
        Told { bytes, ..Told::default() }
    }

    /// Appends it.
    pub fn put(&self, out: &mut Vec<u8>) {
        put_short_bytes(out, self.bytes);
        put_list(out, self.transaction.as_slice(), |out, ends| {
            put_list(out, ends.as_slice(), |out, ends| {
                put_list(out, ends, |out, end| put_short(out, *end as u64))
            });
        });
        for list in [&self.messages, &self.read] {
            put_list(out, list, |out, bytes| put_short_bytes(out, bytes));
        }
    }

    /// Takes one.
    pub fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        let ends = |from: &mut &'a [u8]| Ok(read_list(from, |from| read_list(from, read_number))?.pop());
        Ok(Told {
            bytes: read_short_bytes(from)?,
            transaction: read_list(from, ends)?.pop(),
            messages: read_list(from, read_short_bytes)?,
            read: read_list(from, read_short_bytes)?,
        })
    }
}

/// The first byte of [`Outcome::Tracked`].
const TRACKED: u8 = 10;

/// What the replies to a tracking client's relayed requests rest on.
#[derive(Debug, PartialEq, Eq)]
pub struct Basis<'a> {
    /// The shard's history.
    pub lineage: u64,
    /// They include all changes up to this entry.
    pub index: u64,
    /// The keys that each job has read.
    pub read: Vec<Vec<&'a [u8]>>,
}

impl<'a> Basis<'a> {
    /// The bytes of an [`Outcome::Tracked`], from those of the outcome within it.
    pub fn around(&self, outcome: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(outcome.len() + 32);
        out.push(TRACKED);
        put_short(&mut out, self.lineage);
        put_short(&mut out, self.index);
        put_list(&mut out, &self.read, |out, keys| put_list(out, keys, |out, key| put_short_bytes(out, key)));
        out.extend_from_slice(outcome);
        out
    }

    fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok(Basis {
            lineage: read_short(from)?,
            index: read_short(from)?,
            read: read_list(from, |from| read_list(from, read_short_bytes))?,
        })
    }
}

/// What has become of an errand. Of a write only the log can say that it will never count: an earlier sending may still commit.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// Nothing yet: it is to be sent again.
    Again,
    /// It waits for a script, or is one that runs for long: it is to be sent again, and not to be given up.
    Running,
    /// The leader has taken it, and its log is slow: it is to be asked about again.
    Queued,
    /// It waits for memory or disk space: it is to be sent again for as long as its client is there.
    NoRoom,
    /// It is in the log, where the sender's replica will find it.
    Logged,
    /// It was executed, and its replies are gone.
    Lost,
    /// Nothing was done: its slots are not this shard's any more, or there is no read index for now.
    Gone,
    /// The answer.
    Done {
        /// The entry that has it, or the read index.
        index: u64,
        /// So many steps were come to, ...
        reached: usize,
        /// ... and these of them refused.
        refused: Vec<usize>,
        /// What the others have said.
        told: Told<'a>,
    },
    /// The answer to a [query](crate::forwarding::tag::Tag::is_query) that has run: what the log would have told. It is for
    /// one job more than it has [`NEXT_SCRIPT`]s.
    Ran {
        /// Its replies, and what is left to its sender.
        told: Told<'a>,
        /// How long it ran.
        took: Duration,
    },
    /// The answer to a tracking client's errand.
    Tracked(Basis<'a>, Box<Outcome<'a>>),
    /// The answer is kept, and has to be [fetched](crate::forwarding::fetching).
    Part {
        /// Of all of it.
        length: usize,
        /// Where `bytes` belong.
        offset: usize,
        /// None, where it only says the length.
        bytes: &'a [u8],
    },
}

impl<'a> Outcome<'a> {
    /// The answer to a question.
    pub fn of(index: u64, bytes: &'a [u8]) -> Self {
        Outcome::Done { index, reached: usize::MAX, refused: Vec::new(), told: Told::of(bytes) }
    }

    /// Its bytes. Those of a message's outcomes follow each other.
    pub fn bytes(&self) -> Vec<u8> {
        match self {
            Outcome::Again => vec![0],
            Outcome::Running => vec![1],
            Outcome::Logged => vec![2],
            Outcome::Lost => vec![3],
            Outcome::Gone => vec![4],
            Outcome::NoRoom => vec![8],
            Outcome::Queued => vec![9],
            Outcome::Tracked(basis, outcome) => basis.around(&outcome.bytes()),
            Outcome::Done { index, reached, refused, told } => {
                let mut out = Vec::with_capacity(told.bytes.len() + 32);
                [5, *index, *reached as u64].into_iter().for_each(|number| put_short(&mut out, number));
                put_list(&mut out, refused, |out, step| put_short(out, *step as u64));
                told.put(&mut out);
                out
            }
            Outcome::Ran { told, took } => {
                let mut out = Vec::with_capacity(told.bytes.len() + 32);
                out.push(7);
                told.put(&mut out);
                put_short(&mut out, took.as_micros() as u64);
                out
            }
            Outcome::Part { length, offset, bytes } => {
                let mut out = Vec::with_capacity(bytes.len() + 32);
                [6, *length as u64, *offset as u64]
                    .into_iter()
                    .for_each(|number| put_short(&mut out, number));
                put_short_bytes(&mut out, bytes);
                out
            }
        }
    }

    /// Takes one.
    pub fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok(match take(from)? {
            [0] => Outcome::Again,
            [1] => Outcome::Running,
            [2] => Outcome::Logged,
            [3] => Outcome::Lost,
            [4] => Outcome::Gone,
            [5] => Outcome::Done {
                index: read_short(from)?,
                reached: read_number(from)?,
                refused: read_list(from, read_number)?,
                told: Told::read(from)?,
            },
            [6] => Outcome::Part {
                length: read_number(from)?,
                offset: read_number(from)?,
                bytes: read_short_bytes(from)?,
            },
            [7] => Outcome::Ran { told: Told::read(from)?, took: Duration::from_micros(read_short(from)?) },
            [8] => Outcome::NoRoom,
            [9] => Outcome::Queued,
            [TRACKED] => match Basis::read(from)? {
                _ if from.first() == Some(&TRACKED) => return Err(Malformed),
                basis => Outcome::Tracked(basis, Box::new(Outcome::read(from)?)),
            },
            _ => return Err(Malformed),
        })
    }
}

/// Takes the body of an answer in the log: whether effects follow, what is told, and how long its scripts ran. Version 5 neither
/// writes that time nor reads that far.
pub fn read_answer(mut body: &[u8]) -> Result<(bool, Told<'_>, Duration), Malformed> {
    let (has_effects, told) = (read_flag(&mut body)?, Told::read(&mut body)?);
    Ok((has_effects, told, Duration::from_micros(read_short(&mut body).unwrap_or(0))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_come_back_one_after_the_other() {
        let done = |transaction| {
            let told = Told { bytes: b"+OK", transaction, messages: vec![b"m"], read: vec![b"a", b"b"] };
            Outcome::Done { index: 9, reached: 2, refused: vec![1], told }
        };
        let all = [
            done(None),
            Outcome::Again,
            done(Some(None)),
            Outcome::Tracked(
                Basis { lineage: 7, index: 8, read: vec![vec![], vec![b"", b"k"]] },
                Box::new(done(None)),
            ),
            Outcome::Gone,
            Outcome::NoRoom,
            Outcome::Queued,
            Outcome::Ran { told: Told::of(b":1"), took: Duration::from_micros(300) },
            Outcome::Part { length: 9, offset: 2, bytes: b"part" },
            done(Some(Some(vec![]))),
            Outcome::of(1, b""),
        ];
        let bytes: Vec<u8> = all.iter().flat_map(Outcome::bytes).collect();
        let from = &mut &bytes[..];
        all.into_iter().for_each(|outcome| assert_eq!(Outcome::read(from), Ok(outcome)));
        assert!(from.is_empty());
    }
}
