//! A transaction or a command across shards, while its [coordinator](crate::server::two_phase::coordinator) is at work.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use slotcast_command::error::CommandError;
use slotcast_command::table::row_of;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::Shard;
use slotcast_shard::asker::Asker;
use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use slotcast_shard::stopwatch::Times;
use slotcast_shard::unit::Resolved;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::server::asker;
use crate::server::connection::Connection;
use crate::server::dispatch::piece::first_request;
use crate::server::dispatch::queued::on_keys;
use crate::server::dispatch::requester::aborted;
use crate::server::dispatch::run::{self, Block, Member, Placement};
use crate::server::dispatch::spanning::{Joiner, Joint};
use crate::server::dispatch::step::Spanning;
use crate::server::script::attendant::bytes_of;
use crate::server::script::caller::Postponed;
use crate::server::two_phase::coordinator::{Coordinator, Ending};
use crate::server::two_phase::plan::Place;
use crate::server::wait::afar::uncertain;
use crate::server::wait::pending::Deferred;

/// A read that waits for a hold is routed again after so long: this replica may never hear of the hold's end.
const LOOK: Duration = Duration::from_millis(40);

const UNANSWERED: CommandError =
    CommandError::text("UNCERTAIN The transaction was done, and its replies are lost");

/// The replies to the data requests, where each ends, and how long they have executed.
type Executed = (Vec<u8>, Vec<usize>, Duration);

impl Connection {
    /// Sees the first request of the input through, which has keys of several slots.
    pub(super) async fn span(&mut self, spanning: &Spanning, took: &mut Option<Duration>) -> Deferred {
        let request = first_request(&self.input).0;
        let Some(command) = row_of(request.as_args()) else { return Deferred::Close };
        let reply = match self.coordinate(spanning, &[(command, request.as_args())], None).await {
            Ok((bytes, _, executed)) => {
                *took = took.map(|took| took + executed);
                bytes
            }
            Err(Ending::Failed(error)) => bytes_of(&error),
            Err(Ending::Unanswered) => bytes_of(&UNANSWERED),
            Err(Ending::Uncertain) => uncertain(),
            Err(_) => return Deferred::rejected(),
        };
        self.send_later(reply);
        Deferred::Answered
    }

    /// The same for an EXEC.
    pub(super) async fn execute_spanning(
        &mut self,
        spanning: &Spanning,
        (queued, messages): (&mut Queued, Option<&Postponed>),
        took: &mut Option<Duration>,
    ) -> Deferred {
        let data = Vec::from_iter(on_keys(queued).map(|(entry, args)| (entry.command, args.as_args())));
        let error = match self.coordinate(spanning, &data, messages).await {
            Ok((bytes, ends, executed)) => {
                *took = Some(executed);
                let times = Times::from(executed);
                self.dispatching(|dispatch| {
                    dispatch.put_together(queued, messages, &bytes, Some(&ends), &times)
                });
                return Deferred::Answered;
            }
            Err(Ending::Changed(shard)) => {
                if self.renew_at_leader(&shard, queued).await {
                    self.session.transaction.restore(std::mem::take(queued));
                    return Deferred::Again;
                }
                self.dispatching(|dispatch| {
                    dispatch.put_together(queued, messages, &[], None, &Times::default())
                });
                return Deferred::Answered;
            }
            Err(Ending::Failed(error)) => bytes_of(&aborted(&error)),
            Err(Ending::Unanswered) => bytes_of(&UNANSWERED),
            Err(Ending::Uncertain) => uncertain(),
            Err(_) => {
                self.session.transaction.restore(std::mem::take(queued));
                return Deferred::rejected();
            }
        };
        self.send_later(error);
        Deferred::Answered
    }

    /// The same for several requests and transactions. Their replies are kept in the input, as those of a run are.
    pub(super) async fn take_joint(&mut self, Joint { spanning, joiners }: &mut Joint) -> Deferred {
        let requests = Vec::from_iter(joiners.iter().flat_map(Joiner::resolved));
        let outcome = match self.coordinate(spanning, &requests, None).await {
            Ok((bytes, ends, took)) => Ok((Bytes::from(bytes), ends, took / joiners.len() as u32)),
            Err(Ending::Unanswered) => Err(Bytes::from(bytes_of(&UNANSWERED))),
            Err(Ending::Uncertain) => Err(Bytes::from(uncertain())),
            Err(ending) => {
                if let Some(first) = joiners.first_mut().filter(|first| first.is_transaction) {
                    self.session.transaction.restore(std::mem::take(&mut first.queued));
                }
                // The error or the obstacle may be that of any one of them.
                self.session.unjoined = Joiner::count_spanning(joiners);
                return if matches!(ending, Ending::Failed(_)) {
                    Deferred::Again
                } else {
                    Deferred::rejected()
                };
            }
        };
        let mut all = Vec::with_capacity(joiners.len());
        let mut answered = 0usize;
        for Joiner { bytes, entry, queued, is_transaction, multi, .. } in joiners.drain(..) {
            let own = answered..answered + queued.requests.len();
            answered = own.end;
            let mut block = Block { queued, multi, ..Block::default() };
            let (reply, took) = match &outcome {
                Ok((replies, ends, took)) => {
                    let end_of = |count: usize| count.checked_sub(1).map_or(0, |last| ends[last]);
                    let start = end_of(own.start);
                    block.executed =
                        Some((ends[own.clone()].iter().map(|end| end - start).collect(), (*took).into()));
                    (replies.slice(start..end_of(own.end)), Some(*took))
                }
                Err(error) => (error.clone(), None),
            };
            let placement = if is_transaction {
                Placement::Transaction(None, Box::new(block))
            } else {
                Placement::Piece(0)
            };
            all.push(run::Executed {
                reply,
                took,
                ..run::Executed::of(Member { bytes, entry, placement, messages: None })
            });
        }
        self.input.keep(all);
        self.conclude_first()
    }

    /// Waits until a slot that a read needs may be free. False: it has waited long enough.
    pub(super) async fn wait_for_slot(&mut self, shard: &Shard, slot: u16) -> bool {
        let now = Instant::now();
        let timeout = self.server.context.config.live().cluster_park_timeout.max(OUTCOME_TIMEOUT);
        let until = *self.deadlines.leader.get_or_insert(now + timeout);
        if timeout_at(now + LOOK, shard.holds.until(|holds| !holds.has(slot))).await.is_err() {
            self.confirmed.clear();
            return Instant::now() < until;
        }
        true
    }

    /// Makes one attempt. The error is never [`Ending::Done`].
    async fn coordinate(
        &mut self,
        Spanning { plan, layout, .. }: &Spanning,
        requests: &[Resolved<'_>],
        messages: Option<&Postponed>,
    ) -> Result<Executed, Ending> {
        let proto = self.session.proto;
        let coordinator = Coordinator {
            server: self.server.clone(),
            plan: plan.clone(),
            // A stamp names a position in one shard.
            asker: Asker { stamped: false, ..asker(&self.session) },
            proto,
            messages: messages.map(Postponed::caller),
        };
        let (tell, ending) = oneshot::channel();
        let serving = self.server.drain.serve();
        spawn(Class::Client, async move {
            let _ = tell.send(coordinator.run_counted().await);
            drop(serving);
        });
        let ending = self.await_outcome(ending, Instant::now(), plan.bytes).await;
        let replies = match ending.and_then(Result::ok).unwrap_or(Ending::Uncertain) {
            Ending::Done(replies) => replies,
            ending => return Err(ending),
        };
        for (place, replies) in &replies {
            if let Place::Shard(shard) = place {
                self.note_write(*shard, replies.index);
            }
        }
        let mut each = BTreeMap::from_iter(replies.iter().map(|(place, replies)| (*place, replies.each())));
        let next = |place| {
            each.get_mut(&place).and_then(Iterator::next).unwrap_or(b"-UNCERTAIN Its reply is lost\r\n")
        };
        let (bytes, ends) = layout.assemble(requests, proto, next);
        Ok((bytes, ends, replies.values().map(|replies| replies.took).sum()))
    }
}
