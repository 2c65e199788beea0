//! Waiting for the pieces of a [`Run`], and answering its requests in their order.
//!
//! A piece may be refused, whole or in part, while others are executed. Its requests stay in the input and are routed again. The
//! outcomes of those behind them [wait there](crate::server::connection::input), as they do behind a request that is put off.

use slotcast_base::id::GroupId;
use slotcast_session::sampling::pace;
use slotcast_shard::asker::PieceReply;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::connection::Connection;
use crate::server::connection::input::Input;
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::piece::first_request;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::run::{Member, Placement, Run};
use crate::server::dispatch::step::Task;
use crate::server::wait::confirmed::Confirmed;
use crate::server::wait::outcomes::{Outcome, in_order};
use crate::server::wait::pending::{Awaited, Deferred};

impl Connection {
    /// Waits for all answers, and writes the replies as far as there is no gap.
    pub(super) async fn take_run(&mut self, run: &mut Run) -> Deferred {
        let sent = Instant::now();
        let length = run.members.last().map_or(0, |last| last.bytes.end);
        let mut outcomes = SmallVec::<Outcome, 1>::new();
        let mut goes_aside = false;
        for piece in &mut run.pieces {
            let answer = match &mut piece.answer {
                Some(answer) => self.await_outcome(answer, sent, length).await.and_then(Result::ok),
                None => Some(PieceReply::Nothing),
            };
            match answer {
                Some(PieceReply::Aside) => goes_aside |= outcomes.is_empty(),
                // A read that apply has left has to hear of the scripts that run by now.
                Some(PieceReply::Partly(..) | PieceReply::NotLeader) => self.confirmed.remove(piece.shard),
                None => self.outbox.forget_series(),
                Some(_) => {}
            }
            outcomes.push(Outcome::of(answer, piece.steps, sent));
        }
        self.note_writes(run, &outcomes);
        // Its requests are sampled together, so the others cost nothing each.
        let weight = pace::pick();
        if let Some(weight) = weight {
            pace::charge(run.members.len() - 1, weight);
            self.server.context.samples.traffic.note_replicated(sent.elapsed(), weight);
        }
        let mut recorder = self.recorder();
        let is_ordinary = weight.is_none()
            && outcomes.iter().all(|outcome| recorder.are_ordinary(outcome.times.total, &outcome.replies));
        if let [only] = &mut outcomes[..]
            && is_ordinary
            && !run.is_mixed
            && only.is_whole(run.members.len())
        {
            for (nth, Member { entry, .. }) in run.members.iter().enumerate() {
                let took = recorder
                    .wants_time(entry)
                    .then(|| run.pieces[0].sharers.time_of(&only.times, nth, entry));
                recorder.count(entry, took.flatten());
            }
            drop(recorder);
            self.recorded.is_shown = false;
            self.send_later(std::mem::take(&mut only.replies));
            return Deferred::Ran(length);
        }
        drop(recorder);
        self.stamp_transactions(run, &outcomes);
        let (mut executed, unexecuted) = in_order(run, &mut outcomes, &self.input, self.session.proto);
        for one in &mut executed {
            one.weight = weight;
            one.is_ordinary = is_ordinary;
        }
        let begins_with_pop = executed.first().is_some_and(|first| {
            first.member.bytes.start == 0 && matches!(first.member.placement, Placement::Pop(..))
        });
        self.input.keep(executed);
        if run.has_pops && self.forfeits_elements(begins_with_pop) {
            return Deferred::Close;
        }
        match unexecuted {
            Some(first) => self.repeat_first(run, first, goes_aside),
            None => self.conclude_first(),
        }
    }

    /// WAIT is about the last request's shard in any case, so that is noted last.
    fn note_writes(&mut self, run: &Run, outcomes: &[Outcome]) {
        let pieces = run.members.iter().flat_map(|member| member.placement.pieces(&run.parts));
        let last = pieces.copied().map(usize::from).rfind(|piece| outcomes[*piece].index > Some(0));
        self.follows_write = last.is_some() && self.session.port.standalone;
        for piece in (0..outcomes.len()).filter(|piece| Some(*piece) != last).chain(last) {
            if let Some(index) = outcomes[piece].index {
                self.note_write(run.pieces[piece].shard, index);
            }
        }
    }

    fn stamp_transactions(&self, run: &mut Run, outcomes: &[Outcome]) {
        for member in run.members.iter_mut().take_while(|_| self.session.stamped) {
            if let Placement::Transaction(Some(piece), block) = &mut member.placement
                && let Some(index) = outcomes[usize::from(*piece)].index
                && let Some(shard) = self.server.shards.load().get(&run.pieces[usize::from(*piece)].shard)
            {
                block.stamp = shard.stamp_of(index, -1);
            }
        }
    }

    pub(super) fn conclude_first(&mut self) -> Deferred {
        let mut input = std::mem::take(&mut self.input);
        let mut output = std::mem::take(&mut self.output);
        let length = self.conclude_due(&mut input, 0, &mut output);
        self.input = input;
        self.output = output;
        if length > 0 { Deferred::Ran(length) } else { Deferred::Again }
    }

    /// With all before `at` answered: answers the requests whose outcomes are kept, as far as there is no gap. Returns where they end.
    pub(crate) fn conclude_due(&mut self, input: &mut Input, mut at: usize, out: &mut Vec<u8>) -> usize {
        let Some(first) = input.take_executed(at) else { return at };
        let Self { server, session, outbox, recorded, .. } = self;
        let shards = server.shards.load();
        let stand_ins = session.port.standalone.then(|| server.stand_ins.load());
        let stand_ins = stand_ins.as_deref().map(AsRef::as_ref);
        let client = Requester { session, outbox, out };
        let mut dispatch = Dispatch::new(server, client, &shards, stand_ins, Confirmed::default());
        dispatch.resume(*recorded, None);
        let mut next = Some(first);
        while let Some(executed) = next {
            let bytes = executed.member.bytes.clone();
            at = bytes.end;
            dispatch.conclude(executed, &input[bytes]);
            next = input.take_executed(at);
        }
        *recorded = dispatch.recorder().recorded;
        at
    }

    /// What becomes of a run's first member, which has not executed.
    fn repeat_first(&mut self, run: &Run, first: Member, goes_aside: bool) -> Deferred {
        match first.placement {
            Placement::Transaction(_, block) => self.session.transaction.restore(block.queued),
            _ if goes_aside => return self.run_first_aside(run.pieces[0].shard),
            _ => {}
        }
        if goes_aside || run.may_come_back {
            self.deadlines.goes_alone = true;
            return Deferred::Again;
        }
        Deferred::rejected()
    }

    fn run_first_aside(&mut self, shard: GroupId) -> Deferred {
        let request = first_request(&self.input).0;
        // It was routed when its piece was submitted.
        let routed_by = self.routed_by.clone();
        let job = self.dispatching(|dispatch| dispatch.job_of(request.as_args(), shard));
        self.routed_by = routed_by;
        job.map_or_else(Deferred::unrouted, |job| {
            Deferred::Instead(Box::new(Awaited::Task(Task::Aside(Box::new(job)))))
        })
    }
}
