//! What one node routes by: the topology, and what it knows itself about leaders and peers.
//!
//! The published leader of a shard is late by a round through the metadata group; a member of the shard's group
//! knows earlier, and so does a node that reaches the leader. The newer term wins. A view is immutable and replaced whole, so a request sees one moment.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use slotcast_base::id::{GroupId, NodeId};
use tokio::time::Instant;

use crate::bulletin::{Bulletin, Lead};
use crate::{Leadership, Shard, Topology};

/// One node's view of the cluster at one moment.
#[derive(Clone, Debug)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// What the metadata group says.
    pub topology: Arc<Topology>,
    /// What this node's own members of the shards' groups say: the last known leader, and whether it still is one
    /// (false: the term has moved on, or the leader was lost, and no new one is known).
    pub observed: BTreeMap<GroupId, SeenLeadership>,
    /// What the nodes say of themselves, this one too. Those of earlier versions say nothing.
    pub bulletins: BTreeMap<NodeId, Arc<Bulletin>>,
    /// The newest leaders that bulletins have named.
    pub leads: BTreeMap<GroupId, Lead>,
    /// Nodes that don't answer, or not as the incarnation the topology names.
    pub unreachable: BTreeSet<NodeId>,
    /// Nodes that stop in order, or have done so and are not back. This one may be among them.
    pub stopping: BTreeSet<NodeId>,
    /// What clients may remember of earlier views.
    pub past: Past,
    /// What this node waits for before it can do its part, in words for the operator.
    pub waits: Option<String>,
}

/// A shard's leadership as this node's member of the group sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenLeadership {
    /// The member's term, and the leader if it knows one in that term.
    pub term: u64,
    /// See above.
    pub leader: Option<NodeId>,
    /// Whether this node leads and may serve: an entry of its own term is applied.
    pub serving: bool,
}

/// The node that clients are told for each shard.
pub(crate) type Masters = BTreeMap<GroupId, NodeId>;

/// A slot map that has been replaced.
#[derive(Debug)]
pub(crate) struct FormerMap {
    pub(crate) replaced: Instant,
    pub(crate) masters: Masters,
    /// For a map that no other node can have shown: its [`Past::is_shown`].
    pub(crate) only_if_shown: Option<Arc<AtomicBool>>,
}

/// What is remembered of earlier views; `past.rs` keeps and reads it.
#[derive(Clone, Debug, Default)]
pub struct Past {
    /// The oldest first.
    pub(crate) maps: VecDeque<Arc<FormerMap>>,
    /// Whether a client has read the present map here.
    pub(crate) is_shown: Arc<AtomicBool>,
    /// From when on maps are remembered. A cluster that is being formed has no keys to miss.
    pub(crate) formed: Option<Instant>,
    /// Until when some node was last out of reach.
    pub(crate) missed_until: Option<Instant>,
    /// When each shard without a leader lost its last one.
    pub(crate) vacant_since: BTreeMap<GroupId, Instant>,
    /// Since when nodes have been down.
    pub down_since: DownSince,
}

/// When each failure that still lasts has begun, for the Sentinel port's `s-down-time`.
#[derive(Clone, Debug, Default)]
pub struct DownSince {
    /// The nodes that do not answer, or that clients cannot find by their name.
    pub unreachable: BTreeMap<NodeId, Instant>,
    /// The same nodes, and those that are stopping.
    pub unavailable: BTreeMap<NodeId, Instant>,
    /// Set while this node knows no master for the Sentinels to name.
    pub master: Option<Instant>,
}

impl View {
    /// That of a node which has found out nothing itself.
    pub fn new(me: NodeId, topology: Arc<Topology>) -> View {
        View {
            me,
            topology,
            observed: BTreeMap::new(),
            bulletins: BTreeMap::new(),
            leads: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            stopping: BTreeSet::new(),
            past: Past::default(),
            waits: None,
        }
    }

    /// Whether clients may be sent to a node: it answers, and is not stopping.
    pub fn is_available(&self, node: NodeId) -> bool {
        (node == self.me || !self.unreachable.contains(&node)) && !self.stopping.contains(&node)
    }

    /// The leader of a shard, though it may be gone: the newest known.
    pub fn master(&self, shard: GroupId) -> Option<NodeId> {
        let published = self.topology.shards.get(&shard)?.leadership;
        // A replica has to hear its leader itself: its clients' writes are answered when it has applied them. A new one has no term
        // yet, and its node relays.
        let observed = match self.observed.get(&shard).filter(|seen| seen.term > 0) {
            Some(seen) => seen.leader.map(|node| Leadership { term: seen.term, node }),
            None => self.leads.get(&shard).map(|lead| lead.leadership),
        };
        let newest = match (published, observed) {
            (Some(published), Some(observed)) if observed.term >= published.term => Some(observed),
            (Some(published), _) => Some(published),
            (None, observed) => observed,
        };
        newest
            .map(|leadership| leadership.node)
            .or_else(|| self.topology.shards.get(&shard).map(|shard| shard.home))
    }

    /// The node to name to clients as the shard's master: its leader, or, while that does not answer, a copy that does.
    ///
    /// Clients and tools want every slot to have a master at all times (jedis refuses holes). Some of them (redis-py)
    /// ask for the slots again when a connection breaks, and give up after a few refused ones; the copy parks what they
    /// send until there is a leader. It is another node than this one, if any is left: where only this one has lost sight
    /// of the leader, the other knows better and says MOVED.
    pub fn listed(&self, shard: GroupId) -> Option<NodeId> {
        let leader = self.master(shard)?;
        let shard = self.topology.shards.get(&shard)?;
        if leader == self.me || !self.unreachable.contains(&leader) {
            return Some(leader);
        }
        let stand_in = self.stand_ins(shard, leader).find(|node| *node != self.me);
        let me = Some(self.me).filter(|me| shard.copies.contains_key(me));
        stand_in.or(me).or(Some(leader))
    }

    /// The voters that follow a leader in the ring of node ids, so that the slots of a node with several shards are spread.
    pub(crate) fn stand_ins(&self, shard: &Shard, leader: NodeId) -> impl Iterator<Item = NodeId> {
        let after = shard.voting().filter(move |node| *node > leader);
        let before = shard.voting().filter(move |node| *node < leader);
        after.chain(before).filter(|node| self.is_available(*node))
    }

    /// Who can be asked now: the leader, if the newest term has one that answers.
    pub fn leader(&self, shard: GroupId) -> Option<NodeId> {
        let leader = self.master(shard)?;
        if let Some(seen) = self.observed.get(&shard) {
            let published = self.topology.shards.get(&shard).and_then(|shard| shard.leadership);
            let overtaken = published.is_some_and(|published| published.term > seen.term);
            if seen.leader.is_none() && !overtaken {
                return None;
            }
        }
        (leader == self.me || !self.unreachable.contains(&leader)).then_some(leader)
    }

    /// Whether this node is to have a replica of the shard. One that is to go may still be open.
    pub fn keeps_copy(&self, shard: GroupId) -> bool {
        self.topology.shards.get(&shard).is_some_and(|shard| shard.copies.contains_key(&self.me))
    }

    /// How many slots the shards have of which this node [is to have a replica](Self::keeps_copy).
    pub fn kept_slots(&self) -> usize {
        let ranges = self.topology.slots.ranges();
        let kept = ranges.iter().filter(|range| self.keeps_copy(range.shard));
        kept.map(|range| usize::from(range.last - range.first) + 1).sum()
    }

    /// Whether this node has the copy of the shard that it should have. One that was started again has not, until it has read
    /// what it had on disk: then it only knows who led once, and the cluster could not do without another node.
    pub fn has_copy(&self, shard: GroupId) -> bool {
        self.observed.contains_key(&shard) || !self.keeps_copy(shard)
    }

    /// Whether some node may be naming this one to clients as the master of a shard that it does not serve: it is that shard's last
    /// known leader, or could stand in for one that does not answer.
    pub fn awaits_a_leader(&self) -> bool {
        let is_awaited = |(id, shard): (&GroupId, &Shard)| match self.leader(*id) {
            Some(leader) => leader == self.me && !self.serves(*id),
            None => shard.votes(self.me) || self.listed(*id) == Some(self.me),
        };
        self.topology.shards.iter().any(is_awaited)
    }

    /// Whether this node leads the shard and may serve it.
    pub fn serves(&self, shard: GroupId) -> bool {
        self.observed.get(&shard).is_some_and(|seen| seen.serving && seen.leader == Some(self.me))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;
    use crate::change::Change;

    fn id(n: u8) -> NodeId {
        NodeId::from_bytes([n; 20])
    }

    /// Three nodes, a shard each; node 1 looks.
    fn view(unreachable: &[u8]) -> View {
        let node = |n: u8| {
            let bus = ([127, 0, 0, 1], 17000 + u16::from(n)).into();
            (id(n), Node::new("h", u16::from(n), bus))
        };
        let (nodes, meta) = ((1..=3).map(node).collect(), (1..=3).map(|n| (id(n), u64::from(n))).collect());
        let mut topology = Topology::default();
        topology.apply(1, &Change::Form { nodes, meta, shards: 3, copies: 3 });
        let unreachable = unreachable.iter().copied().map(id).collect();
        View { unreachable, ..View::new(id(1), topology.into()) }
    }

    #[test]
    fn a_living_copy_is_listed_in_place_of_a_leader_that_does_not_answer() {
        let listed = |unreachable: &[u8]| {
            let view = view(unreachable);
            [1, 2, 3].map(|shard| view.listed(GroupId(shard)).unwrap())
        };
        assert_eq!(listed(&[]), [id(1), id(2), id(3)]);
        assert_eq!(listed(&[2]), [id(1), id(3), id(3)], "another one than the one that is asked");
        assert_eq!(listed(&[3]), [id(1), id(2), id(2)]);
        assert_eq!(listed(&[2, 3]), [id(1), id(1), id(1)], "itself, as nobody else is left");
    }

    /// The shards that node 1 answers for after its return and these views, although others lead them.
    fn covered_after(views: impl IntoIterator<Item = View>, are_shown: bool) -> Vec<u32> {
        let now = Instant::now();
        let mut last = View { past: Past::of_returning_node(now), ..View::new(id(1), Arc::default()) };
        for mut next in views {
            next.succeed(&last, now);
            if are_shown {
                next.note_shown();
            }
            last = next;
        }
        (1..=3).filter(|shard| last.was_master_lately(GroupId(*shard), now)).collect()
    }

    #[test]
    fn a_node_that_named_itself_for_want_of_others_answers_for_them_only_if_a_client_saw_that() {
        let start = || [view(&[2, 3]), view(&[3]), view(&[])];
        assert!(covered_after(start(), false).is_empty());
        assert_eq!(covered_after(start(), true), [2, 3]);
    }

    #[test]
    fn a_returning_node_remembers_its_maps_before_the_leaders_are_at_home() {
        let mut borrowing = view(&[]);
        borrowing.observed.insert(GroupId(3), SeenLeadership { term: 2, leader: Some(id(1)), serving: true });
        assert_eq!(covered_after([borrowing, view(&[])], false), [3]);
    }
}
