//! What other members ask of this one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use openraft::{EntryPayload, Raft};
use parking_lot::Mutex;
use slotcast_base::id::{GroupId, MemberId};
use slotcast_base::log_clock::LogTime;
use tokio::time::Instant;

use crate::format::wire::{Answer, Appended, Message};
use crate::machine::{MAX_SNAPSHOT_CHUNK, Stager};
use crate::reads::freshness::{Freshness, FreshnessGrant};
use crate::rpc::client::Outside;
use crate::rpc::pipeline::APPEND_TIMEOUT;
use crate::rpc::staging::{GIVEN_UP, Staging};
use crate::runtime::types::{Entry, SnapshotMeta, TypeConfig, Vote};
use crate::storage::applier::Applier;
use crate::storage::kept::Kept;
use crate::storage::log_store::LogStore;
use crate::storage::snapshot_file::SnapshotError;
use crate::storage::snapshot_file::writer::{Finished, Unfinished};
use crate::storage::state_machine::{Adapter, RaftSnapshot};
use crate::wal::backlog::{APPEND_BYTES, MAX_BYTES};
use crate::workers::{Strand, Workers};

/// Bytes of a snapshot taken in, at most; a longer one is refused.
const MAX_SNAPSHOT: usize = 64 << 30;

/// Bytes of committed entries that wait to be applied; beyond it no more are taken. They cannot leave memory, and a member that
/// seemed to have caught up could be made leader and serve nothing.
const MAX_UNAPPLIED: usize = 32 << 20;

/// A snapshot whose chunks stop coming for so long is forgotten.
const STALE: Duration = Duration::from_secs(30);

/// After the disk could not take a snapshot others are refused for so long, before a byte of them is taken.
const DISK_PAUSE: Duration = Duration::from_secs(5);

/// A chunk that waits so long for its file is late.
const LATE_CHUNK: Duration = Duration::from_millis(700);

/// Between two looks whether a snapshot's file is loaded.
const LOAD_LOOK: Duration = Duration::from_millis(20);

/// Why neither entries nor chunks are taken meanwhile.
const LOADING: &str = "a snapshot is being loaded";

/// Why a member takes on nothing more for now.
const DISK_LAGS: &str = "earlier writes still wait for this node's disk";

/// A member's inbox.
pub struct Inbox {
    /// A snapshot on its way in: one at a time, a new one replaces it.
    incoming: Mutex<Option<Incoming>>,
    /// Since when, and why, the disk cannot take one.
    disk: Mutex<Option<(Instant, String)>>,
    /// How old the state may be, by what leaders have said.
    pub freshness: Freshness,
    /// When a leader's last message was taken.
    heard: Mutex<Instant>,
    /// Whether fetching has taken this log beyond what the leader sends by itself.
    pub is_ahead: AtomicBool,
    /// When a chunk was last late to reach its file.
    chunk_late_at: Mutex<Option<Instant>>,
    stager: Stager,
    workers: Workers,
    kept: Arc<Kept>,
}

/// The member that a message is for.
pub struct Receiver<'a> {
    pub raft: &'a Raft<TypeConfig, Adapter>,
    pub log: &'a LogStore,
    pub outside: &'a Outside,
    pub applier: &'a Strand<Applier>,
}

impl Receiver<'_> {
    /// Waits until the disk has the vote, and the log up to an index.
    async fn until_kept(&self, index: Option<u64>) -> Result<(), String> {
        self.log.pending.until_kept(index).await.map_err(|error| error.to_string())
    }

    /// Whether the sender of a further call would give it up before the disk gets to it. Such calls would pile up without end.
    fn is_overdue(&self) -> bool {
        self.log.pending.waited(Instant::now()) >= APPEND_TIMEOUT
    }

    async fn vote(&self, mut request: VoteRequest<TypeConfig>) -> Result<Answer, String> {
        if self.is_overdue() && !self.log.pending.has_kept(None) {
            return Err(DISK_LAGS.into());
        }
        // A handover releases this member from its promise to any earlier leader.
        request.leadership_transfer_from = request.leadership_transfer_from.and(self.log.vote());
        let response = self.raft.vote(request).await.map_err(stopped)?;
        self.until_kept(None).await?;
        Ok(Answer::Vote(response))
    }

    /// Gives the machine's state up for a snapshot that covers this entry, if the sender is its leader and its log lacks the
    /// entry. That one is committed, so this member could win no election anyway. Its log and its vote stay.
    fn make_room(&self, sender: MemberId, covered: u64) {
        let is_behind = self.log.last().is_none_or(|last| last.index < covered);
        let is_leader = self.raft.metrics().borrow_watched().current_leader == Some(sender);
        if is_behind && is_leader && self.outside.progress.note_vacant() {
            tracing::info!(
                "{}: this node's replica drops its keys to make room for a snapshot",
                self.outside.group
            );
            self.applier.post(|applier| applier.workers().start(applier.vacate()));
        }
    }
}

/// Its chunks are [staged](Staging) as they come, and taken into a file where there are files. A sender waits for each chunk to be
/// answered, so few are waiting.
struct Incoming {
    transfer: (MemberId, u64),
    last_chunk: Instant,
    chunks: u32,
    bytes: usize,
    staged: IncomingState,
    file: Option<IncomingFile>,
}

type IncomingState = Strand<Staging>;

/// The chunks of the file are written one after the other, in the order in which they asked for the lock; it is gone
/// after a failure.
type IncomingFile = Arc<tokio::sync::Mutex<Option<Unfinished>>>;

impl Inbox {
    /// An empty one.
    pub fn new(stager: Stager, workers: Workers, kept: Arc<Kept>) -> Inbox {
        let now = Instant::now();
        let (freshness, heard) = (Freshness::new(now, rand::random()), Mutex::new(now));
        Inbox {
            incoming: Mutex::default(),
            disk: Mutex::default(),
            chunk_late_at: Mutex::default(),
            is_ahead: AtomicBool::new(false),
            freshness,
            heard,
            stager,
            workers,
            kept,
        }
    }

    /// Answers a message. All but appends are boxed, or each append would carry their room around.
    pub async fn answer(&self, receiver: Receiver<'_>, message: Message) -> Answer {
        let raft = receiver.raft;
        let answered = match message {
            Message::Append { request, under_lease, time } => {
                self.append(receiver, request, under_lease, time).await
            }
            Message::Vote(request) => Box::pin(receiver.vote(request)).await,
            Message::PreVote(request) => {
                Box::pin(raft.pre_vote(request)).await.map(Answer::Vote).map_err(stopped)
            }
            Message::Flush(_) | Message::LastChange => Err("a question for the log".into()),
            Message::Leave(_) | Message::Continues(_) | Message::Fetch(_) => {
                Err("a question for the leader".into())
            }
            Message::Transfer(request) => match Box::pin(raft.handle_transfer_leader(request)).await {
                Ok(Ok(())) => Ok(Answer::Accepted),
                Ok(Err(error)) => Err(error.to_string()),
                Err(error) => Err(error.to_string()),
            },
            Message::SnapshotChunk { .. } if self.is_loading(receiver.outside) => Err(LOADING.into()),
            Message::SnapshotChunk { number: 0, .. }
                if receiver.is_overdue() && receiver.log.takes_entries() =>
            {
                Err(DISK_LAGS.into())
            }
            Message::SnapshotChunk { transfer, number, chunk } => {
                Box::pin(self.take_chunk(transfer, number, chunk)).await.map(|covered| {
                    covered.into_iter().for_each(|covered| receiver.make_room(transfer.0, covered));
                    Answer::Accepted
                })
            }
            Message::SnapshotEnd { transfer, chunks, vote, meta } => match self.complete(transfer, chunks) {
                Ok(complete) => Box::pin(self.install(receiver, vote, meta, complete)).await,
                Err(error) => Err(error),
            },
        };
        answered.unwrap_or_else(Answer::Refused)
    }

    /// Takes entries in, and notes how new they make the state.
    async fn append(
        &self,
        receiver: Receiver<'_>,
        mut request: AppendEntriesRequest<TypeConfig>,
        under_lease: Option<FreshnessGrant>,
        time: Option<LogTime>,
    ) -> Result<Answer, String> {
        let Receiver { raft, log, outside, .. } = receiver;
        // A heartbeat ends where this member has acknowledged the log, and so waits for nothing.
        let waits = request.last_log_id().is_some_and(|last| {
            Some(last) > log.last() && !request.entries.is_empty()
                || request.vote.leader_id.term >= log.term() && !log.pending.has_kept(Some(last.index))
        });
        let limit = if outside.group == GroupId::META { MAX_BYTES } else { APPEND_BYTES };
        if waits && (log.lags_by(limit) || receiver.is_overdue()) {
            return Err(DISK_LAGS.into());
        }
        if !request.entries.is_empty() && log.is_backlog_over(outside.progress.applied(), MAX_UNAPPLIED) {
            return Err("its machine is far behind the log".into());
        }
        if !request.entries.is_empty() && self.is_loading(outside) {
            return Err(LOADING.into());
        }
        if !self.has_room(outside.group, &request.entries) {
            return Err("its disk has no room until its log is compacted".into());
        }
        // A member that has dropped its state can use no entries, and says that they conflict until it gets a snapshot. But only a
        // snapshot that is beyond its own commit can be installed, so it helps a leader to get that far.
        let needs_snapshot =
            outside.progress.is_vacant() && !self.kept.has_files() && request.leader_commit > log.committed();
        let seems_caught_up = request.prev_log_id >= request.leader_commit;
        let conflicts = needs_snapshot && (seems_caught_up || !request.entries.is_empty());
        if needs_snapshot {
            (request.entries, request.leader_commit) = (Vec::new(), None);
        }
        let last = request.last_log_id();
        if self.is_ahead.load(Relaxed) && last >= log.committed() {
            self.is_ahead.store(false, Relaxed);
        }
        let arrived = Instant::now();
        let response = match raft.append_entries(request).await.map_err(stopped)? {
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote),
            Ok(_) if !conflicts => Appended::Success,
            _ => Appended::Conflict,
        };
        if !matches!(response, Appended::HigherVote(_)) {
            // The time that entries have waited for the disk says nothing of their leader.
            let mut heard = self.heard.lock();
            *heard = (*heard).max(if waits { arrived } else { Instant::now() });
        }
        if matches!(response, Appended::Success) {
            if let Some(last) = last {
                receiver.until_kept(Some(last.index)).await?;
            }
            if let Some(word) = under_lease {
                outside.continuity.prove();
                self.freshness.told(word, outside.progress.applied());
            }
            if let Some((clock, time)) = outside.clock.as_ref().zip(time) {
                // The leader's clock has gone on while the entries waited for the disk.
                clock.follow(time.at(time.millis().saturating_add(arrived.elapsed().as_millis() as u64)));
            }
        }
        Ok(Answer::Append(response, self.freshness.echo(Instant::now()), Some(outside.promise())))
    }

    /// Whether the disk's budget admits these entries. Elections and changes of members need none of it.
    pub fn has_room(&self, group: GroupId, entries: &[Entry]) -> bool {
        if !self.kept.budget.is_limited() || group == GroupId::META {
            return true;
        }
        let length = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.bytes.len() as u64,
            _ => 0,
        };
        let bytes: u64 = entries.iter().map(length).sum();
        bytes == 0 || self.kept.budget.admit_entries(bytes)
    }

    /// When the last message of a leader was taken; its lease ends no later than counted from then.
    pub fn heard(&self) -> Instant {
        *self.heard.lock()
    }

    /// Whether the disk is too slow for the snapshot that comes in. The log, which gets nothing meanwhile, does not show that.
    pub fn is_disk_behind(&self, now: Instant) -> bool {
        self.chunk_late_at.lock().is_some_and(|at| now < at + LATE_CHUNK)
    }

    /// Lets go of a snapshot whose sender has given up.
    pub fn forget_stale(&self, now: Instant) {
        self.incoming.lock().take_if(|snapshot| snapshot.last_chunk + STALE < now);
    }

    /// Answers as [`Staging::take`] does.
    async fn take_chunk(
        &self,
        transfer: (MemberId, u64),
        number: u32,
        chunk: Bytes,
    ) -> Result<Option<u64>, String> {
        let (staged, file) = self.admit(transfer, number, &chunk)?;
        let give_up = || drop(self.incoming.lock().take_if(|snapshot| snapshot.transfer == transfer));
        // Both are asked before anything is waited for, so that chunks keep their order.
        let (copy, has_file) = (chunk.clone(), file.is_some());
        let taken = staged.call(move |staged| staged.take(&copy, has_file));
        if let Some(file) = file {
            let began = Instant::now();
            write(&file, chunk).await.inspect_err(|_| give_up()).map_err(|error| self.note_disk(&error))?;
            if began.elapsed() >= LATE_CHUNK {
                *self.chunk_late_at.lock() = Some(Instant::now());
            }
        }
        taken.await.unwrap_or_else(|| Err(GIVEN_UP.into())).inspect_err(|_| give_up())
    }

    /// Counts a chunk, if it is the next one; the state and the file that it belongs into.
    fn admit(
        &self,
        transfer: (MemberId, u64),
        number: u32,
        chunk: &Bytes,
    ) -> Result<(IncomingState, Option<IncomingFile>), String> {
        let mut incoming = self.incoming.lock();
        if number == 0 {
            *incoming = Some(self.begin(transfer)?);
        }
        let snapshot = incoming.as_mut().filter(|snapshot| snapshot.transfer == transfer);
        let Some(snapshot) = snapshot.filter(|snapshot| snapshot.chunks == number) else {
            return Err("a snapshot chunk out of order".into());
        };
        if chunk.len() > MAX_SNAPSHOT_CHUNK || snapshot.bytes + chunk.len() > MAX_SNAPSHOT {
            return Err(format!(
                "a snapshot chunk of {} bytes after {}: too much",
                chunk.len(),
                snapshot.bytes
            ));
        }
        snapshot.last_chunk = Instant::now();
        snapshot.bytes += chunk.len();
        snapshot.chunks += 1;
        Ok((snapshot.staged.clone(), snapshot.file.clone()))
    }

    fn begin(&self, transfer: (MemberId, u64)) -> Result<Incoming, String> {
        if let Some((since, why)) = &*self.disk.lock()
            && since.elapsed() < DISK_PAUSE
        {
            return Err(why.clone());
        }
        let file = self.kept.begin().map_err(|error| self.note_disk(&error))?;
        Ok(Incoming {
            transfer,
            last_chunk: Instant::now(),
            chunks: 0,
            bytes: 0,
            staged: Strand::new(Staging::InMemory((self.stager)()), self.workers.clone()),
            file: file.map(|file| Arc::new(tokio::sync::Mutex::new(Some(file)))),
        })
    }

    fn complete(&self, transfer: (MemberId, u64), chunks: u32) -> Result<Incoming, String> {
        let whole = |snapshot: &mut Incoming| snapshot.transfer == transfer && snapshot.chunks == chunks;
        let complete = self.incoming.lock().take_if(whole);
        complete.ok_or_else(|| "the end of a snapshot whose chunks are not all here".into())
    }

    async fn install(
        &self,
        receiver: Receiver<'_>,
        vote: Vote,
        meta: SnapshotMeta,
        complete: Incoming,
    ) -> Result<Answer, String> {
        let staged = complete.staged.call(std::mem::take).await.ok_or(GIVEN_UP)?;
        let file = match &complete.file {
            Some(file) => Some(self.finish(file, &meta).await?),
            None => None,
        };
        // The leader's term comes first: no restart may find a snapshot of a later term than its vote.
        let Receiver { raft, outside, log, .. } = receiver;
        let heartbeat =
            AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        if log.vote() != Some(vote) && raft.append_entries(heartbeat).await.map_err(stopped)?.is_ok() {
            *self.heard.lock() = Instant::now();
        }
        receiver.until_kept(None).await?;
        let covered = meta.last_log_id.map(|id| id.index);
        let bytes = complete.bytes;
        tracing::info!(bytes, upto = ?meta.last_log_id.map(|id| id.index), "installing a snapshot");
        let snapshot = RaftSnapshot { meta, snapshot: staged.finish(file)? };
        let installed: Result<_, Fatal<TypeConfig>> = raft.install_full_snapshot(vote, snapshot).await;
        // A leader takes the answer to mean that this member could serve.
        while self.is_loading(outside) {
            if let Some(why) = outside.progress.failed() {
                return Err(why.clone());
            }
            tokio::time::sleep(LOAD_LOOK).await;
        }
        // openraft installs nothing that is committed here already, although the entries may be in memory only.
        if self.kept.newest() < covered {
            receiver.until_kept(covered).await?;
        }
        installed.map(|response| Answer::Installed(response.vote)).map_err(|error| error.to_string())
    }

    fn is_loading(&self, outside: &Outside) -> bool {
        outside.progress.is_vacant() && self.kept.has_files()
    }

    /// The file with its end, synced.
    async fn finish(&self, file: &IncomingFile, meta: &SnapshotMeta) -> Result<Finished, String> {
        let file = file.lock().await.take().ok_or("the snapshot's file could not be written")?;
        file.finish(meta.clone()).await.map_err(|error| self.note_disk(&error))
    }

    fn note_disk(&self, error: &SnapshotError) -> String {
        let why = error.to_string();
        tracing::error!("a snapshot from another member cannot be kept, and so not be taken: {why}");
        *self.disk.lock() = Some((Instant::now(), why.clone()));
        why
    }
}

fn stopped(error: RaftError<TypeConfig>) -> String {
    format!("the member has stopped: {error}")
}

async fn write(file: &IncomingFile, chunk: Bytes) -> Result<(), SnapshotError> {
    let mut held = file.lock().await;
    if let Some(file) = held.take() {
        *held = Some(file.write(chunk).await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io;

    use futures::FutureExt;
    use slotcast_base::id::GroupId;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::machine::gathering;
    use crate::storage::snapshot_file::SnapshotDir;
    use crate::wal::simulated::{Failure, SimulatedDisk};

    type Seen = Arc<Mutex<Vec<Bytes>>>;

    fn inbox() -> (Inbox, Seen) {
        let seen = Seen::default();
        let installed = seen.clone();
        let stager = gathering(move |chunks| {
            *installed.lock() = chunks;
            Ok(())
        });
        (
            Inbox::new(
                stager,
                Workers::default(),
                Arc::new(Kept::new(None, None, Arc::new(Semaphore::new(1)))),
            ),
            seen,
        )
    }

    fn take(inbox: &Inbox, transfer: (MemberId, u64), number: u32, text: &'static str) -> Result<(), String> {
        inbox
            .take_chunk(transfer, number, Bytes::from_static(text.as_bytes()))
            .now_or_never()
            .unwrap()
            .map(drop)
    }

    fn install(complete: Incoming) {
        complete.staged.post(|staged| match std::mem::take(staged) {
            Staging::InMemory(staged) => staged.install().unwrap(),
            _ => panic!("it is not in memory"),
        });
    }

    #[test]
    fn chunks_are_taken_in_order_and_of_one_transfer() {
        let (inbox, seen) = inbox();
        take(&inbox, (1, 1), 0, "a").unwrap();
        take(&inbox, (1, 1), 1, "b").unwrap();
        assert!(take(&inbox, (1, 1), 3, "d").is_err());
        assert!(take(&inbox, (2, 1), 2, "c").is_err());
        assert!(inbox.complete((1, 1), 3).is_err());
        install(inbox.complete((1, 1), 2).unwrap());
        assert_eq!(*seen.lock(), ["a", "b"]);
        assert!(inbox.complete((1, 1), 2).is_err(), "taken once");
    }

    #[test]
    fn a_new_transfer_replaces_an_unfinished_one() {
        let (inbox, seen) = inbox();
        take(&inbox, (1, 1), 0, "old").unwrap();
        take(&inbox, (1, 2), 0, "new").unwrap();
        assert!(take(&inbox, (1, 1), 1, "old").is_err());
        install(inbox.complete((1, 2), 1).unwrap());
        assert_eq!(*seen.lock(), ["new"]);
    }

    #[test]
    fn a_transfer_given_up_is_forgotten() {
        let (inbox, _) = inbox();
        take(&inbox, (1, 1), 0, "a").unwrap();
        inbox.forget_stale(Instant::now());
        assert!(inbox.incoming.lock().is_some());
        inbox.forget_stale(Instant::now() + STALE * 2);
        assert!(inbox.incoming.lock().is_none());
    }

    #[test]
    fn while_the_disk_cannot_take_one_none_is_begun() {
        let (mut inbox, _) = inbox();
        let disk = SimulatedDisk::default();
        disk.fail(Some(Failure { at: 1, times: u64::MAX, kind: io::ErrorKind::Other, half: false }));
        let dir = SnapshotDir::new(disk.mount("snapshots"), 1, GroupId(1), 1);
        inbox.kept = Arc::new(Kept::new(Some(dir), None, Arc::new(Semaphore::new(1))));
        let why = take(&inbox, (1, 1), 0, "a").unwrap_err();
        assert!(why.contains("snapshots"), "{why}");
        inbox.kept = Arc::new(Kept::new(None, None, Arc::new(Semaphore::new(1))));
        assert_eq!(take(&inbox, (1, 2), 0, "a"), Err(why));
        *inbox.disk.lock() = None;
        take(&inbox, (1, 3), 0, "a").unwrap();
    }

    #[test]
    fn an_oversized_chunk_is_refused() {
        let (inbox, _) = inbox();
        let big = Bytes::from(vec![0; MAX_SNAPSHOT_CHUNK + 1]);
        assert!(inbox.admit((1, 1), 0, &big).err().unwrap().contains("too much"));
    }
}
