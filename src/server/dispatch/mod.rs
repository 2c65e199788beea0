//! The dispatcher takes a parsed request through its phases, and returns a [`Step`]: the request is answered, or its connection has to
//! wait. It does not know sockets.
//!
//! | phase | type | decides |
//! | --- | --- | --- |
//! | early fills | [`EarlyFills`] | whether the request has to wait for acknowledged fills, and whether a SET is one |
//! | screening | [`Screen`] | whether this client may send the request now |
//! | routing | [`Router`] | which shard takes the request, and under which lease |
//! | admission | [`Admission`] | whether its locks are free, and there is memory and disk space for it |
//! | scripts | [`ScriptJobs`] | what a script needs in order to run later |
//! | execution | [`Executor`] | the reply to a read, or to a single node's write |
//! | recording | [`Recorder`] | what the statistics, SLOWLOG and MONITOR learn |
//! | batching | [`Gather`] | which requests go into the logs together with a cluster's write |
//!
//! Each phase owns its state, and takes what else it needs as arguments: the read-only [`Turn`], and the session or the whole
//! [`Requester`]. No phase knows [`Dispatch`]. This file has the order of the phases, from [`Dispatch::request`] downward, and
//! [`transaction`] has it for MULTI and EXEC.

pub mod admission;
pub mod afar;
pub mod execution;
mod fills;
pub mod gather;
mod import;
pub mod logs;
mod other_nodes;
pub mod piece;
pub mod queued;
pub mod remote;
pub mod requester;
pub mod routing;
pub mod run;
mod screen;
pub mod scripts;
mod selections;
pub mod spanning;
pub mod step;
mod subscribing;
mod transaction;
pub mod turn;

use std::sync::Arc;
use std::time::Instant;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::import::IMPORTING;
use slotcast_command::spec::{Command, Flags, Run};
use slotcast_config::setting::FillAck;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::QueueHead;
use slotcast_session::commands::debug;
use slotcast_session::entry::Entry;
use slotcast_session::sampling::pace;
use slotcast_session::table::{entry_of, find};
use slotcast_session::verdict::Verdict;
use slotcast_shard::Shard;
use slotcast_shard::script::job::Job;
use slotcast_shard::unit::Resolved;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;
use slotcast_wire::request::Limits;
use slotcast_wire::slot::slot_of;

use crate::server::admin::backup::Backup;
use crate::server::connection::batch::Prepared;
use crate::server::connection::input::Input;
use crate::server::dispatch::admission::Admission;
use crate::server::dispatch::admission::journal::note_dependency;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::execution::Executor;
use crate::server::dispatch::execution::blocking::{begins_run, has_pop, queue_up};
use crate::server::dispatch::execution::walk::walk_shards;
use crate::server::dispatch::execution::watch::watch_keys;
use crate::server::dispatch::fills::EarlyFills;
use crate::server::dispatch::gather::{BatchRules, Gather};
use crate::server::dispatch::import::route_import;
use crate::server::dispatch::logs::want_logs;
use crate::server::dispatch::other_nodes::involve_others;
use crate::server::dispatch::piece::{last_request, with_first_request};
use crate::server::dispatch::queued::check_rights_again;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::routing::redirects::route_channels;
use crate::server::dispatch::routing::standalone::fan_out;
use crate::server::dispatch::run::{Executed, Member, Placement};
use crate::server::dispatch::screen::Screen;
use crate::server::dispatch::scripts::busy::{about_scripts, wait_for_renewal};
use crate::server::dispatch::scripts::in_place::{InPlace, Unfinished};
use crate::server::dispatch::scripts::replica_cache::on_replica_scripts;
use crate::server::dispatch::scripts::{ScriptJobs, Scripted};
use crate::server::dispatch::spanning::{plan_spanning, spanned_slot};
use crate::server::dispatch::step::{Obstacle, Position, Refusal, Step, Task};
use crate::server::dispatch::subscribing::{Listening, answer_message, publish};
use crate::server::dispatch::turn::{Shards, Turn};
use crate::server::recorder::{Ended, Recorded, Recorder};
use crate::server::wait::confirmed::Confirmed;
use crate::server::wait::counting::Counting;
use crate::server::wait::pending::Deadlines;
use crate::server::wait::written::Written;
use crate::server::{SINGLE, Server, awaited_stage};

/// The phases of one turn of a connection.
pub struct Dispatch<'a> {
    pub turn: Turn<'a>,
    pub client: Requester<'a>,
    /// The turn's requests have arrived while a write of their connection was under way.
    pub follows_write: bool,
    fills: EarlyFills<'a>,
    screen: Screen,
    router: Router<'a>,
    recorder: Recorder<'a>,
    admission: Admission,
    scripts: ScriptJobs,
    executor: Executor,
    /// The turn's first request has come back from a run.
    goes_alone: bool,
    /// The request at hand may block, and another pop stands close behind it.
    has_pop_behind: bool,
}

impl<'a> Dispatch<'a> {
    /// Begins a turn: reads the topology, the clock and the settings once for all its requests.
    pub fn new(
        server: &'a Arc<Server>,
        client: Requester<'a>,
        shards: &'a Shards,
        stand_ins: Option<&'a Shards>,
        confirmed: Confirmed,
    ) -> Self {
        let view = server.context.view();
        let single = if view.is_none() { shards.get(&SINGLE) } else { None };
        let selected = single.map(|first| first.database(client.session.database));
        let executor = Executor::new(shards);
        let now = server.context.clock.now();
        pace::follow_load(now);
        let live = server.context.config.live();
        let screen = Screen::new(server, client.session, now);
        if let Some(database) = selected {
            // No client may see the time go back, whichever thread serves it.
            database.stamp.advance(database.stamp.clock.at(now));
        }
        let journal_stage = awaited_stage(&live);
        let fills_early = live.fill_ack == FillAck::Leader;
        Self {
            recorder: Recorder::new(server, &live, Recorded::default()),
            admission: Admission::new(server, &live),
            turn: Turn { server, view, shards, stand_ins, now, confirmed, journal_stage, fills_early },
            client,
            fills: EarlyFills::new(&live),
            screen,
            router: Router::new(selected),
            scripts: ScriptJobs::default(),
            executor,
            follows_write: false,
            goes_alone: false,
            has_pop_behind: false,
        }
    }

    /// Dispatches one parsed request. `buf` begins where the previous request ended.
    #[inline]
    pub fn request(&mut self, prepared: &Prepared, buf: &[u8]) -> Step {
        let args = prepared.args(buf);
        let Some(entry) = prepared.entry else { return self.malformed(args) };
        if let Some(unsettled) =
            self.fills.unseen(&self.turn, self.client.session, entry, args, prepared.slot)
        {
            return Step::Retry(Obstacle::Fills(unsettled));
        }
        let mark = self.client.out.len();
        let weight = pace::pick();
        let begun = (weight.is_some() || self.recorder.wants_time(entry)).then(Instant::now);
        self.client.session.last_command = entry.name;
        if entry.command.flags.has(Flags::BLOCKING) {
            self.has_pop_behind =
                self.turn.view.is_some() && !self.goes_alone && has_pop(&buf[prepared.consumed()..]);
        }

        // Most requests are data commands that screening could not refuse, and they skip it.
        let is_plain = entry.session.is_none() && self.client.session.is_plain() && !self.screen.checks_all();
        let step =
            if is_plain { self.on_keys(entry, args, prepared.slot) } else { self.screened(entry, args) };

        let Self { turn, client, fills, admission, recorder, .. } = self;
        fills.end_batch();
        if turn.server.journal.is_on() && matches!(step, Step::Done) {
            note_dependency(turn, client.session, entry, args);
        }
        let step = match step {
            Step::Propose(shard)
                if turn.fills_early && fills.fill(turn, client, &shard, prepared, buf).is_some() =>
            {
                Step::Done
            }
            step => step,
        };
        admission.locks_mut().release_queue_head();

        if is_plain && matches!(step, Step::Done) && begun.is_none() && client.out.get(mark) != Some(&b'-') {
            recorder.count(entry, None);
            return Step::Done;
        }
        recorder.note_time(begun);
        self.record(entry, args, &step, mark, weight);
        step
    }

    /// Screens a request, and passes it on to the open transaction, to the session or to its keys.
    fn screened(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        let Self { turn, client, screen, router, .. } = self;
        if let Some(step) = screen.check(turn, client, router, entry, args) {
            return step;
        }
        if entry.session.is_some()
            && turn.is_standalone()
            && let Some(step) = want_logs(turn, client.session.database, entry, args)
        {
            return step;
        }
        if client.session.transaction.is_open() && !entry.at_once {
            self.queue(entry, args)
        } else if entry.session.is_some() {
            if self.describes_relayed_key(entry, args) {
                return Step::Wait(Task::Afar(Afar::Describe));
            }
            self.on_session(entry, args)
        } else {
            self.on_keys(entry, args, None)
        }
    }

    /// Routes, admits and executes a data command. `slot` is that of its only key, if the parser has found one.
    #[inline]
    fn on_keys(&mut self, entry: &Entry, args: Args<'_>, slot: Option<u16>) -> Step {
        let command = entry.command;
        let request = (command, args);
        if slot.is_none()
            && let Some(step) = self.route_specially(entry, args)
        {
            return step;
        }
        let Self { turn, client, fills, router, admission, .. } = self;
        if command.flags.has(Flags::ALLOW_BUSY) && turn.server.scripts.are_any() {
            return about_scripts(turn, client, command, args);
        }
        let (shard, needs) = match router.target(turn, client.session, command, args, slot) {
            Ok(target) => target,
            Err(refusal) => return client.refuse(refusal),
        };
        if let Some(shard) = shard
            && let Err(refusal) =
                admission.admit(turn, client.session, shard, &[request], None, fills.position())
        {
            return client.refuse(refusal);
        }
        if command.runs_scripts() {
            self.recorder.show_ahead(self.client.session, [(entry, args)]);
            if let Some(step) = self.script(shard, request, &needs) {
                return step;
            }
        }
        self.execute(shard, request, &needs)
    }

    /// Executes an admitted command. A cluster's write is only proposed: the connection then [gathers](Dispatch::gather) a batch.
    #[inline]
    fn execute(&mut self, shard: Option<&Arc<Shard>>, request: Resolved<'_>, needs: &Needs) -> Step {
        let Self { turn, client, router, admission, scripts, executor, .. } = self;
        let (command, args) = request;
        let Some(shard) = shard else {
            return walk_shards(turn, client, router, admission.locks(), executor, request, needs);
        };
        if command.flags.has(Flags::BLOCKING) {
            if self.has_pop_behind && begins_run(turn, client.session, shard, request, needs) {
                return Step::Propose(shard.clone());
            }
            match queue_up(turn, client.session, router, shard, request, needs) {
                Ok(Some(place)) => return Step::Wait(Task::Queue(Box::new(place))),
                Ok(None) => {}
                Err(refusal) => return client.refuse(refusal),
            }
        }
        if !command.may_change(args) {
            self.read(shard, request, needs)
        } else if turn.view.is_some() {
            scripts.lend_text(turn, shard, command, args);
            Step::Propose(shard.clone())
        } else {
            executor.write(turn, client, shard, request, needs)
        }
    }

    /// Executes a read. At the standalone port the replica has to be current first, and without a replica the leader reads.
    #[inline]
    fn read(&mut self, shard: &Arc<Shard>, request: Resolved<'_>, needs: &Needs) -> Step {
        let Self { turn, client, router, executor, recorder, .. } = self;
        if turn.is_standalone() {
            if shard.outbound.is_relayed {
                return Step::Propose(shard.clone());
            }
            let current = router.require_current(turn, client.session, shard);
            if let Err(refusal) = current.and_then(|()| wait_for_renewal(turn, shard, request)) {
                return client.refuse(refusal);
            }
        }
        match executor.read(turn, client, router.leases(), shard, request, needs) {
            Ok(lookups) => {
                recorder.lookups.hits += lookups.hits;
                recorder.lookups.misses += lookups.misses;
                Step::Done
            }
            Err(obstacle) => Step::Retry(obstacle),
        }
    }

    /// Records a request if it is answered. Its reply begins at `mark`.
    fn record(&mut self, entry: &Entry, args: Args<'_>, step: &Step, mark: usize, weight: Option<u32>) {
        let Self { client, recorder, .. } = self;
        match step {
            Step::Done | Step::Close => {
                let reply = client.out.get(mark..).unwrap_or_default();
                // A queued request is recorded if its transaction executes.
                if reply != b"+QUEUED\r\n" || !client.session.transaction.is_open() {
                    recorder
                        .finish(client.session, Ended { entry, args, reply, took: recorder.took(), weight });
                }
                recorder.recorded.end_request(client.session, entry.name, (client.out, mark));
            }
            // EXEC is shown behind its requests.
            Step::Propose(_) | Step::Retry(_) | Step::Wait(Task::Transaction(_) | Task::Spanning(_)) => {}
            Step::Wait(_) => recorder.show_ahead(client.session, [(entry, args)]),
        }
    }

    /// Begins the write batch for a request that was dispatched to [`Step::Propose`]. See [`BatchRules`].
    pub fn gather<'g>(&'g mut self, limits: &'g Limits, gaps: Option<&'g Input>) -> Gather<'g, 'a> {
        let Self { turn, client, screen, router, admission, scripts, recorder, .. } = self;
        let goes_alone = self.goes_alone || screen.checks_all();
        let rules =
            BatchRules { limits, gaps, outbox: client.outbox, goes_alone, times_all: recorder.looks_at_all };
        Gather::new(turn, client.session, router, admission, scripts, rules)
    }

    /// Whether a request would wait for other nodes by itself, which a write behind it can spare it: a message, or a follower's read.
    pub fn may_precede_write(&self, entry: &Entry) -> bool {
        let session = &*self.client.session;
        let Some(only) = self
            .turn
            .whole(session.database)
            .filter(|_| session.is_undisturbed() && session.login.is_authenticated())
        else {
            return false;
        };
        if entry.session.is_some() {
            return matches!(entry.name, "publish" | "spublish");
        }
        let is_current =
            self.turn.confirmed.has(only) || self.turn.view.as_ref().is_some_and(|view| view.serves(only));
        matches!(entry.command.run, Run::Read(_)) && !is_current
    }

    /// Answers and records a member of a run, whose turn has come. `request` has its bytes.
    pub fn conclude(&mut self, executed: Executed, request: &[u8]) {
        let Executed { member, reply, took, weight, mut is_ordinary, .. } = executed;
        let Member { entry, placement, messages, .. } = member;
        let mut mark = self.client.out.len();
        match &placement {
            Placement::Transaction(_, block) => {
                mark = self.conclude_transaction(block, messages.as_ref(), &reply, request)
            }
            Placement::Message if reply.is_empty() => {
                for published in messages.iter().flat_map(|messages| messages.take_over().published) {
                    answer_message(&mut self.client, published);
                }
            }
            Placement::Refused(error) => {
                // ACL LOG learns of it.
                with_first_request(request, |args| {
                    _ = self.client.session.admit(&self.turn.server.context, entry, args)
                });
                self.client.error(error);
                is_ordinary = false;
            }
            _ => self.client.out.extend_from_slice(&reply),
        }
        let Self { client, recorder, .. } = self;
        let mut finish = |args: Args<'_>| {
            let ended = Ended { entry, args, reply: &client.out[mark..], took, weight };
            match placement {
                Placement::Parts { .. } => recorder.finish_split(client.session, ended),
                _ => recorder.finish(client.session, ended),
            }
        };
        match placement {
            _ if is_ordinary => recorder.count(entry, took),
            Placement::Transaction(..) => finish(last_request(request).as_args()),
            _ => with_first_request(request, finish),
        }
        client.session.last_command = entry.name;
        recorder.recorded.end_request(client.session, entry.name, (client.out, mark));
    }
}

/// The requests that leave the common way: malformed ones, the session's own commands, imports and scripts.
impl<'a> Dispatch<'a> {
    /// Answers a request that names no command, or has too few or too many arguments.
    #[cold]
    fn malformed(&mut self, args: Args<'_>) -> Step {
        let Self { client, recorder, .. } = self;
        let mark = client.out.len();
        let named = find(args.name());
        let entry = match (named, args.get(1)) {
            (Some(container), Some(word)) if !container.subcommands.is_empty() => container.subcommand(word),
            _ => named,
        };
        if let Err(error) = entry_of(args) {
            client.reject(args, &error);
        }
        recorder.reject(entry, &client.out[mark..]);
        recorder.recorded.end_request(client.session, "", (client.out, mark));
        Step::Done
    }

    /// Whether it is a DEBUG OBJECT that only a leader can answer.
    fn describes_relayed_key(&mut self, entry: &Entry, args: Args<'_>) -> bool {
        entry.name == "debug"
            && args.at(1).eq_ignore_ascii_case(b"object")
            && debug::is_allowed(self.client.session, &self.turn.server.context)
            && args.get(2).is_some_and(|key| self.relay_of(slot_of(key)).is_some())
    }

    /// Executes a command about the connection, the node or the cluster.
    fn on_session(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        let Self { turn, client, admission, .. } = self;
        if let Err(refusal) = route_channels(turn, client.session, entry.command, args) {
            return client.refuse(refusal);
        }
        let Some(run) = entry.session_at(client.session.port) else { return Step::Done };
        if let Err(taken) = admission.locks().probe_listed_slot(turn, entry, args) {
            return taken.into();
        }
        let before = Listening::of(client);
        let mark = client.out.len();
        let mut reply = Reply::new(client.out, client.session.proto);
        let verdict = run(client.session, &turn.server.context, args, &mut reply);
        before.follow(turn, client);
        let step = match verdict {
            Ok(verdict) => self.carry_out(verdict, entry, args),
            Err(error) => client.error(&error),
        };
        if matches!(step, Step::Done | Step::Close) {
            involve_others(&self.turn, &mut self.client, entry, args, mark);
        }
        self.follow_settings();
        step
    }

    /// Does what a session command has left to the server.
    fn carry_out(&mut self, verdict: Verdict, entry: &Entry, args: Args<'_>) -> Step {
        let Self { turn, client, router, admission, .. } = self;
        match verdict {
            Verdict::Replied | Verdict::Tracking => Step::Done,
            Verdict::Close => Step::Close,
            Verdict::Execute(mut queued) => {
                check_rights_again(&turn.server.context, client.session, &mut queued);
                self.transaction(queued)
            }
            Verdict::Watch(keys) => watch_keys(turn, client, router, admission.locks(), keys.as_args()),
            Verdict::Publish { sharded } => {
                publish(turn, client, sharded, args);
                Step::Done
            }
            Verdict::Wait(copies) => Step::Wait(Task::Copies(Box::new(Counting::new(copies)))),
            Verdict::AwaitMove => Step::Retry(Obstacle::Move),
            Verdict::Monitor => {
                client.session.monitors = true;
                client.session.client.profile.lock().monitors = true;
                turn.server.monitors.add(client.outbox);
                Step::Done
            }
            Verdict::Backup => match Backup::plan(turn.server, turn.is_standalone()) {
                Ok(backup) => Step::Wait(Task::Backup(Box::new(backup))),
                Err(error) => client.error(&error),
            },
            Verdict::Migrate(ref migration) => {
                match router.target(turn, client.session, entry.command, args, None) {
                    // The removal would be refused only when the other server has the key.
                    Ok((Some(shard), _)) if !migration.copies && shard.keyspace.import.is_active() => {
                        client.error(&IMPORTING)
                    }
                    Ok(_) => Step::Wait(Task::Session(verdict)),
                    Err(refusal) => client.refuse(refusal),
                }
            }
            verdict => Step::Wait(Task::Session(verdict)),
        }
    }

    /// Tells the phases what a session command may have changed, since that holds for the requests right behind it.
    fn follow_settings(&mut self) {
        let server = self.turn.server;
        let session = &mut *self.client.session;
        let live = server.context.config.live();
        session.renew_rights(&server.context);
        self.router.follow_selection(&self.turn, session);
        self.recorder.follow(&live);
        self.screen = Screen::new(server, session, self.turn.now);
        self.screen.note_amendments(self.client.outbox);
        self.admission.follow(server, &live);
        self.turn.follow(&live);
        self.fills.follow(&live);
    }

    /// Takes the data commands whose keys do not lead to one shard: IMPORT, the standalone port's fan-outs, and SCRIPT at a replica.
    #[inline]
    fn route_specially(&mut self, entry: &Entry, args: Args<'_>) -> Option<Step> {
        if matches!(entry.command.run, Run::Import) {
            return Some(
                self.import(entry.command, args).unwrap_or_else(|refusal| self.client.refuse(refusal)),
            );
        }
        if self.turn.is_standalone()
            && let Some(afar) = fan_out(&self.turn, self.client.session.database, entry.command, args)
        {
            return Some(Step::Wait(Task::Afar(afar)));
        }
        let Self { turn, client, router, admission, .. } = self;
        if spanned_slot(turn, client.session, client.session.database, entry.command, args).is_some() {
            let planned =
                plan_spanning(turn, client.session, (router, admission), &[(entry.command, args)], &[]);
            return Some(planned.map_or_else(
                |refusal| client.refuse(refusal),
                |it| Step::Wait(Task::Spanning(Box::new(it))),
            ));
        }
        on_replica_scripts(turn, client, entry, args)
    }

    /// Executes IMPORT on a single node, or proposes it. IMPORT STATUS goes through the log too, which makes it linearizable.
    #[cold]
    fn import(&mut self, command: &'static Command, args: Args<'_>) -> Result<Step, Refusal> {
        let Self { turn, client, router, admission, executor, .. } = self;
        let request = (command, args);
        let shard = route_import(turn, client.session, router, command, args)?;
        if let Err(refusal) = admission.admit(turn, client.session, shard, &[request], None, Position::First)
        {
            if matches!(&refusal, Refusal::Lasting(error) if *error == CommandError::OUT_OF_MEMORY) {
                turn.server.context.import_watch.note_full(turn.now);
            }
            return Err(refusal);
        }
        if turn.view.is_some() {
            return Ok(Step::Propose(shard.clone()));
        }
        executor.import(turn, client, request)?;
        Ok(Step::Done)
    }

    /// Runs a script, or sends it to where it can run. Returns `None` if it goes into the log itself, or there is no shard at all.
    fn script(
        &mut self,
        shard: Option<&'a Arc<Shard>>,
        request: Resolved<'_>,
        needs: &Needs,
    ) -> Option<Step> {
        let Self { turn, client, router, admission, scripts, executor, .. } = self;
        let slot = if let Needs::Slot(slot) = needs { Some(*slot) } else { None };
        let scripted =
            Scripted { requests: &[request], watched: None, slot, database: client.session.database };
        let shard = shard.or_else(|| turn.any_led())?;
        let is_replicated =
            turn.view.is_some() && request.0.is_write() && (slot.is_some() || turn.runs_scripts_once());
        if is_replicated && !turn.is_standalone() && !turn.runs_scripts_once() {
            return None;
        }
        let memory = match admission.script_memory(turn, client.session, shard, scripted.requests) {
            Ok(memory) => memory,
            Err(obstacle) => return Some(Step::Retry(obstacle)),
        };
        if turn.is_standalone() || is_replicated && slot.is_some() {
            return Some(Step::Propose(shard.clone()));
        }
        if is_replicated {
            let job = scripts.job(turn, client.session, scripted, memory);
            return Some(Step::Wait(Task::Aside(Box::new(job))));
        }
        let mark = client.out.len();
        let in_place = InPlace { shard, scripted, memory, messages: None };
        Some(match in_place.run(turn, client.session, router.leases(), executor, scripts, client.out) {
            Ok((_, index)) => {
                if client.session.stamped {
                    client.reply().insert(mark, &shard.stamp_for(request, index));
                }
                Step::Done
            }
            Err(Unfinished::Step(step)) => step,
            Err(Unfinished::Error(error)) => client.error(&error),
            Err(Unfinished::Aside(job)) => match self.require_leader(&job) {
                Ok(()) => Step::Wait(Task::Aside(job)),
                Err(step) => step,
            },
        })
    }

    /// Routes a halted read-only script again, because only a leader can keep writes away from it while it runs on another thread.
    fn require_leader(&mut self, job: &Job) -> Result<(), Step> {
        if let Some(slot) = job.slot
            && let Err(refusal) = self.router.shard_of(&self.turn, self.client.session, slot, false)
        {
            return Err(self.client.refuse(refusal));
        }
        Ok(())
    }
}

/// What a connection needs of the phases around its requests, and after a wait.
impl<'a> Dispatch<'a> {
    /// Takes over what the connection remembers of a request that has waited.
    #[inline]
    pub fn resume(&mut self, recorded: Recorded, queue_head: Option<Box<QueueHead>>) {
        self.recorder.recorded = recorded;
        self.admission.locks_mut().resume(queue_head);
    }

    /// Prepares a [resumed](Dispatch::resume) turn for the requests in the connection's input.
    #[inline]
    pub fn expect_requests(&mut self, written: &'a mut Written, waits: &Deadlines) {
        // The parts of a split request have no turns of their own in which they could wait for amendments.
        if !self.recorder.recorded.is_split {
            self.screen.note_amendments(self.client.outbox);
        }
        self.fills.resume(written, waits.has_awaited_fills);
        self.goes_alone = waits.goes_alone;
    }

    #[inline]
    pub fn router(&self) -> &Router<'a> {
        &self.router
    }

    #[inline]
    pub fn recorder(&self) -> &Recorder<'a> {
        &self.recorder
    }

    /// [`Router::holder`] for database 0, with its error written as the reply.
    pub fn holder(&mut self, id: GroupId) -> Result<&'a Arc<Shard>, Step> {
        self.router
            .holder(&self.turn, self.client.session, 0, id)
            .map_err(|refusal| self.client.refuse(refusal))
    }

    /// The same for [`Router::holder_of`].
    pub fn holder_of(&mut self, slot: u16) -> Result<&'a Arc<Shard>, Step> {
        self.router
            .holder_of(&self.turn, self.client.session, slot)
            .map_err(|refusal| self.client.refuse(refusal))
    }

    /// The stand-in of the shard that owns a slot, if the standalone port relays its reads.
    pub fn relay_of(&mut self, slot: u16) -> Option<Arc<Shard>> {
        let holder = self
            .turn
            .is_standalone()
            .then(|| self.router.holder_of(&self.turn, self.client.session, slot))?
            .ok()?;
        holder.outbound.is_relayed.then(|| holder.clone())
    }

    /// The shard in which a slot may be read now, without blocking the thread at its lock.
    pub fn readable_shard(&mut self, slot: u16) -> Result<&'a Arc<Shard>, Refusal> {
        let shard = self.router.shard_of(&self.turn, self.client.session, slot, false)?;
        self.admission.locks().probe_slot(shard, slot)?;
        Obstacle::hold_of(shard, &Needs::Slot(slot)).map_err(Refusal::Passing)?;
        Ok(shard)
    }

    /// The job for a script that has been routed to a shard and admitted there.
    pub fn job_of(&mut self, args: Args<'_>, shard: GroupId) -> Option<Job> {
        self.scripts.job_of(&self.turn, self.client.session, &self.admission, args, shard)
    }
}
