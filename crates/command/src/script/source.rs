//! Which script a request means, and what that says of itself.

use std::sync::Arc;

use slotcast_lua::flags::{Flags, flags_of};
use slotcast_lua::libraries::{Libraries, Library};
use slotcast_lua::program::Program;
use slotcast_lua::sources::Sha;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;

use crate::error::CommandError;
use crate::spec::{self, Command};

pub(super) const NO_SCRIPT: CommandError =
    CommandError::text("NOSCRIPT No matching script. Please use EVAL.");
/// A script that may write was to be run by a command that only reads.
pub(super) const HAS_WRITES: CommandError =
    CommandError::text("ERR Can not execute a script with write flag using *_ro command.");

/// Where scripts and functions are looked up.
pub trait Texts {
    /// The SHA1 of a text that EVAL brings, which EVALSHA is to know from now on.
    fn remember(&mut self, text: &[u8]) -> Sha;
    /// The text that EVALSHA means.
    fn recall(&mut self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)>;
    /// What FCALL knows.
    fn libraries(&self) -> Option<&Libraries>;
}

/// A request's script.
#[derive(Clone)]
pub struct Script {
    source: Source,
    /// How many keys it declares.
    pub keys: usize,
    /// What it says of itself; `None`: nothing, it has no `#!` line.
    pub flags: Option<Flags>,
    /// Whether it may not write.
    pub only_reads: bool,
}

#[derive(Clone)]
enum Source {
    /// The text is in the request.
    Sent(Sha),
    Known(Sha, Arc<[u8]>),
    Function(Arc<Library>, usize),
}

impl Script {
    /// Of a command that runs one.
    pub fn of(command: &Command, args: Args<'_>, texts: &mut dyn Texts) -> Result<Script, CommandError> {
        let is_function = is_function(command);
        let no_number = if is_function {
            CommandError::text("ERR Bad number of keys provided")
        } else {
            CommandError::NOT_INTEGER
        };
        let keys = number_of_keys(args, no_number)?;
        let flags_of = |text: &[u8]| flags_of(text).map_err(|error| CommandError(error.into()));
        let (flags, source) = match command.name {
            "eval" | "eval_ro" => (flags_of(args.at(1))?, Source::Sent(texts.remember(args.at(1)))),
            _ if is_function => {
                let found = texts.libraries().and_then(|libraries| libraries.find(args.at(1)));
                let (library, at) = found.ok_or(CommandError::text("ERR Function not found"))?;
                (Some(library.functions[at].flags()), Source::Function(library, at))
            }
            _ => {
                let (sha, text) = texts.recall(args.at(1)).ok_or(NO_SCRIPT)?;
                (flags_of(&text)?, Source::Known(sha, text))
            }
        };
        let is_read = command.flags.has(spec::Flags::READONLY);
        if is_read && flags.is_some_and(|flags| !flags.no_writes) {
            return Err(HAS_WRITES);
        }
        Ok(Script { source, keys, flags, only_reads: is_read || flags.is_some_and(|flags| flags.no_writes) })
    }

    /// Whether it says that it may run when memory is full, or that it writes nothing.
    pub fn allows_oom(&self) -> bool {
        self.only_reads || self.flags.is_some_and(|flags| flags.allow_oom)
    }

    /// What is to be run for the request that it is of.
    pub(super) fn program<'a>(&'a self, args: Args<'a>) -> Program<'a> {
        match &self.source {
            Source::Sent(sha) => Program { sha, text: args.at(1), function: None },
            Source::Known(sha, text) => Program { sha, text, function: None },
            Source::Function(library, at) => Program {
                sha: &library.sha,
                text: &library.text,
                function: Some(&library.functions[*at].name),
            },
        }
    }
}

/// Whether a command that runs scripts is FCALL or FCALL_RO.
pub fn is_function(command: &Command) -> bool {
    command.name.starts_with("fcall")
}

/// How many keys a script declares.
pub(super) fn number_of_keys(args: Args<'_>, no_number: CommandError) -> Result<usize, CommandError> {
    match usize::try_from(parse_i64(args.at(2)).ok_or(no_number)?) {
        Err(_) => Err(CommandError::text("ERR Number of keys can't be negative")),
        Ok(count) if count > args.len() - 3 => {
            Err(CommandError::text("ERR Number of keys can't be greater than number of args"))
        }
        Ok(count) => Ok(count),
    }
}
