//! What a cut's consumer shares with the writers: what is written ahead in each of its databases, under one limit.
//!
//! A writer that finds the limit reached waits here with its slots locked, like a slow command. So one rule bounds every kind of
//! write: an entry of the log, a script, an eviction. The consumer needs no slot's lock to make room.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::memory::discard::discard;
use crate::snapshot::ahead::{Ahead, Lost};
use crate::snapshot::throttle::{LOOK, PATIENCE, Throttle, share};

/// Cuts of this process that have not ended.
static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// Threads of this process that wait for room.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// Whether a writer waits for room. A single node's further writers then [park](crate::parking).
pub fn holds_up_writers() -> bool {
    WAITING.load(Relaxed) > 0
}

pub const STALLED: Lost = Lost("its reader stood still while writes waited for it");

/// Of one cut. It is locked after a slot.
pub struct Backlog {
    pub state: Mutex<State>,
    /// Wakes the writers.
    pub room: Condvar,
}

#[derive(Default)]
pub struct State {
    /// One for each database; none once the cut has ended.
    pub parts: Vec<Ahead>,
    pub throttle: Throttle,
    /// The consumer has asked for a slice, so it is not to blame for a wait.
    pub is_pulled: bool,
    /// No writer waits longer than [`PATIENCE`], even if the consumer goes on.
    pub bounds_each_wait: bool,
    pub lost: Option<Lost>,
    /// Takes the place of its share of the process's limit.
    own_limit: Option<usize>,
}

impl Backlog {
    /// It takes a share of the process's limit until it is [ended](State::end).
    pub fn new(own_limit: Option<usize>) -> Self {
        RUNNING.fetch_add(1, Relaxed);
        Self { state: Mutex::new(State { own_limit, ..State::default() }), room: Condvar::new() }
    }

    /// Waits until a part may grow by `cost`, or the cut has ended.
    pub fn wait_for_room(&self, part: usize, cost: impl Fn(&Ahead) -> usize) -> MutexGuard<'_, State> {
        let (mut state, mut waited) = (self.state.lock(), Duration::ZERO);
        while let Some(cost @ 1..) = state.parts.get(part).map(&cost) {
            let (held, limit) = (state.held(), state.limit());
            if state.throttle.admits(cost, held, limit) {
                break;
            }
            let since = Instant::now();
            WAITING.fetch_add(1, Relaxed);
            self.room.wait_for(&mut state, LOOK);
            WAITING.fetch_sub(1, Relaxed);
            if !state.is_pulled {
                state.throttle.note_wait(since, Instant::now());
            }
            waited += since.elapsed().min(2 * LOOK);
            if state.throttle.is_stalled() || state.bounds_each_wait && waited >= PATIENCE {
                state.end(STALLED);
            }
        }
        state
    }
}

impl State {
    pub fn held(&self) -> usize {
        self.parts.iter().map(Ahead::held).sum()
    }

    pub fn limit(&self) -> usize {
        self.own_limit.unwrap_or_else(|| share(RUNNING.load(Relaxed)))
    }

    /// Frees what was held; the first reason stays.
    pub fn end(&mut self, why: Lost) {
        if self.lost.is_none() {
            self.lost = Some(why);
            RUNNING.fetch_sub(1, Relaxed);
            discard(std::mem::take(&mut self.parts));
        }
    }
}
