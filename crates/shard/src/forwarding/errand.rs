//! What a sender asks of a shard's leader, as bytes.
//!
//! ```text
//! message = (length u32 | shard u32 | kind u8 | fields)*       all for one shard
//! ```
//! Numbers and lengths among the fields take as few bytes as they need.

use slotcast_base::codec::{
    Malformed, put_short, put_short_bytes, put_u32, read_bytes, read_short, read_short_bytes, read_u32, take,
};
use slotcast_base::id::GroupId;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_wire::reply::Proto;

use crate::forwarding::fields::{put_list, read_flag, read_list, read_number};
use crate::forwarding::queue_update::QueueUpdate;
use crate::forwarding::tag::Tag;
use crate::script::job::{Databases, Job};

/// Bytes around an errand, or a request of a script, as a rule at most.
const FRAMING: usize = 64;

/// Where a write's tag stands in its bytes. It gets its number last.
pub const TAG: std::ops::Range<usize> = 9..9 + Tag::LENGTH;

/// See the module's documentation. All but a write can be done any number of times.
#[derive(Debug, PartialEq, Eq)]
pub enum Errand<'a> {
    /// Bring a write batch into the log; or execute a [query](Tag::is_query), which travels alone.
    Write(Write<'a>),
    /// Say the read index, and the time of a read.
    Index,
    /// Execute reads.
    Read {
        /// How the replies are written.
        proto: Proto,
        /// Whether they have stamps.
        is_stamped: bool,
        /// Whether the outcome has a [`Basis`](crate::forwarding::outcome::Basis).
        is_tracked: bool,
        /// They do not count as uses of their keys.
        no_touch: bool,
        /// The selected one.
        database: u32,
        /// The first and last slots that a read without keys walks over; none: all.
        slots: Vec<(u16, u16)>,
        /// Their RESP bytes.
        requests: Vec<&'a [u8]>,
    },
    /// Say the version of a key in a database.
    Watch(u32, &'a [u8]),
    /// Say the present version of a key that was absent with this one, if it has stayed so; otherwise repeat this one.
    Renew(u32, &'a [u8], u32),
    /// Say whether there is something for a blocking request in a database, and the ids that its `$` stand for. For version 5,
    /// which knows no [`Errand::Queue`].
    Wake {
        /// The selected one.
        database: u32,
        /// Whether to wait a while for it.
        waits: bool,
        /// Its RESP bytes.
        request: &'a [u8],
    },
    /// Say how many replicas have an entry.
    Copies {
        /// The entry.
        index: u64,
        /// So many are waited for ...
        replicas: u64,
        /// ... with it on their disks, and perhaps the leader's too, ...
        on_disk: Option<bool>,
        /// ... for so many milliseconds.
        millis: u64,
    },
    /// End a script, or with true a function.
    Kill(bool),
    /// Send a part of the outcome that is kept for a tag, from an offset on.
    Fetch((u64, u64), usize),
    /// Change the blocked requests that stand in the queues, or say whose turn has come. It travels alone.
    Queue(QueueUpdate<'a>),
}

/// A write batch.
#[derive(Debug, PartialEq, Eq)]
pub struct Write<'a> {
    /// Its units count its scripts too.
    pub tag: Tag,
    /// How the replies of scripts are written.
    pub proto: Proto,
    /// Whether its client tracks what scripts read.
    pub is_tracked: bool,
    /// Its reads and its jobs' reads do not count as uses of their keys.
    pub no_touch: bool,
    /// Whether it can be answered with an error in place of its first step: not for a waiter.
    pub may_fail: bool,
    /// Whose the scripts are.
    pub user: &'a [u8],
    /// Those of its steps that are no scripts.
    pub units: &'a [u8],
    /// The others, with their places among the steps.
    pub scripts: Vec<(u32, Script<'a>)>,
    /// Its [logged messages](crate::forwarding::messages), or nothing.
    pub messages: &'a [u8],
    /// Its [trailing reads](crate::forwarding::trailing): each one's database and RESP bytes.
    pub reads: Vec<(u32, &'a [u8])>,
}

/// A [`Job`] without what its node adds.
#[derive(Debug, PartialEq, Eq)]
pub struct Script<'a> {
    /// Their RESP bytes.
    pub requests: Vec<&'a [u8]>,
    /// See [`Job::watched`].
    pub watched: Option<Vec<(&'a [u8], KeyVersion)>>,
    /// See [`Job::slot`].
    pub slot: Option<u16>,
    /// See [`Job::databases`].
    pub databases: Option<Databases>,
}

impl<'a> Script<'a> {
    /// What of a job travels.
    pub fn of(job: &'a Job) -> Self {
        let watched = |watched: &'a Vec<(Box<[u8]>, _)>| {
            watched.iter().map(|(key, version)| (&**key, *version)).collect()
        };
        Script {
            requests: job.requests.iter().map(|(_, args)| args.encoded()).collect(),
            watched: job.watched.as_ref().map(watched),
            slot: job.slot,
            databases: job.databases.clone(),
        }
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_list(out, &self.requests, |out, request| put_short_bytes(out, request));
        put_list(out, self.watched.as_slice(), |out, watched| {
            put_list(out, watched, |out, (key, version)| {
                put_short_bytes(out, key);
                put_version(out, *version);
            });
        });
        put_list(out, self.slot.as_slice(), |out, slot| put_short(out, (*slot).into()));
        put_list(out, self.databases.as_slice(), |out, Databases { requests, watched }| {
            for numbers in [requests, watched] {
                put_list(out, numbers, |out, number| put_short(out, (*number).into()));
            }
        });
    }

    fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        let watched =
            |from: &mut &'a [u8]| read_list(from, |from| Ok((read_short_bytes(from)?, read_version(from)?)));
        let databases = |from: &mut &'a [u8]| {
            Ok(Databases { requests: read_list(from, read_number)?, watched: read_list(from, read_number)? })
        };
        Ok(Script {
            requests: read_list(from, read_short_bytes)?,
            watched: read_list(from, watched)?.pop(),
            slot: read_list(from, read_number)?.pop(),
            databases: read_list(from, databases)?.pop(),
        })
    }
}

impl Write<'_> {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(if self.messages.is_empty() { 0 } else { 10 });
        out.extend(self.tag.bytes());
        let has_reads = !self.reads.is_empty();
        let manner = u8::from(self.is_tracked) | u8::from(self.no_touch) << 1 | u8::from(has_reads) << 2;
        out.extend([(self.proto == Proto::Resp3).into(), manner, self.may_fail.into()]);
        put_short_bytes(out, self.user);
        put_short_bytes(out, self.units);
        put_list(out, &self.scripts, |out, (place, script)| {
            put_short(out, (*place).into());
            script.put(out);
        });
        if !self.messages.is_empty() {
            put_short_bytes(out, self.messages);
        }
        if has_reads {
            put_list(out, &self.reads, |out, (database, request)| {
                put_short(out, (*database).into());
                put_short_bytes(out, request);
            });
        }
    }
}

impl<'a> Errand<'a> {
    /// As a message of its own. Several of them, one after the other, are one too.
    pub fn bytes(&self, shard: GroupId) -> Vec<u8> {
        let mut length = FRAMING;
        if let Errand::Write(Write { units, messages, scripts, .. }) = self {
            let requests = scripts.iter().flat_map(|(_, script)| &script.requests);
            length +=
                units.len() + messages.len() + requests.map(|request| request.len() + FRAMING).sum::<usize>();
        }
        let mut out = Vec::with_capacity(length);
        [0, shard.0].into_iter().for_each(|part| put_u32(&mut out, part));
        self.put(&mut out);
        let length = (out.len() - 4) as u32;
        out[..4].copy_from_slice(&length.to_le_bytes());
        out
    }

    fn put(&self, out: &mut Vec<u8>) {
        let numbers =
            |out: &mut Vec<u8>, numbers: &[u64]| numbers.iter().for_each(|number| put_short(out, *number));
        match self {
            Errand::Write(write) => write.put(out),
            Errand::Index => out.push(1),
            Errand::Read { proto, is_stamped, is_tracked, no_touch, database, slots, requests } => {
                if *is_tracked || *no_touch {
                    out.extend([11, (*is_stamped).into(), (*is_tracked).into(), (*no_touch).into()]);
                } else {
                    out.push(if *is_stamped { 9 } else { 2 });
                }
                numbers(out, &[(*proto == Proto::Resp3).into(), (*database).into()]);
                put_list(out, slots, |out, (first, last)| numbers(out, &[(*first).into(), (*last).into()]));
                put_list(out, requests, |out, request| put_short_bytes(out, request));
            }
            Errand::Watch(database, key) => {
                numbers(out, &[3, (*database).into()]);
                put_short_bytes(out, key);
            }
            Errand::Renew(database, key, seen) => {
                numbers(out, &[12, (*database).into()]);
                put_short_bytes(out, key);
                put_short(out, (*seen).into());
            }
            Errand::Wake { database, waits, request } => {
                numbers(out, &[4, (*database).into(), (*waits).into()]);
                put_short_bytes(out, request);
            }
            Errand::Copies { index, replicas, on_disk, millis } => {
                numbers(
                    out,
                    &[
                        5,
                        *index,
                        *replicas,
                        on_disk.is_some().into(),
                        (*on_disk == Some(true)).into(),
                        *millis,
                    ],
                );
            }
            Errand::Kill(of_functions) => numbers(out, &[6, (*of_functions).into()]),
            Errand::Fetch((life, number), offset) => numbers(out, &[7, *life, *number, *offset as u64]),
            Errand::Queue(update) => {
                out.push(8);
                update.put(out);
            }
        }
    }

    /// A message's shard and errands.
    pub fn all_of(mut message: &'a [u8]) -> Result<(GroupId, Vec<Errand<'a>>), Malformed> {
        let (mut shard, mut errands) = (GroupId(0), Vec::new());
        while !message.is_empty() {
            let from = &mut read_bytes(&mut message)?;
            shard = GroupId(read_u32(from)?);
            errands.push(Errand::read(from)?);
        }
        Ok((shard, errands))
    }

    fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        let proto = |from: &mut &[u8]| Ok(if read_flag(from)? { Proto::Resp3 } else { Proto::Resp2 });
        Ok(match take(from)? {
            [kind @ (0 | 10)] => {
                let tag = Tag::read(from)?;
                let proto = proto(from)?;
                let [manner] = take(from)?;
                Errand::Write(Write {
                    tag,
                    proto,
                    is_tracked: manner & 1 != 0,
                    no_touch: manner & 2 != 0,
                    may_fail: read_flag(from)?,
                    user: read_short_bytes(from)?,
                    units: read_short_bytes(from)?,
                    scripts: read_list(from, |from| Ok((read_number(from)?, Script::read(from)?)))?,
                    messages: if kind == 0 { &[] } else { read_short_bytes(from)? },
                    reads: match manner & 4 {
                        0 => Vec::new(),
                        _ => read_list(from, |from| Ok((read_number(from)?, read_short_bytes(from)?)))?,
                    },
                })
            }
            [1] => Errand::Index,
            [kind @ (2 | 9 | 11)] => Errand::Read {
                is_stamped: kind == 9 || kind == 11 && read_flag(from)?,
                is_tracked: kind == 11 && read_flag(from)?,
                no_touch: kind == 11 && read_flag(from)?,
                proto: proto(from)?,
                database: read_number(from)?,
                slots: read_list(from, |from| Ok((read_number(from)?, read_number(from)?)))?,
                requests: read_list(from, read_short_bytes)?,
            },
            [3] => Errand::Watch(read_number(from)?, read_short_bytes(from)?),
            [12] => Errand::Renew(read_number(from)?, read_short_bytes(from)?, read_number(from)?),
            [4] => Errand::Wake {
                database: read_number(from)?,
                waits: read_flag(from)?,
                request: read_short_bytes(from)?,
            },
            [5] => Errand::Copies {
                index: read_short(from)?,
                replicas: read_short(from)?,
                on_disk: read_flag(from)?.then_some(read_flag(from)?),
                millis: read_short(from)?,
            },
            [6] => Errand::Kill(read_flag(from)?),
            [7] => Errand::Fetch((read_short(from)?, read_short(from)?), read_number(from)?),
            [8] => Errand::Queue(QueueUpdate::read(from)?),
            _ => return Err(Malformed),
        })
    }
}

/// Appends what WATCH has seen of a key.
pub fn put_version(out: &mut Vec<u8>, version: KeyVersion) {
    let (KeyVersion::Absent(number) | KeyVersion::Present(number)) = version;
    out.push(matches!(version, KeyVersion::Present(_)).into());
    put_u32(out, number);
}

/// Takes it.
pub fn read_version(from: &mut &[u8]) -> Result<KeyVersion, Malformed> {
    let kind = if read_flag(from)? { KeyVersion::Present } else { KeyVersion::Absent };
    read_u32(from).map(kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errands_come_back_and_no_cut_of_them_is_one() {
        let tag = Tag {
            life: 7,
            number: 8,
            floor: 2,
            units: 3,
            kept: Some(Proto::Resp3),
            is_stamped: true,
            is_tracked: true,
        };
        let databases = Some(Databases { requests: vec![1, 300], watched: vec![0] });
        let script = Script {
            requests: vec![b"a", b""],
            watched: Some(vec![(b"k", KeyVersion::Absent(9))]),
            slot: Some(0),
            databases,
        };
        let scripts = vec![(1, script)];
        let errands = vec![
            Errand::Write(Write {
                tag,
                proto: Proto::Resp3,
                is_tracked: false,
                no_touch: true,
                may_fail: true,
                user: b"u",
                units: b"units",
                scripts,
                messages: b"messages",
                reads: vec![(0, b"read"), (300, b"other")],
            }),
            Errand::Index,
            Errand::Read {
                proto: Proto::Resp3,
                is_stamped: true,
                is_tracked: true,
                no_touch: false,
                database: 0,
                slots: vec![],
                requests: vec![b"r"],
            },
            Errand::Read {
                proto: Proto::Resp2,
                is_stamped: false,
                is_tracked: false,
                no_touch: false,
                database: 3,
                slots: vec![(0, 16383)],
                requests: vec![b"r"],
            },
            Errand::Watch(2, b"key"),
            Errand::Renew(2, b"key", 300),
            Errand::Wake { database: 1, waits: true, request: b"w" },
            Errand::Copies { index: u64::MAX, replicas: 2, on_disk: Some(false), millis: 5 },
            Errand::Kill(true),
            Errand::Fetch((u64::MAX, 8), 1 << 20),
            Errand::Queue(QueueUpdate {
                session: (7, 1),
                sequence: 2,
                heard: 3,
                leaving: vec![4],
                waiting: vec![(5, 6, b"w")],
            }),
        ];
        let message: Vec<u8> = errands.iter().flat_map(|errand| errand.bytes(GroupId(4))).collect();
        assert_eq!(message[TAG], tag.bytes());
        for bytes in errands.iter().map(|errand| errand.bytes(GroupId(4))) {
            (8..bytes.len()).for_each(|end| assert_eq!(Errand::read(&mut &bytes[8..end]), Err(Malformed)));
        }
        assert_eq!(Errand::all_of(&message), Ok((GroupId(4), errands)));
    }
}
