//! Calls from one member of a group to another, over the bus.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::Duration;

use bytes::Bytes;
use openraft::AnyError;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::log_clock::{LogClock, LogTime, Offsets};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer, PendingAnswer};
use tokio::time::{Instant, timeout};

use crate::format::wire::{self, Address, Answer, Appended, Message, RAFT_SERVICE};
use crate::reads::freshness::{ClockEcho, FreshnessGrant};
use crate::reads::lease::{Answered, Backing, Lease, Promise};
use crate::recovery::continuity::Continuity;
use crate::recovery::witness::Eligibility;
use crate::rpc::quorum::Quorum;
use crate::runtime::types::{LogId, TypeConfig};
use crate::storage::applier::Progress;
use crate::storage::log_store::LogStore;
use crate::wal::timing::DiskState;

/// What openraft wants to hear from a call.
pub type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

/// What all of a group's connections share.
pub struct Outside {
    /// The way to other nodes.
    pub bus: Bus,
    /// The group.
    pub group: GroupId,
    /// This member.
    pub member: MemberId,
    /// This member's lease, if it leads.
    pub lease: Lease,
    /// For so long it votes for nobody else after it has heard a leader.
    pub promises: Duration,
    /// Its machine's, if that has one.
    pub clock: Option<Arc<LogClock>>,
    /// Whether its log is known to continue what clients have seen.
    pub continuity: Continuity,
    /// Whether it may take part in elections.
    pub eligibility: Eligibility,
    /// What of this member's appends the others have answered.
    pub answered: Mutex<Answered>,
    /// How far its machine has come.
    pub progress: Arc<Progress>,
    /// Whether somebody has waited for a follower since the driver looked last.
    pub is_awaited: AtomicBool,
    /// Until when clients of other nodes are taken to wait for their replicas: from those nothing is held back.
    pub hurried: Mutex<BTreeMap<NodeId, Instant>>,
    /// Of the streams that hold something back, one a follower.
    pub holding: Mutex<BTreeMap<MemberId, Waker>>,
    /// Whose answers count.
    pub quorum: Mutex<Quorum>,
    /// For so many more of the driver's looks this replica counts as read by clients.
    pub read_for: AtomicU8,
    /// The last that each member has said of its clock and its disk; one a member, so there are few.
    pub echoes: Mutex<BTreeMap<MemberId, (ClockEcho, DiskState)>>,
    /// This node's disk at the driver's last look.
    pub disk: Mutex<DiskState>,
    /// This member's log, once that is restored.
    pub log: OnceLock<LogStore>,
    /// Entries before this index are wanted away now: a stream that goes on with them ends, and its follower gets a snapshot.
    pub floor: AtomicU64,
    /// The log is not to be sent from its beginning, or a follower has refused it there. openraft sends a snapshot only once
    /// something is purged.
    pub must_purge: AtomicBool,
    /// Snapshots being sent or just sent, by number: the log after them must stay.
    pub cuts: Mutex<BTreeMap<u64, KeptFrom>>,
    /// Numbers the snapshots sent.
    pub transfers: AtomicU64,
}

impl Outside {
    /// Whether the log's first entry is sent to nobody. That begins before the purge, which waits for the driver's next looks.
    pub fn withholds_first_entry(&self) -> bool {
        // Only what is applied can be purged, and a new group needs its followers for that.
        self.must_purge.load(Ordering::Relaxed) && self.progress.applied() > 0
    }

    /// What this member says with an answer to an append.
    pub fn promise(&self) -> Promise {
        let clock = self.clock.as_ref().map_or(0, |log| log.clock().machine());
        let is_unread = self.group != GroupId::META && self.read_for.load(Ordering::Relaxed) == 0;
        Promise {
            length: self.promises,
            clock,
            is_continuous: self.continuity.is_proven(),
            is_unread,
            disk: *self.disk.lock(),
        }
    }

    /// What another member has last said of its disk.
    pub fn disk_of(&self, member: MemberId) -> DiskState {
        self.echoes.lock().get(&member).map_or(DiskState::Good, |(_, disk)| *disk)
    }

    /// Clients have begun to wait for a follower: the streams look again at what they hold back.
    pub fn urge(&self) {
        let holding = std::mem::take(&mut *self.holding.lock());
        holding.into_values().for_each(Waker::wake);
    }

    /// How a member stands behind this one that was asked at `sent`. One that promises nothing is this one, or of an earlier
    /// version and taken to be like it.
    pub fn backing(&self, sent: Instant, promise: Option<Promise>) -> Backing {
        let clocks = match (&self.clock, promise) {
            (Some(log), Some(promise)) => log.heard(promise.clock, sent.elapsed().as_millis() as u64 + 1),
            (Some(log), None) => log.own(),
            (None, _) => Offsets { least: 0, most: 0 },
        };
        Backing::new(sent, promise.map_or(self.promises, |promise| promise.length.min(self.promises)), clocks)
    }
}

/// A snapshot sent to a member that will go on with the log after it.
#[derive(Clone, Copy, Debug)]
pub struct KeptFrom {
    /// That member.
    pub target: MemberId,
    /// The last index in it, or the last that the member has got since.
    pub index: u64,
    /// Until when that log is kept; `None`: it is still being sent.
    pub until: Option<Instant>,
}

/// The way to one other member.
pub struct Client {
    /// What it shares with the group's other clients.
    pub outside: Arc<Outside>,
    /// The other member.
    pub target: MemberId,
    /// Where it lives.
    pub peer: Peer,
    /// The lane of log entries; small calls go over the control lane anyway.
    pub lane: Lane,
}

impl Client {
    /// Queues a message; its answer to come, and its length.
    pub fn submit(&self, lane: Lane, message: &Message) -> (PendingAnswer, usize) {
        let to = Address { group: self.outside.group, member: self.target };
        let body = wire::encode(to, message);
        let length = body.size();
        (self.outside.bus.submit_parts(self.peer, lane, RAFT_SERVICE, body), length)
    }

    /// Whether clients wait for the other member.
    pub fn is_hurried(&self) -> bool {
        let until = self.peer.node.and_then(|node| self.outside.hurried.lock().get(&node).copied());
        until.is_some_and(|until| Instant::now() < until)
    }

    /// The commit that a follower may hear of: no replica applies an entry before its leader has. Otherwise a client could see a write
    /// at a follower, and then miss it in a read under the leader's lease.
    pub fn capped(&self, commit: Option<LogId>) -> Option<LogId> {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::FollowerAhead) {
            return commit;
        }
        let progress = &self.outside.progress;
        if commit.is_some_and(|id| id.index > progress.applied()) {
            progress.last_applied().min(commit)
        } else {
            commit
        }
    }

    /// An append request, with what the leader knows of itself.
    pub fn append(&self, mut request: AppendEntriesRequest<TypeConfig>) -> Message {
        request.leader_commit = self.capped(request.leader_commit);
        let echo = self.outside.echoes.lock().get(&self.target).map(|(echo, _)| *echo);
        // Before `reached`, which then includes the entry that has begun a new history.
        let echo = echo.filter(|_| self.outside.continuity.is_proven());
        // In this order: what nobody else can have acknowledged while the lease lasts includes all up to the echo.
        let reached = self.outside.progress.reached();
        let leased = self.outside.lease.is_valid(Instant::now());
        let under_lease = echo.filter(|_| leased).map(|echo| FreshnessGrant { echo, reached });
        let time =
            self.outside.clock.as_ref().map_or(Some(LogTime(0)), |clock| clock.now()).filter(|_| leased);
        Message::Append { request, under_lease, time }
    }

    /// The answer to an append of `term` that was sent at `sent`.
    pub fn appended(&self, answer: Answer, (term, sent): (u64, Instant)) -> Result<Appended, AnyError> {
        let Answer::Append(response, echo, promise) = answer else { return Err(unexpected(answer)) };
        let disk = promise.map_or(DiskState::Good, |promise| promise.disk);
        self.outside.echoes.lock().insert(self.target, (echo, disk));
        if !matches!(response, Appended::HigherVote(_)) {
            // Before the lease that this answer may bring: the first write under it asks.
            if promise.is_some_and(|promise| promise.is_continuous) {
                self.outside.continuity.prove();
            }
            let backing = self.outside.backing(sent, promise);
            self.outside.answered.lock().note(term, self.target, backing);
        }
        Ok(response)
    }

    /// Sends a message and waits for its answer.
    pub async fn call(&self, lane: Lane, message: &Message, limit: Duration) -> Result<Answer, AnyError> {
        let (answer, _) = self.submit(lane, message);
        let bytes = timeout(limit, answer).await.map_err(|error| AnyError::new(&error))?;
        understood(bytes.map_err(|error| AnyError::new(&error))?)
    }
}

/// An answer that is one; a refusal is an error.
pub fn understood(bytes: Bytes) -> Result<Answer, AnyError> {
    match wire::decode_answer(bytes) {
        Ok(Answer::Refused(why)) => Err(AnyError::error(why)),
        Ok(answer) => Ok(answer),
        Err(error) => Err(AnyError::new(&error)),
    }
}

/// The complaint about an answer that does not fit.
pub fn unexpected(answer: Answer) -> AnyError {
    AnyError::error(format!("an answer to another question: {answer:?}"))
}

/// openraft's "leave it alone for a while".
pub fn unreachable(error: AnyError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}
