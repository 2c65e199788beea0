//! What resizes cost, on a model of a cluster with one shard per node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use slotcast_base::id::{GroupId, NodeId, TransferId};
use slotcast_base::version::NEWEST;
use slotcast_topology::arrangement::Wish;
use slotcast_topology::capacity::{Limit, Sizes};
use slotcast_topology::change::Change;
use slotcast_topology::planning::next_within;
use slotcast_topology::{Node, Topology};
use slotcast_wire::slot::SLOTS;

const SLOT_BYTES: u64 = 1 << 20;
const COPIES: usize = 3;

/// Ids are in another order than addresses, as real ones are.
fn id(n: u8) -> NodeId {
    NodeId::from_bytes([n.wrapping_mul(167); 20])
}

#[derive(Clone)]
struct Model {
    topology: Topology,
    /// Node `n` is in zone `n % zones`; 0: there are none.
    zones: u8,
    /// The `maxmemory` of all nodes, which are a cache.
    limit: Option<u64>,
    silent: BTreeSet<NodeId>,
    /// Nodes that have missed the last question about their sizes.
    unknown: BTreeSet<NodeId>,
    /// The bytes of all slots below each slot.
    below: Vec<u64>,
}

/// What a resize has taken.
#[derive(Debug, Default)]
struct Cost {
    /// Bytes on the bus, over the least possible: what the new nodes hold afterwards, or the leaving ones held before.
    traffic: f64,
    /// The most bytes that any node held at any moment.
    peak: u64,
    slowest_decision: Duration,
    /// What the new nodes hold afterwards, over an equal part of what their zones hold. Doing too little would be cheap.
    share: f64,
}

impl Model {
    fn formed(nodes: u8, zones: u8) -> Model {
        let (silent, unknown) = Default::default();
        let model =
            Model { topology: Topology::default(), zones, limit: None, silent, unknown, below: Vec::new() };
        let mut model = model.with_slots(|_| SLOT_BYTES);
        let meta = (1..=nodes).map(|n| (id(n), n.into())).collect();
        let all = (1..=nodes).map(|n| (id(n), model.node(n))).collect();
        model.apply(&Change::Form { nodes: all, meta, shards: nodes.into(), copies: COPIES });
        model.apply(&Change::Reshape(Wish { shards: Some(0), copies: Some(COPIES), ..Wish::default() }));
        model.settle();
        model
    }

    fn with_slots(mut self, bytes: impl Fn(u64) -> u64) -> Model {
        self.below = vec![0];
        for slot in 0..SLOTS {
            self.below.push(self.below[slot] + bytes(slot as u64));
        }
        self
    }

    fn bytes(&self, (first, last): (u16, u16)) -> u64 {
        self.below[usize::from(last) + 1] - self.below[usize::from(first)]
    }

    fn node(&self, n: u8) -> Node {
        let zone = n.checked_rem(self.zones).map(|zone| zone.to_string()).unwrap_or_default();
        Node { version: NEWEST, zone, ..Node::new("h", n.into(), ([127, 0, 0, 1], n.into()).into()) }
    }

    fn apply(&mut self, change: &Change) {
        self.topology.apply(self.topology.epoch + 1, change);
    }

    /// Sets a limit of which the fullest node uses so many percent.
    fn filled(mut self, percent: u64) -> Model {
        self.limit = Some(self.fullest() * 100 / percent);
        self
    }

    fn shard_bytes(&self) -> BTreeMap<GroupId, u64> {
        let mut bytes = BTreeMap::from_iter(self.topology.shards.keys().map(|shard| (*shard, 0)));
        for range in self.topology.slots.ranges().iter() {
            *bytes.entry(range.shard).or_default() += self.bytes((range.first, range.last));
        }
        bytes
    }

    fn used(&self) -> BTreeMap<NodeId, u64> {
        let mut used = BTreeMap::from_iter(self.topology.nodes.keys().map(|id| (*id, 0)));
        for (shard, bytes) in self.topology.shards.values().zip(self.shard_bytes().into_values()) {
            for id in shard.copies.keys().chain(shard.leaving.keys()) {
                *used.entry(*id).or_default() += bytes;
            }
        }
        used
    }

    fn fullest(&self) -> u64 {
        self.used()
            .into_iter()
            .filter(|(id, _)| !self.silent.contains(id))
            .map(|(_, used)| used)
            .max()
            .unwrap()
    }

    /// The fullest node's bytes over the mean.
    fn imbalance(&self) -> f64 {
        (self.fullest() * self.topology.nodes.len() as u64) as f64
            / (COPIES as u64 * self.below[SLOTS]) as f64
    }

    fn ranges(&self) -> usize {
        self.topology.slots.ranges().len()
    }

    fn next(&self) -> Option<Change> {
        let limits = self
            .topology
            .nodes
            .keys()
            .filter(|id| !self.unknown.contains(id))
            .filter_map(|id| Some((*id, Limit { bytes: self.limit?, evicts: true })));
        let sizes = Sizes {
            shards: self.shard_bytes(),
            limits: limits.collect(),
            unknown_nodes: &self.unknown | &self.silent,
            ..Sizes::default()
        };
        next_within(&self.topology, &self.silent, &sizes, 0)
    }

    /// Makes a change and all that follows from it; the bytes that cross the bus for it.
    fn perform(&mut self, change: &Change, cost: &mut Cost) -> u64 {
        let before = self.topology.shards.clone();
        self.apply(change);
        let sizes = self.shard_bytes();
        let mut sent = 0;
        for (group, shard) in &self.topology.shards {
            let is_new = |id: &&NodeId| before.get(group).is_none_or(|known| known.member_on(**id).is_none());
            sent += shard.copies.keys().filter(is_new).count() as u64 * sizes[group];
        }
        cost.peak = cost.peak.max(self.fullest());
        while let Some(open) = self.topology.migrations.open.first().cloned() {
            let leader = |group| {
                self.topology
                    .migration_leader(group, &self.silent)
                    .unwrap_or(self.topology.shards[&group].home)
            };
            let followers = self.topology.shards[&open.to].copies.len() - 1;
            let hops = followers + usize::from(leader(open.from) != leader(open.to));
            sent += hops as u64 * open.slots.iter().map(|range| self.bytes(*range)).sum::<u64>();
            let transfer = TransferId { migration: open.id, term: 1, turn: 1 };
            self.apply(&Change::Migrated { transfer, slots: open.slots, now: 0, failed: None });
            cost.peak = cost.peak.max(self.fullest());
        }
        for shard in self.topology.shards.values_mut() {
            shard.leaving.clear();
        }
        sent
    }

    /// Makes all changes. The traffic is in bytes.
    fn settle(&mut self) -> Cost {
        let mut cost = Cost::default();
        for _ in 0..1000 {
            let begun = Instant::now();
            let change = self.next();
            cost.slowest_decision = cost.slowest_decision.max(begun.elapsed());
            let Some(change) = change else {
                let homes = BTreeSet::from_iter(self.topology.shards.values().map(|shard| shard.home));
                assert_eq!([homes.len(), self.topology.shards.len()], [self.topology.staying().count(); 2]);
                assert_eq!(self.topology.nodes.len(), homes.len());
                return cost;
            };
            cost.traffic += self.perform(&change, &mut cost) as f64;
        }
        panic!("the plan has no end");
    }

    fn add(&mut self, nodes: impl IntoIterator<Item = u8> + Clone) -> Cost {
        for n in nodes.clone() {
            self.apply(&Change::Join { id: id(n), node: self.node(n) });
        }
        let cost = self.settle();
        let used = self.used();
        let least: u64 = nodes.clone().into_iter().map(|n| used[&id(n)]).sum();
        let equal_part = |n| {
            let zone = self.node(n).zone;
            let peers = Vec::from_iter(used.iter().filter(|(id, _)| self.topology.nodes[id].zone == zone));
            peers.iter().map(|(_, used)| **used).sum::<u64>() / peers.len() as u64
        };
        let share = least as f64 / nodes.into_iter().map(equal_part).sum::<u64>() as f64;
        Cost { traffic: cost.traffic / least as f64, share, ..cost }
    }

    fn remove(&mut self, nodes: impl IntoIterator<Item = u8>) -> Cost {
        let without = Vec::from_iter(nodes.into_iter().map(id));
        let used = self.used();
        let least: u64 = without.iter().map(|id| used[id]).sum();
        self.apply(&Change::Reshape(Wish { without, ..Wish::default() }));
        let cost = self.settle();
        Cost { traffic: cost.traffic / least as f64, ..cost }
    }
}

/// Prints a resize. It moves at most 1.5 times the least possible, and takes no node to its limit.
#[track_caller]
fn check(what: &str, model: &Model, cost: &Cost) {
    let peak = 100.0 * cost.peak as f64 / model.limit.unwrap() as f64;
    println!(
        "{what}, {} zones: {:.2} times the least traffic, peak {peak:.0}% of maxmemory, {} ranges, decisions take up to {:?}",
        model.zones,
        cost.traffic,
        model.ranges(),
        cost.slowest_decision
    );
    assert!((1.0..=1.5).contains(&cost.traffic) && peak < 99.5, "{what}");
}

#[test]
fn a_hundred_nodes_have_at_most_500_ranges_and_are_about_equally_full() {
    for (step, zones) in [(1, 0), (1, 2), (1, 3), (3, 3), (10, 0), (97, 0)] {
        let mut model = Model::formed(3, zones);
        let (mut traffic, mut share) = (0.0_f64, f64::MAX);
        for first in (4..=100).step_by(step.into()) {
            let cost = model.add(first..=(first + step - 1).min(100));
            (traffic, share) = (traffic.max(cost.traffic), share.min(cost.share));
        }
        let imbalance = model.imbalance();
        println!(
            "3 to 100 by {step}, {zones} zones: {} ranges, up to {traffic:.2} times the least traffic, the fullest node at {imbalance:.2} \
             of the mean, new nodes at {share:.2} of an equal part or more",
            model.ranges()
        );
        assert!(model.ranges() <= 500);
        assert!(traffic <= 1.5);
        // In a zone of 33, one node has a fourth replica.
        assert!(imbalance < if zones == 3 { 1.35 } else { 1.2 });
    }
}

#[test]
fn a_full_cluster_takes_one_more_node_without_evicting() {
    for (nodes, zones) in [(3, 0), (3, 3), (5, 0), (6, 0), (6, 3), (99, 0)] {
        let mut model = Model::formed(nodes, zones).filled(99);
        let cost = model.add([nodes + 1]);
        check(&format!("{nodes} to {}", nodes + 1), &model, &cost);
    }
}

#[test]
fn a_node_leaves_without_evicting_keys_that_fit() {
    for (nodes, zones, percent) in
        [(4, 0, 74), (6, 0, 80), (6, 3, 49), (7, 0, 82), (9, 3, 65), (30, 0, 82), (100, 0, 70)]
    {
        for is_dead in [false, true] {
            let mut model = Model::formed(nodes, zones).filled(percent);
            model.silent.extend(is_dead.then_some(id(4)));
            let cost = model.remove([4]);
            check(&format!("{nodes} to {}", nodes - 1), &model, &cost);
        }
    }
}

#[test]
fn several_nodes_come_and_go_at_once() {
    for (fewer, more, zones) in [(3, 9, 0), (3, 9, 3), (100, 110, 0), (100, 110, 3)] {
        let mut model = Model::formed(fewer, zones).filled(90);
        let cost = model.add(fewer + 1..=more);
        check(&format!("{fewer} to {more}"), &model, &cost);
        for leaving in [fewer + 1..=more, 1..=more - fewer] {
            let mut model = model.clone();
            let cost = model.remove(leaving);
            check(&format!("{more} to {fewer}"), &model, &cost);
        }
    }
}

#[test]
fn any_node_can_leave_a_cluster_that_has_doubled() {
    let mut grown = Model::formed(3, 0);
    grown.add(4..=6);
    for n in 1..=6 {
        let mut model = grown.clone().filled(80);
        let cost = model.remove([n]);
        check("6 to 5", &model, &cost);
    }
}

/// Its neighbours have no room for a shard's slots, so they go to many shards, at the price of more traffic: at least 1.58.
#[test]
fn a_nearly_full_cluster_spreads_the_keys_of_a_leaving_node() {
    let mut model = Model::formed(30, 0).filled(95);
    let cost = model.remove([4]);
    println!("30 nodes at 95%, less one: {:.2} times the least traffic", cost.traffic);
    assert!(cost.peak < model.limit.unwrap() && (1.0..1.62).contains(&cost.traffic), "{cost:?}");
}

/// The zone's other nodes cannot share the replicas equally. Those with a fourth one get smaller shards.
/// What does not fit on these two has to change its shard, which makes the traffic at least 1.33, 1.67 and 1.80.
#[test]
fn a_zone_that_loses_a_node_evicts_no_keys_that_fit() {
    for (nodes, percent, most) in [(12, 73, 1.34), (30, 85, 1.85), (99, 90, 2.1)] {
        let mut model = Model::formed(nodes, 3).filled(percent);
        let cost = model.remove([4]);
        println!(
            "{nodes} nodes in zones at {percent}%, less one: {:.2} times the least traffic",
            cost.traffic
        );
        assert!(cost.peak < model.limit.unwrap() && cost.traffic < most, "{nodes} nodes: {cost:?}");
    }
}

impl Model {
    /// Clusters of so many nodes: formed at once, and grown one node at a time.
    fn formed_and_grown(nodes: u8, zones: u8) -> [Model; 2] {
        let mut grown = Model::formed(3, zones);
        for n in 4..=nodes {
            grown.add([n]);
        }
        [Model::formed(nodes, zones), grown]
    }

    /// Removes a node under a limit that the others would fill to so many percent, if those of a zone were equally full.
    fn without(mut self, leaving: u8, percent: u64) -> f64 {
        let nodes = self.topology.nodes.len() as u64;
        let mut zones: BTreeMap<&str, u64> = BTreeMap::new();
        for (_, node) in self.topology.nodes.iter().filter(|(other, _)| **other != id(leaving)) {
            *zones.entry(&node.zone).or_default() += 1;
        }
        let all = self.below[SLOTS];
        let needed = (COPIES as u64 * all / (nodes - 1)).max(all / zones.values().min().unwrap());
        let limit = (needed * 100 / percent).max(self.fullest() * 100 / 98);
        self.limit = Some(limit);
        let cost = self.remove([leaving]);
        assert!(
            cost.peak < limit,
            "{nodes} nodes in {} zones at {percent}%, less {leaving}: {cost:?}",
            self.zones
        );
        cost.traffic
    }
}

/// Removes each node of each cluster in turn, and prints the traffic. Nothing is evicted, and each node keeps a shard to lead.
fn any_node_leaves(sizes: &[u8], percents: &[u64]) {
    for zones in [0, 2, 3] {
        let models = Vec::from_iter(sizes.iter().flat_map(|nodes| Model::formed_and_grown(*nodes, zones)));
        for percent in percents {
            let mut traffic = Vec::new();
            for model in &models {
                let nodes = model.topology.nodes.len() as u8;
                traffic.extend((1..=nodes).map(|n| model.clone().without(n, *percent)));
            }
            traffic.sort_by(f64::total_cmp);
            let median = traffic[traffic.len() / 2];
            let worst = traffic[traffic.len() - 1];
            println!(
                "{zones} zones, {percent}% full afterwards: median {median:.2}, worst {worst:.2} times the least traffic"
            );
            let most = match (zones, percent) {
                (0, ..=85) => 1.5,
                (0, _) => 1.65,
                _ => 2.3,
            };
            assert!(worst <= most && (median <= 1.5 || *percent > 85));
        }
    }
}

#[test]
fn any_node_can_leave_with_or_without_zones() {
    any_node_leaves(&[7, 10, 17], &[50, 95]);
}

#[test]
#[ignore = "takes minutes: scripts/test --long"]
fn any_node_can_leave_a_cluster_of_up_to_thirty() {
    any_node_leaves(&Vec::from_iter(4..=30), &[50, 85, 95]);
}

#[test]
fn a_node_that_stays_after_all_gets_its_share_back() {
    let mut model = Model::formed(6, 0).filled(80);
    model.apply(&Change::Reshape(Wish { without: vec![id(4)], ..Wish::default() }));
    let first_slots = model.next().unwrap();
    model.perform(&first_slots, &mut Cost::default());
    assert!(model.imbalance() > 1.05);
    model.apply(&Change::Reshape(Wish { with: vec![id(4)], ..Wish::default() }));
    model.settle();
    assert!(model.imbalance() < 1.01);
}

#[test]
fn shards_of_unequal_size_stay_as_they_are() {
    let mut model = Model::formed(6, 0);
    (0..2000).for_each(|slot| model.topology.slots.assign(slot, GroupId(4)));
    assert_eq!(model.filled(99).next(), None);
}

#[test]
fn a_removal_spares_what_an_operator_has_arranged() {
    for leaving in 1..=7 {
        let formed = Model::formed(7, 0);
        let others = formed.topology.shards.iter().filter(|(_, shard)| shard.home != id(leaving));
        for (group, shard) in others {
            let mut tenant = formed.clone();
            let range = tenant.topology.slots.ranges_of(*group)[0];
            let heirs = Vec::from_iter(formed.topology.shards.keys().filter(|other| *other != group));
            for slot in range.first + 1..=range.last {
                tenant.topology.slots.assign(slot, *heirs[usize::from(slot - range.first) / 400]);
            }
            tenant.remove([leaving]);
            assert!(tenant.topology.shards.contains_key(group), "node {leaving} ends {group}");

            let mut relieved = formed.clone();
            let heir = shard.voting().find(|node| ![shard.home, id(leaving)].contains(node)).unwrap();
            relieved.apply(&Change::Home { shard: *group, id: heir });
            relieved.apply(&Change::Reshape(Wish { without: vec![id(leaving)], ..Wish::default() }));
            while let Some(change) = relieved.next() {
                relieved.perform(&change, &mut Cost::default());
            }
            let is_leader = relieved.topology.shards.values().any(|led| led.home == shard.home);
            assert!(!is_leader, "node {leaving} undoes the failover of {group}");
        }
    }
}

#[test]
fn nodes_that_miss_a_question_cost_no_keys() {
    for (nodes, zones, percent) in [(6, 0, 80), (12, 3, 73)] {
        let mut model = Model::formed(nodes, zones).filled(percent);
        model.silent.insert(id(4));
        model.apply(&Change::Reshape(Wish { without: vec![id(4)], ..Wish::default() }));
        while let Some(change) = model.next() {
            for n in 1..=nodes {
                let (mut model, mut cost) = (model.clone(), Cost::default());
                model.unknown.insert(id(n));
                let Some(change) = model.next() else { continue };
                model.perform(&change, &mut cost);
                model.unknown.clear();
                let peak = cost.peak.max(model.settle().peak);
                assert!(peak < model.limit.unwrap(), "{nodes} nodes, without an answer of node {n}");
            }
            model.perform(&change, &mut Cost::default());
        }
    }
}

#[test]
fn a_node_that_dies_during_a_shrink_is_replaced_at_once() {
    for (staying, dead, percent) in [(3, 4..=9, 30), (5, 1..=9, 30), (5, 6..=9, 52), (5, 6..=9, 45)] {
        for dead in dead {
            let mut model = Model::formed(9, 0).filled(percent);
            let mut cost = Cost::default();
            model.apply(&Change::Reshape(Wish {
                without: (staying + 1..=9).map(id).collect(),
                ..Wish::default()
            }));
            model.perform(&model.next().unwrap(), &mut cost);
            model.silent.insert(id(dead));
            model.perform(&model.next().unwrap(), &mut cost);
            let left = model.topology.shards.values().filter(|shard| shard.votes(id(dead))).count();
            // The shard that ends next is not worth a new replica.
            assert!(percent > 30 || left <= 1, "9 to {staying}: node {dead} still votes in {left} shards");
            if dead <= staying {
                model.apply(&Change::Reshape(Wish { without: vec![id(dead)], ..Wish::default() }));
            }
            let peak = cost.peak.max(model.settle().peak);
            assert!(peak < model.limit.unwrap(), "9 to {staying} at {percent}%, node {dead}: {peak} bytes");
        }
    }
}

#[test]
fn a_dead_nodes_replicas_go_where_there_is_room_during_a_shrink() {
    let mut model = Model::formed(12, 0).filled(30);
    model.apply(&Change::Reshape(Wish { without: vec![id(12)], ..Wish::default() }));
    model.silent.insert(id(4));
    for n in (1..=11).filter(|n| *n != 4) {
        let mut model = model.clone();
        // It is given no replica while its room is unknown.
        model.unknown.insert(id(n));
        model.perform(&model.next().unwrap(), &mut Cost::default());
        assert!(model.topology.shards.values().all(|shard| !shard.votes(id(4))), "node {n}");
    }
}

/// The planner takes the slots of a shard to be of one size.
#[test]
fn slots_of_unequal_size_come_and_go_without_evicting() {
    let bytes = |slot: u64| SLOT_BYTES * (1 + (slot * slot * 7919 % 10_007 % 100).pow(2) / 100);
    let mut model = Model::formed(6, 0).with_slots(bytes).filled(78);
    let cost = model.remove([4]);
    check("6 to 5 with unequal slots", &model, &cost);
    let cost = model.add([7]);
    check("5 to 6 with unequal slots", &model, &cost);
}
