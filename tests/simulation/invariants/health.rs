//! Liveness, the opposite of an invariant: once nothing goes wrong any more, every group has a leader within bounded
//! time, at home, with all its copies voting, and every node knows; no slot is on its way; writes succeed.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, MemberId};
use slotcast_base::time::Millis;
use slotcast_keyspace::memory::totals::Usage;
use tokio::sync::watch;

use crate::client::{Client, Outcome};
use crate::node::{NODES, Node};
use crate::workload::{CLIENTS, probe};
use crate::world::World;

/// A cluster forms, and is in good health again after all faults, within this (ms).
pub const PATIENCE: u64 = 20_000;
/// And then it takes a write to every shard within this, and the round trips that these writes take one after the other.
const WRITES: u64 = 1_000;
/// Round trips for which a script of each node's [counter](crate::tally) may have the slot of such a write: to catch up, for the
/// entries under way, and for its own.
const ASIDE: usize = 3;
/// Of the metadata group, where there are so many nodes.
const META_VOTERS: usize = 5;
/// Between two looks (ms).
const EVERY: u64 = 10;

/// The nodes that may yet close their clients for a fault that is over: a replaced master may learn of its absence only later, from a
/// leader's refusal.
pub struct Fences(Vec<watch::Receiver<Millis>>);

impl Fences {
    pub fn of(world: &World) -> Fences {
        Fences(world.nodes().iter().flatten().map(|node| node.server.fence.closings()).collect())
    }

    /// Whether another node has closed them. Each counts once.
    pub fn take_closing(&mut self) -> bool {
        let closed = self.0.iter().position(|fence| fence.has_changed().unwrap_or(false));
        closed.map(|node| self.0.swap_remove(node)).is_some()
    }
}

/// Waits until the cluster is in good health, and tries whether it is; how long that took (ms). `None`: never.
pub fn recover(world: &mut World, seed: u64) -> Option<u64> {
    let begun = world.now;
    // Every replica has to come as far as any was when the cluster first looked healthy: one may still wait for a snapshot.
    let mut goals = None;
    let mut lacks = |nodes: &[Option<Node>]| {
        missing(nodes)
            .or_else(|| behind(nodes, goals.get_or_insert_with(|| applied(nodes).collect::<Vec<_>>())))
    };
    if !world.step_until(PATIENCE, |world| world.now.is_multiple_of(EVERY) && lacks(world.nodes()).is_none())
    {
        let why = lacks(world.nodes());
        world.trace.violation(format!("not in good health after {PATIENCE} ms: {why:?}"));
        return None;
    }
    let healthy = world.now;
    world.trace.note("the cluster is in good health".into());
    let mut client = Client::new(98, seed, world.doors.clone(), world.trace.clone());
    let limit = WRITES + (CLIENTS + ASIDE * world.layout.nodes()) as u64 * world.round_trip;
    // Other clients give up at random, also sooner than two round trips.
    client.patience = limit..limit + 1;
    let mut fences = Fences::of(world);
    let probing = world.spawn(async move {
        for number in 0..CLIENTS {
            while !matches!(client.request(&probe(number)).await, Outcome::Replies(_)) {
                if !fences.take_closing() {
                    return false;
                }
            }
            client.trace.note(format!("probe {number} is written"));
        }
        true
    });
    if world.wait_for(probing, limit) != Some(true) {
        let held = usages(world.nodes());
        world.trace.violation(format!("healthy, and yet not all writes succeed within {limit} ms; {held:?}"));
        return None;
    }
    Some(healthy - begun)
}

/// What each shard holds at its leader, since writes also fail when nothing is left to evict.
fn usages(nodes: &[Option<Node>]) -> Vec<Usage> {
    let keyspaces = nodes.iter().flatten().flat_map(|node| node.server.context.led_keyspaces());
    keyspaces.map(|(_, keyspace)| keyspace.usage()).collect()
}

/// Waits until the replicas of each group have come equally far: the last write is answered before the followers have applied it.
pub fn come_to_rest(world: &mut World) {
    let is_level = |nodes: &[Option<Node>]| behind(nodes, &Vec::from_iter(applied(nodes))).is_none();
    if !world.step_until(PATIENCE, |world| is_level(world.nodes())) {
        world.trace.violation("the replicas do not come to rest".into());
    }
}

/// How far each replica is.
fn applied(nodes: &[Option<Node>]) -> impl Iterator<Item = (GroupId, u64)> {
    let groups = nodes.iter().flatten().flat_map(|node| node.cluster.groups());
    groups.map(|group| (group.id(), group.state().borrow().last_applied))
}

/// A replica that has not reached one of its group's goals.
fn behind(nodes: &[Option<Node>], goals: &[(GroupId, u64)]) -> Option<String> {
    let is_behind = |(id, index): &(GroupId, u64)| goals.iter().any(|(of, goal)| of == id && goal > index);
    applied(nodes).find(is_behind).map(|(id, index)| format!("a replica of {id} stays at entry {index}"))
}

/// What keeps the nodes from agreeing that all copies vote; `None`: nothing, and any one of them may be lost.
pub fn unsettled(nodes: &[Option<Node>]) -> Option<String> {
    let mut agreed: BTreeMap<GroupId, BTreeSet<MemberId>> = BTreeMap::new();
    for (number, node) in nodes.iter().enumerate() {
        let Some(node) = node else { return Some(format!("node {number} is down")) };
        if let Some(what) = node.cluster.waits().borrow().as_ref() {
            return Some(format!("node {number} waits for {what}"));
        }
        let groups = node.cluster.groups();
        let topology = node.cluster.topology().borrow().clone();
        let held =
            topology.shards.values().filter(|shard| shard.copies.contains_key(&node.server.context.me));
        if topology.shards.is_empty() || groups.len() != held.count() + 1 {
            return Some(format!("node {number} has {} groups", groups.len()));
        }
        for group in groups {
            let (copies, wanted, voting) = match topology.shards.get(&group.id()) {
                Some(shard) => (&shard.copies, NODES, NODES),
                None => {
                    (&topology.meta, nodes.len(), if nodes.len() < META_VOTERS { NODES } else { META_VOTERS })
                }
            };
            let copies: BTreeSet<MemberId> = copies.values().copied().collect();
            if group.is_doubted() {
                return Some(format!("node {number}, {}: its log may lack its end", group.id()));
            }
            let state = group.state();
            let state = state.borrow();
            let voters: BTreeSet<MemberId> = state.voters.keys().copied().collect();
            let first = agreed.entry(group.id()).or_insert_with(|| voters.clone());
            // Of four nodes, one only learns in the metadata group.
            let members: BTreeSet<MemberId> = voters.iter().chain(state.learners.keys()).copied().collect();
            if members != copies || voters != *first || voters.len() != voting || copies.len() != wanted {
                return Some(format!("node {number}, {}: {voters:?} vote, of {copies:?}", group.id()));
            }
        }
    }
    None
}

/// What is missing from a cluster in good health; `None`: nothing.
pub fn missing(nodes: &[Option<Node>]) -> Option<String> {
    if let Some(why) = unsettled(nodes) {
        return Some(why);
    }
    for (number, node) in nodes.iter().enumerate() {
        let Some(node) = node else { continue };
        let view = node.cluster.view().load_full();
        if let Some(open) = view.topology.migrations.open.first() {
            return Some(format!("node {number} sees slots under way: {open:?}"));
        }
        for (id, shard) in &view.topology.shards {
            let leader = view.leader(*id);
            if leader != Some(shard.home) {
                return Some(format!(
                    "node {number} has {leader:?} lead {id}, not its home {:?}",
                    shard.home
                ));
            }
            if view.me == shard.home && !view.serves(*id) {
                return Some(format!("node {number} leads {id} and does not serve it"));
            }
        }
    }
    None
}
