//! Whether rights allow a request: **the** decision, for what clients send and for what scripts call. It doesn't know users.
//!
//! A request is allowed if one selector allows all of it: the command, each key in the way it is used, each channel. Where
//! the keys are the rows say, as for routing; so a command cannot touch a key that is not looked at here.

use slotcast_wire::args::Args;

use crate::error::CommandError;
use crate::spec::{Command, Flags, KeySpec};
use crate::string::comparison::Comparison;

/// What one selector allows.
pub trait Rights {
    /// Whether a command may run; `first`: its first argument.
    fn admits_command(&self, name: &str, first: Option<&[u8]>) -> bool;
    /// Whether a key may be touched so.
    fn admits_key(&self, key: &[u8], access: Access) -> bool;
    /// Whether every key may be read.
    fn reads_all(&self) -> bool;
    /// Whether a channel may be used; as a pattern, only one that is allowed by its letter.
    fn admits_channel(&self, channel: &[u8], is_pattern: bool) -> bool;
}

/// What is done to a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Its value is returned or copied.
    pub read: bool,
    /// It is changed or removed.
    pub write: bool,
}

impl Access {
    /// Read and written.
    pub const BOTH: Self = Self { read: true, write: true };

    /// Whether who may do this may do the other.
    pub fn includes(self, other: Self) -> bool {
        (self.read || !other.read) && (self.write || !other.write)
    }
}

/// What is not allowed. Ordered: of several selectors' reasons the last in this order is told, as it came closest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The command.
    Command,
    /// The key that is the argument at this position.
    Key(usize),
    /// The channel that is.
    Channel(usize),
}

/// Whether one of the selectors allows this request; `name`: the command's whole name, `config|set`.
pub fn admit_by_any(
    selectors: impl Iterator<Item = impl Rights>,
    name: &str,
    command: &Command,
    args: Args<'_>,
) -> Result<(), Denied> {
    let mut closest = Denied::Command;
    for selector in selectors {
        match admitted_by(&selector, name, command, args) {
            Ok(()) => return Ok(()),
            Err(denied) => closest = closest.max(denied),
        }
    }
    Err(closest)
}

fn admitted_by(selector: &impl Rights, name: &str, command: &Command, args: Args<'_>) -> Result<(), Denied> {
    let first = args.get(if name.contains('|') { 2 } else { 1 });
    if !command.flags.has(Flags::NO_AUTH) && !selector.admits_command(name, first) {
        return Err(Denied::Command);
    }
    for spec in command.keys.iter().filter(|spec| !spec.flags.contains("not_key")) {
        let access = access(spec, name, args);
        let only = Command { keys: std::slice::from_ref(spec), ..*command };
        // Where the keys can't be told, the command is refused for that before it touches any.
        for at in only.key_positions(args).unwrap_or_default() {
            if !selector.admits_key(args.at(at as usize), access) {
                return Err(Denied::Key(at as usize));
            }
        }
    }
    if let Some(at) = command.names_by_content(args).filter(|_| !selector.reads_all()) {
        return Err(Denied::Key(at));
    }
    for at in channels(name, args.len()) {
        if !selector.admits_channel(args.at(at), name == "psubscribe") {
            return Err(Denied::Channel(at));
        }
    }
    Ok(())
}

/// What a command does to the keys of a specification.
fn access(spec: &KeySpec, name: &str, args: Args<'_>) -> Access {
    let has = |word: &str| spec.flags.split(' ').any(|flag| flag == word);
    let (read, write) = (has("ACCESS"), has("INSERT") || has("UPDATE") || has("DELETE"));
    let says = |word: &[u8], from| args.from(from).iter().any(|arg| arg.eq_ignore_ascii_case(word));
    match name {
        // It returns the old value only if it is asked to; and who may compare it can guess it.
        "set" => {
            let compares = || args.from(3).iter().any(|word| Comparison::named(word).is_some());
            Access { read: read && (says(b"get", 3) || compares()), write }
        }
        "delex" => Access { read: args.len() > 2, write },
        "bitfield" => Access { read, write: write && (says(b"set", 2) || says(b"incrby", 2)) },
        _ => Access { read, write },
    }
}

/// Positions of the arguments that are channels to listen or send to.
fn channels(name: &str, count: usize) -> std::ops::Range<usize> {
    match name {
        "subscribe" | "psubscribe" | "ssubscribe" => 1..count,
        "publish" | "spublish" => 1..count.min(2),
        _ => 0..0,
    }
}

impl Denied {
    /// The answer.
    pub fn error(self, name: &str) -> CommandError {
        let what = match self {
            Self::Command => format!("run the '{name}' command"),
            Self::Key(_) => "access one of the keys used as arguments".to_owned(),
            Self::Channel(_) => "access one of the channels used as arguments".to_owned(),
        };
        CommandError(format!("NOPERM this user has no permissions to {what}").into())
    }

    /// The answer within EXEC, to a request that was allowed when it was queued.
    pub fn later_error(self) -> CommandError {
        let why = match self {
            Self::Command => "no permission to execute the command or subcommand",
            Self::Key(_) => "no permission to touch the specified keys",
            Self::Channel(_) => "no permission to access one of the channels used as arguments",
        };
        CommandError(format!("NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This command is no longer allowed for the following reason: {why}").into())
    }

    /// What a script is told.
    pub fn script_error(self) -> CommandError {
        let what = match self {
            Self::Command => "run this command or subcommand",
            Self::Key(_) => "access at least one of the keys mentioned in the command arguments",
            Self::Channel(_) => "publish to the channel mentioned in the command",
        };
        CommandError(format!("ERR The user executing the script can't {what}").into())
    }

    /// What ACL DRYRUN says.
    pub fn verbose(self, name: &str, args: Args<'_>) -> Vec<u8> {
        let (what, object, kind) = match self {
            Self::Command => ("run the '", name.as_bytes(), "' command"),
            Self::Key(at) => ("access the '", args.at(at), "' key"),
            Self::Channel(at) => ("access the '", args.at(at), "' channel"),
        };
        [b"This user has no permissions to ", what.as_bytes(), object, kind.as_bytes()].concat()
    }
}
