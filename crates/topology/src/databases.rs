//! Where databases live. Database 0 is divided among the shards by slots. Databases 1 and up, the *numbered* ones, live whole on the
//! first shard, the one with the lowest id. New shards get higher ids and the first never ends, so their keys never move.

use slotcast_base::id::GroupId;
use slotcast_base::version;

use crate::Topology;

impl Topology {
    /// The only shard, while there is no other: then keys of any slots and databases can be used together.
    pub fn undivided(&self) -> Option<GroupId> {
        self.shards.keys().next().copied().filter(|_| self.shards.len() == 1)
    }

    /// The shard that holds all of a database. `None`: it is database 0 of several shards, or a numbered one that an unfinished
    /// upgrade does not allow yet.
    #[inline]
    pub fn whole(&self, database: u32) -> Option<GroupId> {
        self.undivided().or_else(|| (database > 0).then(|| self.pinned())?)
    }

    /// The shard that has a database's keys of a slot.
    #[inline]
    pub fn owner(&self, database: u32, slot: u16) -> Option<GroupId> {
        if database == 0 { self.slots.owner(slot) } else { self.whole(database) }
    }

    /// Whether database 0 is spread over several shards while the numbered ones are in use: no request may have both then.
    pub fn separates_databases(&self) -> bool {
        self.shards.len() > 1 && self.pinned().is_some()
    }

    /// The first shard, once it can never end.
    pub fn pinned(&self) -> Option<GroupId> {
        let is_pinned = self.version >= version::WHOLE_DATABASES && !self.has_older_merge;
        self.shards.keys().next().copied().filter(|_| is_pinned)
    }

    /// What a shard holds, for a sentence that says what is lost or not served with it.
    pub fn contents(&self, shard: GroupId) -> String {
        let own = self.slots.ranges().into_iter().filter(|range| range.shard == shard);
        let own = Vec::from_iter(own.map(|range| format!("{}-{}", range.first, range.last)));
        let slots = if own.is_empty() { "no slots".to_owned() } else { format!("slots {}", own.join(", ")) };
        let has_numbered = self.separates_databases()
            && self.pinned() == Some(shard)
            && self.nodes.values().any(|node| !node.standalone.are_none());
        if has_numbered { format!("{slots}, and all numbered databases") } else { slots }
    }

    /// Keeps [`Topology::has_older_merge`] up to date after a change. `earlier` is the version that it was made under.
    pub(crate) fn follow_older_merge(&mut self, earlier: u16) {
        let is_upgraded_now = earlier < version::WHOLE_DATABASES && self.version >= version::WHOLE_DATABASES;
        self.has_older_merge = (self.has_older_merge || is_upgraded_now) && self.may_end_first_shard();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use slotcast_base::id::{NodeId, TransferId};

    use super::*;
    use crate::arrangement::{Arrangement, Wish};
    use crate::capacity::{Limit, Sizes};
    use crate::change::Change;
    use crate::migrations::Wanted;
    use crate::{Node, planning};

    const FIRST: GroupId = GroupId(1);

    fn node(n: u8, version: u16) -> (NodeId, Node) {
        let node = Node::new("h", n.into(), ([127, 0, 0, 1], u16::from(n)).into());
        (NodeId::from_bytes([n; 20]), Node { version, ..node })
    }

    fn formed(shards: usize, version: u16) -> Topology {
        let nodes = (1..=3).map(|n| node(n, version)).collect();
        let meta = (1..=3).map(|n| (node(n, version).0, n.into())).collect();
        let mut topology = Topology::default();
        apply(&mut topology, &Change::Form { nodes, meta, shards, copies: 3 });
        topology
    }

    fn apply(topology: &mut Topology, change: &Change) {
        topology.apply(topology.epoch + 1, change);
    }

    fn wish(topology: &mut Topology, shards: usize) {
        apply(topology, &Change::Reshape(Wish { shards: Some(shards), ..Wish::default() }));
    }

    fn finish_migrations(topology: &mut Topology) {
        while let Some(open) = topology.migrations.open.first().cloned() {
            let transfer = TransferId { migration: open.id, term: 1, turn: 1 };
            apply(topology, &Change::Migrated { transfer, slots: open.slots, now: 0, failed: None });
        }
    }

    /// Takes one step of the planner to its end; whether there was one.
    fn step(topology: &mut Topology) -> bool {
        let Some(change) = planning::next(topology, &BTreeSet::new(), 0) else { return false };
        let epoch = topology.epoch;
        apply(topology, &change);
        assert!(topology.epoch > epoch, "{change:?} was refused");
        finish_migrations(topology);
        true
    }

    fn empty_first_shard(topology: &mut Topology) {
        let slots = topology.ranges_by_shard()[&FIRST].clone();
        let wanted = vec![Wanted { slots, from: FIRST, to: GroupId(2) }];
        apply(topology, &Change::Migrate { wanted, now: 0 });
        finish_migrations(topology);
    }

    #[test]
    fn numbered_databases_are_whole_once_all_nodes_know_of_that() {
        let wholes = |topology: Topology| [0, 1].map(|database| topology.whole(database));
        assert_eq!(wholes(formed(1, 7)), [Some(FIRST); 2]);
        assert_eq!(wholes(formed(3, 7)), [None; 2]);
        assert_eq!(wholes(formed(3, version::WHOLE_DATABASES)), [None, Some(FIRST)]);
    }

    #[test]
    fn the_first_shard_outlasts_every_resize_even_without_slots() {
        for is_emptied in [false, true] {
            let mut topology = formed(3, version::WHOLE_DATABASES);
            if is_emptied {
                empty_first_shard(&mut topology);
            }
            for shards in [2, 5, 0, 1] {
                wish(&mut topology, shards);
                while step(&mut topology) {}
                assert_eq!(topology.shards.len(), if shards == 0 { 3 } else { shards });
                assert_eq!(topology.whole(1), Some(FIRST));
            }
        }
    }

    #[test]
    fn an_arrangement_that_ends_the_first_shard_is_refused() {
        for (version, is_left) in [(7, false), (version::WHOLE_DATABASES, true)] {
            let mut topology = formed(3, version);
            empty_first_shard(&mut topology);
            let ending =
                Arrangement { since: topology.epoch, ended: [FIRST].into(), ..Arrangement::default() };
            apply(&mut topology, &Change::Arrange(ending));
            assert_eq!(topology.shards.contains_key(&FIRST), is_left);
        }
    }

    #[test]
    fn slots_take_no_bytes_of_numbered_databases_along() {
        let mut topology = formed(1, version::WHOLE_DATABASES);
        wish(&mut topology, 2);
        let division = planning::next(&topology, &BTreeSet::new(), 0).unwrap();
        apply(&mut topology, &division);
        let sizes = Sizes {
            shards: [(FIRST, 1000)].into(),
            immovable: [(FIRST, 600)].into(),
            limits: [(node(1, 0).0, Limit { bytes: 2000, evicts: false })].into(),
            ..Sizes::default()
        };
        assert_eq!(sizes.migrated(&topology).shards, [(FIRST, 800), (GroupId(2), 200)].into());
    }

    #[test]
    fn the_first_shard_is_said_to_hold_the_numbered_databases_where_clients_can_use_them() {
        let mut topology = formed(2, version::WHOLE_DATABASES);
        assert_eq!(topology.contents(FIRST), "slots 0-8191");
        topology.nodes.first_entry().unwrap().get_mut().standalone.data.plain = 7100;
        assert_eq!(topology.contents(FIRST), "slots 0-8191, and all numbered databases");
        assert_eq!(topology.contents(GroupId(2)), "slots 8192-16383");
    }

    #[test]
    fn a_merge_from_before_the_upgrade_finishes_first() {
        let mut topology = formed(3, 7);
        empty_first_shard(&mut topology);
        wish(&mut topology, 2);
        for n in 1..=3 {
            let (id, node) = node(n, version::WHOLE_DATABASES);
            apply(&mut topology, &Change::Join { id, node });
        }
        assert_eq!((topology.version, topology.whole(1)), (version::WHOLE_DATABASES, None));
        while step(&mut topology) {}
        assert_eq!(topology.whole(1), Some(GroupId(2)));
        wish(&mut topology, 1);
        assert_eq!(topology.whole(1), Some(GroupId(2)), "a later merge changes nothing");
    }
}
