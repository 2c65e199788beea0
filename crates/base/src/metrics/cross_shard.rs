//! Figures of transactions and commands across shards.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::metrics::counter::Counter;

/// How an attempt has ended at the node that coordinated it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It has executed.
    Committed,
    /// It has executed, and some replies are lost.
    Unanswered,
    /// The coordinator does not know whether it executes.
    Uncertain,
    /// Nothing was done: a watched key has changed.
    Aborted,
    /// Nothing was done, and the client gets an error.
    Failed,
    /// Nothing was done: a shard did not take it. It is tried again while its time lasts.
    Refused,
}

/// The word for each [`Outcome`], in their order.
const WORDS: [&str; 6] = ["committed", "unanswered", "uncertain", "aborted", "failed", "refused"];

/// The counters and gauges of one node.
#[derive(Debug, Default)]
pub struct CrossShard {
    attempts: [Counter; WORDS.len()],
    /// Holds that this node has ended as their shard's leader, because their coordinator was silent.
    pub recovered_holds: Counter,
    /// The holds in the shards that it leads, as last sampled.
    pub open_holds: AtomicU64,
    /// The age of the oldest of them.
    pub oldest_hold_millis: AtomicU64,
}

/// A copy of [`CrossShard`].
#[derive(Clone, Debug, Default)]
pub struct Figures {
    /// The attempts, by the word for their outcome.
    pub attempts: Vec<(&'static str, u64)>,
    /// See [`CrossShard::recovered_holds`].
    pub recovered_holds: u64,
    /// See [`CrossShard::open_holds`].
    pub open_holds: u64,
    /// See [`CrossShard::oldest_hold_millis`].
    pub oldest_hold_millis: u64,
}

impl CrossShard {
    /// Counts an attempt.
    pub fn note(&self, outcome: Outcome) {
        self.attempts[outcome as usize].add(1);
    }

    /// As they are now.
    pub fn figures(&self) -> Figures {
        Figures {
            attempts: WORDS.into_iter().zip(self.attempts.iter().map(Counter::count)).collect(),
            recovered_holds: self.recovered_holds.count(),
            open_holds: self.open_holds.load(Relaxed),
            oldest_hold_millis: self.oldest_hold_millis.load(Relaxed),
        }
    }

    pub(super) fn reset(&self) {
        for counter in self.attempts.iter().chain([&self.recovered_holds]) {
            counter.reset();
        }
    }
}
