//! Log entries on their way to one follower, pipelined.
//!
//! openraft itself puts no limit of time on such a stream, and a follower that is hung (or too far behind) would
//! keep the leader from ever purging its log; so a stream whose answers stop coming, or whose follower needs
//! more entries that the log wants to get rid of, ends here as "unreachable". openraft then purges and sends a snapshot.
//!
//! openraft tells of each commit in a request of its own. While entries follow each other that doubles the messages, so
//! such a request is held back for a moment: the next one with entries says the same.
//!
//! A write waits for a quorum only. A follower whose last answer came behind a majority's is not part of
//! that quorum, so it gets what has gathered in the same moment, in one request. As soon as an answer of its own comes in time,
//! because another follower is slow or gone, it gets each entry at once again. So it does while clients wait for more than a quorum.
//!
//! The moment is longer for a follower that no client reads, but ends when the log stops committing. Such a follower also hears of
//! commits less often, and so applies many entries at a time.
//!
//! Nothing is held back from a follower whose own clients wait for it, but a commit that the leader has not [applied](Client::capped).

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use openraft::AnyError;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use slotcast_base::time::Alarm;
use slotcast_net::bus::call::{Lane, PendingAnswer};
use tokio::time::Instant;

use crate::format::wire::{Answer, Appended};
use crate::rpc::client::{Client, RpcResult, understood, unreachable};
use crate::runtime::types::{LogId, TypeConfig};
use crate::storage::retention::MAX_UNSENT;

/// Append requests under way to one follower.
const WINDOW: usize = 8;
/// Their bytes; one more request is sent while below.
const WINDOW_BYTES: usize = 4 << 20;
/// A follower that leaves an append unanswered for so long is taken for unreachable. A new connection takes two seconds
/// for its first megabyte to another continent.
pub const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// A follower learns of a commit at most so much later than it could, and so do those who read or track keys there.
/// The timer rounds up to the next millisecond.
const HOLD: Duration = Duration::from_millis(1);
/// The same where nobody does.
const UNREAD_HOLD: Duration = Duration::from_millis(5);
/// Entries gather for so long for a follower that is neither read nor needed, while the others commit them.
const SPARE_HOLD: Duration = Duration::from_millis(20);
/// Between two looks whether they do. A write waits for two of them when a follower of its quorum falls silent.
const SPARE_LOOK: Duration = Duration::from_millis(2);

/// Append requests on their way and their answers, in order.
pub struct Pipeline<'s, S> {
    client: &'s Client,
    /// `None` once it has ended.
    input: Option<S>,
    sent: VecDeque<Sent>,
    bytes: usize,
    /// Where the last request sent ends.
    last: Option<LogId>,
    /// A request that only tells of a commit, and when it must go.
    held: Option<(AppendEntriesRequest<TypeConfig>, Instant)>,
    /// The last commit that was sent.
    told: Option<LogId>,
    /// When that was, and when entries were sent last.
    told_at: Instant,
    sent_at: Instant,
    /// The group did not need the follower's last answer.
    is_spare: bool,
    /// The window was full: the follower catches up, and gets no pause.
    has_backlog: bool,
    /// By its last answer no client reads its replica.
    is_unread: bool,
    /// When the log was last looked at during a pause, and its commit then.
    looked: (Instant, u64),
    hold: Alarm,
    idle: Alarm,
}

struct Sent {
    answer: PendingAnswer,
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    term: u64,
    at: Instant,
}

impl<'s, S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Pipeline<'s, S> {
    /// Sends what comes out of `input`.
    pub fn new(client: &'s Client, input: S) -> Pipeline<'s, S> {
        Pipeline {
            client,
            input: Some(input),
            sent: VecDeque::new(),
            bytes: 0,
            last: None,
            held: None,
            told: None,
            told_at: Instant::now(),
            sent_at: Instant::now(),
            is_spare: false,
            has_backlog: false,
            is_unread: false,
            looked: (Instant::now(), 0),
            hold: Alarm::default(),
            idle: Alarm::default(),
        }
    }

    /// Sends what may be sent now; an error ends the stream.
    fn fill(&mut self, context: &mut Context<'_>) -> RpcResult<()> {
        // Before it is asked who waits, so that nobody who begins to is missed.
        self.client.outside.holding.lock().insert(self.client.target, context.waker().clone());
        let pauses = self.is_spare
            && !self.has_backlog
            && !self.client.outside.is_awaited.load(Ordering::Relaxed)
            && !self.client.is_hurried();
        if pauses && self.next_look(Instant::now()).is_some_and(|at| self.hold.poll(at, context).is_pending())
        {
            return Ok(());
        }
        while self.has_room()
            && let Some(input) = &mut self.input
        {
            match Pin::new(input).poll_next(context) {
                Poll::Pending => break,
                Poll::Ready(None) => self.input = None,
                Poll::Ready(Some(request)) if self.tells_only_of_a_commit(&request) => {
                    self.held = Some((request, self.end_of_wait()));
                }
                Poll::Ready(Some(request)) => {
                    self.held = None;
                    self.send(request)?;
                }
            }
        }
        self.has_backlog = !self.has_room();
        while self.may_tell(context)
            && let Some((request, _)) = self.held.take()
        {
            self.send(request)?;
        }
        Ok(())
    }

    /// Until when a spare follower's pause lasts at least; `None`: it is over.
    fn next_look(&mut self, now: Instant) -> Option<Instant> {
        if now < self.sent_at + HOLD {
            return Some(self.sent_at + HOLD);
        }
        let end = self.sent_at + SPARE_HOLD;
        if !self.is_unread || now >= end {
            return None;
        }
        let log = self.client.outside.log.get()?;
        // A follower that catches up from the files gets one request at a time, so its window never fills.
        if index_of(self.last) < index_of(log.last()) && !log.has_in_memory(index_of(self.last) + 1) {
            return None;
        }
        if now >= self.looked.0 + SPARE_LOOK {
            let committed = index_of(log.committed());
            // Memory keeps only so much for a follower, and the next look is some writes away.
            if committed == self.looked.1 || log.is_backlog_over(index_of(self.last), MAX_UNSENT / 2) {
                return None;
            }
            self.looked = (now, committed);
        }
        Some(end.min(self.looked.0 + SPARE_LOOK))
    }

    fn has_room(&self) -> bool {
        self.sent.len() < WINDOW && self.bytes < WINDOW_BYTES
    }

    /// Whether the request that is held is to go now.
    fn may_tell(&mut self, context: &mut Context<'_>) -> bool {
        let Some((request, until)) = &self.held else { return false };
        let news = index_of(request.leader_commit).min(index_of(self.told) + 1);
        let is_due = self.client.is_hurried() || self.hold.poll(*until, context).is_ready();
        self.input.is_none()
            || is_due
                && (index_of(self.client.capped(request.leader_commit)) >= news
                    || self.client.outside.progress.poll_applied(news, context).is_ready())
    }

    /// Until when something may be held back. A wait that has begun is not made longer.
    fn end_of_wait(&self) -> Instant {
        self.held.as_ref().map_or_else(|| Instant::now() + self.moment(), |(_, until)| *until)
    }

    fn moment(&self) -> Duration {
        if self.is_unread { UNREAD_HOLD } else { HOLD }
    }

    /// The commit that a request tells of, if openraft has put this one into it.
    fn tell(&mut self, commit: Option<LogId>, has_entries: bool, now: Instant) -> Option<LogId> {
        let may_wait =
            has_entries && self.is_unread && self.input.is_some() && now < self.told_at + self.moment();
        if !may_wait || self.is_spare || self.client.is_hurried() {
            (self.told, self.told_at) = (self.client.capped(commit), now);
        }
        self.told.min(commit)
    }

    fn tells_only_of_a_commit(&self, request: &AppendEntriesRequest<TypeConfig>) -> bool {
        request.entries.is_empty() && self.last.is_some() && request.prev_log_id == self.last
    }

    fn send(&mut self, mut request: AppendEntriesRequest<TypeConfig>) -> RpcResult<()> {
        let prev = request.prev_log_id;
        let next_needed = prev.map_or(0, |id| id.index + 1);
        let outside = &self.client.outside;
        let is_withheld = prev.is_none() && !request.entries.is_empty() && outside.withholds_first_entry();
        // A probe is a single request with entries. openraft may plan it at the log's oldest entry, and sends it after a pause.
        // While writes go on, the floor has passed that entry by then, each time, though the follower may lack only the last few.
        let may_be_probe = self.last.is_none() && !request.entries.is_empty();
        if is_withheld || !may_be_probe && next_needed < outside.floor.load(Ordering::Relaxed) {
            return Err(unreachable(AnyError::error(
                "too far behind for the log kept; it shall get a snapshot",
            )));
        }
        let last = request.entries.last().map(|entry| entry.log_id).or(prev);
        let (commit, term, at) = (request.leader_commit, request.vote.leader_id.term, Instant::now());
        request.leader_commit = self.tell(commit, last != prev, at);
        if last != prev {
            self.sent_at = at;
        }
        if request.leader_commit != commit && self.input.is_some() {
            // openraft takes it for told.
            let rest = AppendEntriesRequest {
                vote: request.vote,
                prev_log_id: last,
                entries: Vec::new(),
                leader_commit: commit,
            };
            self.held = Some((rest, self.end_of_wait()));
        }
        let (answer, bytes) = self.client.submit(Lane::Bulk, &self.client.append(request));
        self.bytes += bytes;
        self.last = last;
        self.sent.push_back(Sent { answer, prev, last, bytes, term, at });
        Ok(())
    }

    /// The oldest request's answer; `None`: nothing is under way.
    fn answer(&mut self, context: &mut Context<'_>) -> Poll<Option<RpcResult<AppendResult<TypeConfig>>>> {
        let Some(front) = self.sent.front_mut() else {
            return if self.input.is_none() { Poll::Ready(None) } else { Poll::Pending };
        };
        let Poll::Ready(answered) = Pin::new(&mut front.answer).poll(context) else {
            let deadline = front.at + APPEND_TIMEOUT;
            return self.idle.poll(deadline, context).map(|()| {
                Some(Err(unreachable(AnyError::error(format!(
                    "no answer to an append for {APPEND_TIMEOUT:?}"
                )))))
            });
        };
        let (prev, last, asked) = (front.prev, front.last, (front.term, front.at));
        self.bytes -= front.bytes;
        self.sent.pop_front();
        let answer = answered.map_err(|error| AnyError::new(&error)).and_then(understood);
        if let Ok(Answer::Append(Appended::Success, _, promise)) = &answer {
            self.is_unread = promise.is_some_and(|promise| promise.is_unread);
            if last != prev {
                let Client { outside, target, .. } = self.client;
                self.is_spare = outside.quorum.lock().comes_late(*target, (asked.0, index_of(last)));
            }
        }
        let answer = answer.and_then(|answer| self.client.appended(answer, asked));
        if prev.is_none() && matches!(answer, Ok(Appended::Conflict)) {
            self.client.outside.must_purge.store(true, Ordering::Relaxed);
        }
        Poll::Ready(Some(match answer {
            Ok(response) => stream_result(response, prev, last),
            Err(error) => Err(unreachable(error)),
        }))
    }
}

impl<S> Drop for Pipeline<'_, S> {
    fn drop(&mut self) {
        self.client.outside.holding.lock().remove(&self.client.target);
    }
}

fn index_of(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index)
}

/// An answer as openraft wants it from a stream, to a request that went from behind `prev` up to `last`.
pub fn stream_result(
    response: Appended,
    prev: Option<LogId>,
    last: Option<LogId>,
) -> RpcResult<AppendResult<TypeConfig>> {
    Ok(match (response, prev) {
        (Appended::Success, _) => Ok(last),
        (Appended::PartialSuccess(upto), _) => Ok(upto),
        (Appended::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
        (Appended::Conflict, Some(prev)) => Err(AppendError::Conflict { log_id: prev, hint: None }),
        (Appended::Conflict, None) => {
            return Err(unreachable(AnyError::error("a conflict at the very beginning of the log")));
        }
    })
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Stream for Pipeline<'_, S> {
    type Item = RpcResult<AppendResult<TypeConfig>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        let polled = match this.fill(context) {
            Ok(()) => this.answer(context),
            Err(error) => Poll::Ready(Some(Err(error))),
        };
        if let Poll::Ready(Some(Err(_) | Ok(Err(_)))) = polled {
            this.input = None;
            this.held = None;
            this.sent.clear();
        }
        polled
    }
}
