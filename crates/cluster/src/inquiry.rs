//! Questions for a shard's log that keys are waiting for: the outcome of a transaction, or of a migration's transfer.
//!
//! Clients leave the ends of a broken link for other nodes, but leaders stay. So a leader that has lost another shard's leader asks
//! through an [intermediary](View::intermediary). The answer comes from the same log either way.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use slotcast_base::codec::read_u32;
use slotcast_base::id::{GroupId, NodeId};
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_topology::view::View;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Cluster;

/// An intermediary has so long for its answer: a little longer than a log has for a write.
const PATIENCE: Duration = Duration::from_secs(6);

/// Puts a question to a shard from this node. The answer is never empty; `None`: there is none.
pub type AskDirectly = Arc<dyn Fn(GroupId, Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

/// One kind of question. Each may reach the log late, and any number of times.
#[derive(Clone)]
pub struct Inquiry {
    service: u8,
    ask_directly: AskDirectly,
    bus: Bus,
    view: Arc<ArcSwap<View>>,
    changes: watch::Receiver<u64>,
}

impl Inquiry {
    /// From now on this node is an intermediary for the others, under this number of a bus service.
    pub fn begin(cluster: &Cluster, service: u8, ask_directly: AskDirectly) -> Inquiry {
        let ask = ask_directly.clone();
        let answer = move |_, body: Bytes| {
            let mut question = &body[..];
            let asked = read_u32(&mut question).map(|shard| ask(GroupId(shard), body.slice_ref(question)));
            let answered = async move { timeout(PATIENCE, asked.ok()?).await.ok()? };
            answered.map(Option::unwrap_or_default).boxed()
        };
        let bus = cluster.bus().clone();
        bus.serve(service, Arc::new(answer));
        Inquiry { service, ask_directly, bus, view: cluster.view(), changes: cluster.changed() }
    }

    /// The shard's answer; `None`: there is none. The question is put again whenever another way leads there.
    pub async fn ask(&self, shard: GroupId, question: Bytes) -> Option<Bytes> {
        let mut changes = self.changes.clone();
        loop {
            let way = self.view.load().intermediary(shard);
            let answer = match way {
                Some(node) => self.ask_through(node, shard, &question).boxed(),
                None => (self.ask_directly)(shard, question.clone()),
            };
            tokio::select! {
                biased;
                answer = answer => return answer,
                Ok(_) = changes.wait_for(|_| self.view.load().intermediary(shard) != way) => {}
            }
        }
    }

    async fn ask_through(&self, node: NodeId, shard: GroupId, question: &[u8]) -> Option<Bytes> {
        let peer = Peer { node: Some(node), addr: self.bus.find(node).ok()? };
        let body = [&shard.0.to_le_bytes(), question].concat();
        let answer = self.bus.call(peer, Lane::Bulk, self.service, body.into(), PATIENCE).await;
        answer.ok().filter(|answer| !answer.is_empty())
    }
}
