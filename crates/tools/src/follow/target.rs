//! The client of the IMPORT command. Every subcommand can be repeated, so each call is retried through the target's failovers.

use std::collections::BTreeMap;
use std::fmt;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_keyspace::rdb::dialect::Dialect;
use slotcast_keyspace::refusals::Refusals;
use slotcast_wire::args::OwnedArgs;

use crate::client::dialect;
use crate::client::failure::Failure;
use crate::client::reply::{bytes, elements, printable, setting};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::Target;
use crate::follow::leaders::Leaders;
use crate::follow::shards::Shards;

/// Bytes of a batch's requests in one argument: the lowest `proto-max-bulk-len`.
const ARGUMENT_BYTES: usize = 1 << 20;
/// A whole request may be 1 MiB longer than that setting. This is what the other arguments leave of it.
const EXCESS_BYTES: usize = 1020 << 10;

/// Why the target has not done something, with its own words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportError {
    /// It has no IMPORT: a Redis, or an earlier release.
    Unsupported(ServerError),
    /// The import was ended or aborted, or has never begun.
    NoImport(ServerError),
    /// A request has failed, so the import can only be aborted.
    Broken(ServerError),
    /// Its memory or disk is full, and it has applied nothing of the batch.
    Full(ServerError),
    /// No leader has answered in time. The outcome is not known.
    Unreachable(ServerError),
    /// Any other refusal.
    Refused(ServerError),
}

impl ImportError {
    /// The kind of the target's own error.
    pub fn kind(&self) -> ErrorKind {
        let (Self::Unsupported(why)
        | Self::NoImport(why)
        | Self::Broken(why)
        | Self::Full(why)
        | Self::Unreachable(why)
        | Self::Refused(why)) = self;
        why.kind
    }
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsupported(why) => write!(f, "the target has no IMPORT command: {why}"),
            Self::Unreachable(why) => write!(f, "the target cannot be reached: {why}"),
            Self::Full(why) => write!(f, "the target is full: {why}"),
            Self::Broken(why) => write!(f, "the target says: {why}. Give the import up with --abort"),
            Self::NoImport(why) | Self::Refused(why) => {
                write!(f, "the target says: {why}")
            }
        }
    }
}

impl From<ImportError> for String {
    fn from(error: ImportError) -> Self {
        error.to_string()
    }
}

impl From<Failure> for ImportError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Passing(why) => Self::Unreachable(why),
            Failure::Lasting(why) if why.kind == ErrorKind::NoImport => Self::NoImport(why),
            Failure::Lasting(why) if why.kind == ErrorKind::ImportBroken => Self::Broken(why),
            Failure::Lasting(why) if why.kind.is_full() => Self::Full(why),
            Failure::Lasting(why) if why.kind == ErrorKind::UnknownCommand => Self::Unsupported(why),
            Failure::Lasting(why) => Self::Refused(why),
        }
    }
}

/// How far a source has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The first copy is under way.
    #[default]
    Copying,
    /// Its later writes are being applied.
    Following,
}

/// What the target only shows to people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The source's phase.
    pub phase: Phase,
    /// How much of the first copy is done.
    pub done: u64,
    /// How much there is in all, in the same unit.
    pub total: u64,
    /// How long the batch's oldest write has waited.
    pub lag_ms: u64,
}

/// Requests for one shard, which take a source from one position to the next.
#[derive(Clone, Copy)]
pub struct Batch<'a> {
    /// The import's id.
    pub id: &'a str,
    /// The source's name.
    pub source: &'a [u8],
    /// Nothing happens unless the source has this position.
    pub expected: &'a [u8],
    /// Must differ from `expected` if there are requests, or a retry would run them twice.
    pub new: &'a [u8],
    /// What to show afterwards.
    pub progress: Progress,
    /// Encoded requests, which begin in database 0.
    pub requests: &'a [u8],
}

/// The state of a shard's import.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// None has begun, or it was aborted.
    None,
    /// It takes batches.
    Open,
    /// A request has failed.
    Broken,
    /// The shard has kept the keys, and takes writes again.
    Ended,
}

/// What a shard knows of one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceStatus {
    /// The name that its batches give.
    pub name: Vec<u8>,
    /// That of its last batch.
    pub position: Vec<u8>,
    /// That of its last batch.
    pub progress: Progress,
    /// The time since its last batch.
    pub silent_ms: u64,
}

/// A shard's reply to IMPORT STATUS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The import's state.
    pub state: State,
    /// Empty if there is no import.
    pub id: String,
    /// Why it is broken, if it is.
    pub error: String,
    /// Those that have sent a batch.
    pub sources: Vec<SourceStatus>,
    /// The writes that a client could not have made.
    pub refusals: Refusals,
}

impl Status {
    /// The source with this name.
    pub fn source(&self, name: &[u8]) -> Option<&SourceStatus> {
        self.sources.iter().find(|source| source.name == name)
    }
}

/// A target that has IMPORT. A clone opens its own connections, so each thread takes one.
#[derive(Clone)]
pub struct Importer {
    leaders: Leaders,
    shards: Shards,
    dialect: Dialect,
}

impl Importer {
    /// `target` is any node's cluster, standalone or Sentinel port.
    pub fn connect(target: Target) -> Result<Self, ImportError> {
        let mut leaders = Leaders::find(target).map_err(ImportError::Unreachable)?;
        let shards = ask_shards(&mut leaders)?;
        let dialect = dialect::ask(|words| leaders.request(0, OwnedArgs::from_iter(words).encoded()))?;
        Ok(Self { leaders, shards, dialect })
    }

    /// What all its nodes took when it connected.
    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    /// The shards as they were when it connected, or began the import.
    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    /// The login, with the address of a node's `port` if that was found.
    pub fn target(&self) -> &Target {
        &self.leaders.target
    }

    /// The login, with the address of the node that has last answered for the first shard. The named one may be down by now.
    pub fn live_target(&self) -> Target {
        self.leaders.last_leader(*self.shards.ranges(0)[0].start())
    }

    /// Opens the import in all shards. If one refuses, the others take writes again, unless they have keys of this import.
    pub fn begin(&mut self, id: &str) -> Result<(), ImportError> {
        self.shards = ask_shards(&mut self.leaders)?;
        let mut begun = self.tell_all("BEGIN", id);
        if begun.is_ok() && ask_shards(&mut self.leaders)? != self.shards {
            begun =
                Err(ImportError::Refused("its slots are moving; try again when they have arrived".into()));
        }
        if let Err(ImportError::Refused(_) | ImportError::Full(_)) = begun {
            for shard in 0..self.shards.count() {
                let status = self.status(shard)?;
                if status.state == State::Open && status.id == id && status.sources.is_empty() {
                    self.abort(shard, id)?;
                }
            }
        }
        begun
    }

    /// Has all shards keep their keys and take writes again.
    pub fn end(&mut self, id: &str) -> Result<(), ImportError> {
        // A shard that has ended could not be aborted with the broken one.
        match self.statuses()?.into_iter().find(|status| status.state == State::Broken) {
            Some(broken) => Err(ImportError::Broken(broken.error.into())),
            None => self.tell_all("END", id),
        }
    }

    /// Has a shard remove what has come and take writes again.
    pub fn abort(&mut self, shard: usize, id: &str) -> Result<(), ImportError> {
        self.ask("ABORT", shard, &[id.as_bytes()]).map(drop)
    }

    /// One shard's state and positions, with every batch that it has committed.
    pub fn status(&mut self, shard: usize) -> Result<Status, ImportError> {
        let reply = self.ask("STATUS", shard, &[])?;
        read_status(&reply).ok_or_else(|| ImportError::Refused("an unknown reply to IMPORT STATUS".into()))
    }

    /// The same of each shard.
    pub fn statuses(&mut self) -> Result<Vec<Status>, ImportError> {
        (0..self.shards.count()).map(|shard| self.status(shard)).collect()
    }

    /// Returns the source's position afterwards. If that is not the new one, somebody else has moved it.
    pub fn apply(&mut self, shard: usize, batch: &Batch<'_>) -> Result<Vec<u8>, ImportError> {
        self.check_length(shard, batch.requests.len())?;
        let Progress { phase, done, total, lag_ms } = batch.progress;
        let phase = if phase == Phase::Copying { "copying" } else { "following" };
        let numbers = [done, total, lag_ms].map(|number| number.to_string());
        let mut words = vec![batch.id.as_bytes(), batch.source, batch.expected, batch.new, phase.as_bytes()];
        words.extend(numbers.iter().map(String::as_bytes));
        words.extend(batch.requests.chunks(ARGUMENT_BYTES));
        Ok(bytes(&self.ask("APPLY", shard, &words)?).to_vec())
    }

    /// How a shard refuses a batch that adds data, if it is full. A shard judges the room before the position, and no source has the
    /// position that this batch expects, so nothing is applied.
    pub fn lack_of_room(&mut self, shard: usize, id: &str) -> Result<Option<ServerError>, ImportError> {
        let request = OwnedArgs::from_iter(["FUNCTION", "LOAD", ""]);
        let batch = Batch {
            id,
            source: b"probe",
            expected: b"never",
            new: b"never",
            progress: Progress::default(),
            requests: request.encoded(),
        };
        match self.apply(shard, &batch) {
            Err(ImportError::Full(refusal)) => Ok(Some(refusal)),
            Err(outage @ ImportError::Unreachable(_)) => Err(outage),
            _ => Ok(None),
        }
    }

    /// The first shard's leader's reply to a request without keys.
    pub fn command(&mut self, words: &[&str]) -> Result<OwnedFrame, Failure> {
        self.leaders.request(0, OwnedArgs::from_iter(words).encoded())
    }

    /// The settings of that node whose names match; none if it refuses to tell them.
    pub fn settings(&mut self, patterns: &[&str]) -> Result<BTreeMap<String, String>, ImportError> {
        let reply = match self.command(&[&["CONFIG", "GET"], patterns].concat()) {
            Err(Failure::Lasting(_)) => OwnedFrame::Null,
            reply => reply?,
        };
        let text = |word| printable(bytes(word));
        Ok(elements(&reply).as_chunks::<2>().0.iter().map(|pair| (text(&pair[0]), text(&pair[1]))).collect())
    }

    /// A node closes the connection of a request that is too long, which would look like a failover.
    fn check_length(&mut self, shard: usize, length: usize) -> Result<(), ImportError> {
        if length <= ARGUMENT_BYTES + EXCESS_BYTES {
            return Ok(());
        }
        let request = OwnedArgs::from_iter(["CONFIG", "GET", "proto-max-bulk-len"]);
        let reply = self.leaders.request(*self.shards.ranges(shard)[0].start(), request.encoded());
        match reply.ok().and_then(|reply| setting::<usize>(&reply)) {
            Some(limit) if length - EXCESS_BYTES > limit => Err(ImportError::Refused(format!(
                "proto-max-bulk-len is {limit}, too little for a write that cannot be divided. Raise it to {}mb on all \
                 nodes, and run this again",
                length.div_ceil(1 << 20)
            ).into())),
            _ => Ok(()),
        }
    }

    fn tell_all(&mut self, verb: &str, id: &str) -> Result<(), ImportError> {
        (0..self.shards.count()).try_for_each(|shard| self.ask(verb, shard, &[id.as_bytes()]).map(drop))
    }

    fn ask(&mut self, verb: &str, shard: usize, rest: &[&[u8]]) -> Result<OwnedFrame, ImportError> {
        let slot = *self.shards.ranges(shard)[0].start();
        let number = slot.to_string();
        let request = OwnedArgs::from_iter(["IMPORT", verb, &number].map(str::as_bytes).iter().chain(rest));
        Ok(self.leaders.request(slot, request.encoded())?)
    }
}

fn ask_shards(leaders: &mut Leaders) -> Result<Shards, ImportError> {
    let reply = leaders.request(0, OwnedArgs::from_iter(["IMPORT", "SHARDS"]).encoded())?;
    let range = |pair: &[OwnedFrame]| Some(number(&pair[0])?..=number(pair.get(1)?)?);
    let ranges = elements(&reply).iter().map(|shard| elements(shard).chunks(2).map(range).collect());
    let shards = ranges.collect::<Option<_>>().and_then(Shards::new);
    let shards = shards
        .ok_or_else(|| ImportError::Refused("not all slots have a shard; see `slotcast status`".into()))?;
    match leaders.request(0, OwnedArgs::from_iter(["IMPORT", "SHARDS", "1"]).encoded()) {
        // A node of an earlier release takes no database here, and has further ones only while there is one shard.
        Err(Failure::Lasting(_)) => Ok(shards),
        holders => {
            let holders = holders?;
            let slot = elements(&holders).iter().flat_map(elements).next().and_then(number);
            Ok(shards.with_numbered_at(slot))
        }
    }
}

fn number<T: TryFrom<i64>>(reply: &OwnedFrame) -> Option<T> {
    let OwnedFrame::Integer(number) = reply else { return None };
    T::try_from(*number).ok()
}

fn read_status(reply: &OwnedFrame) -> Option<Status> {
    let value = |name: &str| {
        Some(&elements(reply).as_chunks::<2>().0.iter().find(|pair| bytes(&pair[0]) == name.as_bytes())?[1])
    };
    let state = match bytes(value("state")?) {
        b"none" => State::None,
        b"open" => State::Open,
        b"broken" => State::Broken,
        b"ended" => State::Ended,
        _ => return None,
    };
    let sources = elements(value("sources")?).iter().map(read_source).collect::<Option<_>>()?;
    Some(Status {
        state,
        id: printable(bytes(value("id")?)),
        error: printable(bytes(value("error")?)),
        sources,
        refusals: read_refusals(value("refusals").unwrap_or(&OwnedFrame::Null))?,
    })
}

fn read_refusals(reply: &OwnedFrame) -> Option<Refusals> {
    let mut refusals = Refusals::default();
    for entry in elements(reply) {
        let [kind, count, need, example, ..] = elements(entry) else { return None };
        refusals.add(bytes(kind), number(count)?, number(need)?, || bytes(example).into());
    }
    Some(refusals)
}

fn read_source(reply: &OwnedFrame) -> Option<SourceStatus> {
    let [name, position, phase, done, total, lag, silent, ..] = elements(reply) else { return None };
    let phase = if bytes(phase) == b"following" { Phase::Following } else { Phase::Copying };
    let progress = Progress { phase, done: number(done)?, total: number(total)?, lag_ms: number(lag)? };
    Some(SourceStatus {
        name: bytes(name).into(),
        position: bytes(position).into(),
        progress,
        silent_ms: number(silent)?,
    })
}
