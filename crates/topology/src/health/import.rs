//! An import from another server as operators see it: how far it has come, and whether it needs them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;

/// An importer sends each shard a batch every second, if only an empty one. After so long without one it is taken to have stopped.
pub const STALLED_AFTER: Millis = 10_000;

/// Ordered by how far an import is from its end, which for several shards is the greatest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The first copy is complete.
    Following,
    /// It is not.
    Copying,
    /// See [`STALLED_AFTER`].
    Stalled,
    /// It can only be aborted.
    Broken,
}

impl Phase {
    /// All of them.
    pub const ALL: [Phase; 4] = [Phase::Copying, Phase::Following, Phase::Stalled, Phase::Broken];

    /// As INFO, the metrics and the console name it.
    pub fn word(self) -> &'static str {
        match self {
            Phase::Following => "following",
            Phase::Copying => "copying",
            Phase::Stalled => "stalled",
            Phase::Broken => "broken",
        }
    }
}

/// Of one shard's import, or of several together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Where it stands.
    pub phase: Phase,
    /// How much of the first copy has come; `None`: its size is unknown.
    pub percent: Option<u8>,
    /// How far it is behind the source, once the first copy is complete.
    pub lag: Option<Millis>,
    /// The time since the last batch.
    pub idle: Millis,
    /// Why it is broken. This names a key, so it is not for every user.
    pub error: String,
}

/// Of those replicas of a node that have an open or broken import.
pub type Imports = BTreeMap<GroupId, Progress>;

impl Progress {
    /// The worst of each figure.
    pub fn of_all(shards: impl IntoIterator<Item = Progress>) -> Option<Progress> {
        shards.into_iter().reduce(|one, other| Progress {
            phase: one.phase.max(other.phase),
            percent: one.percent.min(other.percent),
            lag: one.lag.zip(other.lag).map(|(one, other)| one.max(other)),
            idle: one.idle.max(other.idle),
            error: if one.error.is_empty() { other.error } else { one.error },
        })
    }

    /// Whether it gets no further by itself.
    pub fn needs_operator(&self) -> bool {
        self.phase >= Phase::Stalled
    }

    /// For CLUSTER HEALTH.
    pub fn sentence(&self) -> String {
        const MEANWHILE: &str = "Until slotcast follow --finish, writes are refused and no slots move.";
        match self.phase {
            Phase::Copying => {
                let done = self.percent.map(|percent| format!(": {percent} % are here")).unwrap_or_default();
                format!("An import is copying keys{done}. {MEANWHILE}")
            }
            Phase::Following => {
                format!("An import is following its source with a lag of {} ms. {MEANWHILE}", self.lag.unwrap_or(0))
            }
            Phase::Stalled => format!(
                "An import has received nothing for {} s, and writes are refused. Run slotcast follow again, or give the \
                 import up with --abort.",
                self.idle / 1000
            ),
            Phase::Broken => "An import is broken, and writes are refused. Run slotcast follow to see the cause, then give \
                 the import up with --abort."
                .to_owned(),
        }
    }
}
