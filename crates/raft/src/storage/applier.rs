//! A member's [`Machine`] with its place in the log: applies entries, cuts and installs snapshots.
//!
//! Everything here may take long, and runs on the machine's workers. Raft's tasks see only the [`Progress`].

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use parking_lot::Mutex;
use slotcast_base::id::{GroupId, MemberId};
use slotcast_event_loop::stage::Stage;
use tokio::sync::Notify;

use crate::format::encoding::log_id_of;
use crate::halt::{Halt, Skips, contain, panic_at};
use crate::machine::{InstallError, Machine, Staged, Stager, TooNew};
use crate::proposal::Proposal;
use crate::reads::lease::Lease;
use crate::recovery::era::{era_of, term_of};
use crate::runtime::types::{Entry, LogId, SnapshotMeta, StoredMembership};
use crate::storage::kept::Kept;
use crate::storage::pulling::Pulling;
use crate::storage::snapshot_file::SnapshotError;
use crate::workers::{Work, Workers};

/// Tasks that are noted as waiting for an entry; beyond it all are woken, and those that still wait say so again.
const MAX_WAITING: usize = 1 << 20;
/// Of them, so many are searched for the task that asks.
const RECENT: usize = 8;

/// How far a machine has come, for other threads.
#[derive(Default)]
pub struct Progress {
    reached: AtomicU64,
    applied: AtomicU64,
    /// The same entry's id, and the tasks that wait for a later one: each once.
    last: Mutex<(Option<LogId>, Vec<Waker>)>,
    halted: OnceLock<Halt>,
    vacant: AtomicBool,
    failed: OnceLock<String>,
    /// Wakes the driver when the machine has stopped.
    pub stops: Notify,
    /// The member's, which ends for good when the machine panics.
    pub lease: Lease,
}

impl Progress {
    /// The last entry that is applied, or handed over to be; this member has acknowledged nothing after it.
    pub fn reached(&self) -> u64 {
        self.reached.load(Ordering::Acquire)
    }

    /// Entries up to this one are about to be handed over.
    pub fn reach(&self, index: u64) {
        self.reached.fetch_max(index, Ordering::AcqRel);
    }

    /// The last entry that is applied. openraft's figure of that name is the last one that it has handed over.
    pub fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Its id.
    pub fn last_applied(&self) -> Option<LogId> {
        self.last.lock().0
    }

    /// Ready once the entry with this index is applied.
    pub fn poll_applied(&self, index: u64, context: &mut Context<'_>) -> Poll<()> {
        let waiting = &mut self.last.lock().1;
        if self.applied() >= index {
            return Poll::Ready(());
        }
        if !waiting.iter().rev().take(RECENT).any(|waker| waker.will_wake(context.waker())) {
            waiting.push(context.waker().clone());
        }
        if waiting.len() > MAX_WAITING {
            waiting.drain(..).for_each(Waker::wake);
        }
        Poll::Pending
    }

    /// Whether the machine has given its state up for a snapshot, or is about to. Such a member neither leads nor is read.
    pub fn is_vacant(&self) -> bool {
        self.vacant.load(Ordering::Acquire)
    }

    /// It is about to. False: that was known.
    pub fn note_vacant(&self) -> bool {
        !self.vacant.swap(true, Ordering::AcqRel)
    }

    /// The snapshot cannot be loaded: the member stops.
    pub fn fail(&self, why: &str) {
        let _ = self.failed.set(why.to_owned());
        self.stops.notify_one();
    }

    /// Why it cannot.
    pub fn failed(&self) -> Option<&String> {
        self.failed.get()
    }

    /// Why the machine applies nothing more.
    pub fn halted(&self) -> Option<&Halt> {
        self.halted.get()
    }
}

/// A machine, and what a snapshot of it has to say of the log.
pub struct Applier {
    machine: Box<dyn Machine>,
    applied: Option<LogId>,
    membership: StoredMembership,
    progress: Arc<Progress>,
    /// Whether a panic only halts this member.
    contains_panics: bool,
    /// The machine has no state. The snapshot that it waits for will cover the entries that come meanwhile.
    is_vacant: bool,
    skips: (GroupId, Arc<Skips>),
    /// What applying entries counts for.
    pub stage: Stage,
}

impl Applier {
    /// Around an empty machine, which first takes in the newest snapshot that is kept on disk. Blocking. With it come the entries
    /// that an heir begins with (`raft/recovery/heir`).
    pub fn open(
        machine: Box<dyn Machine>,
        kept: &Kept,
        progress: Arc<Progress>,
        skips: (GroupId, Arc<Skips>),
    ) -> Result<(Applier, Vec<Entry>), SnapshotError> {
        let (meta, rest) = kept.load(&machine.stager())?.unwrap_or_default();
        let (membership, contains_panics) = (meta.last_membership, !machine.workers().are_inline());
        let mut applier = Applier {
            machine,
            applied: None,
            membership,
            progress,
            contains_panics,
            is_vacant: false,
            stage: Stage::named(format_args!("apply_{}", skips.0.0)),
            skips,
        };
        applier.arrive(meta.last_log_id);
        Ok((applier, rest))
    }

    /// Where the machine wants to run.
    pub fn workers(&self) -> Workers {
        self.machine.workers()
    }

    /// What other threads see of it.
    pub fn progress(&self) -> Arc<Progress> {
        self.progress.clone()
    }

    /// Whether a member is the only one, as far as the state says.
    pub fn is_alone(&self, member: MemberId) -> bool {
        let mut nodes = self.membership.nodes().map(|(id, _)| *id);
        nodes.next() == Some(member) && nodes.next().is_none()
    }

    /// The last entry in the state.
    pub fn applied(&self) -> Option<LogId> {
        self.applied
    }

    /// What a snapshot would cover now.
    pub fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    /// Applies the next entry, which is committed. After an error nothing is applied any more.
    pub fn apply(&mut self, entry: Entry) -> Result<(), Halt> {
        let id = entry.log_id;
        self.enter(id)?;
        match entry.payload {
            EntryPayload::Normal(_) if self.is_vacant => {}
            EntryPayload::Normal(proposal) if self.skips(id.index, &proposal.bytes) => {
                tracing::warn!("{}: entry {} is skipped, as an operator has asked", self.skips.0, id.index);
                self.machine.note_skip(&proposal.bytes);
            }
            EntryPayload::Normal(Proposal { bytes, local }) => {
                let applied = self.run(|machine| machine.apply(id.index, term_of(&id), &bytes, local));
                self.check(applied, || panic_at(id.index, &bytes))?;
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
            }
            EntryPayload::Blank => {}
        }
        self.arrive(Some(id));
        Ok(())
    }

    /// The same for proposals of one term, at least one, that a member finds in its log when it comes back.
    pub fn replay(&mut self, first: u64, term: u64, proposals: &[&[u8]]) -> Result<(), Halt> {
        if (first..).zip(proposals).any(|(index, bytes)| self.skips(index, bytes)) {
            return (first..).zip(proposals).try_for_each(|(index, bytes)| {
                let proposal = Proposal { bytes: Bytes::copy_from_slice(bytes), local: None };
                self.apply(Entry { log_id: log_id_of(term, index), payload: EntryPayload::Normal(proposal) })
            });
        }
        self.enter(log_id_of(term, first))?;
        let replayed = self.run(|machine| machine.replay(first, term, proposals));
        self.check(replayed, || {
            let whole = self.machine.last_applied().map_or(0, |last| (last + 1).saturating_sub(first));
            let nth = (whole as usize).min(proposals.len() - 1);
            panic_at(first + nth as u64, proposals[nth])
        })?;
        self.arrive(Some(log_id_of(term, first + proposals.len() as u64 - 1)));
        Ok(())
    }

    /// The state as it is now. `None` if the machine has none to give, is vacant or has stopped. For `patience` see
    /// [`Machine::snapshot_within`].
    pub fn cut(&mut self, patience: Option<Duration>) -> Option<Pulling> {
        if self.progress.is_vacant() || self.progress.halted().is_some() {
            return None;
        }
        let cut = match patience {
            Some(patience) => self.machine.snapshot_within(patience),
            None => self.machine.snapshot(),
        };
        Some(Pulling::new(cut?, self.machine.workers()))
    }

    /// See [`Machine::vacate`].
    pub fn vacate(&mut self) -> Work {
        self.progress.note_vacant();
        self.is_vacant = true;
        self.machine.vacate()
    }

    /// See [`Machine::stager`].
    pub fn stager(&self) -> Stager {
        self.machine.stager()
    }

    /// Replaces the state by a snapshot's.
    pub fn install(&mut self, meta: SnapshotMeta, staged: Box<dyn Staged>) -> Result<(), InstallError> {
        staged.install()?;
        self.is_vacant = false;
        self.progress.vacant.store(false, Ordering::Release);
        self.membership = meta.last_membership;
        self.arrive(meta.last_log_id);
        Ok(())
    }

    /// The next entry is about to be applied.
    fn enter(&mut self, id: LogId) -> Result<(), Halt> {
        if let Some(why) = self.progress.halted() {
            return Err(why.clone());
        }
        if self.applied.is_some_and(|before| era_of(term_of(&before)) != era_of(term_of(&id))) {
            self.machine.begin_era(id.index);
        }
        Ok(())
    }

    /// The state is the one after this entry.
    fn arrive(&mut self, id: Option<LogId>) {
        self.applied = id;
        let index = id.map_or(0, |id| id.index);
        self.progress.reach(index);
        let mut last = self.progress.last.lock();
        self.progress.applied.store(index, Ordering::Release);
        let (_, waiting) = std::mem::replace(&mut *last, (id, Vec::new()));
        drop(last);
        waiting.into_iter().for_each(Waker::wake);
    }

    fn skips(&self, index: u64, bytes: &[u8]) -> bool {
        self.skips.1.contain(self.skips.0, index, bytes)
    }

    /// `None`: it has panicked.
    fn run<R>(&mut self, work: impl FnOnce(&mut dyn Machine) -> R) -> Option<R> {
        let machine = &mut *self.machine;
        if self.contains_panics {
            contain(&self.progress.lease, || work(machine))
        } else {
            Some(work(machine))
        }
    }

    /// Halts unless entries were applied.
    fn check(&self, applied: Option<Result<(), TooNew>>, panic: impl FnOnce() -> Halt) -> Result<(), Halt> {
        let applied = applied.map_or_else(|| Err(panic()), |applied| applied.map_err(Halt::TooNew));
        applied.inspect_err(|why| {
            let _ = self.progress.halted.set(why.clone());
            self.progress.stops.notify_one();
        })
    }
}
