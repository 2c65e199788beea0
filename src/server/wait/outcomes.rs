//! Finding each member's replies in the answers to the pieces of its [`Run`].

use std::ops::Range;

use bytes::Bytes;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::stopwatch::Times;
use slotcast_wire::reply::{Proto, Reply};
use tokio::time::Instant;

use crate::server::dispatch::piece::with_first_request;
use crate::server::dispatch::queued::on_keys;
use crate::server::dispatch::run::{Executed, Member, Placement, Run};
use crate::server::script::caller::Postponed;
use crate::server::split::{PartReplies, Split};
use crate::server::wait::frames::reply_length;
use crate::server::wait::pending::UNCERTAIN;

/// What became of one piece, to be read step by step.
#[derive(Default)]
pub struct Outcome {
    pub replies: Vec<u8>,
    /// The same once they are handed out.
    shared: Bytes,
    /// How far they are read, and for how many steps.
    at: usize,
    next: usize,
    /// Steps from this one on were not executed, nor were those that are `refused`.
    reached: usize,
    refused: Vec<usize>,
    /// Nobody knows, which is the one reply for all.
    pub is_uncertain: bool,
    /// Its transactions have executed. Otherwise one that was reached has an error in place of its replies.
    has_transactions: bool,
    /// The entry that has it.
    pub index: Option<u64>,
    pub times: Times,
}

impl Outcome {
    /// Of a piece with so many steps. `None`: no answer came in time.
    pub fn of(answer: Option<PieceReply>, steps: usize, sent: Instant) -> Outcome {
        let all = Outcome { reached: steps, ..Outcome::default() };
        match answer {
            Some(PieceReply::Applied { bytes, index, refused, times, transaction }) => {
                let times = times.unwrap_or_else(|| sent.elapsed().into());
                let has_transactions = transaction.is_some();
                Outcome { replies: bytes, index: Some(index), refused, times, has_transactions, ..all }
            }
            Some(PieceReply::Partly(reached, answer)) => Outcome::of(Some(*answer), reached, sent),
            Some(PieceReply::Aside | PieceReply::Nothing | PieceReply::NotLeader) => Outcome::default(),
            None => Outcome { replies: format!("-{UNCERTAIN}\r\n").into(), is_uncertain: true, ..all },
        }
    }

    /// Whether each of so many steps has a reply of its own.
    pub fn is_whole(&self, steps: usize) -> bool {
        self.reached == steps && self.refused.is_empty() && !self.is_uncertain
    }

    /// Goes on to the next step; `None`: that was not executed.
    fn next_step(&mut self) -> Option<&mut Self> {
        let nth = self.next;
        self.next += 1;
        (nth < self.reached && self.refused.binary_search(&nth).is_err()).then_some(self)
    }

    /// Passes one reply; where it is.
    fn pass_reply(&mut self) -> Range<usize> {
        let start = if self.is_uncertain { 0 } else { self.at };
        self.at = start + reply_length(&self.shared[start..]);
        start..self.at
    }

    fn take_reply(&mut self) -> Bytes {
        let reply = self.pass_reply();
        self.shared.slice(reply)
    }
}

/// Takes the members out of a run whose requests begin the input. Returns those that have an outcome, in their order, and the
/// first if it has none.
pub fn in_order(
    run: &mut Run,
    outcomes: &mut [Outcome],
    input: &[u8],
    proto: Proto,
) -> (Vec<Executed>, Option<Member>) {
    for outcome in outcomes.iter_mut() {
        outcome.shared = std::mem::take(&mut outcome.replies).into();
    }
    let mut all = Vec::with_capacity(run.members.len());
    let mut first = None;
    for member in std::mem::take(&mut run.members) {
        let mut executed = Executed::of(member);
        if complete(&mut executed, run, outcomes, input, proto).is_some() {
            all.push(executed);
        } else if executed.member.bytes.start == 0 {
            first = Some(executed.member);
        }
    }
    // With nothing executed behind them, these can be judged in their turn, and the requests before them can form one run again.
    while all.pop_if(|last| matches!(last.member.placement, Placement::Refused(_))).is_some() {}
    (all, first)
}

/// Gives the next member its replies and its time; `None`: it was not executed.
fn complete(
    executed: &mut Executed,
    run: &Run,
    outcomes: &mut [Outcome],
    input: &[u8],
    proto: Proto,
) -> Option<()> {
    let Member { bytes, entry, placement, messages } = &mut executed.member;
    if let Some(piece) = placement.pieces(&run.parts).first().copied().map(usize::from) {
        executed.took =
            run.pieces[piece].sharers.time_of(&outcomes[piece].times, outcomes[piece].next, entry);
    }
    let has_published = || messages.as_ref().is_some_and(Postponed::has_published);
    match placement {
        Placement::Piece(piece) | Placement::Pop(piece, _) => {
            executed.reply = outcomes[usize::from(*piece)].next_step()?.take_reply()
        }
        Placement::Parts { .. } => {
            let reply_of =
                |piece: &u16| Some(outcomes[usize::from(*piece)].next_step()?.take_reply().to_vec());
            let parts: PartReplies = placement.pieces(&run.parts).iter().map(reply_of).collect();
            parts.iter().flatten().next()?;
            let Some(answers) = parts.iter().map(Option::as_deref).collect::<Option<Vec<_>>>() else {
                executed.parts = parts;
                return Some(());
            };
            let mut merged = Vec::new();
            with_first_request(&input[bytes.clone()], |args| {
                if let Ok(split) = Split::of(entry.command, args) {
                    split.merge(&answers, &mut Reply::new(&mut merged, proto));
                }
            });
            executed.reply = merged.into();
        }
        Placement::Transaction(Some(piece), block) => {
            let outcome = outcomes[usize::from(*piece)].next_step()?;
            if !outcome.has_transactions {
                executed.reply = outcome.take_reply();
                return Some(());
            }
            let start = outcome.at;
            let ends = on_keys(&block.queued).map(|_| outcome.pass_reply().end - start).collect();
            // Its requests were timed one by one if it has had its piece to itself.
            let is_alone = run.pieces[usize::from(*piece)].steps == 1;
            let times = if is_alone {
                std::mem::take(&mut outcome.times)
            } else {
                executed.took.unwrap_or_default().into()
            };
            executed.took = Some(times.total);
            executed.reply = outcome.shared.slice(start..outcome.at);
            block.executed = Some((ends, times));
        }
        Placement::Transaction(None, block) if has_published() => block.executed = Some(Default::default()),
        Placement::Message if has_published() => {}
        // Its messages go out if the write before them commits after all, unless they follow a read that is put off.
        Placement::Transaction(None, _) | Placement::Message => {
            executed.reply = outcomes
                .first()
                .filter(|first| first.is_uncertain && first.next <= first.reached)?
                .shared
                .clone();
        }
        Placement::Refused(_) => {}
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_session::state::transaction::Queued;

    use super::*;
    use crate::server::dispatch::run::{Block, Submitted};

    const REQUEST: &str = "DEL a bc\r\n";

    fn applied(bytes: &str, refused: &[usize]) -> PieceReply {
        let transaction = bytes.contains("+in").then(|| Some(Vec::new()));
        PieceReply::Applied {
            bytes: bytes.into(),
            transaction,
            index: 1,
            refused: refused.to_vec(),
            times: None,
        }
    }

    /// Of requests with these placements; `None` is one that is put off.
    fn executed(placements: Vec<Option<Placement>>, answers: Vec<Option<PieceReply>>) -> Vec<Executed> {
        let entry = slotcast_session::table::find(b"del").unwrap();
        let input = REQUEST.repeat(placements.len());
        let member = |(at, placement): (usize, Option<Placement>)| {
            Some(Member { bytes: at..at + REQUEST.len(), entry, placement: placement?, messages: None })
        };
        let piece = |_| Submitted { shard: GroupId(1), answer: None, steps: 9, sharers: Default::default() };
        let mut run = Run {
            members: (0..).step_by(REQUEST.len()).zip(placements).filter_map(member).collect(),
            pieces: answers.iter().map(piece).collect(),
            parts: [0, 1].repeat(4),
            ..Run::default()
        };
        let mut outcomes =
            Vec::from_iter(answers.into_iter().map(|answer| Outcome::of(answer, 9, Instant::now())));
        in_order(&mut run, &mut outcomes, input.as_bytes(), Proto::Resp2).0
    }

    fn replies(executed: &[Executed]) -> Vec<(usize, &str)> {
        executed.iter().map(|one| (one.member.bytes.start, str::from_utf8(&one.reply).unwrap())).collect()
    }

    #[test]
    fn replies_follow_the_requests_and_what_was_not_executed_leaves_gaps() {
        let answers = vec![
            Some(applied(":0\r\n|1\r\n+at\r\n:1\r\n*1\r\n:5\r\n", &[1])),
            Some(PieceReply::Partly(1, Box::new(applied("$2\r\n\r\n\r\n", &[])))),
            Some(PieceReply::NotLeader),
            None,
        ];
        let pieces = [Some(0), Some(1), Some(0), Some(1), Some(2), Some(0), None, Some(3), Some(3)];
        let uncertain = &*format!("-{UNCERTAIN}\r\n");
        assert_eq!(
            replies(&executed(pieces.map(|piece| piece.map(Placement::Piece)).into(), answers)),
            [
                (0, ":0\r\n"),
                (10, "$2\r\n\r\n\r\n"),
                (50, "|1\r\n+at\r\n:1\r\n*1\r\n:5\r\n"),
                (70, uncertain),
                (80, uncertain)
            ]
        );
    }

    #[test]
    fn a_split_request_has_one_reply_or_keeps_those_of_the_parts_that_were_executed() {
        let placed = [0, 2, 4, 6].map(|start| Some(Placement::Parts { start, end: start + 2 }));
        let answers = [applied(":1\r\n:1\r\n:0\r\n", &[2]), applied(":1\r\n:1\r\n", &[1, 2])];
        let executed = executed(placed.into(), answers.map(Some).into());
        assert_eq!(replies(&executed), [(0, ":2\r\n"), (10, ""), (30, ":1\r\n")]);
        assert_eq!(
            Vec::from_iter(executed.into_iter().map(|one| one.parts)),
            [vec![], vec![Some(b":1\r\n".to_vec()), None], vec![]]
        );
    }

    #[test]
    fn a_transaction_has_a_reply_for_each_data_request_or_one_error() {
        let transaction = |piece| {
            let requests = ["GET a", "PING", "INCR a"].map(|text| text.split(' ').collect()).into();
            let block = Block { queued: Queued { requests, ..Queued::default() }, ..Block::default() };
            Some(Placement::Transaction(Some(piece), Box::new(block)))
        };
        let placed =
            vec![transaction(0), transaction(1), transaction(0), Some(Placement::Piece(0)), transaction(1)];
        let answers = [
            applied("+in\r\n:1\r\n:2\r\n", &[1]),
            PieceReply::Partly(1, Box::new(applied("-EXECABORT\r\n", &[]))),
        ];
        assert_eq!(
            replies(&executed(placed, answers.map(Some).into())),
            [(0, "+in\r\n:1\r\n"), (10, "-EXECABORT\r\n"), (30, ":2\r\n")]
        );
    }
}
