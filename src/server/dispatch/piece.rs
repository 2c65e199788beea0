//! Gathering a connection's consecutive requests into a [`Run`]: one [`Piece`] for each shard, all submitted at once.
//!
//! The first is a write that has to go through the log. Behind it come the writes for the shards that this node leads, and the
//! plain reads between them, which will be executed where their turn comes. The first request that is anything else ends the run;
//! it is executed when the run has been answered. So the requests of one slot take effect in their order, those of different shards
//! in any.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::asker::{Asker, PieceReply};
use slotcast_shard::log::mailbox::ReturnAddress;
use slotcast_shard::log::parts::PART_BYTES;
use slotcast_shard::log::piece::{Piece, PieceStep};
use slotcast_shard::log::proposal::{UNIT_HEAD, put_permit, put_request, put_selection};
use slotcast_shard::reply_size::{BATCH_REPLY_BYTES, estimate};
use slotcast_shard::script::renewal::ReadsBetween;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::server::asker;
use crate::server::connection::batch::{Batch, MAX_BATCH, Prepared};
use crate::server::dispatch::Dispatch;
use crate::server::dispatch::scripts::Scripted;
use crate::server::dispatch::step::Position;
use crate::server::recorder::Sharers;
use crate::server::wait::pending::Run;

/// Requests in a run.
const MAX_STEPS: usize = 1024;
/// Bytes of its writes, unless one alone is larger.
const MAX_BYTES: usize = 128 << 10;
/// Reads of a piece that a write may follow without a look at the sizes of their keys.
const UNWEIGHED_READS: usize = 8;

/// What gathering takes.
pub struct Gather<'a, 'd> {
    /// The turn's dispatcher.
    pub dispatch: &'a mut Dispatch<'d>,
    /// The connection's limits.
    pub limits: &'a Limits,
}

/// A piece in the making.
struct Draft {
    shard: Arc<Shard>,
    steps: Vec<PieceStep>,
    units: Vec<u8>,
    sharers: Sharers,
    /// How many of its steps are reads, and the bytes of its longest write.
    reads: usize,
    longest: usize,
    /// So many steps were looked at for their replies, which add up to about so many bytes.
    weighed: (usize, usize),
}

impl Draft {
    /// Whether a read or a write may come next. Reads with a write behind them cannot be put off, so their replies are all held at once.
    fn takes(&mut self, is_read: bool) -> bool {
        match self.steps.first() {
            // No replica here could execute reads between the writes, and they are not to go into the log.
            Some(first) if self.shard.outbound.is_relayed => matches!(first, PieceStep::Read(_)) == is_read,
            _ => is_read || self.reads <= UNWEIGHED_READS || self.reply_bytes() <= BATCH_REPLY_BYTES,
        }
    }

    #[inline(never)]
    fn reply_bytes(&mut self) -> usize {
        let (from, mut bytes) = self.weighed;
        for step in &self.steps[from..] {
            let PieceStep::Read(args) = step else { continue };
            let (args, Ok(Entry { command, .. })) = (args.as_args(), entry_of(args.as_args())) else {
                continue;
            };
            let Ok(needs) = needs(command, args).map(Needs::closed) else { continue };
            // The piece itself may bring the value.
            bytes =
                bytes.saturating_add(estimate(&self.shard.lock(&needs, 0), command, args).max(self.longest));
        }
        self.weighed = (self.steps.len(), bytes);
        bytes
    }
}

/// A run in the making.
#[derive(Default)]
struct Drafts {
    pieces: SmallVec<[Draft; 2]>,
    /// Bytes of the units of all.
    bytes: usize,
    /// The piece that has scripts. They may come to keys of any shard, and load texts for all: nothing in another piece follows.
    scripts: Option<usize>,
    /// The slots of the reads that are in no piece. Nothing that is in one may overtake them.
    put_off: BTreeSet<u16>,
}

impl<'d> Gather<'_, 'd> {
    /// Submits the run that begins with the batch's request number `first`, at the start of `buf`. Where it goes on behind
    /// the batch, that is filled anew.
    pub fn submit(mut self, shard: &Arc<Shard>, buf: &[u8], batch: &mut Batch, first: usize) -> Run {
        let (mut next, count) = (first, batch.requests().len() - first);
        let mut run = Run { requests: SmallVec::with_capacity(count), ..Run::default() };
        let mut drafts = Drafts::default();
        drafts.pieces.push(self.draft(shard, count, buf.len()));
        while let Some(prepared @ &Prepared { entry: Some(entry), .. }) = batch.requests().get(next) {
            let rest = &buf[run.consumed..];
            let piece = match run.requests.is_empty() {
                true => {
                    let step = self.first_step(shard, prepared, rest);
                    Some(self.add(&mut drafts, (0, step), prepared, rest))
                }
                // A query travels alone.
                false if drafts.scripts.is_some() && self.is_query(&drafts.pieces[0]) => break,
                // A piece with scripts cannot go in parts.
                false if drafts.scripts.is_some() && run.consumed + prepared.consumed() > MAX_BYTES => break,
                false => match self.place(&mut drafts, prepared, rest) {
                    Some(piece) => piece,
                    None => break,
                },
            };
            run.requests.push((piece, prepared.consumed(), entry));
            (next, run.consumed) = (next + 1, run.consumed + prepared.consumed());
            let is_full = run.requests.len() >= MAX_STEPS || drafts.bytes >= MAX_BYTES;
            if is_full || !self.dispatch.session.is_undisturbed() {
                break;
            }
            if next == MAX_BATCH {
                // What is no request is met again when its turn comes.
                batch.parse(&buf[run.consumed..], &mut RequestParser::default(), self.limits, |_, _| None);
                next = 0;
            }
        }
        run.charge = self.dispatch.charge();
        let (session, looks_at_all) = (&*self.dispatch.session, self.dispatch.recorder.looks_at_all);
        let submit = |Draft { shard, steps, units, sharers, .. }| {
            let asker = Asker { is_quick: sharers.slow == 0 && !looks_at_all, ..asker(session) };
            (shard.id, propose_as((session, asker), &shard, steps, units), sharers)
        };
        run.pieces.extend(drafts.pieces.into_iter().map(submit));
        run
    }

    fn is_query(&self, Draft { shard, steps, .. }: &Draft) -> bool {
        shard.outbound.is_query(steps, asker(self.dispatch.session))
    }

    /// With memory for about so many requests and bytes.
    fn draft(&self, shard: &Arc<Shard>, count: usize, bytes: usize) -> Draft {
        Draft {
            shard: shard.clone(),
            steps: Vec::with_capacity(count),
            units: Vec::with_capacity(bytes.min(MAX_BYTES) + count * UNIT_HEAD),
            sharers: Sharers::default(),
            reads: 0,
            longest: 0,
            weighed: (0, 0),
        }
    }

    /// Appends a step to a piece, whose number is returned.
    fn add(
        &self,
        drafts: &mut Drafts,
        (piece, step): (usize, PieceStep),
        prepared: &Prepared,
        buf: &[u8],
    ) -> u16 {
        let Draft { shard, steps, units, sharers, reads, longest, .. } = &mut drafts.pieces[piece];
        *sharers = prepared.entry.map_or(*sharers, |entry| sharers.and(entry));
        if matches!(step, PieceStep::Logged) {
            let (permit, before) =
                (prepared.entry.and_then(|entry| self.dispatch.session.permit(entry.command)), units.len());
            prepared
                .entry
                .iter()
                .for_each(|entry| put_selection(self.dispatch.selection(shard, entry.command), units));
            put_permit(permit.as_deref().unwrap_or_default(), units);
            put_request(prepared.encoded(buf), units);
            drafts.bytes += units.len() - before;
            *longest = (*longest).max(units.len() - before);
        }
        if prepared.entry.is_some_and(|entry| entry.command.runs_scripts()) {
            drafts.scripts = Some(piece);
        }
        *reads += usize::from(matches!(step, PieceStep::Read(_)));
        steps.push(step);
        piece as u16
    }

    /// Takes a further request into the run, and says into which piece; `None`: it ends the run.
    fn place(&mut self, drafts: &mut Drafts, prepared: &Prepared, buf: &[u8]) -> Option<Option<u16>> {
        let (entry, args) = (prepared.entry.filter(|entry| entry.session.is_none())?, prepared.args(buf));
        // What is denied is answered by itself, and noted.
        self.dispatch.session.admits(entry, args).ok()?;
        let slot = prepared.slot.or_else(|| match needs(entry.command, args).map(Needs::closed) {
            Ok(Needs::Slot(slot)) => Some(slot),
            Ok(Needs::Slots(slots)) => self.dispatch.undivided().and(slots.first().copied()),
            _ => None,
        })?;
        let owner = self.dispatch.view.as_ref()?.topology.slots.owner(slot)?;
        // Reads are executed on the thread that applies, where a script would hold up the shard's writes.
        let takes_long = entry.command.runs_scripts() && !entry.command.is_write();
        if entry.command.flags.has(Flags::BLOCKING)
            || takes_long
            || self.dispatch.lacks_databases_for(entry.command, args)
            || self.dispatch.is_too_new(entry.command, args)
            || drafts.put_off.contains(&slot)
            || self.dispatch.is_screened
            // MONITOR shows a script before its calls, and other requests when they have executed.
            || (entry.command.runs_scripts() || drafts.scripts.is_some()) && self.dispatch.server.monitors.look_on()
        {
            return None;
        }
        let known = drafts.pieces.iter().position(|draft| draft.shard.id == owner);
        let piece = known.unwrap_or(drafts.pieces.len());
        if drafts.scripts.is_some_and(|scripts| scripts != piece) {
            return None;
        }
        if known.is_none() {
            let shard = self.led(owner, slot)?;
            if !entry.command.may_change(args) && !shard.outbound.is_relayed {
                // It is worth no entry.
                drafts.put_off.insert(slot);
                return Some(None);
            }
            drafts.pieces.push(self.draft(shard, 0, buf.len() / (piece + 1)));
        }
        if !drafts.pieces[piece].takes(!entry.command.may_change(args)) {
            return None;
        }
        let Some(step) = self.step((&drafts.pieces[piece].shard, slot), (entry, args)) else {
            drafts.pieces.truncate(if known.is_some() { usize::MAX } else { piece });
            return None;
        };
        Some(Some(self.add(drafts, (piece, step), prepared, buf)))
    }

    /// A shard that takes a slot's requests here and now.
    fn led(&mut self, shard: GroupId, slot: u16) -> Option<&'d Arc<Shard>> {
        if self.dispatch.is_standalone() {
            return self.dispatch.find_holder(shard);
        }
        let shards = self.dispatch.shards;
        let is_led = self.dispatch.view.as_ref()?.serves(shard) && !self.dispatch.session.port.replica;
        self.dispatch
            .under_lease(shards.get(&shard).filter(|shard| is_led && shard.ownership.serves(slot))?)
            .ok()
    }

    /// What the request is that the dispatcher has let begin a piece.
    fn first_step(&mut self, shard: &Shard, prepared: &Prepared, buf: &[u8]) -> PieceStep {
        let is_script = prepared.entry.is_some_and(|entry| entry.command.runs_scripts())
            && self.dispatch.runs_scripts_once();
        let job = is_script.then(|| self.dispatch.job_of(prepared.args(buf), shard.id)).flatten();
        let args = prepared.args(buf);
        match job {
            Some(job) => PieceStep::Script(Box::new(job)),
            None if shard.outbound.is_relayed
                && prepared.entry.is_some_and(|entry| !entry.command.may_change(args)) =>
            {
                PieceStep::Read(args.into())
            }
            None => PieceStep::Logged,
        }
    }

    /// What a request is in its shard's piece; `None`: it ends the run.
    fn step(&mut self, (shard, slot): (&Shard, u16), (entry, args): (&Entry, Args<'_>)) -> Option<PieceStep> {
        // One that has to wait, or is refused, begins a run of its own.
        self.dispatch.admit(shard, &[(entry.command, args)], Position::Further).ok()?;
        if entry.command.runs_scripts() && self.dispatch.runs_scripts_once() {
            let scripted = Scripted { requests: &[(entry.command, args)], watched: None, slot: Some(slot) };
            let memory = self.dispatch.memory_for(shard, scripted).ok()?;
            return Some(PieceStep::Script(Box::new(self.dispatch.job(scripted, memory))));
        }
        self.dispatch.lend_script(shard, entry.command, args);
        Some(if entry.command.may_change(args) { PieceStep::Logged } else { PieceStep::Read(args.into()) })
    }
}

/// The request at the start of `input`, which was parsed before, and its bytes.
pub fn first_request(input: &[u8]) -> (OwnedArgs, usize) {
    parse_first(input, |args, length| (args.into(), length)).unwrap_or_default()
}

/// The same without a copy.
pub fn with_first_request(input: &[u8], look: impl FnOnce(Args<'_>)) {
    parse_first(input, |args, _| look(args));
}

fn parse_first<R>(input: &[u8], look: impl FnOnce(Args<'_>, usize) -> R) -> Option<R> {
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
    propose_as((session, asker(session)), shard, steps, units)
}

/// The same on behalf of another asker than the session's own.
pub fn propose_as(
    (session, asker): (&Session, Asker),
    shard: &Shard,
    steps: Vec<PieceStep>,
    units: Vec<u8>,
) -> oneshot::Receiver<PieceReply> {
    let (reply, receiver) = ReturnAddress::here();
    let piece =
        Piece { asker, proto: session.proto, database: shard.keyspace.number, ..Piece::of(reply, steps) };
    match shard.proposer() {
        _ if piece.asker.is_forwarded => {
            let units = ReadsBetween::prepend(shard, &piece, units);
            shard.outbound.submit(piece, units);
        }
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
