//! Gathering a connection's consecutive requests for one shard into one [`Piece`].
//!
//! The first is a write that has to go through the log. Behind it come the writes for the same shard, and the plain
//! reads between them, which will be executed where their turn comes. The first request that is anything else ends
//! the piece; it is executed when the piece has been answered.

use std::sync::Arc;

use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::parts::PART_BYTES;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::log::proposal::{UNIT_HEAD, put_permit, put_request};
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use tokio::sync::oneshot;

use crate::server::asker;
use crate::server::connection::batch::{Batch, MAX_BATCH, Prepared};
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::scripts::Scripted;
use crate::server::wait::pending::Pending;

/// Requests in a piece.
const MAX_STEPS: usize = 1024;
/// Bytes of its writes, unless one alone is larger.
const MAX_BYTES: usize = 128 << 10;

/// What gathering takes.
pub struct Gather<'a, 'd> {
    /// The turn's dispatcher.
    pub dispatch: &'a mut Dispatch<'d>,
    /// The connection's limits.
    pub limits: &'a Limits,
}

impl Gather<'_, '_> {
    /// Submits the piece that begins with the batch's request number `first`, at the start of `buf`. Where it goes on behind
    /// the batch, that is filled anew.
    pub fn submit(mut self, shard: &Arc<Shard>, buf: &[u8], batch: &mut Batch, first: usize) -> Pending {
        let (mut next, mut end, count) = (first, 0, batch.requests().len() - first);
        let mut steps = Vec::with_capacity(count);
        let mut units = Vec::with_capacity(buf.len().min(MAX_BYTES) + count * UNIT_HEAD);
        let (room, mut has_scripts) = (self.dispatch.room(shard).unwrap_or(0), false);
        while let Some(prepared) = batch.requests().get(next) {
            let rest = &buf[end..];
            let step = match steps.is_empty() {
                true => Some(self.first_step(shard, prepared, rest)),
                // A piece with scripts cannot go in parts.
                false if has_scripts && end + prepared.consumed() > MAX_BYTES => None,
                false => self.step(shard, prepared, rest, (units.len() + prepared.consumed()) as u64 <= room),
            };
            let Some(step) = step else { break };
            if matches!(step, PieceStep::Logged) {
                let permit = prepared.entry.and_then(|entry| self.dispatch.session.permit(entry.command));
                put_permit(permit.as_deref().unwrap_or_default(), &mut units);
                put_request(prepared.encoded(rest), &mut units);
            }
            has_scripts |= matches!(step, PieceStep::Script(_));
            steps.push(step);
            (next, end) = (next + 1, end + prepared.consumed());
            if steps.len() >= MAX_STEPS || units.len() >= MAX_BYTES || !self.dispatch.session.is_undisturbed()
            {
                break;
            }
            if next == MAX_BATCH {
                // What is no request is met again when its turn comes.
                batch.parse(&buf[end..], &mut RequestParser::default(), self.limits, |_, _| None);
                next = 0;
            }
        }
        let replies = steps.len();
        let reply = propose(self.dispatch.session, shard, steps, units);
        Pending::Piece { reply, replies, consumed: end, shard: shard.id }
    }

    /// What the request is that the dispatcher has let begin a piece.
    fn first_step(&mut self, shard: &Shard, prepared: &Prepared, buf: &[u8]) -> PieceStep {
        let is_script = prepared.entry.is_some_and(|entry| entry.command.runs_scripts())
            && self.dispatch.runs_scripts_once();
        let job = is_script.then(|| self.dispatch.job_of(prepared.args(buf), shard.id)).flatten();
        job.map_or(PieceStep::Logged, |job| PieceStep::Script(Box::new(job)))
    }

    /// What a request is in this piece; `None`: it ends it. `has_room`: memory allows the piece's writes with it.
    fn step(&mut self, shard: &Shard, prepared: &Prepared, buf: &[u8], has_room: bool) -> Option<PieceStep> {
        let (entry, args) = (prepared.entry.filter(|entry| entry.session.is_none())?, prepared.args(buf));
        // What is denied is answered by itself, and noted.
        self.dispatch.session.admits(entry, args).ok()?;
        let slot = prepared.slot.or_else(|| match needs(entry.command, args).map(Needs::closed) {
            Ok(Needs::Slot(slot)) => Some(slot),
            _ => None,
        })?;
        let view = self.dispatch.view.as_ref()?;
        if view.topology.slots.owner(slot) != Some(shard.id) || self.dispatch.is_too_new(entry.command, args)
        {
            return None;
        }
        // Reads are executed on the thread that applies, where a script would hold up the shard's writes.
        let takes_long = entry.command.runs_scripts() && !entry.command.is_write();
        if entry.command.flags.has(Flags::BLOCKING) || takes_long || shard.keyspace.reserved.has(slot) {
            return None;
        }
        if entry.command.runs_scripts() && self.dispatch.runs_scripts_once() {
            let scripted = Scripted { requests: &[(entry.command, args)], watched: None, slot: Some(slot) };
            let memory = self.dispatch.memory_for(shard, scripted).ok()?;
            self.dispatch.count_gathered(entry, args);
            return Some(PieceStep::Script(Box::new(self.dispatch.job(scripted, memory))));
        }
        self.dispatch.lend_script(shard, entry.command, args);
        let counted = || self.dispatch.count_gathered(entry, args);
        if !entry.command.may_change(args) {
            counted();
            return Some(PieceStep::Read(OwnedArgs::from(args)));
        }
        // One that has to wait for room, or is refused, begins a piece of its own.
        let fits = !self.dispatch.may_grow(shard, entry.command, args)
            || has_room && self.dispatch.keeps_short(shard, entry.command, args).is_ok();
        fits.then(counted).map(|_| PieceStep::Logged)
    }
}

/// Of so many requests at the start of `input`, which were parsed before: the last one, and the bytes of all.
pub fn first_requests(input: &[u8], mut count: usize) -> (OwnedArgs, usize) {
    let (mut parser, mut request, mut at) = (RequestParser::default(), Request::default(), 0);
    loop {
        match parser.parse(&input[at..], &Limits::TRUSTED, &mut request) {
            Ok(Parsed::Request(length)) if count <= 1 => {
                return (request.args(&input[at..]).into(), at + length);
            }
            Ok(Parsed::Request(length)) => (at, count) = (at + length, count - 1),
            Ok(Parsed::Blank(length)) => at += length,
            Ok(Parsed::Incomplete) | Err(_) => return (OwnedArgs::default(), at),
        }
    }
}

/// Hands steps and their units to the shard's proposer.
pub fn propose(
    session: &Session,
    shard: &Shard,
    steps: Vec<PieceStep>,
    units: Vec<u8>,
) -> oneshot::Receiver<PieceReply> {
    let (reply, receiver) = ReturnAddress::here();
    let piece = Piece { asker: asker(session), proto: session.proto, steps, reply };
    match shard.proposer() {
        Some(proposer) => proposer.submit(piece, units),
        // Its group is not attached yet; the connection tries again, and is surely still there.
        None => piece.reply.send(PieceReply::NotLeader),
    }
    receiver
}

/// A script that its shard doesn't know, but another one of this node does.
///
/// SCRIPT LOAD reaches the shards that a node leads just then, and leaderships move. So before EVALSHA goes into a shard's log (as it
/// does until all nodes know version 5), the text does, if it is known here at all.
impl Dispatch<'_> {
    /// Brings the text that an EVALSHA means to its shard, ahead of the request.
    pub(crate) fn lend_script(&mut self, shard: &Shard, command: &Command, args: Args<'_>) {
        let find = |shard: &Shard| shard.keyspace.scripts.find(args.at(1), false);
        if command.name != "evalsha" || find(shard).is_some() {
            return;
        }
        // A pipeline may mean the same text many times before the log has brought it once.
        let lent = (shard.id, args.at(1).into());
        if self.lent.contains(&lent) {
            return;
        }
        // One that has to go in parts would come too late.
        let known = self.shards.values().find_map(|other| find(other));
        let Some((_, text)) = known.filter(|(_, text)| text.len() < PART_BYTES / 2) else { return };
        let request: OwnedArgs = [&b"SCRIPT"[..], b"LOAD", &text].into_iter().collect();
        let mut units = Vec::new();
        put_request(request.encoded(), &mut units);
        if let Some(proposer) = shard.proposer() {
            proposer.submit_upkeep(units);
            self.lent.push(lent);
        }
    }
}
