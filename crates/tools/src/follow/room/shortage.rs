//! Explains why the target refuses an import's batches for lack of room, and how much it needs.

use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use parking_lot::Mutex;
use slotcast_config::sizing::volume_for;

use crate::client::nodes::Nodes;
use crate::client::reply::number;
use crate::client::server_error::{ErrorKind, ServerError};
use crate::follow::keys::side::Side;
use crate::follow::progress::Progress;
use crate::follow::room::limits::{Evicts, Limits, UNLIMITED, reports};
use crate::follow::target::{ImportError, Importer};

/// What the progress line says meanwhile.
pub const WAITING: &str = "the target is full";
/// Between two attempts or looks at a full target. Another run of the tool takes a silence of 1.5 s for this one's end.
pub const FULL_PAUSE: Duration = Duration::from_millis(300);
/// The advised size leaves this part of the expected size spare.
const SPARE_PART: u64 = 4;
/// Fewer keys say too little of those that are still to come.
const MIN_KEYS: u64 = 100;
/// A refusal counts as current for so long, and the target is examined at most so often.
const INTERVAL: Duration = Duration::from_secs(2);

/// A lack of room at the target.
pub struct Shortage {
    /// `None`: the disk is short, or the target does not tell.
    pub limits: Option<Limits>,
    /// The cause and the remedy.
    pub advice: String,
}

impl Shortage {
    /// Examines a target that has refused a batch in these words.
    pub fn behind(refusal: &ServerError, target: &mut Importer) -> Self {
        match Usage::ask(target) {
            Some(usage) if refusal.kind == ErrorKind::OutOfDisk => usage.disk_shortage(),
            Some(usage) if usage.limits.import != UNLIMITED => usage.memory_shortage(),
            _ => Self { limits: None, advice: format!("{WAITING} ({refusal}); see `slotcast status URL`") },
        }
    }

    /// For a run that sends no batches itself: the shortage of a target that would refuse one of this import.
    pub fn find(target: &mut Importer, id: &str) -> Result<Option<Self>, ImportError> {
        for shard in 0..target.shards().count() {
            if let Some(refusal) = target.lack_of_room(shard, id)? {
                return Ok(Some(Self::behind(&refusal, target)));
            }
        }
        Ok(None)
    }

    /// Whether the end of the import surely cures it, as the target may then evict any key.
    pub fn ends_with_the_import(&self) -> bool {
        self.limits.as_ref().is_some_and(|limits| limits.evicts > Evicts::Volatile)
    }
}

/// The keys on the target's fullest node.
struct Usage {
    limits: Limits,
    used: u64,
    /// What they will take when all of the source's have come.
    expected: u64,
}

impl Usage {
    fn ask(target: &mut Importer) -> Option<Self> {
        let sources = target.status(0).ok()?.sources;
        let total = sources.iter().map(|source| source.progress.total).fold(0, u64::saturating_add);
        let nodes = Nodes::ask(target.live_target()).ok()?;
        let reports = reports(&nodes);
        let used = reports.iter().filter_map(|report| number(report, "used_memory")).max()?;
        let arrived = Side::new("the target", nodes).ok()?.count_keys().ok()?;
        let expected =
            if arrived < MIN_KEYS { used } else { used.max((used / arrived).saturating_mul(total)) };
        Some(Self { limits: Limits::of(&reports)?, used, expected })
    }

    fn memory_shortage(self) -> Shortage {
        let needed = self.expected.max(self.limits.import);
        let advice = format!(
            "{WAITING}, with {} of keys on a node and a maxmemory of {}; {}",
            HumanBytes(self.used),
            HumanBytes(self.limits.maxmemory),
            self.limits.remedy(needed.saturating_add(needed / SPARE_PART))
        );
        Shortage { limits: Some(self.limits), advice }
    }

    fn disk_shortage(self) -> Shortage {
        let megabytes = volume_for(self.expected).div_ceil(1 << 20);
        let advice = format!(
            "the target's disk is nearly full; give each node {megabytes} MiB of disk for its own files"
        );
        Shortage { limits: None, advice }
    }
}

/// Has all threads of a run tell a shortage once, and again when the target is full at other limits.
#[derive(Default)]
pub struct Notice(Mutex<Told>);

#[derive(Default)]
struct Told {
    refused_at: Option<Instant>,
    examined_at: Option<Instant>,
    last: Option<Shortage>,
}

impl Notice {
    /// Notes a refusal. Returns whether it is the caller's turn to examine the target.
    pub fn on_refusal(&self, now: Instant) -> bool {
        let mut told = self.0.lock();
        told.refused_at = Some(now);
        let is_due = told.examined_at.is_none_or(|at| now >= at + INTERVAL);
        if is_due {
            told.examined_at = Some(now);
        }
        is_due
    }

    /// Whether a batch has just been refused.
    pub fn is_current(&self, now: Instant) -> bool {
        self.0.lock().refused_at.is_some_and(|at| now < at + INTERVAL)
    }

    /// Prints the advice, unless it has done so for these limits.
    pub fn tell(&self, shortage: Shortage, display: &Progress) {
        let mut told = self.0.lock();
        if told.last.as_ref().is_none_or(|last| last.limits != shortage.limits) {
            display.note(format_args!("warning: {}. The import goes on when there is room", shortage.advice));
            told.last = Some(shortage);
        }
    }
}
