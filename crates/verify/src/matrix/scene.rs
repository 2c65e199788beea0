//! What a run's clients and its event share: where the nodes are, what has been done to them, and what each cell has found.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_verify::bank;
use tokio::time::sleep;

use crate::matrix::setup::{Event, Setup, State};

/// A client that gets no reply, or makes no progress, for so long hangs. The server's own timeouts are five seconds at most.
pub const HANG: Duration = Duration::from_secs(30);
/// Between two looks at a condition.
pub const GLANCE: Duration = Duration::from_millis(20);
/// Workloads spread their keys over lanes. Each has the hash tag of a bank's branch, so all meet the slots that transfers hold.
pub const LANES: usize = bank::BRANCHES;
/// The slots of the lanes' tags: in the first shard, and in each other one if there are three or four.
pub const LANE_SLOTS: [std::ops::Range<u16>; LANES] = bank::BRANCH_SLOTS;
/// Keys and channels begin so.
pub const PREFIX: &str = "app:";
/// The near caches' keys begin so instead. The restricted user may use no others than these two kinds.
pub const NEAR_PREFIX: &str = "near:";
/// The restricted user's name and password.
pub const USER: &str = "app";
/// The database of [`State::Db`].
pub const DATABASE: u32 = 3;

/// Bytes of a value, and the longest pause between two rounds of a client.
const SMALL: (usize, Duration) = (24, Duration::from_millis(60));
const HUGE: (usize, Duration) = (256 << 10, Duration::from_millis(400));
/// Around an event clients of small values pause no longer than this, so that the event meets requests in flight.
const RUSH: Duration = Duration::from_millis(3);
/// Findings that are kept for one cell.
const MAX_FINDINGS: usize = 4;

/// How far an event has taken nodes out of their cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// It is being done or undone, so health may say anything.
    Changing,
    /// A node is out. Health must not be `good`.
    Done,
    /// The cluster is left to repair itself.
    Undone,
    /// Health has said `good` since. Clients must be served.
    Denied,
}

/// The state of one run.
pub struct Scene {
    pub setup: Setup,
    /// Each node's `port`, also of one that joins later.
    pub nodes: Vec<SocketAddr>,
    /// The package of the near cache for Node.
    pub node_library: PathBuf,
    /// The node that clients of the standalone port prefer.
    pub entry: Cell<usize>,
    /// The nodes that a load balancer would send no new connection to.
    pub avoided: RefCell<BTreeSet<usize>>,
    /// The nodes that the event has hit so far.
    pub victims: RefCell<BTreeSet<usize>>,
    /// The nodes that were started and are not known to be ready.
    pub starting: RefCell<BTreeSet<usize>>,
    /// The workloads have ended, and a node is killed whatever the event was.
    pub is_put_to_the_test: Cell<bool>,
    /// The nodes are well again after a failure, and every client has got on. Later requests may get no error.
    pub has_recovered: Cell<bool>,
    /// Some node may not know yet that all understand the newest format version.
    pub has_old_nodes: Cell<bool>,
    /// Since when the nodes are at rest. `None`: an event is under way.
    pub calm_since: Cell<Option<Instant>>,
    /// Until when clients hurry.
    pub rush: Cell<Instant>,
    /// What is going on, for findings.
    pub phase: RefCell<String>,
    /// Whether the workloads are to end and make their final checks.
    pub is_over: Cell<bool>,
    /// Bytes that each node may hold on top of its bound, because a client has made it buffer them.
    pub buffered: RefCell<Vec<usize>>,
    /// A key that was written while a node was out, and from when on health cannot be `good` without it.
    pub missed: RefCell<Option<(String, Instant)>>,
    /// And since when.
    harm: Cell<(Harm, Instant)>,
    tags: [String; LANES],
    rng: RefCell<SmallRng>,
}

impl Scene {
    pub fn new(setup: Setup, nodes: Vec<SocketAddr>, node_library: PathBuf, seed: u64) -> Scene {
        Scene {
            has_old_nodes: Cell::new(setup.event == Event::Upgrade),
            setup,
            buffered: RefCell::new(vec![0; nodes.len()]),
            nodes,
            node_library,
            entry: Cell::new(0),
            avoided: RefCell::default(),
            victims: RefCell::default(),
            starting: RefCell::default(),
            is_put_to_the_test: Cell::new(false),
            missed: RefCell::default(),
            harm: Cell::new((Harm::Undone, Instant::now())),
            has_recovered: Cell::new(false),
            calm_since: Cell::new(Some(Instant::now())),
            rush: Cell::new(Instant::now()),
            phase: RefCell::new("before the event".into()),
            is_over: Cell::new(false),
            tags: bank::tags(),
            rng: RefCell::new(SmallRng::seed_from_u64(seed)),
        }
    }

    pub fn set_harm(&self, harm: Harm) {
        self.harm.set((harm, Instant::now()));
    }

    /// The harm, if it has been the same from this time on.
    pub fn harm_since(&self, time: Instant) -> Option<Harm> {
        let (harm, since) = self.harm.get();
        (since <= time).then_some(harm)
    }

    /// Whether the event has begun.
    pub fn has_begun(&self) -> bool {
        !self.victims.borrow().is_empty()
    }

    /// Whether something has failed, so that clients may see errors.
    pub fn has_failure(&self) -> bool {
        self.has_begun() && !self.setup.event.is_planned() || self.is_put_to_the_test.get()
    }

    /// Whether this node has failed, now or earlier.
    pub fn has_failed(&self, node: usize) -> bool {
        self.has_failure() && self.victims.borrow().contains(&node)
    }

    /// Whether no event has been under way from this time on.
    pub fn is_calm_since(&self, time: Instant) -> bool {
        self.calm_since.get().is_some_and(|since| since <= time)
    }

    /// Where a load balancer sends a new connection: so many nodes behind the entry node, or to the next that it does not avoid.
    pub fn balanced(&self, offset: usize) -> usize {
        let (count, preferred) = (self.nodes.len(), self.entry.get() + offset);
        let mut nodes = (0..count).map(|step| (preferred + step) % count);
        nodes.find(|node| !self.avoided.borrow().contains(node)).unwrap_or(preferred % count)
    }

    /// A key in its lane's slot.
    pub fn tagged(&self, lane: usize, name: &str) -> String {
        format!("{PREFIX}{{{}}}:{name}", self.tags[lane])
    }

    /// A key that can be used together with the others of its lane. Where any keys can, they are in different slots.
    pub fn key(&self, lane: usize, name: &str) -> String {
        if self.setup.mixes_slots() { format!("{PREFIX}{lane}:{name}") } else { self.tagged(lane, name) }
    }

    /// Only the first lane has huge values, which keeps the load within two cores.
    fn sizes(&self, lane: usize) -> (usize, Duration) {
        if lane == 0 && self.setup.has(State::Huge) { HUGE } else { SMALL }
    }

    /// A value of the lane's size that carries a number.
    pub fn value(&self, lane: usize, number: u64) -> String {
        value(number, self.sizes(lane).0)
    }

    /// The pause between two rounds of a client.
    pub async fn think(&self, lane: usize) {
        let is_rushed = self.sizes(lane) == SMALL && Instant::now() < self.rush.get();
        let longest = if is_rushed { RUSH } else { self.sizes(lane).1 };
        let pause = self.rng.borrow_mut().random_range(Duration::ZERO..longest);
        sleep(pause).await;
    }

    /// A seed for a client's own choices.
    pub fn draw(&self) -> u64 {
        self.rng.borrow_mut().random()
    }

    /// The index of the node that a cluster names by this address.
    pub fn index(&self, address: SocketAddr) -> Option<usize> {
        self.nodes.iter().position(|node| *node == address)
    }
}

/// A value of about so many bytes that repeats its number, so that a torn or mixed one is noticed.
pub fn value(number: u64, bytes: usize) -> String {
    format!("{number:011},").repeat(bytes.div_ceil(12))
}

/// The number of an intact [`value`].
pub fn number(bytes: &[u8]) -> Option<u64> {
    let number = std::str::from_utf8(bytes.get(..11)?).ok()?.parse().ok()?;
    (value(number, bytes.len()).as_bytes() == bytes).then_some(number)
}

/// One workload in one run: a cell of the matrix. A cheap handle.
#[derive(Clone)]
pub struct Case {
    pub scene: Rc<Scene>,
    record: Rc<Record>,
}

#[derive(Default)]
struct Record {
    findings: RefCell<Vec<String>>,
    pulses: RefCell<Vec<Weak<Pulse>>>,
    has_hung: Cell<bool>,
}

/// How one client shows that it gets on. It is watched for as long as it exists.
pub struct Pulse {
    name: String,
    latest: Cell<Option<Instant>>,
    /// When the newest success has ended.
    ended: Cell<Option<Instant>>,
}

impl Pulse {
    /// Something that began at this time has succeeded.
    pub fn beat(&self, began: Instant) {
        if self.latest.get() < Some(began) {
            self.latest.set(Some(began));
            self.ended.set(Some(Instant::now()));
        }
    }

    /// Whether nothing has succeeded for too long since then. What was under way counts: a relayed pipeline takes many seconds.
    fn hangs(&self, since: Instant, now: Instant) -> bool {
        now > self.ended.get().map_or(since, |ended| ended.max(since)) + HANG
    }
}

impl Case {
    pub fn new(scene: &Rc<Scene>) -> Case {
        Case { scene: scene.clone(), record: Rc::default() }
    }

    /// Whether clients are to begin another round.
    pub fn goes_on(&self) -> bool {
        !self.scene.is_over.get()
    }

    /// Fails the cell.
    pub fn fail(&self, what: impl AsRef<str>) {
        let finding = format!("{}: {}", self.scene.phase.borrow(), what.as_ref());
        let mut findings = self.record.findings.borrow_mut();
        // Findings that differ only in their numbers say the same.
        let shape = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
        if findings.len() < MAX_FINDINGS && !findings.iter().any(|known| shape(known) == shape(&finding)) {
            findings.push(finding);
        }
    }

    /// Fails the cell if a check has.
    pub fn check(&self, subject: &str, checked: Result<(), String>) {
        if let Err(why) = checked {
            self.fail(format!("{subject}: {why}"));
        }
    }

    /// Fails the cell; nobody waits for its clients any more.
    pub fn hangs(&self, what: impl AsRef<str>) {
        if !self.record.has_hung.replace(true) {
            self.fail(what);
        }
    }

    pub fn has_hung(&self) -> bool {
        self.record.has_hung.get()
    }

    pub fn findings(&self) -> Vec<String> {
        self.record.findings.borrow().clone()
    }

    /// Has a client watched.
    pub fn pulse(&self, name: String) -> Rc<Pulse> {
        let pulse = Rc::new(Pulse { name, latest: Cell::new(None), ended: Cell::new(None) });
        self.record.pulses.borrow_mut().push(Rc::downgrade(&pulse));
        pulse
    }

    /// The clients that have not completed anything that began after this time.
    fn stalled(&self, since: Instant) -> Vec<Rc<Pulse>> {
        let pulses = self.record.pulses.borrow();
        pulses.iter().filter_map(Weak::upgrade).filter(|pulse| pulse.latest.get() < Some(since)).collect()
    }
}

/// Waits until every client has completed something that it began after this call. A cell where one does not has failed.
pub async fn progress(cases: &[Case]) {
    let since = Instant::now();
    for case in cases {
        // Gives a workload that was just spawned the turn in which it registers its clients.
        sleep(GLANCE).await;
        while !case.has_hung() && !case.stalled(since).is_empty() {
            let hung = case.stalled(since).into_iter().filter(|pulse| pulse.hangs(since, Instant::now()));
            let names: Vec<String> = hung.map(|pulse| pulse.name.clone()).collect();
            if !names.is_empty() {
                case.hangs(format!("no progress in {} s: {}", HANG.as_secs(), names.join(", ")));
            }
            sleep(GLANCE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_intact_value_has_a_number() {
        assert_eq!(number(value(7, 100).as_bytes()), Some(7));
        assert_eq!(number((value(7, 24) + &value(8, 24)).as_bytes()), None);
        assert_eq!(number(&value(7, 24).as_bytes()[..20]), None);
    }
}
