//! The planner with zones and limited memory, on a model of a cluster in which every change completes at once.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_topology::arrangement::Wish;
use slotcast_topology::capacity::{Limit, Sizes};
use slotcast_topology::change::Change;
use slotcast_topology::migrations::each;
use slotcast_topology::planning::{next_within, plan, reservations};
use slotcast_topology::{Node, Topology};
use slotcast_wire::slot::SLOTS;

fn id(n: u8) -> NodeId {
    NodeId::from_bytes([n; 20])
}

/// The zone `-` is none, and `R` is in another region.
fn node(n: u8, zone: char) -> Node {
    let (region, zone) = (if zone == 'R' { "far" } else { "home" }, zone.to_string().replace('-', ""));
    let bus = format!("127.0.0.1:{n}");
    let node = json!({"host": "h", "port": n, "bus": bus, "incarnation": 1, "version": 7, "zone": zone, "region": region});
    serde_json::from_value(node).unwrap()
}

/// Every slot takes one byte.
#[derive(Default)]
struct Model {
    topology: Topology,
    silent: BTreeSet<NodeId>,
    limits: BTreeMap<NodeId, Limit>,
    spares_keys: bool,
}

impl Model {
    /// A node for each letter.
    fn formed(zones: &str, shards: usize, copies: usize) -> Model {
        let nodes: BTreeMap<_, _> = zones.chars().zip(1..).map(|(zone, n)| (id(n), node(n, zone))).collect();
        let (mut model, meta) = (Model::default(), nodes.keys().copied().zip(1..).collect());
        model.apply(Change::Form {
            nodes,
            meta,
            shards: if shards == 0 { zones.len() } else { shards },
            copies,
        });
        model.reshape(shards, copies);
        model
    }

    fn apply(&mut self, change: Change) {
        self.topology.apply(self.topology.epoch + 1, &change);
    }

    fn reshape(&mut self, shards: usize, copies: usize) {
        self.apply(Change::Reshape(Wish { shards: Some(shards), copies: Some(copies), ..Wish::default() }));
    }

    fn join(&mut self, n: u8, zone: char) {
        self.apply(Change::Join { id: id(n), node: node(n, zone) });
    }

    fn remove(&mut self, n: u8) {
        self.apply(Change::Reshape(Wish { without: vec![id(n)], ..Wish::default() }));
    }

    /// Gives all nodes, later ones too, a limit of which the fullest uses so many percent.
    fn fill(&mut self, percent: u64, evicts: bool) {
        let bytes = self.used().into_values().max().unwrap() * 100 / percent;
        self.limits = (1..20).map(|n| (id(n), Limit { bytes, evicts })).collect();
    }

    fn sizes(&self) -> Sizes {
        let mut sizes =
            Sizes { limits: self.limits.clone(), spares_keys: self.spares_keys, ..Sizes::default() };
        for range in self.topology.slots.ranges() {
            *sizes.shards.entry(range.shard).or_default() += u64::from(range.last - range.first) + 1;
        }
        sizes
    }

    fn used(&self) -> BTreeMap<NodeId, u64> {
        let sizes = self.sizes().shards;
        let of =
            |id| sizes.iter().filter(move |(group, _)| self.topology.shards[group].member_on(id).is_some());
        self.topology.nodes.keys().map(|id| (*id, of(*id).map(|(_, bytes)| bytes).sum())).collect()
    }

    fn replicas(&self) -> Vec<usize> {
        let count = |id| self.topology.shards.values().filter(|shard| shard.copies.contains_key(id)).count();
        self.topology.nodes.keys().map(count).collect()
    }

    /// Makes all changes, none of which may take a running node beyond its limit; how many they were.
    fn settle(&mut self) -> usize {
        for count in 0..100 {
            let Some(change) = next_within(&self.topology, &self.silent, &self.sizes(), 0) else {
                return count;
            };
            let before = self.used();
            self.apply(change);
            self.migrate();
            for (id, used) in self.used().into_iter().filter(|(id, _)| !self.silent.contains(id)) {
                let limit = self.limits.get(&id).map_or(u64::MAX, |limit| limit.bytes);
                assert!(used <= limit.max(before[&id]), "{id:?} grows to {used} of {limit}");
            }
            self.topology.shards.values_mut().for_each(|shard| shard.leaving.clear());
        }
        panic!("the plan has no end: {:#?}", &self.plan()[..9]);
    }

    fn migrate(&mut self) {
        for open in std::mem::take(&mut self.topology.migrations.open) {
            each(&open.slots).for_each(|slot| self.topology.slots.assign(slot, open.to));
        }
    }

    /// The sizes under steady writes: all slots grow alike, and a shard stops when one of its nodes is full.
    fn refilled(&self, reserved: &BTreeMap<NodeId, u64>) -> Sizes {
        let mut sizes = self.sizes();
        let mut growing = std::mem::take(&mut sizes.shards);
        let held = |id: NodeId, sizes: &BTreeMap<GroupId, u64>| -> u64 {
            let own = sizes.iter().filter(|(group, _)| self.topology.shards[group].member_on(id).is_some());
            own.map(|(_, size)| size).sum()
        };
        loop {
            let per_slot = self.topology.nodes.keys().filter_map(|id| {
                let limit = self.limits[id].bytes - reserved.get(id).unwrap_or(&0);
                Some(((limit - held(*id, &sizes.shards)).checked_div(held(*id, &growing))?, *id))
            });
            let Some((bytes, fullest)) = per_slot.min() else { return sizes };
            let (stopped, others): (BTreeMap<GroupId, u64>, BTreeMap<GroupId, u64>) = growing
                .into_iter()
                .partition(|(group, _)| self.topology.shards[group].member_on(fullest).is_some());
            growing = others;
            sizes.shards.extend(stopped.into_iter().map(|(group, slots)| (group, slots * bytes)));
        }
    }

    /// The sizes that the planner sees next. A cache is full, but for the room that it has been asked to make.
    fn reported(&self) -> Sizes {
        if !self.limits.values().any(|limit| limit.evicts) {
            return self.sizes();
        }
        let mut sizes = self.refilled(&BTreeMap::new());
        // The awaited shard grows into the room that the others leave on its nodes, so it may take several rounds.
        for _ in 0..10 {
            if next_within(&self.topology, &self.silent, &sizes, 0).is_some() {
                break;
            }
            let reserved = reservations(&self.topology, &self.silent, &sizes);
            if reserved.is_empty() {
                break;
            }
            sizes = self.refilled(&reserved.into_iter().map(|(id, reserved)| (id, reserved.bytes)).collect());
        }
        sizes
    }

    /// What each shard has left after the worst loss of a zone: 2 for a majority, 1 for a replica, or 0.
    fn survivals(&self) -> BTreeMap<GroupId, usize> {
        let zone = |id: &NodeId| &self.topology.nodes[id].zone;
        let survivals = self.topology.shards.iter().map(|(group, shard)| {
            let live = Vec::from_iter(shard.voting().filter(|id| !self.silent.contains(id)));
            let left = live.iter().map(|lost| live.iter().filter(|id| zone(id) != zone(lost)).count());
            let left = left.min().unwrap_or(0);
            (*group, usize::from(left > 0) + usize::from(2 * left > shard.voting().count()))
        });
        survivals.collect()
    }

    fn survival(&self) -> usize {
        self.survivals().into_values().min().unwrap()
    }

    /// Makes all changes. None may make a shard survive less, unless still `wanted`, or take a node beyond 135% for a replica.
    fn settle_safely(&mut self, wanted: usize) {
        for _ in 0..200 {
            let sizes = self.reported();
            let Some(change) = next_within(&self.topology, &self.silent, &sizes, 0) else { return };
            let (before, weakest) = (self.survivals(), self.survival());
            self.apply(change.clone());
            for (group, survival) in self.survivals() {
                assert!(
                    survival >= wanted.min(*before.get(&group).unwrap_or(&weakest)),
                    "{group}: {change:?}"
                );
            }
            for (id, limit) in self.limits.iter().filter(|(_, limit)| limit.evicts) {
                let held = self.topology.shards.iter().filter(|(_, shard)| shard.member_on(*id).is_some());
                let used: u64 = held.filter_map(|(group, _)| sizes.shards.get(group)).sum();
                assert!(used <= limit.bytes * 135 / 100, "{id:?} grows to {used}: {change:?}");
            }
            self.migrate();
            self.topology.shards.values_mut().for_each(|shard| shard.leaving.clear());
        }
        panic!("the plan has no end");
    }

    fn plan(&self) -> Vec<String> {
        plan(&self.topology, &self.silent, &self.sizes())
    }

    fn waits(&self) -> bool {
        self.plan().iter().any(|step| step.contains("for room"))
    }

    fn survives(&self, voters: &[NodeId]) -> bool {
        let zones = voters.iter().map(|id| &self.topology.nodes[id].zone).filter(|zone| !zone.is_empty());
        zones.clone().all(|lost| 2 * zones.clone().filter(|zone| *zone == lost).count() < voters.len())
    }

    /// Every group survives the loss of any zone, unless no choice of as many nodes would.
    #[track_caller]
    fn is_spread(&self) {
        let nodes: Vec<NodeId> = self.topology.at_home().collect();
        let could = |count: usize| {
            let mut choices = (0..1u32 << nodes.len()).filter(|bits| bits.count_ones() as usize == count);
            choices.any(|bits| {
                self.survives(&Vec::from_iter(
                    (0..nodes.len()).filter(|at| bits >> at & 1 == 1).map(|at| nodes[at]),
                ))
            })
        };
        for shard in self.topology.shards.values() {
            let voters: Vec<NodeId> = shard.voting().collect();
            assert_eq!(voters.len(), self.topology.shape.unwrap().copies.min(nodes.len()));
            assert!(voters.len() < 3 || self.survives(&voters) || !could(voters.len()), "{voters:?}");
        }
        let members = self.topology.meta_voters(&self.silent);
        let voters =
            Vec::from_iter(nodes.iter().copied().filter(|id| members.contains(&self.topology.meta[id])));
        assert!(self.survives(&voters) || !could(3), "the metadata group: {voters:?}");
    }
}

#[test]
fn a_cluster_is_spread_from_its_first_moment() {
    for zones in ["abc", "aabbcc", "abcabc", "aaabbbccc", "aaabc", "aaa--", "aabb", "aaa"] {
        let mut model = Model::formed(zones, 0, 3);
        model.is_spread();
        assert_eq!(model.settle(), 0, "{zones}");
    }
}

#[test]
fn with_two_zones_each_has_a_replica_of_every_shard() {
    let mut model = Model::formed("aaaa", 4, 3);
    model.join(5, 'b');
    model.settle();
    assert_eq!(model.replicas(), [2, 2, 2, 2, 4]);
}

#[test]
fn a_zone_that_returns_gets_its_replicas_and_leaderships_back() {
    for absences in [&[&[5, 6][..], &[]][..], &[&[5, 6], &[6], &[]], &[&[1], &[1, 2], &[1], &[]]] {
        let mut model = Model::formed("aabbcc", 0, 3);
        for silent in absences {
            model.silent = silent.iter().copied().map(id).collect();
            model.settle();
            assert!(silent.iter().all(|n| model.replicas()[usize::from(*n) - 1] == 0));
        }
        model.is_spread();
        let homes = BTreeSet::from_iter(model.topology.shards.values().map(|shard| shard.home));
        assert_eq!((model.replicas(), homes.len()), (vec![3; 6], 6), "{absences:?}");
    }
}

#[test]
fn a_silent_node_is_taken_over_only_where_that_costs_nothing() {
    for (percent, evicts, left) in [(60, false, 0), (70, false, 3), (70, true, 0), (100, true, 3)] {
        let mut model = Model::formed("----", 0, 3);
        model.fill(percent, evicts);
        model.silent.insert(id(4));
        model.settle();
        assert_eq!((model.replicas()[3], model.waits()), (left, left > 0), "{percent}%");
    }
}

#[test]
fn a_full_cluster_grows_and_exchanges_nodes_without_evicting() {
    for (shards, evicts) in [(0, false), (0, true), (1, false), (1, true), (12, false), (12, true)] {
        let mut model = Model::formed("---", shards, 3);
        model.fill(100, evicts);
        model.join(4, '-');
        model.settle();
        assert!(!model.waits() && (shards == 1 || model.replicas()[3] >= 3));
        model.limits.values_mut().for_each(|limit| limit.bytes += u64::from(shards != 1) * 1000);
        model.remove(1);
        model.settle();
        assert_eq!((model.topology.nodes.len(), model.plan()), (3, Vec::new()), "{shards} shards");
    }
}

#[test]
fn only_a_cache_makes_room_for_what_an_operator_wants() {
    let wishes: [fn(&mut Model); 4] = [
        |model| model.remove(6),
        |model| model.reshape(0, 5),
        |model| model.reshape(1, 3),
        |model| "aabbcc".chars().zip(1..).for_each(|(zone, n)| model.join(n, zone)),
    ];
    for (wish, evicts) in wishes.iter().flat_map(|wish| [(wish, false), (wish, true)]) {
        let mut model = Model::formed("------", 0, 3);
        model.fill(100, evicts);
        wish(&mut model);
        assert_eq!(model.waits(), !evicts, "{:#?}", model.plan());
    }
}

#[test]
fn a_full_cache_evicts_before_it_takes_a_replica_that_would_double_a_node() {
    let mut model = Model::formed("------", 2, 3);
    model.settle();
    model.fill(100, true);
    model.remove(6);
    assert_eq!(model.settle(), 0);
    assert!(!model.waits() && model.plan()[0].contains("evicts keys"), "{:#?}", model.plan());
    let reserves = |sizes| !reservations(&model.topology, &model.silent, &sizes).is_empty();
    let one_is_down = Sizes { unknown_nodes: BTreeSet::from([id(1)]), ..model.sizes() };
    assert_eq!([model.sizes(), one_is_down].map(reserves), [true, false]);
}

/// Older nodes know no reservations, and a `volatile-*` policy could not keep one.
#[test]
fn a_full_cache_takes_no_replica_that_would_double_a_node() {
    for (version, spares_keys) in [(6, false), (7, true)] {
        let mut model = Model { spares_keys, ..Model::formed("------", 2, 3) };
        model.settle();
        model.fill(100, true);
        model.remove(6);
        model.topology.version = version;
        model.settle();
        assert!(model.waits());
        assert!(reservations(&model.topology, &model.silent, &model.sizes()).is_empty());
    }
}

#[test]
fn a_full_cache_takes_no_slots_that_would_add_half_to_a_node() {
    let mut model = Model::formed("---------", 3, 3);
    model.settle();
    model.fill(100, true);
    model.reshape(2, 3);
    assert_eq!((model.settle(), model.waits()), (0, true));
}

#[test]
fn the_first_node_of_a_zone_or_region_does_not_shrink_a_cache_to_its_size() {
    for zone in ['c', 'R'] {
        let mut model = Model::formed("aaabbb", 6, 3);
        model.fill(99, true);
        model.join(7, zone);
        model.settle();
        assert_eq!((model.replicas()[6], model.waits()), (3, true));
        model.join(8, zone);
        model.settle();
        assert!(!model.waits());
        model.is_spread();
    }
}

/// Health waits for the moves that it foresees, and in a rolling upgrade an older node may be the one to make them.
#[test]
fn a_small_zone_is_filled_no_further_than_version_6_fills_it() {
    // A fourth replica would take the node to 93% or 132%.
    for (percent, evicts) in [(70, false), (99, true)] {
        let mut model = Model::formed("aaabbb", 6, 3);
        model.fill(percent, evicts);
        model.join(7, 'c');
        model.settle();
        model.topology.version = 6;
        let plan = model.plan();
        assert_eq!(model.replicas()[6], 3);
        assert!(model.waits() && plan.iter().all(|step| step.contains("for room")), "{plan:#?}");
    }
}

#[test]
fn the_last_node_without_a_zone_does_not_shrink_a_cache_to_its_size() {
    let mut model = Model::formed("aaabbb", 6, 3);
    model.fill(99, true);
    model.join(6, '-');
    model.settle();
    assert_eq!((model.replicas()[5], model.waits()), (3, true));
}

#[test]
fn a_removal_waits_for_room_in_its_own_zone() {
    let mut model = Model::formed("aabbcc", 6, 3);
    model.fill(30, false);
    model.limits.get_mut(&id(5)).unwrap().bytes /= 3;
    model.remove(6);
    assert_eq!(model.settle(), 0);
    let plan = model.plan();
    assert!(plan.len() == 3 && plan.iter().all(|step| step.contains("the zone that needs it")), "{plan:#?}");
}

#[test]
fn a_full_cache_regains_its_zones_when_a_dead_node_is_removed() {
    for shards in 2..=8 {
        let mut model = Model::formed("aabbcc", shards, 3);
        model.settle();
        model.limits = (1..=6).map(|n| (id(n), Limit { bytes: 1 << 30, evicts: true })).collect();
        model.silent.insert(id(6));
        model.settle_safely(2);
        model.remove(6);
        model.settle_safely(2);
        assert_eq!((model.topology.nodes.len(), model.survival()), (5, 2), "{shards} shards");
    }
}

#[test]
fn a_lack_of_room_never_lowers_what_a_shard_survives() {
    for (seed, evicts) in (0..40).flat_map(|seed| [(seed, false), (seed, true)]) {
        let random = &mut SmallRng::seed_from_u64(seed);
        let zone = |random: &mut SmallRng, kinds| char::from(b"aabbccdRR"[random.random_range(0..kinds)]);
        let zones: String = (0..random.random_range(3..9)).map(|_| zone(random, 7)).collect();
        let shards = random.random_range(0..8);
        println!("seed {seed}, evicts: {evicts}, {zones}, {shards} shards");
        let mut full = Model::formed(&zones, shards, 3);
        full.fill(random.random_range(50..=100), evicts);
        for limit in full.limits.values_mut() {
            limit.bytes = if evicts { 1 << 30 } else { limit.bytes * random.random_range(2..6) / 2 };
        }
        for new in 9..15 {
            let some = random.random_range(1..new);
            // Two wishes may come at once.
            for _ in 0..random.random_range(1..3) {
                match random.random_range(0..6) {
                    0 | 1 => full.remove(random.random_range(1..new)),
                    2 => full.reshape(random.random_range(0..8), random.random_range(1..6)),
                    3 => full.join(some, zone(random, 7)),
                    _ => full.join(new, zone(random, 9)),
                }
            }
            let absent = (1..=new).filter(|_| random.random_ratio(1, 12)).map(id).collect();
            for silent in [absent, BTreeSet::new()] {
                let mut empty = Model { topology: full.topology.clone(), silent, ..Model::default() };
                empty.settle();
                full.silent.clone_from(&empty.silent);
                full.settle_safely(empty.survival());
            }
        }
    }
}

#[test]
fn a_full_cache_that_is_well_spread_completes_removals_and_changes_of_replicas_safely() {
    for seed in 0..40 {
        println!("seed {seed}");
        let random = &mut SmallRng::seed_from_u64(seed);
        let zones = ["aabbcc", "aaabbbccc", "aaabbc", "aabbccdd"][random.random_range(0..4)];
        let shards = random.random_range(1..8);
        let mut full = Model::formed(zones, shards, 3);
        full.settle();
        full.is_spread();
        full.limits = (1..10).map(|n| (id(n), Limit { bytes: 1 << 30, evicts: true })).collect();
        for _ in 0..3 {
            if random.random_ratio(2, 3) {
                full.remove(random.random_range(1..7));
            } else {
                full.reshape(shards, random.random_range(1..6));
            }
            let mut empty = Model { topology: full.topology.clone(), ..Model::default() };
            empty.settle();
            full.settle_safely(empty.survival());
            let outcome =
                |model: &Model| (model.topology.nodes.len(), model.replicas().iter().sum::<usize>());
            assert_eq!(outcome(&full), outcome(&empty), "{:?}", full.reported());
        }
    }
}

#[test]
fn nothing_is_placed_by_a_size_or_limit_that_is_unknown() {
    let mut model = Model::formed("--", 1, 3);
    model.fill(10, false);
    model.join(3, '-');
    let unknown_nodes =
        Sizes { unknown_nodes: BTreeSet::from([id(3)]), limits: BTreeMap::new(), ..model.sizes() };
    let unknown_shards =
        Sizes { unknown_shards: model.topology.shards.keys().copied().collect(), ..model.sizes() };
    let places = |sizes| next_within(&model.topology, &model.silent, &sizes, 0).is_some();
    assert_eq!([unknown_nodes, unknown_shards, model.sizes()].map(places), [false, false, true]);
}

#[test]
fn any_history_stays_within_the_limits_and_ends_spread() {
    for seed in 0..100 {
        println!("seed {seed}");
        let random = &mut SmallRng::seed_from_u64(seed);
        let zone = |random: &mut SmallRng, kinds| char::from(b"aabbcd-RR"[random.random_range(0..kinds)]);
        let zones: String = (0..random.random_range(1..8)).map(|_| zone(random, 7)).collect();
        let mut model = Model::formed(&zones, random.random_range(0..8), 3);
        model.is_spread();
        model.fill(random.random_range(30..=100), false);
        for new in 8..14 {
            let some = random.random_range(1..new);
            match random.random_range(0..5) {
                0 => model.remove(some),
                1 => model.reshape(random.random_range(0..8), random.random_range(1..6)),
                2 => model.join(some, zone(random, 7)),
                _ => model.join(new, zone(random, 9)),
            }
            model.limits.insert(id(new), Limit { bytes: random.random_range(1..20_000), evicts: false });
            model.silent = (1..=new).filter(|_| random.random_ratio(1, 6)).map(id).collect();
            model.settle();
        }
        model = Model { topology: model.topology, ..Model::default() };
        model.settle();
        model.is_spread();
        let Topology { nodes, removed, slots, .. } = &model.topology;
        assert!(slots.assigned() == SLOTS && removed.iter().all(|id| !nodes.contains_key(id)));
        let loads = Vec::from_iter(nodes.values().map(|node| &node.zone).zip(model.replicas()));
        for (zone, load) in &loads {
            assert!(loads.iter().all(|other| other.0 != *zone || other.1 <= load + 1), "{loads:?}");
        }
    }
}
