//! openraft's state machine: hands committed entries and snapshots to the [`Applier`].
//!
//! It does not wait for ordinary entries. The worker that applies one also tells its outcome, so a slow one holds up
//! none of openraft's tasks. openraft's "last applied" thus means "handed over". It is true of the entries by which
//! leadership and membership are judged, a leader's first and every change of members: those are waited for.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend};
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn_joined;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinHandle;

use crate::machine::Staged;
use crate::runtime::types::{LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig};
use crate::storage::applier::{Applier, Progress};
use crate::storage::kept::Kept;
use crate::storage::loading::load;
use crate::storage::memory_log::entry_bytes;
use crate::storage::pulling::Pulling;
use crate::storage::snapshot_file::writer::Finished;
use crate::workers::Strand;

/// Bytes of entries that are handed over and not applied. Further ones stay in the log until there is room.
const MAX_BACKLOG: usize = 8 << 20;

/// A snapshot on its way.
pub enum SnapshotBody {
    /// A cut of the machine, to be sent, and the leave to do so.
    Cut(Pulling, OwnedSemaphorePermit),
    /// All of one, received: the state it makes, and its file where snapshots are kept on disk.
    Received(Box<dyn Staged>, Option<Finished>),
    /// All of one, received into a file only: its state does not fit beside the machine's.
    Spooled(Finished),
    /// Only the fact that the log up to here could be had as a snapshot: openraft purges nothing else.
    Possible,
}

/// openraft's snapshot with our body.
pub type RaftSnapshot = Snapshot<openraft::alias::CommittedLeaderIdOf<TypeConfig>, Membership, SnapshotBody>;

/// The adapter.
pub struct Adapter {
    /// Its jobs run in the order of the log.
    pub applier: Strand<Applier>,
    progress: Arc<Progress>,
    /// What the state covers once the applier has done all that it was handed.
    handed: SnapshotMeta,
    /// What is left of [`MAX_BACKLOG`].
    room: Arc<Semaphore>,
    kept: Arc<Kept>,
    loading: Option<JoinHandle<Result<(), String>>>,
}

impl Adapter {
    /// From here on only its workers touch the machine.
    pub fn new(applier: Applier, kept: Arc<Kept>) -> Adapter {
        let (progress, handed, workers) =
            (applier.progress(), applier.meta(), applier.workers().for_entries());
        let room = Arc::new(Semaphore::new(MAX_BACKLOG));
        Adapter { applier: Strand::new(applier, workers), progress, handed, room, kept, loading: None }
    }

    /// The state behind all that was handed over, and what it covers; `None` if the machine has none to give.
    pub async fn cut_within(&mut self, patience: Option<Duration>) -> Option<(SnapshotMeta, Pulling)> {
        let cut = self.applier.call(move |applier| applier.cut(patience)).await.flatten()?;
        Some((self.handed.clone(), cut))
    }

    /// Publishes a snapshot's file, and has it loaded in the background.
    async fn begin_to_load(&mut self, meta: &SnapshotMeta, file: Finished) -> Result<(), io::Error> {
        let loaded = load(self.applier.clone(), self.kept.clone(), file.dir(), meta.clone());
        self.kept.publish(file).await.map_err(io::Error::other)?;
        self.handed = meta.clone();
        self.progress.note_vacant();
        let progress = self.progress.clone();
        let task = async move { loaded.await.inspect_err(|why| progress.fail(why)) };
        self.loading = Some(spawn_joined(Class::Control, task));
        Ok(())
    }

    /// Nothing is handed to the applier before that has ended.
    async fn until_loaded(&mut self) -> Result<(), io::Error> {
        match self.loading.take() {
            Some(loading) => loading.await?.map_err(io::Error::other),
            None => Ok(()),
        }
    }

    /// An error ends openraft's core.
    fn check(&self) -> Result<(), io::Error> {
        self.progress.halted().map_or(Ok(()), |why| Err(io::Error::other(why.clone())))
    }
}

impl RaftStateMachine<TypeConfig> for Adapter {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = Possible;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.handed.last_log_id, self.handed.last_membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        self.until_loaded().await?;
        let batch: Vec<_> = entries.try_collect().await?;
        let bytes = batch.iter().map(|(entry, _)| entry_bytes(entry)).sum::<usize>().min(MAX_BACKLOG);
        let room = self.room.clone().acquire_many_owned(bytes as u32).await.map_err(io::Error::other)?;
        let is_ordinary = batch.iter().all(|(entry, _)| matches!(entry.payload, EntryPayload::Normal(_)));
        if let Some((last, _)) = batch.last() {
            self.handed.last_log_id = Some(last.log_id);
            self.progress.reach(last.log_id.index);
        }
        self.applier.post(move |applier| {
            let stage = applier.stage.clone();
            for (entry, responder) in batch {
                if stage.measure(|| applier.apply(entry)).is_err() {
                    break;
                }
                responder.into_iter().for_each(|responder| responder.send(()));
            }
            drop(room);
        });
        if !is_ordinary {
            self.handed = self.applier.call(|applier| applier.meta()).await.ok_or_else(ended)?;
        }
        self.check()
    }

    async fn get_snapshot_builder(&mut self) -> Possible {
        Possible(self.handed.clone())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, body: SnapshotBody) -> Result<(), io::Error> {
        self.until_loaded().await?;
        let staged = match body {
            SnapshotBody::Received(staged, None) => staged,
            SnapshotBody::Received(staged, Some(file)) => {
                self.kept.publish(file).await.map_err(io::Error::other)?;
                staged
            }
            SnapshotBody::Spooled(file) => return self.begin_to_load(meta, file).await,
            _ => return Err(io::Error::other("only a received snapshot can be installed")),
        };
        self.handed = meta.clone();
        let meta = meta.clone();
        let installed = self.applier.call(move |applier| applier.install(meta, staged)).await;
        installed.ok_or_else(ended)?.map_err(io::Error::other)?;
        self.kept.note_installed();
        Ok(())
    }

    /// A fresh cut, whenever a follower needs one. While none can be had (as many as may be are being sent, or the machine
    /// has none to give) the sender finds nothing to send, and openraft asks again after a while. `None` would be
    /// the end of this member.
    async fn get_current_snapshot(&mut self) -> Result<Option<RaftSnapshot>, io::Error> {
        if self.handed.last_log_id.is_none() {
            return Ok(None); // Asked once at the start, when there is nothing to restore from.
        }
        let snapshot = match self.kept.leave_to_send() {
            Some(leave) => {
                let cut = self.cut_within(None).await;
                cut.map_or(SnapshotBody::Possible, |(_, cut)| SnapshotBody::Cut(cut, leave))
            }
            None => SnapshotBody::Possible,
        };
        Ok(Some(Snapshot { meta: self.handed.clone(), snapshot }))
    }
}

fn ended() -> io::Error {
    io::Error::other("the threads that apply entries have ended")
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
    use std::sync::mpsc::{Receiver, Sender, channel};

    use bytes::Bytes;
    use futures::{FutureExt, stream};
    use slotcast_base::id::GroupId;

    use super::*;
    use crate::format::encoding::log_id_of;
    use crate::machine::{Cut, Local, Machine, Stager, TooNew, gathering};
    use crate::proposal::Proposal;
    use crate::runtime::types::Entry;
    use crate::workers::Workers;

    /// Applies an entry as soon as it is told to.
    struct Slow(Receiver<()>);

    impl Machine for Slow {
        fn apply(&mut self, _: u64, _: u64, _: &Bytes, _: Option<Local>) -> Result<(), TooNew> {
            self.0.recv_timeout(Duration::from_secs(20)).map_err(|error| TooNew(error.to_string()))
        }

        fn workers(&self) -> Workers {
            Workers::new(|work| drop(std::thread::spawn(work)))
        }

        fn snapshot(&mut self) -> Option<Cut> {
            None
        }

        fn stager(&self) -> Stager {
            gathering(|_| Ok(()))
        }
    }

    fn slow() -> (Adapter, Sender<()>) {
        let (go, told) = channel();
        let kept = Arc::new(Kept::new(None, None, Arc::new(Semaphore::new(1))));
        let (applier, _) =
            Applier::open(Box::new(Slow(told)), &kept, Arc::default(), (GroupId(1), Arc::default())).unwrap();
        (Adapter::new(applier, kept), go)
    }

    /// Hands over a proposal of so many bytes, or a leader's first entry.
    async fn hand(adapter: &mut Adapter, index: u64, bytes: Option<usize>) -> Result<(), io::Error> {
        let proposal = |bytes| EntryPayload::Normal(Proposal { bytes: vec![0; bytes].into(), local: None });
        let entry =
            Entry { log_id: log_id_of(1, index), payload: bytes.map_or(EntryPayload::Blank, proposal) };
        adapter.apply(stream::iter([Ok((entry, None))])).await
    }

    #[tokio::test]
    async fn a_leaders_first_entry_is_waited_for_and_others_only_beyond_the_backlog() {
        for next in [None, Some(MAX_BACKLOG)] {
            let (mut adapter, go) = slow();
            let progress = adapter.progress.clone();
            hand(&mut adapter, 1, Some(1)).await.unwrap();
            let mut second = std::pin::pin!(hand(&mut adapter, 2, next));
            assert!((0..3).all(|_| second.as_mut().now_or_never().is_none()));
            assert_eq!(progress.applied(), 0);
            go.send(()).unwrap();
            second.await.unwrap();
            assert_eq!(progress.applied(), if next.is_none() { 2 } else { 1 });
        }
    }

    #[tokio::test]
    async fn nothing_is_applied_behind_an_entry_that_stops_the_machine() {
        let (mut adapter, go) = slow();
        hand(&mut adapter, 1, Some(1)).await.unwrap();
        drop(go);
        assert!(hand(&mut adapter, 2, None).await.is_err());
        assert_eq!(adapter.progress.applied(), 0);
    }
}
