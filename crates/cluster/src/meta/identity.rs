//! This node's life: its incarnation, how far it has come, its member of the metadata group.
//!
//! All transitions are here. A life that ends takes its incarnation and its member id along; the next one has
//! others, so nothing that was lost can be mistaken for still being there.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;
use rand::Rng;
use rand::rngs::StdRng;
use slotcast_base::id::{GroupId, MemberId, NodeId};
use slotcast_base::version::{self, understood};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::Peer;
use slotcast_raft::group::Group;
use slotcast_raft::groups::Groups;
use slotcast_raft::space::budget::DiskBudget;
use slotcast_raft::state::{GroupError, GroupOptions, Member, Timing};
use slotcast_raft::wal::disk::{Disk, SHORTAGE_PAUSE, off_loop};
use slotcast_raft::wal::log::Wal;
use slotcast_raft::wal::recovery::set_aside;
use slotcast_topology::gathering::Gathering;
use slotcast_topology::health::loss::GONE;
use slotcast_topology::health::report::{Difference, Position};
use slotcast_topology::{Node, Ports, Topology};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::meta::location::Location;
use crate::meta::machine::{MetaMachine, Publisher};
use crate::meta::memo::Memo;
use crate::meta::memory::{Memory, Note};
use crate::meta::message::{ClusterId, Hello, Phase, Plan, hello};
use crate::meta::reservations::Reservations;
use crate::meta::sizes::SizeSource;

/// Bytes of log that the metadata group keeps for members that lag, at most; a topology of many nodes is some kilobytes.
pub const LOG_BYTES: usize = 4 << 20;

/// A node that cannot go on says so this often.
const REMIND: Duration = Duration::from_secs(10);

/// A cluster that misses a node calls twice a second; one that has not for so long does not call any more.
const CALLS: Duration = Duration::from_secs(2);

/// What does not change from life to life.
#[derive(Clone, Debug)]
pub struct Site {
    /// This node.
    pub me: NodeId,
    /// Where it stands; empty: at home, like all that name no region.
    pub region: String,
    /// How fast groups fail over.
    pub timing: Timing,
    /// Bytes of log that the metadata group keeps for members that lag.
    pub log_bytes: usize,
    /// Where members keep their snapshots; `None`: nowhere.
    pub snapshots: Option<Arc<dyn Disk>>,
    /// How long a node must have been silent before an empty one at another address gets its place.
    pub replace_after: Duration,
}

impl Site {
    /// See [`Memory::promised_millis`].
    pub fn promised_millis(&self) -> u64 {
        self.timing.election_max.as_millis() as u64
    }
}

/// The current life of this node. Shared between those who ask and those who answer.
pub struct NodeIdentity {
    /// See there.
    pub site: Site,
    /// Where it is.
    pub location: Arc<Location>,
    /// To the other nodes.
    pub bus: Bus,
    /// What tools say to a node that belongs to no cluster yet.
    pub gathering: Arc<Gathering>,
    pub(super) groups: Groups,
    publisher: Publisher,
    rng: Mutex<StdRng>,
    life: watch::Sender<Life>,
    /// Held by who ends a life, and while one is noted or its member of the metadata group starts.
    ending: tokio::sync::Mutex<()>,
    waits: watch::Sender<Option<String>>,
    /// Whom this node has promised not to go on alone, and when (`meta/alone`).
    pub(super) promised: Mutex<Option<(NodeId, Instant)>>,
    /// Held while the node goes over into another cluster.
    pub(super) calls: tokio::sync::Mutex<()>,
    /// Nodes of the cluster that it is to join, whatever its seeds say.
    summoned: Mutex<BTreeSet<SocketAddr>>,
    /// The last node of another cluster than this one's that has missed somebody here, and when.
    caller: Mutex<Option<(ClusterId, SocketAddr, Instant)>>,
    /// The node has resumed a life, and has yet to open the replicas that it had. They must not be taken for lost.
    pub(crate) is_loading: AtomicBool,
    /// The copies here that cannot go on, and why.
    pub(crate) stopped: Mutex<BTreeMap<GroupId, String>>,
    /// Those of them whose files are damaged.
    pub(crate) damaged: Mutex<BTreeSet<GroupId>>,
    /// What decides whether this life's files may be served, or removed.
    pub(super) memo: Mutex<Memo>,
    /// The entries at which some of those have panicked.
    pub(crate) panics: Mutex<BTreeMap<GroupId, Position>>,
    /// Replicas here that have differed from others.
    pub(crate) differences: Mutex<BTreeMap<GroupId, Difference>>,
    /// For how long this node's disk has been bad.
    pub(crate) bad_disk_for: Mutex<Option<Duration>>,
    /// While this node leads the metadata group: the nodes that are to lose their replicas because their disks stay bad.
    pub(crate) bad_disks: Mutex<BTreeSet<NodeId>>,
    /// Tells how full the nodes are.
    pub(crate) sizes: SizeSource,
    pub(crate) reservations: Arc<Reservations>,
}

/// See the module.
#[derive(Clone)]
pub struct Life {
    /// Never used before.
    pub incarnation: u64,
    /// How far it has come.
    pub phase: Phase,
    /// What the node agreed to, if it took part in forming the cluster.
    pub plan: Option<Arc<Plan>>,
    /// Its member of the metadata group, as soon as that runs.
    pub group: Option<Group>,
    /// What an earlier process noted of this life, if one began it.
    pub resumed: Option<Memory>,
}

impl Life {
    fn new(rng: &Mutex<StdRng>) -> Life {
        let incarnation = rng.lock().next_u64();
        Life { incarnation, phase: Phase::Empty, plan: None, group: None, resumed: None }
    }

    fn remembered(memory: Memory) -> Life {
        let (incarnation, phase) = (memory.node.incarnation, Phase::Member(memory.cluster));
        let plan = memory.plan.clone().map(Arc::from);
        Life { incarnation, phase, plan, group: None, resumed: Some(memory) }
    }
}

impl NodeIdentity {
    /// The life that is remembered, or the first one, empty.
    pub fn new(
        site: Site,
        location: Arc<Location>,
        bus: Bus,
        groups: Groups,
        publisher: Publisher,
        rng: StdRng,
        memory: Option<Memory>,
    ) -> NodeIdentity {
        let rng = Mutex::new(rng);
        let life = watch::Sender::new(memory.map_or_else(|| Life::new(&rng), Life::remembered));
        let (ending, waits, gathering) = (Default::default(), watch::Sender::new(None), Arc::default());
        let (promised, calls, summoned, caller, stopped, panics) = Default::default();
        NodeIdentity {
            site,
            location,
            bus,
            gathering,
            groups,
            publisher,
            rng,
            life,
            ending,
            waits,
            promised,
            calls,
            summoned,
            caller,
            stopped,
            panics,
            is_loading: AtomicBool::new(false),
            damaged: Mutex::default(),
            memo: Mutex::default(),
            differences: Mutex::default(),
            bad_disk_for: Mutex::default(),
            bad_disks: Mutex::default(),
            sizes: SizeSource::default(),
            reservations: Arc::default(),
        }
    }

    /// The current life, and each change of it.
    pub fn life(&self) -> watch::Receiver<Life> {
        self.life.subscribe()
    }

    /// What the node waits for before it belongs to a cluster, in words for the operator.
    pub fn waits(&self) -> watch::Receiver<Option<String>> {
        self.waits.subscribe()
    }

    /// Says so.
    pub fn wait_for(&self, why: Option<&str>) {
        self.waits.send_if_modified(|waits| {
            let changed = waits.as_deref() != why;
            *waits = why.map(str::to_owned);
            changed
        });
    }

    /// The metadata group's state as this node has it.
    pub fn topology(&self) -> watch::Receiver<Arc<Topology>> {
        self.publisher.subscribe()
    }

    /// Nodes that have not answered, or have had a bad disk, for so long that others are to take over what they have.
    pub fn silent(&self, topology: &Topology) -> BTreeSet<NodeId> {
        let others = topology.nodes.keys().copied().filter(|id| *id != self.site.me);
        // A node whose shards were abandoned has nothing that is worth waiting for, and would be given replicas to even things out.
        let is_written_off = |id: NodeId| {
            !topology.abandoned.is_empty()
                && topology.shards.values().all(|shard| shard.member_on(id).is_none())
        };
        let is_long = |id, silent| silent >= self.site.replace_after || silent >= GONE && is_written_off(id);
        others
            .filter(|id| {
                self.bus.find(*id).is_err_and(|silent| is_long(*id, silent))
                    || self.bad_disks.lock().contains(id)
            })
            .collect()
    }

    /// This node's member of the metadata group.
    pub fn group(&self) -> Option<Group> {
        self.life.borrow().group.clone()
    }

    /// A number out of this node's lots.
    pub fn draw(&self) -> u64 {
        self.rng.lock().next_u64()
    }

    /// Who this node says it is.
    pub fn hello(&self) -> Hello {
        let known = self.publisher.borrow().version;
        let life = self.life.borrow();
        Hello {
            id: self.site.me,
            node: self.node(life.incarnation, known),
            phase: life.phase,
            bad_disk_seconds: self.bad_disk_for.lock().map(|time| time.as_secs()),
            is_stopping: self.bus.is_stopping(self.site.me),
        }
    }

    /// This node in one of its lives, as nodes understand it that all know a version.
    fn node(&self, incarnation: u64, known: u16) -> Node {
        let (announced, bus) = self.location.now();
        // Without a topology nothing is known: whoever lets it in has to hear it, and sees to it that all understand
        // (`bootstrap`).
        let is_told = known == 0 || known >= version::REGIONS;
        let is_new = self.bus.begun().elapsed() < announced.dns_ttl;
        Node {
            name_is_stale: is_new && (known == 0 || known >= version::STALE_NAMES),
            host: announced.host.unwrap_or_else(|| bus.ip().to_string()),
            hostname: if known >= version::HOSTNAMES { announced.hostname } else { String::new() },
            port: announced.ports.plain,
            tls_port: announced.ports.tls,
            replica_ports: if known >= version::REPLICA_PORTS {
                announced.replica_ports
            } else {
                Ports::default()
            },
            standalone: if known >= version::STANDALONE_PORTS {
                announced.standalone
            } else {
                Default::default()
            },
            region: if is_told { self.site.region.clone() } else { String::new() },
            zone: if known == 0 || known >= version::ZONES { announced.zone } else { String::new() },
            bus,
            incarnation,
            version: understood(),
        }
    }

    /// This node's member of a group.
    pub fn member_of(&self, group: GroupId) -> Option<Group> {
        self.groups.group(group)
    }

    /// The next life joins these nodes' cluster.
    pub fn summon(&self, members: BTreeSet<SocketAddr>) {
        *self.summoned.lock() = members;
    }

    /// Whom it is to join, if that is not for the seeds to say.
    pub fn summoned(&self) -> BTreeSet<SocketAddr> {
        self.summoned.lock().clone()
    }

    /// A node of this cluster has missed somebody here.
    pub fn note_caller(&self, cluster: ClusterId, addr: SocketAddr) {
        if !matches!(self.hello().phase, Phase::Member(own) | Phase::Preparing(own) if own == cluster) {
            *self.caller.lock() = Some((cluster, addr, Instant::now()));
        }
    }

    /// Who does so now, of a cluster that this node does not belong to.
    pub fn caller(&self) -> Option<(ClusterId, SocketAddr)> {
        let (cluster, addr, at) = (*self.caller.lock())?;
        (at.elapsed() < CALLS && self.hello().phase != Phase::Member(cluster)).then_some((cluster, addr))
    }

    /// What writes ask for room on the disk.
    pub fn disk_budget(&self) -> Arc<DiskBudget> {
        self.groups.disk_budget()
    }

    /// Where files are that were set aside, as long as there are any.
    pub fn aside(&self) -> Option<String> {
        self.site.snapshots.as_ref()?.aside()
    }

    /// Whether nothing speaks of an earlier cluster. `Err`: what does.
    pub fn may_form(&self) -> Result<(), String> {
        if let Some(aside) = self.aside() {
            return Err(format!(
                "{aside} holds what is left of an earlier cluster, so this node only joins one. If it had the only replica, \
                 slotcast --salvage saves what is intact; to form a new cluster, move that folder out of dir"
            ));
        }
        match self.caller() {
            Some((cluster, addr)) => {
                Err(format!("cluster {cluster} calls from {addr}, and misses a node here"))
            }
            None => Ok(()),
        }
    }

    /// The metadata group's leader, as far as this node knows.
    pub fn leader(&self) -> Option<Member> {
        let state = self.group()?.state();
        let state = state.borrow();
        let (leader, node) = state.leader?;
        let addr = state.voters.get(&leader)?.addr;
        let addr = match node == self.site.me {
            true => self.location.bus(),
            false => self.bus.whereabouts(Peer { node: Some(node), addr }),
        };
        Some(Member { node, addr })
    }

    /// The metadata group's member here, if it leads and knows all that was ever committed.
    pub fn leading_group(&self) -> Option<Group> {
        let group = self.group()?;
        let leads = {
            let state = group.state();
            let state = state.borrow();
            state.am_leader && state.ready
        };
        leads.then_some(group)
    }

    /// Takes part in forming a cluster: Empty to Preparing, with a running member that waits for the others.
    /// `Err`: why not.
    pub async fn prepare(&self, plan: Plan) -> Result<(), String> {
        let Some(member) = plan.meta.get(&self.site.me).copied() else {
            return Err("the plan is without this node".into());
        };
        if !self.summoned().is_empty() {
            return Err("it is on its way into another cluster".into());
        }
        self.may_form()?;
        let planned = plan.nodes.get(&self.site.me).map(|node| node.incarnation);
        let cluster = plan.cluster;
        self.begin(planned, Phase::Preparing(cluster), Some(Arc::new(plan)))?;
        self.start(member).await
    }

    /// Was let into a cluster: Empty to Member, with a running member that the leader will bring up to date.
    /// `asked_as`: the incarnation it was let in with.
    pub async fn join(&self, asked_as: u64, cluster: ClusterId, member: MemberId) -> Result<(), String> {
        self.begin(Some(asked_as), Phase::Member(cluster), None)?;
        self.start(member).await
    }

    /// Goes on with a life that an earlier process began; nothing, if this is none.
    pub async fn resume(&self) -> Result<(), String> {
        let resumed = self.life.borrow().resumed.clone().filter(|_| self.group().is_none());
        match resumed {
            Some(memory) => {
                self.wait_for_twin(&memory.node).await;
                self.start(memory.member).await
            }
            None => Ok(()),
        }
    }

    /// Does not come to life while another process does in a copy of its directory, where it was `before`: the two would
    /// give each vote twice.
    async fn wait_for_twin(&self, before: &Node) {
        let is_twin = |hello: &Hello| hello.id == self.site.me && hello.node.bus != self.location.bus();
        while before.bus != self.location.bus()
            && hello(&self.bus, Peer::at(before.bus)).await.is_ok_and(|hello| is_twin(&hello))
        {
            let why = format!(
                "a node with this one's id runs at {}: each node needs a directory (dir) of its own",
                before.client_address()
            );
            self.stand_still(&why).await;
        }
    }

    /// Says what the operator has to do, and waits a while.
    pub async fn stand_still(&self, why: &str) {
        tracing::error!("{why}");
        self.wait_for(Some(why));
        sleep(REMIND).await;
    }

    /// Notes a life for the next process, unless it is over; waits until that is on the disk.
    pub async fn remember(&self, incarnation: u64, cluster: ClusterId) -> Result<(), String> {
        // Else this note could land behind that of the next life.
        let _turn = self.ending.lock().await;
        if self.life.borrow().incarnation != incarnation {
            return Ok(());
        }
        let (Some(wal), Some(group)) = (self.groups.wal(), self.group()) else { return Ok(()) };
        let (node, promised_millis) = (self.hello().node, self.site.promised_millis());
        let memory = Memory { cluster, member: group.member(), node, promised_millis, plan: None };
        wal.note(&Note::Life(memory).encode()).await.map_err(|error| error.to_string())
    }

    /// Ends this life, and goes on with another one that has what this one had. That counts as soon as it is noted; `Err`: it
    /// is not.
    pub async fn go_over(&self, incarnation: u64, memory: Memory) -> Result<(), String> {
        let _turn = self.ending.lock().await;
        if self.life.borrow().incarnation != incarnation {
            return Err("this node has begun anew meanwhile".into());
        }
        let wal = self.groups.wal().ok_or("this node keeps nothing on disk (durability memory)")?;
        wal.note(&Note::Life(memory.clone()).encode()).await.map_err(|error| error.to_string())?;
        if let Some(group) = self.group() {
            group.shutdown().await;
        }
        self.life.send_replace(Life::remembered(memory));
        self.publisher.send_replace(Arc::default());
        Ok(())
    }

    fn begin(&self, incarnation: Option<u64>, phase: Phase, plan: Option<Arc<Plan>>) -> Result<(), String> {
        let mut refused = None;
        self.life.send_if_modified(|life| {
            if life.phase != Phase::Empty {
                refused = Some(format!("this node is not empty but {:?}", life.phase));
            } else if incarnation != Some(life.incarnation) {
                refused = Some("meant for an earlier life of this node".into());
            } else {
                *life = Life { phase, plan, ..life.clone() };
            }
            refused.is_none()
        });
        refused.map_or(Ok(()), Err)
    }

    async fn start(&self, member: MemberId) -> Result<(), String> {
        let Life { incarnation, phase, .. } = *self.life.borrow();
        let (Phase::Preparing(cluster) | Phase::Member(cluster)) = phase else {
            return Err("this node has begun anew meanwhile".into());
        };
        let options = GroupOptions {
            cluster: cluster.0,
            group: GroupId::META,
            member,
            me: Member { node: self.site.me, addr: self.location.bus() },
            timing: self.site.timing,
            log_bytes: self.site.log_bytes,
            snapshots: self.site.snapshots.clone(),
        };
        let started = loop {
            // If the life ended meanwhile, nobody would stop this member, and no later life could start its own.
            let turn = self.ending.lock().await;
            if self.life.borrow().incarnation != incarnation {
                return Err("this node has begun anew meanwhile".into());
            }
            let machine = MetaMachine::new(self.publisher.clone());
            match self.groups.start(options.clone(), Box::new(machine)).await {
                Err(GroupError::Unavailable(why)) => self.wait_for(Some(&why)),
                started => break started.map(|group| self.life.send_modify(|life| life.group = Some(group))),
            }
            drop(turn);
            sleep(SHORTAGE_PAUSE).await;
        };
        match started {
            Ok(()) => Ok(()),
            Err(GroupError::Halted(why)) => loop {
                self.stand_still(&format!("{}: {why}", GroupId::META)).await;
            },
            // Nobody else may have what it begins with.
            Err(error) if self.life.borrow().plan.as_ref().is_some_and(|plan| plan.heritage.is_some()) => {
                loop {
                    let why = format!(
                        "{}: {error}; see to the disk below dir, then start the node again",
                        GroupId::META
                    );
                    self.stand_still(&why).await;
                }
            }
            Err(error) => {
                let was_here = self.life.borrow().resumed.is_some();
                self.end(incarnation, was_here).await;
                Err(format!("its member of the metadata group cannot start: {error}"))
            }
        }
    }

    /// The cluster exists, and this node belongs to it: Preparing to Member.
    pub fn settle(&self) {
        // A call that is being followed has just named the cluster that the next life is to join.
        if self.calls.try_lock().is_ok() {
            self.summoned.lock().clear();
        }
        self.life.send_if_modified(|life| match life.phase {
            Phase::Preparing(cluster) => {
                (life.phase, life.plan) = (Phase::Member(cluster), None);
                true
            }
            _ => life.plan.take().is_some(),
        });
    }

    /// Waits until nothing is left of this life on the disk: its members must never come back under their ids.
    /// On a disk that has failed it waits for ever, and the next process goes on with this life. Files that are to be `kept` are set
    /// aside.
    pub async fn forget(&self, kept: bool) {
        let Some(wal) = self.groups.wal() else { return };
        while let Err(error) = self.clear(&wal, kept).await {
            if !wal.has_failed() {
                self.wait_for(Some(&format!("it cannot clear its dir: {error}")));
                sleep(SHORTAGE_PAUSE).await;
                continue;
            }
            let why = format!(
                "the disk below dir has failed this node ({error}), and it stays out of the cluster: see to the disk, \
                 then start the node again"
            );
            self.stand_still(&why).await;
        }
    }

    async fn clear(&self, wal: &Wal, kept: bool) -> io::Result<()> {
        if kept && !wal.has_failed() {
            off_loop(&wal.disk(), set_aside).await?;
        }
        wal.clear().await?;
        let Some(disk) = &self.site.snapshots else { return Ok(()) };
        off_loop(disk, move |disk| Groups::clear_snapshots(disk, kept)).await
    }

    /// If all that were summoned had to be started again now, they would form another cluster by their seeds.
    async fn note_summons(&self) {
        let (Some(wal), members) = (self.groups.wal(), self.summoned()) else { return };
        if !members.is_empty()
            && let Err(error) = wal.note(&Note::Summons(members).encode()).await
        {
            tracing::error!("this node will not know at its next start which cluster it is to join: {error}");
        }
    }

    /// Whether the member of the metadata group of this life runs; `None`: that life is over.
    pub fn runs(&self, incarnation: u64) -> Option<bool> {
        let life = self.life.borrow();
        (life.incarnation == incarnation).then_some(life.group.is_some())
    }

    /// Ends this life and begins the next, empty one; nothing, if it is over already (several may find a reason at once).
    pub async fn give_up(&self, incarnation: u64) {
        self.end(incarnation, false).await;
    }

    /// The same. Its files are `kept` where nobody has said that others have what they hold, and if they may be all that
    /// is left of a shard.
    pub async fn end(&self, incarnation: u64, kept: bool) {
        let _turn = self.ending.lock().await;
        if self.life.borrow().incarnation != incarnation {
            return;
        }
        if let Some(group) = self.group() {
            group.shutdown().await;
        }
        let topology = self.publisher.send_replace(Arc::default());
        let kept = match self.hello().phase {
            Phase::Member(cluster) if !kept => self.has_last_replica(&topology, cluster).await,
            _ => kept,
        };
        self.forget(kept).await;
        *self.memo.lock() = Memo::default();
        self.note_summons().await;
        self.life.send_replace(Life::new(&self.rng));
    }
}
