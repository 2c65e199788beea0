//! What only this node knows of its part in the cluster, for CLUSTER HEALTH.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::id::{GroupId, MemberId};
use slotcast_base::version;
use slotcast_raft::group::Group;
use slotcast_raft::space::budget::DiskBudget;
use slotcast_topology::health::report::{Difference, Electorate, Position, Standing};
use slotcast_topology::{Shard, Topology};
use tokio::time::Instant;

use crate::meta::identity::NodeIdentity;
use crate::meta::message::Phase;
use crate::meta::reservations::Reservations;
use crate::meta::sizes::AskNodes;

/// A member that has heard no leader for so long is not waiting for an ordinary election.
const UNLED: Duration = Duration::from_secs(2);
/// A replica whose state is older than this would hold up a failover. Entries say nothing of that: one may be a byte or a megabyte.
const STALE: Duration = Duration::from_secs(1);
/// So many snapshots in a row are not given up for one slow sync.
const LOST_SNAPSHOTS: u32 = 4;

/// Looks at this node's part. A cheap handle, usable from every thread.
#[derive(Clone)]
pub struct Inspector(pub(crate) Arc<NodeIdentity>);

impl Inspector {
    /// Whether this node leads the metadata group.
    pub fn leads_metadata(&self) -> bool {
        self.0.leading_group().is_some()
    }

    /// How it stands now.
    pub fn standing(&self) -> Standing {
        let identity = &self.0;
        let topology = identity.topology().borrow().clone();
        let mut troubles = self.copies(&topology);
        let is_former =
            |cluster: u64| topology.origin.as_ref().is_some_and(|origin| origin.clusters.contains(&cluster));
        // For an empty node, health already says what it needs to join the caller's cluster.
        let is_member = matches!(identity.hello().phase, Phase::Member(_));
        if let Some((cluster, addr)) = identity.caller()
            && is_member
            && !is_former(cluster.0)
        {
            troubles.push(format!(
                "is called from {addr} by another cluster ({cluster}), which misses a node here. If this node belongs there, stop it, \
                 move its dir away and start it again."
            ));
        }
        let mut remarks = Vec::new();
        if topology
            .shards
            .keys()
            .filter_map(|id| identity.member_of(*id))
            .any(|group| group.lost_snapshots() >= LOST_SNAPSHOTS)
        {
            remarks.push(
                "keeps giving up snapshots, so its log grows. Its disk is too slow for the writes."
                    .to_owned(),
            );
        }
        for (GroupId(shard), difference) in self.differences() {
            match difference {
                Difference::Undecided => troubles.push(format!(
                    "has a replica of shard {shard} that differs from another, and no majority tells which is right. Replace the \
                     node whose replica is to go."
                )),
                Difference::Outvoted => remarks.push(format!("has given up a replica of shard {shard} that differed from the others.")),
            }
        }
        let is_governed = identity.group().is_some_and(|group| self.is_led(&group));
        if is_governed && identity.group().is_some_and(|group| !self.is_fresh(&group)) {
            troubles.push("is behind in the metadata group. Wait for it.".to_owned());
        }
        let reached = |id: &GroupId| Some((*id, Position::Reached(identity.member_of(*id)?.reached())));
        let positions = topology.shards.keys().filter_map(reached).chain(identity.panics.lock().clone());
        let groups = topology.shards.keys().filter_map(|id| identity.member_of(*id)).chain(identity.group());
        let voters = groups.filter_map(|group| Some((group.id(), settled_voters(&group)?))).collect();
        let empty = identity.empty_replicas(&topology);
        let belongs_nowhere = identity.hello().phase == Phase::Empty;
        Standing {
            is_governed,
            troubles,
            remarks,
            positions: positions.collect(),
            voters,
            empty,
            belongs_nowhere,
            is_loading: identity.is_loading.load(Relaxed),
            electorates: self.electorates(&topology),
        }
    }

    fn electorates(&self, topology: &Topology) -> BTreeMap<GroupId, Electorate> {
        let electorate = |(id, shard): (&GroupId, &Shard)| {
            let group = self
                .0
                .member_of(*id)
                .filter(|group| shard.member_on(self.0.site.me) == Some(group.member()))?;
            let (log, voters) = (group.lack(), group.voter_sets());
            let is_known = voters.iter().any(|set| !set.is_empty());
            is_known.then_some((*id, Electorate { last: (log.term, log.last), voters }))
        };
        topology
            .shards
            .iter()
            .filter(|_| topology.version >= version::ABANDONED_SHARDS)
            .filter_map(electorate)
            .collect()
    }

    /// The folder with files that were set aside, if there are any. Looks at the disk: blocking.
    pub fn aside(&self) -> Option<String> {
        self.0.aside()
    }

    /// What writes ask for room on the disk.
    pub fn disk_budget(&self) -> Arc<DiskBudget> {
        self.0.disk_budget()
    }

    /// The memory that the planner wants free on this node.
    pub fn reservations(&self) -> Arc<Reservations> {
        self.0.reservations.clone()
    }

    /// Lets the planner ask for the nodes' reports. Until then it moves nothing.
    pub fn offer_reports(&self, ask: AskNodes) {
        self.0.sizes.0.get_or_init(|| ask);
    }

    /// The shards whose replicas here have differed from others.
    pub fn differences(&self) -> BTreeMap<GroupId, Difference> {
        self.0.differences.lock().clone()
    }

    /// Notes what comparing a shard's replicas has found; `None`: an undecided difference is over.
    pub fn note_difference(&self, shard: GroupId, difference: Option<Difference>) {
        let mut differences = self.0.differences.lock();
        match difference {
            Some(difference) => differences.insert(shard, difference),
            None => differences.remove(&shard),
        };
    }

    /// The groups whose members here cannot show that they have applied all that was acknowledged a moment ago.
    pub fn stale(&self) -> BTreeSet<GroupId> {
        let (identity, topology) = (&self.0, self.0.topology().borrow().clone());
        let held = topology.shards.iter().filter(|(_, shard)| shard.copies.contains_key(&identity.site.me));
        let groups = held.filter_map(|(id, _)| identity.member_of(*id)).chain(identity.group());
        groups.filter(|group| !self.is_fresh(group)).map(|group| group.id()).collect()
    }

    fn is_fresh(&self, group: &Group) -> bool {
        let (now, limit) = (Instant::now(), STALE.max(self.0.site.timing.election_max * 3));
        group.lease().is_valid(now) || group.is_up_to_date(limit, now)
    }

    fn is_led(&self, group: &Group) -> bool {
        group.headless_for() < UNLED.max(self.0.site.timing.election_max * 4)
    }

    /// Copies that this node is to have, and that do not do their part.
    fn copies(&self, topology: &Topology) -> Vec<String> {
        let (identity, stopped) = (&self.0, self.0.stopped.lock().clone());
        let held = topology.shards.iter().filter(|(_, shard)| shard.copies.contains_key(&identity.site.me));
        let held: Vec<(GroupId, Option<Group>)> = held
            .filter(|(id, _)| !stopped.contains_key(id))
            .map(|(id, _)| (*id, identity.member_of(*id)))
            .collect();
        let those = |is: &dyn Fn(Option<&Group>) -> bool| {
            let ids = held.iter().filter(|(_, group)| is(group.as_ref())).map(|(id, _)| id.0.to_string());
            Some(ids.collect::<Vec<_>>().join(", ")).filter(|ids| !ids.is_empty())
        };
        let is_ahead = |group: &Group| {
            group.state().borrow().ready && group.clock().is_some_and(|clock| clock.wanted_shift().is_some())
        };
        let found = [
            (those(&|group| group.is_none()), "has yet to open its replicas of these shards", "Wait for it"),
            (
                those(&|group| group.is_some_and(Group::is_doubted)),
                "may have lost writes, and does not vote yet, in these shards",
                "It needs a leader, or all other replicas",
            ),
            (
                those(&|group| group.is_some_and(|group| !self.is_led(group))),
                "hears no leader of these shards",
                "If others do, look at the network between them",
            ),
            (
                those(&|group| group.is_some_and(|group| self.is_led(group) && !self.is_fresh(group))),
                "lacks acknowledged writes of these shards",
                "Wait for it to catch up before another node is stopped",
            ),
            (
                those(&|group| group.is_some_and(|group| group.state().borrow().stalled_since.is_some())),
                "has applied no entry for seconds, though some are committed, in these shards",
                "Usually a command on a very large value holds them up, until it has ended",
            ),
            (
                those(&|group| group.is_some_and(is_ahead)),
                "leads shards whose time is not that of the clocks",
                "It is put right once all nodes are upgraded and no slots move",
            ),
        ];
        let found =
            found.into_iter().filter_map(|(ids, what, advice)| Some(format!("{what}: {}. {advice}.", ids?)));
        let stopped =
            stopped.iter().map(|(id, why)| format!("has stopped its replica of shard {}: {why}.", id.0));
        stopped.chain(found).collect()
    }
}

/// See [`Standing::voters`].
fn settled_voters(group: &Group) -> Option<BTreeSet<MemberId>> {
    let state = group.state();
    let state = state.borrow();
    let is_settled = state.members_committed && !state.joint;
    (state.am_leader && state.ready).then(|| state.voters.keys().copied().filter(|_| is_settled).collect())
}
