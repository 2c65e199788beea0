//! The target's settings that decide what a client may send, and the reasons for which it refuses.

use slotcast_base::version;
use slotcast_keyspace::refusals::{Refusals, TOO_LONG};

use crate::client::dialect;
use crate::client::failure::Failure;
use crate::follow::target::{ImportError, Importer};

/// A target, as a client finds it at the port that allows the most.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// `proto-max-bulk-len`.
    pub max_bulk: usize,
    /// Whether only `max_bulk` limits the arguments of a request.
    pub takes_many_arguments: bool,
    /// Otherwise it is a single node.
    pub is_cluster: bool,
    /// Whether it has several shards.
    pub is_divided: bool,
    /// With or without TLS.
    pub has_standalone_port: bool,
}

impl Rules {
    /// `None`: the target refuses CONFIG GET.
    pub fn ask(target: &mut Importer) -> Result<Option<Self>, ImportError> {
        let settings = target.settings(&["proto-max-bulk-len", "cluster-enabled", "*standalone-port"])?;
        let is_on = |name| settings.get(name).is_some_and(|value| value != "0" && value != "no");
        let is_divided = target.shards().count() > 1;
        let release = match target.command(&["INFO", "server"]) {
            Err(Failure::Lasting(_)) => None,
            server => dialect::version(&server?, "slotcast_version"),
        };
        Ok(settings.get("proto-max-bulk-len").and_then(|bytes| bytes.parse().ok()).map(|max_bulk| Self {
            max_bulk,
            takes_many_arguments: release >= Some((0, version::MANY_ARGUMENTS.into())),
            is_cluster: is_divided || is_on("cluster-enabled"),
            is_divided,
            has_standalone_port: is_on("standalone-port") || is_on("tls-standalone-port"),
        }))
    }

    /// Whether keys of any slots and databases may be used together.
    pub fn takes_any_keys(self) -> bool {
        !self.is_cluster || self.has_standalone_port && !self.is_divided
    }
}

/// Why a client's write would be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A command has keys in several slots.
    Slots,
    /// The same, for a command that a standalone port would split.
    Unsplit,
    /// A transaction or a script has keys in several slots.
    Transaction,
    /// It uses a database other than 0.
    Database,
    /// A request, a transaction or a string exceeds `proto-max-bulk-len`.
    Length,
    /// A request has too many arguments for a target of an earlier version.
    Arguments,
    /// slotcast lacks the command.
    Command,
}

impl Kind {
    /// The target stores these names.
    fn name(self) -> &'static str {
        match self {
            Self::Slots => "slots",
            Self::Unsplit => "unsplit",
            Self::Transaction => "transaction",
            Self::Database => "database",
            Self::Length => TOO_LONG,
            Self::Arguments => "arguments",
            Self::Command => "command",
        }
    }

    /// `None`: a later release has stored this name.
    pub fn named(name: &[u8]) -> Option<Self> {
        let all = [
            Self::Slots,
            Self::Unsplit,
            Self::Transaction,
            Self::Database,
            Self::Length,
            Self::Arguments,
            Self::Command,
        ];
        all.into_iter().find(|kind| kind.name().as_bytes() == name)
    }

    /// Adds one write of this kind.
    pub(super) fn count(self, found: &mut Refusals, need: usize, example: impl FnOnce() -> String) {
        found.add(self.name().as_bytes(), 1, need as u64, || example().into_bytes());
    }
}
