//! How data commands join a run: writes, reads, scripts, blocking requests, and those over several slots.

use slotcast_base::version;
use slotcast_command::blocking::awaited::{Awaited, longest_wait};
use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Flags, Run};
use slotcast_keyspace::locked::Needs;
use slotcast_session::Session;
use slotcast_session::entry::Entry;
use slotcast_shard::Shard;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::log::proposal::{put_permit, put_request, put_selection};
use slotcast_shard::log::selection::Selection;
use slotcast_shard::script::job::Job;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;

use crate::server::connection::batch::Prepared;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::gather::draft::Kind;
use crate::server::dispatch::gather::{Gather, MAX_BYTES};
use crate::server::dispatch::import::importable_databases;
use crate::server::dispatch::routing::standalone::fan_out;
use crate::server::dispatch::run::Placement;
use crate::server::dispatch::scripts::{Scripted, holding};
use crate::server::dispatch::spanning::spanned_slot;
use crate::server::dispatch::step::{Position, Refusal};
use crate::server::dispatch::turn::Turn;
use crate::server::split::Split;

/// A request over several slots that has more words makes runs of its own.
const MAX_SPLIT_WORDS: usize = 256;

impl Gather<'_, '_> {
    /// Takes the request that the dispatcher has routed and admitted.
    pub(super) fn place_first(&mut self, entry: &'static Entry, prepared: &Prepared, buf: &[u8]) {
        let args = prepared.args(buf);
        let command = entry.command;
        let shard = &self.pieces[0].shard;
        let blocks = may_block(command, args) == Some(true);
        let is_job = blocks || command.runs_scripts() && self.turn.runs_scripts_once();
        if is_job && let Some(job) = self.jobs.job_of(self.turn, self.session, self.admission, args, shard.id)
        {
            self.run.may_come_back = blocks;
            self.add_job(0, job, entry);
        } else {
            let kind = if shard.outbound.is_relayed { self.kind_of(0, (command, args)) } else { Kind::Write };
            self.add(0, kind, entry, args, prepared.encoded(buf));
        }
        self.note(entry, self.placement(0, blocks), None);
    }

    /// Routes and admits a further one; `None`: it ends the run.
    #[inline]
    pub(super) fn place_step(
        &mut self,
        entry: &'static Entry,
        prepared: &Prepared,
        buf: &[u8],
    ) -> Option<()> {
        let args = prepared.args(buf);
        let command = entry.command;
        if prepared.slot.is_none()
            && self.turn.is_standalone()
            && let Some(afar) = fan_out(self.turn, self.session.database, command, args)
        {
            return if matches!(afar, Afar::Split(_)) { self.place_parts(entry, args) } else { None };
        }
        if prepared.slot.is_none()
            && spanned_slot(self.turn, self.session, self.session.database, command, args).is_some()
        {
            return None;
        }
        if command.flags.has(Flags::BLOCKING) && longest_wait(args).is_err() {
            // It fails whatever its keys hold, so it can be put off.
            return Some(());
        }
        let (piece, slot) = match self.route(command, args, prepared.slot) {
            Ok(routed) => routed?,
            Err(Refusal::Lasting(error)) => return self.refuse(entry, error),
            Err(Refusal::Passing(_)) => return None,
        };
        let blocks = may_block(command, args)?;
        // An element that a client's last request takes is put back if that client has closed, which a run does not ask.
        if blocks && (prepared.consumed() == buf.len() || !self.takes_blocking(piece, command)) {
            return None;
        }
        let kind = self.kind_of(piece, (command, args));
        let requests = &[(command, args)];
        self.admit(piece, slot, kind, requests, None)?;
        let mut messages = None;
        if blocks || command.runs_scripts() {
            let job =
                self.job(piece, Scripted { requests, watched: None, slot, database: self.session.database })?;
            messages = self.hold_scripts_messages();
            self.add_job(piece, holding(messages.as_ref(), job), entry);
        } else {
            self.add(piece, kind, entry, args, prepared.encoded(buf));
        }
        self.note(entry, self.placement(piece as u16, blocks), messages);
        Some(())
    }

    #[inline]
    fn placement(&self, piece: u16, blocks: bool) -> Placement {
        if blocks { Placement::Pop(piece, self.session.database) } else { Placement::Piece(piece) }
    }

    /// A request's piece, and its slot if it has one; `None`: it belongs to no one shard.
    #[inline]
    fn route(
        &mut self,
        command: &Command,
        args: Args<'_>,
        slot: Option<u16>,
    ) -> Result<Option<(usize, Option<u16>)>, Refusal> {
        // Most requests follow a write to their shard, and need not be routed again.
        if let Some(owner) = slot.and_then(|slot| self.turn.owner(self.session.database, slot))
            && let Some(piece) =
                self.pieces.iter().position(|draft| draft.shard.id == owner && draft.has_writes)
            && self.pieces[piece].shard.keyspace.number == self.session.database
            && !command.alone
            && !self.turn.is_too_new(self.session, command, args)
        {
            return Ok(Some((piece, slot)));
        }
        Ok(match self.router.target(self.turn, self.session, command, args, slot)? {
            (Some(shard), Needs::Slot(slot)) => Some((self.piece_for(shard), Some(slot))),
            (Some(shard), _) => Some((self.piece_for(shard), None)),
            // A script without keys can run on any shard's leader, until it comes to a key.
            (None, Needs::Nothing) if command.runs_scripts() => Some((0, None)),
            _ => None,
        })
    }

    #[inline]
    fn kind_of(&self, piece: usize, (command, args): Resolved<'_>) -> Kind {
        if command.may_change(args) {
            Kind::Write
        } else if command.runs_scripts() {
            Kind::Script
        } else if self.pieces[piece].has_writes || self.may_be_job(piece, (command, args)) {
            Kind::Read
        } else {
            Kind::BareRead
        }
    }

    fn may_be_job(&self, piece: usize, (command, args): Resolved<'_>) -> bool {
        !self.session.no_touch
            && self.shares_jobs(&self.pieces[piece].shard)
            && matches!(needs(command, args), Ok(Needs::Slot(_) | Needs::Slots(_)))
    }

    /// Whether a request that may have to wait can be tried in a piece. One that only reads is worth no entry.
    fn takes_blocking(&self, piece: usize, command: &Command) -> bool {
        self.mixes() && !self.session.stamped && (command.is_write() || self.pieces[piece].has_writes)
    }

    /// Admits requests as the next step of a piece. One that has to wait, or is refused, begins a run of its own.
    #[inline]
    pub(super) fn admit(
        &mut self,
        piece: usize,
        slot: Option<u16>,
        kind: Kind,
        requests: &[Resolved<'_>],
        databases: Option<&[u32]>,
    ) -> Option<()> {
        self.note_slot(slot);
        let draft = &mut self.pieces[piece];
        let would_overtake = self.only_piece.is_some_and(|only| only != piece)
            || slot.is_some_and(|slot| self.channels.contains(&slot));
        // MONITOR shows a script before its calls, and other requests when they have executed.
        if would_overtake || self.run.has_jobs && self.turn.server.monitors.look_on() {
            return None;
        }
        let may_trail = || kind == Kind::Read && sends_trailing_reads(self.turn, self.session);
        if !(draft.takes(kind) || may_trail() && draft.takes_trailing(requests[0])) {
            return None;
        }
        self.admission
            .admit(self.turn, self.session, &draft.shard, requests, databases, Position::Further)
            .ok()
    }

    /// Appends a plain read or write to a piece.
    #[inline]
    fn add(&mut self, piece: usize, kind: Kind, entry: &Entry, args: Args<'_>, encoded: &[u8]) {
        let draft = &mut self.pieces[piece];
        if kind != Kind::Write {
            return draft.push(PieceStep::Read(args.into()), kind, entry, self.session);
        }
        let before = draft.units.len();
        put_selection(selection(self.turn, &draft.shard, entry.command), &mut draft.units);
        put_permit(self.session.permit(entry.command).as_deref().unwrap_or_default(), &mut draft.units);
        put_request(encoded, &mut draft.units);
        self.bytes += draft.units.len() - before;
        draft.longest = draft.longest.max(draft.units.len() - before);
        draft.push(PieceStep::Logged, kind, entry, self.session);
    }

    /// Admitted requests as a job for their piece; `None`: they end the run.
    #[inline(never)]
    pub(super) fn job(&mut self, piece: usize, scripted: Scripted<'_>) -> Option<Job> {
        let shard = &self.pieces[piece].shard;
        let writes = scripted.requests.iter().any(|(command, _)| command.is_write());
        // An earlier version's answer to a relayed piece does not tell which of its scripts has published.
        let may_mix_messages =
            !self.mixes() && shard.outbound.is_relayed && self.run.has_jobs && self.postpones();
        if !self.turn.runs_scripts_once()
            || self.turn.server.monitors.look_on()
            || !writes && !self.shares_jobs(shard)
            || may_mix_messages
            || scripted.requests.iter().any(|request| self.may_lack_its_text(*request))
        {
            return None;
        }
        let memory = self.admission.script_memory(self.turn, self.session, shard, scripted.requests).ok()?;
        Some(self.jobs.job(self.turn, self.session, scripted, memory))
    }

    /// Whether an EVALSHA may mean a text that a script in another piece is only about to bring.
    fn may_lack_its_text(&self, (command, args): Resolved<'_>) -> bool {
        command.name.starts_with("evalsha")
            && self.run.has_jobs
            && self.pieces.len() > 1
            && self.turn.shards.values().all(|shard| shard.keyspace.scripts.find(args.at(1), false).is_none())
    }

    /// Appends a job to a piece.
    pub(super) fn add_job(&mut self, piece: usize, job: Job, entry: &Entry) {
        let blocks = entry.command.flags.has(Flags::BLOCKING);
        // At a cluster's own port a script may come to the keys of any shard that the node leads.
        if blocks || !self.turn.is_standalone() {
            self.only_piece = Some(piece);
        }
        self.run.has_pops |= blocks;
        self.run.has_scripts |= !blocks;
        self.run.has_jobs = true;
        let kind = if job.only_reads() { Kind::Script } else { Kind::Write };
        self.pieces[piece].push(PieceStep::Script(Box::new(job)), kind, entry, self.session);
    }

    /// A request over several slots: all its parts, or none.
    pub(super) fn place_parts(&mut self, entry: &'static Entry, args: Args<'_>) -> Option<()> {
        let command = entry.command;
        let is_short =
            args.len() <= MAX_SPLIT_WORDS && args.iter().map(<[u8]>::len).sum::<usize>() <= MAX_BYTES;
        if !is_short || self.session.stamped || self.turn.server.monitors.look_on() {
            return None;
        }
        let split = Split::validated(command, args, self.turn.rules()).ok()?;
        let mut admitted = Vec::new();
        for (slot, part) in split.slots().zip(split.requests()) {
            let (piece, slot) = self.route(command, part.as_args(), Some(slot)).ok()??;
            let kind = self.kind_of(piece, (command, part.as_args()));
            self.admit(piece, slot, kind, &[(command, part.as_args())], None)?;
            admitted.push((piece, kind, part));
        }
        let start = self.run.parts.len() as u16;
        for (piece, kind, part) in admitted {
            self.add(piece, kind, entry, part.as_args(), part.encoded());
            self.run.parts.push(piece as u16);
        }
        self.note(entry, Placement::Parts { start, end: self.run.parts.len() as u16 }, None);
        Some(())
    }
}

/// Not for a client that tracks its keys or wants stamps. Its read would count as of the entry before, and its own write outdate it.
fn sends_trailing_reads(turn: &Turn<'_>, session: &Session) -> bool {
    turn.rules() >= version::TRAILING_READS && !session.tracking.on && !session.stamped
}

/// Whether a request waits if it finds nothing; `None`: its arguments do not tell.
#[inline]
fn may_block(command: &Command, args: Args<'_>) -> Option<bool> {
    if !command.flags.has(Flags::BLOCKING) {
        return Some(false);
    }
    Some(Awaited::by(command, args).ok()?.is_some())
}

/// The choice of databases that stands in front of a request in the log.
fn selection(turn: &Turn<'_>, shard: &Shard, command: &Command) -> Selection {
    match matches!(command.run, Run::Across(..)) && turn.whole(shard.keyspace.number).is_some() {
        true => Selection { count: turn.databases(), ..shard.selection() },
        false if matches!(command.run, Run::Import) => {
            Selection { database: 0, count: importable_databases(turn) }
        }
        false => shard.selection(),
    }
}
