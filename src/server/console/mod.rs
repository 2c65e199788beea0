//! The console: a read-only page at `metrics-port` that shows the whole cluster.
//!
//! The page (`page/`) asks its node for `state.json` every second. That node collects a [`report`] from every node
//! ([`Console::look`]), and [`state`] joins them and leaves out what the user may not see. Nodes exchange nothing for the
//! console while no page is open; each only keeps its own [`history`].

pub mod chart;
pub mod files;
pub mod history;
mod keys;
mod report;
pub mod state;
pub mod viewer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join, join_all};
use slotcast_base::id::NodeId;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_session::context::Context;
use slotcast_session::sampling::large;
use slotcast_topology::Node;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::server::console::history::{History, Span};
use crate::server::console::report::Report;

/// The bus's service number.
const CONSOLE_SERVICE: u8 = 21;
/// For a node's report.
const PATIENCE: Duration = Duration::from_secs(2);
/// Pages that ask so soon after another get the same reports.
const FRESH: Duration = Duration::from_millis(500);
/// Pages that are answered at a time; others are told to come again. Half of the port's connections stay free for probes.
const AT_ONCE: usize = 4;

/// Of the nodes that have answered.
pub type Reports = BTreeMap<NodeId, Report>;

/// Collects the nodes' reports.
pub struct Console {
    reporter: Arc<Reporter>,
    /// `None` in single-node mode.
    bus: Option<Bus>,
    turns: Semaphore,
    /// The last reports, when they came, and the history in them. Held while the next are collected.
    last: Mutex<Option<(Instant, Span, Arc<Reports>)>>,
}

/// Makes this node's report.
struct Reporter {
    context: Arc<Context>,
    history: History,
    /// Held by the thread that makes one.
    turn: Arc<Semaphore>,
}

impl Reporter {
    /// On a thread of its own, since it looks at all slots.
    async fn report(self: Arc<Self>, span: Span) -> Option<Report> {
        let made = async {
            let turn = self.turn.clone().acquire_owned().await.ok()?;
            spawn_blocking(move || {
                let _turn = turn;
                Report::of(&self.context, self.history.points(span))
            })
            .await
            .ok()
        };
        timeout(PATIENCE, made).await.ok().flatten()
    }
}

impl Console {
    /// With a bus, it answers the other nodes from now on, on the calling runtime: the bus's tasks also carry the heartbeats.
    pub fn begin(context: Arc<Context>, bus: Option<Bus>) -> Self {
        let reporter =
            Arc::new(Reporter { context, history: History::default(), turn: Arc::new(Semaphore::new(1)) });
        if let Some(bus) = &bus {
            let (reporter, runtime) = (Arc::downgrade(&reporter), Handle::current());
            let answer = move |_: NodeId, body: Bytes| {
                let reporter = reporter.clone();
                let report = runtime.spawn(async move {
                    let span = serde_json::from_slice(&body).ok()?;
                    serde_json::to_vec(&reporter.upgrade()?.report(span).await?).ok()
                });
                report.map(|report| report.ok().flatten().unwrap_or_default().into()).boxed()
            };
            bus.serve(CONSOLE_SERVICE, Arc::new(answer));
        }
        Self { reporter, bus, turns: Semaphore::new(AT_ONCE), last: Mutex::default() }
    }

    /// Records the history, and finishes each search for large keys that somebody has begun; for ever.
    pub fn keep(&self) -> impl Future<Output = ()> + use<> {
        let reporter = self.reporter.clone();
        async move {
            join(reporter.history.record(&reporter.context), find_large_keys(&reporter.context)).await;
        }
    }

    /// To be held while a page is answered; `None`: too many are.
    pub fn turn(&self) -> Option<SemaphorePermit<'_>> {
        self.turns.try_acquire().ok()
    }

    /// The reports of all nodes that answer, with at least so much of their history.
    pub async fn look(&self, span: Span) -> Arc<Reports> {
        let mut last = self.last.lock().await;
        if let Some((_, _, reports)) =
            last.as_ref().filter(|(at, had, _)| at.elapsed() < FRESH && *had >= span)
        {
            return reports.clone();
        }
        let (me, view) = (self.reporter.context.me, self.reporter.context.view());
        let others = view.iter().flat_map(|view| &view.topology.nodes).filter(|(id, _)| **id != me);
        let asked = join_all(others.map(async |(id, node)| Some((*id, self.ask(*id, node, span).await?))));
        let (others, own) = join(asked, self.reporter.clone().report(span)).await;
        let reports: Arc<Reports> =
            Arc::new(others.into_iter().flatten().chain(own.map(|own| (me, own))).collect());
        *last = Some((Instant::now(), span, reports.clone()));
        reports
    }

    /// `None`: it is down, or of a release without the console.
    async fn ask(&self, id: NodeId, node: &Node, span: Span) -> Option<Report> {
        let bus = self.bus.as_ref().filter(|bus| bus.is_reachable(id))?;
        let (peer, body) = (Peer { node: Some(id), addr: node.bus }, serde_json::to_vec(&span).ok()?);
        let answer = bus.call(peer, Lane::Messages, CONSOLE_SERVICE, body.into(), PATIENCE).await;
        serde_json::from_slice(&answer.ok()?).ok()
    }
}

async fn find_large_keys(context: &Arc<Context>) {
    let step =
        |context: Arc<Context>| spawn_blocking(move || context.samples.large.step(&context.led_keyspaces()));
    loop {
        context.samples.large.unfinished.notified().await;
        sleep(large::PAUSE).await;
        while step(context.clone()).await.unwrap_or(false) {
            sleep(large::PAUSE).await;
        }
    }
}
