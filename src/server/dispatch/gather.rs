//! Gathering a connection's consecutive requests into a [`Run`]: one piece for each shard, all submitted at once.
//!
//! The first is a write that has to go through the log. Behind it come the writes for the shards that take them here, and the
//! plain reads between them, which will be executed where their turn comes. The first request that is anything else ends the run;
//! it is executed when the run has been answered. So the requests of one slot take effect in their order, those of different shards
//! in any.
//!
//! Messages keep the order of their requests, and follow the writes before them. So where there are several shards a PUBLISH is
//! put off until the run is answered, and so are the messages of a script that has a request of another shard before it.

use std::collections::BTreeSet;
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_command::needs::needs;
use slotcast_command::spec::{self, Command, Flags};
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_shard::Shard;
use slotcast_shard::asker::Asker;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::log::proposal::{UNIT_HEAD, put_permit, put_request, put_selection};
use slotcast_shard::log::selection::Selection;
use slotcast_shard::reply_size::{BATCH_REPLY_BYTES, estimate};
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::request::{Limits, RequestParser};
use slotcast_wire::slot::slot_of;
use smallvec::SmallVec;

use crate::server::asker;
use crate::server::connection::batch::{Batch, MAX_BATCH, Prepared};
use crate::server::dispatch::admission::Admission;
use crate::server::dispatch::import::importable_databases;
use crate::server::dispatch::piece::propose_as;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::routing::standalone::lacks_databases_for;
use crate::server::dispatch::scripts::{ScriptJobs, Scripted};
use crate::server::dispatch::step::Position;
use crate::server::dispatch::turn::Turn;
use crate::server::recorder::Sharers;
use crate::server::script::caller::Postponed;
use crate::server::split::Split;
use crate::server::wait::pending::{Placement, Run};

/// Requests in a run, counting each part of one that is split.
const MAX_STEPS: usize = 1024;
/// Bytes of its writes, unless one alone is larger.
const MAX_BYTES: usize = 128 << 10;
/// Reads of a piece that a write may follow without a look at the sizes of their keys.
const UNWEIGHED_READS: usize = 8;
/// A request over several slots that has more words makes runs of its own.
const MAX_SPLIT_WORDS: usize = 256;

/// What the connection and the other phases demand of a run.
pub struct BatchRules<'a> {
    /// The limits for parsing further requests.
    pub limits: &'a Limits,
    /// Every request has to be screened, so none may join the first.
    pub is_screened: bool,
    /// Every request has to be timed by itself.
    pub times_all: bool,
}

/// A run in the making. It routes and admits the requests behind the first itself.
pub struct Gather<'a, 'd> {
    turn: &'a Turn<'d>,
    session: &'a mut Session,
    router: &'a mut Router<'d>,
    admission: &'a mut Admission,
    jobs: &'a mut ScriptJobs,
    rules: BatchRules<'a>,
    run: Run,
    pieces: SmallVec<[Draft; 2]>,
    /// Bytes of the units of all.
    bytes: usize,
    /// The piece of the last script.
    scripts: Option<usize>,
    /// The slots of the reads and shard channels that are in no piece. Nothing that is in one may overtake them.
    put_off: BTreeSet<u16>,
    /// Whether a message is among the requests that are in no piece.
    has_message: bool,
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

impl<'a, 'd> Gather<'a, 'd> {
    /// An empty run.
    pub fn new(
        turn: &'a Turn<'d>,
        session: &'a mut Session,
        router: &'a mut Router<'d>,
        admission: &'a mut Admission,
        jobs: &'a mut ScriptJobs,
        rules: BatchRules<'a>,
    ) -> Self {
        Gather {
            turn,
            session,
            router,
            admission,
            jobs,
            rules,
            run: Run::default(),
            pieces: SmallVec::new(),
            bytes: 0,
            scripts: None,
            put_off: BTreeSet::new(),
            has_message: false,
        }
    }

    /// Submits the run that begins with the batch's request number `first`, at the start of `buf`. Where it goes on behind
    /// the batch, that is filled anew.
    pub fn submit(mut self, shard: &Arc<Shard>, buf: &[u8], batch: &mut Batch, first: usize) -> Run {
        let count = batch.requests().len() - first;
        self.run.requests.reserve(count);
        self.pieces.push(self.draft(shard, count, buf.len()));
        if let Some(prepared @ &Prepared { entry: Some(entry), .. }) = batch.requests().get(first) {
            let step = self.first_step(shard, entry, prepared.args(buf));
            let piece = self.add((0, step), entry, prepared.encoded(buf));
            self.note(Placement::Piece(piece), prepared.consumed(), entry);
        }
        self.go_on(buf, batch, first + 1)
    }

    /// The same if that request is a write over several slots. `None`: it has to make runs of its own.
    pub fn submit_split(mut self, buf: &[u8], batch: &mut Batch, first: usize) -> Option<Run> {
        let [prepared, _, ..] = batch.requests().get(first..)? else { return None };
        let entry =
            prepared.entry.filter(|entry| entry.command.is_write() && self.session.is_undisturbed())?;
        let placement = self.place(entry, prepared, buf)?;
        self.note(placement, prepared.consumed(), entry);
        Some(self.go_on(buf, batch, first + 1))
    }

    /// Takes the requests from number `next` on that fit, and submits all.
    fn go_on(mut self, buf: &[u8], batch: &mut Batch, mut next: usize) -> Run {
        while self.has_room() {
            let rest = &buf[self.run.consumed..];
            if next == MAX_BATCH {
                // What is no request is met again when its turn comes.
                batch.parse(rest, &mut RequestParser::default(), self.rules.limits, |_, _| None);
                next = 0;
            }
            let Some(prepared @ &Prepared { entry: Some(entry), .. }) = batch.requests().get(next) else {
                break;
            };
            // A query travels alone, and a piece with scripts cannot go in parts.
            if self.scripts.is_some()
                && (self.is_query() || self.run.consumed + prepared.consumed() > MAX_BYTES)
            {
                break;
            }
            let Some(placement) = self.place(entry, prepared, rest) else { break };
            self.note(placement, prepared.consumed(), entry);
            next += 1;
        }
        let Gather { turn, session, admission, rules, mut run, pieces, .. } = self;
        run.charge = admission.take_charge(turn);
        for Draft { shard, steps, units, sharers, .. } in pieces {
            let is_quick = sharers.slow == 0 && !rules.times_all;
            let asker = Asker { is_quick, ..asker(session) };
            run.pieces.push((shard.id, propose_as((session, asker), &shard, steps, units, None), sharers));
        }
        run
    }

    fn has_room(&self) -> bool {
        self.run.requests.len() + self.run.parts.len() < MAX_STEPS
            && self.bytes < MAX_BYTES
            && self.session.is_undisturbed()
    }

    fn note(&mut self, placement: Placement, length: usize, entry: &'static Entry) {
        self.run.requests.push((placement, length, entry));
        self.run.consumed += length;
    }

    fn is_query(&self) -> bool {
        let Draft { shard, steps, .. } = &self.pieces[0];
        shard.outbound.is_query(steps, asker(self.session))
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
    fn add(&mut self, (piece, step): (usize, PieceStep), entry: &Entry, encoded: &[u8]) -> u16 {
        let Draft { shard, steps, units, sharers, reads, longest, .. } = &mut self.pieces[piece];
        *sharers = sharers.and(entry);
        if matches!(step, PieceStep::Logged) {
            let before = units.len();
            put_selection(selection(self.turn, shard, entry.command), units);
            put_permit(self.session.permit(entry.command).as_deref().unwrap_or_default(), units);
            put_request(encoded, units);
            self.bytes += units.len() - before;
            *longest = (*longest).max(units.len() - before);
        }
        if entry.command.runs_scripts() {
            self.scripts = Some(piece);
        }
        *reads += usize::from(matches!(step, PieceStep::Read(_)));
        steps.push(step);
        piece as u16
    }

    /// Takes a further request into the run; `None`: it ends the run.
    fn place(&mut self, entry: &Entry, prepared: &Prepared, buf: &[u8]) -> Option<Placement> {
        let args = prepared.args(buf);
        let command = entry.command;
        // What is denied is answered by itself, and noted.
        self.session.admits(entry, args).ok()?;
        if self.rules.is_screened {
            return None;
        }
        if entry.session.is_some() {
            return self.place_message(entry, args);
        }
        // Reads are executed on the thread that applies, where a script would hold up the shard's writes.
        let takes_long = command.runs_scripts() && !command.is_write();
        if command.flags.has(Flags::BLOCKING)
            || takes_long
            || lacks_databases_for(self.turn, command, args)
            || self.turn.is_too_new(self.session, command, args)
            // MONITOR shows a script before its calls, and other requests when they have executed.
            || (command.runs_scripts() || self.scripts.is_some()) && self.turn.server.monitors.look_on()
        {
            return None;
        }
        let slot = match prepared.slot.map_or_else(|| needs(command, args), |slot| Ok(Needs::Slot(slot))) {
            Ok(needs) => match needs.closed() {
                Needs::Slot(slot) => slot,
                Needs::Slots(slots) if self.turn.undivided().is_some() => *slots.first()?,
                Needs::Slots(_) if command.splits => return self.place_parts(entry, args),
                _ => return None,
            },
            Err(_) => return None,
        };
        let owner = self.owner(slot)?;
        let known = self.piece_of(owner);
        // At a cluster's own port a script may come to the keys of any shard that the node leads.
        if self.scripts.is_some_and(|scripts| Some(scripts) != known) && !self.turn.is_standalone() {
            return None;
        }
        let is_read = !command.may_change(args);
        let count = self.pieces.len();
        if known.is_none() {
            let shard = self.led(owner, slot)?;
            if is_read && !shard.outbound.is_relayed {
                // It is worth no entry.
                self.put_off.insert(slot);
                return Some(Placement::PutOff);
            }
            self.pieces.push(self.draft(shard, 0, buf.len() / (count + 1)));
        }
        let piece = known.unwrap_or(count);
        let Some(step) = self.step((piece, slot), entry, args) else {
            self.pieces.truncate(count);
            return None;
        };
        Some(Placement::Piece(self.add((piece, step), entry, prepared.encoded(buf))))
    }

    /// PUBLISH and SPUBLISH. With one shard a pipeline takes effect in its order, so no write may overtake them there.
    fn place_message(&mut self, entry: &Entry, args: Args<'_>) -> Option<Placement> {
        if !self.turn.is_divided() || self.turn.server.monitors.look_on() {
            return None;
        }
        match entry.name {
            "publish" => {}
            "spublish" => _ = self.put_off.insert(slot_of(args.at(1))),
            _ => return None,
        }
        self.has_message = true;
        Some(Placement::PutOff)
    }

    /// A request over several slots: all its parts, or none.
    fn place_parts(&mut self, entry: &Entry, args: Args<'_>) -> Option<Placement> {
        let is_short =
            args.len() <= MAX_SPLIT_WORDS && args.iter().map(<[u8]>::len).sum::<usize>() <= MAX_BYTES;
        if !is_short
            || !self.turn.is_standalone()
            || !self.turn.is_divided()
            || self.session.stamped
            // A push could pass the reply of a read whose other parts have to be repeated.
            || self.session.tracking.on && !entry.command.is_write()
            || self.turn.server.monitors.look_on()
        {
            return None;
        }
        let split = Split::validated(entry.command, args, self.turn.rules()).ok()?;
        let lacks_piece = |slot| self.owner(slot).is_some_and(|owner| self.piece_of(owner).is_none());
        if !entry.command.is_write() && split.slots().any(lacks_piece) {
            // A read is worth no entry.
            self.put_off.extend(split.slots());
            return Some(Placement::PutOff);
        }
        let count = self.pieces.len();
        let parts = split.slots().zip(split.requests());
        let admitted: Option<Vec<_>> = parts.map(|(slot, part)| self.admit_part(entry, slot, part)).collect();
        let Some(admitted) = admitted else {
            self.pieces.truncate(count);
            return None;
        };
        let start = self.run.parts.len() as u16;
        for (piece, step, part) in admitted {
            let piece = self.add((piece, step), entry, part.encoded());
            self.run.parts.push(piece);
        }
        Some(Placement::Parts { start, end: self.run.parts.len() as u16 })
    }

    fn admit_part(
        &mut self,
        entry: &Entry,
        slot: u16,
        part: OwnedArgs,
    ) -> Option<(usize, PieceStep, OwnedArgs)> {
        let owner = self.owner(slot)?;
        let piece = match self.piece_of(owner) {
            Some(piece) => piece,
            None => {
                let shard = self.led(owner, slot)?;
                self.pieces.push(self.draft(shard, 0, 0));
                self.pieces.len() - 1
            }
        };
        let step = self.step((piece, slot), entry, part.as_args())?;
        Some((piece, step, part))
    }

    /// The shard of a slot, unless a request for it is put off.
    fn owner(&self, slot: u16) -> Option<GroupId> {
        self.turn.owner(slot).filter(|_| !self.put_off.contains(&slot))
    }

    fn piece_of(&self, shard: GroupId) -> Option<usize> {
        self.pieces.iter().position(|draft| draft.shard.id == shard)
    }

    /// A shard that takes a slot's requests here and now.
    fn led(&mut self, shard: GroupId, slot: u16) -> Option<&'d Arc<Shard>> {
        if self.turn.is_standalone() {
            return self.router.holder(self.turn, self.session, shard).ok();
        }
        let shards = self.turn.shards;
        let is_led = self.turn.view.as_ref()?.serves(shard) && !self.session.port.replica;
        let shard = shards.get(&shard).filter(|shard| is_led && shard.ownership.serves(slot))?;
        self.router.require_lease(self.turn, self.session, shard).ok()?;
        Some(shard)
    }

    /// What the request is that the dispatcher has let begin a piece.
    fn first_step(&mut self, shard: &Shard, entry: &Entry, args: Args<'_>) -> PieceStep {
        let is_script = entry.command.runs_scripts() && self.turn.runs_scripts_once();
        let job =
            is_script.then(|| self.jobs.job_of(self.turn, self.session, self.admission, args, shard.id));
        match job.flatten() {
            Some(job) => PieceStep::Script(Box::new(job)),
            None if shard.outbound.is_relayed && !entry.command.may_change(args) => {
                PieceStep::Read(args.into())
            }
            None => PieceStep::Logged,
        }
    }

    /// What a request is in its shard's piece; `None`: it ends the run.
    fn step(&mut self, (piece, slot): (usize, u16), entry: &Entry, args: Args<'_>) -> Option<PieceStep> {
        let is_read = !entry.command.may_change(args);
        if !self.pieces[piece].takes(is_read) {
            return None;
        }
        let shard = &self.pieces[piece].shard;
        // One that has to wait, or is refused, begins a run of its own.
        let requests = [(entry.command, args)];
        self.admission.admit(self.turn, self.session, shard, &requests, None, Position::Further).ok()?;
        if entry.command.runs_scripts() {
            if self.turn.runs_scripts_once() {
                return self.script_step((piece, slot), entry, args);
            }
            // It goes into the log itself, and publishes when it is applied.
            if self.has_message {
                return None;
            }
        }
        self.jobs.lend_text(self.turn, shard, entry.command, args);
        Some(if is_read { PieceStep::Read(args.into()) } else { PieceStep::Logged })
    }

    #[inline(never)]
    fn script_step(
        &mut self,
        (piece, slot): (usize, u16),
        entry: &Entry,
        args: Args<'_>,
    ) -> Option<PieceStep> {
        let Draft { shard, steps, .. } = &self.pieces[piece];
        let slots = &self.turn.view.as_ref()?.topology.slots;
        let may_overtake_a_read = self.put_off.iter().any(|slot| slots.owner(*slot) == Some(shard.id));
        let postpones = self.pieces.len() > 1 || self.has_message;
        // A leader's answer to a relayed piece does not tell which of its scripts has published.
        let mixes_messages = postpones
            && shard.outbound.is_relayed
            && steps.iter().any(|step| matches!(step, PieceStep::Script(_)));
        if may_overtake_a_read || mixes_messages || self.may_lack_its_text(entry, args) {
            return None;
        }
        let scripted = Scripted { requests: &[(entry.command, args)], watched: None, slot: Some(slot) };
        let memory = self.admission.script_memory(self.turn, self.session, shard, scripted.requests).ok()?;
        let mut job = self.jobs.job(self.turn, self.session, scripted, memory);
        if postpones {
            let postponed = Postponed::new(self.jobs.caller(self.turn, self.session), Vec::new());
            job.caller = postponed.caller();
            self.run.postponed.push((self.run.requests.len(), postponed));
        }
        Some(PieceStep::Script(Box::new(job)))
    }

    /// Whether an EVALSHA may mean a text that a script in another piece is only about to bring.
    fn may_lack_its_text(&self, entry: &Entry, args: Args<'_>) -> bool {
        let knows = |shard: &Arc<Shard>| shard.keyspace.scripts.find(args.at(1), false).is_some();
        entry.name == "evalsha"
            && self.scripts.is_some()
            && self.pieces.len() > 1
            && !self.turn.shards.values().any(knows)
    }
}

/// The choice of databases that stands in front of a request in the log.
fn selection(turn: &Turn<'_>, shard: &Shard, command: &Command) -> Selection {
    match matches!(command.run, spec::Run::Across(..)) && turn.undivided().is_some() {
        true => Selection { count: turn.server.context.config.startup.databases, ..shard.selection() },
        false if matches!(command.run, spec::Run::Import) => {
            Selection { database: 0, count: importable_databases(turn) }
        }
        false => shard.selection(),
    }
}
