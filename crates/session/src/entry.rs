//! A row as the dispatcher finds it: a data command's or a session command's, with its whole name.

use parking_lot::Mutex;
use slotcast_command::spec::{Command, Flags};
use slotcast_command::unbatched::{ADMINISTERS, SPANS_SHARDS};
use slotcast_topology::PortKind;

use crate::CLUSTER_DISABLED;
use crate::row::{Refused, Row, SessionFn};

/// See the module.
#[derive(Clone, Copy)]
pub struct Entry {
    /// The whole name in lower case: `get`, `cluster|slots`.
    pub name: &'static str,
    /// What the table says of the command.
    pub command: &'static Command,
    /// Its function if the session executes it; data commands carry theirs in the row.
    pub session: Option<SessionFn>,
    /// What it is counted under: see [`names`].
    pub number: u16,
    /// It is timed on each call, and counted when it has run: INFO doesn't count itself, and CONFIG RESETSTAT does.
    pub may_be_slow: bool,
    /// Executed even between MULTI and EXEC, not queued.
    pub at_once: bool,
    /// See [`Entry::why_unbatched`].
    pub unbatched: Option<&'static str>,
    /// Of a container; HELP is among them.
    pub subcommands: &'static [Entry],
    /// Subcommands that are refused with an explanation.
    pub refused: &'static [Refused],
}

/// The whole names of all commands, by the number they are counted under.
static NAMES: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());

fn number(name: &'static str) -> u16 {
    let mut names = NAMES.lock();
    let known = names.iter().position(|other| *other == name);
    known.unwrap_or_else(|| {
        names.push(name);
        names.len() - 1
    }) as u16
}

/// See [`Entry::number`].
pub fn names() -> Vec<&'static str> {
    NAMES.lock().clone()
}

impl Entry {
    /// Its function for a connection at this port.
    pub fn session_at(&self, port: PortKind) -> Option<SessionFn> {
        let refused: SessionFn = |_, _, _, _| Err(CLUSTER_DISABLED);
        // No client finds a cluster by these, and this port may be the only one that an operator reaches.
        let is_hidden = port.standalone
            && self
                .name
                .strip_prefix("cluster|")
                .is_some_and(|name| !matches!(name, "help" | "health" | "arrange"));
        self.session.map(|run| if is_hidden { refused } else { run })
    }

    /// Why its requests end a write batch. `is_whole`: one shard has all of the selected database, and the client is at the standalone port.
    #[inline]
    pub fn why_unbatched(&self, is_whole: bool) -> Option<&'static str> {
        let spans_shards = self.command.keys.is_empty() && self.session.is_none() && !is_whole;
        self.unbatched.or(spans_shards.then_some(SPANS_SHARDS))
    }

    /// Of a data command. Entries live as long as the process, so their parts are leaked, once each.
    pub fn of_command(command: &'static Command, help: &Row) -> Self {
        let subcommands =
            command.subcommands.iter().map(|sub| Self::subcommand_of(command, sub, None)).collect();
        Self::new(command.name, command, None).with_subcommands(subcommands, help)
    }

    /// Of a session command; `shared` are the subcommands that a container has among the data commands.
    pub fn of_row(row: &'static Row, shared: &'static [Command], help: &Row) -> Self {
        let own = row.subcommands.iter().map(|sub| Self::subcommand_of(&row.command, &sub.command, sub.run));
        let shared = shared.iter().map(|sub| Self::subcommand_of(&row.command, sub, None));
        let subcommands = own.chain(shared).collect();
        let entry = Self {
            at_once: row.at_once,
            refused: row.refused,
            ..Self::new(row.command.name, &row.command, row.run)
        };
        entry.with_subcommands(subcommands, help)
    }

    fn new(name: &'static str, command: &'static Command, session: Option<SessionFn>) -> Self {
        // The session's commands may take long whatever their complexity: INFO's is O(1).
        let is_constant = session.is_none() && (command.complexity.starts_with("O(1)") || name == "del");
        let (number, may_be_slow) = (number(name), !command.flags.has(Flags::FAST) && !is_constant);
        let unbatched = command.unbatched.or(command.flags.has(Flags::ADMIN).then_some(ADMINISTERS));
        Self {
            name,
            command,
            session,
            number,
            may_be_slow,
            at_once: false,
            unbatched,
            subcommands: &[],
            refused: &[],
        }
    }

    fn subcommand_of(container: &Command, command: &'static Command, session: Option<SessionFn>) -> Self {
        let entry = Self::new(format!("{}|{}", container.name, command.name).leak(), command, session);
        Self { unbatched: entry.unbatched.or(container.unbatched), ..entry }
    }

    /// Every container has HELP, which belongs to its group.
    fn with_subcommands(self, mut subcommands: Vec<Self>, help: &Row) -> Self {
        if !subcommands.is_empty() && !subcommands.iter().any(|sub| sub.command.name == "help") {
            let Command { group, categories, .. } = *self.command;
            let command = Box::leak(Box::new(Command { group, categories, ..help.command }));
            subcommands.push(Self::subcommand_of(self.command, command, help.run));
        }
        subcommands.sort_by_key(|sub| sub.name);
        Self { subcommands: subcommands.leak(), ..self }
    }

    /// A container's subcommand, in any case.
    pub fn subcommand(&self, word: &[u8]) -> Option<&'static Self> {
        self.subcommands.iter().find(|entry| word.eq_ignore_ascii_case(entry.command.name.as_bytes()))
    }
}
