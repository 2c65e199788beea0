//! What can be done to nodes, and doing it.

use std::ops::RangeInclusive;
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::{sleep, timeout};

use crate::absence;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::connection::{ask, hush, request};
use crate::disk::fail_syncs;
use crate::disk_trial::{self, DiskFault, MIN_FAULT};
use crate::members;
use crate::mishaps;
use crate::network::Sender;
use crate::node::{Node, STOP};
use crate::slots;

/// Bytes of a value while a disk is full,
const FLOOD_BYTES: usize = 200 << 10;
/// keys that get such values,
const FLOOD_KEYS: usize = 12;
/// and how often one does.
const FLOOD_PACE: Duration = Duration::from_millis(10);

/// A round trip at which voters work with default settings,
const FAR: Duration = Duration::from_millis(80);
/// and one at which a node must not hold up the others.
const VERY_FAR: Duration = Duration::from_millis(300);

/// While nodes are far apart, clients are silent for so long at first: under load, writes do the heartbeats' work.
const IDLE: Duration = Duration::from_millis(1_500);

/// Slots that have not moved by then are left where they are.
const RESHARDING: Duration = Duration::from_secs(10);

/// What was written longer ago is on the disks of all that run.
const SYNCED: Duration = Duration::from_millis(1_200);
/// Within this a node that was started again is part of the cluster,
const AGREEMENT: Duration = Duration::from_secs(30);
/// which is looked at so often.
const GLANCE: Duration = Duration::from_millis(20);

/// Kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// SIGKILL, and a restart after a while.
    Kill,
    /// SIGKILL, and a restart at once.
    Restart,
    /// SIGTERM, and a restart when it has ended.
    Term,
    /// SIGTERM and a restart, one node after the other, each as soon as all agree again about who leads.
    Rolling,
    /// SIGKILL to all nodes at once, and a restart of all.
    KillAll,
    /// SIGSTOP, and SIGCONT after a while: longer than a lease, mostly.
    Stop,
    /// Many short stops: a machine that is far too busy.
    Stutter,
    /// Cut off from the other nodes; half of the time clients can't reach it either.
    Isolate,
    /// Two nodes can't reach each other; both reach the third.
    Split,
    /// One node hears nothing from others that hear it, or the other way round.
    OneWay,
    /// Packets are lost.
    Loss,
    /// The machine is off and on again: what was not synced is gone.
    Power,
    /// The same, and then another machine's, while the first may still be learning what it has missed.
    PowerTwice,
    /// The same for all nodes at once.
    PowerAll,
    /// SIGTERM, and a restart at another address.
    Move,
    /// The same for all nodes at once, as when a whole deployment is scheduled anew.
    MoveAll,
    /// Slots move from one node to another, while clients go on.
    Reshard,
    /// A node leaves the cluster in order, and comes back: others take over its shards and copies, and give it others.
    Leave,
    /// A node leaves for good, and an empty one joins and gets its part.
    Join,
    /// A node is lost with its disk, and an empty one at another address takes its place.
    Replace,
    /// Another number of shards, and the former one again.
    Shards,
    /// The wall clock jumps by an hour or a year, and back again.
    Clock,
    /// The same, and meanwhile SIGKILL and a restart.
    ClockBoot,
    /// SIGKILL, and a restart after much has been written.
    Away,
    /// All nodes are far from each other.
    Far,
    /// One node is very far from the others.
    FarNode,
    /// A node's directory is put back from an old copy.
    OldDir,
    /// A node runs with another election timeout than the others.
    Unequal,
    /// A node has no file descriptors left.
    NoFiles,
    /// Nothing more fits on the disk.
    DiskFull,
    /// The disk does not confirm any more; then the process is started anew.
    Fsync,
    /// One disk is slow, hung or full, and every port must go on serving.
    BadDisk(DiskFault),
    /// All disks are, and every port must go on serving reads.
    BadDisks(DiskFault),
    /// Near caches reach no node.
    CacheCut,
    /// The near caches' thread stands still.
    CacheStop,
}

/// All kinds, by name.
pub const KINDS: [(&str, Kind); 39] = [
    ("kill", Kind::Kill),
    ("restart", Kind::Restart),
    ("term", Kind::Term),
    ("rolling", Kind::Rolling),
    ("killall", Kind::KillAll),
    ("stop", Kind::Stop),
    ("stutter", Kind::Stutter),
    ("isolate", Kind::Isolate),
    ("split", Kind::Split),
    ("oneway", Kind::OneWay),
    ("loss", Kind::Loss),
    ("power", Kind::Power),
    ("powertwice", Kind::PowerTwice),
    ("powerall", Kind::PowerAll),
    ("move", Kind::Move),
    ("moveall", Kind::MoveAll),
    ("reshard", Kind::Reshard),
    ("leave", Kind::Leave),
    ("join", Kind::Join),
    ("replace", Kind::Replace),
    ("shards", Kind::Shards),
    ("clock", Kind::Clock),
    ("clockboot", Kind::ClockBoot),
    ("away", Kind::Away),
    ("far", Kind::Far),
    ("farnode", Kind::FarNode),
    ("olddir", Kind::OldDir),
    ("unequal", Kind::Unequal),
    ("nofiles", Kind::NoFiles),
    ("diskfull", Kind::DiskFull),
    ("fsync", Kind::Fsync),
    ("slowdisk", Kind::BadDisk(DiskFault::Slow)),
    ("slowdiskall", Kind::BadDisks(DiskFault::Slow)),
    ("hungdisk", Kind::BadDisk(DiskFault::Hung)),
    ("hungdiskall", Kind::BadDisks(DiskFault::Hung)),
    ("nospace", Kind::BadDisk(DiskFault::Full)),
    ("nospaceall", Kind::BadDisks(DiskFault::Full)),
    ("cachecut", Kind::CacheCut),
    ("cachestop", Kind::CacheStop),
];

impl Kind {
    /// Its name.
    pub fn name(self) -> &'static str {
        KINDS.iter().find(|(_, kind)| *kind == self).map_or("?", |(name, _)| name)
    }

    /// Whether it needs a network of the nodes' own.
    pub fn needs_network(self) -> bool {
        matches!(self, Kind::Isolate | Kind::Split | Kind::OneWay | Kind::Loss | Kind::CacheCut)
            || self.changes_addresses()
            || self.delays()
    }

    /// Whether packets take longer.
    pub fn delays(self) -> bool {
        matches!(self, Kind::Far | Kind::FarNode)
    }

    /// Whether a clock is wrong.
    pub fn sets_a_clock(self) -> bool {
        matches!(self, Kind::Clock | Kind::ClockBoot)
    }

    /// Whether no second fault goes with it: it needs all nodes, or the others must go on serving.
    pub fn comes_alone(self) -> bool {
        self.hits_all()
            || self.uses_bad_disks()
            || matches!(self, Kind::Away | Kind::FarNode | Kind::OldDir | Kind::Unequal)
    }

    /// Whether it is done to near caches, and to no node.
    pub fn hits_caches(self) -> bool {
        matches!(self, Kind::CacheCut | Kind::CacheStop)
    }

    /// Whether the node's process ends.
    pub fn ends_a_life(self) -> bool {
        matches!(self, Kind::Kill | Kind::Restart | Kind::Term | Kind::Rolling | Kind::KillAll | Kind::Fsync)
            || matches!(self, Kind::ClockBoot | Kind::Away | Kind::OldDir | Kind::Unequal)
            || self.ends_power()
            || self.empties_a_node()
            || self.changes_addresses()
    }

    /// Whether machines lose power.
    pub fn ends_power(self) -> bool {
        matches!(self, Kind::Power | Kind::PowerTwice | Kind::PowerAll)
    }

    /// Whether nodes come back at other addresses.
    pub fn changes_addresses(self) -> bool {
        matches!(self, Kind::Move | Kind::MoveAll | Kind::Replace)
    }

    /// Whether all that a node had is thrown away.
    pub fn empties_a_node(self) -> bool {
        matches!(self, Kind::Join | Kind::Replace)
    }

    /// Whether the cluster has a node less for a while.
    pub fn changes_members(self) -> bool {
        self == Kind::Leave || self.empties_a_node()
    }

    /// Whether copies or shards come and go.
    pub fn rearranges(self) -> bool {
        self == Kind::Shards || self.changes_members()
    }

    /// Whether a campaign without `--faults` leaves it out: a second power loss while the first is still felt is rare, and
    /// addresses and members change far less often than nodes die.
    pub fn must_be_asked_for(self) -> bool {
        self == Kind::PowerTwice || self.rearranges() || self.changes_addresses()
    }

    /// Whether it hits all nodes.
    pub fn hits_all(self) -> bool {
        matches!(
            self,
            Kind::Rolling
                | Kind::KillAll
                | Kind::PowerTwice
                | Kind::PowerAll
                | Kind::MoveAll
                | Kind::Far
                | Kind::BadDisks(_)
        )
    }

    /// Whether the nodes must be started on disks that can go bad.
    pub fn uses_bad_disks(self) -> bool {
        matches!(self, Kind::BadDisk(_) | Kind::BadDisks(_))
    }

    /// Whether it needs disks of the nodes' own.
    pub fn needs_own_disks(self) -> bool {
        matches!(self, Kind::DiskFull | Kind::Fsync) || self.ends_power()
    }

    /// Whether it needs nodes that keep their keys when their processes end.
    pub fn needs_keeping(self) -> bool {
        matches!(self, Kind::Rolling | Kind::KillAll | Kind::MoveAll | Kind::Away | Kind::OldDir)
            || self.needs_own_disks()
    }
}

/// A fault that has been drawn.
#[derive(Clone, Debug)]
pub struct Fault {
    /// What is done,
    pub kind: Kind,
    /// to whom (index of a node),
    pub victim: usize,
    /// for how long,
    lasts: Duration,
    /// and a choice that some kinds have.
    choice: u32,
}

impl Fault {
    /// Draws what is open about a fault. `absence`: how long a node stays away in this campaign.
    pub fn draw(kind: Kind, victim: usize, absence: Duration, rng: &mut SmallRng) -> Fault {
        let lasts = Duration::from_millis(match kind {
            Kind::Restart | Kind::Rolling | Kind::PowerTwice | Kind::Reshard => 0,
            Kind::Leave | Kind::Join | Kind::Shards => 0,
            Kind::Away => absence.as_millis() as u64,
            Kind::Far | Kind::FarNode => rng.random_range(7_000..8_000),
            Kind::BadDisk(_) => rng.random_range(MIN_FAULT..2 * MIN_FAULT).as_millis() as u64,
            // Keys do not expire while a write hangs, and may be only five seconds late.
            Kind::BadDisks(_) => MIN_FAULT.as_millis() as u64,
            Kind::Clock => rng.random_range(0..2_000),
            Kind::ClockBoot | Kind::NoFiles => rng.random_range(2_000..5_000),
            Kind::OldDir | Kind::Unequal => rng.random_range(1_500..3_000),
            Kind::Stop => rng.random_range(150..4_000),
            Kind::Term | Kind::Move | Kind::MoveAll | Kind::KillAll | Kind::PowerAll => {
                rng.random_range(0..3_000)
            }
            Kind::Kill | Kind::Stutter => rng.random_range(500..5_000),
            _ => rng.random_range(500..7_000),
        });
        Fault { kind, victim, lasts, choice: rng.random() }
    }

    /// Does it and undoes it.
    pub async fn inflict(&self, cluster: &Cluster) -> Result<(), String> {
        let node = &cluster.nodes[self.victim];
        match self.kind {
            Kind::Kill | Kind::Restart => {
                node.kill().await;
                sleep(self.lasts).await;
                cluster.restart(self.victim, false)
            }
            Kind::Term => self.terminate(self.victim, cluster).await,
            Kind::Rolling => self.roll(cluster).await,
            Kind::Move => {
                node.moved.set(!node.moved.get());
                self.terminate(self.victim, cluster).await
            }
            Kind::MoveAll => self.move_all(cluster).await,
            Kind::KillAll => self.kill_all(cluster).await,
            Kind::Stop => {
                node.signal(Signal::SIGSTOP);
                sleep(self.lasts).await;
                node.signal(Signal::SIGCONT);
                Ok(())
            }
            Kind::Stutter => {
                self.stutter(node).await;
                Ok(())
            }
            Kind::Isolate | Kind::Split | Kind::OneWay | Kind::Loss | Kind::CacheCut => {
                self.disconnect(cluster).await
            }
            Kind::CacheStop => {
                cluster.cache_pause.order(self.lasts);
                sleep(self.lasts).await;
                Ok(())
            }
            Kind::PowerAll => self.black_out(cluster).await,
            Kind::Reshard => {
                // Another fault may get in its way: then the slots stay where they are.
                let _ = timeout(RESHARDING, self.reshard(cluster)).await;
                Ok(())
            }
            Kind::Leave => members::leave(cluster, self.victim).await,
            Kind::Join => members::join(cluster, self.victim).await,
            Kind::Replace => members::replace(cluster, self.victim, self.lasts).await,
            Kind::Shards => members::divide(node, self.shards(cluster.nodes.len())).await,
            Kind::Clock | Kind::ClockBoot => {
                let (ahead, restarts) = (mishaps::jump(self.choice), self.kind == Kind::ClockBoot);
                mishaps::wrong_clock(cluster, self.victim, ahead, restarts, self.lasts).await
            }
            Kind::Away => absence::stay_away(cluster, self.victim, self.lasts).await,
            Kind::Far | Kind::FarNode => self.keep_apart(cluster).await,
            Kind::OldDir => mishaps::old_directory(cluster, self.victim, self.lasts).await,
            Kind::Unequal => {
                let millis = mishaps::election_timeout(self.choice);
                mishaps::unequal_timeouts(cluster, self.victim, millis, self.lasts).await
            }
            Kind::NoFiles => mishaps::without_files(cluster, self.victim, self.lasts).await,
            Kind::Power | Kind::DiskFull | Kind::Fsync => self.break_disk(cluster).await,
            Kind::BadDisk(fault) | Kind::BadDisks(fault) => {
                let victim = (!self.kind.hits_all()).then_some(self.victim);
                disk_trial::run(&cluster.nodes, fault, victim, async { sleep(self.lasts).await }).await
            }
            Kind::PowerTwice => self.cut_power_twice(cluster).await,
        }
    }

    async fn kill_all(&self, cluster: &Cluster) -> Result<(), String> {
        cluster.nodes.iter().for_each(|node| node.signal(Signal::SIGKILL));
        for node in &cluster.nodes {
            node.kill().await;
        }
        sleep(self.lasts).await;
        (0..cluster.nodes.len()).try_for_each(|node| cluster.restart(node, false))
    }

    async fn keep_apart(&self, cluster: &Cluster) -> Result<(), String> {
        let network = cluster.network.as_ref().ok_or("there is no network to slow down")?;
        if self.kind == Kind::FarNode {
            return network.keep_apart(&[self.victim], VERY_FAR, async { sleep(self.lasts).await }).await;
        }
        let idle_then_busy = async {
            hush(IDLE);
            sleep(self.lasts).await;
        };
        network.keep_apart(&Vec::from_iter(0..cluster.nodes.len()), FAR, idle_then_busy).await
    }

    async fn stutter(&self, node: &Node) {
        let count = 4 + self.lasts.as_millis() as u32 / 250;
        for n in 0..count {
            let ms = |shift: u32, most: u32| u64::from(self.choice.rotate_left(n * 5 + shift) % most + 10);
            node.signal(Signal::SIGSTOP);
            sleep(Duration::from_millis(ms(0, 300))).await;
            node.signal(Signal::SIGCONT);
            sleep(Duration::from_millis(ms(13, 100))).await;
        }
    }

    async fn roll(&self, cluster: &Cluster) -> Result<(), String> {
        let count = cluster.nodes.len();
        for n in 0..count {
            self.terminate((self.victim + n) % count, cluster).await?;
            timeout(AGREEMENT, agreed(cluster)).await.map_err(|_| "the nodes don't agree any more")?;
        }
        Ok(())
    }

    /// Moves half of the longest range that a node leads to another one. `None`: a node doesn't answer, or has nothing.
    async fn reshard(&self, cluster: &Cluster) -> Option<()> {
        let count = cluster.nodes.len();
        let taker = (self.victim + 1 + self.choice as usize % (count - 1).max(1)) % count;
        let (giver, taker) = (&cluster.nodes[self.victim], &cluster.nodes[taker]);
        let leads = slots::leads(giver.address).await?.into_iter();
        let (slots, _) =
            leads.filter(|(_, owner)| *owner == giver.announced()).max_by_key(|(slots, _)| slots.len())?;
        // The range may be of several shards. Each keeps a slot, as every node leads some in good health.
        let ends = cluster.ends.get()?;
        let half = *slots.start()..=slots.start().midpoint(*slots.end());
        let mut moving = half.skip_while(|slot| ends.contains(slot)).take_while(|slot| !ends.contains(slot));
        let (first, last) = (moving.next()?.to_string(), moving.last()?);
        let id = members::id(taker).await?;
        let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", &first, &last.to_string(), "NODE", &id];
        ask(giver.address, &words, AGREEMENT).await?;
        let has_gone =
            |(slots, owner): &(_, _)| RangeInclusive::contains(slots, &last) && *owner != giver.announced();
        while !slots::leads(giver.address).await.is_some_and(|leads| leads.iter().any(has_gone)) {
            sleep(GLANCE).await;
        }
        Some(())
    }

    /// From one shard to two a node, but not one a node: so many there are.
    fn shards(&self, nodes: usize) -> usize {
        let shards = 1 + self.choice as usize % (2 * nodes - 1);
        shards + usize::from(shards >= nodes)
    }

    /// Tells a node to stop, and starts it again.
    async fn terminate(&self, index: usize, cluster: &Cluster) -> Result<(), String> {
        cluster.nodes[index].terminate().await?;
        sleep(self.lasts).await;
        cluster.restart(index, false)
    }

    async fn move_all(&self, cluster: &Cluster) -> Result<(), String> {
        for node in &cluster.nodes {
            node.signal(Signal::SIGTERM);
        }
        for node in &cluster.nodes {
            if !node.ended(STOP).await {
                return Err(format!("node {} does not end on SIGTERM", node.number));
            }
            node.moved.set(!node.moved.get());
        }
        sleep(self.lasts).await;
        (0..cluster.nodes.len()).try_for_each(|node| cluster.restart(node, false))
    }

    /// All stand still before the first disk is copied, so nothing that anybody knew then is newer than the copies.
    async fn black_out(&self, cluster: &Cluster) -> Result<(), String> {
        cluster.nodes.iter().for_each(|node| node.signal(Signal::SIGSTOP));
        let disks = || cluster.nodes.iter().filter_map(|node| node.disk.as_ref());
        for disk in disks() {
            disk.copy().await?;
        }
        for node in &cluster.nodes {
            node.kill().await;
        }
        for disk in disks() {
            disk.back_to_copy().await?;
        }
        sleep(self.lasts).await;
        (0..cluster.nodes.len()).try_for_each(|node| cluster.restart(node, true))
    }

    async fn break_disk(&self, cluster: &Cluster) -> Result<(), String> {
        let node = &cluster.nodes[self.victim];
        let disk = node.disk.as_ref().ok_or("the node has no disk of its own")?;
        match self.kind {
            Kind::Power => self.cut_power(self.victim, cluster).await,
            Kind::DiskFull => {
                disk.fill().await?;
                flood(cluster, self.lasts).await;
                disk.make_room().await
            }
            _ => {
                let pid = node.pid().ok_or("the node does not run")?;
                fail_syncs(pid, sleep(self.lasts)).await?;
                node.kill().await;
                cluster.restart(self.victim, false)
            }
        }
    }

    async fn cut_power_twice(&self, cluster: &Cluster) -> Result<(), String> {
        self.cut_power(self.victim, cluster).await?;
        // What was acknowledged within a second before a majority lost power may be lost.
        sleep(SYNCED + Duration::from_millis(u64::from(self.choice % 3_000))).await;
        self.cut_power((self.victim + 1) % cluster.nodes.len(), cluster).await
    }

    async fn cut_power(&self, index: usize, cluster: &Cluster) -> Result<(), String> {
        let node = &cluster.nodes[index];
        let disk = node.disk.as_ref().ok_or("the node has no disk of its own")?;
        node.signal(Signal::SIGSTOP);
        disk.copy().await?;
        node.kill().await;
        disk.back_to_copy().await?;
        sleep(self.lasts).await;
        cluster.restart(index, true)
    }

    async fn disconnect(&self, cluster: &Cluster) -> Result<(), String> {
        let network = cluster.network.as_ref().ok_or("there is no network to cut")?;
        if self.kind == Kind::Loss {
            network.lose(self.victim, 5 + self.choice % 36).await?;
            sleep(self.lasts).await;
            return network.lose(self.victim, 0).await;
        }
        let cuts = self.cuts(cluster.nodes.len());
        for (from, to) in &cuts {
            network.cut(*from, *to).await?;
        }
        sleep(self.lasts).await;
        for (from, to) in &cuts {
            network.mend(*from, *to).await?;
        }
        Ok(())
    }

    /// What does not arrive: from whom, at which node.
    fn cuts(&self, nodes: usize) -> Vec<(Sender, usize)> {
        let me = self.victim;
        let others = (0..nodes).filter(|other| *other != me);
        let in_and_out = |other: usize| [(Sender::Node(other), me), (Sender::Node(me), other)];
        let flip = self.choice.is_multiple_of(2);
        match self.kind {
            Kind::Isolate => {
                let clients = [(Sender::Clients, me), (Sender::Caches, me)].into_iter().filter(|_| flip);
                others.flat_map(in_and_out).chain(clients).collect()
            }
            Kind::CacheCut => (0..nodes).map(|node| (Sender::Caches, node)).collect(),
            Kind::Split => in_and_out((me + 1 + usize::from(flip)) % nodes).to_vec(),
            _ => others.map(|other| in_and_out(other)[usize::from(flip)]).collect(),
        }
    }
}

/// For so long, writes so much that what room a node's log has set aside is soon used up.
async fn flood(cluster: &Cluster, lasts: Duration) {
    let mut client = Client::new(u16::MAX, cluster.addresses().into(), 0);
    let value = "x".repeat(FLOOD_BYTES);
    let write = async {
        for key in (0..FLOOD_KEYS).cycle().map(|n| format!("flood:{n}")) {
            client.call(&key, &[request(&["SET", &key, &value])]).await;
            sleep(FLOOD_PACE).await;
        }
    };
    let _ = timeout(lasts, write).await;
}

/// Waits until all nodes, the one just started among them, say the same about who leads what: what a rolling restart
/// waits for. They need not be in good health yet.
async fn agreed(cluster: &Cluster) {
    while cluster.leads().await.is_none() {
        sleep(GLANCE).await;
    }
}

impl std::fmt::Display for Fault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let is_of_a_node = !self.kind.hits_all() && !self.kind.hits_caches();
        let whom = if is_of_a_node { format!(" node {}", self.victim + 1) } else { "".into() };
        let how = match self.kind {
            Kind::Clock | Kind::ClockBoot => {
                format!(" by {:+} h", mishaps::jump(self.choice) / mishaps::HOUR)
            }
            Kind::Unequal => format!(" with {} ms", mishaps::election_timeout(self.choice)),
            _ => String::new(),
        };
        write!(f, "{}{whom}{how}, {:.1} s", self.kind.name(), self.lasts.as_secs_f64())
    }
}
