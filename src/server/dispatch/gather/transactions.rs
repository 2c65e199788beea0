//! How transactions join a run: whole, and if each of their requests could by itself.
//!
//! One that watches keys does not join. Its WATCH has ended a run already, and a piece tells only once whether a key had changed.

use slotcast_command::needs::needs;
use slotcast_command::script::run::Memory;
use slotcast_command::spec::Flags;
use slotcast_keyspace::locked::Needs;
use slotcast_session::entry::Entry;
use slotcast_session::state::tracking::Scope;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::script::job::Job;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;

use crate::server::dispatch::gather::draft::Kind;
use crate::server::dispatch::gather::{Gather, MAX_BYTES};
use crate::server::dispatch::queued::{
    Routed, entries, on_keys, opts_in, queued_messages, selected_databases,
};
use crate::server::dispatch::routing::redirects::route_channels;
use crate::server::dispatch::run::{Block, Placement};
use crate::server::dispatch::scripts::{Scripted, holding};
use crate::server::dispatch::step::{Plan, Planned};

/// A transaction as a step.
enum Form {
    /// These units. With them comes what it would be in a query, if its piece may become one.
    Logged(Vec<u8>, Kind, Option<Job>),
    Job(Job),
}

impl Gather<'_, '_> {
    /// Takes a request behind MULTI; `None`: the run ends before that MULTI.
    pub(super) fn queue(&mut self, entry: Option<&'static Entry>, args: Args<'_>) -> Option<()> {
        let (mut block, mut is_aborted) = self.open.take()?;
        if self.at.len() > MAX_BYTES || !self.mixes() || !self.session.transaction.watched().is_empty() {
            return None;
        }
        match entry {
            // A malformed EXEC ends its transaction.
            None if args.name().eq_ignore_ascii_case(b"exec") => return None,
            None => is_aborted = true,
            Some(entry) if self.session.admits(entry, args).is_err() => return None,
            // A transaction that will not execute is put off.
            Some(entry) if entry.name == "discard" || entry.name == "exec" && is_aborted => return Some(()),
            Some(entry) if entry.name == "exec" => return self.place_block(entry, block),
            Some(entry) if self.may_be_queued(entry, args) => block.queued.requests.push(args.into()),
            Some(_) => return None,
        }
        self.open = Some((block, is_aborted));
        Some(())
    }

    fn may_be_queued(&self, entry: &Entry, args: Args<'_>) -> bool {
        let has_slot = || matches!(needs(entry.command, args).map(Needs::closed), Ok(Needs::Slot(_)));
        let is_routed = match entry.session {
            // It could take the run to the other side of several shards' databases.
            Some(_) if entry.name == "select" && self.turn.is_standalone() && self.turn.is_divided() => false,
            Some(_) => route_channels(self.turn, self.session, entry.command, args).is_ok(),
            None => self.is_whole || has_slot(),
        };
        is_routed
            && !entry.at_once
            && !entry.command.flags.has(Flags::NO_MULTI)
            && entry.why_unbatched(self.is_whole).is_none()
    }

    /// Takes the transaction that the dispatcher has planned; `None`: it has to go by itself, and `planned` is unchanged.
    pub(super) fn place_planned(&mut self, exec: &'static Entry, planned: &mut Planned) -> Option<()> {
        let Planned { queued, plan, charge, .. } = planned;
        let (Plan::Propose(shard, _) | Plan::Perform(shard, _)) = plan else { return None };
        let bytes = queued.requests.iter().map(|args| args.encoded().len()).sum::<usize>();
        let is_ordinary = queued.watched.is_empty() && queued.denied.is_empty() && bytes <= MAX_BYTES;
        let mut requests = entries(queued).zip(&queued.requests);
        if !is_ordinary
            || !self.shares_jobs(shard)
            || !requests.all(|(entry, args)| self.may_be_queued(entry, args.as_args()))
        {
            return None;
        }
        drop(requests);
        let piece = self.piece_for(shard);
        let form = match plan {
            Plan::Propose(_, units) => Form::Logged(std::mem::take(units), Kind::Write, None),
            // At a cluster's own port, a job that only reads has turned out to run for long.
            Plan::Perform(_, job)
                if (self.turn.is_standalone() || !job.only_reads())
                    && !self.turn.server.monitors.look_on() =>
            {
                Form::Job(Job {
                    caller: self.jobs.caller(self.turn, self.session).clone(),
                    ..(**job).clone()
                })
            }
            _ => return None,
        };
        self.pieces[piece].weigh(&resolved(queued));
        self.run.charges.extend(charge.take());
        self.add_block(
            exec,
            Box::new(Block { queued: std::mem::take(queued), ..Block::default() }),
            Some((piece, form)),
        );
        Some(())
    }

    /// Routes and admits a transaction at its EXEC.
    fn place_block(&mut self, exec: &'static Entry, block: Box<Block>) -> Option<()> {
        self.session.tracking.caching |=
            self.session.tracking.scope == Scope::OptIn && opts_in(&block.queued);
        let data = resolved(&block.queued);
        let step = if data.is_empty() { None } else { Some(self.step_of(&block.queued, &data)?) };
        self.add_block(exec, block, step);
        Some(())
    }

    fn step_of(&mut self, queued: &Queued, data: &[Resolved<'_>]) -> Option<(usize, Form)> {
        let (shard, slot) = self.router.shard_of_all(self.turn, self.session, queued, data).ok()?;
        let shard = shard.filter(|shard| self.shares_jobs(shard))?;
        let piece = self.piece_for(shard);
        let selections = selected_databases(self.turn, self.session, queued, shard);
        let has_scripts = data.iter().any(|(command, _)| command.runs_scripts());
        let kind = match data.iter().any(|(command, args)| command.may_change(*args)) {
            true => Kind::Write,
            false if has_scripts => Kind::Script,
            false => Kind::Transaction,
        };
        self.admit(piece, slot, kind, data, selections.as_deref())?;
        self.pieces[piece].weigh(data);
        let scripted = Scripted { requests: data, watched: Some(&[]), slot, database: shard.keyspace.number };
        let selected = |mut job: Job| {
            if let Some((databases, selections)) = job.databases.as_mut().zip(selections.as_ref()) {
                databases.requests.clone_from(selections);
            }
            job
        };
        if has_scripts {
            return Some((piece, Form::Job(selected(self.job(piece, scripted)?))));
        }
        let may_be_query = kind != Kind::Write && !self.pieces[piece].has_writes;
        let job = may_be_query
            .then(|| selected(self.jobs.job(self.turn, self.session, scripted, Memory::default())));
        let routed = Routed { shard, queued, scripted, selections, messages: None };
        Some((piece, Form::Logged(routed.into_units(self.turn, self.session).ok()?, kind, job)))
    }

    /// Makes a transaction a member, or puts it off if it has neither a step nor messages to hold.
    fn add_block(&mut self, exec: &'static Entry, block: Box<Block>, step: Option<(usize, Form)>) {
        let piece = step.as_ref().map(|(piece, _)| *piece);
        let queued = queued_messages(&block.queued);
        let mut messages = if queued.is_empty() { None } else { self.hold_messages(piece, queued) };
        match step {
            Some((piece, Form::Job(job))) => {
                messages = messages.or_else(|| self.hold_scripts_messages());
                self.add_job(piece, holding(messages.as_ref(), job), exec);
            }
            Some((piece, Form::Logged(units, kind, job))) => {
                let draft = &mut self.pieces[piece];
                self.bytes += units.len();
                draft.longest = draft.longest.max(units.len());
                draft.units.extend_from_slice(&units);
                draft.as_jobs.extend(job.map(|job| (draft.steps.len(), job)));
                draft.push(PieceStep::Logged, kind, exec, self.session);
            }
            None => {}
        }
        for (entry, args) in entries(&block.queued).zip(&block.queued.requests) {
            self.foresee(entry, args.as_args());
        }
        if piece.is_some() || messages.is_some() {
            self.note(exec, Placement::Transaction(piece.map(|piece| piece as u16), block), messages);
        }
    }
}

fn resolved(queued: &Queued) -> Vec<Resolved<'_>> {
    on_keys(queued).map(|(entry, args)| (entry.command, args.as_args())).collect()
}
