//! Where a node's coldest keys are, and which other nodes' limits hold for its shards.
//!
//! Each leader samples how cold its keys are, and says so in its reports. From that every node divides its evictions among its
//! replicas ([`shares`]), and says that in its reports too: a leader makes, for each node that is full, its shards' share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::bus::Bus;
use crate::id::GroupId;
use crate::keyspace::eviction::Coldness;
use crate::node::memory::reports::Reports;
use crate::server::budget::{Budget, Fill, Replica, Replicas, Report, shares};

/// Between two surveys while keys are evicted: a cache may turn over in a fraction of a second.
const OFTEN: Duration = Duration::from_millis(20);
/// While none are.
const SELDOM: Duration = Duration::from_millis(500);

/// A shard, and which of its databases.
pub type Database = (GroupId, u32);

/// What is known since the last survey.
pub struct Survey {
    /// `None` in single-node mode.
    reports: Option<Reports>,
    /// When it was made; `None`: the next is due at once.
    made: Option<Instant>,
    /// This node's limit then.
    limit: u64,
    /// Of the keyspaces that this node leads.
    coldness: BTreeMap<Database, Coldness>,
    /// Of this node's evictions.
    shares: BTreeMap<Database, f64>,
}

impl Survey {
    /// None was made yet.
    pub fn new(bus: Option<Bus>, budget: &Budget) -> Self {
        let reports = bus.map(|bus| Reports::begin(bus, budget.changed.clone()));
        Self { reports, made: None, limit: 0, coldness: BTreeMap::new(), shares: BTreeMap::new() }
    }

    /// Takes in what other nodes have said.
    pub fn listen(&mut self, replicas: Replicas<'_>, budget: &Budget, now: Instant) {
        if self.reports.as_mut().zip(replicas.view).is_some_and(|(reports, view)| reports.receive(view, now))
        {
            self.conclude(replicas, budget, now);
        }
    }

    /// The next is due at once.
    pub fn hasten(&mut self) {
        self.made = None;
    }

    /// Whether it is time for another, on a node with this limit. While no node has one, none is needed.
    pub fn is_due(&self, limit: u64, budget: &Budget, evicts: bool, now: Instant) -> bool {
        let pause = if evicts { OFTEN } else { SELDOM };
        let is_needed = limit > 0 || !budget.peers.load().is_empty() || self.has_obeying_peer(now);
        limit != self.limit || is_needed && self.made.is_none_or(|made| made + pause <= now)
    }

    /// Whether a peer keeps to some node's limit. It may have missed that this one has none any more.
    fn has_obeying_peer(&self, now: Instant) -> bool {
        let mut heard = self.reports.iter().flat_map(|reports| reports.heard(now));
        heard.any(|(_, report, is_silent)| !is_silent && report.obeys)
    }

    /// Makes one of what was sampled, and tells the other nodes.
    pub fn make(
        &mut self,
        (limit, coldness): (u64, BTreeMap<Database, Coldness>),
        replicas: Replicas<'_>,
        budget: &Budget,
        now: Instant,
    ) {
        if limit != self.limit {
            self.reports.iter_mut().for_each(|reports| reports.forget_silent(now));
        }
        (self.made, self.limit, self.coldness) = (Some(now), limit, coldness);
        self.conclude(replicas, budget, now);
        let Some((reports, view)) = self.reports.as_ref().zip(replicas.view) else { return };
        let shards = replicas.shards.iter().map(|(id, shard)| {
            let (share, coldness) = (self.own_share((*id, 0)), self.coldness.get(&(*id, 0)).cloned());
            (*id, Replica { bytes: replicas.counted(shard, None), share, coldness })
        });
        reports
            .send(view, &Report { limit, obeys: !budget.peers.load().is_empty(), shards: shards.collect() });
    }

    /// The part of a node's evictions that falls to a keyspace here.
    pub fn share(&self, fill: Fill<'_>, database: Database) -> f64 {
        match fill.peer {
            None => self.own_share(database),
            Some(peer) => peer.shards.get(&database.0).map_or(0.0, |replica| replica.share),
        }
    }

    fn own_share(&self, database: Database) -> f64 {
        self.shares.get(&database).copied().unwrap_or(0.0)
    }

    /// Works out the shares and the peers' limits anew.
    fn conclude(&mut self, replicas: Replicas<'_>, budget: &Budget, now: Instant) {
        let mut known: Vec<_> =
            self.coldness.iter().map(|(database, coldness)| (*database, coldness)).collect();
        let Some((reports, view)) = self.reports.as_ref().zip(replicas.view) else {
            self.shares = shares(&known);
            return;
        };
        for (node, report, _) in reports.heard(now).filter(|(.., is_silent)| !is_silent) {
            // A shard without a leader evicts nothing, so the others have to.
            let is_led = |id: &GroupId| replicas.shards.contains_key(id) && view.leader(*id) == Some(node);
            let led = report.shards.iter().filter(|(id, _)| is_led(id));
            known.extend(led.filter_map(|(id, replica)| Some(((*id, 0), replica.coldness.as_ref()?))));
        }
        self.shares = shares(&known);
        let peers =
            reports.heard(now).filter(|(_, report, _)| report.limit > 0).map(|(node, report, is_silent)| {
                let has_replica =
                    |id| view.topology.shards.get(id).is_some_and(|shard| shard.copies.contains_key(&node));
                let held = report.shards.iter().filter(|(id, _)| has_replica(*id));
                // The shares of a silent node are out of date: it cannot see that they have been evicted.
                let its_own =
                    known.iter().copied().filter(|((id, _), _)| is_silent && report.shards.contains_key(id));
                let own = shares(&Vec::from_iter(its_own));
                let replica = |(id, replica): (&GroupId, &Replica)| {
                    let share =
                        if is_silent { own.get(&(*id, 0)).copied().unwrap_or(0.0) } else { replica.share };
                    (*id, Replica { bytes: replica.bytes, share, coldness: None })
                };
                Report { shards: held.map(replica).collect(), ..*report }
            });
        let is_implied = |peer: &Report| {
            (1..=peer.limit).contains(&self.limit)
                && peer.shards.keys().all(|id| replicas.shards.contains_key(id))
        };
        budget.peers.store(Arc::new(peers.filter(|peer| !is_implied(peer)).collect()));
    }
}
