//! openraft's view of the other members.
//!
//! Heartbeats and votes take the bus's control lane, log entries and snapshots its bulk lane.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use futures::stream::{BoxStream, FuturesUnordered};
use futures::{Stream, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend};
use slotcast_base::chores::Haste;
use slotcast_base::id::MemberId;
use slotcast_net::bus::call::{Lane, Peer, PendingAnswer};
use tokio::time::{Instant, timeout};

use crate::format::wire::{Answer, Message};
use crate::rpc::client::{Client, KeptFrom, Outside, RpcResult, understood, unexpected, unreachable};
use crate::rpc::pipeline::{Pipeline, stream_result};
use crate::runtime::types::{LogId, TypeConfig, Vote};
use crate::state::Member;
use crate::storage::pulling::Pulling;
use crate::storage::retention::CATCH_UP;
use crate::storage::state_machine::{RaftSnapshot, SnapshotBody};
use crate::wal::timing::DiskState;

/// For a vote, which the voter syncs before it answers. Nothing waits for this call, and a late vote counts as any other.
const VOTE: Duration = Duration::from_secs(60);
/// For the other small calls. openraft ends no call by itself.
const ANSWER: Duration = Duration::from_secs(1);
/// While a heartbeat is not answered another follows after so many intervals. openraft sends none meanwhile, and a follower
/// that is far away would take its leader for dead.
const REPEAT: u32 = 2;
/// Snapshot chunks under way to one follower: two megabytes a round trip.
const SNAPSHOT_WINDOW: usize = 16;
/// Pause after every other chunk: some 150 MB a second at most. A follower must get them faster than the log grows.
const CHUNK_PAUSE: Duration = Duration::from_millis(1);
/// Time to take a snapshot chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// A leader's writes may wait for a snapshot that a follower takes too slowly. It is given up after so long without a chunk
/// taken, or after one look if the follower's disk is known to be bad.
const MAX_HOLDUP: Duration = Duration::from_secs(1);
/// Between two looks whether they wait.
const HOLDUP_LOOK: Duration = Duration::from_millis(100);
/// Time to install a snapshot once all is there.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(120);
/// And for each of its chunks: the follower may have to read them all back from its disk.
const INSTALL_PER_CHUNK: Duration = Duration::from_millis(20);
/// Snapshots one node sends at a time, over all its groups; further ones are cut later.
pub const SNAPSHOTS_AT_ONCE: usize = 2;
/// Between attempts to reach an unreachable member, in milliseconds; then the last one again and again.
const BACKOFF: [u64; 4] = [20, 50, 100, 200];

/// Makes clients.
pub struct Factory(pub Arc<Outside>);

impl Factory {
    fn client(&self, target: MemberId, member: &Member, lane: Lane) -> Client {
        let peer = Peer { node: Some(member.node), addr: member.addr };
        Client { outside: self.0.clone(), target, peer, lane }
    }
}

impl RaftNetworkFactory<TypeConfig> for Factory {
    type Network = Client;

    async fn new_client(&mut self, target: MemberId, member: &Member) -> Client {
        self.client(target, member, Lane::Bulk)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, member: &Member) -> Client {
        self.client(target, member, Lane::Control)
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotBody;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let asked = (request.vote.leader_id.term, Instant::now());
        let prev = request.prev_log_id;
        let last = request.last_log_id();
        let answer = self.call(self.lane, &self.append(request), option.hard_ttl()).await;
        let response = answer.and_then(|answer| self.appended(answer, asked)).map_err(unreachable)?;
        stream_result(response, prev, last)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.lane == Lane::Bulk {
            let stream = Pipeline::new(self, input);
            return Box::pin(std::future::ready(Ok(Box::pin(stream) as BoxStream<'s, _>)));
        }
        Box::pin(async move {
            let answer = match input.next().await {
                Some(heartbeat) => Some(self.beat(heartbeat, option.hard_ttl() * REPEAT).await),
                None => None,
            };
            Ok(futures::stream::iter(answer).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let log = self.outside.log.get().cloned().unwrap_or_default();
        let response = self.canvass(Message::Vote(request), VOTE).await?;
        // openraft has counted this member's own vote already, so no other may count before that one is synced.
        log.pending.until_kept(None).await.map_err(|error| unreachable(AnyError::new(&error)))?;
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        self.canvass(Message::PreVote(request), ANSWER).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        match select(pin!(self.send_snapshot(vote, snapshot)), pin!(cancel)).await {
            Either::Left((sent, _)) => {
                sent.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))
            }
            Either::Right((closed, _)) => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        match self.call(Lane::Control, &Message::Transfer(request), ANSWER).await {
            Ok(Answer::Accepted) => Ok(Ok(())),
            Ok(answer) => Err(RPCError::Network(NetworkError::new(&unexpected(answer)))),
            Err(error) => Err(unreachable(error)),
        }
    }

    fn backoff(&self) -> Option<Backoff> {
        let last = BACKOFF.last().copied().unwrap_or(200);
        let pauses = BACKOFF.into_iter().chain(std::iter::repeat(last));
        Some(Backoff::new(pauses.map(Duration::from_millis)))
    }
}

impl Client {
    /// Sends a heartbeat, again after each `pause`, until one is answered.
    async fn beat(
        &self,
        heartbeat: AppendEntriesRequest<TypeConfig>,
        pause: Duration,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let send = async || {
            let asked = (heartbeat.vote.leader_id.term, Instant::now());
            let answer = self.call(Lane::Control, &self.append(heartbeat.clone()), ANSWER).await;
            answer.and_then(|answer| self.appended(answer, asked)).map_err(unreachable)
        };
        let mut under_way = FuturesUnordered::new();
        loop {
            under_way.push(send());
            if let Ok(Some(response)) = timeout(pause, under_way.next()).await {
                return stream_result(response?, heartbeat.prev_log_id, heartbeat.prev_log_id);
            }
        }
    }

    /// Asks for a vote, or whether there would be one.
    async fn canvass(&self, request: Message, limit: Duration) -> RpcResult<VoteResponse<TypeConfig>> {
        if !self.outside.eligibility.may_stand_before(self.peer).await {
            return Err(unreachable(AnyError::error("this member's log may lack its end")));
        }
        match self.call(Lane::Control, &request, limit).await {
            Ok(Answer::Vote(response)) => Ok(response),
            Ok(answer) => Err(unreachable(unexpected(answer))),
            Err(error) => Err(unreachable(error)),
        }
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: RaftSnapshot,
    ) -> Result<SnapshotResponse<TypeConfig>, AnyError> {
        // A frozen one would take no chunk, and writes would wait for it at every attempt.
        if self.peer.node.is_some_and(|node| !self.outside.bus.is_reachable(node)) {
            return Err(AnyError::error("its node does not answer"));
        }
        let SnapshotBody::Cut(cut, _leave) = snapshot.snapshot else {
            return Err(AnyError::error(
                "other snapshots are being sent, or this one's machine has none to give",
            ));
        };
        let count = self.outside.transfers.fetch_add(1, Ordering::Relaxed);
        let mut kept = KeptLog::after(&self.outside, self.target, count, snapshot.meta.last_log_id);
        let transfer = (self.outside.member, count);
        let chunks = self.send_chunks(transfer, cut).await?;
        let end = Message::SnapshotEnd { transfer, chunks, vote, meta: snapshot.meta };
        match self.call(Lane::Bulk, &end, INSTALL_TIMEOUT + INSTALL_PER_CHUNK * chunks).await? {
            Answer::Installed(vote) => {
                kept.is_installed = true;
                Ok(SnapshotResponse::new(vote))
            }
            answer => Err(unexpected(answer)),
        }
    }

    async fn send_chunks(&self, transfer: (MemberId, u64), mut cut: Pulling) -> Result<u32, AnyError> {
        // A file that is written meanwhile would pay for this too, and its cut would keep half of the buffer for long.
        let _haste = Haste::begin();
        let mut under_way = VecDeque::new();
        let mut number = 0;
        let pause = |number: u32| if number.is_multiple_of(2) { CHUNK_PAUSE } else { Duration::ZERO };
        loop {
            let pause = if cut.has_backlog { Duration::ZERO } else { pause(number) };
            let chunks = cut.pull(pause).await.map_err(|error| AnyError::new(&error))?;
            if chunks.is_empty() {
                break;
            }
            let mut holdup = (Instant::now(), self.outside.progress.applied());
            for chunk in chunks {
                if under_way.len() >= SNAPSHOT_WINDOW
                    && let Some(answer) = under_way.pop_front()
                {
                    self.until_taken(answer, Some(&mut holdup)).await?;
                }
                let (answer, _) =
                    self.submit(Lane::Bulk, &Message::SnapshotChunk { transfer, number, chunk });
                under_way.push_back(answer);
                number += 1;
            }
        }
        for answer in under_way {
            self.until_taken(answer, None).await?;
        }
        Ok(number)
    }

    /// Waits for the answer to a chunk. `holdup`: since when no entry has been applied here, and the last that was.
    async fn until_taken(
        &self,
        mut answer: PendingAnswer,
        mut holdup: Option<&mut (Instant, u64)>,
    ) -> Result<Answer, AnyError> {
        let progress = &self.outside.progress;
        let began = Instant::now();
        while began.elapsed() < CHUNK_TIMEOUT {
            if let Some((since, applied)) = holdup.as_deref_mut() {
                let has_moved = std::mem::replace(applied, progress.applied()) != *applied;
                if has_moved || *applied >= progress.reached() {
                    *since = Instant::now();
                }
                let is_bad = self.outside.disk_of(self.target) == DiskState::Bad;
                if is_bad && since.elapsed() > HOLDUP_LOOK || began.max(*since).elapsed() > MAX_HOLDUP {
                    return Err(AnyError::error("it takes the snapshot so slowly that writes wait"));
                }
            }
            if let Ok(bytes) = timeout(HOLDUP_LOOK, &mut answer).await {
                return understood(bytes.map_err(|error| AnyError::new(&error))?);
            }
        }
        Err(AnyError::error("it takes no chunk of the snapshot"))
    }
}

/// While it lives the log after a snapshot's cut is kept, and [`CATCH_UP`] longer if the follower has the snapshot: it goes on
/// from there.
struct KeptLog<'a> {
    outside: &'a Outside,
    count: u64,
    is_installed: bool,
}

impl<'a> KeptLog<'a> {
    fn after(outside: &'a Outside, target: MemberId, count: u64, cut: Option<LogId>) -> KeptLog<'a> {
        let cut = KeptFrom { target, index: cut.map_or(0, |id| id.index), until: None };
        outside.cuts.lock().insert(count, cut);
        KeptLog { outside, count, is_installed: false }
    }
}

impl Drop for KeptLog<'_> {
    fn drop(&mut self) {
        let mut cuts = self.outside.cuts.lock();
        match cuts.get_mut(&self.count).filter(|_| self.is_installed) {
            Some(cut) => cut.until = Some(Instant::now() + CATCH_UP),
            None => drop(cuts.remove(&self.count)),
        }
    }
}
