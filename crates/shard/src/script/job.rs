//! A script, or a transaction with scripts in it, that is to run later or on another thread; and what it has come to.
//!
//! A blocking request in a write batch is a job too, because only the leader can tell whether it has to wait. So is a read in a query.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_command::blocking::awaited::Awaited;
use slotcast_command::needs::likely_key;
use slotcast_command::script::caller::Caller;
use slotcast_command::script::run::{Halt, Memory, Progress, Setting, Stage, perform};
use slotcast_command::script::tally::Tally;
use slotcast_command::spec::Command;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_lua::sources::Sources;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;
use smallvec::SmallVec;

use crate::forwarding::outcome::{NEXT_REQUEST, TALLY, Told};

/// Bytes that the tally of most scripts fits in.
const USUAL_TALLY: usize = 128;

/// See the module's documentation.
#[derive(Clone)]
pub struct Job {
    /// One, unless it is a transaction.
    pub requests: SmallVec<(&'static Command, OwnedArgs), 1>,
    /// Of a transaction: keys, and the state they must have.
    pub watched: Option<Vec<(Box<[u8]>, KeyVersion)>>,
    /// Where keys are divided into slots: that of those which it names.
    pub slot: Option<u16>,
    /// Where one shard of a cluster has all of its databases: it may come to any slot.
    pub databases: Option<Databases>,
    /// Who asks.
    pub caller: Arc<dyn Caller + Send + Sync>,
    /// How much room it has.
    pub memory: Memory,
    /// Of a [query](crate::forwarding::tag::Tag::is_query): where its answer is left, for its sender to carry out.
    pub for_sender: Option<Arc<Mutex<Option<Answer>>>>,
}

/// The database of each part of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Databases {
    /// Of its requests.
    pub requests: Vec<u32>,
    /// Of its watched keys.
    pub watched: Vec<u32>,
}

impl Job {
    /// Whether none of its requests may write.
    pub fn only_reads(&self) -> bool {
        !self.requests.iter().any(|(command, args)| command.may_change(args.as_args()))
    }

    /// What it would wait for, if it is a blocking request. In a transaction none waits.
    pub fn awaited(&self) -> Option<Awaited> {
        let (command, args) = self.requests.first().filter(|_| self.watched.is_none())?;
        Awaited::by(command, args.as_args()).ok()?
    }

    /// A key of the first database that it will probably come to: good enough for fetching memory ahead.
    pub fn likely_key(&self) -> Option<&[u8]> {
        let (command, args) =
            self.requests.first().filter(|_| self.own_databases().all(|database| database == 0))?;
        args.as_args().get(likely_key(command)?)
    }

    /// Its watched keys with their databases.
    pub fn watches(&self) -> impl Iterator<Item = (u32, &[u8], KeyVersion)> {
        let database =
            |nth: usize| self.databases.as_ref().and_then(|databases| databases.watched.get(nth).copied());
        self.watched
            .iter()
            .flatten()
            .enumerate()
            .map(move |(nth, (key, version))| (database(nth).unwrap_or(0), &**key, *version))
    }

    /// Whether all its requests and watched keys are in numbered databases, whose slots do not move.
    pub fn is_numbered(&self) -> bool {
        self.databases.as_ref().is_some_and(|all| !all.requests.contains(&0) && !all.watched.contains(&0))
    }

    /// Whether it names a text that is not `known` here, and that the leader of another shard may have.
    pub fn may_lack_texts(&self, known: &Sources) -> bool {
        let has_other_shards =
            || self.databases.is_none() || self.is_numbered() && self.caller.separates_databases();
        has_other_shards() && self.unknown_texts(known).next().is_some()
    }

    /// The first database, and those that its requests have selected.
    pub fn own_databases(&self) -> impl Iterator<Item = u32> {
        [0].into_iter().chain(self.databases.iter().flat_map(|databases| databases.requests.iter().copied()))
    }

    /// Performs its requests on a draft, each in its database.
    pub fn perform(
        &self,
        stage: &mut dyn Stage,
        (setting, progress): (Setting<'_>, &mut Progress),
        reply: &mut Reply<'_>,
    ) -> Result<(), Halt> {
        let requests = self.resolved();
        let Some(databases) = &self.databases else {
            return perform(&requests, stage, (setting, progress), reply);
        };
        (1..=requests.len()).zip(&databases.requests).try_for_each(|(end, database)| {
            perform(
                &requests[..end],
                stage,
                (Setting { database: Some(*database), ..setting }, progress),
                reply,
            )
        })
    }

    /// Its requests.
    pub fn resolved(&self) -> SmallVec<(&'static Command, Args<'_>), 1> {
        self.requests.iter().map(|(command, args)| (*command, args.as_args())).collect()
    }

    /// The SHA1s that its requests name whose texts are neither among these nor elsewhere on the node.
    pub fn unknown_texts<'a>(&'a self, known: &'a Sources) -> impl Iterator<Item = &'a [u8]> {
        let by_sha = self.requests.iter().filter(|(command, _)| command.name.starts_with("evalsha"));
        by_sha
            .map(|(_, args)| args.as_args().at(1))
            .filter(|sha| known.find(sha, false).is_none() && self.caller.recall(sha).is_none())
    }

    /// Its writes count: appends its replies, counts its calls and sends its messages. What a transaction says of the replies.
    pub fn answer(&self, answer: Answer, out: &mut Vec<u8>) -> Option<Option<Vec<usize>>> {
        if let Some(left) = &self.for_sender {
            *left.lock() = Some(answer);
            return None;
        }
        for (nth, message) in &answer.messages {
            self.caller.publish(*nth, message.as_args());
        }
        if answer.ends.is_some() {
            self.caller.note_commit();
        }
        answer.tally.report(&*self.caller);
        out.extend_from_slice(&answer.bytes);
        self.watched.is_some().then_some(answer.ends)
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Job({} requests)", self.requests.len())
    }
}

/// What a job answers, once its writes count.
#[derive(Debug, Default)]
pub struct Answer {
    /// The replies.
    pub bytes: Vec<u8>,
    /// Where each ends; `None`: a watched key has changed.
    pub ends: Option<Vec<usize>>,
    /// What it publishes, as in [`Progress::messages`].
    pub messages: Vec<(usize, OwnedArgs)>,
    /// See [`Progress::read`].
    pub read: BTreeSet<Box<[u8]>>,
    /// How long it ran.
    pub took: Duration,
    /// What it adds to the statistics.
    pub tally: Tally,
}

impl Answer {
    /// Bytes that it holds, about.
    pub fn memory(&self) -> usize {
        let messages = self.messages.iter().map(|(_, message)| message.heap_bytes());
        self.bytes.len() + messages.chain(self.read.iter().map(|key| key.len())).sum::<usize>()
    }

    /// What the sender of a forwarded job is to answer, send and count. `tally`: [`Answer::sent_tally`], or nothing.
    pub fn told<'a>(&'a self, is_transaction: bool, tally: &'a [u8]) -> Told<'a> {
        let mut messages = Vec::new();
        let mut last = 0;
        for (nth, message) in &self.messages {
            messages.extend(std::iter::repeat_n(NEXT_REQUEST, nth - last));
            messages.push(message.encoded());
            last = *nth;
        }
        if !tally.is_empty() {
            messages.push(tally);
        }
        Told {
            bytes: &self.bytes,
            transaction: is_transaction.then(|| self.ends.clone()),
            messages,
            read: self.read.iter().map(|key| &**key).collect(),
        }
    }

    /// Its tally as one of [`Told::messages`]; empty if there is nothing to count.
    pub fn sent_tally(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        if !self.tally.is_empty() {
            bytes.reserve(USUAL_TALLY);
            bytes.push(TALLY);
            self.tally.put(&mut bytes);
        }
        bytes
    }

    /// Of requests that have come to their end, with these replies.
    pub fn of(
        Progress { ends, messages, read, tally, .. }: Progress,
        bytes: Vec<u8>,
        took: Duration,
    ) -> Answer {
        Answer { bytes, ends: Some(ends), messages, read: read.unwrap_or_default(), took, tally }
    }
}

/// A job that has run.
#[derive(Debug)]
pub struct Performed {
    /// The job.
    pub job: Job,
    /// What it has come to.
    pub answer: Answer,
    /// Whether it has effects in the log.
    pub has_unit: bool,
}
