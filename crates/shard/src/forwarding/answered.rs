//! What a sender makes of a leader's answer: the replies for its connection, and the messages and statistics of its scripts.

use slotcast_command::script::caller::Caller;
use slotcast_command::script::tally::Tally;

use crate::asker::PieceReply;
use crate::forwarding::outcome::{NEXT_REQUEST, NEXT_SCRIPT, Outcome, TALLY, Told};
use crate::log::mailbox::ReturnAddress;
use crate::log::piece::{Piece, PieceStep};
use crate::log::request::with_args;

/// What a connection is told of an outcome; `None`: nobody knows.
pub(super) fn answered(mut piece: Piece, outcome: Outcome<'_>) -> Option<(ReturnAddress, PieceReply)> {
    let (index, reached, refused, told, times) = match outcome {
        Outcome::Done { index, reached, refused, told } => (index, reached, refused, told, None),
        Outcome::Ran { told, took } => {
            let reached = told.messages.split(|message| *message == NEXT_SCRIPT).count();
            (0, reached, Vec::new(), told, Some(took.into()))
        }
        Outcome::Gone => return Some((piece.reply, PieceReply::NotLeader)),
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
    let applied = PieceReply::Applied { bytes: bytes.to_vec(), transaction, index, refused, times };
    Some((piece.reply, applied.up_to(reached, piece.steps.len())))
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
