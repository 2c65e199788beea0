//! CLUSTER HEALTH: asks all nodes how they are, and has what they say judged ([`examine`]). Nobody asks unless somebody
//! wants to know, so it costs nothing while nobody does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_cluster::Cluster;
use slotcast_cluster::standing::Inspector;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_raft::wal::flush::Condition;
use slotcast_session::VERSION;
use slotcast_session::context::Context;
use slotcast_topology::Node;
use slotcast_topology::health::impact::Impact;
use slotcast_topology::health::placement::crowding::crowded_node;
use slotcast_topology::health::report::{Known, Report, SlotBytes};
use slotcast_topology::health::{Health, Summary, examine, examine_on_arrival};
use slotcast_topology::view::View;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::server::admin::health::readings::Readings;
use crate::server::admin::health::slot_bytes::slot_bytes;
use crate::server::admin::refusals::{Refusals, refusal_limit};
use crate::server::admin::settings_report::SettingsReport;
use crate::server::memory::policy::policy;
use crate::server::memory::volume::{REFUSES_GROWTH, small_volume};

/// The bus's service number.
const HEALTH_SERVICE: u8 = 4;
/// For an answer. The bus knows within half a second that a node is silent.
const PATIENCE: Duration = Duration::from_secs(1);
/// The body of a call that asks for a [`Summary`]. Earlier releases ignore it and answer with their report, which is no summary.
const SUMMARY: &[u8] = b"summary";
/// The body of a call that asks for [`SlotBytes`].
const SLOT_BYTES: &[u8] = b"slot bytes";
/// For a summary, whose maker may have to wait for a silent node.
const SUMMARY_PATIENCE: Duration = Duration::from_millis(1500);
/// Scrapes share an examination for so long per node of the cluster, up to a limit.
const SUMMARY_AGE_PER_NODE: Duration = Duration::from_millis(200);
const MAX_SUMMARY_AGE: Duration = Duration::from_secs(5);
/// After a handover a replica needs some heartbeats to show that it is up to date. A node waits so long before it says otherwise.
const PROOF_PATIENCE: Duration = Duration::from_millis(300);
/// Between two looks for that proof, and between two examinations, however many clients ask.
const PACE: Duration = Duration::from_millis(20);
/// What a log may need beside the largest snapshot, however small that is.
const LOG_BYTES: u64 = 128 << 20;

/// See the module's documentation.
pub struct Examiner {
    context: Arc<Context>,
    bus: Bus,
    /// How the log's disk is; none: nothing is kept there.
    disk: Option<watch::Receiver<Condition>>,
    inspector: Inspector,
    refusals: Refusals,
    /// What this node has found of its settings.
    pub settings: Arc<SettingsReport>,
    readings: Arc<Readings>,
    /// The last answer, and when its examination began. Held while the next is found out.
    last: Mutex<Option<(Instant, Health)>>,
}

impl Examiner {
    /// Answers the other nodes from now on.
    pub fn begin(
        context: Arc<Context>,
        cluster: &Cluster,
        refusals: Refusals,
        readings: Arc<Readings>,
    ) -> Arc<Self> {
        let last = Mutex::default();
        let examiner = Arc::new(Self {
            context,
            bus: cluster.bus().clone(),
            disk: cluster.disk(),
            inspector: cluster.inspector(),
            refusals,
            settings: Arc::default(),
            readings,
            last,
        });
        let asked = Arc::downgrade(&examiner);
        let runtime = Handle::current();
        let answer = move |_: NodeId, body: Bytes| {
            let runtime = runtime.clone();
            let asked = asked.upgrade();
            let answered = async move {
                let Some(examiner) = asked else { return Bytes::new() };
                // The asker takes a report for a refusal, and judges by itself.
                if body == SUMMARY && !examiner.is_arriving() {
                    // Judging a large cluster takes a while, and the bus's tasks also carry the heartbeats.
                    let summary = runtime.spawn(async move { examiner.own_summary().await });
                    return serde_json::to_vec(&summary.await.ok()).unwrap_or_default().into();
                }
                if body == SLOT_BYTES {
                    let parts = runtime.spawn(async move { slot_bytes(&examiner.context).await });
                    return serde_json::to_vec(&parts.await.ok()).unwrap_or_default().into();
                }
                let report = examiner.report().await;
                // Names and numbers only: it cannot fail.
                serde_json::to_vec(&report).unwrap_or_default().into()
            };
            Box::pin(answered) as futures::future::BoxFuture<'static, Bytes>
        };
        examiner.bus.serve(HEALTH_SERVICE, Arc::new(answer));
        let asking = Arc::downgrade(&examiner);
        examiner.inspector.offer_reports(Box::new(move |topology| {
            let examiner = asking.upgrade();
            Box::pin(async move {
                let examiner = examiner?;
                let view = View { topology, ..View::clone(&*examiner.context.view()?) };
                Some(examiner.ask_all(&view).await)
            })
        }));
        examiner
    }

    /// What this node says of itself.
    async fn report(&self) -> Report {
        let (context, asked) = (&self.context, Instant::now());
        while !self.inspector.stale().is_empty() && asked.elapsed() < PROOF_PATIENCE {
            sleep(PACE).await;
        }
        let replica_bytes = bytes_from_database(context, 0);
        let largest: u64 = replica_bytes.values().copied().max().unwrap_or(0);
        let limit = context.config.live().maxmemory;
        let condition = self.disk.as_ref().map(|disk| disk.borrow().clone());
        let mut found = self.readings.findings(context, Instant::now());
        found.merge(self.refusals.findings(context));
        let mut standing = self.inspector.standing();
        let budget = self.inspector.disk_budget();
        let refuses_growth = budget.refuses_growth(Instant::now());
        if let Some(sentence) = small_volume(&budget, limit) {
            found.warn(Impact::Disk, sentence);
        }
        found.troubles.extend(refuses_growth.then(|| REFUSES_GROWTH.to_owned()));
        standing.troubles.extend(found.troubles);
        standing.remarks.extend(found.remarks);
        let (view, stale) = (context.view(), self.inspector.stale());
        let free = self.readings.files.load().free;
        let disk_trouble = match condition {
            Some(Condition::Full) => Some("it is full".to_owned()),
            Some(Condition::Failed(why)) => {
                Some(format!("it has failed ({why}); see to it and start the node again"))
            }
            _ => self
                .readings
                .writes
                .load()
                .hung_for()
                .map(|time| format!("it has not answered for {} s", time.as_secs())),
        };
        Report {
            clock: context.clock.machine(),
            software: VERSION.to_owned(),
            disk_trouble,
            disk: free.map(|free| (free, largest + LOG_BYTES)),
            refuses_growth,
            memory: refusal_limit(context).map(|limit| (context.used_memory(), limit)),
            // A leader that no majority has backed lately serves nobody.
            led: context.led().into_iter().filter(|(shard, _)| !stale.contains(shard)).collect(),
            refused_slots: view.as_ref().map(|view| self.refusals.slots(view)).unwrap_or_default(),
            adopted: view.as_ref().map(|view| self.refusals.adopted(view)).unwrap_or_default(),
            lasting_holds: self.readings.writes.load().lasting_holds.clone(),
            unreached: view.map(|view| view.unreachable.clone()).unwrap_or_default(),
            standing: Some(standing),
            impacts: found.impacts,
            durability: context.config.matching(&["durability"]).pop().map(|(_, setting)| setting),
            maxmemory: limit,
            import_limit: context.config.import_limit(),
            evicts: evicts(context) && !context.is_importing(),
            imports: context.imports(),
            replica_bytes,
            numbered_bytes: bytes_from_database(context, 1)
                .into_iter()
                .filter(|(_, bytes)| *bytes > 0)
                .collect(),
            slot_bytes: Vec::new(),
            settings: Some(self.settings.make(context, &self.bus)),
        }
    }

    /// The verdict for a scrape. All nodes are scraped, so they share the examination of one, or each would ask all the others.
    pub async fn summary(&self) -> Summary {
        match self.shared_summary().await {
            // A node that misses a leader may be cut off from it, so each node judges that for itself.
            Some(summary) if !summary.impacts.contains(&Impact::NoRequests) => summary,
            _ => self.own_summary().await,
        }
    }

    /// The summary of the first node that answers, unless that is this one.
    async fn shared_summary(&self) -> Option<Summary> {
        let view = self.context.view()?;
        let first = view.topology.nodes.iter().find(|(id, _)| !view.unreachable.contains(id));
        let (id, node) = first.filter(|(id, _)| **id != view.me)?;
        let peer = Peer { node: Some(*id), addr: node.bus };
        let answer =
            self.bus.call(peer, Lane::Control, HEALTH_SERVICE, SUMMARY.into(), SUMMARY_PATIENCE).await;
        serde_json::from_slice(&answer.ok()?).ok()
    }

    async fn own_summary(&self) -> Summary {
        let nodes = self.context.view().map_or(0, |view| view.topology.nodes.len());
        self.health_within(MAX_SUMMARY_AGE.min(SUMMARY_AGE_PER_NODE * nodes as u32)).await.summary()
    }

    /// How the cluster is. Clients share an examination only if it began after they asked: one may have just stopped a node.
    pub async fn health(&self) -> Health {
        self.health_within(Duration::ZERO).await
    }

    /// The result of an examination that began at most `age` ago.
    async fn health_within(&self, age: Duration) -> Health {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        match &*last {
            Some((began, health)) if *began + age > asked => return health.clone(),
            Some((began, _)) => sleep_until(*began + PACE).await,
            None => {}
        }
        let began = Instant::now();
        let health = self.examine().await;
        *last = Some((began, health.clone()));
        health
    }

    /// The view, once a node that has just started or joined has had time to meet its cluster.
    async fn settled_view(&self) -> Option<Arc<View>> {
        loop {
            let view = self.context.view()?;
            if !self.context.has_just_come(&view) {
                return Some(view);
            }
            sleep(PACE).await;
        }
    }

    async fn examine(&self) -> Health {
        let Some(before) = self.settled_view().await else { return Health::default() };
        let mut nodes = self.ask_all(&before).await;
        if let Some(id) = crowded_node(&before.topology, &nodes)
            && let Some(Known::Says(report, _)) = nodes.get_mut(&id)
        {
            report.slot_bytes = self.ask_for_slot_bytes(&before, id).await.unwrap_or_default();
        }
        // What has become known while they were asked counts, unless nobody was known to ask.
        let view = self.context.view().filter(|_| !before.topology.nodes.is_empty()).unwrap_or(before);
        (self.context.is_arriving(&view) || self.context.has_just_come(&view))
            .then(|| examine_on_arrival(&view, &nodes))
            .flatten()
            .unwrap_or_else(|| examine(&view, &nodes))
    }

    fn is_arriving(&self) -> bool {
        self.context.view().is_some_and(|view| self.context.is_arriving(&view))
    }

    /// What every node says of itself now.
    pub async fn ask_all(&self, view: &View) -> BTreeMap<NodeId, Known> {
        let others = view.topology.nodes.iter().filter(|(id, _)| **id != view.me);
        let asked = join_all(others.map(async |(id, node)| (*id, self.ask(*id, node).await)));
        let (others, report) = futures::future::join(asked, self.report()).await;
        others.into_iter().chain([(view.me, Known::Says(report, 0))]).collect()
    }

    async fn ask_for_slot_bytes(&self, view: &View, id: NodeId) -> Option<Vec<SlotBytes>> {
        if id == view.me {
            return Some(slot_bytes(&self.context).await);
        }
        let peer = Peer { node: Some(id), addr: view.topology.nodes.get(&id)?.bus };
        let answer = self.bus.call(peer, Lane::Control, HEALTH_SERVICE, SLOT_BYTES.into(), PATIENCE).await;
        serde_json::from_slice(&answer.ok()?).ok()
    }

    async fn ask(&self, id: NodeId, node: &Node) -> Known {
        let asked = self.context.clock.machine();
        let peer = Peer { node: Some(id), addr: node.bus };
        let answer = self.bus.call(peer, Lane::Control, HEALTH_SERVICE, Bytes::new(), PATIENCE).await;
        let answered = self.context.clock.machine();
        match (answer, self.bus.find(id)) {
            (Ok(answer), _) => match serde_json::from_slice::<Report>(&answer) {
                Ok(report) => {
                    let ahead = ahead(report.clock, asked, answered);
                    Known::Says(report, ahead)
                }
                Err(_) => Known::Reticent,
            },
            (Err(_), Ok(_)) => Known::Reticent,
            (Err(_), Err(silent)) => Known::Silent(silent),
        }
    }
}

/// See [`Report::evicts`].
fn evicts(context: &Context) -> bool {
    let Some(policy) = policy(context.config.live().maxmemory_policy) else { return false };
    let keyspaces = context.keyspaces.load();
    let usages = keyspaces.values().flat_map(|first| first.databases()).map(|keyspace| keyspace.usage());
    usages.map(|usage| 2 * policy.allows(usage) as i64 - usage.keys).sum::<i64>() >= 0
}

/// By how much a clock is certainly ahead (or, negative, behind) that was read at some moment between two of this one.
fn ahead(theirs: u64, asked: u64, answered: u64) -> i64 {
    let beyond = |a: u64, b: u64| i64::try_from(a.saturating_sub(b)).unwrap_or(i64::MAX);
    beyond(theirs, answered) - beyond(asked, theirs)
}

/// What the keys of each replica here take, in the databases from number `lowest` on.
fn bytes_from_database(context: &Context, lowest: u32) -> BTreeMap<GroupId, u64> {
    let keyspaces = context.keyspaces.load();
    let sizes = keyspaces.iter().map(|(shard, first)| {
        let counted = first.databases().filter(|keyspace| keyspace.number >= lowest);
        (*shard, counted.map(|keyspace| keyspace.usage().bytes.max(0) as u64).sum())
    });
    sizes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_differ_by_what_the_way_there_and_back_does_not_explain() {
        assert_eq!([ahead(50, 40, 60), ahead(65, 40, 60), ahead(30, 40, 60)], [0, 5, -10]);
    }
}
