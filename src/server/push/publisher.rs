//! Delivering messages: to this node's subscribers, and to those of other nodes through a queue.
//!
//! A message is delivered at most once, as in Redis: to whoever is subscribed now and can be reached. The queues are
//! bounded; what does not fit is counted and dropped, and the subscribers that miss it are closed. Who takes the queue to the
//! bus is the node's concern.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::RwLock;
use slotcast_base::codec::Malformed;
use slotcast_base::id::GroupId;
use slotcast_base::metrics::Metrics;
use slotcast_base::time::Millis;
use slotcast_command::error::CommandError;
use slotcast_config::Config;
use slotcast_session::pubsub::message::{Message, Push};
use slotcast_session::pubsub::registry::{Kind, Registry};
use slotcast_session::shared::clients::Client;
use slotcast_wire::slot::slot_of;
use tokio::sync::oneshot;

use crate::server::push::backlog::{Receiver, Sender, backlog};
use crate::server::push::outbox::Outbox;
use crate::server::push::receipt::{Confirmation, Receipt};

/// The longest message that nodes carry to each other; a longer one is refused.
pub const MAX_MESSAGE: usize = 64 << 20;

/// In a batch, stands in front of a message that is only for subscribers at the standalone port. No message begins with it, and
/// nodes that don't know it have no such port.
pub const STANDALONE_ONLY: u8 = 2;

const TOO_LONG: CommandError = CommandError::text(
    "ERR The message is too long for a cluster: at most 64 MiB are carried to the other nodes",
);

/// See the module's documentation.
pub struct Publisher {
    config: Arc<Config>,
    metrics: Arc<Metrics>,
    subscribers: Arc<Registry>,
    outboxes: RwLock<HashMap<u64, Arc<Outbox>>>,
    /// In a cluster.
    queues: Option<Queues>,
}

/// What a thread that must not be held up hands over, and what goes to other nodes.
struct Queues {
    here: Sender<Incoming>,
    elsewhere: Sender<Outgoing>,
}

/// Messages as [`Message::put`] writes them.
pub type Messages = bytes::Bytes;

/// Which other nodes a batch is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// All.
    All,
    /// Those with a copy of the shard that owns this slot, and those with a standalone port, where any shard channel is served.
    CopiesOf(u16),
    /// Those without a copy of this shard.
    Without(GroupId),
    /// Those of them that have a standalone port.
    StandaloneWithout(GroupId),
}

/// Messages for other nodes.
pub struct Outgoing {
    /// Which.
    pub to: To,
    /// At most one, if there is a receipt. With none, the receipt waits for all earlier messages.
    pub messages: Messages,
    /// Its publisher waits.
    pub receipt: Option<Receipt>,
}

/// Messages for the subscribers here.
pub struct Incoming {
    /// None, with an `answer`: another node has dropped some.
    pub messages: Messages,
    /// Connections that were opened later don't get them: their clients may have heard them elsewhere.
    pub published: Millis,
    /// Takes what the sending node is told once they are delivered.
    pub answer: Option<oneshot::Sender<Vec<u8>>>,
}

impl Incoming {
    /// For all subscribers, and nobody waits.
    pub fn fresh(messages: Messages) -> Incoming {
        Incoming { messages, published: Millis::MAX, answer: None }
    }
}

/// The other ends of a publisher's queues, and where other nodes' messages come in.
pub struct Traffic {
    /// To be taken to other nodes.
    pub outgoing: Receiver<Outgoing>,
    /// To be delivered here.
    pub incoming: Receiver<Incoming>,
    /// Takes what other nodes send.
    pub inlet: Sender<Incoming>,
}

impl Publisher {
    /// Nobody is connected yet; in a cluster also the other ends of its queues.
    pub fn new(config: Arc<Config>, metrics: Arc<Metrics>, clustered: bool) -> (Self, Option<Traffic>) {
        let (queues, traffic) = match clustered {
            false => (None, None),
            true => {
                let ((elsewhere, outgoing), (here, incoming)) = (backlog(), backlog());
                let inlet = here.clone();
                (Some(Queues { here, elsewhere }), Some(Traffic { outgoing, incoming, inlet }))
            }
        };
        let (subscribers, outboxes) = (Arc::default(), RwLock::default());
        (Self { config, metrics, subscribers, outboxes, queues }, traffic)
    }

    /// Who subscribes to what.
    pub fn subscribers(&self) -> &Arc<Registry> {
        &self.subscribers
    }

    /// A connection's outbox, from now on found by its id.
    pub fn connect(&self, id: u64, outbox: Arc<Outbox>) {
        self.outboxes.write().insert(id, outbox);
    }

    /// A connection has closed.
    pub fn disconnect(&self, id: u64) {
        self.outboxes.write().remove(&id);
    }

    /// A connection's outbox; `None`: it has closed.
    pub fn outbox(&self, id: u64) -> Option<Arc<Outbox>> {
        self.outboxes.read().get(&id).cloned()
    }

    /// Delivers a message here and hands it on to the other nodes; returns the number of its receivers here.
    pub fn publish(&self, message: Message<'_>) -> Result<usize, CommandError> {
        self.publish_with(message, None)
    }

    /// The same, with what tells when the other nodes have delivered it.
    pub fn publish_confirmed(&self, message: Message<'_>) -> Result<(usize, Confirmation), CommandError> {
        let (receipt, confirmation) = Receipt::new();
        self.publish_with(message, Some(receipt)).map(|receivers| (receivers, confirmation))
    }

    fn publish_with(&self, message: Message<'_>, receipt: Option<Receipt>) -> Result<usize, CommandError> {
        if self.queues.is_some() {
            if message.encoded_len() > MAX_MESSAGE {
                return Err(TOO_LONG);
            }
            let to = if message.sharded { To::CopiesOf(slot_of(message.channel)) } else { To::All };
            let mut bytes = Vec::with_capacity(message.encoded_len());
            message.put(&mut bytes);
            self.queue(Outgoing { to, messages: bytes.into(), receipt });
        }
        Ok(self.deliver(message))
    }

    /// Delivers messages here for a thread that must not be held up by many subscribers: in a cluster another thread
    /// does it. In order with others handed over so.
    pub fn hand_over(&self, batch: Messages) {
        let Some(queues) = &self.queues else {
            // This node has encoded them itself.
            return self.receive(&batch, Millis::MAX, drop).unwrap_or_default();
        };
        if queues.here.send(batch.len(), || Incoming::fresh(batch)).is_err() {
            self.metrics.messages_dropped.add(1);
            queues.here.note_loss(Incoming::fresh(Messages::new()));
        }
    }

    /// Takes messages to other nodes only.
    pub fn send(&self, to: To, batch: Messages) {
        self.queue(Outgoing { to, messages: batch, receipt: None });
    }

    /// Ends when the other nodes have all that was queued for them, or are not waited for any more.
    pub async fn flush(&self) {
        let (receipt, confirmation) = Receipt::new();
        self.queue(Outgoing { to: To::All, messages: Messages::new(), receipt: Some(receipt) });
        let _ = confirmation.await;
    }

    fn queue(&self, outgoing: Outgoing) {
        let (Some(queues), receipt) = (&self.queues, outgoing.receipt.clone()) else { return };
        if queues.elsewhere.send(outgoing.messages.len(), || outgoing).is_err() {
            self.metrics.messages_dropped.add(1);
            receipt.into_iter().for_each(Receipt::give_up);
            queues.elsewhere.note_loss(Outgoing { to: To::All, messages: Messages::new(), receipt: None });
        }
    }

    /// Closes the subscribers that were connected when a message was `published` which they have missed. It cannot be had again,
    /// and a closed connection is all that tells a client so.
    pub fn close_subscribers(&self, published: Millis, why: &str) {
        self.close_those(|client| client.since <= published, why);
    }

    /// Closes the subscribers that may listen to keyspace notifications.
    pub fn close_keyspace_subscribers(&self, why: &str) {
        let ids = self.subscribers.under_prefix(b"__key");
        self.close_those(|client| ids.contains(&client.id), why);
    }

    fn close_those(&self, is_meant: impl Fn(&Client) -> bool, why: &str) {
        let outboxes = self.outboxes.read();
        let clients = outboxes.values().map(|outbox| outbox.client());
        let open = clients.filter(|client| !client.is_killed() && client.profile.lock().is_subscriber());
        let closed = open.filter(|client| is_meant(client)).map(|client| client.kill()).count();
        if closed > 0 {
            tracing::warn!(closed, "subscribers closed: {why}");
        }
    }

    /// Delivers a batch's messages to the connections that are as old as they. `count` is told each one's number of receivers.
    pub fn receive(
        &self,
        mut batch: &[u8],
        published: Millis,
        mut count: impl FnMut(usize),
    ) -> Result<(), Malformed> {
        while !batch.is_empty() {
            let marked = batch.strip_prefix(&[STANDALONE_ONLY]);
            batch = marked.unwrap_or(batch);
            let is_meant = |outbox: &Outbox| {
                let client = outbox.client();
                client.since <= published && (marked.is_none() || client.profile.lock().port.standalone)
            };
            count(self.deliver_to(Message::read(&mut batch)?, is_meant));
        }
        Ok(())
    }

    /// Delivers a message to this node's subscribers; returns their number. One that subscribes to the channel and to
    /// a pattern that matches it gets it twice and counts twice, as in Redis.
    pub fn deliver(&self, message: Message<'_>) -> usize {
        self.deliver_to(message, |_| true)
    }

    fn deliver_to(&self, message: Message<'_>, is_meant: impl Fn(&Outbox) -> bool) -> usize {
        let kind = if message.sharded { Kind::Shard } else { Kind::Channel };
        let limit = self.config.live().client_output_buffer_limit.pubsub.hard;
        let outboxes = self.outboxes.read();
        let give = |id: u64, push: &Push| {
            if outboxes
                .get(&id)
                .is_some_and(|outbox| is_meant(outbox) && outbox.deliver(push, limit).is_err())
            {
                tracing::info!(client = id, "client closed: its messages exceed client-output-buffer-limit");
                self.metrics.output_limit_disconnections.add(1);
            }
        };
        let mut push = None;
        let mut receivers = self.subscribers.each_subscriber(kind, message.channel, |id| {
            give(id, push.get_or_insert_with(|| message.push()));
        });
        if !message.sharded {
            self.subscribers.each_match(message.channel, |pattern, ids| {
                let push = message.push_by(pattern);
                ids.iter().for_each(|id| give(*id, &push));
                receivers += ids.len();
            });
        }
        receivers
    }
}

#[cfg(test)]
mod tests {
    use slotcast_session::shared::clients::Clients;
    use slotcast_tracking::backlog::Form;

    use super::*;

    fn publisher(clustered: bool) -> (Publisher, Option<Traffic>) {
        Publisher::new(Arc::default(), Arc::default(), clustered)
    }

    /// A connection that has subscribed, and its outbox.
    fn subscriber(publisher: &Publisher, clients: &Clients, kind: Kind, name: &[u8]) -> Arc<Outbox> {
        let nowhere = ([127, 0, 0, 1], 0).into();
        let client = clients.register(nowhere, nowhere, 0);
        let outbox = Arc::new(Outbox::new(client.clone()));
        publisher.connect(client.id, outbox.clone());
        publisher.subscribers().subscribe(kind, name, client.id, Default::default());
        outbox
    }

    fn heard(outbox: &Outbox) -> usize {
        let mut out = Vec::new();
        outbox.drain(Form::Push, &mut out);
        out.windows(7).filter(|bytes| *bytes == b"message").count()
    }

    #[test]
    fn each_subscription_gets_a_message_once() {
        let (publisher, _) = publisher(false);
        let clients = Clients::default();
        let one = subscriber(&publisher, &clients, Kind::Channel, b"news");
        let all = subscriber(&publisher, &clients, Kind::Pattern, b"*");
        let shard = subscriber(&publisher, &clients, Kind::Shard, b"news");
        let message = Message { sharded: false, channel: b"news", payload: b"hi" };
        assert_eq!(publisher.publish(message), Ok(2));
        assert_eq!(publisher.publish(Message { sharded: true, ..message }), Ok(1));
        assert_eq!([one, all, shard].map(|outbox| heard(&outbox)), [1, 1, 1]);
    }

    #[tokio::test]
    async fn in_a_cluster_a_message_also_goes_to_the_queue_for_others() {
        let (publisher, traffic) = publisher(true);
        let mut traffic = traffic.expect("a cluster's");
        let message = Message { sharded: true, channel: b"news", payload: b"hi" };
        assert_eq!(publisher.publish(message), Ok(0));
        let sent = traffic.outgoing.next(1).await.expect("a message");
        assert_eq!(sent[0].to, To::CopiesOf(slot_of(b"news")));
        publisher.hand_over(sent[0].messages.clone());
        let outbox = subscriber(&publisher, &Clients::default(), Kind::Shard, b"news");
        let handed_over = traffic.incoming.next(1).await.expect("a batch");
        assert_eq!(publisher.receive(&handed_over[0].messages, Millis::MAX, drop), Ok(()));
        assert_eq!(heard(&outbox), 1);
        assert_eq!(publisher.receive(b"no messages", Millis::MAX, drop), Err(Malformed));
        let long = vec![0; MAX_MESSAGE];
        assert!(publisher.publish(Message { payload: &long, ..message }).is_err());
    }
}
