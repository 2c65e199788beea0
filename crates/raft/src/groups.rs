//! The directory of all groups with a member on this node: starts members and delivers what the bus brings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join};
use openraft::{Config, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_event_loop::class::Class;
use slotcast_event_loop::in_class;
use slotcast_event_loop::stage::Stage;
use slotcast_net::bus::Bus;
use tokio::runtime::Handle;
use tokio::sync::{Notify, RwLock, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::format::wire::{self, Answer, RAFT_SERVICE};
use crate::group::Group;
use crate::halt::Skips;
use crate::machine::Machine;
use crate::member::driver;
use crate::member::inside::{Inside, Members};
use crate::member::queue::Queue;
use crate::recovery::abandoned::set_entries_aside;
use crate::recovery::doubt::Doubt;
use crate::recovery::era::Descent;
use crate::recovery::recovering::resolve_doubt;
use crate::recovery::restore::{RestoreError, restore};
use crate::recovery::witness::{Eligibility, Witnesses};
use crate::rpc::client::Outside;
use crate::rpc::inbox::Inbox;
use crate::rpc::network::{Factory, SNAPSHOTS_AT_ONCE};
use crate::runtime;
use crate::runtime::serial::Serial;
use crate::runtime::types::Entry;
use crate::space;
use crate::space::budget::DiskBudget;
use crate::state::{GroupError, GroupOptions, GroupState, Timing};
use crate::storage::applier::{Applier, Progress};
use crate::storage::kept::Kept;
use crate::storage::log_store::LogStore;
use crate::storage::shrinking;
use crate::storage::snapshot_file::{self, SnapshotDir};
use crate::storage::state_machine::Adapter;
use crate::wal::Key;
use crate::wal::disk::{Disk, is_shortage, off_loop};
use crate::wal::flush::Condition;
use crate::wal::log::{STOP_TIMEOUT, Wal};
use crate::wal::scan::Found;

/// Entries of one append request, at most (their bytes are bounded by the log store).
const MAX_ENTRIES: u64 = 512;
/// Between two looks whether the witnesses have to hear something.
const WITNESS_PACE: Duration = Duration::from_secs(1);
/// A node that a witness has accused tells its own mark again once its members have been free of doubt for so long. Until then a
/// restart is accused again.
const CLEARED_AFTER: Duration = Duration::from_secs(10);

/// For the sync before files are discarded; it is asked for again.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

/// All groups with a member on this node. A cheap handle.
#[derive(Clone)]
pub struct Groups {
    bus: Bus,
    members: Arc<Members>,
    sending: Arc<Semaphore>,
    saving: Arc<Semaphore>,
    budget: Arc<DiskBudget>,
    skips: Arc<Skips>,
    durable: Option<Arc<Durable>>,
}

/// What outlasts the process, and did.
struct Durable {
    wal: Wal,
    past: Mutex<BTreeMap<Key, Found>>,
    /// For so long the earlier process may have promised leaders to vote for nobody else.
    promised: Duration,
    witnesses: Arc<Witnesses>,
    /// Shared by the members that are being started.
    starting: RwLock<()>,
}

impl Groups {
    /// An empty directory that serves Raft's calls on `bus`; its members' logs are in memory.
    pub fn new(bus: Bus) -> Groups {
        Groups::with(bus, None)
    }

    /// The same with members whose logs are kept in `wal`; one that is started under the id it had in `past` goes on
    /// where it stopped, in doubt if its log may lack its end (`raft/recovery/doubt`). `promised`: the
    /// [`Timing::election_max`] that it had then. `draw`: random.
    pub fn durable(bus: Bus, wal: Wal, past: BTreeMap<Key, Found>, promised: Duration, draw: u64) -> Groups {
        let witnesses = Witnesses::begin(&bus, wal.disk(), draw);
        Groups::with(
            bus,
            Some(Arc::new(Durable {
                wal,
                past: Mutex::new(past),
                promised,
                witnesses,
                starting: RwLock::new(()),
            })),
        )
    }

    /// Tells the nodes that share a group with this one how far its disk has come, for ever (`raft/recovery/witness`).
    pub async fn keep_witnesses(self) {
        let Some(Durable { wal, witnesses, starting, .. }) = self.durable.as_deref() else { return };
        let mut clear_since = None;
        loop {
            let members = self.all();
            let is_clear = witnesses.is_accused()
                && starting.try_write().is_ok()
                && members.iter().all(|it| it.0.outside.eligibility.is_clear());
            clear_since = clear_since.or(Some(Instant::now())).filter(|_| is_clear);
            let is_cleared = clear_since.is_some_and(|since| since.elapsed() >= CLEARED_AFTER);
            let mut nodes = BTreeSet::new();
            for member in members {
                nodes.extend(member.0.state.borrow().voters.values().map(|voter| voter.node));
            }
            witnesses.keep_up(wal, nodes, is_cleared || !witnesses.is_accused()).await;
            let _ = timeout_at(self.bus.tick(WITNESS_PACE), witnesses.news.notified()).await;
        }
    }

    /// Keeps the log and the `snapshots` within their volume (`raft/space`) and in step with states that shrink, for ever.
    pub async fn keep_disk_budget(self, snapshots: Arc<dyn Disk>) {
        if let Some(wal) = self.wal() {
            let shrinking = shrinking::watch(self.bus.clone(), self.members.clone());
            join(space::watch::watch(self.bus, wal, snapshots, self.members, self.budget), shrinking).await;
        }
    }

    /// What writes ask for room on the disk.
    pub fn disk_budget(&self) -> Arc<DiskBudget> {
        self.budget.clone()
    }

    /// Brings all to the disk, and says that the node has stopped in order. Its members must have stopped.
    pub async fn stop(&self) -> io::Result<()> {
        let Some(durable) = &self.durable else { return Ok(()) };
        timeout(STOP_TIMEOUT, durable.witnesses.write())
            .await
            .map_err(|_| io::Error::other("the disk does not answer"))?;
        durable.wal.stop()
    }

    fn with(bus: Bus, durable: Option<Arc<Durable>>) -> Groups {
        let members = Arc::<Members>::default();
        let directory = members.clone();
        bus.serve_in_parallel(
            RAFT_SERVICE,
            Arc::new(move |from, body| Box::pin(answer(directory.clone(), from, body))),
        );
        let sending = Arc::new(Semaphore::new(SNAPSHOTS_AT_ONCE));
        let saving = Arc::new(Semaphore::new(1));
        Groups { bus, members, sending, saving, budget: Arc::default(), skips: Arc::default(), durable }
    }

    /// Starts a member. Its tasks run on the calling runtime; a member that is new to its group does nothing
    /// until it is named in [`Group::initialize`] or added by the leader. `Stopped`: it has been here before, but
    /// cannot go on; it must be replaced by a new one, unless the disk has failed. `Halted`: it must not be started again
    /// by this process. `Unavailable`: the system is short of something; try again.
    pub fn start(
        &self,
        options: GroupOptions,
        machine: Box<dyn Machine>,
    ) -> BoxFuture<'_, Result<Group, GroupError>> {
        // Boxed, so that openraft is compiled once, here, and not again in every crate that awaits this.
        Box::pin(self.begin(options, machine))
    }

    async fn begin(&self, options: GroupOptions, machine: Box<dyn Machine>) -> Result<Group, GroupError> {
        let refused = |why: String| GroupError::Refused(why);
        if self.group(options.group).is_some() {
            return Err(refused(format!("a member of {} runs here already", options.group)));
        }
        let config = config(&options)
            .validate()
            .map_err(|error| refused(format!("these timings do not go together: {error}")))?;
        let _starting = self.durable.as_ref().map(|durable| durable.starting.try_read());
        let progress = Arc::<Progress>::default();
        let kept = Kept::new(SnapshotDir::of(&options), self.wal(), self.sending.clone());
        let kept = Arc::new(kept.within(self.disk_budget(), &*machine));
        let outside = Arc::new(self.outside(&options, &*machine, progress.clone()));
        let (network, inbox) =
            (Factory(outside.clone()), Inbox::new(machine.stager(), machine.workers(), kept.clone()));
        if let Some(later) = self.later_member(&options) {
            let why =
                format!("member {later} of {} was here since: this topology is an old one", options.group);
            return Err(refused(why));
        }
        let (there, skips) = (kept.clone(), (options.group, self.skips.clone()));
        let opening = move || Applier::open(machine, &there, progress, skips).map_err(RestoreError::from);
        let (applier, log) = self.restored(&options, &outside.eligibility, opening).await?;
        outside.log.get_or_init(|| log.clone());
        // A machine without workers is applied by openraft's tasks, and shares its state with the cluster's other tasks.
        let class = if applier.workers().are_inline() { Class::Control } else { Class::Raft };
        let serial = Serial::new(class, Stage::named(format_args!("raft_{}", options.group.0)));
        let adapter = Adapter::new(applier, kept.clone());
        let applier = adapter.applier.clone();
        let raft = Raft::new(options.member, Arc::new(config), network, log.clone(), adapter);
        let raft = serial.clone().run(raft).await.map_err(|error| GroupError::Stopped(error.to_string()))?;
        kept.run();
        let inside = Arc::new(Inside {
            raft,
            serial,
            log,
            log_limit: AtomicUsize::new(usize::MAX),
            backlog_limit: AtomicUsize::new(0),
            throttle: Default::default(),
            lease: outside.lease.clone(),
            outside,
            state: watch::Sender::new(GroupState::default()),
            lease_ends: Mutex::default(),
            transfer: Default::default(),
            pledges: Arc::default(),
            queue: Mutex::new(Queue::default()),
            wake: Notify::new(),
            stopped: AtomicBool::new(false),
            rests: AtomicBool::new(false),
            fetching: Default::default(),
            descent: Descent::default(),
            applier,
            condemned: OnceLock::new(),
            inbox,
            kept,
            saving: self.saving.clone(),
            runtime: Handle::current(),
            members: self.members.clone(),
            options,
        });
        self.members.write().insert(inside.options.group, inside.clone());
        inside.spawn(driver::drive(inside.clone()));
        if inside.outside.eligibility.doubt.lock().is_some() {
            inside.spawn(resolve_doubt(inside.clone()));
        }
        Ok(Group(inside))
    }

    fn outside(&self, options: &GroupOptions, machine: &dyn Machine, progress: Arc<Progress>) -> Outside {
        Outside {
            bus: self.bus.clone(),
            group: options.group,
            member: options.member,
            floor: AtomicU64::new(0),
            must_purge: AtomicBool::new(false),
            cuts: Mutex::default(),
            transfers: AtomicU64::new(0),
            lease: progress.lease.clone(),
            promises: options.timing.election_max,
            clock: machine.clock(),
            continuity: machine.continuity(),
            eligibility: Eligibility::default(),
            answered: Mutex::default(),
            progress,
            is_awaited: AtomicBool::new(false),
            hurried: Default::default(),
            holding: Default::default(),
            quorum: Default::default(),
            read_for: Default::default(),
            echoes: Mutex::default(),
            disk: Mutex::default(),
            log: OnceLock::new(),
        }
    }

    /// A member's state and log: as they were when it stopped, or empty. `eligibility` is told whether the log may lack its end.
    async fn restored(
        &self,
        options: &GroupOptions,
        eligibility: &Eligibility,
        open: impl FnOnce() -> Result<(Applier, Vec<Entry>), RestoreError> + Send + 'static,
    ) -> Result<(Applier, LogStore), RestoreError> {
        let Some(durable) = &self.durable else { return Ok((open()?.0, LogStore::default())) };
        let (wal, key) = (durable.wal.clone(), (options.group, options.member));
        wal.succeed(key);
        let found = Arc::new(durable.past.lock().remove(&key));
        let (blocks, there) = (wal.blocks(), found.clone());
        let work = move || {
            let (mut applier, rest) = open()?;
            let log = restore(
                (&mut applier, rest),
                (wal, key),
                Option::as_ref(&there).unwrap_or(&Found::default()),
            )?;
            Ok((applier, log))
        };
        let restored: Result<_, RestoreError> = match blocks {
            true => {
                spawn_blocking(work).await.unwrap_or_else(|error| Err(RestoreError::Unreadable(error.into())))
            }
            false => work(),
        };
        match restored.as_ref().err().and_then(RestoreError::disk_error) {
            Some(error) if is_shortage(error) => {
                durable.past.lock().extend(Option::clone(&found).map(|it| (key, it)))
            }
            Some(error) => durable.wal.fail(error),
            None => {}
        }
        // It may have promised a leader not to vote for another within the lease, even before its first record was written.
        if found.is_some() || !durable.promised.is_zero() {
            sleep_until(self.bus.begun() + options.timing.election_max.max(durable.promised)).await;
        }
        let Some(found) = Option::as_ref(&found) else { return restored };
        let (applier, log) = restored?;
        eligibility.restored(durable.witnesses.clone());
        match options.group {
            _ if !found.doubted => {}
            _ if found.forgetful => *eligibility.doubt.lock() = Some(Doubt::forgetful(log.term())),
            // All that the metadata group has acknowledged was on the disk.
            GroupId::META => log.note_forgetful(false),
            _ => *eligibility.doubt.lock() = Some(Doubt::new(log.term())),
        }
        Ok((applier, log))
    }

    /// Member ids are handed out in ascending order: one that is lower than one that was here is over and forgotten.
    fn later_member(&self, options: &GroupOptions) -> Option<MemberId> {
        let durable = self.durable.as_ref()?;
        let others = durable.wal.others_of((options.group, options.member));
        others.into_iter().map(|(_, member)| member).find(|other| *other > options.member)
    }

    /// Whether files may go because of the topology: a restart would find it. On a full disk they may, to make room for it.
    pub async fn has_stored_topology(&self) -> bool {
        let Some(wal) = self.wal() else { return true };
        let is_full = *wal.condition().borrow() == Condition::Full;
        is_full || matches!(timeout(STORE_TIMEOUT, wal.flush()).await, Ok(Ok(())))
    }

    /// Lets go of what a member has on the disk that belongs to its group no more and doesn't run.
    pub async fn discard(&self, options: &GroupOptions) {
        let Some(durable) = &self.durable else { return };
        let key = (options.group, options.member);
        if let Some(dir) = SnapshotDir::of(options)
            && let Err(error) = dir.clear().await
        {
            tracing::warn!(
                "{}: a snapshot of this node's former replica stays on the disk: {error}",
                options.group
            );
        }
        if let Err(error) = durable.wal.retire(key).await {
            tracing::warn!("{}: what this node's replica had stays on the disk: {error}", options.group);
        }
    }

    /// Whether a member has a snapshot to begin with.
    pub async fn has_beginning(options: &GroupOptions) -> Result<bool, GroupError> {
        let Some(dir) = SnapshotDir::of(options) else { return Ok(false) };
        dir.has_any().await.map_err(|error| GroupError::Unavailable(error.to_string()))
    }

    /// Sets the snapshots of a member aside that cannot go on with them, before another takes its place.
    pub async fn set_aside(&self, options: &GroupOptions) -> Result<(), GroupError> {
        let Some(dir) = SnapshotDir::of(options) else { return Ok(()) };
        dir.set_aside().await.map_err(|error| GroupError::Unavailable(error.to_string()))
    }

    /// Sets aside all that a member has on the disk whose group was given up, and lets go of it. It must not run.
    pub async fn abandon(&self, options: &GroupOptions) -> Result<(), GroupError> {
        let Some(wal) = self.wal() else { return Ok(()) };
        let key = (options.group, options.member);
        let unavailable = |error: io::Error| GroupError::Unavailable(error.to_string());
        // The topology that says so goes first, or a restart could start the member without its files.
        if *wal.condition().borrow() == Condition::Full {
            return Err(GroupError::Unavailable("the disk is full".into()));
        }
        let flushed = timeout(STORE_TIMEOUT, wal.flush()).await;
        flushed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())).map_err(unavailable)?;
        off_loop(&wal.disk(), move |disk| set_entries_aside(disk, key)).await.map_err(unavailable)?;
        self.set_aside(options).await?;
        self.discard(options).await;
        Ok(())
    }

    /// The members of which there are entries or snapshots on the disk.
    pub async fn remains(&self, snapshots: Option<&Arc<dyn Disk>>) -> io::Result<BTreeSet<Key>> {
        let Some(durable) = &self.durable else { return Ok(BTreeSet::new()) };
        let files = match snapshots {
            Some(disk) => off_loop(disk, snapshot_file::members).await?,
            None => Vec::new(),
        };
        Ok(durable.wal.members().into_iter().chain(files).collect())
    }

    /// Removes all snapshots, or sets them aside if they are to be `kept`: their members are over. Blocking.
    pub fn clear_snapshots(disk: &dyn Disk, kept: bool) -> io::Result<()> {
        snapshot_file::clear_all(disk, kept)
    }

    /// Has members leave these entries out, now and when they replay their logs: group, index and checksum of a
    /// [panic](crate::halt::Halt::Panic).
    pub fn skip(&self, entries: impl Iterator<Item = (GroupId, u64, u32)>) {
        *self.skips.0.write() = entries.collect();
    }

    /// The write-ahead log, if there is one.
    pub fn wal(&self) -> Option<Wal> {
        self.durable.as_ref().map(|durable| durable.wal.clone())
    }

    /// Whether the disk has failed. Members that stop then are not to be replaced: the next process goes on with what they have.
    pub fn has_disk_failed(&self) -> bool {
        self.durable.as_ref().is_some_and(|durable| durable.wal.has_failed())
    }

    /// This node's member of a group.
    pub fn group(&self, group: GroupId) -> Option<Group> {
        self.members.read().get(&group).cloned().map(Group)
    }

    /// All members on this node.
    pub fn all(&self) -> Vec<Group> {
        self.members.read().values().cloned().map(Group).collect()
    }
}

/// Makes the election jitter of groups on this thread a function of `seed`, so that a simulation replays.
pub fn seed_elections(seed: u64) {
    runtime::seed(seed);
}

async fn answer(members: Arc<Members>, from: NodeId, body: Bytes) -> Bytes {
    let refused = |why: String| wire::encode_answer(&Answer::Refused(why));
    let (to, message) = match wire::decode(body) {
        Ok(decoded) => decoded,
        Err(error) => return refused(error.to_string()),
    };
    let member = members.read().get(&to.group).cloned();
    match member.filter(|there| there.options.member == to.member) {
        // The metadata group shares its state with the cluster's other tasks.
        Some(there) if to.group == GroupId::META => {
            let serial = there.serial.clone();
            let answered = Box::pin(async move { there.answer(from, message).await });
            Box::pin(in_class(Class::Control, serial.run(answered))).await
        }
        Some(there) => there.serial.clone().run(pin!(there.answer(from, message))).await,
        None => refused(format!("no member {} of {} lives here", to.member, to.group)),
    }
}

fn config(options: &GroupOptions) -> Config {
    let Timing { heartbeat, election_min, election_max, .. } = options.timing;
    let (heartbeat, election_min) = (heartbeat.as_millis() as u64, election_min.as_millis() as u64);
    // A busy leader needs no heartbeats of their own, as long as three of them fit an election timeout.
    let quiet = heartbeat / 2;
    let suppress = election_min > quiet + heartbeat + heartbeat / 4;
    Config {
        cluster_name: options.group.to_string(),
        heartbeat_interval: heartbeat,
        heartbeat_min_interval: Some(if suppress { quiet } else { 0 }),
        election_timeout_min: election_min,
        election_timeout_max: election_max.as_millis() as u64,
        // The driver does what openraft's timers would.
        enable_tick: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // A member that comes back is never a leader without an election: it may lack what it wrote last.
        enable_leader_restore: Some(false),
        // A member whose machine died may lack what it had acknowledged; it is fed again.
        allow_log_reversion: Some(true),
        // Snapshots are cut when a follower needs one, and the log is purged by bytes (the driver).
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: MAX_ENTRIES,
        install_snapshot_timeout: 60_000,
        ..Config::default()
    }
}
