//! What the rules of users can speak of: the commands by their whole names, and the categories they are in.
//!
//! The table of all commands makes it once. It stands below the sessions, so that a session can hold a user.

use std::collections::BTreeMap;

use slotcast_command::spec::Command;
use slotcast_wire::args::Args;

use crate::introspection::categories::{ORDER, categories};

/// A command or a subcommand.
struct Spoken {
    command: &'static Command,
    categories: Vec<&'static str>,
}

/// See the module's documentation.
#[derive(Default)]
pub struct Vocabulary {
    commands: BTreeMap<&'static str, Spoken>,
}

impl Vocabulary {
    /// Of commands with their whole names in lower case: `get`, `config|set`.
    pub fn new(commands: impl IntoIterator<Item = (&'static str, &'static Command)>) -> Self {
        let spoken = |(name, command)| (name, Spoken { command, categories: categories(command) });
        Self { commands: commands.into_iter().map(spoken).collect() }
    }

    /// All names.
    pub fn all(&self) -> impl Iterator<Item = &'static str> {
        self.commands.keys().copied()
    }

    /// Whether there is a command, or a subcommand, of this whole name.
    pub fn has(&self, name: &str) -> bool {
        self.commands.contains_key(name)
    }

    /// A command and its subcommands.
    pub fn with_subcommands(&self, name: &str) -> impl Iterator<Item = &'static str> {
        let belongs = move |known: &&str| {
            known.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        // Names between `client` and `client|…` sort apart from both, so all are looked at; rules change rarely.
        self.all().filter(belongs)
    }

    /// Whether a command has subcommands.
    pub fn is_container(&self, name: &str) -> bool {
        self.with_subcommands(name).nth(1).is_some()
    }

    /// The command that a request means, with its whole name.
    pub fn meant_by(&self, args: Args<'_>) -> Option<(&'static str, &'static Command)> {
        let name = String::from_utf8_lossy(args.name()).to_ascii_lowercase();
        let word = args.get(1).filter(|_| self.is_container(&name));
        let name = word.map_or(name.clone(), |word| {
            format!("{name}|{}", String::from_utf8_lossy(word).to_ascii_lowercase())
        });
        self.commands.get_key_value(name.as_str()).map(|(name, spoken)| (*name, spoken.command))
    }

    /// The commands in a category, `@read`.
    pub fn category(&self, category: &str) -> impl Iterator<Item = &'static str> {
        let in_it = move |(_, spoken): &(&&str, &Spoken)| spoken.categories.contains(&category);
        self.commands.iter().filter(in_it).map(|(name, _)| *name)
    }
}

/// Whether there is such a category, `@read`.
pub fn is_category(name: &str) -> bool {
    ORDER.contains(&name)
}
