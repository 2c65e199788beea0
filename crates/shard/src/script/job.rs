//! A script, or a transaction with scripts in it, that is to run later or on another thread; and what it has come to.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use slotcast_command::script::run::{Caller, Memory, Progress};
use slotcast_command::spec::Command;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_wire::args::{Args, OwnedArgs};
use smallvec::SmallVec;

/// See the module's documentation.
#[derive(Clone)]
pub struct Job {
    /// One, unless it is a transaction.
    pub requests: SmallVec<[(&'static Command, OwnedArgs); 1]>,
    /// Of a transaction: keys, and the state they must have.
    pub watched: Option<Vec<(Box<[u8]>, KeyVersion)>>,
    /// In a cluster: that of the keys which it names.
    pub slot: Option<u16>,
    /// Who asks.
    pub caller: Arc<dyn Caller + Send + Sync>,
    /// How much room it has.
    pub memory: Memory,
}

impl Job {
    /// Its requests.
    pub fn resolved(&self) -> SmallVec<[(&'static Command, Args<'_>); 1]> {
        self.requests.iter().map(|(command, args)| (*command, args.as_args())).collect()
    }

    /// Its writes count: appends its replies and sends its messages. What a transaction says of the replies.
    pub fn answer(&self, answer: Answer, out: &mut Vec<u8>) -> Option<Option<Vec<usize>>> {
        answer.messages.iter().for_each(|message| self.caller.publish(message.as_args()));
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
    /// What it publishes.
    pub messages: Vec<OwnedArgs>,
    /// See [`Progress::read`].
    pub read: BTreeSet<Box<[u8]>>,
}

impl Answer {
    /// Of requests that have come to their end, with these replies.
    pub fn of(Progress { ends, messages, read, .. }: Progress, bytes: Vec<u8>) -> Answer {
        Answer { bytes, ends: Some(ends), messages, read: read.unwrap_or_default() }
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
