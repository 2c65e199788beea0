//! An EXEC whose transaction executes elsewhere: in a shard's log, on its leader, or on a script's thread.

use std::collections::BTreeSet;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_session::shared::serving::FRESH;
use slotcast_session::state::reading::PinnedLog;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::forwarding::errand::{Errand, read_version};
use slotcast_shard::forwarding::span::Span;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::script::job::Answer;
use slotcast_shard::stopwatch::Times;
use slotcast_tracking::ring::Ring;
use slotcast_wire::invalidation::write_stamp;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::time::Instant;

use crate::server::connection::Connection;
use crate::server::dispatch::logs::{reads_logs, reads_only_versions};
use crate::server::dispatch::piece::propose_holding;
use crate::server::dispatch::routing::standalone::NO_REPLICA;
use crate::server::dispatch::step::{Plan, Planned};
use crate::server::push::mirrored::await_log;
use crate::server::script::caller::Postponed;
use crate::server::wait::afar::uncertain;
use crate::server::wait::pending::{Deferred, Replies};

/// A transaction's replies, and its times if it has executed on this node. `None`: nothing was done.
type Executed = Option<(Replies, Option<Times>)>;

/// How often a transaction is repeated with newer versions of its absent keys, and of how many. Beyond that it fails.
const MAX_RENEWALS: u8 = 3;
const MAX_RENEWED: usize = 512;

const LOG_BEHIND: CommandError =
    CommandError::text("TRYAGAIN This node's copy of the invalidation log is behind");

impl Connection {
    /// Waits for its replies, and tells how long it `took`.
    pub(super) async fn execute(&mut self, planned: &mut Planned, took: &mut Option<Duration>) -> Deferred {
        let Planned { queued, plan, messages, .. } = planned;
        let messages = messages.as_ref();
        let begun = Instant::now();
        let (shard, executed) = match plan {
            Plan::Propose(shard, units) => {
                let answer = self.submit(shard, PieceStep::Logged, std::mem::take(units), messages).await;
                let executed = match self.executed(answer, shard.id) {
                    Some(((_, Some(Some(_))), _)) if !self.sweep_others(queued, shard.id).await => {
                        Some(((uncertain(), None), None))
                    }
                    executed => executed,
                };
                (Some(shard), executed)
            }
            Plan::Perform(shard, job) => {
                let answer = match job.slot.is_some() || self.session.port.standalone {
                    true => self.submit(shard, PieceStep::Script(job.clone()), Vec::new(), messages).await,
                    false => Some(PieceReply::Aside),
                };
                let executed = match answer {
                    Some(PieceReply::Aside) => self.run_aside(job).await.map(|replies| (replies, None)),
                    answer => self.executed(answer, shard.id),
                };
                (Some(shard), executed)
            }
            Plan::Spanning(spanning) => {
                return Box::pin(self.execute_spanning(spanning, (queued, messages), took)).await;
            }
            Plan::Script(answer) => {
                let Answer { bytes, ends, .. } = answer.await.unwrap_or_default();
                (None, Some(((bytes, Some(ends)), None)))
            }
        };
        let Some(((bytes, ends), times)) = executed else {
            self.session.transaction.restore(std::mem::take(queued));
            return Deferred::rejected();
        };
        let Some(ends) = ends else {
            self.send_later(bytes);
            return Deferred::Answered;
        };
        if ends.is_none()
            && let Some(shard) = shard.as_ref()
            && Box::pin(self.renew_at_leader(shard, queued)).await
        {
            self.session.transaction.restore(std::mem::take(queued));
            return Deferred::Again;
        }
        let span = Span::behind(&bytes, ends.as_deref().unwrap_or_default())
            .filter(|_| self.session.port.standalone);
        if let Some(shard) = shard.as_ref().filter(|shard| span.is_some() || shard.outbound.is_relayed) {
            if ends.is_some() && reads_logs(queued) {
                self.session.pinned_log = Some(Box::new(Box::pin(self.log_at(shard.id, span, queued)).await));
            }
            if let Some(Span { lineage, first, .. }) = span.filter(|_| self.session.stamped) {
                write_stamp(&mut self.output, Position { shard: shard.id.0, lineage, index: first }, -1);
            }
        } else if let (true, Some(shard), Some((id, index))) =
            (self.session.stamped, shard, self.written.last())
            && id == shard.id
        {
            self.output.extend_from_slice(&shard.stamp_of(index, -1));
        }
        let times = times.unwrap_or_else(|| (took.unwrap_or_default() + begun.elapsed()).into());
        *took = Some(times.total);
        self.dispatching(|dispatch| dispatch.put_together(queued, messages, &bytes, ends.as_deref(), &times));
        Deferred::Answered
    }

    /// A transaction has found a watched key changed. That may be an absent key for which no replica here has watched, and whose
    /// version has only moved with a neighbour's removal. Gives such keys their present versions, and returns whether there was one.
    pub(super) async fn renew_at_leader(&mut self, shard: &Shard, queued: &mut Queued) -> bool {
        let Some(view) = self.server.context.view() else { return false };
        let is_understood = view.topology.version >= version::RELAYED_TRACKING;
        if !self.session.port.standalone || !is_understood || self.deadlines.renewals >= MAX_RENEWALS {
            return false;
        }
        self.deadlines.renewals += 1;
        let watched_here = BTreeSet::from_iter(queued.absences.iter().map(|(place, _)| *place));
        let mut asked = Vec::new();
        for (place, watched) in queued.watched.iter_mut().enumerate() {
            if let KeyVersion::Absent(seen) = watched.stamp
                && !watched_here.contains(&place)
                && view.topology.owner(watched.database, slot_of(&watched.key)) == Some(shard.id)
                && asked.len() < MAX_RENEWED
            {
                asked.push((
                    shard.outbound.ask(&Errand::Renew(watched.database, &watched.key, seen)),
                    watched,
                ));
            }
        }
        let mut is_renewed = false;
        for (answer, watched) in asked {
            if let Ok(PieceReply::Applied { bytes, .. }) = answer.await
                && let Ok(version) = read_version(&mut &bytes[..])
            {
                is_renewed |= std::mem::replace(&mut watched.stamp, version) != version;
            }
        }
        is_renewed
    }

    /// The invalidation log for a transaction that has executed on its leader. Clients take what it reads there as proof that they
    /// have missed nothing.
    async fn log_at(&mut self, shard: GroupId, span: Option<Span>, queued: &Queued) -> PinnedLog {
        let has_mirrors = self
            .server
            .context
            .view()
            .is_some_and(|view| view.topology.version >= version::RELAYED_POSITIONS);
        let Some(Span { lineage, first, last }) = span.filter(|_| has_mirrors) else {
            return PinnedLog { shard, ring: Err(NO_REPLICA), before: None };
        };
        let has_it = |ring: &Ring| ring.lineage() == lineage && ring.extent().head >= last;
        let ring = await_log(&self.server, shard, Instant::now() + FRESH, has_it).await;
        let index = if reads_only_versions(queued) { last } else { first };
        PinnedLog { shard, ring: ring.ok_or(LOG_BEHIND), before: Some((lineage, index)) }
    }

    /// The answer to a piece of one step, if it comes in time.
    async fn submit(
        &mut self,
        shard: &Shard,
        step: PieceStep,
        units: Vec<u8>,
        messages: Option<&Postponed>,
    ) -> Option<PieceReply> {
        let length = units.len();
        let reply = propose_holding(&self.session, shard, vec![step], units, messages);
        self.await_outcome(reply, Instant::now(), length).await.and_then(Result::ok)
    }

    fn executed(&mut self, answer: Option<PieceReply>, shard: GroupId) -> Executed {
        match answer {
            Some(PieceReply::Applied { bytes, transaction, index, times, .. }) => {
                self.note_write(shard, index);
                Some(((bytes, transaction), times))
            }
            Some(_) => None,
            None => Some(((uncertain(), None), None)),
        }
    }
}
