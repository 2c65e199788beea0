//! Takes one attempt of a transaction through its steps: hold, commit, finish. It runs in a task of its own, so no client can stop
//! it halfway, and it remembers nothing that the outcome depends on.
//!
//! It first asks all shards at once, and lets none of them wait. If one is busy it gives the others back, and takes them in
//! ascending order, waiting at each. Whoever waits thus holds only lower shards, so transactions cannot deadlock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;
use slotcast_command::error::CommandError;
use slotcast_shard::Shard;
use slotcast_shard::asker::Asker;
use slotcast_shard::log::mailbox::{Hold, ReturnAddress};
use slotcast_shard::log::piece::{Piece, PieceStep, outcome_timeout};
use slotcast_shard::log::proposal::two_phase_unit;
use slotcast_shard::two_phase::scratch::{Computed, Failure, Fetched, Results};
use slotcast_shard::two_phase::step::{Part, TransactionId, TwoPhaseStep};
use slotcast_wire::reply::Proto;
use tokio::time::{Instant, timeout_at};

use crate::server::Server;
use crate::server::script::caller::SharedClient;
use crate::server::two_phase::plan::{Place, Plan, Share, TOO_LARGE};
use crate::server::two_phase::sending::{Replies, Setback, outcome, send};

/// Between two signs of life to the shards that hold an undecided transaction. See [`recovery`](super::recovery).
const EXTEND_EVERY: Duration = Duration::from_millis(200);
/// Fetched values of more bytes are computed on by a worker, so that the connections of this thread go on.
const COMPUTED_IN_PLACE: usize = 16 << 10;

const UNREADABLE: CommandError = CommandError::text("ERR A value cannot be copied to another shard");

/// How an attempt has ended.
pub enum Ending {
    /// It has executed, with these replies.
    Done(BTreeMap<Place, Replies>),
    /// It has committed, and some replies are lost.
    Unanswered,
    /// Nobody knows whether it commits.
    Uncertain,
    /// Nothing was done: a watched key of this shard has changed.
    Changed(Arc<Shard>),
    /// Nothing was done, for this reason.
    Failed(CommandError),
    /// Nothing was done, and it may be routed again.
    Refused,
}

impl Ending {
    /// Of an attempt that does not commit because of a step in this share's shard.
    fn of(setback: Setback, share: &Share) -> Ending {
        match setback {
            Setback::Changed => Ending::Changed(share.holder.clone()),
            Setback::Failed(error) => Ending::Failed(error),
            Setback::Refused | Setback::Gone | Setback::Unknown => Ending::Refused,
        }
    }
}

/// See the module's documentation.
pub struct Coordinator {
    pub server: Arc<Server>,
    pub plan: Arc<Plan>,
    pub asker: Asker,
    pub proto: Proto,
    /// Has the transaction's messages, which go out with its commit.
    pub messages: Option<SharedClient>,
}

/// The answer to a hold.
struct Held {
    replies: Replies,
    /// As [`Fetched::between`].
    between: Range<Millis>,
}

/// The id under which holds are taken, and how many of the first shares may have one.
struct Attempt {
    id: TransactionId,
    asked: usize,
    /// When they are to get the next sign of life.
    next_sign: Instant,
}

impl Attempt {
    fn begin(decider: &Share) -> Attempt {
        Attempt {
            id: decider.holder.outbound.next_transaction(),
            asked: 0,
            next_sign: Instant::now() + EXTEND_EVERY,
        }
    }
}

impl Coordinator {
    pub async fn run(self) -> Ending {
        let Some((decider, others)) = self.plan.shares.split_last() else { return Ending::Refused };
        let mut attempt = Attempt::begin(decider);
        let until = Instant::now() + outcome_timeout(self.plan.bytes);
        // Otherwise a repeat does no harm.
        let has_effects = self.plan.writes || self.messages.is_some();
        let (computed, committed) = match self.decide(decider, &mut attempt, until).await {
            Ok(decided) => decided,
            // Only the decider's log can tell now, which the holds will ask.
            Err(Ending::Uncertain) if has_effects => return Ending::Uncertain,
            Err(ending) => {
                self.release(&attempt);
                return if matches!(ending, Ending::Uncertain) { Ending::Refused } else { ending };
            }
        };
        self.server.context.metrics.note_turn(0, computed.lookups.hits, computed.lookups.misses);
        let finished = join_all(others.iter().map(|share| self.finish(attempt.id, share))).await;
        let scratch = Replies { bytes: computed.bytes, ends: computed.ends, ..Replies::default() };
        let mut replies =
            BTreeMap::from([(Place::Scratch, scratch), (Place::Shard(decider.holder.id), committed)]);
        for (share, finished) in others.iter().zip(finished) {
            match finished {
                Some(finished) => _ = replies.insert(Place::Shard(share.holder.id), finished),
                None if !share.has_requests() && !self.tracks(share) => {}
                None if has_effects => return Ending::Unanswered,
                None => return Ending::Refused,
            }
        }
        Ending::Done(replies)
    }

    /// Takes the holds, computes what is gathered, and commits. The holds are extended `until` then at most.
    async fn decide(
        &self,
        decider: &Share,
        attempt: &mut Attempt,
        until: Instant,
    ) -> Result<(Computed, Replies), Ending> {
        let shares = &self.plan.shares;
        // The decider needs a hold only while the values that were fetched from it must stay.
        let holding = &shares[..shares.len() - usize::from(decider.wanted.is_empty())];
        let mut fetched = Vec::new();
        if holding.len() > 1 {
            attempt.asked = holding.len();
            let holds = join_all(holding.iter().map(|share| self.hold(attempt.id, share, false, None)));
            match self.extending(attempt, until, holds).await.into_iter().collect() {
                Ok(all) => fetched = all,
                Err(Ending::Refused) if Instant::now() < until => {
                    self.release(attempt);
                    *attempt = Attempt::begin(decider);
                }
                Err(ending) => return Err(ending),
            }
        }
        for share in &holding[fetched.len()..] {
            attempt.asked += 1;
            let hold = self.hold(attempt.id, share, true, None);
            fetched.push(self.extending(attempt, until, hold).await?);
        }

        let mut computed = Computed::default();
        if !self.plan.gathered.is_empty() {
            computed = self.extending(attempt, until, self.compute(fetched)).await?;
        }
        // Each shard has to admit its results before the outcome is certain.
        let others = &shares[..shares.len() - 1];
        let changed =
            others.iter().zip(&computed.results).filter(|(_, results)| !results.requests.is_empty());
        let holds =
            join_all(changed.map(|(share, results)| self.hold(attempt.id, share, true, Some(results))));
        for held in self.extending(attempt, until, holds).await {
            held?;
        }
        let commit = self.commit(attempt.id, decider, computed.results.get(others.len()));
        let committed = self.extending(attempt, until, commit).await?;
        Ok((computed, committed))
    }

    /// Awaits `work`, and tells the holds meanwhile that their coordinator lives.
    async fn extending<T>(&self, attempt: &mut Attempt, until: Instant, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        while attempt.next_sign < until {
            if let Ok(result) = timeout_at(attempt.next_sign, &mut work).await {
                return result;
            }
            for share in &self.plan.shares[..attempt.asked] {
                drop(send(&share.holder, &TwoPhaseStep::Extend(attempt.id)));
            }
            attempt.next_sign = Instant::now() + EXTEND_EVERY;
        }
        work.await
    }

    /// A hold. With `results` it is the second, which fetches nothing.
    fn hold<'a>(
        &self,
        id: TransactionId,
        share: &'a Share,
        waits: bool,
        results: Option<&Results>,
    ) -> impl Future<Output = Result<Held, Ending>> + use<'a> {
        let wanted = share.wanted.iter().filter(|_| results.is_none()).map(|key| &**key).collect();
        let step = TwoPhaseStep::Hold {
            id,
            decider: self.decider(),
            waits,
            wanted,
            part: self.part(share, results),
        };
        let (reply, answer) = ReturnAddress::here();
        // Its reads count when they execute.
        let asker = Asker { tracking: false, no_loop: false, ..self.asker };
        share.holder.outbound.submit(Piece { asker, ..self.piece(reply) }, two_phase_unit(&step));
        let clock = self.server.context.clock;
        let asked = clock.now();
        async move {
            let replies = outcome(answer).await.map_err(|setback| Ending::of(setback, share))?;
            Ok(Held { replies, between: asked..clock.now() })
        }
    }

    async fn compute(&self, fetched: Vec<Held>) -> Result<Computed, Ending> {
        let (server, plan, proto) = (self.server.clone(), self.plan.clone(), self.proto);
        let bytes = plan.bytes + fetched.iter().map(|held| held.replies.bytes.len()).sum::<usize>();
        let rules = server.context.view().map_or(NEWEST, |view| view.topology.version);
        let seed = plan.shares.first().map_or(0, |share| share.holder.stamp.seed());
        let compute = move || {
            let each = plan.shares.iter().zip(&fetched);
            let fetched = Vec::from_iter(each.map(|(share, held)| Fetched {
                keys: &share.wanted,
                values: held.replies.first(),
                between: held.between.clone(),
            }));
            let requests =
                Vec::from_iter(plan.gathered.iter().map(|(command, args)| (*command, args.as_args())));
            server.scratch.compute(&fetched, &requests, (proto, rules, seed))
        };
        let computed = match bytes > COMPUTED_IN_PLACE {
            true => self.server.workers.call(compute).await.ok_or(Ending::Refused)?,
            false => compute(),
        };
        computed.map_err(|failure| match failure {
            Failure::TooLarge => Ending::Failed(TOO_LARGE),
            Failure::Unreadable => Ending::Failed(UNREADABLE),
        })
    }

    async fn commit(
        &self,
        id: TransactionId,
        decider: &Share,
        results: Option<&Results>,
    ) -> Result<Replies, Ending> {
        let others =
            self.plan.shares.iter().map(|share| share.holder.id).filter(|shard| *shard != decider.holder.id);
        let step =
            TwoPhaseStep::Commit { id, participants: others.collect(), part: self.part(decider, results) };
        let (mut reply, answer) = ReturnAddress::here();
        if let Some(caller) = self.messages.clone() {
            reply.held.push_back(Hold { step: Some(0), is_inside: true, caller });
        }
        decider.holder.outbound.submit(self.piece(reply), two_phase_unit(&step));
        drop(step);
        outcome(answer).await.map_err(|setback| match setback {
            Setback::Unknown => Ending::Uncertain,
            setback => Ending::of(setback, decider),
        })
    }

    /// The replies of a share; `None`: they are lost. If it fails, the shard's leader finishes the hold.
    async fn finish(&self, id: TransactionId, share: &Share) -> Option<Replies> {
        let unit = two_phase_unit(&TwoPhaseStep::Finish { id, may_be_late: !self.tracks(share) });
        let submit = |holder: &Shard| {
            let (reply, answer) = ReturnAddress::here();
            let mut described = Vec::new();
            if self.tracks(share) && holder.outbound.is_relayed {
                described = two_phase_unit(&TwoPhaseStep::Commit {
                    id,
                    participants: Vec::new(),
                    part: share.part(None),
                });
            }
            holder.outbound.submit_described(self.piece(reply), &unit, &[], &described);
            outcome(answer)
        };
        match submit(&share.holder).await {
            // Its replica has closed, or its client.
            Err(Setback::Refused) => {
                let stand_in = self.server.stand_ins.load().get(&share.holder.id).cloned()?;
                submit(&stand_in).await.ok()
            }
            finished => finished.ok(),
        }
    }

    /// Gives back the holds of an attempt that will never commit, or has no writes. Nobody waits for that.
    fn release(&self, attempt: &Attempt) {
        for share in &self.plan.shares[..attempt.asked] {
            drop(send(&share.holder, &TwoPhaseStep::Release(attempt.id)));
        }
    }

    fn part<'a>(&self, share: &'a Share, results: Option<&'a Results>) -> Part<'a> {
        Part { is_resp3: self.proto == Proto::Resp3, may_grow: self.plan.may_grow, ..share.part(results) }
    }

    /// Whether the client has to be registered as a reader when a share executes.
    fn tracks(&self, share: &Share) -> bool {
        self.asker.tracking && share.has_reads()
    }

    fn decider(&self) -> GroupId {
        self.plan.shares.last().map_or(GroupId(0), |share| share.holder.id)
    }

    fn piece(&self, reply: ReturnAddress) -> Piece {
        Piece { asker: self.asker, proto: self.proto, ..Piece::of(reply, vec![PieceStep::Logged]) }
    }
}
