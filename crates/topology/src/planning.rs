//! Where the copies of shards are to be, and how many shards there are to be: what follows from the nodes there are.
//!
//! [`next`] names the change that brings a topology nearer to that; none, if all is as it should be. The metadata group's
//! leader asks it whenever something has changed, and proposes what it says; a plan that is only shown ([`plan`]) is the same
//! function, asked about a topology in memory. It wants this:
//!
//! 1. Each shard has as many copies as [`Shape`](crate::Shape) says, spread over zones and nodes (`placement`).
//! 2. There are as many shards as wanted (`division`). A new one takes slots from those that have most; one too many gives all it has.
//!    While their number changes, `division` also decides when a replica moves, by the end state.
//!    "One per node" does not divide a cluster that plain clients use as [one Redis](Topology::is_one_redis).
//! 3. A node that is to leave is forgotten when it has nothing any more.
//!
//! A step for which the nodes lack the [capacity](crate::capacity) waits, and holds up no other. Caches make room for it
//! ([`reservations`]).
//!
//! All of this is about the nodes at home, where there are [regions](crate::regions): one that is elsewhere is to be
//! without votes like one that is to leave, and has copies that follow instead.
//!
//! Who leads what is changed only where copies move or a node loses its only shard: otherwise it is as somebody wants it (CLUSTER FAILOVER). How copies and
//! slots get from here to there is not known here.

use std::collections::{BTreeMap, BTreeSet};

use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::time::Millis;

use crate::Topology;
use crate::arrangement::{Arrangement, MAX_SHARDS};
use crate::capacity::{Capacity, Reservation, Sizes, Wait, Waits};
use crate::change::Change;
use crate::division::Case;
use crate::migrations::each;

/// Steps of a plan that is shown; a longer one is cut there.
const MAX_STEPS: usize = 2 * MAX_SHARDS;

/// The next change towards what is wanted, if everything fitted. While there is none, nobody needs to ask for sizes.
pub fn next(topology: &Topology, silent: &BTreeSet<NodeId>, now: Millis) -> Option<Change> {
    next_within(topology, silent, &Sizes::default(), now)
}

/// The next change that fits. `silent`: nodes that have not answered for so long that others are to take over.
pub fn next_within(
    topology: &Topology,
    silent: &BTreeSet<NodeId>,
    sizes: &Sizes,
    now: Millis,
) -> Option<Change> {
    decide(topology, silent, sizes, &mut Capacity::new(topology, sizes), now)
}

/// The room that caches have to make before the replicas fit that wait.
pub fn reservations(
    topology: &Topology,
    silent: &BTreeSet<NodeId>,
    sizes: &Sizes,
) -> BTreeMap<NodeId, Reservation> {
    // A node that has only just stopped answering may be back in a moment, with room for what another would evict for.
    if !sizes.unknown_nodes.is_subset(silent) {
        return BTreeMap::new();
    }
    let mut capacity = Capacity::new(topology, sizes);
    decide(topology, silent, sizes, &mut capacity, 0);
    capacity.reservations
}

fn decide(
    topology: &Topology,
    silent: &BTreeSet<NodeId>,
    sizes: &Sizes,
    capacity: &mut Capacity,
    now: Millis,
) -> Option<Change> {
    if let Some(arrangement) = Case::new(topology, silent, sizes, capacity)?.arrangement() {
        return Some(Change::Arrange(Arrangement { since: topology.epoch, now, ..arrangement }));
    }
    let has_nothing = |id: &&NodeId| {
        topology.shards.values().all(|shard| shard.home != **id && shard.member_on(**id).is_none())
    };
    let gone = topology.removed.iter().filter(|id| topology.nodes.contains_key(id)).find(has_nothing)?;
    Some(Change::Forget { id: *gone })
}

/// A cluster's future, if nothing else happens meanwhile.
pub(crate) struct Forecast {
    /// As of the last step, with nothing under way.
    pub topology: Topology,
    pub sizes: Sizes,
    /// What is left undone. Empty until there is no further step.
    pub waits: Waits,
    /// The room that was made for the last step.
    reservations: BTreeMap<NodeId, Reservation>,
}

impl Forecast {
    pub fn new(topology: &Topology, sizes: &Sizes) -> Forecast {
        // What is unknown now will not stay so.
        let sizes = Sizes {
            shards: sizes.shards.clone(),
            immovable: sizes.immovable.clone(),
            limits: sizes.limits.clone(),
            spares_keys: sizes.spares_keys,
            ..Sizes::default()
        };
        let mut forecast = Forecast {
            topology: topology.clone(),
            sizes,
            waits: Waits::new(),
            reservations: BTreeMap::new(),
        };
        forecast.settle();
        forecast
    }

    /// Makes the next change, and all that follows from it.
    pub fn step(&mut self, silent: &BTreeSet<NodeId>) -> Option<Change> {
        let mut capacity = Capacity::new(&self.topology, &self.sizes);
        let mut change = decide(&self.topology, silent, &self.sizes, &mut capacity, 0);
        self.reservations.clear();
        if change.is_none() && !capacity.reservations.is_empty() {
            self.reservations = capacity.reservations;
            self.sizes.evict(&self.topology, &self.reservations);
            capacity = Capacity::new(&self.topology, &self.sizes);
            change = decide(&self.topology, silent, &self.sizes, &mut capacity, 0);
        }
        let Some(change) = change else {
            self.waits = capacity.waits;
            return None;
        };
        self.topology.apply(self.topology.epoch + 1, &change);
        self.settle();
        Some(change)
    }

    fn settle(&mut self) {
        self.sizes = self.sizes.migrated(&self.topology);
        self.topology.settle();
        self.sizes.evict(&self.topology, &BTreeMap::new());
    }
}

/// What is still to be done, in sentences, if nothing else happens meanwhile.
pub fn plan(topology: &Topology, silent: &BTreeSet<NodeId>, sizes: &Sizes) -> Vec<String> {
    let mut steps: Vec<String> =
        topology.shards.keys().flat_map(|shard| under_way(topology, *shard)).collect();
    let mut forecast = Forecast::new(topology, sizes);
    while steps.len() < MAX_STEPS {
        let before = forecast.topology.clone();
        let Some(change) = forecast.step(silent) else { break };
        steps.extend(forecast.reservations.iter().map(|(id, Reservation { shard, .. })| {
            format!("shard {}: {} evicts keys before it gets a replica", shard.0, before.name(id))
        }));
        steps.extend(described(&before, &forecast.topology, &change));
    }
    for (wait, shards) in forecast.waits {
        let what = match wait {
            Wait::Takeover | Wait::Replica => "a new replica waits for room",
            Wait::ReplicaInZone => "a new replica waits for room in the zone that needs it",
            Wait::Zone => "a replica waits for room in another zone",
            Wait::Slots => "slots wait for room in other shards",
        };
        steps.extend(shards.iter().map(|shard| format!("shard {}: {what} (maxmemory)", shard.0)));
    }
    if sizes.is_importing && forecast.topology.slots != topology.slots {
        steps.push("slots wait until the import has ended".to_owned());
    }
    steps
}

impl Topology {
    /// What is under way is done.
    fn settle(&mut self) {
        self.shards.values_mut().for_each(|shard| shard.leaving.clear());
        for migration in std::mem::take(&mut self.migrations.open) {
            each(&migration.slots).for_each(|slot| self.slots.assign(slot, migration.to));
        }
    }

    fn name(&self, id: &NodeId) -> String {
        self.nodes.get(id).map_or_else(|| id.short(), |node| node.client_address())
    }

    fn names<'n>(&self, ids: impl IntoIterator<Item = &'n NodeId>) -> String {
        ids.into_iter().map(|id| self.name(id)).collect::<Vec<_>>().join(", ")
    }
}

fn under_way(topology: &Topology, group: GroupId) -> Vec<String> {
    let mut steps = Vec::new();
    if let Some(shard) = topology.shards.get(&group).filter(|shard| !shard.leaving.is_empty()) {
        let [leaving, copies] = [&shard.leaving, &shard.copies].map(|nodes| topology.names(nodes.keys()));
        steps.push(format!("shard {}: its replica on {leaving} goes when {copies} have all of it", group.0));
    }
    let going = topology.migrations.open.iter().filter(|open| open.from == group);
    steps.extend(going.map(|open| {
        format!("shard {}: {} slots go to shard {}", group.0, open.left(&topology.slots), open.to.0)
    }));
    steps
}

fn described(before: &Topology, after: &Topology, change: &Change) -> Vec<String> {
    let arrangement = match change {
        Change::Arrange(arrangement) => arrangement,
        Change::Forget { id } => return vec![format!("{} leaves the cluster", before.name(id))],
        _ => return Vec::new(),
    };
    let mut steps = Vec::new();
    for (group, place) in &arrangement.shards {
        let mut copies = after.names(&place.copies);
        if !place.following.is_empty() {
            copies += &format!(", followed by {}", after.names(&place.following));
        }
        let led = after.name(&place.home);
        match before.shards.get(group) {
            None => steps.push(format!("shard {}: is new, led by {led}, with replicas on {copies}", group.0)),
            Some(known) => {
                let were = before.names(known.copies.keys());
                steps.push(format!(
                    "shard {}: led by {led}, with replicas on {copies} (were on {were})",
                    group.0
                ));
            }
        }
    }
    steps.extend(arrangement.slots.iter().map(|wanted| {
        let count = each(&wanted.slots).count();
        format!("shard {}: {count} slots go to shard {}", wanted.from.0, wanted.to.0)
    }));
    steps.extend(arrangement.ended.iter().map(|group| format!("shard {}: ends", group.0)));
    steps
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use slotcast_base::id::TransferId;
    use slotcast_base::version;
    use slotcast_wire::slot::SLOTS;

    use super::*;
    use crate::Node;
    use crate::arrangement::Wish;
    use crate::migrations::Migration;
    use crate::placement::Load;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    fn node(n: u8) -> Node {
        let (bus, port) = (([127, 0, 0, 1], 17_000 + u16::from(n)).into(), 7000 + u16::from(n));
        Node { version: version::ARRANGEMENTS, ..Node::new("h", port, bus) }
    }

    fn wish(shards: usize, copies: usize) -> Wish {
        Wish { shards: Some(shards), copies: Some(copies), ..Wish::default() }
    }

    /// A cluster of so many nodes, divided as it is to be.
    fn formed(nodes: u8, shape: Wish) -> Topology {
        let mut topology = Topology::default();
        let (shards, copies) = (shape.shards.unwrap(), shape.copies.unwrap());
        let shards = if shards == 0 { nodes.into() } else { shards };
        let meta = (1..=nodes).map(|n| (id(n), n.into())).collect();
        let nodes = (1..=nodes).map(|n| (id(n), node(n))).collect();
        topology.apply(1, &Change::Form { nodes, meta, shards, copies });
        topology.apply(2, &Change::Reshape(shape));
        topology
    }

    fn happens(topology: &mut Topology, change: &Change) {
        let epoch = topology.epoch + 1;
        topology.apply(epoch, change);
        assert_eq!(topology.epoch, epoch, "{change:?} does nothing");
    }

    /// Does all there is to do; how many changes that takes.
    fn arranged(topology: &mut Topology, silent: &BTreeSet<NodeId>) -> usize {
        for count in 0..200 {
            let Some(change) = next(topology, silent, 1) else { return count };
            happens(topology, &change);
            topology.settle();
        }
        panic!("no end: {:?}", next(topology, silent, 1));
    }

    fn copies(topology: &Topology) -> Vec<usize> {
        let load = Load::of(topology, &[]);
        topology.nodes.keys().map(|id| load.copies(*id)).collect()
    }

    fn slots(topology: &Topology) -> Vec<usize> {
        let count = |shard: &GroupId| {
            let ranges = topology.slots.ranges().into_iter().filter(|range| range.shard == *shard);
            ranges.map(|range| usize::from(range.last - range.first) + 1).sum()
        };
        topology.shards.keys().map(count).collect()
    }

    #[test]
    fn as_it_is_formed_a_cluster_is_as_it_should_be() {
        for (nodes, shards, copies) in [(1, 0, 3), (2, 0, 3), (3, 0, 3), (3, 12, 3), (5, 0, 3), (9, 45, 3)] {
            let topology = formed(nodes, wish(shards, copies));
            assert_eq!(next(&topology, &BTreeSet::new(), 1), None, "{nodes} nodes, {shards} shards");
        }
    }

    #[test]
    fn a_fourth_node_gets_copies_and_a_shard_of_its_own_and_gives_all_back() {
        let (mut topology, nobody) = (formed(3, wish(0, 3)), BTreeSet::new());
        happens(&mut topology, &Change::Join { id: id(4), node: node(4) });
        let new_shard = next(&topology, &nobody, 1).unwrap();
        happens(&mut topology, &new_shard);
        assert_eq!(next(&topology, &nobody, 1), None, "replicas wait until the slots have left them");
        topology.settle();
        let handover = next(&topology, &nobody, 1).unwrap();
        happens(&mut topology, &handover);
        let leaving: usize = topology.shards.values().map(|shard| shard.leaving.len()).sum();
        assert_eq!((copies(&topology), leaving), (vec![3; 4], 2));
        topology.settle();
        arranged(&mut topology, &nobody);
        assert_eq!((copies(&topology), slots(&topology)), (vec![3; 4], vec![4096; 4]));
        assert_eq!(topology.shards[&GroupId(4)].home, id(4));
        assert_eq!(topology.meta_voters(&nobody), BTreeSet::from([1, 2, 3]), "an odd number");
        let replaced = topology.meta_voters(&BTreeSet::from([id(2)]));
        assert!(replaced.len() == 3 && !replaced.contains(&2));
        happens(&mut topology, &Change::Reshape(Wish { without: vec![id(4)], ..Wish::default() }));
        assert!(!plan(&topology, &nobody, &Sizes::default()).is_empty());
        arranged(&mut topology, &nobody);
        assert_eq!((copies(&topology), topology.nodes.len()), (vec![3; 3], 3));
        let homes: BTreeSet<NodeId> = topology.shards.values().map(|shard| shard.home).collect();
        assert_eq!(homes.len(), 3, "each leads one");
        assert!(slots(&topology).iter().all(|count| (5460..=5462).contains(count)), "{:?}", slots(&topology));
    }

    #[test]
    fn who_has_been_silent_is_replaced_if_there_is_another_and_leads_on_if_it_comes_back() {
        let (mut topology, silent) = (formed(3, wish(0, 3)), BTreeSet::from([id(3)]));
        assert_eq!(next(&topology, &silent, 1), None, "nobody else could have its copies");
        happens(&mut topology, &Change::Join { id: id(4), node: node(4) });
        arranged(&mut topology, &BTreeSet::new());
        arranged(&mut topology, &silent);
        assert_eq!(copies(&topology), [4, 4, 0, 4]);
        let mut leaving = topology.clone();
        happens(&mut leaving, &Change::Reshape(Wish { without: vec![id(2)], ..Wish::default() }));
        arranged(&mut leaving, &silent);
        assert!(copies(&leaving)[1] > 0, "its copies are needed until the silent one is back");
        arranged(&mut leaving, &BTreeSet::new());
        assert_eq!(copies(&leaving), [3; 3]);
        assert!(topology.shards.values().all(|shard| shard.home != id(3)));
        arranged(&mut topology, &BTreeSet::new());
        assert_eq!(copies(&topology), [3; 4]);
    }

    #[test]
    fn a_copy_stays_until_the_group_can_do_without_it_and_may_stay_after_all() {
        let mut topology = formed(4, wish(3, 3));
        let before = topology.shards[&GroupId(1)].clone();
        happens(&mut topology, &Change::Reshape(Wish { without: vec![id(2)], ..Wish::default() }));
        let change = next(&topology, &BTreeSet::new(), 1).unwrap();
        happens(&mut topology, &change);
        let shard = topology.shards[&GroupId(1)].clone();
        assert_eq!(shard.leaving, BTreeMap::from([(id(2), before.copies[&id(2)])]));
        assert_eq!(shard.member_on(id(2)), before.member_on(id(2)));
        let spared =
            Change::Spared { shard: GroupId(1), since: shard.arranged, copies: shard.leaving.clone() };
        let mut other = topology.clone();
        happens(&mut other, &spared);
        assert_eq!(other.shards[&GroupId(1)].member_on(id(2)), None);
        happens(&mut topology, &Change::Reshape(Wish { with: vec![id(2)], ..Wish::default() }));
        let silent = BTreeSet::from([id(4)]);
        let change = next(&topology, &silent, 1).unwrap();
        happens(&mut topology, &change);
        assert_eq!(
            topology.shards[&GroupId(1)].copies[&id(2)],
            before.copies[&id(2)],
            "it is the same member"
        );
        topology.apply(99, &spared);
        assert_eq!(
            topology.shards[&GroupId(1)].member_on(id(2)),
            before.member_on(id(2)),
            "it comes too late"
        );
    }

    #[test]
    fn what_has_failed_of_an_arrangement_is_tried_again_unless_somebody_has_cancelled_it() {
        let mut topology = formed(3, wish(4, 3));
        let change = next(&topology, &BTreeSet::new(), 1);
        assert_eq!(change, None);
        happens(&mut topology, &Change::Reshape(wish(5, 3)));
        let change = next(&topology, &BTreeSet::new(), 1).unwrap();
        happens(&mut topology, &change);
        let ended = |topology: &mut Topology, failed: &str| {
            let migration = topology.migrations.open[0].clone();
            let transfer = TransferId { migration: migration.id, term: 1, turn: 1 };
            let failed = Some(failed.to_owned());
            happens(topology, &Change::Migrated { transfer, slots: Vec::new(), now: 2, failed });
            migration
        };
        while !topology.migrations.open.is_empty() {
            ended(&mut topology, "no room");
        }
        let again = next(&topology, &BTreeSet::new(), 1).unwrap();
        happens(&mut topology, &again);
        let open = topology.migrations.open[0].clone();
        assert_eq!((open.to, open.left(&topology.slots) > 0), (GroupId(5), true));
        happens(&mut topology, &Change::CancelMigrations { of: vec![open.id], now: 3 });
        ended(&mut topology, "");
        let other = next(&topology, &BTreeSet::new(), 1);
        assert!(
            !matches!(&other, Some(Change::Arrange(more)) if more.slots[0].from == open.from),
            "{other:?}"
        );
    }

    #[test]
    fn a_node_that_comes_back_before_its_shard_has_ended_leads_one_again() {
        let (mut topology, nobody) = (formed(3, wish(0, 3)), BTreeSet::new());
        happens(&mut topology, &Change::Reshape(Wish { without: vec![id(3)], ..Wish::default() }));
        while topology.migrations.open.is_empty() {
            topology.settle();
            let change = next(&topology, &nobody, 1).unwrap();
            happens(&mut topology, &change);
        }
        while let Some(Migration { id, slots, .. }) = topology.migrations.open.first().cloned() {
            let transfer = TransferId { migration: id, term: 1, turn: 1 };
            happens(&mut topology, &Change::Migrated { transfer, slots, now: 2, failed: None });
        }
        assert!(slots(&topology).contains(&0));
        happens(&mut topology, &Change::Reshape(Wish { with: vec![id(3)], ..Wish::default() }));
        arranged(&mut topology, &nobody);
        let homes: BTreeSet<NodeId> = topology.shards.values().map(|shard| shard.home).collect();
        assert_eq!((homes.len(), topology.shards.len()), (3, 3));
        assert!(slots(&topology).iter().all(|count| (5460..=5462).contains(count)), "{:?}", slots(&topology));
    }

    #[test]
    fn a_node_more_among_a_hundred_moves_what_it_gets_and_no_more() {
        let mut topology = formed(100, wish(1000, 3));
        arranged(&mut topology, &BTreeSet::new());
        happens(&mut topology, &Change::Join { id: id(101), node: node(101) });
        let Some(Change::Arrange(arrangement)) = next(&topology, &BTreeSet::new(), 1) else { panic!() };
        assert_eq!(arrangement.shards.len(), 29);
        happens(&mut topology, &Change::Arrange(arrangement));
        topology.settle();
        assert_eq!(next(&topology, &BTreeSet::new(), 1), None);
        assert_eq!(copies(&topology).last(), Some(&29));
    }

    #[test]
    fn where_only_nodes_answer_that_are_to_leave_nothing_goes_to_and_fro() {
        let mut topology = formed(4, wish(1, 2));
        let silent = BTreeSet::from([id(3), id(4)]);
        happens(&mut topology, &Change::Reshape(Wish { without: vec![id(1), id(2)], ..Wish::default() }));
        arranged(&mut topology, &silent);
        assert_eq!(topology.nodes.len(), 4);
        arranged(&mut topology, &BTreeSet::new());
        assert_eq!((topology.nodes.len(), copies(&topology)), (2, vec![1, 1]));
    }

    #[test]
    fn who_leads_stays_as_somebody_wants_it() {
        let mut topology = formed(3, wish(0, 3));
        happens(&mut topology, &Change::Home { shard: GroupId(1), id: id(2) });
        assert_eq!(next(&topology, &BTreeSet::new(), 1), None);
    }

    #[test]
    fn whatever_is_wanted_comes_to_an_end_and_is_even() {
        for seed in 0..300 {
            let mut random = SmallRng::seed_from_u64(seed);
            let mut topology = formed(random.random_range(1..6), wish(random.random_range(0..9), 3));
            let mut newest = topology.nodes.len() as u8;
            for _ in 0..6 {
                let some = id(random.random_range(1..=newest));
                let wish = match random.random_range(0..5) {
                    0 | 1 => {
                        newest += 1;
                        happens(&mut topology, &Change::Join { id: id(newest), node: node(newest) });
                        Wish::default()
                    }
                    2 => Wish { without: vec![some], ..Wish::default() },
                    3 => wish(random.random_range(0..12), random.random_range(1..6)),
                    _ => Wish { with: vec![some], ..Wish::default() },
                };
                let epoch = topology.epoch + 1;
                topology.apply(epoch, &Change::Reshape(wish));
                let silent: BTreeSet<NodeId> =
                    topology.nodes.keys().copied().filter(|_| random.random_ratio(1, 6)).collect();
                arranged(&mut topology, &silent);
                arranged(&mut topology, &BTreeSet::new());
                let (nodes, shape, loads) =
                    (topology.nodes.len(), topology.shape.unwrap(), copies(&topology));
                let sizes: BTreeSet<usize> =
                    topology.shards.values().map(|shard| shard.copies.len()).collect();
                assert_eq!(sizes, BTreeSet::from([shape.copies.min(nodes)]), "seed {seed}");
                assert!(
                    loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1,
                    "seed {seed}: {loads:?}"
                );
                let shards = if shape.shards == 0 { nodes } else { shape.shards };
                assert_eq!(
                    (topology.shards.len(), topology.slots.assigned()),
                    (shards, SLOTS),
                    "seed {seed}"
                );
                assert!(topology.shards.values().all(|shard| shard.copies.contains_key(&shard.home)));
                assert!(topology.removed.iter().all(|id| !topology.nodes.contains_key(id)), "seed {seed}");
            }
        }
    }
}
