//! The spine: one request to what becomes of it.
//!
//! Everything a request can meet is on this screen, in order: the row and its arity, early fills, a pause, authentication, an open
//! transaction, the session's own commands; then, for data, its slots, the route, its [admission], and who executes it.
//! What cannot be finished at once comes back as a [`Step`] for the connection to wait on. It doesn't know sockets.

pub(crate) mod admission;
pub(crate) mod afar;
mod allocating;
mod databases;
pub(crate) mod disk_room;
pub(crate) mod expiry;
mod failed_save;
mod fills;
pub(crate) mod gather;
mod import;
mod locks;
pub(crate) mod logs;
pub mod moving;
mod pausing;
pub(crate) mod piece;
mod ports;
mod reads;
pub(crate) mod remote;
mod replica_scripts;
pub(crate) mod scripts;
pub(crate) mod stale_maps;
pub(crate) mod standalone;
pub(crate) mod step;
mod subscribing;
pub(crate) mod transaction;
mod watching;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::Guard;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::time::Millis;
use slotcast_base::version::{self, NEWEST};
use slotcast_command::error::CommandError;
use slotcast_command::execute::refusal;
use slotcast_command::import::IMPORTING;
use slotcast_command::needs::needs;
use slotcast_command::spec::{Command, Flags, Run};
use slotcast_command::stream::version_of_options;
use slotcast_config::setting::{EvictionPolicy, FillAck};
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::journal::queue::Stage;
use slotcast_keyspace::locked::{Lookups, Needs};
use slotcast_keyspace::parking::QueueHead;
use slotcast_session::Session;
use slotcast_session::cluster::naming::Naming;
use slotcast_session::entry::Entry;
use slotcast_session::rights::NO_AUTH;
use slotcast_session::sampling::pace;
use slotcast_session::table::{entry_of, find};
use slotcast_session::verdict::Verdict;
use slotcast_shard::Shard;
use slotcast_shard::asker::Occasion;
use slotcast_shard::log::proposer::Proposer;
use slotcast_topology::route::{Route, route};
use slotcast_topology::view::View;
use slotcast_wire::args::Args;
use slotcast_wire::redirect::Redirect;
use slotcast_wire::reply::Reply;
use smallvec::SmallVec;

use crate::server::admin::backup::Backup;
use crate::server::connection::batch::Prepared;
use crate::server::dispatch::step::{Obstacle, Position, Refusal, Step, Task};
use crate::server::memory::budget::Intake;
use crate::server::push::outbox::Outbox;
use crate::server::recorder::{Ended, Recorded, Recorder};
use crate::server::script::caller::SharedClient;
use crate::server::wait::confirmed::Confirmed;
use crate::server::wait::counting::Counting;
use crate::server::wait::written::Written;
use crate::server::{SINGLE, Server, asker, awaited_stage};

/// What a replica answers to a write without keys (FLUSHALL), for which it could not name one master. Redis's words.
const READ_ONLY: CommandError = CommandError::text("READONLY You can't write against a read only replica.");

type Shards = BTreeMap<GroupId, Arc<Shard>>;

/// A lease that a turn has relied on.
pub(super) struct Leased {
    pub shard: GroupId,
    pub proposer: Guard<Option<Arc<Proposer>>>,
    /// When it was to end as the turn began.
    pub until: tokio::time::Instant,
}

/// The requests of one turn of a connection, and what they share: one moment, one view.
pub struct Dispatch<'a> {
    /// The node.
    pub server: &'a Arc<Server>,
    /// The connection's session.
    pub session: &'a mut Session,
    /// The connection's pushes.
    pub outbox: &'a Arc<Outbox>,
    /// Where replies go.
    pub out: &'a mut Vec<u8>,
    /// The cluster as routed by; `None` in single-node mode.
    pub view: Option<Arc<View>>,
    /// The shards with a copy here.
    pub shards: &'a Shards,
    /// In single-node mode the database that is selected.
    pub single: Option<&'a Arc<Shard>>,
    /// The process's time at the turn.
    pub now: Millis,
    /// Where the turn's random sequence stands.
    pub seed: u64,
    /// At a cluster's standalone port: the shards' stand-ins, and what has taken each shard's requests in this turn.
    stand_ins: Option<&'a Shards>,
    holders: SmallVec<[&'a Arc<Shard>; 2]>,
    /// The shards that may be read in this turn without a lease.
    pub confirmed: Confirmed,
    /// The leases that shards were served under in this turn.
    pub(super) leased: SmallVec<[Leased; 2]>,
    /// Where its requests end.
    pub(crate) recorder: Recorder<'a>,
    /// How long the last request took to come as far as it has, if it was timed.
    pub took: Option<Duration>,
    /// Of the write batch that is being gathered.
    pub(super) intake: Intake,
    /// The scripts that were brought to a shard in this turn, by their SHA1.
    pub(super) lent: Vec<(GroupId, Box<[u8]>)>,
    /// Whose the scripts are that are to run later. With the first of them the turn ends.
    caller: Option<SharedClient>,
    /// `maxmemory` is set, here or on a node with which this one shares a shard.
    pub(super) limits_memory: bool,
    pub(super) maxmemory: u64,
    pub(super) maxmemory_policy: EvictionPolicy,
    /// What `appendfsync` has replies wait for.
    pub(super) journal_stage: Stage,
    /// `fill-ack leader`.
    fills_early: bool,
    /// Where the connection's early fills are noted for WAIT. Without it there are none.
    pub(crate) written: Option<&'a mut Written>,
    /// The first request has waited for the early fills that were acknowledged before it came. Later ones must not starve it.
    pub(crate) has_awaited_fills: bool,
    /// The first request has waited for a lock, and keeps the head of that queue while it executes.
    pub(crate) queue_head: Option<Box<QueueHead>>,
    /// It admits another node's requests, and executes none.
    is_remote: bool,
    /// Of the next request. Consecutive early fills are admitted as one write batch.
    position: Position,
    /// CLIENT PAUSE holds some requests back.
    is_paused: bool,
    /// So it does, or the connection's [port](ports) has a say: no request goes straight to its keys.
    is_screened: bool,
}

impl<'a> Dispatch<'a> {
    /// A dispatcher for what now happens.
    pub fn new(
        server: &'a Arc<Server>,
        session: &'a mut Session,
        outbox: &'a Arc<Outbox>,
        out: &'a mut Vec<u8>,
        (shards, stand_ins): (&'a Shards, Option<&'a Shards>),
        confirmed: Confirmed,
    ) -> Self {
        let view = server.context.view();
        let single = if view.is_none() { shards.get(&SINGLE) } else { None };
        let single = single.map(|first| first.database(session.database));
        let seed = shards.values().next().map_or(0, |shard| shard.stamp.seed());
        let now = server.context.clock.now();
        pace::follow_load(now);
        let (live, is_paused) = (server.context.config.live(), server.context.clients.pause.is_on(now));
        let is_screened = is_paused || Self::needs_screening(session, server);
        // Time goes back for nobody, whichever thread asks.
        single.iter().for_each(|shard| _ = shard.stamp.advance(shard.stamp.clock.at(now)));
        Self {
            server,
            session,
            outbox,
            out,
            view,
            shards,
            single,
            now,
            seed,
            stand_ins,
            holders: SmallVec::new(),
            confirmed,
            leased: SmallVec::new(),
            recorder: Recorder::new(server, &live, Recorded::default()),
            took: None,
            intake: Intake::default(),
            lent: Vec::new(),
            caller: None,
            limits_memory: server.limits_memory(&live),
            maxmemory: live.maxmemory,
            maxmemory_policy: live.maxmemory_policy,
            journal_stage: awaited_stage(&live),
            fills_early: live.fill_ack == FillAck::Leader,
            written: None,
            has_awaited_fills: false,
            queue_head: None,
            is_remote: false,
            position: Position::First,
            is_paused,
            is_screened,
        }
    }

    /// One parsed request; `buf` begins where the previous one ended.
    #[inline]
    pub(crate) fn prepared(&mut self, prepared: &Prepared, buf: &[u8]) -> Step {
        let args = prepared.args(buf);
        let Some(entry) = prepared.entry else { return self.malformed(args) };
        if let Some(unsettled) = self.unseen_fills(entry, args, prepared.slot) {
            return Step::Retry(Obstacle::Fills(unsettled));
        }
        let (mark, weight) = (self.out.len(), pace::pick());
        let begun = (weight.is_some() || self.recorder.wants_time(entry)).then(Instant::now);
        self.session.last_command = entry.name;
        let is_plain = entry.session.is_none() && self.session.is_plain() && !self.is_screened;
        let step =
            if is_plain { self.on_keys(entry, args, prepared.slot) } else { self.guarded(entry, args) };
        self.position = Position::First;
        if self.server.journal.is_on() && matches!(step, Step::Done) {
            self.note_dependency(entry, args);
        }
        let step = match step {
            Step::Propose(shard) if self.fills_early && self.fill(&shard, prepared, buf).is_some() => {
                Step::Done
            }
            step => step,
        };
        if let Some(head) = self.queue_head.take() {
            drop(head);
        }
        if is_plain && matches!(step, Step::Done) && begun.is_none() && self.out.get(mark) != Some(&b'-') {
            self.recorder.count(entry, None);
            return Step::Done;
        }
        self.took = begun.map(|begun| begun.elapsed());
        self.conclude((entry, args), &step, mark, weight);
        step
    }

    /// Ends a request if it is answered, at `mark`.
    fn conclude(&mut self, (entry, args): (&Entry, Args<'_>), step: &Step, mark: usize, weight: Option<u32>) {
        match step {
            Step::Done | Step::Close => {
                let reply = self.out.get(mark..).unwrap_or_default();
                // One that is queued is recorded if its transaction executes.
                if reply != b"+QUEUED\r\n" || !self.session.transaction.is_open() {
                    self.recorder.finish(self.session, Ended { entry, args, reply, took: self.took, weight });
                }
                self.recorder.recorded.end_request(self.session, entry.name, (self.out, mark));
            }
            // EXEC is shown behind its requests.
            Step::Propose(_) | Step::Retry(_) | Step::Wait(Task::Transaction(_)) => {}
            Step::Wait(_) => self.recorder.show_ahead(self.session, [(entry, args)]),
        }
    }

    /// Answers a request that names no command, or has too few or too many arguments.
    #[cold]
    fn malformed(&mut self, args: Args<'_>) -> Step {
        let (mark, named) = (self.out.len(), find(args.name()));
        let entry = match (named, args.get(1)) {
            (Some(container), Some(word)) if !container.subcommands.is_empty() => container.subcommand(word),
            _ => named,
        };
        entry_of(args).err().iter().for_each(|error| _ = self.reject(args, error));
        self.recorder.reject(entry, &self.out[mark..]);
        self.recorder.recorded.end_request(self.session, "", (self.out, mark));
        Step::Done
    }

    /// A request of a session that is not plain, or for the session itself.
    fn guarded(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        if self.is_paused && self.is_held_back(entry, args) {
            return Step::Retry(Obstacle::Pause);
        }
        if let Err(error) = self.is_allowed(entry, args) {
            return self.reject(args, &error);
        }
        if let Some(step) = self.is_screened.then(|| self.screen(entry, args)).flatten() {
            return step;
        }
        if entry.session.is_some()
            && self.is_standalone()
            && let Some(step) = self.want_logs(entry, args)
        {
            return step;
        }
        match entry.session {
            _ if self.session.transaction.is_open() && !entry.at_once => self.queue(entry, args),
            Some(_) => match self.route_channels(entry.command, args) {
                Ok(()) => self.session_command(entry, args),
                Err(step) => step,
            },
            None => self.on_keys(entry, args, None),
        }
    }

    fn is_allowed(&mut self, entry: &Entry, args: Args<'_>) -> Result<(), CommandError> {
        if !self.session.login.is_authenticated() && !entry.command.flags.has(Flags::NO_AUTH) {
            return Err(NO_AUTH);
        }
        self.session.admit(&self.server.context, entry, args).map_err(|denied| denied.error(entry.name))?;
        self.allowed_while_subscribed(entry)?;
        self.check_busy(entry, args)
    }

    fn session_command(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        let Some(run) = entry.session_at(self.session.port) else { return Step::Done };
        if let Err(taken) = self.probe_listed_slot(entry, args) {
            return taken.into();
        }
        let (before, mark) = (self.listening(), self.out.len());
        let mut reply = Reply::new(self.out, self.session.proto);
        let verdict = run(self.session, &self.server.context, args, &mut reply);
        self.follow(&before);
        let step = match verdict {
            Ok(verdict) => self.carry_out(verdict, entry, args),
            Err(error) => self.error(&error),
        };
        if matches!(step, Step::Done | Step::Close) {
            self.involve_others(entry, args, mark);
        }
        self.follow_settings();
        step
    }

    fn carry_out(&mut self, verdict: Verdict, entry: &Entry, args: Args<'_>) -> Step {
        match verdict {
            Verdict::Replied | Verdict::Tracking => Step::Done,
            Verdict::Close => Step::Close,
            Verdict::Execute(queued) => {
                let queued = self.admitted_now(queued);
                self.transaction(queued)
            }
            Verdict::Watch(keys) => self.watch(keys.as_args()),
            Verdict::Publish { sharded } => {
                self.publish(sharded, args);
                Step::Done
            }
            Verdict::Wait(copies) => Step::Wait(Task::Copies(Box::new(Counting::new(copies)))),
            Verdict::AwaitMove => Step::Retry(Obstacle::Move),
            Verdict::Monitor => {
                self.session.monitors = true;
                self.session.client.profile.lock().monitors = true;
                self.server.monitors.add(self.outbox);
                Step::Done
            }
            Verdict::Backup => match Backup::plan(self.server, self.is_standalone()) {
                Ok(backup) => Step::Wait(Task::Backup(Box::new(backup))),
                Err(error) => self.error(&error),
            },
            Verdict::Migrate(ref migration) => match self.target(entry.command, args, None) {
                // The removal would be refused only when the other server has the key.
                Ok((Some(shard), _)) if !migration.copies && shard.keyspace.import.is_active() => {
                    self.error(&IMPORTING)
                }
                Ok(_) => Step::Wait(Task::Session(verdict)),
                Err(step) => step,
            },
            verdict => Step::Wait(Task::Session(verdict)),
        }
    }

    /// What a session command has changed holds for the requests right behind it.
    fn follow_settings(&mut self) {
        let context = &self.server.context;
        let live = context.config.live();
        self.session.renew_rights(context);
        self.follow_selection();
        self.recorder.follow(&live);
        self.is_paused = context.clients.pause.is_on(self.now);
        self.is_screened = self.is_paused
            || Self::needs_screening(self.session, self.server)
            || self.outbox.amendments.count() > 0;
        self.limits_memory = self.server.limits_memory(&live);
        self.journal_stage = awaited_stage(&live);
        self.fills_early = live.fill_ack == FillAck::Leader;
        (self.maxmemory, self.maxmemory_policy) = (live.maxmemory, live.maxmemory_policy);
    }

    /// Between MULTI and EXEC: checks what can be checked now, and collects.
    fn queue(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        if entry.command.flags.has(Flags::NO_MULTI) {
            return self.reject(args, &CommandError::text("ERR Command not allowed inside a transaction"));
        }
        let shard = self.route_channels(entry.command, args).and_then(|()| match entry.session {
            Some(_) => Ok(None),
            None => Ok(self.target(entry.command, args, None)?.0),
        });
        let admitted = match shard {
            Ok(shard) => shard.map(|shard| self.admit(shard, &[(entry.command, args)], Position::First)),
            Err(step @ Step::Retry(_)) => return step,
            Err(step) => {
                self.session.transaction.abort();
                return step;
            }
        };
        match admitted {
            Some(Err(Refusal::Lasting(error))) => return self.reject(args, &error),
            Some(Err(Refusal::Passing(Obstacle::Lock(taken)))) => return taken.into(),
            Some(Err(Refusal::Passing(obstacle @ Obstacle::Lease(_)))) => return Step::Retry(obstacle),
            // What else passes is waited for by EXEC.
            _ => {}
        }
        match self.session.transaction.queue(args) {
            Ok(()) => self.reply().simple("QUEUED"),
            Err(_) => return self.error(&CommandError::text("ERR Transaction is too large")),
        }
        Step::Done
    }

    /// A data command: to its shard.
    #[inline]
    fn on_keys(&mut self, entry: &Entry, args: Args<'_>, slot: Option<u16>) -> Step {
        let command = entry.command;
        if slot.is_none() && matches!(command.run, Run::Import) {
            return self.import(command, args).unwrap_or_else(|step| step);
        }
        if slot.is_none()
            && self.is_standalone()
            && let Some(afar) = self.afar(command, args)
        {
            return Step::Wait(Task::Afar(afar));
        }
        if slot.is_none()
            && let Some(step) = self.on_replica_scripts(entry, args)
        {
            return step;
        }
        if command.flags.has(Flags::ALLOW_BUSY) && self.server.scripts.are_any() {
            return self.about_scripts(command, args);
        }
        let (shard, needs) = match self.target(command, args, slot) {
            Ok(target) => target,
            Err(step) => return step,
        };
        if let Some(shard) = shard
            && let Err(refusal) = self.admit(shard, &[(command, args)], self.position)
        {
            return self.refused(refusal);
        }
        if command.runs_scripts() {
            self.recorder.show_ahead(self.session, [(entry, args)]);
            if let Some(step) = self.script(shard, (command, args), &needs) {
                return step;
            }
        }
        let Some(shard) = shard else { return self.everywhere(command, args, &needs) };
        if command.flags.has(Flags::BLOCKING)
            && let Some(step) = self.queue_up(shard, command, args, &needs)
        {
            return step;
        }
        if !command.may_change(args) {
            if self.is_standalone()
                && let Err(step) = self.read_anywhere(shard, (command, args))
            {
                return step;
            }
            return self.read(shard, command, args, &needs);
        }
        if self.view.is_some() {
            self.lend_script(shard, command, args);
            return Step::Propose(shard.clone());
        }
        if let Run::Across(..) = command.run {
            return self.on_databases(command, args);
        }
        let occasion = self.occasion(shard);
        let written = shard.write_unless_held(
            (command, args),
            &needs,
            occasion,
            &mut Reply::new(self.out, self.session.proto),
        );
        written.map_or(Step::Retry(Obstacle::Script), |()| Step::Done)
    }

    /// The keyspace in which this thread would execute a command on a slot. None for what only goes through a log.
    #[inline]
    pub fn keyspace_of(&self, command: &Command, slot: u16) -> Option<&'a Keyspace> {
        let shard = match &self.view {
            None => self.single,
            Some(_) if command.is_write() && !self.fills_early => None,
            Some(view) => self.shards.get(&view.topology.slots.owner(slot)?),
        };
        shard.map(|shard| &*shard.keyspace)
    }

    /// Where a data command belongs: its shard (none: it walks all this node leads) and the slots it needs there.
    /// `slot`: that of its only key, if it is known already.
    #[inline]
    pub(crate) fn target(
        &mut self,
        command: &Command,
        args: Args<'_>,
        slot: Option<u16>,
    ) -> Result<(Option<&'a Arc<Shard>>, Needs), Step> {
        let Ok(needs) = slot.map_or_else(|| needs(command, args), |slot| Ok(Needs::Slot(slot))) else {
            return Err(self.error(&refusal(command, args)));
        };
        if let Some(single) = self.single {
            return Ok((Some(single), needs));
        }
        let needs = needs.closed();
        if self.is_standalone() {
            return self.anywhere(command, args, needs);
        }
        if command.alone {
            return Err(self.error(&CommandError::not_in_cluster(command.name)));
        }
        match &needs {
            Needs::Slot(slot) => {
                let readonly = self.session.reads_replicas() && !command.is_write();
                let shard = self.shard_of(*slot, readonly)?;
                // Asked here, since whoever leads the shard knows the topology.
                match self.is_too_new(command, args) {
                    true => Err(self.error(&CommandError::too_new(command.name))),
                    false => Ok((Some(shard), needs)),
                }
            }
            Needs::Slots(_) => Err(self.cross_slot()),
            // It has keys, and comes to others in any slot.
            Needs::Everything if !command.keys.is_empty() => Err(self.error(&refusal(command, args))),
            _ if self.session.port.replica && command.is_write() && !command.runs_scripts() => {
                Err(self.error(&READ_ONLY))
            }
            // In a transaction even a script that only reads may come into the log.
            _ if (command.is_write() || command.runs_scripts()) && self.is_too_new(command, args) => {
                Err(self.error(&CommandError::too_new(command.name)))
            }
            _ if self.would_miss_a_shard(command, args) => Err(Step::PARK),
            Needs::Nothing | Needs::AtLeast(_) | Needs::Everything => Ok((None, needs)),
        }
    }

    /// The shard that serves a slot here, or what to answer.
    pub(crate) fn shard_of(&mut self, slot: u16, readonly: bool) -> Result<&'a Arc<Shard>, Step> {
        let Some(view) = &self.view else { return self.single.ok_or(Step::PARK) };
        if self.is_standalone() {
            return self.holder_of(slot).and_then(|shard| self.current(shard).map(|()| shard));
        }
        let shards = self.shards;
        match route(view, slot, readonly, self.session.port) {
            Route::Lead(group) => {
                let shard = shards.get(&group).filter(|shard| shard.ownership.serves(slot));
                self.under_lease(shard.ok_or(Step::PARK)?)
            }
            Route::Follow(group) => {
                let has_slot = |shard: &Arc<Shard>| self.has_come(shard, slot) && self.is_fresh(shard);
                match shards.get(&group).filter(|shard| has_slot(shard)) {
                    Some(shard) => Ok(shard),
                    None => self.shard_of(slot, false),
                }
            }
            Route::Redirect(_) if self.is_coming(slot) => Err(Step::PARK),
            Route::Redirect(leader) => Err(self.moved(slot, leader)),
            Route::Park => Err(Step::PARK),
        }
    }

    #[inline]
    fn read(&mut self, shard: &Arc<Shard>, command: &'static Command, args: Args<'_>, needs: &Needs) -> Step {
        let (occasion, mark, moment) =
            (self.occasion(shard), self.out.len(), shard.keyspace.reserved.moment());
        if self.view.is_some() && expiry::is_overdue(shard, (command, args), occasion.now, self.now) {
            return Step::Retry(Obstacle::Rejection);
        }
        let reply = &mut Reply::new(self.out, self.session.proto);
        let Lookups { hits, misses } = shard.read((command, args), needs, occasion, reply);
        // Asked behind the read: if the slot is still here, it was so before.
        if shard.ownership.missing(needs).is_some() {
            self.out.truncate(mark);
            return Step::PARK;
        }
        // A single node's script may have let go of the lock half done.
        if self.single.is_some() && shard.keyspace.reserved.has_been_since(moment) {
            self.out.truncate(mark);
            return Step::Retry(Obstacle::Script);
        }
        if self.is_revoked(shard) {
            self.out.truncate(mark);
            return Step::Retry(Obstacle::Lease(shard.clone()));
        }
        self.recorder.lookups.hits += hits;
        self.recorder.lookups.misses += misses;
        Step::Done
    }

    /// When and for whom a request executes here.
    #[inline]
    pub fn occasion(&mut self, shard: &Shard) -> Occasion<'static> {
        self.seed = self.seed.wrapping_add(1);
        Occasion::local(self.time_of(shard), self.seed, asker(self.session))
    }

    /// The moment of a read: on a follower its leader's, by which keys expire for everybody.
    #[inline]
    pub fn time_of(&self, shard: &Shard) -> Millis {
        match self.confirmed.time(shard.id) {
            Some(time) => time.max(shard.stamp.applied().millis()),
            None => shard.stamp.for_read(self.now),
        }
    }

    /// The format version by whose rules a write will be applied.
    fn rules(&self) -> u16 {
        self.view.as_deref().map_or(NEWEST, |view| view.topology.version)
    }

    /// Whether some nodes of the cluster would not understand a request in their logs.
    pub(super) fn is_too_new(&self, command: &Command, args: Args<'_>) -> bool {
        let Some(View { topology, .. }) = self.view.as_deref() else { return false };
        let needed = || {
            command
                .version_of(args)
                .max(version_of_options(command, args))
                .max(self.session.permit(command).map_or(0, |_| version::PERMITS))
        };
        topology.version < NEWEST && needed() > topology.version && !topology.nodes.is_empty()
    }

    /// Where replies go.
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.out, self.session.proto)
    }

    /// Answers with an error.
    pub(crate) fn error(&mut self, error: &CommandError) -> Step {
        self.reply().error(&error.0);
        Step::Done
    }

    /// Answers that the request belongs elsewhere.
    pub(crate) fn redirect(&mut self, redirect: &Redirect) -> Step {
        self.reply().error(&redirect.to_string());
        Step::Done
    }

    /// Sends the client to the node that leads a slot.
    pub(crate) fn moved(&mut self, slot: u16, leader: NodeId) -> Step {
        let Some(node) = self.view.as_ref().and_then(|view| view.topology.nodes.get(&leader)) else {
            return Step::PARK;
        };
        let naming = Naming::of(&self.server.context, &self.session.client);
        self.redirect(&naming.moved(slot, node, self.session.port.tls))
    }
}
