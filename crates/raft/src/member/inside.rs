//! One member's inside: what its handle, its driver and its inbox share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::{Raft, RaftMetrics, ServerState};
use parking_lot::{Mutex, RwLock};
use slotcast_base::chores::Haste;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::suspend::was_suspended;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::format::wire::{self, Answer, Message};
use crate::member::queue::Queue;
use crate::member::throttle::Throttle;
use crate::reads::lease::{Backing, Lease};
use crate::recovery::doubt::asks_for_end;
use crate::recovery::era::Descent;
use crate::rpc::client::Outside;
use crate::rpc::inbox::{Inbox, Receiver};
use crate::runtime::serial::Serial;
use crate::runtime::types::{LogId, SnapshotMeta, TypeConfig};
use crate::state::{GroupError, GroupOptions, GroupState};
use crate::storage::applier::Applier;
use crate::storage::attempts::Demand;
use crate::storage::kept::Kept;
use crate::storage::log_store::LogStore;
use crate::storage::pulling::Pulling;
use crate::storage::snapshot_file::SnapshotDir;
use crate::storage::snapshot_file::writer::Pace;
use crate::storage::state_machine::Adapter;
use crate::workers::Strand;

/// Time for a disk to take a log.
pub const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How a member without a disk refuses a [`Message::Flush`]. Leaders recognize these words, which all releases use for it.
pub const NO_DISK: &str = "that is not on this disk";
/// Between two attempts to have a cut while another is being pulled.
const ANOTHER_CUT: Duration = Duration::from_millis(50);

/// The members on this node, by group.
pub type Members = RwLock<BTreeMap<GroupId, Arc<Inside>>>;

/// What the handles, the driver and the inbox of one member share.
pub struct Inside {
    pub options: GroupOptions,
    pub raft: Raft<TypeConfig, Adapter>,
    pub serial: Serial,
    pub log: LogStore,
    /// Its part of the node's memory for logs.
    pub log_limit: AtomicUsize,
    /// See [`Group::limit_snapshot_backlog`](crate::group::Group::limit_snapshot_backlog); 0: the default.
    pub backlog_limit: AtomicUsize,
    pub throttle: Throttle,
    pub outside: Arc<Outside>,
    pub state: watch::Sender<GroupState>,
    pub lease: Lease,
    /// The term in which the lease must not be extended any more: its leadership is being handed over, or (the
    /// last term there is) the member stops. Locked while the lease is changed.
    pub lease_ends: Mutex<Option<u64>>,
    /// Held while the leadership is handed over, or must not be. The last term in which the followers were told to let go of their
    /// promises.
    pub transfer: tokio::sync::Mutex<Option<u64>>,
    /// Each [pledge](crate::member::pledge) holds a share.
    pub pledges: Arc<tokio::sync::RwLock<()>>,
    pub queue: Mutex<Queue>,
    /// Wakes the driver.
    pub wake: Notify,
    pub stopped: AtomicBool,
    /// Whether nothing has come since the driver looked last.
    pub rests: AtomicBool,
    pub fetching: Fetching,
    pub descent: Descent,
    /// Its machine; a job runs behind the entries that openraft has handed over.
    pub applier: Strand<Applier>,
    /// Why its state is not to be used, if somebody has found that.
    pub condemned: OnceLock<String>,
    pub inbox: Inbox,
    pub kept: Arc<Kept>,
    /// Leave to write a snapshot because the log has grown or the state has shrunk; the node's: one at a time.
    pub saving: Arc<Semaphore>,
    /// The runtime that has the group's timers.
    pub runtime: Handle,
    /// The directory this member is in.
    pub members: Arc<Members>,
}

/// How far a follower gets by [fetching](crate::member::fetch).
#[derive(Default)]
pub struct Fetching {
    /// Whether its task runs.
    pub runs: AtomicBool,
    /// Whether it has fallen behind because of its disk, and has not caught up since.
    pub is_behind: AtomicBool,
}

impl Inside {
    /// Starts a task that runs beside none of the member's others.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        spawn(Class::Control, self.serial.clone().run(Box::pin(task)));
    }

    /// Takes this member out of the directory.
    pub fn leave(&self) {
        let mut members = self.members.write();
        if members.get(&self.options.group).is_some_and(|there| there.options.member == self.options.member) {
            members.remove(&self.options.group);
        }
    }

    /// Answers another member's message.
    pub async fn answer(self: &Arc<Self>, from: NodeId, message: Message) -> Bytes {
        if !message.is_heartbeat() {
            self.stir();
        }
        // First, since it may wait.
        let is_admitted = self.admits(&message, from).await;
        let answer = match message {
            _ if self.is_stopped() => Answer::Refused("the member has stopped".into()),
            _ if self.log.has_failed() => Answer::Refused("this node's disk has failed".into()),
            Message::Transfer(_) if !self.log.takes_entries() => {
                Answer::Refused("this node cannot lead: its disk takes nothing".into())
            }
            Message::Transfer(_) if self.outside.progress.is_vacant() => {
                Answer::Refused("this member cannot lead: it waits for a snapshot".into())
            }
            _ if !is_admitted => {
                Answer::Refused("this member's log may lack its end: it takes no part in that".into())
            }
            _ if message.leader().is_some_and(|leader| !self.descends(leader, from)) => {
                Answer::Refused("it is not known yet whether this leader has what is committed here".into())
            }
            _ if self.differs_from(&message) => {
                Answer::Refused("this leader lacks what is committed here: this member stops".into())
            }
            Message::Vote(ref request) | Message::PreVote(ref request) if asks_for_end(request) => {
                Box::pin(self.tell_end(message)).await
            }
            // So a round of an election lasts for as long as its syncs do, whichever disk is slow.
            Message::PreVote(_) if !self.log.pending.has_kept(None) => {
                Answer::Refused("this member's last vote still waits for the disk".into())
            }
            Message::Fetch(after) => Box::pin(self.answer_fetch(after)).await,
            Message::Continues(id) => {
                match if self.leads() { Box::pin(self.continues(id)).await } else { None } {
                    Some(continues) => Answer::Continues(continues),
                    None => Answer::Refused("this member does not lead".into()),
                }
            }
            Message::LastChange => {
                Answer::LastChange(*self.raft.metrics().borrow_watched().membership_config.log_id())
            }
            Message::Flush(_) if self.log.behind_it().is_none() => Answer::Refused(NO_DISK.into()),
            Message::Flush(index) => {
                match Box::pin(timeout(FLUSH_TIMEOUT, self.log.is_on_disk(index))).await {
                    Ok(true) => Answer::Accepted,
                    _ => Answer::Refused("this disk has not taken that".into()),
                }
            }
            Message::Leave(member) => match Box::pin(self.spares(member)).await {
                true => Answer::Accepted,
                false => Answer::Refused("the others lack some of the log".into()),
            },
            // Without tokio's budget: a message must reach openraft's queue at the first poll, so that those of
            // one stream keep their order.
            _ => tokio::task::unconstrained(self.inbox.answer(self.receiver(), message)).await,
        };
        wire::encode_answer(&answer)
    }

    /// What its inbox hands messages to.
    pub fn receiver(&self) -> Receiver<'_> {
        Receiver { raft: &self.raft, log: &self.log, outside: &self.outside, applier: &self.applier }
    }

    /// Something comes: the driver shall look often.
    pub fn stir(&self) {
        if self.rests.load(Ordering::Relaxed) && self.rests.swap(false, Ordering::Relaxed) {
            self.wake.notify_one();
        }
    }

    /// Whether it has been told to stop.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    fn leads(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Whether a member can go on with this log that has committed this entry in another era, and none after it. What was
    /// purged after that entry was committed in the same era, and then so was the entry; or the member gets a snapshot,
    /// which has another state take the place of all there was. `None`: this member has stopped.
    async fn continues(&self, id: LogId) -> Option<bool> {
        let continues = self.raft.with_raft_state(move |state| {
            state.log_ids.purged().is_some_and(|purged| purged.index > id.index)
                || state.log_ids.get(id.index) == Some(id)
        });
        continues.await.ok()
    }

    /// Writes a cut of the machine, made as soon as it can be had, to disk; the last index in it.
    pub async fn save_snapshot(&self, demand: Demand) -> Result<u64, GroupError> {
        let _haste = (demand == Demand::Awaited).then(Haste::begin);
        let Some((dir, _turn)) = self.kept.turn_to_save().await else {
            return Err(GroupError::Refused("this node keeps nothing on disk".into()));
        };
        let losses = self.kept.lost.load(Ordering::Relaxed);
        let saved = demand.attempt(losses, |patience| self.write_snapshot(dir, patience)).await;
        if matches!(saved, Err(GroupError::GivenUp(_))) {
            self.kept.lost.fetch_add(1, Ordering::Relaxed);
        }
        saved
    }

    async fn write_snapshot(&self, dir: &SnapshotDir, patience: Duration) -> Result<u64, GroupError> {
        self.kept.note_cut();
        let (meta, cut) = self.cut(patience).await?;
        let logged = || self.log.behind_it().map_or(0, |(wal, _)| wal.written());
        // The log stays until the snapshot is written, so the budget may add only so much to the disk and to the next start.
        let most_logged = logged() + self.kept.next_bytes() / 2;
        let pace = || {
            if self.kept.budget.is_compaction_due() || self.kept.is_hurried.load(Ordering::Relaxed) {
                Pace::Urgent
            } else if logged() > most_logged {
                Pace::Steady
            } else {
                Pace::Budgeted
            }
        };
        let bytes = dir.save(&meta, cut, pace).await?;
        let index = meta.last_log_id.map_or(0, |id| id.index);
        self.kept.note_saved(index, bytes);
        Ok(index)
    }

    /// Whether its machine has a state to cut.
    pub fn has_state(&self) -> bool {
        !self.outside.progress.is_vacant() && self.outside.progress.halted().is_none()
    }

    /// Whether it has applied entries that its newest snapshot lacks.
    pub fn has_unsaved_entries(&self) -> bool {
        self.outside.progress.last_applied().map(|id| id.index) > self.kept.newest()
    }

    /// Lets the log go that the newest snapshot covers, without waiting for an idle driver. That of a leader with followers has to
    /// do it, since it knows what they still need.
    pub fn release_covered(&self) {
        let is_followed = {
            let state = self.state.borrow();
            state.am_leader && state.voters.len() + state.learners.len() > 1
        };
        if !is_followed && let (Some((wal, key)), Some(covered)) = (self.log.behind_it(), self.kept.newest())
        {
            wal.release(key, covered);
        }
    }

    /// A cut for a file, as soon as it can be had. It is lost once writers have waited for `patience`.
    pub async fn cut(&self, patience: Duration) -> Result<(SnapshotMeta, Pulling), GroupError> {
        loop {
            self.log
                .pending
                .until_kept(None)
                .await
                .map_err(|error| GroupError::Stopped(error.to_string()))?;
            let cut = self
                .raft
                .with_state_machine(move |adapter| Box::pin(adapter.cut_within(Some(patience))))
                .await;
            if let Some(cut) = cut.map_err(|error| GroupError::Stopped(error.to_string()))?
                // No restart may find a snapshot of a later term than its vote.
                && self.log.pending.has_kept(None)
            {
                return Ok(cut);
            }
            tokio::time::sleep(ANOTHER_CUT).await;
        }
    }

    /// How a majority is known to stand behind this member, if it leads. The log's clock hears what their clocks say, so nothing
    /// is read or stamped under a lease before it has.
    pub fn backing(&self, metrics: &RaftMetrics<TypeConfig>, now: Instant) -> Option<Backing> {
        let quorums = metrics.membership_config.membership().get_joint_config();
        let own = (self.options.member, self.outside.backing(now, None));
        let backing = self.outside.answered.lock().majority(metrics.current_term, own, quorums)?;
        let backing = Some(backing).filter(|backing| !was_suspended(backing.since, now))?;
        self.outside.clock.iter().for_each(|clock| clock.agree(backing.clocks));
        Some(backing)
    }

    /// Ends the lease, for good in `term` (and, if that is the last term there is, in all).
    pub fn end_lease(&self, term: u64) {
        let mut ends = self.lease_ends.lock();
        *ends = (*ends).max(Some(term));
        self.lease.revoke();
    }

    /// Lets the lease of `term` go on after all.
    pub fn resume_lease(&self, term: u64) {
        self.lease_ends.lock().take_if(|ends| *ends == term);
    }

    /// Lets the lease of `term` last as long as its backing, or end now (`None`).
    pub fn set_lease(&self, term: u64, backing: Option<Backing>) {
        let ends = self.lease_ends.lock();
        match backing {
            Some(backing) if ends.is_none_or(|ends| ends < term) => {
                self.lease.enter(term);
                self.lease.extend(backing);
            }
            _ => self.lease.revoke(),
        }
    }
}
