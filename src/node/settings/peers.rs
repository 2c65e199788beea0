//! Asks the other nodes for their settings and the sizes of their shards. Unlike a health check it waits for no disk and no replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_session::context::Context;
use slotcast_topology::health::report::Report;
use slotcast_topology::view::View;
use tokio::runtime::Handle;

use crate::server::admin::settings_report::SettingsReport;

/// The bus's service number.
const SETTINGS_SERVICE: u8 = 23;
/// For an answer, and between two questions while a node waits for the others to change.
pub const POLL: Duration = Duration::from_secs(1);

/// One node's end.
pub struct Peers {
    context: Arc<Context>,
    bus: Bus,
    /// What this node says.
    pub settings: Arc<SettingsReport>,
}

impl Peers {
    /// Answers from now on, on the calling runtime: the bus's tasks also carry the heartbeats.
    pub fn begin(context: Arc<Context>, bus: Bus, settings: Arc<SettingsReport>) -> Arc<Self> {
        let peers = Arc::new(Self { context, bus, settings });
        let (asked, runtime) = (Arc::downgrade(&peers), Handle::current());
        let answer = move |_, _| {
            let asked = asked.clone();
            let answered = runtime.spawn(async move { serde_json::to_vec(&asked.upgrade()?.own()).ok() });
            answered.map(|answer| Bytes::from(answer.ok().flatten().unwrap_or_default())).boxed()
        };
        peers.bus.serve(SETTINGS_SERVICE, Arc::new(answer));
        peers
    }

    /// This node's answer.
    pub fn own(&self) -> Report {
        let keyspaces = self.context.keyspaces.load();
        let sizes = keyspaces.iter().map(|(shard, first)| {
            (*shard, first.databases().map(|keyspace| keyspace.usage().bytes.max(0) as u64).sum())
        });
        let settings = Some(self.settings.make(&self.context, &self.bus));
        let durability = self.context.config.matching(&["durability"]).pop().map(|(_, setting)| setting);
        Report {
            settings,
            durability,
            replica_bytes: sizes.collect(),
            led: self.context.led(),
            ..Report::default()
        }
    }

    /// Those of the others, as far as they come.
    pub async fn ask(&self, view: &View) -> Vec<Report> {
        self.ask_among(view, |id| id != view.me).await
    }

    /// The same of some of them.
    pub async fn ask_among(&self, view: &View, is_asked: impl Fn(NodeId) -> bool) -> Vec<Report> {
        let others = view
            .topology
            .nodes
            .iter()
            .filter(|(id, node)| is_asked(**id) && node.version >= version::PEER_SETTINGS);
        let calls = others.map(|(id, node)| {
            let peer = Peer { node: Some(*id), addr: node.bus };
            self.bus.call(peer, Lane::Control, SETTINGS_SERVICE, Bytes::new(), POLL)
        });
        join_all(calls)
            .await
            .into_iter()
            .filter_map(|answer| serde_json::from_slice(&answer.ok()?).ok())
            .collect()
    }
}
