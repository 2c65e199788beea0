//! Waiting for the pieces of a [`Run`], and putting their replies back into the order of the requests.
//!
//! A piece may be refused, whole or in part, while others are executed. Its requests stay in the input and are routed again; the
//! replies to those behind them [wait there](crate::server::connection::input).

use std::collections::VecDeque;

use slotcast_base::id::GroupId;
use slotcast_shard::asker::PieceReply;
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::connection::Connection;
use crate::server::connection::input::Early;
use crate::server::dispatch::piece::first_request;
use crate::server::wait::frames::reply_length;
use crate::server::wait::pending::{Deferred, Run, UNCERTAIN};

/// What became of one piece, to be read request by request.
#[derive(Default)]
struct Outcome {
    replies: Vec<u8>,
    /// How far they are read, and for how many requests.
    at: usize,
    next: usize,
    /// Requests from this one on were not executed, nor were those that are `refused`.
    reached: usize,
    refused: VecDeque<usize>,
    /// The one reply holds for all.
    repeats: bool,
    /// The entry that has it.
    index: Option<u64>,
}

impl Outcome {
    /// `None`: no answer came in time.
    fn of(answer: Option<PieceReply>) -> Outcome {
        let all = Outcome { reached: usize::MAX, ..Outcome::default() };
        match answer {
            Some(PieceReply::Applied { bytes, index, refused, .. }) => {
                Outcome { replies: bytes, index: Some(index), refused: refused.into(), ..all }
            }
            Some(PieceReply::Partly(reached, answer)) => Outcome { reached, ..Outcome::of(Some(*answer)) },
            Some(PieceReply::Aside | PieceReply::Nothing | PieceReply::NotLeader) => Outcome::default(),
            None => Outcome { replies: format!("-{UNCERTAIN}\r\n").into(), repeats: true, ..all },
        }
    }

    /// The reply to its next request; `None`: that was not executed.
    fn next_reply(&mut self) -> Option<&[u8]> {
        let nth = self.next;
        self.next += 1;
        if nth >= self.reached || self.refused.front() == Some(&nth) {
            self.refused.pop_front();
            return None;
        }
        let rest = self.replies.get(self.at..).unwrap_or_default();
        let reply = rest.get(..reply_length(rest)).unwrap_or(rest);
        self.at += if self.repeats { 0 } else { reply.len() };
        Some(reply)
    }
}

/// The replies to a run's requests, by stretches of executed ones. Only the others stay in `run`.
fn in_order(run: &mut Run, outcomes: &mut [Outcome]) -> Vec<Early> {
    let (mut executed, mut at) = (Vec::<Early>::new(), 0);
    run.requests.retain(|(piece, length)| {
        let requests = at..at + *length;
        at = requests.end;
        let outcome = piece.and_then(|piece| outcomes.get_mut(usize::from(piece)));
        let Some(reply) = outcome.and_then(Outcome::next_reply) else { return true };
        match executed.last_mut().filter(|last| last.requests.end == requests.start) {
            Some(last) => {
                last.requests.end = requests.end;
                last.replies.extend_from_slice(reply);
            }
            None => executed.push(Early { requests, replies: reply.to_vec() }),
        }
        false
    });
    executed
}

impl Connection {
    /// Waits for all answers, and sends the replies as far as there is no gap.
    pub(super) async fn take_run(&mut self, run: &mut Run) -> Deferred {
        let (until, count) = (Instant::now() + self.outcome_limit(run.consumed), run.requests.len());
        let (mut outcomes, mut aside) = (SmallVec::<[Outcome; 1]>::new(), None);
        for (shard, reply) in &mut run.pieces {
            let answer = self.alarm.before(until, reply).await.and_then(Result::ok);
            aside = aside.or((outcomes.is_empty() && answer == Some(PieceReply::Aside)).then_some(*shard));
            outcomes.push(Outcome::of(answer));
        }
        let last = run.requests.iter().rev().find_map(|(piece, _)| *piece).map(usize::from);
        for piece in (0..outcomes.len()).chain(last) {
            outcomes[piece].index.into_iter().for_each(|index| self.note_write(run.pieces[piece].0, index));
        }
        let mut executed = match &mut outcomes[..] {
            [Outcome { replies, reached: usize::MAX, refused, repeats: false, .. }]
                if refused.is_empty() && run.requests.iter().all(|(piece, _)| piece.is_some()) =>
            {
                self.count_run(count);
                return self.answered(std::mem::take(replies), run.consumed);
            }
            outcomes => in_order(run, outcomes),
        };
        self.count_run(count - run.requests.len());
        let gap = executed.first().map_or(run.consumed, |first| first.requests.start);
        let first = (gap == 0).then(|| executed.remove(0));
        executed.iter().for_each(|early| self.count_answered(early.requests.clone(), &early.replies));
        self.input.keep(executed);
        match (first, aside) {
            (Some(first), _) => self.answered(first.replies, first.requests.end),
            (None, Some(shard)) => self.run_first_aside(shard).await,
            (None, None) => {
                let ends = run.requests.iter().scan(0, |end, (_, length)| {
                    *end += length;
                    Some(*end)
                });
                self.again_or_down(gap, ends.take_while(|end| *end <= gap).count()).await
            }
        }
    }

    fn answered(&mut self, replies: Vec<u8>, consumed: usize) -> Deferred {
        self.send_later(replies);
        self.session.tracking.caching = false;
        Deferred::Answered { consumed }
    }

    async fn run_first_aside(&mut self, shard: GroupId) -> Deferred {
        let (request, length) = first_request(&self.input);
        // It was routed when its piece was submitted.
        let routed_by = self.routed_by.clone();
        let job = self.dispatching(|dispatch| dispatch.job_of(request.as_args(), shard));
        self.routed_by = routed_by;
        match job {
            Some(job) => self.wait_aside(&job, length).await,
            None => self.again_or_down(length, 1).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn applied(bytes: &str, refused: &[usize]) -> PieceReply {
        PieceReply::Applied { bytes: bytes.into(), transaction: None, index: 1, refused: refused.to_vec() }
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
        let mut run =
            Run { requests: pieces.into_iter().map(|piece| (piece, 10)).collect(), ..Run::default() };
        let executed = in_order(&mut run, &mut answers.map(Outcome::of));
        let shown = |early: Early| (early.requests, String::from_utf8(early.replies).unwrap());
        assert_eq!(
            executed.into_iter().map(shown).collect::<Vec<_>>(),
            [
                (0..20, ":0\r\n$2\r\n\r\n\r\n".into()),
                (50..60, "|1\r\n+at\r\n:1\r\n*1\r\n:5\r\n".into()),
                (70..90, format!("-{UNCERTAIN}\r\n").repeat(2)),
            ]
        );
        assert_eq!(run.requests.len(), 4);
    }
}
