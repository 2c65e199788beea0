//! IMPORT's table entries and arguments. The shard executes it (`shard/import`), since it spans slots and databases.

use std::borrow::Cow;

use slotcast_keyspace::import::SourceProgress;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use slotcast_wire::slot::SLOTS;

use crate::argument::{is_word, natural};
use crate::error::CommandError;
use crate::spec::{Command, Flags};

/// Bytes of an import's id; a longer one is refused.
const MAX_ID: usize = 64;
/// The same for a source's name.
pub const MAX_SOURCE_NAME: usize = 128;
/// The same for a position.
pub const MAX_POSITION: usize = 256;
/// The index of the first argument of IMPORT APPLY that holds requests.
pub const FIRST_REQUESTS: usize = 11;

/// What any other write is answered during an import.
pub const IMPORTING: CommandError = CommandError::text(
    "READONLY You can't write during an import: end it with slotcast follow --finish or --abort",
);

/// Of all subcommands.
pub const FLAGS: Flags = Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI);
const WRITES: Flags = FLAGS.or(Flags::WRITE);

/// The rows of this file. The session adds IMPORT SHARDS.
pub const ROWS: &[Command] = &[Command::container("import", SUBCOMMANDS)];

#[rustfmt::skip] // a row reads as a row
const SUBCOMMANDS: &[Command] = &[
    Command::import("begin", 4).flags(WRITES)
        .docs("server", "7.0.0", "O(1)", "Opens an import in an empty shard, which then refuses other writes."),
    Command::import("status", 3).flags(FLAGS).tips(&["nondeterministic_output"])
        .docs("server", "7.0.0", "O(N) where N is the number of sources", "Returns the state of a shard's import and the positions of its sources."),
    Command::import("apply", -(FIRST_REQUESTS as i32)).flags(WRITES.or(Flags::DENYOOM))
        .docs("server", "7.0.0", "Depends on the requests in the batch.", "Executes a batch of a source's writes if the source is at the expected position."),
    Command::import("end", 4).flags(WRITES)
        .docs("server", "7.0.0", "O(1)", "Ends a shard's import and keeps its keys."),
    Command::import("abort", 4).flags(WRITES)
        .docs("server", "7.0.0", "O(N) where N is the number of keys", "Gives up a shard's import and removes its keys."),
];

/// What an IMPORT request asks for, with the import's id.
pub enum Action<'a> {
    /// IMPORT STATUS.
    Status,
    /// IMPORT BEGIN.
    Begin(&'a str),
    /// IMPORT APPLY.
    Apply(&'a str, Advance<'a>),
    /// IMPORT END.
    End(&'a str),
    /// IMPORT ABORT.
    Abort(&'a str),
}

/// The arguments of IMPORT APPLY.
pub struct Advance<'a> {
    /// The source's name.
    pub source: &'a [u8],
    /// The position that it must have.
    pub expected: &'a [u8],
    /// What it has afterwards, but for the time.
    pub progress: SourceProgress,
    requests: Args<'a>,
}

impl<'a> Action<'a> {
    /// Of a request whose arity fits.
    pub fn parse(command: &Command, args: Args<'a>) -> Result<Self, CommandError> {
        let id = || {
            let id = str::from_utf8(args.at(3)).ok().filter(|id| (1..=MAX_ID).contains(&id.len()));
            // INFO and error replies show it.
            id.filter(|id| !id.contains(char::is_control)).ok_or_else(|| {
                CommandError(format!("ERR An import's id is a text of 1 to {MAX_ID} bytes").into())
            })
        };
        Ok(match command.name {
            "begin" => Self::Begin(id()?),
            "apply" => Self::Apply(id()?, Advance::parse(args)?),
            "end" => Self::End(id()?),
            "abort" => Self::Abort(id()?),
            _ => Self::Status,
        })
    }
}

impl<'a> Advance<'a> {
    fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let [source, expected, position, phase] = [4, 5, 6, 7].map(|at| args.at(at));
        if source.len() > MAX_SOURCE_NAME || position.len() > MAX_POSITION {
            let text = format!(
                "ERR A source's name has at most {MAX_SOURCE_NAME} bytes, and its position {MAX_POSITION}"
            );
            return Err(CommandError(text.into()));
        }
        let is_following = is_word(phase, "following");
        if !is_following && !is_word(phase, "copying") {
            return Err(CommandError::text("ERR The phase is copying or following"));
        }
        let number = |at| natural(args.at(at)).map(|number| number as u64);
        let (done, total, lag) = (number(8)?, number(9)?, number(10)?);
        let progress =
            SourceProgress { position: position.into(), is_following, done, total, lag, applied_at: 0 };
        Ok(Self { source, expected, progress, requests: args.from(FIRST_REQUESTS) })
    }

    /// The batch's requests in RESP.
    pub fn requests(&self) -> Cow<'a, [u8]> {
        match self.requests.len() {
            0 | 1 => self.requests.at(0).into(),
            _ => Vec::from_iter(self.requests).concat().into(),
        }
    }
}

/// A slot's number.
pub fn slot(arg: &[u8]) -> Result<u16, CommandError> {
    let slot = parse_i64(arg).filter(|slot| (0..SLOTS as i64).contains(slot));
    slot.map(|slot| slot as u16).ok_or(CommandError::text("ERR Invalid or out of range slot"))
}
