//! Waiting for the pieces of a [`Run`], and putting their replies back into the order of the requests.
//!
//! A piece may be refused, whole or in part, while others are executed. Its requests stay in the input and are routed again; the
//! replies to those behind them [wait there](crate::server::connection::input).

use std::borrow::Cow;

use slotcast_base::id::GroupId;
use slotcast_command::table::row_of;
use slotcast_session::sampling::pace;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::stopwatch::Times;
use slotcast_wire::reply::{Proto, Reply};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::server::connection::Connection;
use crate::server::connection::input::Early;
use crate::server::dispatch::piece::{first_request, with_first_request};
use crate::server::dispatch::step::Task;
use crate::server::recorder::{Ended, Recorder};
use crate::server::split::{PartReplies, Split};
use crate::server::wait::frames::reply_length;
use crate::server::wait::pending::{Awaited, Deferred, Placement, Run, UNCERTAIN};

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

/// What a run has made of one request.
enum Answer<'a> {
    /// Its reply.
    Whole(Cow<'a, [u8]>),
    /// Only some of its parts were executed.
    Partial(PartReplies),
    /// It was not executed.
    None,
}

/// Reads the replies to the next request, which is at the start of `input`.
fn next_answer<'a>(
    (run, placement): (&Run, &Placement),
    outcomes: &'a mut [Outcome],
    (input, proto): (&[u8], Proto),
) -> Answer<'a> {
    if let Placement::Piece(piece) = placement {
        return outcomes[usize::from(*piece)]
            .next_reply()
            .map_or(Answer::None, |reply| Answer::Whole(reply.into()));
    }
    let reply_of = |piece: &u16| outcomes[usize::from(*piece)].next_reply().map(<[u8]>::to_vec);
    let parts: PartReplies = run.pieces_of(placement).iter().map(reply_of).collect();
    if parts.iter().all(Option::is_none) {
        return Answer::None;
    }
    let Some(answers) = parts.iter().map(Option::as_deref).collect::<Option<Vec<_>>>() else {
        return Answer::Partial(parts);
    };
    let mut bytes = Vec::new();
    with_first_request(input, |args| {
        if let Some(Ok(split)) = row_of(args).map(|command| Split::of(command, args)) {
            split.merge(&answers, &mut Reply::new(&mut bytes, proto));
        }
    });
    Answer::Whole(bytes.into())
}

/// The replies to a run's requests, which begin the input, by stretches of executed ones.
fn in_order(run: &mut Run, outcomes: &mut [Outcome], (input, proto): (&[u8], Proto)) -> Vec<Early> {
    let mut postponed = std::mem::take(&mut run.postponed).into_iter().peekable();
    let mut executed = Vec::<Early>::new();
    let mut at = 0;
    for (number, (placement, length, _)) in run.requests.iter().enumerate() {
        let requests = at..at + *length;
        at = requests.end;
        let messages = postponed.next_if(|(script, _)| *script == number).map(|(_, messages)| messages);
        match next_answer((run, placement), outcomes, (&input[requests.clone()], proto)) {
            Answer::None => {}
            Answer::Partial(parts) => executed.push(Early { requests, parts, ..Early::default() }),
            Answer::Whole(reply) => {
                let goes_on = |last: &Early| last.requests.end == requests.start && last.parts.is_empty();
                let mut stretch = executed
                    .pop_if(|last| goes_on(last))
                    .unwrap_or_else(|| Early { requests: requests.clone(), ..Early::default() });
                stretch.requests.end = requests.end;
                stretch.replies.extend_from_slice(&reply);
                stretch.messages.extend(messages);
                executed.push(stretch);
            }
        }
    }
    executed
}

impl Connection {
    /// Waits for all answers, and sends the replies as far as there is no gap.
    pub(super) async fn take_run(&mut self, run: &mut Run) -> Deferred {
        let sent = Instant::now();
        let (mut outcomes, mut aside) = (SmallVec::<[Outcome; 1]>::new(), None);
        for (shard, reply, _) in &mut run.pieces {
            let answer = self.await_outcome(reply, sent, run.consumed).await.and_then(Result::ok);
            aside = aside.or((outcomes.is_empty() && answer == Some(PieceReply::Aside)).then_some(*shard));
            if matches!(answer, Some(PieceReply::Partly(..))) {
                // A read that apply has left has to hear of the scripts that run by now.
                self.confirmed.remove(*shard);
            }
            outcomes.push(Outcome::of(answer, sent));
        }
        let last = run.requests.iter().rev().find_map(|(placement, ..)| run.pieces_of(placement).last());
        for piece in (0..outcomes.len()).chain(last.copied().map(usize::from)) {
            outcomes[piece].index.into_iter().for_each(|index| self.note_write(run.pieces[piece].0, index));
        }
        self.record_run(run, &mut outcomes, sent);
        if let [only] = &mut outcomes[..]
            && only.is_whole()
            && run.requests.iter().all(|(placement, ..)| matches!(placement, Placement::Piece(_)))
        {
            self.send_later(std::mem::take(&mut only.replies));
            return Deferred::Ran(run.consumed);
        }
        let mut executed = in_order(run, &mut outcomes, (&self.input, self.session.proto));
        let first = executed.first().filter(|first| first.requests.start == 0);
        if first.is_some_and(|first| !first.parts.is_empty()) {
            self.input.keep(executed);
            return Deferred::Again;
        }
        let first = first.is_some().then(|| executed.remove(0));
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
        for (placement, length, entry) in &run.requests {
            at += length;
            let pieces = run.pieces_of(placement);
            let Some(first) = pieces.first().copied().map(usize::from) else { continue };
            let is_timed = !are_ordinary || recorder.wants_time(entry);
            let Outcome { times, next, .. } = &outcomes[first];
            let took = is_timed.then(|| run.pieces[first].2.time_of(times, *next, entry)).flatten();
            if are_ordinary {
                for piece in pieces {
                    outcomes[usize::from(*piece)].next += 1;
                }
                recorder.count(entry, took);
                continue;
            }
            let request = &self.input[at - length..];
            if let Answer::Whole(reply) =
                next_answer((run, placement), outcomes, (request, self.session.proto))
            {
                with_first_request(request, |args| {
                    let ended = Ended { entry, args, reply: &reply, took, weight };
                    match placement {
                        Placement::Parts { .. } => self.record_split(&mut recorder, ended),
                        Placement::Piece(_) | Placement::PutOff => recorder.finish(&self.session, ended),
                    }
                });
            }
        }
        outcomes.iter_mut().for_each(|outcome| (outcome.at, outcome.next) = (0, 0));
        if let Some(weight) = weight {
            pace::charge(run.requests.len() - 1, weight);
            self.server.context.samples.traffic.note_replicated(sent.elapsed(), weight);
        }
    }

    /// A request over several slots counts once, and each of its parts is a sample of its own slot.
    fn record_split(&self, recorder: &mut Recorder<'_>, ended: Ended<'_>) {
        recorder.finish(&self.session, Ended { weight: None, ..ended });
        let Some(Ok(split)) = ended.weight.map(|_| Split::of(ended.entry.command, ended.args)) else {
            return;
        };
        let reply = &ended.reply[..ended.reply.len() / split.slots().count().max(1)];
        let mut of_parts = self.recorder();
        of_parts.recorded.is_split = true;
        for part in split.requests() {
            of_parts.finish(&self.session, Ended { args: part.as_args(), reply, ..ended });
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
        let placed = pieces.map(|piece| (piece.map_or(Placement::PutOff, Placement::Piece), 10, set));
        let mut run = Run { requests: placed.into_iter().collect(), ..Run::default() };
        let mut outcomes = answers.map(|answer| Outcome::of(answer, Instant::now()));
        let executed = in_order(&mut run, &mut outcomes, (&[0; 90], Proto::Resp2));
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

    #[test]
    fn a_split_request_has_one_reply_or_keeps_those_of_the_parts_that_were_executed() {
        let request = "DEL a b\r\n";
        let del = slotcast_session::table::find(b"del").unwrap();
        let placed =
            [0, 2, 4, 6].map(|start| (Placement::Parts { start, end: start + 2 }, request.len(), del));
        let mut run =
            Run { requests: placed.into_iter().collect(), parts: [0, 1].repeat(4), ..Run::default() };
        let answers = [applied(":1\r\n:1\r\n:0\r\n", &[2]), applied(":1\r\n:1\r\n", &[1, 2])];
        let mut outcomes = answers.map(|answer| Outcome::of(Some(answer), Instant::now()));
        let executed = in_order(&mut run, &mut outcomes, (request.repeat(4).as_bytes(), Proto::Resp2));
        assert_eq!(
            Vec::from_iter(executed.into_iter().map(|early| (early.requests, early.replies, early.parts))),
            [
                (0..9, b":2\r\n".to_vec(), vec![]),
                (9..18, vec![], vec![Some(b":1\r\n".to_vec()), None]),
                (27..36, b":1\r\n".to_vec(), vec![]),
            ]
        );
    }
}
