//! Failures that touch a part of a larger cluster, and must cost only the keys that they touch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_topology::Topology;
use slotcast_wire::slot::slot_of;

use crate::door::{Door, Port};
use crate::invariants::health::{PATIENCE, recover};
use crate::invariants::ports::{self, ask, master, readiness, words};
use crate::node::address;
use crate::setting::requires_full_coverage;
use crate::wire::Stream;
use crate::world::World;

/// No node sends its clients away within this time of a failure (ms).
const GRACE: u64 = 5_900;
/// And so much later it has, if it is to (ms). Across a one-way cut, signs of life may come until the connection is given up.
const NOTICE: u64 = 2_400;
/// Every node knows a new leader within this time (ms).
const FAILOVER: u64 = 2_000;
/// The replicas of dead nodes are given to others within this time (ms).
const REPLACEMENT: u64 = 30_000;
/// Between two probes of one node (ms): well below a leader's heartbeat.
const PROBE: u64 = 10;

/// Lets it happen; what came of it in words. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    for failure in [break_link, leave_one_link, lose_shard, lose_metadata, hand_over] {
        ports::check(world);
        failure(world, seed)?;
        world.network.mend_all();
        for node in 0..world.nodes().len() {
            if world.nodes()[node].is_none() {
                world.start(node);
            }
        }
        recover(world, seed)?;
    }
    ports::check(world);
    Some(format!("{:?} in part", world.layout))
}

/// The Sentinels' master loses one other node, which for every other seed can still be called by it.
fn break_link(world: &mut World, seed: u64) -> Option<()> {
    let count = world.nodes().len();
    let named = said(world, 0, async |door| master(&door).await)?;
    let other = (named + 1 + seed as usize / 4 % (count - 1)) % count;
    let mut clients = connect(world);
    world.trace.note(format!("the link between nodes {named} and {other} breaks"));
    world.network.cut(address(named), address(other));
    if (seed / 2).is_multiple_of(2) {
        world.network.cut(address(other), address(named));
    }
    world.step_until(GRACE, |_| false);
    let early = &closed(&mut clients) - &replaceable(world, seed, named, other);
    expect(world, "closed before the grace is over", early, BTreeSet::new());
    world.step_until(NOTICE, |_| false);
    let closed = closed(&mut clients);
    expect(world, "closed far from the broken link", &closed - &[named, other].into(), BTreeSet::new());
    let all = keys(&topology(world)).into_values().collect::<Vec<_>>();
    for node in 0..count {
        let named = said(world, node, async |door| master(&door).await)?;
        expect(world, &format!("node {node} names a node that is out"), closed.contains(&named), false);
        if !closed.contains(&node) {
            expect_served(world, node, &all)?;
        }
    }
    Some(())
}

/// A leader loses all nodes but one of its followers, and so keeps its majority.
fn leave_one_link(world: &mut World, seed: u64) -> Option<()> {
    let topology = topology(world);
    let shard = topology.shards.values().nth(seed as usize % topology.shards.len())?;
    let leader = number(world, shard.home);
    let follower = number(world, shard.voting().find(|id| *id != shard.home)?);
    let named = said(world, 0, async |door| master(&door).await)?;
    let replaceable = &replaceable(world, seed, named, leader) - &[leader, follower].into();
    let mut clients = connect(world);
    world.trace.note(format!("node {leader} reaches only node {follower}"));
    world.network.isolate(address(leader));
    world.network.mend(address(leader), address(follower));
    world.network.mend(address(follower), address(leader));
    world.step_until(GRACE + NOTICE, |_| false);
    expect(world, "closed for one node's links", &closed(&mut clients) - &replaceable, [leader].into());
    let all = Vec::from_iter(keys(&topology).into_values());
    for node in (0..world.nodes().len()).filter(|node| *node != leader) {
        expect_served(world, node, &all)?;
        let named = said(world, node, async |door| master(&door).await)?;
        expect(world, &format!("node {node} names a node that is out"), named == leader, false);
    }
    Some(())
}

/// Two replicas of the first shard die. The third is restarted later.
fn lose_shard(world: &mut World, seed: u64) -> Option<()> {
    let topology = topology(world);
    let mut dead: Vec<usize> =
        topology.shards.values().next()?.voting().map(|id| number(world, id)).collect();
    let survivor = dead.remove(seed as usize % dead.len());
    let mut clients = connect(world);
    let spared = kill(world, &dead, seed);
    world.step_until(GRACE + NOTICE, |_| false);
    if !requires_full_coverage(seed) {
        // The shard's new replicas stay empty, which is no fault of their nodes.
        let is_replaced = |topology: Arc<Topology>| {
            let mut voters = topology.shards.values().take(1).flat_map(|shard| shard.voting());
            voters.all(|id| !dead.contains(&Port::Cluster.node_of(topology.nodes[&id].port)))
        };
        let is_replaced = world.step_until(REPLACEMENT, |world| is_replaced(self::topology(world)));
        expect(world, "the dead nodes' replicas are given to others", is_replaced, true);
        world.step_until(FAILOVER, |_| false);
    }
    expect(
        world,
        "closed for a lost shard",
        &closed(&mut clients) - &dead.iter().copied().collect(),
        [].into(),
    );
    for node in (0..world.nodes().len()).filter(|node| !dead.contains(node)) {
        expect_served(world, node, &spared)?;
        let named = said(world, node, async |door| master(&door).await)?;
        expect(world, &format!("node {node} names a dead node"), dead.contains(&named), false);
        let info = said(world, node, async |door| ask(&door, Port::Cluster, &["CLUSTER", "INFO"]).await)?;
        let probe = said(world, node, async |door| readiness(&door).await)?;
        let found = (probe == "ready", words(&info).concat().contains("cluster_state:ok"));
        let wanted = !requires_full_coverage(seed);
        expect(world, &format!("node {node} ({probe}) is ready, and ok"), found, (wanted, wanted));
    }
    world.kill(survivor, false);
    world.start(survivor);
    let until = world.now + FAILOVER;
    while world.now < until {
        let is_ready = is_ready(world, survivor)?;
        expect(world, "ready with a replica that has not caught up", is_ready, false);
    }
    Some(())
}

/// Most voters of the metadata group die, and with them the leaders of their shards.
fn lose_metadata(world: &mut World, seed: u64) -> Option<()> {
    let topology = topology(world);
    let voters = topology.meta_voters(&BTreeSet::new());
    let voting = topology.meta.iter().filter(|(_, member)| voters.contains(member));
    let dead: Vec<usize> = voting.step_by(2).map(|(id, _)| number(world, *id)).collect();
    let spared = kill(world, &dead, seed);
    world.step_until(FAILOVER, |_| false);
    for node in (0..world.nodes().len()).filter(|node| !dead.contains(node)) {
        expect_served(world, node, &spared)?;
    }
    Some(())
}

/// A leader gives way to a follower. It has heard from no other leader for long, and is up to date all the same.
fn hand_over(world: &mut World, seed: u64) -> Option<()> {
    world.step_until(2 * FAILOVER, |_| false);
    let topology = topology(world);
    let shard = topology.shards.values().nth(seed as usize % topology.shards.len())?;
    let leader = number(world, shard.home);
    let follower = number(world, shard.voting().find(|id| *id != shard.home)?);
    let door = world.doors.lock()[follower].clone()?;
    let asking = world.spawn(async move { ask(&door, Port::Cluster, &["CLUSTER", "FAILOVER"]).await });
    let until = world.now + 2 * FAILOVER;
    let mut probes = BTreeSet::new();
    while world.now < until {
        probes.insert(said(world, leader, async |door| readiness(&door).await)?);
        world.step_until(PROBE, |_| false);
    }
    let reply = world.wait_for(asking, PATIENCE)??;
    expect(world, "the failover is refused", reply.as_error(), None);
    expect(world, "the former leader's probes", probes, ["ready".into()].into());
    Some(())
}

/// The Sentinels' master, if it fails `/ready` without this leader. The Sentinels then name another, and it fences its clients.
fn replaceable(world: &World, seed: u64, master: usize, leader: usize) -> BTreeSet<usize> {
    let topology = topology(world);
    let led = topology.shards.values().filter(|shard| number(world, shard.home) == leader);
    let followers = led.flat_map(|shard| shard.voting()).map(|id| number(world, id));
    followers.filter(|node| *node == master && requires_full_coverage(seed)).collect()
}

/// A key of each shard that keeps its majority.
fn kill(world: &mut World, dead: &[usize], seed: u64) -> Vec<String> {
    let topology = topology(world);
    let mut keys = keys(&topology);
    keys.retain(|shard, _| {
        topology.shards[shard].voting().filter(|id| dead.contains(&number(world, *id))).count() < 2
    });
    assert!(!keys.is_empty());
    for node in dead {
        world.kill(*node, (seed / 2).is_multiple_of(2));
    }
    keys.into_values().collect()
}

fn topology(world: &World) -> Arc<Topology> {
    world.nodes().iter().flatten().next().unwrap().cluster.topology().borrow().clone()
}

fn number(world: &World, id: NodeId) -> usize {
    Port::Cluster.node_of(topology(world).nodes[&id].port)
}

fn keys(topology: &Topology) -> BTreeMap<GroupId, String> {
    let keys = (0..200).map(|n| format!("part{n}"));
    let keys =
        BTreeMap::from_iter(keys.map(|key| (topology.slots.owner(slot_of(key.as_bytes())).unwrap(), key)));
    assert_eq!(keys.len(), topology.shards.len());
    keys
}

/// An idle plain client at each node.
fn connect(world: &World) -> Vec<Stream> {
    world.doors.lock().iter().flatten().map(|door| door.connect(Port::Standalone)).collect()
}

fn closed(clients: &mut [Stream]) -> BTreeSet<usize> {
    (0..clients.len()).filter(|node| clients[*node].frames.is_closed()).collect()
}

fn said<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
    world: &mut World,
    node: usize,
    question: impl FnOnce(Door) -> F,
) -> Option<T> {
    let door = world.doors.lock()[node].clone().expect("the node is up");
    let answer = world.wait_for(world.spawn(question(door)), PATIENCE).flatten();
    expect(world, &format!("node {node} answers"), answer.is_some(), true);
    answer
}

fn is_ready(world: &mut World, node: usize) -> Option<bool> {
    Some(said(world, node, async |door| readiness(&door).await)? == "ready")
}

fn expect_served(world: &mut World, node: usize, keys: &[String]) -> Option<()> {
    for key in keys {
        let sent = key.clone();
        let reply =
            said(world, node, async move |door| ask(&door, Port::Standalone, &["INCR", &sent]).await)?;
        expect(world, &format!("node {node} refuses {key}"), reply.as_error(), None);
    }
    Some(())
}

fn expect<T: PartialEq + std::fmt::Debug>(world: &World, what: &str, found: T, wanted: T) {
    if found != wanted {
        world.trace.violation(format!("{what}: {found:?}, not {wanted:?}"));
    }
}
