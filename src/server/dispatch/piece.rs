//! Handing a [`Piece`] to its shard, and finding its requests again in the connection's input.

use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::mailbox::{Hold, ReturnAddress};
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::script::renewal::ReadsBetween;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use tokio::sync::oneshot;

use crate::server::asker;
use crate::server::script::caller::Postponed;

/// The request at the start of `input`, which was parsed before, and its bytes.
pub fn first_request(input: &[u8]) -> (OwnedArgs, usize) {
    parse_first(input, |args, length| (args.into(), length)).unwrap_or_default()
}

/// The same without a copy.
pub fn with_first_request(input: &[u8], look: impl FnOnce(Args<'_>)) {
    parse_first(input, |args, _| look(args));
}

/// The last of some whole requests.
pub fn last_request(mut input: &[u8]) -> OwnedArgs {
    while let Some(length) = parse_first(input, |_, length| length).filter(|length| *length < input.len()) {
        input = &input[length..];
    }
    first_request(input).0
}

/// Shows the request at the start of `input` and its length, if it is whole.
pub fn parse_first<R>(input: &[u8], look: impl FnOnce(Args<'_>, usize) -> R) -> Option<R> {
    let (mut parser, mut request, mut at) = (RequestParser::default(), Request::default(), 0);
    loop {
        match parser.parse(&input[at..], &Limits::TRUSTED, &mut request).ok()? {
            Parsed::Request(length) => return Some(look(request.args(&input[at..]), at + length)),
            Parsed::Blank(length) => at += length,
            Parsed::Incomplete => return None,
        }
    }
}

/// Hands steps and their units to the shard's proposer, or has them forwarded.
pub fn propose(
    session: &Session,
    shard: &Shard,
    steps: Vec<PieceStep>,
    units: Vec<u8>,
) -> oneshot::Receiver<PieceReply> {
    propose_holding(session, shard, steps, units, None)
}

/// The same for a transaction, with its messages.
pub fn propose_holding(
    session: &Session,
    shard: &Shard,
    steps: Vec<PieceStep>,
    units: Vec<u8>,
    messages: Option<&Postponed>,
) -> oneshot::Receiver<PieceReply> {
    let (mut reply, receiver) = ReturnAddress::here();
    if let Some(messages) = messages {
        reply.held.push_back(Hold { step: Some(0), is_inside: true, caller: messages.caller() });
    }
    let piece = Piece {
        asker: asker(session),
        proto: session.proto,
        database: shard.keyspace.number,
        ..Piece::of(reply, steps)
    };
    hand_over(shard, piece, units, &[]);
    receiver
}

/// The same for a finished piece, and the bytes of its logged messages.
pub fn hand_over(shard: &Shard, piece: Piece, units: Vec<u8>, messages: &[u8]) {
    match shard.proposer() {
        _ if piece.asker.is_forwarded => {
            let units = ReadsBetween::prepend(shard, &piece, units);
            shard.outbound.submit_with_messages(piece, units, messages);
        }
        Some(proposer) => proposer.submit(piece, units),
        // Its group is not attached yet; the connection tries again, and is surely still there.
        None => piece.reply.send(PieceReply::NotLeader),
    }
}
