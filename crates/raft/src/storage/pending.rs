//! What a member has given the write-ahead log and the disk does not have yet.
//!
//! openraft does nothing else while it saves a vote, so it is told at once that the vote is saved. It then takes all earlier
//! entries for saved too. The truth is kept here, and all that rests on the disk waits for it: winning an election, sending a
//! vote, and acknowledging entries or of a snapshot.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::runtime::types::TypeConfig;
use crate::wal::backlog::Charge;

/// One member's appends and votes under way.
#[derive(Default)]
pub struct Pending {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The appends that are not complete, in order.
    appends: VecDeque<Append>,
    /// How many appends came before those.
    completed: u64,
    /// When each vote was cast that is not synced.
    votes: VecDeque<Instant>,
    /// When a vote was last synced.
    voted_at: Option<Instant>,
    /// Once something has failed, nothing later is kept.
    has_failed: bool,
}

struct Append {
    first: u64,
    since: Instant,
    /// Whether the log has said that it is kept. An earlier append may still wait for a sync.
    is_kept: bool,
    callback: IOFlushed<TypeConfig>,
    _charge: Charge,
}

impl State {
    fn has_kept(&self, index: Option<u64>) -> bool {
        self.votes.is_empty() && self.appends.iter().all(|append| Some(append.first) > index)
    }
}

impl Pending {
    /// Notes an append that begins at index `first`; its number.
    pub fn begin_append(&self, first: u64, charge: Charge, callback: IOFlushed<TypeConfig>) -> u64 {
        let mut state = self.state.lock();
        let number = state.completed + state.appends.len() as u64;
        state.appends.push_back(Append {
            first,
            since: Instant::now(),
            is_kept: false,
            callback,
            _charge: charge,
        });
        number
    }

    /// Tells openraft of appends in their order, because it takes all before a complete one for complete.
    pub fn end_append(&self, number: u64, result: io::Result<()>) {
        let mut state = self.state.lock();
        state.has_failed |= result.is_err();
        let position = (number - state.completed) as usize;
        if let Some(append) = state.appends.get_mut(position) {
            append.is_kept = result.is_ok();
            if result.is_err() {
                std::mem::replace(&mut append.callback, IOFlushed::noop()).io_completed(result);
            }
        }
        let mut last = None;
        while state.appends.front().is_some_and(|append| append.is_kept) {
            last = state.appends.pop_front();
            state.completed += 1;
        }
        drop(state);
        if let Some(last) = last {
            last.callback.io_completed(Ok(()));
        }
        self.changed.notify_waiters();
    }

    /// Notes a vote that has to be synced.
    pub fn begin_vote(&self) {
        self.state.lock().votes.push_back(Instant::now());
    }

    /// The oldest such vote is synced, or never will be.
    pub fn end_vote(&self, result: io::Result<()>) {
        let mut state = self.state.lock();
        state.has_failed |= result.is_err();
        if result.is_ok() {
            state.votes.pop_front();
            state.voted_at = Some(Instant::now());
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Whether all votes are synced, and the entries up to this index are kept as `durability` asks.
    pub fn has_kept(&self, index: Option<u64>) -> bool {
        self.state.lock().has_kept(index)
    }

    /// Waits until that is so.
    pub async fn until_kept(&self, index: Option<u64>) -> io::Result<()> {
        loop {
            let changed = pin!(self.changed.notified());
            match &*self.state.lock() {
                state if state.has_kept(index) => return Ok(()),
                state if state.has_failed => return Err(io::Error::other("this node's disk has failed")),
                _ => {}
            }
            changed.await;
        }
    }

    /// The lowest index that is not kept yet.
    pub fn first(&self) -> Option<u64> {
        self.state.lock().appends.iter().map(|append| append.first).min()
    }

    /// When a vote was last synced.
    pub fn voted_at(&self) -> Option<Instant> {
        self.state.lock().voted_at
    }

    /// For how long the oldest append or vote has waited.
    pub fn waited(&self, now: Instant) -> Duration {
        let state = self.state.lock();
        let oldest =
            state.appends.front().map(|append| &append.since).into_iter().chain(state.votes.front()).min();
        oldest.map_or(Duration::ZERO, |since| now.saturating_duration_since(*since))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn entries_count_as_kept_in_order_and_never_behind_a_failure() {
        let pending = Pending::default();
        let numbers =
            [5, 6, 7, 8].map(|first| pending.begin_append(first, Charge::default(), IOFlushed::noop()));
        pending.end_append(numbers[1], Ok(()));
        assert!(pending.has_kept(Some(4)) && !pending.has_kept(Some(6)));
        pending.end_append(numbers[0], Ok(()));
        assert!(pending.has_kept(Some(6)) && pending.until_kept(Some(7)).now_or_never().is_none());
        pending.end_append(numbers[2], Err(io::Error::other("lost")));
        pending.end_append(numbers[3], Ok(()));
        assert!(pending.until_kept(Some(8)).now_or_never().unwrap().is_err());
    }

    #[test]
    fn nothing_counts_as_kept_before_the_vote_is() {
        let pending = Pending::default();
        pending.begin_vote();
        assert!(!pending.has_kept(None) && !pending.has_kept(Some(3)));
        pending.end_vote(Ok(()));
        assert!(pending.has_kept(Some(3)));
    }
}
