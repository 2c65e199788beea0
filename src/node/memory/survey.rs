//! Where a node's coldest keys are, and which other nodes' limits hold for its shards.
//!
//! Each leader samples how cold its keys are, and says so in its reports. From that every node divides its evictions among its
//! replicas ([`shares`]), and says that in its reports too: a leader makes, for each node that is full, its shards' share.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::id::{GroupId, NodeId};
use slotcast_keyspace::reclaim::eviction::Coldness;
use slotcast_net::bus::Bus;
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::node::memory::earlier::EarlierNodes;
use crate::node::memory::reports::{Heard, Reports};
use crate::node::memory::surplus::{Pair, Surpluses};
use crate::server::memory::budget::{Budget, Fill, Measure, Peer, Replica, Replicas, Report, margin, shares};

/// Between two surveys while keys are evicted: a cache may turn over in a fraction of a second.
const OFTEN: Duration = Duration::from_millis(20);
/// While none are ...
const SELDOM: Duration = Duration::from_millis(500);
/// ... and the node's keys grow or shrink by less than this part. Otherwise a leader that fills the cache between two surveys would
/// know of no colder keys than its own.
const STEADY_PART: u64 = 16;
/// Between two surveys, replicas shrink by about this part of a node for which other leaders evict unseen.
const UNREPORTED_PART: u64 = 64;
/// A silent node is taken to have been at most so full.
const SILENT_FILL: f64 = 0.98;
/// Groups in the coldness that is reported of a shard. With more, neighbours are merged.
const MAX_GROUPS: usize = 64;

/// A shard, and which of its databases.
pub type Database = (GroupId, u32);

/// What is known since the last survey.
pub struct Survey {
    /// `None` in single-node mode.
    reports: Option<Reports>,
    /// How the sizes in them compare with those here.
    earlier: EarlierNodes,
    /// The same for nodes of this release.
    surpluses: Surpluses,
    /// When it was made; `None`: the next is due at once.
    made: Option<Instant>,
    /// This node's limit then.
    limit: u64,
    /// When that last changed.
    changed: Option<Instant>,
    /// The bytes of its replicas then.
    used: u64,
    /// Of the keyspaces that this node leads.
    coldness: BTreeMap<Database, Coldness>,
    /// Of this node's evictions.
    shares: BTreeMap<Database, f64>,
    /// Of the evictions that another node asks of a shard.
    within_shards: BTreeMap<Database, f64>,
    /// The room that requests wait for on this node, by shard.
    own_demands: BTreeMap<GroupId, u64>,
    /// The same, with those at other leaders of this node's replicas.
    demands: BTreeMap<GroupId, u64>,
    /// The room that this node keeps free for a further replica.
    reserved: u64,
}

impl Survey {
    /// None was made yet.
    pub fn new(bus: Option<Bus>, budget: &Budget) -> Self {
        let reports = bus.map(|bus| Reports::begin(bus, budget.changed.clone()));
        let (made, limit, changed, used, coldness, shares, within_shards, own_demands, demands) =
            Default::default();
        Self {
            reports,
            earlier: EarlierNodes::default(),
            surpluses: Surpluses::default(),
            made,
            limit,
            changed,
            used,
            coldness,
            shares,
            within_shards,
            own_demands,
            demands,
            reserved: 0,
        }
    }

    /// Takes in what other nodes have said.
    pub fn listen(&mut self, replicas: Replicas<'_>, now: Instant) {
        if self.reports.as_mut().zip(replicas.view).is_some_and(|(reports, view)| reports.receive(view, now))
        {
            self.conclude(replicas, now);
        }
        self.own_demands = replicas.budget.demands.lock().largest(now);
        let recent = self.reports.iter().flat_map(Reports::heard).filter(|heard| heard.is_recent(now));
        let reported = recent.flat_map(|heard| heard.report.shards.iter().map(|shard| (heard.node, shard)));
        let heard = reported.filter_map(|(node, (id, replica))| {
            let demand = replica.demand?;
            let (measure, surplus) = self.comparison(node, *id);
            let then = measure.to_own(replica.bytes.saturating_sub_signed(surplus));
            Some((*id, unmet(demand, then, replicas.counted(replicas.sizes(*id)?, None))))
        });
        let demands = BTreeMap::from_iter(heard.chain(self.own_demands.clone()));
        let reserved = replicas.reserved(now);
        if !demands.keys().eq(self.demands.keys()) || reserved != self.reserved {
            self.hasten();
        }
        self.demands = demands;
        self.reserved = reserved;
    }

    /// How full a node will be when the largest request that waits for its room has executed, or with what it has reserved.
    pub fn with_demand<'a>(&self, fill: Fill<'a>) -> Fill<'a> {
        let known = self.demands.iter().filter(|(id, _)| fill.holds(**id)).map(|(_, bytes)| *bytes);
        let reported = fill.peer.and_then(|peer| Some(unmet(peer.demand?, peer.bytes(), fill.used)));
        let reserved = fill.peer.is_none().then_some(self.reserved);
        let demand = known.chain(reported).chain(reserved).max().unwrap_or(0);
        Fill { used: fill.used.saturating_add(demand), ..fill }
    }

    /// Whether evicting for a node has to wait for the next survey. Only its reports show what the leaders of shards that are not here
    /// have evicted, and meanwhile each leader would make up for the whole excess.
    pub fn outruns_reports(&self, fill: Fill<'_>, replicas: Replicas<'_>) -> bool {
        fill.peer.is_some_and(|peer| peer.shards.keys().any(|id| replicas.sizes(*id).is_none()))
            && self.used.saturating_sub(used(replicas)) > fill.used / UNREPORTED_PART
    }

    /// The next is due at once.
    pub fn hasten(&mut self) {
        self.made = None;
    }

    /// Whether it is time for another, on a node with this limit. While no node has one, none is needed; but a peer that keeps
    /// to one may have missed that this node has none any more.
    pub fn is_due(&self, limit: u64, replicas: Replicas<'_>, evicts: bool, now: Instant) -> bool {
        let mut heard = self.reports.iter().flat_map(Reports::heard);
        let is_needed = limit > 0
            || !replicas.budget.peers.load().is_empty()
            || heard.any(|heard| !heard.is_silent(now) && heard.report.obeys);
        let is_steady = || used(replicas).abs_diff(self.used) <= self.used / STEADY_PART;
        let pause = || if evicts || !is_steady() { OFTEN } else { SELDOM };
        limit != self.limit || is_needed && self.made.is_none_or(|made| made + pause() <= now)
    }

    /// Makes one of what was sampled, and tells the other nodes.
    pub fn make(
        &mut self,
        (limit, coldness): (u64, BTreeMap<Database, Coldness>),
        replicas: Replicas<'_>,
        now: Instant,
    ) {
        if limit != self.limit {
            self.changed = Some(now);
        }
        if let Some((reports, changed)) = self.reports.as_mut().zip(self.changed) {
            reports.forget_silent(changed, now);
        }
        (self.made, self.limit, self.used, self.coldness) = (Some(now), limit, used(replicas), coldness);
        self.conclude(replicas, now);
        let Some((reports, view)) = self.reports.as_ref().zip(replicas.view) else { return };
        let shards = replicas.shards.iter().map(|(id, shard)| {
            let (share, coldness) = (share_of(&self.shares, *id), self.coldness_of(*id));
            (
                *id,
                Replica {
                    bytes: replicas.counted(shard, None),
                    share,
                    coldness,
                    demand: self.own_demands.get(id).copied(),
                    is_importing: shard.keyspace.import.is_active(),
                    sizes: shard.latest_sizes(),
                    ..Replica::default()
                },
            )
        });
        let obeys = !replicas.budget.peers.load().is_empty();
        let reserved = Some(self.reserved).filter(|bytes| *bytes > 0);
        let demand = self.demands.values().copied().chain(reserved).max();
        let import_limit = replicas.budget.import_limit.load(Relaxed);
        let report = Report { limit, import_limit, obeys, shards: shards.collect(), demand };
        reports.send(view, &report, |node| self.earlier.report_for(node, &report));
    }

    /// The part of a node's evictions that falls to a keyspace here.
    pub fn share(&self, fill: Fill<'_>, database: Database) -> f64 {
        match fill.peer {
            None => self.own_share(database),
            Some(peer) => {
                let within = self.within_shards.get(&database).copied().unwrap_or(0.0);
                peer.shards.get(&database.0).map_or(0.0, |replica| replica.share * within)
            }
        }
    }

    /// Of all databases of a shard that this node leads: reports know only shards.
    fn coldness_of(&self, shard: GroupId) -> Option<Coldness> {
        let databases = self.coldness.range(databases_of(shard)).map(|(_, coldness)| coldness);
        let first = databases.clone().next()?.first;
        let mut groups = Vec::from_iter(databases.flat_map(|coldness| coldness.groups.iter().copied()));
        groups.sort_by_key(|(score, _)| Reverse(*score));
        let merged = groups.chunks(groups.len().div_ceil(MAX_GROUPS).max(1));
        let merged = merged.map(|groups| (groups[0].0, groups.iter().map(|(_, bytes)| bytes).sum()));
        Some(Coldness { first, groups: merged.collect() })
    }

    fn own_share(&self, database: Database) -> f64 {
        self.shares.get(&database).copied().unwrap_or(0.0)
    }

    /// How the size of a node's replica follows from that of the one here.
    fn comparison(&self, node: NodeId, shard: GroupId) -> (Measure, i64) {
        match self.earlier.measure(node, shard) {
            Measure::Same => (Measure::Same, self.surpluses.of(node, shard)),
            measure => (measure, 0),
        }
    }

    /// Works out the shares and the peers' limits anew.
    fn conclude(&mut self, replicas: Replicas<'_>, now: Instant) {
        let mut known: Vec<_> =
            self.coldness.iter().map(|(database, coldness)| (*database, coldness)).collect();
        let Some((reports, view)) = self.reports.as_ref().zip(replicas.view) else {
            self.shares = shares(&known);
            return;
        };
        self.within_shards =
            known.chunk_by(|((one, _), _), ((other, _), _)| one == other).flat_map(shares).collect();
        for Heard { node, report, .. } in reports.heard().filter(|heard| !heard.is_silent(now)) {
            // A shard without a leader evicts nothing, so the others have to.
            let is_led = |id: &GroupId| replicas.shards.contains_key(id) && view.leader(*id) == Some(*node);
            let led = report.shards.iter().filter(|(id, _)| is_led(id));
            known.extend(led.filter_map(|(id, replica)| Some(((*id, 0), replica.coldness.as_ref()?))));
        }
        self.shares = shares(&known);
        self.earlier.observe(reports.heard(), replicas, view, now);
        let reported =
            reports.heard().flat_map(|heard| heard.report.shards.iter().map(|shard| (heard.node, shard)));
        self.surpluses.observe(reported.filter_map(|(node, (id, replica))| {
            let shard = replicas.sizes(*id)?;
            let bytes = shard.keyspace.total_bytes();
            Some(((node, *id), Pair { reported: &replica.sizes, own: shard.latest_sizes(), bytes }))
        }));
        let import_limit = replicas.budget.import_limit.load(Relaxed);
        let is_implied = |Peer { report, .. }: &Peer| {
            // Every write pays for a limit that is not implied, so a surplus within the margin of eviction is let pass.
            let surplus = report.shards.values().map(|replica| replica.surplus).fold(0, i64::saturating_add);
            let beyond_margin = (surplus.max(0) as u64).saturating_sub(margin(self.limit));
            let left_of = |limit: u64| limit.saturating_sub(beyond_margin);
            (1..=left_of(report.limit)).contains(&self.limit)
                && (!replicas.is_importing()
                    || import_limit <= left_of(report.limit.max(report.import_limit)))
                && report.shards.keys().all(|id| replicas.sizes(*id).is_some())
                && report.shards.values().all(|replica| replica.measure == Measure::Same)
                && report.demand <= self.demands.values().max().copied()
        };
        let limited = reports.heard().filter(|heard| heard.report.limit > 0);
        let peers = limited.map(|heard| peer(heard, view, &known, self, now));
        let (implied, peers): (Vec<_>, _) = peers.partition(is_implied);
        for peer in implied {
            // Nobody observes an implied limit, so a wait for it would seem to have lasted when it counts again.
            peer.pressure.lift();
        }
        replicas.budget.peers.store(Arc::new(peers));
    }
}

/// What is left of a demand that was reported beside a size: its request may have executed before the next report comes.
fn unmet(demand: u64, then: u64, now: u64) -> u64 {
    demand.saturating_sub(now.saturating_sub(then))
}

fn databases_of(shard: GroupId) -> RangeInclusive<Database> {
    (shard, 0)..=(shard, u32::MAX)
}

fn share_of(shares: &BTreeMap<Database, f64>, shard: GroupId) -> f64 {
    shares.range(databases_of(shard)).fold(0.0, |sum, (_, share)| sum + share)
}

fn used(replicas: Replicas<'_>) -> u64 {
    replicas.shards.values().map(|shard| replicas.counted(shard, None)).sum()
}

/// What holds of another node's report now.
fn peer(heard: &Heard, view: &View, known: &[(Database, &Coldness)], survey: &Survey, now: Instant) -> Peer {
    let has_replica =
        |id| view.topology.shards.get(id).is_some_and(|shard| shard.copies.contains_key(&heard.node));
    let held = heard.report.shards.iter().filter(|(id, _)| has_replica(*id));
    let measured = |(id, replica): (&GroupId, &Replica)| {
        let (measure, surplus) = survey.comparison(heard.node, *id);
        (*id, Replica { coldness: None, sizes: Default::default(), measure, surplus, ..*replica })
    };
    let mut shards: BTreeMap<_, _> = held.map(measured).collect();
    if heard.is_silent(now) {
        // It cannot see evictions any more: its last shares, and an excess that it had, would be made up for again and again.
        let shares =
            shares(&Vec::from_iter(known.iter().copied().filter(|((id, _), _)| shards.contains_key(id))));
        let bytes: f64 = shards.values().map(|replica| replica.bytes as f64).sum();
        let scale = (SILENT_FILL * heard.report.limit as f64 / bytes).min(1.0);
        for (id, replica) in &mut shards {
            replica.share = share_of(&shares, *id);
            replica.bytes = (replica.bytes as f64 * scale) as u64;
        }
    }
    let demand = heard.report.demand.filter(|_| heard.is_recent(now));
    Peer { report: Report { shards, demand, ..heard.report }, pressure: heard.pressure.clone() }
}

#[cfg(test)]
mod tests {
    use slotcast_base::time::Clock;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_shard::Shard;

    use super::*;

    #[test]
    fn a_leader_evicts_only_a_little_between_surveys_for_a_node_with_other_shards() {
        let budget = Budget::default();
        let shard = Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1);
        shard.history.begin(1);
        let shards = [(shard.id, Arc::new(shard))].into_iter().collect();
        let replicas = Replicas { shards: &shards, view: None, budget: &budget };
        for (held, evicted, waits) in [(&[1, 2][..], 10, false), (&[1, 2], 100, true), (&[1], 100, false)] {
            let survey = Survey { used: used(replicas) + evicted, ..Survey::new(None, &budget) };
            let shards = held.iter().map(|id| (GroupId(*id), Replica::default())).collect();
            let report = Report { shards, ..Report::default() };
            let fill = Fill { limit: 500, used: 1000, peer: Some(&report), pressure: &budget.pressure };
            assert_eq!(survey.outruns_reports(fill, replicas), waits, "{held:?} {evicted}");
        }
    }
}
