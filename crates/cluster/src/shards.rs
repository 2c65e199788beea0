//! Opens and closes this node's members of the shards' groups, as the topology says.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use slotcast_base::id::{GroupId, MemberId};
use slotcast_raft::group::Group;
use slotcast_raft::groups::Groups;
use slotcast_raft::halt::Halt;
use slotcast_raft::machine::Machine;
use slotcast_raft::state::{GroupError, GroupOptions, Member};
use slotcast_raft::wal::flush::Condition;
use slotcast_topology::abandonment::is_abandoned;
use slotcast_topology::change::Change;
use slotcast_topology::health::report::Position;
use slotcast_topology::{Shard, Topology};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

use crate::founders::found;
use crate::leaving::take_leave;
use crate::meta::identity::{Life, NodeIdentity};
use crate::meta::joining::names;
use crate::meta::message::ClusterId;
use crate::meta::proposer::propose;
use crate::observer::observe;
use crate::tasks::Tasks;
use crate::upkeep::{announce, keep_members};
use crate::view_publisher::ViewPublisher;

/// Looks for members that have stopped, and tries again what failed.
const GLANCE: Duration = Duration::from_millis(500);
/// Copies that are opened at a time; the others wait for their turn.
const OPENING: usize = 16;

/// Makes the machine for a copy of a shard; called anew each time this node comes to hold one.
pub type Factory = Arc<dyn Fn(GroupId) -> Box<dyn Machine> + Send + Sync>;
/// The members of shards' groups that run here.
pub type OpenShards = Arc<BTreeMap<GroupId, Group>>;

/// This node's members of shards during one life.
pub(super) struct Shards {
    pub identity: Arc<NodeIdentity>,
    pub groups: Groups,
    pub view_publisher: Arc<ViewPublisher>,
    pub factory: Factory,
    pub log_bytes: usize,
    pub opened: watch::Sender<OpenShards>,
    pub open: BTreeMap<GroupId, Open>,
    /// Members that have stopped before an entry: they do not start again in this process.
    pub halted: BTreeMap<GroupId, Halted>,
    /// Members that could not go on with what they had on disk, and why: they never start again.
    pub stopped: BTreeMap<GroupId, (MemberId, String)>,
    /// As of this epoch nothing is on the disk that this node is to have no more.
    pub swept: u64,
    /// The epoch of the last abandonment for which the disk was searched.
    pub cleared: u64,
    /// Abandoned shards whose former files could not be set aside yet.
    pub uncleared: BTreeSet<GroupId>,
    /// The cluster of the life that is followed.
    pub cluster: ClusterId,
    /// Heirs whose beginning is on the disk.
    pub bequeathed: BTreeSet<MemberId>,
}

/// A running member and those who look after it.
pub(super) struct Open {
    group: Group,
    tasks: Tasks,
}

/// A member that has stopped before an entry.
pub(super) struct Halted {
    member: MemberId,
    why: Halt,
    /// Its term then. For one that halts in a replay, the leader's in the first topology that is known to be current: an older
    /// one would make a leader of long ago look new.
    term: Option<u64>,
}

impl Halted {
    /// What health and the log say of it.
    fn explain(&self, group: GroupId) -> String {
        let Halt::Panic { index, checksum } = self.why else { return "it needs a newer slotcast".into() };
        format!(
            "{}. If the shard is served, this replica is rebuilt after its next change of leader. If not, restart the nodes that \
             have stopped. Only if every replica then stops at this entry, give its writes up with CLUSTER SKIPENTRY {} {index} \
             {checksum}, and restart them again, one at a time",
            self.why, group.0
        )
    }

    /// Whether the others have got past the entry without this member: one of them has become the leader since.
    fn is_passed(&self, shard: &Shard) -> bool {
        matches!(self.why, Halt::Panic { .. })
            && shard.leadership.is_some_and(|leadership| self.term.is_some_and(|term| leadership.term > term))
    }
}

impl Shards {
    /// Follows the topology until it names this life of the node no more, or cannot be followed any more. Returns
    /// why; all members are closed then.
    pub async fn follow(&mut self, life: &Life) -> String {
        let Some(meta) = life.group.clone() else { return "its member of the metadata group is gone".into() };
        let mut upkeep = Tasks::default();
        upkeep.spawn(keep_members(meta.clone(), self.identity.clone(), self.view_publisher.view()));
        let mut topology = self.identity.topology();
        let why = loop {
            let now = topology.borrow_and_update().clone();
            if !names(&now, &self.identity, life) {
                // Without any topology it is this node that gives its life up, and nobody counts on its copies. Nor does
                // anybody on those of a node that was to leave.
                let has_left = now.removed.contains(&self.identity.site.me) && self.open.is_empty();
                let is_replaced = !now.nodes.is_empty() && !has_left;
                if is_replaced && self.identity.runs(life.incarnation) == Some(true) {
                    take_leave(&self.groups, &self.identity).await;
                }
                break "it belongs to the cluster no more: it has left, or another node has its place".into();
            }
            if let Some(failed) = failure(&meta) {
                break format!("its member of the metadata group has stopped: {failed}");
            }
            if let Some(why) = halted(&meta) {
                self.identity.is_loading.store(false, Relaxed);
                // Nobody knows what has become of the shards.
                self.close_unwanted(&Topology::default()).await;
                self.identity.stand_still(&format!("{}: {why}", meta.id())).await;
                continue;
            }
            self.groups.skip(now.skips.iter().map(|skip| (skip.shard, skip.index, skip.checksum)));
            self.identity.note_replicas(&now);
            self.bequeath(&now).await;
            self.close_unwanted(&now).await;
            self.set_abandoned_aside(&now).await;
            self.discard_remains(&meta).await;
            self.close_halted().await;
            self.open_wanted(&now).await;
            self.identity.is_loading.store(false, Relaxed);
            self.date_halts(&meta);
            self.renew_stopped().await;
            tokio::select! {
                biased;
                _ = topology.changed() => {}
                _ = sleep_until(self.identity.bus.tick(GLANCE)) => {}
            }
        };
        self.close_unwanted(&Topology::default()).await;
        why
    }

    /// Gives heirs their beginning ([`revival`](slotcast_topology::revival)). Until then the member that they take it from is the one
    /// that is wanted here, also after a restart.
    async fn bequeath(&mut self, topology: &Topology) {
        let site = &self.identity.site;
        for (id, shard) in &topology.shards {
            let Some((former, heir)) = shard.bequeather_on(site.me).zip(shard.member_on(site.me)) else {
                continue;
            };
            if self.bequeathed.contains(&heir) {
                continue;
            }
            let Some(open) = self.open.get(id).filter(|open| open.group.member() == former) else {
                // Guessing would be fatal either way: the former member's log goes when its heir starts.
                loop {
                    match Groups::has_beginning(&self.options(*id, heir)).await {
                        Ok(has_begun) => break self.bequeathed.extend(has_begun.then_some(heir)),
                        Err(error) => {
                            tracing::error!("{id}: this node's replica cannot be opened yet: {error}")
                        }
                    }
                    sleep(GLANCE).await;
                }
                continue;
            };
            match open.group.bequeath(self.cluster.0, heir).await {
                Ok(()) => drop(self.bequeathed.insert(heir)),
                Err(error) => tracing::error!("{id}: this node's replica cannot go on alone yet: {error}"),
            }
        }
    }

    async fn close_unwanted(&mut self, topology: &Topology) {
        let wanted = self.wanted(topology);
        let closing: Vec<GroupId> = self
            .open
            .iter()
            .filter(|(id, open)| wanted.get(id) != Some(&open.group.member()))
            .map(|(id, _)| *id)
            .collect();
        for id in closing {
            if let Some(member) = self.close(id).await {
                tracing::info!("{id}: this node gives up its replica (member {member})");
            }
        }
    }

    /// Sets aside what is on the disk of groups that were given up. Until it is, nothing of their shards is opened or removed here.
    async fn set_abandoned_aside(&mut self, topology: &Topology) {
        let latest = topology.abandoned.values().map(|abandonment| abandonment.epoch).max().unwrap_or(0);
        if latest == self.cleared && self.uncleared.is_empty() {
            return;
        }
        let Some(remains) = self.remains().await else {
            let unsearched =
                topology.abandoned.iter().filter(|(_, abandonment)| abandonment.epoch > self.cleared);
            self.uncleared.extend(unsearched.map(|(id, _)| *id));
            return;
        };
        let mut uncleared = BTreeSet::new();
        for (id, member) in remains {
            // Letting go of a member removes the files of earlier ones.
            if !is_abandoned(&topology.abandoned, id, member) || uncleared.contains(&id) {
                continue;
            }
            if self.is_stalled() {
                uncleared.insert(id);
                continue;
            }
            match self.groups.abandon(&self.options(id, member)).await {
                Ok(()) => tracing::warn!(
                    "{id} was abandoned: what this node had of it is set aside, and never served"
                ),
                Err(error) => {
                    if !self.uncleared.contains(&id) {
                        tracing::error!(
                            "{id} was abandoned, and what this node had of it is not set aside yet: {error}"
                        );
                    }
                    uncleared.insert(id);
                }
            }
        }
        self.cleared = latest;
        self.uncleared = uncleared;
    }

    /// Replicas still have to be opened and closed while a disk hangs, so nothing that can wait touches it then.
    fn is_stalled(&self) -> bool {
        self.groups.wal().is_some_and(|wal| *wal.condition().borrow() == Condition::Stalled)
    }

    /// The members that have something on the disk; `None`: the disk does not tell now.
    async fn remains(&self) -> Option<BTreeSet<(GroupId, MemberId)>> {
        if self.is_stalled() {
            return None;
        }
        let remains = self.groups.remains(self.identity.site.snapshots.as_ref()).await;
        remains.inspect_err(|error| tracing::debug!("the snapshots cannot be listed yet: {error}")).ok()
    }

    /// Lets go of what copies have left on the disk that this node is to have no more, also if they went while it was away.
    /// Not before somebody has just vouched for the topology: an old one may lack a copy.
    async fn discard_remains(&mut self, meta: &Group) {
        let is_recent = meta.as_of().is_some_and(|as_of| as_of.elapsed() < GLANCE);
        let topology = self.identity.topology().borrow().clone();
        if !is_recent || self.swept == topology.epoch {
            return;
        }
        let wanted = self.wanted(&topology);
        let is_left = |(group, member): &(GroupId, MemberId)| {
            *group != GroupId::META
                && !wanted.contains_key(group)
                && !self.open.contains_key(group)
                && !self.identity.is_abandoned(&topology, *group, *member)
                && !self.uncleared.contains(group)
        };
        let Some(remains) = self.remains().await else { return };
        let left: Vec<_> = remains.into_iter().filter(is_left).collect();
        if !left.is_empty() && !self.groups.has_stored_topology().await {
            return;
        }
        for (group, member) in left {
            self.groups.discard(&self.options(group, member)).await;
        }
        self.swept = topology.epoch;
    }

    /// Copies whose log goes on with what they cannot apply.
    async fn close_halted(&mut self) {
        let why = |(id, open): (&GroupId, &Open)| {
            Some((*id, halted(&open.group)?, open.group.state().borrow().term))
        };
        for (id, why, term) in self.open.iter().filter_map(why).collect::<Vec<_>>() {
            if let Some(member) = self.close(id).await {
                self.note_halt(id, member, why, Some(term));
            }
        }
    }

    /// See [`Halted::term`].
    fn date_halts(&mut self, meta: &Group) {
        let is_recent = meta.as_of().is_some_and(|as_of| as_of.elapsed() < GLANCE);
        let topology = self.identity.topology().borrow().clone();
        for (id, halted) in self.halted.iter_mut().filter(|(_, halted)| is_recent && halted.term.is_none()) {
            halted.term =
                topology.shards.get(id).map(|shard| shard.leadership.map_or(0, |leadership| leadership.term));
        }
    }

    fn note_halt(&mut self, id: GroupId, member: MemberId, why: Halt, term: Option<u64>) {
        let halted = Halted { member, why, term };
        match &halted.why {
            Halt::Panic { .. } => {
                tracing::error!("{id}: this node's replica has stopped: {}", halted.explain(id))
            }
            Halt::TooNew(why) => {
                tracing::error!("{id}: {why}");
                self.identity.wait_for(Some(&format!("{id}: {why}")));
            }
        }
        self.halted.insert(id, halted);
    }

    async fn close(&mut self, id: GroupId) -> Option<MemberId> {
        let Open { group, tasks } = self.open.remove(&id)?;
        self.publish();
        // First those who look after it: what they see of its end is nothing to route by.
        drop(tasks);
        self.view_publisher.observe(id, None);
        group.shutdown().await;
        Some(group.member())
    }

    /// Several at a time: each takes its while if it has to read what it had on disk.
    async fn open_wanted(&mut self, topology: &Topology) {
        let is_there = |id: &GroupId, member: &MemberId| {
            self.open.contains_key(id)
                || self.uncleared.contains(id)
                || self.halted.get(id).is_some_and(|halted| halted.member == *member)
                || self.stopped.get(id).is_some_and(|(stopped, _)| stopped == member)
        };
        let wanted = self.wanted(topology).into_iter().filter(|(id, member)| !is_there(id, member));
        let starts = wanted.filter_map(|(id, member)| {
            let start = self.start(id, member, topology.shards.get(&id)?.clone(), topology.first_term(id));
            Some(async move { (id, member, start.await) })
        });
        let mut starting = stream::iter(starts.collect::<Vec<_>>()).buffer_unordered(OPENING);
        while let Some((id, member, started)) = starting.next().await {
            match started {
                Ok(open) => {
                    self.open.insert(id, open);
                    self.publish();
                }
                // What it had on disk is not all there: it must not come back as the same member.
                Err(GroupError::Stopped(why)) => {
                    tracing::error!("{id}: this node's replica cannot go on: {why}");
                    self.stopped.insert(id, (member, why));
                }
                Err(GroupError::Halted(why)) => self.note_halt(id, member, why, None),
                Err(why) => tracing::error!("{id}: this node's replica cannot be opened: {why}"),
            }
        }
    }

    fn wanted(&self, topology: &Topology) -> BTreeMap<GroupId, MemberId> {
        let me = self.identity.site.me;
        let member = |(id, shard): (&GroupId, &Shard)| {
            let member =
                shard.member_on(me).filter(|member| !self.identity.is_abandoned(topology, *id, *member))?;
            Some((
                *id,
                shard.bequeather_on(me).filter(|_| !self.bequeathed.contains(&member)).unwrap_or(member),
            ))
        };
        topology.shards.iter().filter_map(member).collect()
    }

    fn options(&self, group: GroupId, member: MemberId) -> GroupOptions {
        let site = &self.identity.site;
        GroupOptions {
            cluster: self.cluster.0,
            group,
            member,
            me: Member { node: site.me, addr: self.identity.location.bus() },
            timing: site.timing,
            log_bytes: self.log_bytes,
            snapshots: site.snapshots.clone(),
        }
    }

    fn start(
        &self,
        group: GroupId,
        member: MemberId,
        shard: Shard,
        first_term: u64,
    ) -> impl Future<Output = Result<Open, GroupError>> + use<> {
        let (identity, view_publisher) = (self.identity.clone(), self.view_publisher.clone());
        let options = self.options(group, member);
        let (groups, factory) = (self.groups.clone(), self.factory.clone());
        async move {
            let group = groups.start(options, factory(group)).await?;
            let mut tasks = Tasks::default();
            tasks.spawn(found(group.clone(), shard, first_term, identity.site.timing));
            let view = view_publisher.view();
            let observing = observe(group.clone(), view_publisher, identity.site.timing);
            tasks.spawn(once_open(group.id(), identity.topology(), observing));
            tasks.spawn(keep_members(group.clone(), identity.clone(), view));
            tasks.spawn(announce(group.clone(), identity));
            Ok(Open { group, tasks })
        }
    }

    fn publish(&self) {
        let open = self.open.iter().map(|(id, open)| (*id, open.group.clone())).collect();
        self.opened.send_replace(Arc::new(open));
    }

    /// A member that has stopped (a snapshot did not fit, what it had on disk is not all there) needs a fresh id to begin anew.
    /// Not if the disk has failed: that may happen to most nodes at once, and new members are no majority.
    async fn renew_stopped(&mut self) {
        let topology = self.identity.topology().borrow().clone();
        let wanted = self.wanted(&topology);
        self.stopped.retain(|group, (member, _)| wanted.get(group) == Some(member));
        self.halted.retain(|group, halted| wanted.get(group) == Some(&halted.member));
        let passed = self.halted.iter().filter(|(group, halted)| {
            topology.shards.get(group).is_some_and(|shard| halted.is_passed(shard))
        });
        let passed = passed.map(|(group, halted)| (*group, halted.member, halted.why.to_string()));
        let failed =
            |(group, open): (&GroupId, &Open)| Some((*group, open.group.member(), failure(&open.group)?));
        let stopped = self.stopped.iter().map(|(group, (member, why))| (*group, *member, why.clone()));
        let all: Vec<_> = self.open.iter().filter_map(failed).chain(stopped).chain(passed).collect();
        let reasons = all.iter().map(|(group, _, why)| (*group, why.clone()));
        let halted = self.halted.iter().map(|(group, halted)| (*group, halted.explain(*group)));
        *self.identity.stopped.lock() =
            reasons.chain(halted).filter(|(group, _)| wanted.contains_key(group)).collect();
        let panics = self.halted.iter().filter_map(|(group, halted)| match halted.why {
            Halt::Panic { index, checksum } => Some((*group, Position::Panicked(index, checksum))),
            Halt::TooNew(_) => None,
        });
        *self.identity.panics.lock() = panics.collect();
        // After an I/O error the files may be intact.
        let damaged = self.stopped.keys().copied().filter(|_| !self.groups.has_disk_failed());
        *self.identity.damaged.lock() = damaged.collect();
        if self.groups.has_disk_failed() {
            return;
        }
        for (group, member, why) in all {
            self.renew(group, member, &why).await;
        }
    }

    async fn renew(&self, group: GroupId, member: MemberId, why: &str) {
        let topology = self.identity.topology().borrow().clone();
        let me = self.identity.site.me;
        let Some(shard) = topology.shards.get(&group) else { return };
        // One that is leaving goes anyway. And unless another node has taken over, these files may be all there is.
        if shard.leaving.get(&me) == Some(&member) || shard.counts_on(me) {
            return;
        }
        if let Err(error) = self.groups.set_aside(&self.options(group, member)).await {
            return tracing::warn!("{group}: this node's replica cannot be replaced yet: {error}");
        }
        tracing::error!("{group}: this node's replica has stopped and is replaced: {why}");
        let change = Change::Renew { group, id: self.identity.site.me, member };
        if let Err(why) = propose(&self.identity, &change).await {
            tracing::warn!("{group}: no fresh member id for this node's replica yet: {why}");
        }
    }
}

/// Holds a task back while its shard [is closed](Topology::is_closed). A member that nobody observes serves no requests.
async fn once_open(
    shard: GroupId,
    mut topology: watch::Receiver<Arc<Topology>>,
    task: impl Future<Output = ()>,
) {
    if topology.wait_for(|topology| !topology.is_closed(shard)).await.is_ok() {
        task.await;
    }
}

fn failure(group: &Group) -> Option<String> {
    group.state().borrow().failed.clone()
}

fn halted(group: &Group) -> Option<Halt> {
    group.state().borrow().halted.clone()
}
