//! The spine: one request to what becomes of it.
//!
//! Everything a request can meet is on this screen, in order: the row and its arity, authentication, an open
//! transaction, the session's own commands; then, for data, its slots, the route, and who executes it. What cannot
//! be finished at once comes back as a [`Step`] for the connection to wait on. It doesn't know sockets.

pub(crate) mod afar;
mod attending;
mod counting;
mod databases;
pub mod moving;
pub(crate) mod piece;
mod reads;
mod sampling;
pub(crate) mod scripts;
pub(crate) mod standalone;
mod subscribing;
pub(crate) mod transaction;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::Guard;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::metrics::calls::Figures;
use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;
use slotcast_command::access::permit;
use slotcast_command::error::CommandError;
use slotcast_command::execute::refusal;
use slotcast_command::needs::needs;
use slotcast_command::script::run::Caller;
use slotcast_command::spec::{Command, Flags, Run};
use slotcast_config::setting::EvictionPolicy;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::{Lookups, Needs};
use slotcast_session::cluster::naming::Naming;
use slotcast_session::entry::Entry;
use slotcast_session::rights::NO_AUTH;
use slotcast_session::sampling::pace;
use slotcast_session::state::migration::Migration;
use slotcast_session::state::reading::Reading;
use slotcast_session::state::transaction::{Queued, Watched};
use slotcast_session::table::entry_of;
use slotcast_session::users::wish::Wish;
use slotcast_session::verdict::{Copies, Verdict};
use slotcast_session::{Replies, Session};
use slotcast_shard::Shard;
use slotcast_shard::asker::Occasion;
use slotcast_shard::log::proposer::Proposer;
use slotcast_shard::script::job::{Answer, Job};
use slotcast_topology::change::Change;
use slotcast_topology::route::{Route, route};
use slotcast_topology::view::View;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::redirect::Redirect;
use slotcast_wire::reply::Reply;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::server::admin::all_nodes::is_for_all_nodes;
use crate::server::admin::backup::Backup;
use crate::server::connection::batch::Prepared;
use crate::server::dispatch::afar::Afar;
use crate::server::push::outbox::Outbox;
use crate::server::wait::confirmed::Confirmed;
use crate::server::wait::place::Place;
use crate::server::{SINGLE, Server, asker};

/// What a replica answers to a write without keys (FLUSHALL), for which it could not name one master. Redis's words.
const READ_ONLY: CommandError = CommandError::text("READONLY You can't write against a read only replica.");

/// Its client would take what one node leads for all there is.
const NO_BACKUP: CommandError = CommandError::text(
    "ERR A cluster's backup is fetched from its nodes' own ports: use redis-cli --cluster backup",
);

/// What became of a request.
pub enum Step {
    /// Its reply is written.
    Done,
    /// The reply is written; close the connection.
    Close,
    /// It is a write for a shard that this node leads: it has to go through the log.
    Propose(Arc<Shard>),
    /// A write to every shard this node leads (FLUSHALL).
    ProposeAll,
    /// At the standalone port: it takes more than one errand.
    Afar(Afar),
    /// A transaction to execute.
    Execute(Queued),
    /// Nobody is known to lead its slot: try again when the routes change, for a while.
    Park(u16),
    /// CLUSTER SETSLOT and GETKEYSINSLOT wait for a slot to move: try again when the routes change, for a long while.
    AwaitMove,
    /// The shard's lease has run out: confirm the leadership, then try again.
    Confirm(Arc<Shard>),
    /// WAIT, WAITAOF.
    Wait(Copies),
    /// XREAD BLOCK.
    Read(Box<Reading>),
    /// ACL SETUSER and its kin, in a cluster; with the request, which is asked for again.
    ChangeUsers(Box<(Wish, OwnedArgs)>),
    /// CLUSTER HEALTH.
    Examine,
    /// INVALIDATIONS CACHES.
    ListCaches,
    /// At the standalone port: a request for all nodes, which this one has accepted.
    AllNodes(Box<OwnedArgs>),
    /// CLUSTER MIGRATESLOTS and its kin.
    ChangeTopology(Box<Change>),
    /// CLUSTER PROMOTE … FORCE.
    TakeOver(String),
    /// A request that waits for an element.
    Queue(Box<Place>),
    /// Requests like this one are held back (CLIENT PAUSE): try again when they no longer are.
    Pause,
    /// A write finds memory short while keys are evicted: try again when there is room.
    AwaitRoom,
    /// A script that runs for long has its keys: try again when that may have ended.
    AwaitScript,
    /// A leader's script that is to run on a thread of its own.
    Aside(Box<Job>),
    /// A single node's script that goes on on a thread of its own.
    Script(oneshot::Receiver<Answer>),
    /// DEBUG SLEEP.
    Sleep(Duration),
    /// MIGRATE.
    Migrate(Box<Migration>),
    /// SAVE: wait for its end.
    Saved,
    /// SYNC: send the rest of this file, then close.
    Backup(Box<Backup>),
    /// Stop the server.
    Shutdown,
}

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
    /// The keys that the turn's reads looked up.
    pub lookups: Lookups,
    /// The scripts that were brought to a shard in this turn, by their SHA1.
    pub(super) lent: Vec<(GroupId, Box<[u8]>)>,
    /// Whose the scripts are that are to run later. With the first of them the turn ends.
    caller: Option<Arc<dyn Caller + Send + Sync>>,
    /// What this thread counts of commands.
    pub(super) calls: &'a [Figures],
    /// Requests that take longer go into the slow log.
    slower_than: Duration,
    /// LATENCY notes those that take as long as this; zero: none.
    notes_from: Duration,
    /// `maxmemory` is set, here or on a node with which this one shares a shard.
    pub(super) limits_memory: bool,
    pub(super) maxmemory: u64,
    pub(super) maxmemory_policy: EvictionPolicy,
    /// Every request is timed.
    times_all: bool,
    /// Requests are looked at before they begin: somebody looks on, or has them held back.
    is_attended: bool,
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
        let live = server.context.config.live();
        let (slower_than, notes_from) = (live.slowlog_log_slower_than, live.latency_monitor_threshold);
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
            lookups: Lookups::default(),
            lent: Vec::new(),
            caller: None,
            calls: server.context.metrics.calls.here(),
            slower_than,
            notes_from,
            limits_memory: server.limits_memory(&live),
            maxmemory: live.maxmemory,
            maxmemory_policy: live.maxmemory_policy,
            times_all: live.times_every_request(),
            is_attended: server.monitors.look_on() || server.context.clients.pause.is_on(now),
        }
    }

    /// One parsed request; `buf` begins where the previous one ended.
    #[inline]
    pub fn prepared(&mut self, prepared: &Prepared, buf: &[u8]) -> Step {
        let args = prepared.args(buf);
        let Some(entry) = prepared.entry else { return self.malformed(args) };
        if self.is_attended && !self.lets_pass(entry, args) {
            return Step::Pause;
        }
        let (mark, begun) = (self.out.len(), self.begin(entry));
        let mut step = if entry.session.is_none() && self.session.is_plain() {
            self.session.last_command = entry.name;
            self.on_keys(entry.command, args, prepared.slot)
        } else {
            self.request(args)
        };
        if begun.is_some() || self.out.get(mark) == Some(&b'-') {
            self.end(entry, args, begun, mark, &mut step);
        }
        step
    }

    /// One request that needs a closer look.
    fn request(&mut self, args: Args<'_>) -> Step {
        let mark = self.out.len();
        let entry = entry_of(args);
        let step = match &entry {
            Ok(entry) => self.guarded(entry, args),
            Err(error) => self.refuse(args, error),
        };
        if self.session.replies != Replies::On && matches!(step, Step::Done | Step::Close) {
            self.mute(entry.ok(), mark);
        }
        step
    }

    /// A request of a session that is not plain, or for the session itself.
    fn guarded(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        self.session.last_command = entry.name;
        if !self.session.login.is_authenticated() && !entry.command.flags.has(Flags::NO_AUTH) {
            self.spoil();
            return self.error(&NO_AUTH);
        }
        if let Err(denied) = self.session.admit(&self.server.context, entry, args) {
            self.spoil();
            return self.error(&denied.error(entry.name));
        }
        if let Err(error) = self.allowed_while_subscribed(entry) {
            self.spoil();
            return self.error(&error);
        }
        if let Err(error) = self.check_busy(entry, args) {
            self.spoil();
            return self.error(&error);
        }
        if self.session.transaction.is_open() && !entry.at_once {
            return self.queue(entry, args);
        }
        let step = match entry.session {
            Some(_) => self.session_command(entry, args),
            None => self.on_keys(entry.command, args, None),
        };
        let is_over = !matches!(
            step,
            Step::Park(_)
                | Step::AwaitMove
                | Step::AwaitRoom
                | Step::AwaitScript
                | Step::Confirm(_)
                | Step::Afar(_)
        );
        self.session.asking &= entry.name == "asking" || !is_over;
        // What CLIENT CACHING says holds for the request behind it and all CLIENT commands between them, as in Redis; or
        // for a whole transaction, which is over when it has been executed; so is a script that runs later.
        let runs_later = entry.command.runs_scripts() && matches!(step, Step::Propose(_) | Step::Aside(_));
        let lasts = runs_later || matches!(step, Step::Execute(_)) || self.session.transaction.is_open();
        self.session.tracking.caching &= !is_over || lasts || entry.name.starts_with("client|");
        step
    }

    fn session_command(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        let Some(run) = entry.session_at(self.session.port) else { return Step::Done };
        if let Err(step) = self.shard_channels(entry.command, args) {
            return step;
        }
        let (before, mark) = (self.listening(), self.out.len());
        let mut reply = Reply::new(self.out, self.session.proto);
        let verdict = run(self.session, &self.server.context, args, &mut reply);
        self.follow(&before);
        self.session.renew_rights(&self.server.context);
        self.follow_selection();
        self.follow_memory_settings();
        match verdict {
            Ok(Verdict::Replied) if self.session.port.standalone && is_for_all_nodes(entry) => {
                self.out.truncate(mark);
                Step::AllNodes(Box::new(args.iter().collect()))
            }
            Ok(Verdict::Replied) | Ok(Verdict::Tracking) => Step::Done,
            Ok(Verdict::Close) => Step::Close,
            Ok(Verdict::Shutdown) => Step::Shutdown,
            Ok(Verdict::Execute(queued)) => Step::Execute(self.admitted_now(queued)),
            Ok(Verdict::Watch(keys)) => self.watch(keys.as_args()),
            Ok(Verdict::Wait(copies)) => Step::Wait(copies),
            Ok(Verdict::Publish { sharded }) => {
                self.publish(sharded, args);
                Step::Done
            }
            Ok(Verdict::Read(reading)) => Step::Read(reading),
            Ok(Verdict::ChangeUsers(wish)) => Step::ChangeUsers(Box::new((*wish, args.iter().collect()))),
            Ok(Verdict::Examine) => Step::Examine,
            Ok(Verdict::ListCaches) => Step::ListCaches,
            Ok(Verdict::Migrate(migration)) => match self.target(entry.command, args, None) {
                Ok(_) => Step::Migrate(migration),
                Err(step) => step,
            },
            Ok(Verdict::AwaitMove) => Step::AwaitMove,
            Ok(Verdict::ChangeTopology(change)) => Step::ChangeTopology(change),
            Ok(Verdict::TakeOver(region)) => Step::TakeOver(region),
            Ok(Verdict::Monitor) => {
                self.session.monitors = true;
                self.server.monitors.add(self.outbox);
                Step::Done
            }
            Ok(Verdict::Sleep(time)) => Step::Sleep(time),
            Ok(Verdict::Saved) => Step::Saved,
            Ok(Verdict::Backup) if self.is_standalone() => self.error(&NO_BACKUP),
            Ok(Verdict::Backup) => match Backup::begin(self.server, self.out) {
                Ok(backup) => Step::Backup(Box::new(backup)),
                Err(error) => self.error(&error),
            },
            Err(error) => self.error(&error),
        }
    }

    /// Between MULTI and EXEC: checks what can be checked now, and collects.
    fn queue(&mut self, entry: &Entry, args: Args<'_>) -> Step {
        if entry.command.flags.has(Flags::NO_MULTI) {
            self.spoil();
            return self.error(&CommandError::text("ERR Command not allowed inside a transaction"));
        }
        match self.shard_channels(entry.command, args) {
            Err(step @ Step::Park(_)) => return step,
            Err(step) => {
                self.spoil();
                return step;
            }
            Ok(()) => {}
        }
        if entry.session.is_none() {
            let shard = match self.target(entry.command, args, None) {
                Ok((shard, _)) => shard,
                Err(step @ (Step::Park(_) | Step::Confirm(_))) => return step,
                Err(step) => {
                    self.spoil();
                    return step;
                }
            };
            if entry.command.flags.has(Flags::DENYOOM)
                && let Some(shard) = shard
                && let Err(error) = self.may_queue(shard, entry.command, args)
            {
                self.spoil();
                return self.error(&error);
            }
        }
        match self.session.transaction.queue(args) {
            Ok(()) => self.reply().simple("QUEUED"),
            Err(_) => return self.error(&CommandError::text("ERR Transaction is too large")),
        }
        self.count_queued(entry);
        Step::Done
    }

    /// A data command: to its shard.
    #[inline]
    fn on_keys(&mut self, command: &'static Command, args: Args<'_>, slot: Option<u16>) -> Step {
        if slot.is_none()
            && self.is_standalone()
            && let Some(afar) = self.afar(command, args)
        {
            return Step::Afar(afar);
        }
        if command.flags.has(Flags::ALLOW_BUSY) && self.server.scripts.are_any() {
            return self.about_scripts(command, args);
        }
        let (shard, needs) = match self.target(command, args, slot) {
            Ok(target) => target,
            Err(step) => return step,
        };
        if let Some(Err(step)) = shard.map(|shard| self.wait_for_script(shard, &needs)) {
            return step;
        }
        if let Err(error) = self.admit_to_journal(command) {
            return self.error(&error);
        }
        if command.runs_scripts() {
            if let Some(Err(error)) = shard.map(|shard| self.keeps_queues_short(shard, command, args)) {
                return self.error(&error);
            }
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
                && let Err(step) = self.read_anywhere(shard)
            {
                return step;
            }
            return self.read(shard, command, args, &needs);
        }
        if self.may_grow(shard, command, args) {
            if let Err(error) = self.keeps_short(shard, command, args) {
                return self.error(&error);
            }
            if let Err(shortage) = self.room(shard) {
                return self.short_of(shortage);
            }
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
        written.map_or(Step::AwaitScript, |()| Step::Done)
    }

    /// The keyspace in which this thread would execute a command on a slot. None for what goes through a log.
    #[inline]
    pub fn keyspace_of(&self, command: &Command, slot: u16) -> Option<&'a Keyspace> {
        let shard = match &self.view {
            None => self.single,
            Some(_) if command.is_write() => None,
            Some(view) => self.shards.get(&view.topology.slots.owner(slot)?),
        };
        shard.map(|shard| &*shard.keyspace)
    }

    /// Where a data command belongs: its shard (none: it walks all this node leads) and the slots it needs there.
    /// `slot`: that of its only key, if it is known already.
    #[inline]
    pub fn target(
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
            Needs::Slots(_) => Err(self.redirect(&Redirect::CrossSlot)),
            // It has keys, and comes to others in any slot.
            Needs::Everything if !command.keys.is_empty() => Err(self.error(&refusal(command, args))),
            _ if self.session.port.replica && command.is_write() && !command.runs_scripts() => {
                Err(self.error(&READ_ONLY))
            }
            // In a transaction even a script that only reads may come into the log.
            _ if (command.is_write() || command.runs_scripts()) && self.is_too_new(command, args) => {
                Err(self.error(&CommandError::too_new(command.name)))
            }
            _ if self.would_miss_a_shard(command, args) => Err(Step::Park(0)),
            Needs::Nothing | Needs::AtLeast(_) | Needs::Everything => Ok((None, needs)),
        }
    }

    /// The shard that serves a slot here, or what to answer.
    pub fn shard_of(&mut self, slot: u16, readonly: bool) -> Result<&'a Arc<Shard>, Step> {
        let Some(view) = &self.view else { return self.single.ok_or(Step::Park(slot)) };
        if self.is_standalone() {
            return self.holder_of(slot).and_then(|shard| self.current(shard).map(|()| shard));
        }
        let shards = self.shards;
        match route(view, slot, readonly, self.session.port) {
            Route::Lead(group) => {
                let shard = shards.get(&group).filter(|shard| shard.ownership.serves(slot));
                self.under_lease(shard.ok_or(Step::Park(slot))?)
            }
            Route::Follow(group) => {
                let has_slot = |shard: &Arc<Shard>| self.has_come(shard, slot) && self.is_fresh(shard);
                match shards.get(&group).filter(|shard| has_slot(shard)) {
                    Some(shard) => Ok(shard),
                    None => self.shard_of(slot, false),
                }
            }
            Route::Redirect(_) if self.is_coming(slot) => Err(Step::Park(slot)),
            Route::Redirect(leader) => Err(self.moved(slot, leader)),
            Route::Park => Err(Step::Park(slot)),
        }
    }

    #[inline]
    fn read(&mut self, shard: &Arc<Shard>, command: &'static Command, args: Args<'_>, needs: &Needs) -> Step {
        let (occasion, mark, moment) =
            (self.occasion(shard), self.out.len(), shard.keyspace.reserved.moment());
        let reply = &mut Reply::new(self.out, self.session.proto);
        let Lookups { hits, misses } = shard.read((command, args), needs, occasion, reply);
        // Asked behind the read: if the slot is still here, it was so before.
        if let Some(slot) = shard.ownership.missing(needs) {
            self.out.truncate(mark);
            return Step::Park(slot);
        }
        // A single node's script may have let go of the lock half done.
        if self.single.is_some() && shard.keyspace.reserved.has_been_since(moment) {
            self.out.truncate(mark);
            return Step::AwaitScript;
        }
        if self.is_revoked(shard.id) {
            self.out.truncate(mark);
            return Step::Confirm(shard.clone());
        }
        self.lookups.hits += hits;
        self.lookups.misses += misses;
        Step::Done
    }

    fn watch(&mut self, args: Args<'_>) -> Step {
        for key in args.from(1).iter() {
            let slot = slotcast_wire::slot::slot_of(key);
            if self.is_standalone() && self.is_relayed(slot) {
                return Step::Afar(Afar::Watch);
            }
            let shard = match self.shard_of(slot, false) {
                Ok(shard) => shard,
                Err(step) => return step,
            };
            let stamp = shard.lock(&Needs::Slot(slot), self.time_of(shard)).stamp(key);
            // Asked behind it, as for a read.
            if !shard.ownership.serves(slot) {
                return Step::Park(slot);
            }
            if self.is_revoked(shard.id) {
                return Step::Confirm(shard.clone());
            }
            let watched = Watched { database: self.session.database, key: key.into(), stamp };
            if self.session.transaction.watch(watched).is_err() {
                return self.error(&CommandError::text("ERR Too many watched keys"));
            }
        }
        self.reply().ok();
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

    /// Whether some nodes of the cluster would not understand a request in their logs.
    pub(super) fn is_too_new(&self, command: &Command, args: Args<'_>) -> bool {
        let Some(View { topology, .. }) = self.view.as_deref() else { return false };
        let needed =
            || command.version_of(args).max(self.session.permit(command).map_or(0, |_| permit::SINCE));
        topology.version < NEWEST && needed() > topology.version && !topology.nodes.is_empty()
    }

    /// Where replies go.
    pub fn reply(&mut self) -> Reply<'_> {
        Reply::new(self.out, self.session.proto)
    }

    /// Answers with an error.
    pub fn error(&mut self, error: &CommandError) -> Step {
        self.reply().error(&error.0);
        Step::Done
    }

    /// Answers that the request belongs elsewhere.
    pub fn redirect(&mut self, redirect: &Redirect) -> Step {
        self.reply().error(&redirect.to_string());
        Step::Done
    }

    /// Sends the client to the node that leads a slot.
    pub fn moved(&mut self, slot: u16, leader: NodeId) -> Step {
        let Some(node) = self.view.as_ref().and_then(|view| view.topology.nodes.get(&leader)) else {
            return Step::Park(slot);
        };
        let naming = Naming::of(&self.server.context, &self.session.client);
        self.redirect(&naming.moved(slot, node, self.session.port.tls))
    }
}
