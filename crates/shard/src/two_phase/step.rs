//! The steps of a transaction across shards, as units of a shard's log.
//!
//! ```text
//! step = 0 | id | decider | waits u8 | key* | part     hold
//!      | 1 | id                                        extend
//!      | 2 | id | shard* | part                        commit
//!      | 3 | id | may be late u8                       finish
//!      | 4 | id                                        release
//!      | 5 | id                                        abort
//!      | 6                                             list
//!      | 7 | id*                                       forget
//!      | 8 | id                                        recover
//! id   = life u64 | number
//! part = is RESP3 u8 | may grow u8 | slot* | (key | version)* | request* | request* | (class u8 | name | key)* | key*
//! ```
//! Lists and bytes have their length in front. Numbers without a width take as few bytes as they need.

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};
use slotcast_base::id::GroupId;
use slotcast_keyspace::memory::slot::KeyVersion;

use crate::forwarding::errand::{put_version, read_version};
use crate::forwarding::fields::{put_list, read_flag, read_list, read_number};

/// Names one attempt of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TransactionId {
    /// Drawn by the coordinator, as for a [tag](crate::forwarding::tag::Tag).
    pub life: u64,
    /// Counts the attempts of that life.
    pub number: u64,
}

impl TransactionId {
    /// Appends it.
    pub fn put(out: &mut Vec<u8>, id: &TransactionId) {
        out.extend_from_slice(&id.life.to_le_bytes());
        put_short(out, id.number);
    }

    /// Takes one.
    pub fn read(from: &mut &[u8]) -> Result<TransactionId, Malformed> {
        Ok(TransactionId { life: u64::from_le_bytes(take(from)?), number: read_short(from)? })
    }
}

/// A keyspace notification that a command has caused on its coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notification<'a> {
    /// The [letter](slotcast_keyspace::event::Class::letter) of its class.
    pub class: u8,
    /// The event's name.
    pub name: &'a [u8],
    /// To which key it has happened.
    pub key: &'a [u8],
    /// How many of its part's requests came before that command.
    pub behind: usize,
}

/// What a transaction does in one shard. No request of it has keys of several slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part<'a> {
    /// Whether its replies are written in RESP3.
    pub is_resp3: bool,
    /// Whether `results` are of commands that are refused when memory is full.
    pub may_grow: bool,
    /// Those of all its keys, ascending.
    pub slots: Vec<u16>,
    /// Keys, and the state they must have.
    pub watched: Vec<(&'a [u8], KeyVersion)>,
    /// The RESP bytes of the client's requests.
    pub requests: Vec<&'a [u8]>,
    /// The RESTORE and DEL requests that store what was computed on a [scratch](crate::two_phase::scratch) keyspace.
    pub results: Vec<&'a [u8]>,
    /// Announced in place of the events of `results`.
    pub notifications: Vec<Notification<'a>>,
    /// The keys that a tracking client has read on the scratch keyspace.
    pub tracked: Vec<&'a [u8]>,
}

impl<'a> Part<'a> {
    /// All that it executes.
    pub fn all_requests(&self) -> impl Iterator<Item = &'a [u8]> {
        self.requests.iter().chain(&self.results).copied()
    }

    /// Appends it.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend([self.is_resp3, self.may_grow].map(u8::from));
        put_list(out, &self.slots, |out, slot| put_short(out, (*slot).into()));
        put_list(out, &self.watched, |out, (key, version)| {
            put_short_bytes(out, key);
            put_version(out, *version);
        });
        put_strings(out, &self.requests);
        put_strings(out, &self.results);
        put_list(out, &self.notifications, |out, notification| {
            out.push(notification.class);
            put_short_bytes(out, notification.name);
            put_short_bytes(out, notification.key);
            put_short(out, notification.behind as u64);
        });
        put_strings(out, &self.tracked);
    }

    /// Takes one.
    pub fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        let notification = |from: &mut &'a [u8]| {
            let [class] = take(from)?;
            Ok(Notification {
                class,
                name: read_short_bytes(from)?,
                key: read_short_bytes(from)?,
                behind: read_number(from)?,
            })
        };
        Ok(Part {
            is_resp3: read_flag(from)?,
            may_grow: read_flag(from)?,
            slots: read_list(from, read_number)?,
            watched: read_list(from, |from| Ok((read_short_bytes(from)?, read_version(from)?)))?,
            requests: read_list(from, read_short_bytes)?,
            results: read_list(from, read_short_bytes)?,
            notifications: read_list(from, notification)?,
            tracked: read_list(from, read_short_bytes)?,
        })
    }
}

/// One step in one shard. It is answered like a transaction: with replies, as after a changed watch, with an error, or refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TwoPhaseStep<'a> {
    /// Checks the part, keeps it, and holds its slots. A further one of the same id replaces the part.
    Hold {
        /// Whose hold it is.
        id: TransactionId,
        /// The shard that knows the outcome.
        decider: GroupId,
        /// Whether it may wait for other holds. Only a coordinator that takes its shards in ascending order may.
        waits: bool,
        /// The keys whose values are its [reply](crate::two_phase::scratch::Fetched).
        wanted: Vec<&'a [u8]>,
        /// What its finish will execute.
        part: Part<'a>,
    },
    /// The coordinator is still at work, so the hold is not to be taken for abandoned.
    Extend(TransactionId),
    /// In the decider: checks and executes its part, and records that the transaction counts. It is refused after an abort.
    Commit {
        /// The transaction.
        id: TransactionId,
        /// The other shards, which all hold it.
        participants: Vec<GroupId>,
        /// The decider's own.
        part: Part<'a>,
    },
    /// Executes the part of a hold and ends it, if it is there. It is never refused.
    Finish {
        /// Whose hold it is.
        id: TransactionId,
        /// Whether it takes the replies that were kept at a recovery. A client that tracks its reads would have missed changes since.
        may_be_late: bool,
    },
    /// The same for a coordinator that is silent. The replies are kept for a while, in case it is only slow.
    Recover(TransactionId),
    /// Ends a hold without executing its part.
    Release(TransactionId),
    /// In the decider: bars the commit, unless that is recorded. Its reply is one byte, 1 if it is.
    Abort(TransactionId),
    /// Its reply lists the ids of the shard's holds.
    List,
    /// In the decider: drops these records. No hold is left that could ask for them.
    Forget(Vec<TransactionId>),
}

impl<'a> TwoPhaseStep<'a> {
    /// Bytes that most steps like this one fit in.
    pub fn length_hint(&self) -> usize {
        const HEAD: usize = 64;
        const PER_REQUEST: usize = 8;
        match self {
            TwoPhaseStep::Hold { part, .. } | TwoPhaseStep::Commit { part, .. } => {
                HEAD + part.all_requests().map(|request| request.len() + PER_REQUEST).sum::<usize>()
            }
            _ => HEAD,
        }
    }

    /// The transaction whose hold it ends, if there is one.
    pub fn ended(&self) -> Option<TransactionId> {
        use TwoPhaseStep::{Commit, Finish, Recover, Release};
        match self {
            Commit { id, .. } | Finish { id, .. } | Recover(id) | Release(id) => Some(*id),
            _ => None,
        }
    }

    /// The part that it brings.
    pub fn into_part(self) -> Option<Part<'a>> {
        match self {
            TwoPhaseStep::Hold { part, .. } | TwoPhaseStep::Commit { part, .. } => Some(part),
            _ => None,
        }
    }

    /// Appends it.
    pub fn put(&self, out: &mut Vec<u8>) {
        let mut begin = |kind: u8, id: &TransactionId| {
            out.push(kind);
            TransactionId::put(out, id);
        };
        match self {
            TwoPhaseStep::Hold { id, decider, waits, wanted, part } => {
                begin(0, id);
                put_group(out, decider);
                out.push((*waits).into());
                put_strings(out, wanted);
                part.put(out);
            }
            TwoPhaseStep::Extend(id) => begin(1, id),
            TwoPhaseStep::Commit { id, participants, part } => {
                begin(2, id);
                put_list(out, participants, put_group);
                part.put(out);
            }
            TwoPhaseStep::Finish { id, may_be_late } => {
                begin(3, id);
                out.push((*may_be_late).into());
            }
            TwoPhaseStep::Recover(id) => begin(8, id),
            TwoPhaseStep::Release(id) => begin(4, id),
            TwoPhaseStep::Abort(id) => begin(5, id),
            TwoPhaseStep::List => out.push(6),
            TwoPhaseStep::Forget(ids) => {
                out.push(7);
                put_list(out, ids, TransactionId::put);
            }
        }
    }

    /// Reads the body of a unit.
    pub fn read(mut body: &'a [u8]) -> Result<Self, Malformed> {
        let from = &mut body;
        Ok(match take(from)? {
            [0] => TwoPhaseStep::Hold {
                id: TransactionId::read(from)?,
                decider: read_group(from)?,
                waits: read_flag(from)?,
                wanted: read_list(from, read_short_bytes)?,
                part: Part::read(from)?,
            },
            [1] => TwoPhaseStep::Extend(TransactionId::read(from)?),
            [2] => TwoPhaseStep::Commit {
                id: TransactionId::read(from)?,
                participants: read_list(from, read_group)?,
                part: Part::read(from)?,
            },
            [3] => TwoPhaseStep::Finish { id: TransactionId::read(from)?, may_be_late: read_flag(from)? },
            [4] => TwoPhaseStep::Release(TransactionId::read(from)?),
            [5] => TwoPhaseStep::Abort(TransactionId::read(from)?),
            [6] => TwoPhaseStep::List,
            [7] => TwoPhaseStep::Forget(read_list(from, TransactionId::read)?),
            [8] => TwoPhaseStep::Recover(TransactionId::read(from)?),
            _ => return Err(Malformed),
        })
    }
}

/// The part that the body of a unit brings, if any.
pub fn part_of(body: &[u8]) -> Option<Part<'_>> {
    TwoPhaseStep::read(body).ok()?.into_part()
}

pub(super) fn put_group(out: &mut Vec<u8>, group: &GroupId) {
    put_short(out, group.0.into());
}

pub(super) fn read_group(from: &mut &[u8]) -> Result<GroupId, Malformed> {
    read_number(from).map(GroupId)
}

fn put_strings(out: &mut Vec<u8>, strings: &[&[u8]]) {
    put_list(out, strings, |out, bytes| put_short_bytes(out, bytes));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_step_is_read_as_it_was_written_and_none_that_is_cut_short() {
        let id = TransactionId { life: u64::MAX - 1, number: 300 };
        let part = Part {
            is_resp3: true,
            may_grow: false,
            slots: vec![0, 16383],
            watched: vec![(b"w", KeyVersion::Absent(7))],
            requests: vec![b"request"],
            results: vec![b"result"],
            notifications: vec![Notification { class: b'g', name: b"rename_to", key: b"k", behind: 1 }],
            tracked: vec![b"t"],
        };
        let steps = [
            TwoPhaseStep::Hold {
                id,
                decider: GroupId(200),
                waits: true,
                wanted: vec![b"k"],
                part: part.clone(),
            },
            TwoPhaseStep::Extend(id),
            TwoPhaseStep::Commit { id, participants: vec![GroupId(1), GroupId(2)], part },
            TwoPhaseStep::Finish { id, may_be_late: true },
            TwoPhaseStep::Recover(id),
            TwoPhaseStep::Release(id),
            TwoPhaseStep::Abort(id),
            TwoPhaseStep::List,
            TwoPhaseStep::Forget(vec![id, id]),
        ];
        for step in steps {
            let mut body = Vec::new();
            step.put(&mut body);
            assert_eq!(TwoPhaseStep::read(&body), Ok(step));
            assert!((0..body.len()).all(|length| TwoPhaseStep::read(&body[..length]).is_err()));
        }
    }
}
