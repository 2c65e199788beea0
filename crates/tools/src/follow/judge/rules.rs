//! The target's settings that decide what a client may send, and the reasons for which it refuses.

use slotcast_base::version;
use slotcast_keyspace::refusals::{Refusals, TOO_LONG};

use crate::client::dialect;
use crate::client::failure::Failure;
use crate::client::reply::number;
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
    /// Whether a standalone port of several shards has numbered databases, and transactions over any slots.
    pub spans_shards: bool,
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
        let format = match target.command(&["CLUSTER", "INFO"]) {
            Err(Failure::Lasting(_)) => None,
            cluster => number(&cluster?, "cluster_version"),
        };
        Ok(settings.get("proto-max-bulk-len").and_then(|bytes| bytes.parse().ok()).map(|max_bulk| Self {
            max_bulk,
            takes_many_arguments: release >= Some((0, version::MANY_ARGUMENTS.into())),
            is_cluster: is_divided || is_on("cluster-enabled"),
            is_divided,
            has_standalone_port: is_on("standalone-port") || is_on("tls-standalone-port"),
            spans_shards: format >= Some(version::WHOLE_DATABASES.max(version::TWO_PHASE_COMMIT).into()),
        }))
    }

    /// Whether keys of any slots and databases may be used together.
    pub fn takes_any_keys(self) -> bool {
        !self.is_cluster || self.has_standalone_port && !self.is_divided
    }

    /// Whether it takes numbered databases, and transactions and most commands over any slots of database 0.
    pub fn takes_most_keys(self) -> bool {
        self.takes_any_keys() || self.has_standalone_port && self.spans_shards
    }

    /// Whether it refuses the writes of this kind and need. A transaction may be a script, so it needs one shard to be sure.
    pub fn refuses(self, (kind, need): (Kind, usize)) -> bool {
        match kind {
            Kind::Slots | Kind::Transaction | Kind::Mixed => !self.takes_any_keys(),
            Kind::Unsplit if need < ACROSS_SHARDS => !self.has_standalone_port,
            Kind::Unsplit | Kind::Database => !self.takes_most_keys(),
            Kind::Length => need > self.max_bulk,
            Kind::Arguments => !self.takes_many_arguments,
            Kind::Command => true,
        }
    }
}

/// The need of a command that several shards execute together.
pub const ACROSS_SHARDS: usize = 1;

/// Why a client's write would be refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A command has keys in several slots, and needs them in one shard.
    Slots,
    /// The same, for a command that any standalone port takes. Its need is [`ACROSS_SHARDS`] unless that port just splits it.
    Unsplit,
    /// A transaction or a script has keys in several slots.
    Transaction,
    /// It uses a database other than 0.
    Database,
    /// It uses database 0 together with another.
    Mixed,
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
            Self::Mixed => "mixed",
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
            Self::Mixed,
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
