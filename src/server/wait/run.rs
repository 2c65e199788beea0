//! Waiting for the pieces of a [`Run`], and putting their replies back into the order of the requests.
//!
//! A piece may be refused, whole or in part, while others are executed. Its requests stay in the input and are routed again; the
//! replies to those behind them [wait there](crate::server::connection::input).

use slotcast_base::id::GroupId;
use slotcast_session::sampling::pace;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::stopwatch::Times;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::connection::Connection;
use crate::server::connection::input::Early;
use crate::server::dispatch::piece::{first_request, with_first_request};
use crate::server::dispatch::step::Task;
use crate::server::recorder::Ended;
use crate::server::wait::frames::reply_length;
use crate::server::wait::pending::{Awaited, Deferred, Run, UNCERTAIN};

/// What became of one piece, to be read request by request.
#[derive(Default)]
struct Outcome {
    replies: Vec<u8>,
    /// How far they are read, and for how many requests.
    at: usize,
    next: usize,
    /// Requests from this one on were not executed, nor were those that are `refused`.
    reached: usize,
    refused: Vec<usize>,
    /// The one reply holds for all.
    repeats: bool,
    /// The entry that has it.
    index: Option<u64>,
    times: Times,
}

impl Outcome {
    /// `None`: no answer came in time.
    fn of(answer: Option<PieceReply>, sent: Instant) -> Outcome {
        let all = Outcome { reached: usize::MAX, ..Outcome::default() };
        match answer {
            Some(PieceReply::Applied { bytes, index, refused, times, .. }) => {
                let times = times.unwrap_or_else(|| sent.elapsed().into());
                Outcome { replies: bytes, index: Some(index), refused, times, ..all }
            }
            Some(PieceReply::Partly(reached, answer)) => {
                Outcome { reached, ..Outcome::of(Some(*answer), sent) }
            }
            Some(PieceReply::Aside | PieceReply::Nothing | PieceReply::NotLeader) => Outcome::default(),
            None => Outcome { replies: format!("-{UNCERTAIN}\r\n").into(), repeats: true, ..all },
        }
    }

    /// Whether each of its requests has a reply of its own.
    fn is_whole(&self) -> bool {
        self.reached == usize::MAX && self.refused.is_empty() && !self.repeats
    }

    /// The reply to its next request; `None`: that was not executed.
    fn next_reply(&mut self) -> Option<&[u8]> {
        let nth = self.next;
        self.next += 1;
        if nth >= self.reached || self.refused.binary_search(&nth).is_ok() {
            return None;
        }
        let rest = self.replies.get(self.at..).unwrap_or_default();
        let reply = rest.get(..reply_length(rest)).unwrap_or(rest);
        self.at += if self.repeats { 0 } else { reply.len() };
        Some(reply)
    }
}

/// The replies to a run's requests, by stretches of executed ones.
fn in_order(run: &Run, outcomes: &mut [Outcome]) -> Vec<Early> {
    let (mut executed, mut at) = (Vec::<Early>::new(), 0);
    for (piece, length, _) in &run.requests {
        let requests = at..at + *length;
        at = requests.end;
        let outcome = piece.and_then(|piece| outcomes.get_mut(usize::from(piece)));
        let Some(reply) = outcome.and_then(Outcome::next_reply) else { continue };
        match executed.last_mut().filter(|last| last.requests.end == requests.start) {
            Some(last) => {
                last.requests.end = requests.end;
                last.replies.extend_from_slice(reply);
            }
            None => executed.push(Early { requests, replies: reply.to_vec() }),
        }
    }
    executed
}

impl Connection {
    /// Waits for all answers, and sends the replies as far as there is no gap.
    pub(super) async fn take_run(&mut self, run: &mut Run) -> Deferred {
        let sent = Instant::now();
        let until = sent + self.outcome_limit(run.consumed);
        let (mut outcomes, mut aside) = (SmallVec::<[Outcome; 1]>::new(), None);
        for (shard, reply, _) in &mut run.pieces {
            let answer = self.alarm.before(until, reply).await.and_then(Result::ok);
            aside = aside.or((outcomes.is_empty() && answer == Some(PieceReply::Aside)).then_some(*shard));
            if matches!(answer, Some(PieceReply::Partly(..))) {
                // A read that apply has left has to hear of the scripts that run by now.
                self.confirmed.remove(*shard);
            }
            outcomes.push(Outcome::of(answer, sent));
        }
        let last = run.requests.iter().rev().find_map(|(piece, ..)| *piece).map(usize::from);
        for piece in (0..outcomes.len()).chain(last) {
            outcomes[piece].index.into_iter().for_each(|index| self.note_write(run.pieces[piece].0, index));
        }
        self.record_run(run, &mut outcomes, sent);
        if let [only] = &mut outcomes[..]
            && only.is_whole()
            && run.requests.iter().all(|(piece, ..)| piece.is_some())
        {
            self.send_later(std::mem::take(&mut only.replies));
            return Deferred::Ran(run.consumed);
        }
        let mut executed = in_order(run, &mut outcomes);
        let first =
            executed.first().is_some_and(|first| first.requests.start == 0).then(|| executed.remove(0));
        self.input.keep(executed);
        match (first, aside) {
            (Some(first), _) => {
                self.send_later(first.replies);
                Deferred::Ran(first.requests.end)
            }
            (None, Some(shard)) => self.run_first_aside(shard),
            (None, None) => Deferred::rejected(),
        }
    }

    /// Records the requests that were executed. They are sampled together, so the others cost nothing each.
    fn record_run(&self, run: &Run, outcomes: &mut [Outcome], sent: Instant) {
        let mut recorder = self.recorder();
        let (weight, mut at) = (pace::pick(), 0);
        let is_ordinary = |outcome: &Outcome| {
            outcome.is_whole() && recorder.are_ordinary(outcome.times.total, &outcome.replies)
        };
        let are_ordinary = weight.is_none() && outcomes.iter().all(is_ordinary);
        for &(piece, length, entry) in &run.requests {
            at += length;
            let Some(piece) = piece.map(usize::from) else { continue };
            let outcome = &mut outcomes[piece];
            let is_timed = !are_ordinary || recorder.wants_time(entry);
            let took =
                is_timed.then(|| run.pieces[piece].2.time_of(&outcome.times, outcome.next, entry)).flatten();
            if are_ordinary {
                outcome.next += 1;
                recorder.count(entry, took);
            } else if let Some(reply) = outcome.next_reply() {
                with_first_request(&self.input[at - length..], |args| {
                    recorder.finish(&self.session, Ended { entry, args, reply, took, weight });
                });
            }
        }
        outcomes.iter_mut().for_each(|outcome| (outcome.at, outcome.next) = (0, 0));
        if let Some(weight) = weight {
            pace::charge(run.requests.len() - 1, weight);
            self.server.context.samples.traffic.note_replicated(sent.elapsed(), weight);
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(bytes: &str, refused: &[usize]) -> PieceReply {
        PieceReply::Applied {
            bytes: bytes.into(),
            transaction: None,
            index: 1,
            refused: refused.to_vec(),
            times: None,
        }
    }

    #[test]
    fn replies_follow_the_requests_and_what_was_not_executed_leaves_gaps() {
        let answers = [
            Some(applied(":0\r\n|1\r\n+at\r\n:1\r\n*1\r\n:5\r\n", &[1])),
            Some(PieceReply::Partly(1, Box::new(applied("$2\r\n\r\n\r\n", &[])))),
            Some(PieceReply::NotLeader),
            None,
        ];
        let pieces = [Some(0), Some(1), Some(0), Some(1), Some(2), Some(0), None, Some(3), Some(3)];
        let set = slotcast_session::table::find(b"set").unwrap();
        let run =
            Run { requests: pieces.into_iter().map(|piece| (piece, 10, set)).collect(), ..Run::default() };
        let executed = in_order(&run, &mut answers.map(|answer| Outcome::of(answer, Instant::now())));
        let shown = |early: Early| (early.requests, String::from_utf8(early.replies).unwrap());
        assert_eq!(
            executed.into_iter().map(shown).collect::<Vec<_>>(),
            [
                (0..20, ":0\r\n$2\r\n\r\n\r\n".into()),
                (50..60, "|1\r\n+at\r\n:1\r\n*1\r\n:5\r\n".into()),
                (70..90, format!("-{UNCERTAIN}\r\n").repeat(2)),
            ]
        );
    }
}
