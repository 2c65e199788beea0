//! CLUSTER HEALTH: asks all nodes how they are, and has what they say judged ([`examine`]). Nobody asks unless somebody
//! wants to know, so it costs nothing while nobody does.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use nix::sys::statvfs::statvfs;
use slotcast_base::id::NodeId;
use slotcast_cluster::standing::Inspector;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_raft::wal::disk::is_shortage;
use slotcast_raft::wal::flush::Condition;
use slotcast_session::VERSION;
use slotcast_session::context::Context;
use slotcast_topology::Node;
use slotcast_topology::health::report::{Known, Report, Standing};
use slotcast_topology::health::{Health, examine};
use slotcast_topology::view::View;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::server::admin::refusals::{Refusals, evicts_nothing};
use crate::server::admin::settings_report::SettingsReport;
use crate::server::memory::policy::policy;

/// The bus's service number.
const HEALTH_SERVICE: u8 = 4;
/// For an answer. The bus knows within half a second that a node is silent.
const PATIENCE: Duration = Duration::from_secs(1);
/// For a look at the disk, which may hang. There is one at a time: others wait for it as long.
const DISK_PATIENCE: Duration = Duration::from_millis(500);
/// After a handover a replica needs some heartbeats to show that it is up to date. A node waits so long before it says otherwise.
const PROOF_PATIENCE: Duration = Duration::from_millis(300);
/// Between two looks for that proof, and between two examinations, however many clients ask.
const PACE: Duration = Duration::from_millis(20);
/// What a log may need beside the largest snapshot, however small that is.
const LOG_BYTES: u64 = 128 << 20;

/// Of a node that has run out of descriptors.
const NO_FILES: &str =
    "can open no more files: it takes no new clients and writes no snapshots. Raise its limit (ulimit -n).";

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
    /// Held while a thread looks at the disk.
    look: Arc<Semaphore>,
    /// The last answer, and when its examination began. Held while the next is found out.
    last: Mutex<Option<(Instant, Health)>>,
}

impl Examiner {
    /// Answers the other nodes from now on.
    pub fn begin(
        context: Arc<Context>,
        bus: Bus,
        disk: Option<watch::Receiver<Condition>>,
        inspector: Inspector,
        refusals: Refusals,
    ) -> Arc<Self> {
        let (look, last) = (Arc::new(Semaphore::new(1)), Mutex::default());
        let examiner =
            Arc::new(Self { context, bus, disk, inspector, refusals, settings: Arc::default(), look, last });
        let asked = Arc::downgrade(&examiner);
        let answer = move |_: NodeId, _: Bytes| {
            let asked = asked.upgrade();
            let answered = async move {
                let Some(examiner) = asked else { return Bytes::new() };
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
        let keyspaces = context.keyspaces.load_full();
        let replica_bytes = BTreeMap::from_iter(keyspaces.iter().map(|(shard, first)| {
            (*shard, first.databases().map(|keyspace| keyspace.usage().bytes.max(0) as u64).sum())
        }));
        let largest: u64 = replica_bytes.values().copied().max().unwrap_or(0);
        let limit = context.config.live().maxmemory;
        let refuses = limit > 0 && evicts_nothing(context);
        let condition = self.disk.as_ref().map(|disk| disk.borrow().clone());
        let looked = timeout(DISK_PATIENCE, self.look()).await;
        let is_silent = looked.is_err();
        let (free, mut standing) = looked.ok().flatten().unzip();
        standing.iter_mut().for_each(|standing| standing.troubles.extend(self.refusals.troubles(context)));
        let (view, stale) = (context.view(), self.inspector.stale());
        let free = free.flatten().filter(|_| condition.is_some());
        let disk_trouble = match condition {
            Some(Condition::Full) => Some("it is full".to_owned()),
            Some(Condition::Failed(why)) => {
                Some(format!("it has failed ({why}); see to it and start the node again"))
            }
            _ => is_silent.then(|| "it does not answer".to_owned()),
        };
        Report {
            clock: context.clock.machine(),
            software: VERSION.to_owned(),
            disk_trouble,
            disk: free.map(|free| (free, largest + LOG_BYTES)),
            refuses_growth: false,
            memory: refuses.then(|| (context.used_memory(), limit)),
            // A leader that no majority has backed lately serves nobody.
            led: context.led().into_iter().filter(|(shard, _)| !stale.contains(shard)).collect(),
            refused_slots: view.as_ref().map(|view| self.refusals.slots(view)).unwrap_or_default(),
            unreached: view.map(|view| view.unreachable.clone()).unwrap_or_default(),
            standing,
            durability: context.config.matching(&["durability"]).pop().map(|(_, setting)| setting),
            maxmemory: limit,
            evicts: evicts(context) && !context.is_importing(),
            imports: context.imports(),
            replica_bytes,
            settings: Some(self.settings.make(context, &self.bus)),
        }
    }

    /// What may have to wait for the disk: bytes free below `dir`, and how this node stands.
    async fn look(&self) -> Option<(Option<u64>, Standing)> {
        let turn = self.look.clone().acquire_owned().await.ok()?;
        let (dir, inspector) = (self.context.config.startup.dir.clone(), self.inspector.clone());
        let look = move || {
            let (_turn, mut standing) = (turn, inspector.standing());
            if File::open(&dir).is_err_and(|error| is_shortage(&error)) {
                standing.troubles.push(NO_FILES.to_owned());
            }
            let room = statvfs(Path::new(&dir)).ok();
            (room.map(|room| room.blocks_available().saturating_mul(room.fragment_size())), standing)
        };
        tokio::task::spawn_blocking(look).await.ok()
    }

    /// How the cluster is. Clients share an examination only if it began after they asked: one may have just stopped a node.
    pub async fn health(&self) -> Health {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        match &*last {
            Some((began, health)) if *began > asked => return health.clone(),
            Some((began, _)) => sleep_until(*began + PACE).await,
            None => {}
        }
        let began = Instant::now();
        let health = self.examine().await;
        *last = Some((began, health.clone()));
        health
    }

    async fn examine(&self) -> Health {
        let Some(view) = self.context.view() else { return Health::default() };
        let nodes = self.ask_all(&view).await;
        // What has become known while they were asked counts.
        examine(&self.context.view().unwrap_or(view), &nodes)
    }

    /// What every node says of itself now.
    pub async fn ask_all(&self, view: &View) -> BTreeMap<NodeId, Known> {
        let others = view.topology.nodes.iter().filter(|(id, _)| **id != view.me);
        let asked = join_all(others.map(async |(id, node)| (*id, self.ask(*id, node).await)));
        let (others, report) = futures::future::join(asked, self.report()).await;
        others.into_iter().chain([(view.me, Known::Says(report, 0))]).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_differ_by_what_the_way_there_and_back_does_not_explain() {
        assert_eq!([ahead(50, 40, 60), ahead(65, 40, 60), ahead(30, 40, 60)], [0, 5, -10]);
    }
}
