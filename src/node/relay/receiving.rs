//! Takes the other nodes' batches of messages, each once and in order, and delivers them to the subscribers here.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use slotcast_base::codec::put_short;
use slotcast_base::id::NodeId;
use slotcast_base::metrics::Metrics;
use slotcast_base::time::{Clock, Millis};
use slotcast_net::bus::Bus;
use slotcast_topology::view::View;
use tokio::sync::oneshot;

use crate::node::relay::header::{DELIVERED, Header, STREAM_SERVICE, UNNUMBERED_SERVICE};
use crate::server::push::backlog::{Receiver, Sender};
use crate::server::push::publisher::{Incoming, Publisher};

/// Bytes that are delivered before the subscribers' connections have their turn.
const AT_ONCE: usize = 256 << 10;

/// How far a sender's stream has come.
#[derive(Default)]
struct Progress {
    stream: u64,
    next: u64,
}

/// Where a batch stands in its stream.
#[derive(Debug, PartialEq, Eq)]
enum Turn {
    Past,
    Now,
    /// One before it is missing, and will be sent again.
    Later,
}

impl Progress {
    fn turn_of(&mut self, header: Header) -> Turn {
        let known = if self.stream == header.stream { self.next } else { 0 };
        *self = Progress { stream: header.stream, next: known.max(header.floor) };
        match header.number.cmp(&self.next) {
            std::cmp::Ordering::Less => Turn::Past,
            std::cmp::Ordering::Equal => Turn::Now,
            std::cmp::Ordering::Greater => Turn::Later,
        }
    }
}

/// Hands what the cluster's other nodes send over to [`deliver`].
pub fn accept(
    bus: &Bus,
    view: Arc<ArcSwap<View>>,
    inlet: Sender<Incoming>,
    metrics: Arc<Metrics>,
    clock: Clock,
) {
    let (members, taker, senders) = (view.clone(), inlet.clone(), Mutex::default());
    let numbered =
        move |from, body| match take(&members.load(), &mut senders.lock(), &taker, (from, body), clock.now())
        {
            Ok(answer) => answer.map(|answer| answer.unwrap_or_default().into()).boxed(),
            Err(answer) => ready(Bytes::from_static(answer)).boxed(),
        };
    bus.serve(STREAM_SERVICE, Arc::new(numbered));
    let unnumbered = move |from, body: Bytes| {
        let is_member = view.load().topology.nodes.contains_key(&from);
        if !is_member || inlet.send(body.len(), || Incoming::fresh(body)).is_err() {
            metrics.messages_dropped.add(1);
        }
        ready(Bytes::new()).boxed()
    };
    bus.serve(UNNUMBERED_SERVICE, Arc::new(unnumbered));
}

/// Queues a batch whose turn it is. `Err`: it is not queued, and this is the answer.
fn take(
    view: &View,
    senders: &mut BTreeMap<NodeId, Progress>,
    inlet: &Sender<Incoming>,
    (from, body): (NodeId, Bytes),
    now: Millis,
) -> Result<oneshot::Receiver<Vec<u8>>, &'static [u8]> {
    const AGAIN: &[u8] = &[];
    let (mut rest, members) = (&body[..], &view.topology.nodes);
    // A sender may have learnt sooner than this node that it is a member.
    let header = Header::read(&mut rest).ok().filter(|_| members.contains_key(&from)).ok_or(AGAIN)?;
    if senders.len() > members.len() {
        senders.retain(|id, _| members.contains_key(id));
    }
    let progress = senders.entry(from).or_default();
    match progress.turn_of(header) {
        Turn::Past => return Err(&[DELIVERED]),
        Turn::Later => return Err(AGAIN),
        Turn::Now => {}
    }
    let (messages, (answer, answered)) = (body.slice(body.len() - rest.len()..), oneshot::channel());
    let published = now.saturating_sub(header.age);
    inlet.send(body.len(), || Incoming { messages, published, answer: Some(answer) }).map_err(|_| AGAIN)?;
    progress.next = progress.next.saturating_add(1);
    Ok(answered)
}

/// Delivers messages here, for ever.
pub async fn deliver(mut incoming: Receiver<Incoming>, publisher: Arc<Publisher>) {
    let mut unsent = 0;
    while let Some(batches) = incoming.next(AT_ONCE).await {
        if incoming.take_loss() {
            publisher.close_keyspace_subscribers("this node has had no room for keyspace notifications");
        }
        for Incoming { messages, published, answer } in batches {
            // Notifications of this node do not count: apply would not wait for them, as other nodes do.
            unsent += messages.len();
            publisher.deliver_handed_over();
            if messages.is_empty() && answer.is_some() {
                publisher.close_subscribers(published, "messages of another node have not arrived");
            }
            let mut counts = vec![DELIVERED];
            let count = |receivers| answer.iter().for_each(|_| put_short(&mut counts, receivers as u64));
            if publisher.receive(&messages, published, count).is_err() {
                tracing::error!("messages of another node don't decode: nodes of different versions?");
            }
            // The connection that it came by may have broken.
            let _ = answer.map(|answer| answer.send(counts));
        }
        if unsent >= AT_ONCE {
            unsent = 0;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_taken_once_and_only_behind_those_that_will_still_come() {
        let mut progress = Progress { stream: 7, next: 3 };
        let mut turn = |stream, number, floor| progress.turn_of(Header { stream, number, floor, age: 0 });
        assert_eq!([turn(7, 2, 2), turn(7, 4, 2), turn(7, 3, 2)], [Turn::Past, Turn::Later, Turn::Now]);
        assert_eq!(turn(7, 9, 9), Turn::Now, "the sender has dropped those before");
        assert_eq!([turn(8, 1, 0), turn(8, 0, 0)], [Turn::Later, Turn::Now], "the sender has restarted");
    }
}
