//! The shards this node holds copies of: made when the cluster opens one, handed to the server as one map.
//!
//! The cluster asks for a machine first and brings the group when it runs; the shard made for the machine waits
//! here in between.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_base::time::Clock;
use slotcast_cluster::shards::{Factory, OpenShards};
use slotcast_config::Config;
use slotcast_config::setting::{FillAck, Live};
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::reclaim::uses::Uses;
use slotcast_raft::group::Group;
use slotcast_raft::workers::Workers;
use slotcast_shard::Shard;
use slotcast_shard::apply::replica::Replica;
use slotcast_shard::log::proposer::Proposer;
use slotcast_shard::observer::Observer;
use slotcast_topology::view::View;
use tokio::sync::{Notify, watch};

use crate::server::memory::budget::Budget;
use crate::server::memory::policy::uses_following;

/// Shards by group.
pub type Shards = Arc<ArcSwap<BTreeMap<GroupId, Arc<Shard>>>>;
/// Their keyspaces.
pub type Keyspaces = Arc<ArcSwap<BTreeMap<GroupId, Arc<Keyspace>>>>;

/// Makes who hears of a shard's effects; called anew for each copy.
pub type Observers = Arc<dyn Fn(GroupId) -> Arc<dyn Observer> + Send + Sync>;

/// See [`Proposer::expect_fills`].
pub fn expect_fills(shards: &Shards, live: &Live) {
    if live.fill_ack == FillAck::Leader {
        shards
            .load()
            .values()
            .filter_map(|shard| shard.proposer())
            .for_each(|proposer| proposer.expect_fills());
    }
}

/// See the module's documentation.
#[derive(Clone)]
pub struct Hosted {
    observers: Observers,
    /// Where their time comes from.
    pub clock: Clock,
    /// Who applies their entries, and cuts and moves them. By default the caller, as on a single node.
    pub workers: Workers,
    /// The next shard's seed.
    seed: Arc<AtomicU64>,
    /// Every keyspace gets a sibling of it.
    uses: Arc<Uses>,
    /// The shards made last. Their groups' machines hold them, from before they run until they have ended.
    made: Arc<Mutex<BTreeMap<GroupId, Weak<Shard>>>>,
    /// The shards that run.
    pub shards: Shards,
    /// Their keyspaces.
    pub keyspaces: Keyspaces,
    /// Their groups.
    pub groups: Arc<ArcSwap<BTreeMap<GroupId, Group>>>,
    /// The memory that they share.
    pub budget: Arc<Budget>,
    /// Notified by a migration that waits for a shard's [records](slotcast_shard::two_phase::holds::Ledger::records) to go.
    pub settling: Arc<Notify>,
}

impl Hosted {
    /// None yet. `seed`: of all the shards' lots; random, except in a simulation.
    pub fn new(config: &Config, observers: Observers, clock: Clock, seed: u64) -> Self {
        let (seed, made) = (Arc::new(AtomicU64::new(seed)), Arc::default());
        let (shards, keyspaces, groups, budget) = Default::default();
        let uses = Arc::new(uses_following(config));
        Self {
            observers,
            clock,
            workers: Workers::default(),
            seed,
            uses,
            made,
            shards,
            keyspaces,
            groups,
            budget,
            settling: Arc::default(),
        }
    }

    /// The shard made last for a group, whether it runs already or not.
    pub fn made(&self, group: GroupId) -> Option<Arc<Shard>> {
        self.made.lock().get(&group).and_then(Weak::upgrade)
    }

    /// A shard that runs without a group (single-node mode).
    pub fn open(&self, group: GroupId) {
        let shard = self.make(group);
        let lineage = shard.history.drawn();
        shard.follow_machine();
        shard.history.begin(lineage);
        shard.observer.replaced(lineage, 0);
        self.publish(BTreeMap::from([(group, shard)]));
    }

    /// See [`Shard::stand_in`].
    pub fn stand_in(&self, group: GroupId, empty: Arc<Keyspace>) -> Arc<Shard> {
        Arc::new(Shard::stand_in(group, empty, self.clock, self.seed.fetch_add(1, Ordering::Relaxed)))
    }

    /// Makes the machines the cluster asks for.
    pub fn factory(&self) -> Factory {
        let this = self.clone();
        Arc::new(move |group| Box::new(Replica::new(this.make(group), this.workers.clone())))
    }

    /// Follows the groups that run here, for ever. `view`: the cluster as this node sees it.
    pub async fn follow(
        &self,
        mut opened: watch::Receiver<OpenShards>,
        view: Arc<ArcSwap<View>>,
        config: &Config,
    ) {
        let shards = Arc::downgrade(&self.shards);
        config.on_change(move |live| shards.upgrade().iter().for_each(|shards| expect_fills(shards, live)));
        loop {
            let groups = opened.borrow_and_update().clone();
            let attached = |(id, group): (&GroupId, &Group)| {
                let shard = self.attached(*id, group, &view, &config.live())?;
                // At that port followers answer VERSION, unknown to their leader.
                if config.startup.serves_standalone() {
                    shard.keyspace.databases().for_each(|keyspace| keyspace.removals.start());
                }
                Some((*id, shard))
            };
            self.publish(groups.iter().filter_map(attached).collect());
            self.groups.store(groups.clone());
            self.forget(&groups);
            if opened.changed().await.is_err() {
                return;
            }
        }
    }

    /// A group's shard, with the way through the group's log.
    fn attached(
        &self,
        id: GroupId,
        group: &Group,
        view: &Arc<ArcSwap<View>>,
        live: &Live,
    ) -> Option<Arc<Shard>> {
        let shard = self.made(id)?;
        if shard.proposer().is_none_or(|proposer| proposer.group().member() != group.member()) {
            let (stamp, history) = (shard.stamp.clone(), shard.history.clone());
            let proposer = Proposer::new(group.clone(), stamp, history, shard.fills.clone(), view.clone());
            shard.attach(proposer.clone());
            if live.fill_ack == FillAck::Leader {
                proposer.expect_fills();
            }
        }
        Some(shard)
    }

    /// Gives up the copies that have run here and don't any more.
    fn forget(&self, groups: &OpenShards) {
        self.made.lock().retain(|group, shard| match shard.upgrade() {
            Some(shard) if !groups.contains_key(group) && shard.proposer().is_some() => {
                shard.detach();
                false
            }
            shard => shard.is_some(),
        });
    }

    fn make(&self, group: GroupId) -> Arc<Shard> {
        let seed = self.seed.fetch_add(1, Ordering::Relaxed);
        let keyspace = Arc::new(Keyspace::with_uses(self.uses.sibling()));
        let shard =
            Arc::new(Shard::with_keyspace(group, keyspace, (self.observers)(group), self.clock, seed));
        let former = self.made.lock().insert(group, Arc::downgrade(&shard));
        if let Some(former) = former.and_then(|former| former.upgrade()) {
            former.detach();
        }
        shard
    }

    fn publish(&self, shards: BTreeMap<GroupId, Arc<Shard>>) {
        let keyspaces = shards.iter().map(|(group, shard)| (*group, shard.keyspace.clone())).collect();
        self.keyspaces.store(Arc::new(keyspaces));
        self.shards.store(Arc::new(shards));
    }
}
