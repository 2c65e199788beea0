//! A member of a group on this node: the handle the rest of the server holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, ForwardToLeader, InitializeError, LinearizableReadError,
    RaftError,
};
use openraft::raft::{AppendEntriesRequest, ClientWriteResponse};
use openraft::{ChangeMembers, EntryPayload, RaftMetrics, ReadPolicy};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::log_clock::LogClock;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use slotcast_net::bus::call::{Lane, Peer};
use tokio::sync::{MutexGuard, watch};
use tokio::time::{Instant, timeout};

use crate::format::encoding::log_id_of;
use crate::format::wire::{Answer, Message};
use crate::member::inside::{FLUSH_TIMEOUT, Inside};
use crate::proposal::{Done, Proposal};
use crate::reads::lease::Lease;
use crate::recovery::doubt::NOBODY;
use crate::rpc::client::Client;
use crate::runtime::types::{Entry, Membership, TypeConfig, Vote};
use crate::state::{GroupError, GroupState, Member};
use crate::storage::attempts::Demand;
use crate::wal::backlog::{PROPOSE_BYTES, RELAY_BYTES};

/// A member may become a voter once it lacks at most this many entries.
const NEARLY_CAUGHT_UP: u64 = 4096;
/// A node whose clients have just asked is taken to have more for so long.
const HURRY: Duration = Duration::from_millis(100);
/// Between two looks whether a disk has caught up.
const BACKLOG_LOOK: Duration = Duration::from_millis(10);
/// Time for a membership change to be committed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A member of a group on this node. A cheap handle, usable from every thread.
#[derive(Clone)]
pub struct Group(pub(crate) Arc<Inside>);

type Change = Result<ClientWriteResponse<TypeConfig>, RaftError<TypeConfig, ClientWriteError<TypeConfig>>>;

impl Group {
    /// Which group.
    pub fn id(&self) -> GroupId {
        self.0.options.group
    }

    /// This member's id.
    pub fn member(&self) -> MemberId {
        self.0.options.member
    }

    /// For how long this member has neither led with a majority behind it nor heard a leader.
    pub fn leaderless_for(&self) -> Duration {
        let now = Instant::now();
        match self.0.lease.is_valid(now) {
            true => Duration::ZERO,
            false => now.saturating_duration_since(self.0.inbox.heard()),
        }
    }

    /// Forms the group out of `members` (this one among them), all new. To be called on one member, once in the
    /// group's life; on a second call: `Refused`.
    pub async fn initialize(&self, members: BTreeMap<MemberId, Member>) -> Result<(), GroupError> {
        self.0.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(InitializeError::NotAllowed(_)) => {
                GroupError::Refused("the group exists already".into())
            }
            RaftError::APIError(InitializeError::NotInMembers(_)) => {
                GroupError::Refused("this member is not among the first ones".into())
            }
            RaftError::APIError(error) => GroupError::Refused(error.to_string()),
            RaftError::Fatal(error) => GroupError::Stopped(error.to_string()),
        })
    }

    /// The same for a group of this member alone, whose terms begin at `term`. A second call does nothing.
    ///
    /// openraft initialises groups in term 0 only, so the first entry comes as if from a leader of that term.
    pub async fn initialize_alone(&self, term: u64) -> Result<(), GroupError> {
        let options = &self.0.options;
        let members = BTreeMap::from([(options.member, options.me.clone())]);
        let alone = Membership::new(vec![BTreeSet::from([options.member])], members)
            .map_err(|error| GroupError::Refused(error.to_string()))?;
        let first = Entry { log_id: log_id_of(term, 0), payload: EntryPayload::Membership(alone) };
        let vote = Vote::new_committed(term, NOBODY);
        let request =
            AppendEntriesRequest { vote, prev_log_id: None, entries: vec![first], leader_commit: None };
        let appended = self.0.raft.append_entries(request).await;
        appended.map(drop).map_err(|error| GroupError::Stopped(error.to_string()))
    }

    /// The sets of voters by this member's log: none before it knows any, two during a change.
    pub fn voter_sets(&self) -> Vec<BTreeSet<MemberId>> {
        self.0.raft.metrics().borrow_watched().membership_config.membership().get_joint_config().clone()
    }

    /// Proposes an entry and returns at once; `done` gets the outcome. Bound what you have in flight yourself:
    /// nothing here waits. While the leader's lease has run out (a quorum has not answered lately) proposals wait
    /// a short, bounded time for it to come back. Outcomes come as the log advances: on a member that lost its
    /// leadership and is cut off from the others an outcome may take until it hears from them again.
    pub fn propose(&self, proposal: Proposal, done: Done) {
        self.0.propose(proposal, None, done);
    }

    /// The same for an entry that is refused in any other term, if one is given.
    pub fn propose_in(&self, term: Option<u64>, proposal: Proposal, done: Done) {
        self.0.propose(proposal, term, done);
    }

    /// The same for an entry that no later one may overtake: it is refused where another would wait.
    pub fn propose_at_once(&self, term: u64, proposal: Proposal, done: Done) {
        self.0.propose_until(Instant::now(), proposal, Some(term), done);
    }

    /// Nothing should be proposed before this, or the disk or a follower that is sent a snapshot would never catch up.
    pub fn throttled_until(&self) -> Option<Instant> {
        // What a former leader is given has to be refused, and so to find the new one.
        let waits_for_disk = self.0.log.lags_by(PROPOSE_BYTES) && self.0.state.borrow().am_leader;
        self.0.throttle.until().max(waits_for_disk.then(|| Instant::now() + BACKLOG_LOOK))
    }

    /// Whether this member falls behind as a follower because of its disk, or is about to.
    pub fn is_held_back(&self) -> bool {
        self.0.fetching.is_behind.load(Ordering::Relaxed)
            || self.0.log.lags_by(RELAY_BYTES)
            || self.0.kept.budget.has_no_room()
    }

    /// How many snapshots for this member's disk have been given up since the last that was written.
    pub fn lost_snapshots(&self) -> u32 {
        self.0.kept.lost.load(Ordering::Relaxed)
    }

    /// The group as this member sees it, now and after each change (progress figures may lag by a heartbeat, on a follower to
    /// which nothing comes by half a second).
    pub fn state(&self) -> watch::Receiver<GroupState> {
        self.0.state.subscribe()
    }

    /// The term in which this member leads, and whether it is [ready](GroupState::ready).
    pub fn led_term(&self) -> Option<(u64, bool)> {
        let state = self.0.state.borrow();
        state.am_leader.then_some((state.term, state.ready))
    }

    /// The last entry that is applied here, or is about to be.
    pub fn reached(&self) -> u64 {
        self.0.outside.progress.reached()
    }

    /// Waits until the entry with this index is applied here.
    pub async fn until_applied(&self, index: u64) {
        std::future::poll_fn(|context| self.0.outside.progress.poll_applied(index, context)).await;
    }

    /// Clients of a node wait for its replica: for a while that gets entries and commits at once.
    pub fn hurry(&self, node: NodeId) {
        let (mut hurried, now) = (self.0.outside.hurried.lock(), Instant::now());
        if hurried.insert(node, now + HURRY).is_none_or(|until| until <= now) {
            hurried.retain(|_, until| now < *until);
            self.0.outside.urge();
        }
    }

    /// Clients read this replica, or listen to it: for some seconds its leader keeps it as fresh as batching allows.
    pub fn note_reader(&self) {
        let read_for = &self.0.outside.read_for;
        if read_for.load(Ordering::Relaxed) < u8::MAX {
            read_for.store(u8::MAX, Ordering::Relaxed);
        }
    }

    /// From now on this member sends a snapshot to a follower without any entry, whenever it leads. Other followers notice nothing.
    pub fn purge_first_entry(&self) {
        self.0.outside.must_purge.store(true, Ordering::Relaxed);
    }

    /// Whether the state here is at most so much older than the leader's.
    pub fn is_within(&self, limit: Duration, now: Instant) -> bool {
        let is_sound = self.0.condemned.get().is_none() && self.0.outside.progress.halted().is_none();
        is_sound && !self.0.outside.progress.is_vacant() && self.0.inbox.freshness.is_within(limit, now)
    }

    /// The last moment as of which a quorum is known to have stood behind the state here: by this member's lease if it
    /// leads, by what its leader says otherwise. None without [continuity](Group::is_continuous).
    pub fn as_of(&self) -> Option<Instant> {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::VouchedAlone) {
            return Some(Instant::now());
        }
        let now = Instant::now();
        self.0.lease.since(now).filter(|_| self.is_continuous()).max(self.0.inbox.freshness.as_of(now))
    }

    /// Whether a quorum stood behind the state here within this time, whichever member led then. Unlike [`Group::as_of`], this holds
    /// on while a former leader waits for its successor's first word. For probes and health: no read may rest on it.
    pub fn is_up_to_date(&self, limit: Duration, now: Instant) -> bool {
        let led = self.0.lease.last_backed(now).filter(|_| self.is_continuous());
        led.max(self.as_of()).is_some_and(|backed| now.saturating_duration_since(backed) <= limit)
    }

    /// Whether its log is [known](crate::recovery::continuity) to continue what clients have seen.
    pub fn is_continuous(&self) -> bool {
        self.0.outside.continuity.is_proven()
    }

    /// The clock of its machine's log, if that has one.
    pub fn clock(&self) -> Option<&LogClock> {
        self.0.outside.clock.as_deref()
    }

    /// How many followers have the log up to an index, as far as this member knows while it leads.
    pub fn holders(&self, index: u64) -> usize {
        self.holding(&self.0.raft.metrics().borrow_watched(), index).count()
    }

    /// Waits until they are so many; false: this member has stopped.
    pub async fn until_held(&self, index: u64, followers: usize) -> bool {
        self.until_replicated(|metrics| self.holding(metrics, index).count() >= followers).await
    }

    fn holding(&self, metrics: &RaftMetrics<TypeConfig>, index: u64) -> impl Iterator<Item = MemberId> {
        let all = metrics.replication.iter().flatten();
        let holding = all.filter(move |(_, matched)| matched.is_some_and(|matched| matched.index >= index));
        holding.map(|(id, _)| *id).filter(|id| *id != self.member())
    }

    /// By openraft's own figures, which change with each answer of a follower: [`Group::state`] is published by a timer.
    async fn until_replicated(&self, is_enough: impl Fn(&RaftMetrics<TypeConfig>) -> bool) -> bool {
        let mut metrics = self.0.raft.metrics();
        while !is_enough(&metrics.borrow_watched()) {
            if !self.0.outside.is_awaited.swap(true, Ordering::Relaxed) {
                self.0.outside.urge();
            }
            if metrics.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    /// Whether a member's disk has the log up to an index that is committed. Waits until the member has the entry, and then for
    /// its disk, up to [`FLUSH_TIMEOUT`].
    pub async fn is_on_disk(&self, member: MemberId, index: u64) -> bool {
        if member == self.member() {
            return self.0.log.is_on_disk(index).await;
        }
        if !self.until_replicated(|metrics| self.holding(metrics, index).any(|id| id == member)).await {
            return false;
        }
        self.flushes(member, index, FLUSH_TIMEOUT).await
    }

    /// Whether another member syncs its log within a time, and has it up to an index.
    pub async fn flushes(&self, member: MemberId, index: u64, limit: Duration) -> bool {
        let peer = {
            let state = self.0.state.borrow();
            state.voters.get(&member).or(state.learners.get(&member)).cloned()
        };
        let Some(peer) = peer else { return false };
        let peer = Peer { node: Some(peer.node), addr: peer.addr };
        let client = Client { outside: self.0.outside.clone(), target: member, peer, lane: Lane::Bulk };
        let answer = client.call(Lane::Control, &Message::Flush(index), limit).await;
        matches!(answer, Ok(Answer::Accepted))
    }

    /// Whether the end of its log may be missing, so that it does not stand for election yet.
    pub fn is_doubted(&self) -> bool {
        self.0.outside.eligibility.doubt.lock().is_some()
    }

    /// The lease that tells whether a read was current.
    pub fn lease(&self) -> Lease {
        self.0.lease.clone()
    }

    /// Waits until the machine holds everything acknowledged before this call (ReadIndex, Raft thesis §6.4). On
    /// the leader only.
    pub async fn read_barrier(&self) -> Result<(), GroupError> {
        let limit = self.0.options.timing.election_max * 2;
        let begun = Instant::now();
        let confirmed = async {
            loop {
                self.0.raft.ensure_linearizable(ReadPolicy::ReadIndex).await?;
                // openraft knows nothing of a suspended machine, and the log's clock has to hear the answers.
                let metrics = self.0.raft.metrics();
                let backing = self.0.backing(&metrics.borrow_watched(), Instant::now());
                if backing.is_some_and(|backing| backing.since >= begun) {
                    return Ok(());
                }
            }
        };
        match timeout(limit, confirmed).await {
            // openraft has only waited until the entries were handed over.
            Ok(Ok(())) => {
                match timeout(limit, self.0.applier.call(|applier| applier.progress().halted().is_none()))
                    .await
                {
                    Ok(Some(true)) => Ok(()),
                    Ok(_) => Err(GroupError::Stopped("its machine applies nothing more".into())),
                    Err(_) => Err(GroupError::Unavailable(format!("its machine was busy for {limit:?}"))),
                }
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(leader)))) => {
                Err(not_leader(leader))
            }
            Ok(Err(RaftError::APIError(error))) => Err(unavailable(error)),
            Ok(Err(RaftError::Fatal(error))) => Err(GroupError::Stopped(error.to_string())),
            Err(_) => Err(GroupError::Unavailable(format!("no quorum answered within {limit:?}"))),
        }
    }

    /// Adds a member that receives the log and doesn't vote; returns when the addition is committed.
    pub async fn add_learner(&self, id: MemberId, member: Member) -> Result<(), GroupError> {
        changed(self.0.raft.add_learner(id, member, false)).await
    }

    /// Makes exactly these members (voters or learners now) the voters; voters left out leave the group. Members
    /// that have not caught up nearly with the log are no voters yet: `Unavailable`.
    pub async fn change_voters(&self, voters: BTreeSet<MemberId>) -> Result<(), GroupError> {
        self.check_caught_up(&voters)?;
        let change = ChangeMembers::ReplaceAllVoters(voters);
        changed(self.0.raft.change_membership(change, false)).await
    }

    /// Removes a learner.
    pub async fn remove_learner(&self, id: MemberId) -> Result<(), GroupError> {
        let change = ChangeMembers::RemoveNodes(BTreeSet::from([id]));
        changed(self.0.raft.change_membership(change, false)).await
    }

    fn check_caught_up(&self, voters: &BTreeSet<MemberId>) -> Result<(), GroupError> {
        let state = self.0.state.borrow();
        let added = voters.iter().filter(|id| !state.voters.contains_key(id));
        for id in added.filter(|id| **id != self.member()) {
            let matched = state.followers.get(id).and_then(|follower| follower.matched);
            if matched.is_none_or(|matched| matched + NEARLY_CAUGHT_UP < state.last_log) {
                let why = format!("member {id} has the log up to {matched:?} of {}", state.last_log);
                return Err(GroupError::Unavailable(why));
            }
        }
        Ok(())
    }

    /// Waits until no handover is under way, and lets none begin while the result lives. It has one holder at a time.
    pub async fn exclude_handovers(&self) -> impl Send + use<'_> {
        self.0.transfer.lock().await
    }

    /// Hands the leadership to another voter: ends the lease, holds proposals back until that voter has the whole
    /// log, then asks it to stand for election at once. Returns when somebody else leads.
    pub async fn transfer_leader(&self, to: MemberId) -> Result<(), GroupError> {
        self.transfer_to_first_of(&[to]).await.map(drop)
    }

    /// The same, to whichever of `heirs` has the whole log first; if several do, the first of them in this order. Gives
    /// the one that was asked.
    pub async fn transfer_to_first_of(&self, heirs: &[MemberId]) -> Result<MemberId, GroupError> {
        let told = self.0.transfer.lock().await;
        let _redeemed = self.redeem_pledges().await;
        let mut state = self.0.state.subscribe();
        let term = {
            let state = state.borrow_and_update();
            if !state.am_leader {
                return Err(GroupError::NotLeader { leader: state.leader.map(|(member, _)| member) });
            }
            let is_another = |to: &&MemberId| state.voters.contains_key(to) && **to != self.member();
            if heirs.is_empty() || !heirs.iter().all(|to| is_another(&to)) {
                return Err(GroupError::Refused(format!("{heirs:?} are not other voters")));
            }
            state.term
        };
        let mut transfer = Transfer::begin(&self.0, term, told);
        let limit = self.0.options.timing.election_max;
        let has_all = |metrics: &RaftMetrics<TypeConfig>, heir: &MemberId| {
            let matched = metrics.replication.iter().flatten().find(|(id, _)| *id == heir);
            let matched = matched.and_then(|(_, matched)| matched.as_ref()).map(|id| id.index);
            matched.is_some() && matched >= metrics.last_log_index
        };
        let metrics = self.0.raft.metrics();
        let over = |now: &RaftMetrics<TypeConfig>| now.current_term != term;
        let ready = self.until_replicated(|now| over(now) || heirs.iter().any(|heir| has_all(now, heir)));
        if timeout(limit, ready).await.is_err() {
            return Err(GroupError::Unavailable(format!("none of {heirs:?} caught up within {limit:?}")));
        }
        let heir = heirs.iter().find(|heir| has_all(&metrics.borrow_watched(), heir));
        let to = heir.or(heirs.first()).copied().unwrap_or_default();
        *transfer.told = Some(term);
        let asked = self.0.raft.trigger().transfer_leader(to).await;
        asked.map_err(|error| GroupError::Stopped(error.to_string()))?;
        let me = self.member();
        let elsewhere =
            |state: &GroupState| state.term > term && state.leader.is_some_and(|(leader, _)| leader != me);
        let moved = timeout(limit * 3, state.wait_for(elsewhere)).await.is_ok();
        drop(transfer);
        match moved {
            true => Ok(to),
            false => Err(GroupError::Unavailable(format!("member {to} did not take the leadership over"))),
        }
    }

    /// Writes the machine's state as it is now to this member's snapshot file, in the background, paced; returns the
    /// last log index in it once the file has replaced the earlier one, so that the log up to there is not needed for
    /// a restart. The group goes on meanwhile. `Refused` where nothing is kept on disk, `Unavailable` if the disk
    /// would not take it, `GivenUp` if it was too slow for the writers. The earlier file is still there then.
    pub async fn save_snapshot(&self, demand: Demand) -> Result<u64, GroupError> {
        let inside = self.0.clone();
        let saving = {
            let _there = self.0.runtime.enter();
            spawn_joined(Class::Control, async move { inside.save_snapshot(demand).await })
        };
        saving.await.unwrap_or_else(|error| Err(GroupError::Stopped(error.to_string())))
    }

    /// Bytes of memory that this member's log takes.
    pub fn log_memory(&self) -> usize {
        self.0.log.memory()
    }

    /// Keeps them below this, as far as entries are applied.
    pub fn limit_log_memory(&self, bytes: usize) {
        self.0.log_limit.store(bytes, Ordering::Relaxed);
    }

    /// Lets a log without files grow up to this while a follower is sent a snapshot and will need what comes after it. `None`: a
    /// few times [`log_bytes`](crate::state::GroupOptions::log_bytes).
    pub fn limit_snapshot_backlog(&self, bytes: Option<usize>) {
        self.0.backlog_limit.store(bytes.map_or(0, |bytes| bytes.max(1)), Ordering::Relaxed);
    }

    /// The last log index in the newest snapshot file.
    pub fn saved_snapshot(&self) -> Option<u64> {
        self.0.kept.newest()
    }

    /// Has the machine's workers do something between two entries, unless it has halted. Bound what you queue yourself.
    pub fn between_entries(&self, work: impl FnOnce() + Send + 'static) {
        self.0
            .applier
            .post(move |applier| applier.progress().halted().is_none().then(work).unwrap_or_default());
    }

    /// Stops this member as one that has [failed](GroupState::failed): its state is wrong.
    pub async fn condemn(&self, why: &str) {
        let _ = self.0.condemned.set(why.to_owned());
        self.shutdown().await;
    }

    /// Stops this member: ends the lease, leaves the directory, ends all its tasks.
    pub async fn shutdown(&self) {
        self.0.leave();
        self.0.stopped.store(true, Ordering::Release);
        self.0.end_lease(u64::MAX);
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::warn!(group = %self.id(), %error, "a raft member did not stop cleanly");
        }
        self.0.wake.notify_one();
    }
}

/// While it lives proposals wait and there is no lease. Whoever waits for a transfer may give it up at any point.
struct Transfer<'a> {
    inside: &'a Inside,
    term: u64,
    /// See [`Inside::transfer`].
    told: MutexGuard<'a, Option<u64>>,
}

impl<'a> Transfer<'a> {
    fn begin(inside: &'a Inside, term: u64, told: MutexGuard<'a, Option<u64>>) -> Transfer<'a> {
        inside.end_lease(term);
        inside.queue.lock().held = true;
        Transfer { inside, term, told }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        if *self.told != Some(self.term) {
            self.inside.resume_lease(self.term);
        }
        self.inside.queue.lock().held = false;
        self.inside.wake.notify_one();
    }
}

fn not_leader(forward: ForwardToLeader<TypeConfig>) -> GroupError {
    GroupError::NotLeader { leader: forward.leader_id }
}

fn unavailable(error: impl Display) -> GroupError {
    GroupError::Unavailable(error.to_string())
}

/// Waits for a membership change, in our words.
async fn changed(change: impl Future<Output = Change>) -> Result<(), GroupError> {
    let Ok(change) = timeout(CHANGE_TIMEOUT, change).await else {
        return Err(GroupError::Unavailable(format!(
            "the change was not committed within {CHANGE_TIMEOUT:?}"
        )));
    };
    change.map(drop).map_err(|error| match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(leader)) => not_leader(leader),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                unavailable(error)
            }
            error => GroupError::Refused(error.to_string()),
        },
        RaftError::APIError(error) => unavailable(error),
        RaftError::Fatal(error) => GroupError::Stopped(error.to_string()),
    })
}
