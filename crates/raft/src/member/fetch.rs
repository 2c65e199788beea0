//! Keeps a follower current in memory while its disk lags; an addition to Raft.
//!
//! A leader sends a follower nothing more while a few appends are unacknowledged. The node's clients would wait for its disk then,
//! and it would route by an old topology. So such a follower asks for the entries that are committed without it. It appends and
//! applies them like any others, but acknowledges nothing. That goes on until the [backlog](crate::wal::backlog) reaches its limit;
//! by then the node relays its clients' requests.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::FutureExt;
use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftLogReader;
use slotcast_base::id::GroupId;
use slotcast_net::bus::call::{Lane, Peer};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout};

use crate::format::wire::{Answer, Message};
use crate::member::inside::Inside;
use crate::rpc::client::Client;
use crate::runtime::types::LogId;
use crate::wal::backlog::{APPEND_BYTES, FETCH_BYTES, MAX_BYTES};
use crate::wal::timing::LAG;

/// A leader waits so long for an entry before it answers without one, and a follower so long for entries to be applied.
const POLL: Duration = Duration::from_millis(250);
/// For the leader's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// After a fetch that has failed.
const PAUSE: Duration = Duration::from_millis(50);
/// A follower that has fallen behind serves again once it is so close to its leader.
const CAUGHT_UP: Duration = Duration::from_secs(1);

impl Inside {
    /// Begins to fetch if this member follows and its disk lags; for the driver's looks.
    pub fn fetch_if_lagging(self: &Arc<Self>, now: Instant) {
        if self.should_fetch(now) {
            if !self.fetching.runs.swap(true, Relaxed) {
                self.spawn(self.clone().keep_fetching());
            }
        } else if self.log.lags_by(APPEND_BYTES) {
            self.fetching.is_behind.store(true, Relaxed);
        } else if self.lease.lasts(now) || self.inbox.freshness.is_within(CAUGHT_UP, now) {
            self.fetching.is_behind.store(false, Relaxed);
        }
    }

    fn should_fetch(&self, now: Instant) -> bool {
        // After the disk has recovered, the leader goes on from the last acknowledgement, perhaps with a snapshot.
        (self.log.pending.waited(now) >= LAG || self.inbox.is_ahead.load(Relaxed))
            && !self.state.borrow().am_leader
            && !self.is_stopped()
            && !self.log.has_failed()
    }

    async fn keep_fetching(self: Arc<Self>) {
        while self.should_fetch(Instant::now()) {
            let has_fetched = self.fetch().await.is_some();
            let is_current = has_fetched && self.inbox.freshness.is_within(CAUGHT_UP, Instant::now());
            self.fetching.is_behind.store(!is_current, Relaxed);
            if !has_fetched {
                sleep(PAUSE).await;
            }
        }
        self.fetching.runs.store(false, Relaxed);
    }

    /// Gets the next entries and waits until they are applied; `None`: that cannot be done now.
    async fn fetch(self: &Arc<Self>) -> Option<()> {
        let progress = &self.outside.progress;
        let limit = if self.options.group == GroupId::META { MAX_BYTES } else { FETCH_BYTES };
        let after = self.log.committed().filter(|_| !self.log.lags_by(limit))?;
        self.until_applied(after.index).await?;
        let (target, node) = self.state.borrow().leader?;
        let peer = Peer { node: Some(node), addr: self.outside.bus.find(node).ok()? };
        let client = Client { outside: self.outside.clone(), target, peer, lane: Lane::Bulk };
        let answer = client.call(Lane::Bulk, &Message::Fetch(after), ANSWER_TIMEOUT).await;
        let Ok(Answer::Fetched(request)) = answer else { return None };
        let Some(last) = request.entries.last().map(|entry| entry.log_id.index) else { return Some(()) };
        let leader = request.vote;
        let message = Message::Append { request, under_lease: None, time: None };
        let is_sound = self.admits(&message, node).await
            && self.descends(&leader, node)
            && !self.differs_from(&message)
            && !progress.is_vacant();
        let (true, Message::Append { request, .. }) = (is_sound, message) else { return None };
        if !self.inbox.has_room(self.options.group, &request.entries) {
            return None;
        }
        if self.log.pending.waited(Instant::now()) >= LAG {
            self.inbox.is_ahead.store(true, Relaxed);
        }
        self.stir();
        // The first poll hands the entries to openraft, whose answer would wait for the disk.
        let _ = unconstrained(self.raft.append_entries(request)).now_or_never();
        self.until_applied(last).await
    }

    /// The entries behind this one that are applied here, if this member leads and has them.
    pub async fn answer_fetch(&self, after: LogId) -> Answer {
        let next = after.index.saturating_add(1);
        self.until_applied(next).await;
        let refused = || Answer::Refused("this member does not lead, or lacks those entries".into());
        let Some(applied) = self.outside.progress.last_applied() else { return refused() };
        // A disk that hangs would keep a thread for each read.
        if self.log.lags_by(0) && !self.log.has_in_memory(next) {
            return refused();
        }
        let entries =
            self.log.clone().limited_get_log_entries(next, applied.index + 1).await.unwrap_or_default();
        let has_gap = entries.is_empty() && applied.index >= next;
        let vote =
            self.log.vote().filter(|vote| vote.committed && vote.leader_id.voted_for == self.options.member);
        // The asker's log may be of another history than this one.
        let continues =
            self.raft.with_raft_state(move |state| state.log_ids.get(after.index) == Some(after)).await;
        match vote.filter(|_| continues == Ok(true) && !has_gap) {
            Some(vote) => {
                let leader_commit = Some(applied);
                Answer::Fetched(AppendEntriesRequest {
                    vote,
                    prev_log_id: Some(after),
                    entries,
                    leader_commit,
                })
            }
            None => refused(),
        }
    }

    async fn until_applied(&self, index: u64) -> Option<()> {
        timeout(POLL, poll_fn(|context| self.outside.progress.poll_applied(index, context))).await.ok()
    }
}
