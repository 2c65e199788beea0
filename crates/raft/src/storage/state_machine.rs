//! Between openraft and a [`Machine`]: applies entries, cuts and installs snapshots, remembers what openraft wants
//! remembered (last applied entry, membership).

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use slotcast_base::id::MemberId;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::format::encoding::log_id_of;
use crate::machine::{Cut, CutLost, Machine, Staged, TooNew};
use crate::proposal::Proposal;
use crate::recovery::era::{era_of, term_of};
use crate::runtime::types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::state::Member;
use crate::storage::kept::Kept;
use crate::storage::snapshot_file::{Finished, SnapshotError};

/// Applying yields to the other tasks of its thread (heartbeats among them) after this long.
const APPLY_SLICE: Duration = Duration::from_millis(2);

/// A snapshot on its way.
pub enum SnapshotBody {
    /// A cut of the machine, to be sent, and the leave to do so.
    Cut(Cut, OwnedSemaphorePermit),
    /// All of one, received: the state it makes, and its file where snapshots are kept on disk.
    Received(Box<dyn Staged>, Option<Finished>),
    /// No cut now: the machine has one for a file.
    Busy,
    /// Only the fact that the log up to here could be had as a snapshot: openraft purges nothing else.
    Possible,
}

/// openraft's snapshot with our body.
pub type RaftSnapshot =
    Snapshot<openraft::alias::CommittedLeaderIdOf<TypeConfig>, MemberId, Member, SnapshotBody>;

/// The adapter.
pub struct Adapter {
    /// Only ever reached through `&mut self`, also where another thread applies an entry.
    machine: Arc<Mutex<Box<dyn Machine>>>,
    applied: Option<LogId>,
    /// The index of the last entry that is being applied or was.
    reached: Arc<AtomicU64>,
    membership: StoredMembership,
    kept: Arc<Kept>,
    /// Why it has stopped, if an entry is of a newer version.
    outdated: Arc<OnceLock<TooNew>>,
}

impl Adapter {
    /// Around an empty machine, which first takes in the newest snapshot that is kept on disk. Blocking.
    /// `reached` is told of every entry, before anybody else is; `outdated` of one that is too new. With it come the entries
    /// that an heir begins with (`raft/recovery/heir`).
    pub fn open(
        machine: Box<dyn Machine>,
        kept: Arc<Kept>,
        reached: Arc<AtomicU64>,
        outdated: Arc<OnceLock<TooNew>>,
    ) -> Result<(Adapter, Vec<Entry>), SnapshotError> {
        let (meta, rest) = kept.load(&machine.stager())?.unwrap_or_default();
        let (applied, membership) = (meta.last_log_id, meta.last_membership);
        reached.store(applied.map_or(0, |id| id.index), Ordering::Release);
        let machine = Arc::new(Mutex::new(machine));
        Ok((Adapter { machine, applied, reached, membership, kept, outdated }, rest))
    }

    /// The state as it is now and what it covers; `None` while an earlier cut is being pulled. Called between applies.
    pub fn cut(&mut self) -> Option<(SnapshotMeta, Cut)> {
        let cut = self.machine.lock().snapshot()?;
        Some((self.meta(), self.patient(cut)))
    }

    /// Pulled beside an entry that is applied on another thread, a cut would make its own thread wait for that.
    fn patient(&self, cut: Cut) -> Cut {
        Box::new(Patient { cut, machine: self.machine.clone() })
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

    /// Applies the entry after it, which is committed.
    pub fn apply_one(&mut self, entry: Entry) -> Result<(), TooNew> {
        let id = entry.log_id;
        self.reach(id);
        match entry.payload {
            EntryPayload::Normal(proposal) => {
                let applied = apply(&self.machine, id, proposal);
                applied.inspect_err(|why| drop(self.outdated.set(why.clone())))?;
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
            }
            EntryPayload::Blank => {}
        }
        self.applied = Some(id);
        Ok(())
    }

    /// The same for proposals of one term, at least one, that a member finds in its log when it comes back.
    pub fn replay(&mut self, first: u64, term: u64, proposals: &[&[u8]]) -> Result<(), TooNew> {
        self.reach(log_id_of(term, first));
        let last = log_id_of(term, first + proposals.len() as u64 - 1);
        self.reached.store(last.index, Ordering::Release);
        self.machine.lock().replay(first, term, proposals)?;
        self.applied = Some(last);
        Ok(())
    }

    /// Applies an entry on another thread, if it may take long: heartbeats go on meanwhile.
    async fn apply_aside(&mut self, entry: Entry) -> Result<(), io::Error> {
        let id = entry.log_id;
        let proposal = match entry.payload {
            EntryPayload::Normal(proposal)
                if self.machine.lock().may_take_long(&proposal.bytes, proposal.local.as_ref()) =>
            {
                proposal
            }
            payload => return self.apply_one(Entry { log_id: id, payload }).map_err(io::Error::other),
        };
        self.reach(id);
        let machine = self.machine.clone();
        let applied = tokio::task::spawn_blocking(move || apply(&machine, id, proposal)).await?;
        applied.inspect_err(|why| drop(self.outdated.set(why.clone()))).map_err(io::Error::other)?;
        self.applied = Some(id);
        Ok(())
    }

    /// The next entry is about to be applied.
    fn reach(&mut self, id: LogId) {
        self.reached.store(id.index, Ordering::Release);
        if self.applied.is_some_and(|before| era_of(term_of(&before)) != era_of(term_of(&id))) {
            self.machine.lock().begin_era(id.index);
        }
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }
}

impl RaftStateMachine<TypeConfig> for Adapter {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = Possible;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut slice_end = Instant::now() + APPLY_SLICE;
        let mut is_first = true;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            if std::mem::take(&mut is_first) && responder.is_none() {
                // Nobody waits for it here. The leader waits for the answer to the entries that came with its commit: that goes first.
                tokio::task::yield_now().await;
            }
            self.apply_aside(entry).await?;
            if let Some(responder) = responder {
                responder.send(());
            }
            if Instant::now() >= slice_end {
                tokio::task::yield_now().await;
                slice_end = Instant::now() + APPLY_SLICE;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Possible {
        Possible(self.meta())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: SnapshotBody) -> Result<(), io::Error> {
        let SnapshotBody::Received(staged, file) = body else {
            return Err(io::Error::other("only a received snapshot can be installed"));
        };
        if let Some(file) = file {
            self.kept.publish(file).await.map_err(io::Error::other)?;
        }
        staged.install().map_err(io::Error::other)?;
        self.reached.store(meta.last_log_id.map_or(0, |id| id.index), Ordering::Release);
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        Ok(())
    }

    /// Called between applies: a fresh cut, whenever a follower needs one. While none can be had (as many as may be
    /// are being sent, or this machine's last one is still being pulled) the sender finds nothing to send, and openraft
    /// asks again after a while. `None` would be the end of this member.
    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        if self.applied.is_none() {
            return Ok(None); // Asked once at the start, when there is nothing to restore from.
        }
        let body = self.kept.leave_to_send().map(|leave| {
            let cut = self.machine.lock().snapshot();
            cut.map_or(SnapshotBody::Busy, |cut| SnapshotBody::Cut(self.patient(cut), leave))
        });
        Ok(Some(Snapshot { meta: self.meta(), snapshot: body.unwrap_or(SnapshotBody::Possible) }))
    }
}

/// See [`Adapter::patient`].
struct Patient {
    cut: Cut,
    machine: Arc<Mutex<Box<dyn Machine>>>,
}

impl Iterator for Patient {
    type Item = Result<Bytes, CutLost>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.machine.try_lock() {
            Some(_idle) => self.cut.next(),
            None => Some(Ok(Bytes::new())),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.machine.try_lock().map_or(0, |_idle| self.cut.size_hint().0), None)
    }
}

fn apply(machine: &Mutex<Box<dyn Machine>>, id: LogId, proposal: Proposal) -> Result<(), TooNew> {
    let term = id.committed_leader_id().term;
    machine.lock().apply(id.index, term, &proposal.bytes, proposal.local)
}

/// "Builds" a snapshot that is only cut when a follower needs it.
pub struct Possible(SnapshotMeta);

impl RaftSnapshotBuilder<TypeConfig> for Possible {
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> Result<RaftSnapshot, io::Error> {
        Ok(Snapshot { meta: self.0.clone(), snapshot: SnapshotBody::Possible })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use tokio::sync::Semaphore;

    use super::*;
    use crate::machine::{Local, Stager, gathering};

    /// Applies an entry as soon as it is told to.
    struct Slow(Receiver<()>);

    impl Machine for Slow {
        fn apply(&mut self, _: u64, _: u64, _: &Bytes, _: Option<Local>) -> Result<(), TooNew> {
            self.0.recv_timeout(Duration::from_secs(20)).map_err(|error| TooNew(error.to_string()))
        }

        fn may_take_long(&self, _: &Bytes, _: Option<&Local>) -> bool {
            true
        }

        fn snapshot(&mut self) -> Option<Cut> {
            None
        }

        fn stager(&self) -> Stager {
            gathering(|_| Ok(()))
        }
    }

    #[tokio::test]
    async fn heartbeats_go_on_while_an_entry_takes_long() {
        let (go, told) = channel();
        let kept = Arc::new(Kept::new(None, None, Arc::new(Semaphore::new(1))));
        let (mut adapter, _) = Adapter::open(Box::new(Slow(told)), kept, Arc::default(), Arc::default())
            .unwrap_or_else(|_| panic!());
        let payload = EntryPayload::Normal(Proposal { bytes: Bytes::new(), local: None });
        let entry = Entry { log_id: log_id_of(1, 1), payload };
        let another_task = async { go.send(()).unwrap() };
        let (applied, ()) = futures::future::join(adapter.apply_aside(entry), another_task).await;
        applied.unwrap();
        assert_eq!(adapter.applied(), Some(log_id_of(1, 1)));
    }
}
