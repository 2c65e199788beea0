//! Gathering a connection's consecutive requests into a [`Run`]: one piece for each shard, all submitted at once.
//!
//! The first is one that needs another node or a log. Every request behind it joins, unless its row
//! [says why it cannot](Entry::why_unbatched) or it would have to wait. That one ends the run, and is dispatched when the run has been
//! answered. So the requests of one shard take effect in their order, those of different shards in any.
//!
//! With several shards a run stays in database 0 or in the numbered databases, so a SELECT from one side to the other ends it. A run in
//! the numbered ones follows the rules of a cluster with one shard.
//!
//! | request | how it joins |
//! | --- | --- |
//! | a data command | as a step of its shard's piece: [`steps`] |
//! | all from MULTI to EXEC | as one step: [`transactions`] |
//! | a message | between two steps: [`messages`] |
//! | any other command of the session, or a malformed request | it is put off until its turn |
//!
//! What spans shards as one joins no run, only its like: [`joint`].

mod draft;
mod joint;
mod messages;
mod steps;
mod transactions;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_session::Session;
use slotcast_session::commands::connection::selected;
use slotcast_session::entry::Entry;
use slotcast_shard::Shard;
use slotcast_shard::forwarding::messages::Copied;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::log::proposal::UNIT_HEAD;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;
use slotcast_wire::request::{Limits, RequestParser};
use smallvec::SmallVec;

use crate::server::asker;
use crate::server::connection::batch::{Batch, Prepared};
use crate::server::connection::input::Input;
use crate::server::dispatch::admission::Admission;
use crate::server::dispatch::gather::draft::Draft;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::run::{Block, Member, Placement, Run};
use crate::server::dispatch::scripts::ScriptJobs;
use crate::server::dispatch::step::Planned;
use crate::server::dispatch::turn::Turn;
use crate::server::push::outbox::Outbox;
use crate::server::script::caller::Postponed;

/// Requests in a run, counting each part of one that is split.
const MAX_REQUESTS: usize = 1024;
/// Bytes of its writes and messages, unless one write alone is larger.
const MAX_BYTES: usize = 128 << 10;

/// What the connection and the other phases demand of a run.
pub struct BatchRules<'a> {
    /// The limits for parsing further requests.
    pub limits: &'a Limits,
    /// The connection's input, if the first request is in a gap between those of an earlier run that have executed.
    pub gaps: Option<&'a Input>,
    /// Numbers the connection's messages.
    pub outbox: &'a Outbox,
    /// No request may join the first: every one has to be screened, or the first has come back from a run.
    pub goes_alone: bool,
    /// Every request has to be timed by itself.
    pub times_all: bool,
}

/// A run in the making. It routes and admits the requests behind the first itself.
pub struct Gather<'a, 'd> {
    turn: &'a Turn<'d>,
    /// Its database and its CLIENT CACHING run ahead with the requests, and are set back when all is submitted.
    session: &'a mut Session,
    router: &'a mut Router<'d>,
    admission: &'a mut Admission,
    jobs: &'a mut ScriptJobs,
    rules: BatchRules<'a>,
    run: Run,
    pieces: SmallVec<Draft, 1>,
    /// One shard has all of the databases that it may use.
    is_whole: bool,
    /// The request at hand in the connection's input; of a transaction, all of it so far.
    at: Range<usize>,
    /// Bytes of the units and messages of all.
    bytes: usize,
    /// The transaction whose EXEC is still to come, and whether that will be refused.
    open: Option<(Box<Block>, bool)>,
    /// No request may go to another piece than this. It has a step that may wait, or come to the keys of any shard.
    only_piece: Option<usize>,
    /// The slot of all requests so far, if they have the same.
    slot: Option<u16>,
    /// Whether a message waits for its turn, so that all later ones have to.
    has_postponed: bool,
    /// The slots of those that are for shard channels. No request may overtake them.
    channels: BTreeSet<u16>,
    /// The messages that the log may have to carry, and how many logged steps precede all that is postponed.
    copies: Vec<Copied<OwnedArgs>>,
    prompt_steps: u32,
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
            run: Run { is_mixed: !session.is_undisturbed(), ..Run::default() },
            is_whole: turn.whole(session.database).is_some(),
            turn,
            session,
            router,
            admission,
            jobs,
            rules,
            pieces: SmallVec::new(),
            at: 0..0,
            bytes: 0,
            open: None,
            only_piece: None,
            slot: None,
            has_postponed: false,
            channels: BTreeSet::new(),
            copies: Vec::new(),
            prompt_steps: 0,
        }
    }

    /// Submits the run that begins with the batch's request number `first`, at the start of `buf`. Where it goes on behind
    /// the batch, that is filled anew.
    pub fn submit(mut self, shard: &Arc<Shard>, buf: &[u8], batch: &mut Batch, first: usize) -> Run {
        let count = batch.requests().len() - first;
        self.run.members.reserve(count);
        self.pieces.push(Draft::new(shard));
        self.pieces[0].steps.reserve_exact(count);
        self.pieces[0].units.reserve_exact(buf.len().min(MAX_BYTES) + count * UNIT_HEAD);
        if let Some(prepared @ &Prepared { entry: Some(entry), .. }) = batch.requests().get(first) {
            self.at.end = prepared.consumed();
            self.slot = prepared.slot;
            self.place_first(entry, prepared, buf);
        }
        self.go_on(buf, batch, first + 1)
    }

    /// The same if that request is over several slots. `None`: it has to make runs of its own.
    pub fn submit_split(mut self, buf: &[u8], batch: &mut Batch, first: usize) -> Option<Run> {
        let prepared = self.begin(buf, batch, first)?;
        let lacks_replicas = self.turn.shards.len() < self.turn.stand_ins?.len();
        let entry = prepared.entry.filter(|entry| entry.command.is_write() || lacks_replicas)?;
        self.place_parts(entry, prepared.args(buf))?;
        let is_sent = self.pieces.iter().any(|draft| draft.is_sent(self.turn));
        is_sent.then(|| self.go_on(buf, batch, first + 1))
    }

    /// The same if that request is an EXEC, whose transaction is then taken out of `planned`. `None`: it has to go by itself.
    pub fn submit_transaction(
        mut self,
        planned: &mut Planned,
        buf: &[u8],
        batch: &mut Batch,
        first: usize,
    ) -> Option<Run> {
        let exec = self.begin(buf, batch, first)?.entry?;
        let database = self.session.database;
        self.place_planned(exec, planned)?;
        let run = self.go_on(buf, batch, first + 1);
        self.session.database = database;
        Some(run)
    }

    /// The same if that request is a read or a message which the dispatcher has not seen. `None`: no write joins it.
    pub fn submit_ahead_of_write(mut self, buf: &[u8], batch: &mut Batch, first: usize) -> Option<Run> {
        let database = self.session.database;
        let shard = self.router.holder(self.turn, self.session, database, self.turn.whole(database)?).ok()?;
        if shard.outbound.is_relayed || self.rules.goes_alone || !self.mixes() {
            return None;
        }
        self.pieces.push(Draft::new(shard));
        self.run.may_come_back = true;
        self.place_followers(buf, batch, first);
        // A script may run aside, for long and without the copies of messages.
        let is_prompt = matches!(
            self.pieces[0].steps.iter().find(|step| !matches!(step, PieceStep::Read(_))),
            Some(PieceStep::Logged)
        );
        (is_prompt && self.pieces[0].has_writes && self.run.members[0].bytes.start == 0)
            .then(|| self.submit_all())
    }

    /// The first request, if others may join it.
    fn begin<'b>(&mut self, buf: &[u8], batch: &'b Batch, first: usize) -> Option<&'b Prepared> {
        let prepared = batch.requests().get(first)?;
        self.at.end = prepared.consumed();
        self.has_followers(buf).then_some(prepared)
    }

    fn has_followers(&self, buf: &[u8]) -> bool {
        (self.at.end < buf.len() || self.rules.gaps.is_some()) && !self.rules.goes_alone
    }

    /// Takes the requests from number `next` on that fit, and submits all.
    fn go_on(&mut self, buf: &[u8], batch: &mut Batch, next: usize) -> Run {
        if self.has_followers(buf) && self.may_be_joined() {
            self.place_followers(buf, batch, next);
        }
        self.submit_all()
    }

    fn place_followers(&mut self, buf: &[u8], batch: &mut Batch, next: usize) {
        let database = self.session.database;
        let caching = std::mem::take(&mut self.session.tracking.caching);
        self.place_all(buf, batch, next);
        self.session.database = database;
        self.session.tracking.caching = caching;
    }

    fn submit_all(&mut self) -> Run {
        self.pieces.retain(|draft| !draft.steps.is_empty());
        let mut messages = self.logged_messages();
        self.run.charges.extend(self.admission.take_charge(self.turn));
        for draft in self.pieces.drain(..) {
            self.run.pieces.push(draft.submit(
                self.turn,
                self.session,
                self.jobs,
                &messages,
                self.rules.times_all,
            ));
            messages.clear();
        }
        std::mem::take(&mut self.run)
    }

    /// Whether anything may follow the first step, and on which terms if that is a job which only reads.
    fn may_be_joined(&mut self) -> bool {
        let first = &mut self.pieces[0];
        if !matches!(first.steps.first(), Some(PieceStep::Script(job)) if job.only_reads()) {
            return true;
        }
        first.takes_no_writes = first.shard.outbound.sends_queries(asker(self.session));
        // CLIENT CACHING may yet turn a query into a write.
        self.run.may_come_back |= !first.takes_no_writes || self.session.tracking.on;
        self.shares_jobs(&self.pieces[0].shard)
    }

    /// With several shards, one that has ended its piece early leaves many gaps. Each would cost a round by itself.
    fn place_all(&mut self, buf: &[u8], batch: &mut Batch, next: usize) -> Option<()> {
        self.place_consecutive(&buf[self.at.end..], batch, next)?;
        for (executed, gap) in self.rules.gaps.filter(|_| self.is_divided())?.later_gaps() {
            self.at.end += executed;
            // What has executed may have messages that wait.
            self.has_postponed = true;
            self.session.tracking.caching = false;
            batch.parse(gap, &mut RequestParser::default(), self.rules.limits, |_, _| None);
            self.place_consecutive(gap, batch, 0)?;
        }
        Some(())
    }

    /// Takes the requests in `rest`, the first of which is the batch's number `next`; `None`: the run ends among them.
    fn place_consecutive(&mut self, mut rest: &[u8], batch: &mut Batch, mut next: usize) -> Option<()> {
        let mut count = 1;
        while !rest.is_empty() && count + self.run.parts.len() < MAX_REQUESTS && self.bytes < MAX_BYTES {
            if next == batch.requests().len() && !batch.is_last() {
                // What is no request is met again when its turn comes.
                batch.parse(rest, &mut RequestParser::default(), self.rules.limits, |_, _| None);
                next = 0;
            }
            let prepared = batch.requests().get(next)?;
            if self.open.is_none() {
                self.at.start = self.at.end;
            }
            self.at.end += prepared.consumed();
            // A piece with jobs cannot go in parts.
            if self.run.has_jobs && self.at.end > MAX_BYTES {
                return None;
            }
            self.place(prepared, rest)?;
            rest = &rest[prepared.consumed()..];
            if self.session.tracking.caching && self.open.is_none() {
                self.session.tracking.caching =
                    prepared.entry.is_some_and(|entry| entry.name.starts_with("client|"));
            }
            count += 1;
            next += 1;
        }
        (rest.is_empty() && self.open.is_none()).then_some(())
    }

    /// Takes a further request into the run; `None`: it ends the run.
    #[inline]
    fn place(&mut self, prepared: &Prepared, buf: &[u8]) -> Option<()> {
        let args = prepared.args(buf);
        if self.open.is_some() {
            return self.queue(prepared.entry, args);
        }
        let Some(entry) = prepared.entry else { return Some(()) };
        if let Err(denied) = self.session.admits(entry, args) {
            return self.refuse(entry, denied.error(entry.name));
        }
        if entry.why_unbatched(self.is_whole).is_some() {
            return None;
        }
        match entry.name {
            _ if entry.session.is_none() => self.place_step(entry, prepared, buf)?,
            // A message would wait for the step before it, which the answer of a new leader lacks.
            "multi" | "publish" | "spublish" if self.pieces[0].has_trailing_reads() => return None,
            "multi" => self.open = Some((Box::new(Block { multi: Some(entry), ..Block::default() }), false)),
            "publish" | "spublish" => self.place_message(entry, args)?,
            _ => {
                self.foresee(entry, args);
                return (self.turn.whole(self.session.database).is_some() == self.is_whole).then_some(());
            }
        }
        Some(())
    }

    /// Lets the requests behind a session command that is put off find what it will change.
    fn foresee(&mut self, entry: &Entry, args: Args<'_>) {
        let context = &self.turn.server.context;
        if entry.name == "select" {
            self.session.database =
                selected(self.session.port, context, args).unwrap_or(self.session.database);
        } else if let ("client|caching", Some(run)) = (entry.name, entry.session) {
            // Its error is answered in its turn.
            let _ = run(self.session, context, args, &mut Reply::new(&mut Vec::new(), self.session.proto));
        }
    }

    fn refuse(&mut self, entry: &'static Entry, error: CommandError) -> Option<()> {
        self.note(entry, Placement::Refused(Box::new(error)), None);
        Some(())
    }

    /// Makes the request at hand a member.
    #[inline]
    fn note(&mut self, entry: &'static Entry, placement: Placement, messages: Option<Postponed>) {
        let follows = self.run.members.last().is_none_or(|last| last.bytes.end == self.at.start);
        self.run.is_mixed |= !follows || !matches!(placement, Placement::Piece(0));
        self.run.members.push(Member { bytes: self.at.clone(), entry, placement, messages });
        if !self.postpones() {
            self.prompt_steps = self.pieces[0].logged_steps();
        }
    }

    /// Whether its requests may be for several shards.
    fn is_divided(&self) -> bool {
        !self.is_whole && self.turn.is_divided()
    }

    /// Whether all nodes know batches of more than plain requests and scripts that may write.
    fn mixes(&self) -> bool {
        self.turn.rules() >= version::MIXED_BATCHES
    }

    /// Whether a transaction or a job that only reads may share its piece. A leader's answer has the stamp of only one.
    fn shares_jobs(&self, shard: &Shard) -> bool {
        self.mixes() && !(shard.outbound.is_relayed && self.session.stamped)
    }

    /// The number of the piece for a database of a shard, which is begun if there is none.
    fn piece_for(&mut self, shard: &Arc<Shard>) -> usize {
        let known = self.pieces.iter().position(|draft| draft.shard.id == shard.id);
        match known {
            Some(piece) => self.pieces[piece].select(shard),
            None => self.pieces.push(Draft::new(shard)),
        }
        known.unwrap_or(self.pieces.len() - 1)
    }
}
