//! A group among faults, in virtual time and out of a seed: cuts, isolation, handovers, killed nodes that come back
//! as new members. All the while somebody writes and somebody reads.
//!
//! What must hold: one leader a term, one valid lease at a time, no acknowledged write lost or doubled, nothing of a
//! refused write found anywhere, every read under a lease sees all acknowledged before it, equal journals at the end.
//! `CHAOS_SEEDS=100 cargo test -p slotcast-raft chaos` runs more of them; a failure names its seed, `CHAOS_SEED=n` replays
//! it and prints the log with the virtual time.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use slotcast_base::id::MemberId;
use slotcast_net::bus::simulated::Network;
use slotcast_raft::group::Group;
use slotcast_raft::proposal::Outcome;
use slotcast_raft::state::GroupState;
use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::cluster::{Cluster, Journal, Node, host, in_virtual_time, network, numbered, propose};

/// A log so small that members that were away need snapshots.
const LOG: usize = 32 << 10;
const FAULTS: usize = 12;

struct World {
    network: Network,
    nodes: Vec<Node>,
    members: Vec<(Group, Journal)>,
    next_member: MemberId,
    /// Who led in which term.
    leaders: BTreeMap<u64, MemberId>,
    /// Log index of each acknowledged write.
    acknowledged: BTreeMap<u64, Bytes>,
    refused: Vec<Bytes>,
    reads: usize,
}

type Shared = Rc<RefCell<World>>;

impl World {
    fn leading(&self) -> Option<Group> {
        let valid = |group: &&Group| group.lease().is_valid(Instant::now());
        self.members.iter().map(|(group, _)| group).find(valid).cloned()
    }

    fn states(&self) -> Vec<(MemberId, GroupState)> {
        self.members.iter().map(|(group, _)| (group.member(), group.state().borrow().clone())).collect()
    }

    /// Looks at all members at once.
    fn observe(&mut self) {
        let now = Instant::now();
        let leases = self.members.iter().filter(|(group, _)| group.lease().is_valid(now)).count();
        assert!(leases <= 1, "{leases} valid leases at a time");
        for (group, _) in &self.members {
            let state = group.state().borrow().clone();
            assert_eq!(state.failed.filter(|why| why != "raft stopped"), None);
            if state.am_leader {
                let led = *self.leaders.entry(state.term).or_insert(group.member());
                assert_eq!(led, group.member(), "two leaders of term {}", state.term);
            }
        }
        self.read();
    }

    /// A read on whoever may read: it sees all acknowledged before.
    fn read(&mut self) {
        for (group, journal) in &self.members {
            let seen = journal.0.lock().len();
            if group.lease().is_valid(Instant::now()) {
                assert!(seen >= self.acknowledged.len(), "a read of {seen} of {}", self.acknowledged.len());
                self.reads += 1;
            }
        }
    }
}

/// Writes to whoever seems to lead, now and then to anybody.
async fn write_on(world: Shared, mut rng: StdRng, stop: Rc<RefCell<bool>>) {
    let mut number = 0;
    while !*stop.borrow() {
        sleep(Duration::from_millis(rng.random_range(1..15))).await;
        let target = {
            let world = world.borrow();
            let any = world.members[rng.random_range(0..world.members.len())].0.clone();
            if rng.random_ratio(1, 10) { any } else { world.leading().unwrap_or(any) }
        };
        number += 1;
        let (payload, world) = (numbered(number, 100), world.clone());
        let outcome = propose(&target, payload.clone());
        tokio::task::spawn_local(async move {
            match outcome.await.expect("told exactly once") {
                Outcome::Applied { index } => {
                    assert_eq!(
                        world.borrow_mut().acknowledged.insert(index, payload),
                        None,
                        "two at {index}"
                    );
                }
                Outcome::NotLeader { .. } => world.borrow_mut().refused.push(payload),
                Outcome::Unknown => {}
            }
        });
    }
}

async fn observe_on(world: Shared, stop: Rc<RefCell<bool>>) {
    while !*stop.borrow() {
        world.borrow_mut().observe();
        sleep(Duration::from_millis(2)).await;
    }
}

/// One fault, and its end.
async fn fault(world: &Shared, rng: &mut StdRng) {
    let network = world.borrow().network.clone();
    let victim = rng.random_range(0..3);
    let (here, there) = (host(victim as u8 + 1), host((victim as u8 + 1) % 3 + 1));
    let pause = Duration::from_millis(rng.random_range(50..1500));
    match rng.random_range(0..4) {
        0 => network.isolate(here),
        1 => network.cut(here, there),
        2 => {
            let leading = world.borrow().leading();
            let to = world.borrow().members[victim].0.member();
            if let Some(leader) = leading {
                let _ = leader.transfer_leader(to).await;
            }
        }
        _ => replace(world, victim).await,
    }
    sleep(pause).await;
    network.mend_all();
    sleep(pause / 2).await;
}

/// Kills a node and lets it come back as a new member in its old one's place.
async fn replace(world: &Shared, victim: usize) {
    let network = world.borrow().network.clone();
    let (old, id) = {
        let mut world = world.borrow_mut();
        world.next_member += 1;
        (world.members[victim].0.clone(), world.next_member)
    };
    network.die(host(victim as u8 + 1), false);
    world.borrow().nodes[victim].bus.shutdown();
    old.shutdown().await;
    let node = Node::start(victim as u8 + 1, Some(&network)).await;
    let (member, joined) = (node.as_member(), node.join(id, LOG).await);
    {
        let mut world = world.borrow_mut();
        world.nodes[victim] = node;
        world.members[victim] = joined;
    }
    let voters: BTreeSet<MemberId> = world.borrow().members.iter().map(|(group, _)| group.member()).collect();
    let done = async {
        loop {
            sleep(Duration::from_millis(20)).await;
            let Some(leader) = world.borrow().leading() else { continue };
            let state = leader.state().borrow().clone();
            if !state.learners.contains_key(&id) && !state.voters.contains_key(&id) {
                let _ = leader.add_learner(id, member.clone()).await;
            } else if !state.joint && state.voters.keys().copied().collect::<BTreeSet<_>>() == voters {
                return;
            } else {
                let _ = leader.change_voters(voters.clone()).await;
            }
        }
    };
    let done = timeout(Duration::from_secs(60), done).await;
    assert!(done.is_ok(), "member {id} never got its place: {:#?}", world.borrow().states());
}

async fn story(seed: u64) -> String {
    let network = network(seed);
    let cluster = Cluster::start_on(Some(&network), LOG).await;
    cluster.leader(&[11, 12, 13]).await; // Formed: nobody can be lost who alone knows of the group.
    let Cluster { nodes, members } = cluster;
    let world = Rc::new(RefCell::new(World {
        network,
        nodes,
        members,
        next_member: 100,
        leaders: BTreeMap::new(),
        acknowledged: BTreeMap::new(),
        refused: Vec::new(),
        reads: 0,
    }));
    let (stop, mut rng) = (Rc::new(RefCell::new(false)), StdRng::seed_from_u64(seed));
    let begun = Instant::now();
    let tasks = [
        tokio::task::spawn_local(write_on(world.clone(), StdRng::seed_from_u64(!seed), stop.clone())),
        tokio::task::spawn_local(observe_on(world.clone(), stop.clone())),
    ];
    for _ in 0..FAULTS {
        fault(&world, &mut rng).await;
    }
    *stop.borrow_mut() = true;
    for task in tasks {
        task.await.expect("no invariant broken");
    }
    settle(&world).await;
    let world = world.borrow();
    judge(&world);
    let (terms, writes) = (world.leaders.len(), world.acknowledged.len());
    format!("{writes} writes, {} reads, {terms} terms, {:?}", world.reads, begun.elapsed())
}

/// Waits until one more write is in all journals.
async fn settle(world: &Shared) {
    let last = Bytes::from_static(b"the last one");
    let settled = async {
        loop {
            sleep(Duration::from_millis(50)).await;
            let Some(leader) = world.borrow().leading() else { continue };
            if matches!(propose(&leader, last.clone()).await, Ok(Outcome::Applied { .. })) {
                break;
            }
        }
        while !world.borrow().members.iter().all(|(_, journal)| journal.0.lock().last() == Some(&last)) {
            sleep(Duration::from_millis(5)).await;
        }
    };
    assert!(timeout(Duration::from_secs(60), settled).await.is_ok(), "the group does not recover");
}

fn judge(world: &World) {
    let journals: Vec<Vec<Bytes>> =
        world.members.iter().map(|(_, journal)| journal.0.lock().clone()).collect();
    assert!(journals.iter().all(|journal| *journal == journals[0]), "journals differ");
    let mut places: BTreeMap<&Bytes, usize> = BTreeMap::new();
    for (place, payload) in journals[0].iter().enumerate() {
        let doubled = places.insert(payload, place).filter(|_| payload.len() > 20);
        assert_eq!(doubled, None, "{payload:?} twice");
    }
    let mut before = None;
    for (index, payload) in &world.acknowledged {
        let place = places.get(payload).copied();
        assert!(place.is_some(), "the acknowledged {payload:?} at {index} is lost");
        assert!(place > before, "{payload:?} at {index} is out of order");
        before = place;
    }
    assert!(world.refused.iter().all(|payload| !places.contains_key(payload)), "a refused write is there");
    assert!(world.acknowledged.len() > 100 && world.reads > 100, "too quiet to prove anything");
}

fn run(seed: u64) -> String {
    in_virtual_time(tokio::task::LocalSet::new().run_until(story(seed)))
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// The virtual time of log lines.
struct VirtualTime(Instant);

impl FormatTime for VirtualTime {
    fn format_time(&self, line: &mut Writer<'_>) -> std::fmt::Result {
        write!(line, "{:>10?}", Instant::now().saturating_duration_since(self.0))
    }
}

#[test]
fn chaos_breaks_no_promise() {
    let seeds = match number("CHAOS_SEED") {
        Some(seed) => {
            let time = VirtualTime(Instant::now());
            tracing_subscriber::fmt().with_ansi(false).with_timer(time).init();
            seed..seed + 1
        }
        None => 1..1 + number("CHAOS_SEEDS").unwrap_or(2),
    };
    for seed in seeds {
        println!("seed {seed} (CHAOS_SEED={seed} replays it)");
        println!("    {}", run(seed));
    }
}

#[test]
fn chaos_replays_from_its_seed() {
    assert_eq!(run(7), run(7));
}
