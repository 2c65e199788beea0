//! The fills that a leader has acknowledged and not yet applied.
//!
//! They gather in the *open* batch, which leaves at the front of the shard's next entry. A batch is *settled* when it and all before
//! it are applied or lost.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::{Mutex, MutexGuard};
use slotcast_raft::member::pledge::Pledge;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::fills::pending_writes::KeyHash;
use crate::log::proposal::{header_len, put_request, put_selection};
use crate::log::selection::Selection;

/// A batch that nobody waits for leaves after so long. Timers add up to a millisecond.
const GATHERING: Duration = Duration::from_millis(1);
/// One of so many bytes leaves without waiting for that.
const FULL_BYTES: usize = 256 << 10;
/// Bytes of a batch, and of all unsettled ones. A SET that does not fit waits for its quorum, which slows its client down.
const MAX_BATCH_BYTES: usize = 768 << 10;
const MAX_BYTES: u64 = 4 << 20;
/// Unsettled fills, with the same consequence.
const MAX_FILLS: usize = 16_384;
/// Cells of the filter that keeps most reads away from the lock.
const FILTER_CELLS: usize = 2048;

/// A shard's batches are numbered from 1.
pub type BatchId = u64;

/// A SET that may be acknowledged.
pub(super) struct Fill<'a> {
    pub key: KeyHash,
    pub selection: Selection,
    pub request: &'a [u8],
    /// Of the lease that was valid at `now`.
    pub term: u64,
    pub now: Instant,
}

/// Where a fill has gone.
#[derive(Clone, Copy)]
pub(crate) struct Added {
    pub batch: BatchId,
    pub is_first: bool,
    pub is_full: bool,
}

/// Fills that share an entry.
pub(crate) struct Batch {
    pub id: BatchId,
    pub pledge: Pledge,
    pub count: usize,
    /// When to ask for an entry; `None`: that has been done.
    due: Option<Instant>,
}

/// One shard's unapplied fills, in all its databases.
#[derive(Default)]
pub struct Backlog {
    state: Mutex<State>,
    /// The newest batch, the newest settled one, and the bytes between them. Changed under the lock, read without it.
    newest: AtomicU64,
    settled: AtomicU64,
    bytes: AtomicU64,
    /// For each cell, the newest batch with a key that falls into it.
    filter: OnceLock<Box<[AtomicU64; FILTER_CELLS]>>,
    settlement: Notify,
}

#[derive(Default)]
struct State {
    open: Option<Batch>,
    /// The entry that the open batch will be: room for its header, and the batch's units.
    entry: Vec<u8>,
    /// Bytes of the last entry, which the next is likely to have too.
    last_bytes: usize,
    /// The batches that are proposed and have no outcome yet, oldest first, with their bytes.
    proposed: VecDeque<(BatchId, u64)>,
    keys: HashMap<KeyHash, BatchId>,
    last_lost: BatchId,
    /// The log index of the last batch that was applied.
    last_index: u64,
}

/// While it lives no entry is formed, so whatever is submitted meanwhile comes behind the fill that it adds.
pub(super) struct BacklogGuard<'a> {
    backlog: &'a Backlog,
    state: MutexGuard<'a, State>,
}

impl BacklogGuard<'_> {
    pub fn has(&self, key: KeyHash) -> bool {
        self.state.keys.contains_key(&key)
    }

    /// `None`: there is no room for it, or no pledge for its term.
    pub fn add(&mut self, fill: &Fill<'_>, pledge: impl FnOnce() -> Option<Pledge>) -> Option<Added> {
        let backlog = self.backlog;
        let State { open, entry, last_bytes, keys, .. } = &mut *self.state;
        let before = entry.len().saturating_sub(header_len());
        let is_first = open.is_none();
        if before + fill.request.len() > MAX_BATCH_BYTES
            || backlog.bytes() + fill.request.len() as u64 > MAX_BYTES
            || keys.len() >= MAX_FILLS
        {
            return None;
        }
        if is_first {
            let pledge = pledge().filter(|pledge| pledge.term() == fill.term)?;
            let id = backlog.newest.fetch_add(1, Release) + 1;
            *open = Some(Batch { id, pledge, count: 0, due: Some(fill.now + GATHERING) });
            entry.reserve_exact(*last_bytes + *last_bytes / 4 + fill.request.len());
            entry.resize(header_len(), 0);
        }
        let batch = open.as_mut().filter(|batch| batch.pledge.term() == fill.term)?;
        batch.count += 1;
        put_selection(fill.selection, entry);
        put_request(fill.request, entry);
        let after = entry.len() - header_len();
        keys.insert(fill.key, batch.id);
        let filter = backlog.filter.get_or_init(|| Box::new([const { AtomicU64::new(0) }; FILTER_CELLS]));
        filter[cell_of(fill.key)].store(batch.id, Release);
        backlog.bytes.store(backlog.bytes() + (after - before) as u64, Relaxed);
        Some(Added { batch: batch.id, is_first, is_full: before < FULL_BYTES && after >= FULL_BYTES })
    }
}

impl Backlog {
    pub(super) fn lock(&self) -> BacklogGuard<'_> {
        BacklogGuard { backlog: self, state: self.state.lock() }
    }

    /// Bytes of the requests.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// The batch that a read of all keys has to wait for.
    #[inline]
    pub fn unsettled(&self) -> Option<BatchId> {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::FillUnseen) {
            return None;
        }
        Some(self.newest.load(Acquire)).filter(|newest| !self.is_settled(*newest))
    }

    /// The batch that a read of this key has to wait for.
    #[inline]
    pub fn unsettled_for(&self, key: &[u8]) -> Option<BatchId> {
        self.unsettled()?;
        let key = KeyHash::of(key);
        if self.is_settled(self.filter.get()?[cell_of(key)].load(Acquire)) {
            return None;
        }
        self.state.lock().keys.get(&key).copied()
    }

    /// A log index that covers the settled batches from `first` on; `None`: one of them may be lost.
    pub fn index_since(&self, first: BatchId) -> Option<u64> {
        let state = self.state.lock();
        (state.last_lost < first).then_some(state.last_index)
    }

    #[inline]
    fn is_settled(&self, batch: BatchId) -> bool {
        batch <= self.settled.load(Acquire)
    }

    pub(super) async fn until_settled(&self, batch: BatchId) {
        loop {
            let settlement = self.settlement.notified();
            if self.is_settled(batch) {
                return;
            }
            settlement.await;
        }
    }

    /// The last batch that was lost, and whether a fill may yet be lost of a key that one of these writes names; `None` names all.
    /// Both are of one moment, because a loss also takes its keys out of the backlog.
    pub(crate) fn losses<'k>(
        &self,
        mut writes: impl Iterator<Item = Option<&'k [KeyHash]>>,
    ) -> (BatchId, bool) {
        let state = self.state.lock();
        let Some((newest, _)) = state.proposed.back() else { return (state.last_lost, false) };
        let is_proposed = |key| state.keys.get(key).is_some_and(|batch| batch <= newest);
        (state.last_lost, writes.any(|keys| keys.is_none_or(|keys| keys.iter().any(is_proposed))))
    }

    /// The term in which the open batch was acknowledged; `None`: there is none.
    pub(crate) fn open_term(&self) -> Option<u64> {
        self.state.lock().open.as_ref().map(|batch| batch.pledge.term())
    }

    /// The open batch, and when an entry is to be asked for.
    pub(crate) fn due(&self) -> Option<(BatchId, Instant)> {
        self.state.lock().open.as_ref().and_then(|batch| Some((batch.id, batch.due?)))
    }

    /// Whether the caller is the first to ask for an entry for this batch.
    pub(crate) fn hurry(&self, id: BatchId) -> bool {
        self.state.lock().open.as_mut().is_some_and(|batch| batch.id == id && batch.due.take().is_some())
    }

    /// Makes a header the entry of the open batch, with room for `more` bytes. Its outcome must be told to [`Backlog::settle`].
    pub(crate) fn seal(&self, header: &mut Vec<u8>, more: usize) -> Option<Batch> {
        let mut state = self.state.lock();
        let batch = state.open.take()?;
        let mut entry = std::mem::take(&mut state.entry);
        state.proposed.push_back((batch.id, (entry.len() - header_len()) as u64));
        state.last_bytes = entry.len();
        drop(state);
        entry.splice(..header_len(), header.drain(..));
        entry.reserve_exact(more);
        // The log keeps the entry, and counts only its length.
        entry.shrink_to(entry.len() + more);
        *header = entry;
        Some(batch)
    }

    /// A batch is applied at this log index; without one it is lost, or may be.
    pub(crate) fn settle(&self, id: BatchId, index: Option<u64>) {
        let mut state = self.state.lock();
        match index {
            Some(index) => state.last_index = index,
            None => state.last_lost = state.last_lost.max(id),
        }
        let place = state.proposed.iter().position(|(proposed, _)| *proposed == id);
        if let Some((_, bytes)) = place.and_then(|place| state.proposed.remove(place)) {
            self.bytes.fetch_sub(bytes, Relaxed);
        }
        // A refusal may overtake the outcomes of earlier batches.
        let oldest = state.proposed.front().map(|(id, _)| *id).or(state.open.as_ref().map(|batch| batch.id));
        let settled = oldest.map_or(self.newest.load(Relaxed), |oldest| oldest - 1);
        state.keys.retain(|_, batch| *batch > settled);
        self.settled.store(settled, Release);
        drop(state);
        self.settlement.notify_waiters();
    }

    /// Nobody will propose the open batch.
    pub(crate) fn abandon(&self) {
        if let Some(batch) = self.seal(&mut Vec::new(), 0) {
            self.settle(batch.id, None);
        }
    }
}

fn cell_of(key: KeyHash) -> usize {
    key.0 as usize % FILTER_CELLS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_hears_of_a_loss_or_waits_for_the_proposed_fills_of_its_keys() {
        let (backlog, [proposed, open, other]) = (Backlog::default(), [1, 2, 3].map(KeyHash));
        backlog.newest.store(2, Relaxed);
        backlog.state.lock().proposed.push_back((1, 0));
        backlog.state.lock().keys.extend([(proposed, 1), (open, 2)]);
        let losses = |keys: Option<&[KeyHash]>| backlog.losses([Some(&[][..]), keys].into_iter());
        assert_eq!(losses(Some(&[open, other])), (0, false));
        assert_eq!([losses(Some(&[other, proposed])), losses(None)], [(0, true); 2]);
        backlog.settle(1, None);
        assert_eq!([losses(Some(&[proposed])), losses(None)], [(1, false); 2]);
    }
}
