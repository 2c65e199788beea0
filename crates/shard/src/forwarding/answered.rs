//! What a sender makes of a leader's answer: the replies for its connection, and the messages and statistics of its scripts.

use slotcast_command::script::caller::Caller;
use slotcast_command::script::tally::Tally;

use crate::asker::PieceReply;
use crate::forwarding::outcome::{NEXT_REQUEST, NEXT_SCRIPT, Outcome, TALLY, Told};
use crate::forwarding::tracked::{Reads, Signature, Tracked};
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::log::request::with_args;

/// An answer that is ready for its connection.
pub struct Answered {
    /// Where it goes.
    pub address: ReturnAddress,
    /// The replies.
    pub reply: PieceReply,
    /// The entry that has its writes; 0: it has none.
    pub written: u64,
    /// What a tracking client has read.
    pub reads: Option<Reads>,
    /// Set if its client does not want to hear of its own writes.
    pub signature: Option<Signature>,
}

impl Answered {
    fn plain(address: ReturnAddress, reply: PieceReply) -> Self {
        Answered { address, reply, written: 0, reads: None, signature: None }
    }

    /// Hands it to its connection.
    pub fn send(self) {
        self.address.send(self.reply);
    }
}

/// What a connection is told of an outcome; `None`: nobody knows.
pub(super) fn answered(
    mut piece: Piece,
    mut tracked: Option<Box<Tracked>>,
    outcome: Outcome<'_>,
) -> Option<Answered> {
    let (basis, outcome) = match outcome {
        Outcome::Tracked(basis, outcome) => (Some(basis), *outcome),
        outcome => (None, outcome),
    };
    let (index, reached, refused, told, times) = match outcome {
        Outcome::Done { index, reached, refused, told } => (index, reached, refused, told, None),
        Outcome::Ran { told, took } => {
            let reached = told.messages.split(|message| *message == NEXT_SCRIPT).count();
            (0, reached, Vec::new(), told, Some(took.into()))
        }
        Outcome::Gone => return Some(Answered::plain(piece.reply, PieceReply::NotLeader)),
        _ => return None,
    };
    let Told { bytes, transaction, messages, .. } = told;
    let mut of_scripts = messages.split(|message| *message == NEXT_SCRIPT);
    for (number, step) in piece.steps.iter().enumerate().take(reached) {
        if let PieceStep::Script(job) = step {
            publish(&*job.caller, of_scripts.next().unwrap_or_default());
        }
        match refused.binary_search(&number) {
            Ok(_) => piece.reply.note_refusal(number),
            Err(_) => piece.reply.note_step(number, matches!(transaction, Some(Some(_)))),
        }
    }
    let has_executed =
        |step| step < reached && refused.binary_search(&step).is_err() && transaction != Some(None);
    let reads = tracked.as_mut().and_then(|tracked| tracked.reads(&piece, basis.as_ref(), has_executed));
    let signature = tracked.and_then(|tracked| tracked.signature);
    // A question has no steps, and its index is its answer.
    let written = if piece.steps.is_empty() { 0 } else { index };
    let applied = PieceReply::Applied { bytes: bytes.to_vec(), transaction, index, refused, times };
    let reply = applied.up_to(reached, piece.steps.len());
    Some(Answered { address: piece.reply, reply, written, reads, signature })
}

/// Carries out a forwarded script's PUBLISH requests, and counts its calls.
pub(crate) fn publish(caller: &dyn Caller, messages: &[&[u8]]) {
    let mut nth = 0;
    for message in messages {
        if *message == NEXT_REQUEST {
            nth += 1;
        } else if let [TALLY, tally @ ..] = message {
            // Nothing but statistics depends on it.
            let _ = Tally::report_sent(tally, caller);
        } else {
            with_args(message, |args| caller.publish(nth, args));
        }
    }
}
