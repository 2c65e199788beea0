//! The cuts and listings that a database has to tell of its changes.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::snapshot::backlog::Backlog;
use crate::snapshot::listing::Listing;

/// Of one database. Those that have ended are forgotten when the next one begins.
#[derive(Default)]
pub struct Watchers {
    /// Of the first database: a replica's snapshot has stalled, and none has ended since.
    pub(super) has_stalled: bool,
    /// Each with the number of its part that is about this database's tables.
    pub(super) cuts: Vec<(Weak<Backlog>, usize)>,
    /// Each with the count of cuts at which it began.
    pub(super) listings: Vec<(Weak<Mutex<Listing>>, u32)>,
}

/// Those that still run. They are told without the lock of [`Watchers`], since a writer may have to wait for one.
pub(super) fn running<T, N: Copy>(all: &[(Weak<T>, N)]) -> SmallVec<(Arc<T>, N), 4> {
    all.iter().filter_map(|(watcher, number)| Some((watcher.upgrade()?, *number))).collect()
}
