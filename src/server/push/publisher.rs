//! Delivering messages: to this node's subscribers, and to those of other nodes through a queue.
//!
//! A message is delivered at most once, as in Redis: to whoever is subscribed now and can be reached. The queues are
//! bounded; what does not fit is counted and dropped, and the subscribers that miss it are closed. Who takes the queue to the
//! bus is the node's concern.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::Shared;
use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use slotcast_base::codec::{Malformed, put_short, read_short};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::metrics::Metrics;
use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_command::error::CommandError;
use slotcast_config::Config;
use slotcast_session::pubsub::message::{Message, Push};
use slotcast_session::pubsub::registry::{Kind, NOTIFICATIONS, Registry};
use slotcast_session::pubsub::topics::Topic;
use slotcast_session::shared::clients::Client;
use slotcast_shard::forwarding::messages::MessageId;
use slotcast_topology::Topology;
use slotcast_wire::args::Args;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::server::push::backlog::{Receiver, Sender, backlog};
use crate::server::push::delivered::Delivered;
use crate::server::push::event_sources::EventSources;
use crate::server::push::listeners::{Announced, Listeners};
use crate::server::push::outbox::Outbox;
use crate::server::push::receipt::{Confirmation, Receipt};

/// The longest message that nodes carry to each other; a longer one is refused.
pub const MAX_MESSAGE: usize = 64 << 20;

/// In a batch, stands in front of a message that is only for subscribers at the standalone port. No message begins with it, and
/// nodes that don't know it have no such port.
const STANDALONE_ONLY: u8 = 2;

/// In a batch, stands in front of a message's id, which is followed by the message.
const NUMBERED: u8 = 3;

/// In a batch, stands in front of the position of a notification's log entry, since [`version::LISTENER_TOPICS`].
const OF_ENTRY: u8 = 4;

/// A message waits for the notifications of so many requests. It passes a longer backlog, which would hold up its thread.
const MAX_AHEAD: usize = 1024;

/// For so long after its last relayed read a node is taken to pass over its replicas.
const RELAYING: Duration = Duration::from_secs(5);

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
    /// Locked while a numbered message or a batch that was handed over is delivered, so that two threads keep their order.
    delivered: Mutex<Delivered>,
    /// The batches that were [handed over](Publisher::hand_over), which `Queues::here` bounds, and how many are not delivered yet.
    handed_over: Mutex<VecDeque<Messages>>,
    undelivered: AtomicUsize,
    /// For each node without a replica, the last logged message that was sent there.
    last_copies: Mutex<BTreeMap<NodeId, Shared<Confirmation>>>,
    /// When each node last had reads executed here.
    last_reads: Mutex<BTreeMap<NodeId, Instant>>,
    /// The nodes that may still lack messages whose publishers have stopped waiting for them.
    pub lagging: Arc<Lagging>,
    /// What the other nodes' clients listen to.
    pub listeners: Arc<Listeners>,
    /// Where the keyspace notifications of each shard come from.
    pub event_sources: EventSources,
}

/// See [`Publisher::lagging`].
pub type Lagging = Mutex<BTreeSet<NodeId>>;

/// A message's receivers here, and what tells when the other nodes have delivered it, if its publisher waits for that.
pub type Published = Result<(usize, Option<Confirmation>), CommandError>;

/// The message of a PUBLISH or SPUBLISH.
pub fn message_of(args: Args<'_>) -> Message<'_> {
    Message {
        sharded: args.name().eq_ignore_ascii_case(b"spublish"),
        channel: args.at(1),
        payload: args.at(2),
    }
}

/// A message of a batch, with what stands in front of it.
pub struct Marked<'a> {
    message: Message<'a>,
    is_standalone_only: bool,
    id: Option<MessageId>,
    entry: Option<Position>,
}

impl<'a> Marked<'a> {
    /// Takes the next.
    pub fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        let mut has_mark = |mark| from.strip_prefix(&[mark]).map(|rest| *from = rest).is_some();
        let is_standalone_only = has_mark(STANDALONE_ONLY);
        let (mut id, mut entry) = (None, None);
        if has_mark(NUMBERED) {
            id = Some(MessageId::read(from)?);
        } else if has_mark(OF_ENTRY) {
            let shard = read_short(from)?.try_into().map_err(|_| Malformed)?;
            entry = Some(Position { shard, lineage: read_short(from)?, index: read_short(from)? });
        }
        Ok(Self { message: Message::read(from)?, is_standalone_only, id, entry })
    }
}

/// What stands in front of each message of a batch of keyspace notifications.
pub fn notification_marks(is_for_all: bool, entry: Option<Position>) -> Vec<u8> {
    let mut marks = Vec::from_iter((!is_for_all).then_some(STANDALONE_ONLY));
    if let Some(Position { shard, lineage, index }) = entry {
        marks.push(OF_ENTRY);
        for field in [shard.into(), lineage, index] {
            put_short(&mut marks, field);
        }
    }
    marks
}

fn encoded(message: Message<'_>, id: Option<MessageId>) -> Messages {
    let mut bytes = Vec::with_capacity(message.encoded_len() + id.map_or(0, |id| size_of_val(&id)));
    if let Some(id) = id {
        bytes.push(NUMBERED);
        id.put(&mut bytes);
    }
    message.put(&mut bytes);
    bytes.into()
}

/// What a task that must not be held up hands over, and what goes to other nodes.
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
    /// Those that may listen to the shard channels of this slot.
    Slot(u16),
    /// The same, and the nodes with a replica of the slot in any database, which may find the message in their logs. Each has to note
    /// it as delivered now, or a client that subscribes before the replica applies it would hear it behind later messages.
    LoggedSlot(u16),
    /// Those that may listen to a topic of keyspace notifications.
    Notified(Topic, Except),
    /// This one.
    Node(NodeId),
}

/// The nodes that are not sent a notification, because they find it in their logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Except {
    /// It is in no log.
    Nobody,
    /// All with a replica of this shard, as before [`version::LISTENER_TOPICS`].
    Replicas(GroupId),
    /// Those whose replica of this shard stays, and [announces](crate::server::push::event_sources) the entry at this index.
    Announcers(GroupId, u64),
}

impl Except {
    /// Whether a node is among them. `announced` is what this one has from it.
    pub fn includes(self, topology: &Topology, id: &NodeId, announced: Option<&Announced>) -> bool {
        let has_replica =
            |shard| topology.shards.get(&shard).is_some_and(|shard| shard.copies.contains_key(id));
        match self {
            Except::Nobody => false,
            Except::Replicas(shard) => has_replica(shard),
            Except::Announcers(shard, index) => {
                has_replica(shard) && announced.is_some_and(|announced| announced.announces(shard, index))
            }
        }
    }
}

impl To {
    /// The topic that a node has to listen to, if any.
    pub fn topic(self) -> Option<Topic> {
        match self {
            To::Node(_) => None,
            To::All => Some(Topic::CHANNELS),
            To::Slot(slot) | To::LoggedSlot(slot) => Some(Topic::slot(slot)),
            To::Notified(topic, _) => Some(topic),
        }
    }

    /// Whether another node is among them. `announced` is what this one has from it.
    pub fn includes(self, topology: &Topology, id: &NodeId, announced: Option<&Announced>) -> bool {
        let has_replica =
            |shard| topology.shards.get(&shard).is_some_and(|shard| shard.copies.contains_key(id));
        let is_standalone = || topology.nodes.get(id).is_some_and(|node| !node.standalone.are_none());
        let may_listen = |topic| announced.is_none_or(|announced| announced.may_listen(topic));
        match self {
            To::All => true,
            To::Node(node) => node == *id,
            To::Slot(slot) | To::LoggedSlot(slot) if topology.version < version::LISTENER_TOPICS => {
                is_standalone() || topology.slots.owner(slot).is_some_and(has_replica)
            }
            To::Slot(slot) => may_listen(Topic::slot(slot)),
            To::LoggedSlot(slot) => {
                let logs = [topology.slots.owner(slot), topology.pinned()].into_iter().flatten();
                let mut shards = logs.filter_map(|shard| topology.shards.get(&shard));
                may_listen(Topic::slot(slot))
                    || shards.any(|shard| shard.copies.contains_key(id) || shard.leaving.contains_key(id))
            }
            To::Notified(topic, except) => {
                may_listen(topic)
                    && (topic == Topic::NOTIFICATIONS || is_standalone())
                    && !except.includes(topology, id, announced)
            }
        }
    }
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
    /// None, with an `answer`: another node has dropped some. None without: a batch was handed over.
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
        let publisher = Self {
            config,
            metrics,
            subscribers: Arc::default(),
            outboxes: RwLock::default(),
            queues,
            delivered: Mutex::default(),
            handed_over: Mutex::default(),
            undelivered: AtomicUsize::new(0),
            last_copies: Mutex::default(),
            last_reads: Mutex::default(),
            lagging: Arc::default(),
            listeners: Arc::new(Listeners::new(Instant::now())),
            event_sources: EventSources::default(),
        };
        (publisher, traffic)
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
        self.publish_for(message, false, None).map(|(receivers, _)| receivers)
    }

    /// The same for a publisher that `waits` for the other nodes, or whose message the log has a copy of.
    pub fn publish_for(&self, message: Message<'_>, waits: bool, id: Option<MessageId>) -> Published {
        let (receipt, confirmation) = (waits && self.queues.is_some()).then(Receipt::new).unzip();
        if self.queues.is_some() {
            if message.encoded_len() > MAX_MESSAGE {
                return Err(TOO_LONG);
            }
            let to = match (message.sharded, id) {
                (false, _) => To::All,
                (true, None) => To::Slot(slot_of(message.channel)),
                (true, Some(_)) => To::LoggedSlot(slot_of(message.channel)),
            };
            self.queue(Outgoing { to, messages: encoded(message, id), receipt });
        }
        Ok((self.deliver_in_order(message, id), confirmation))
    }

    /// Delivers a message here, behind the notifications of the writes before it; returns the number of its receivers.
    pub fn deliver_in_order(&self, message: Message<'_>, id: Option<MessageId>) -> usize {
        if self.undelivered.load(Ordering::Acquire) <= MAX_AHEAD {
            self.deliver_handed_over();
        }
        self.once(id, || self.deliver(message))
    }

    fn once(&self, id: Option<MessageId>, deliver: impl FnOnce() -> usize) -> usize {
        match id {
            Some(id) => self.delivered.lock().once(id, deliver),
            None => deliver(),
        }
    }

    /// A node has had reads executed here.
    pub fn note_relayed_read(&self, node: NodeId, now: Instant) {
        self.last_reads.lock().insert(node, now);
    }

    /// Whether a node may see writes here before its own replica has them.
    pub fn is_relaying(&self, node: NodeId, now: impl FnOnce() -> Instant) -> bool {
        self.last_reads.lock().get(&node).is_some_and(|last| now() < *last + RELAYING)
    }

    /// Takes a logged message to a node that would not find it in a replica in time.
    pub fn send_copy(&self, node: NodeId, message: Message<'_>, id: MessageId) {
        let (receipt, confirmation) = Receipt::new();
        self.queue(Outgoing {
            to: To::Node(node),
            messages: encoded(message, Some(id)),
            receipt: Some(receipt),
        });
        self.last_copies.lock().insert(node, confirmation.shared());
    }

    /// Ends when a node has those that were sent to it so far, or is not waited for any more.
    pub async fn await_copies(&self, node: NodeId) {
        let last = self.last_copies.lock().get(&node).cloned();
        if let Some(last) = last {
            let _ = last.await;
        }
    }

    /// Delivers messages here for a task that must not be held up by many subscribers: in a cluster another task
    /// does it. In order with others handed over so.
    pub fn hand_over(&self, batch: Messages) {
        let Some(queues) = &self.queues else {
            // This node has encoded them itself.
            return self.receive(&batch, Millis::MAX, drop).unwrap_or_default();
        };
        let length = batch.len();
        let keep = || {
            self.undelivered.fetch_add(1, Ordering::AcqRel);
            self.handed_over.lock().push_back(batch);
            Incoming::fresh(Messages::new())
        };
        if queues.here.send(length, keep).is_err() {
            self.metrics.messages_dropped.add(1);
            queues.here.note_loss(Incoming::fresh(Messages::new()));
        }
    }

    /// Delivers what was handed over so far.
    pub fn deliver_handed_over(&self) {
        for _ in 0..self.undelivered.load(Ordering::Acquire) {
            let _in_order = self.delivered.lock();
            let Some(batch) = self.handed_over.lock().pop_front() else { return };
            // This node has encoded them itself, and numbered none.
            self.receive(&batch, Millis::MAX, drop).unwrap_or_default();
            self.undelivered.fetch_sub(1, Ordering::AcqRel);
        }
    }

    /// Takes messages to other nodes only.
    pub fn send(&self, to: To, batch: Messages) {
        self.queue(Outgoing { to, messages: batch, receipt: None });
    }

    /// Ends when the other nodes have all that was queued for them, or are not waited for any more.
    pub async fn flush(&self) {
        let _ = self.confirm_all().await;
    }

    /// The same for what is queued at the time of this call.
    pub fn confirm_all(&self) -> Confirmation {
        let (receipt, confirmation) = Receipt::new();
        self.queue(Outgoing { to: To::All, messages: Messages::new(), receipt: Some(receipt) });
        confirmation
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
        let ids = self.subscribers.under_prefix(NOTIFICATIONS);
        self.close_those(|client| ids.contains(&client.id), why);
    }

    /// Closes the subscribers that may listen to these topics.
    pub fn close_listeners(&self, topics: &BTreeSet<Topic>, why: &str) {
        let ids = self.subscribers.of_topics(topics);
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
            let Marked { message, is_standalone_only, id, entry } = Marked::read(&mut batch)?;
            if let Some(entry) = entry {
                if !self.event_sources.admits_sent(entry) {
                    count(0);
                    continue;
                }
                // The replica may have announced the entries before it. No batch that is handed over names an entry.
                self.deliver_handed_over();
            }
            let is_meant = |outbox: &Outbox| {
                let client = outbox.client();
                client.since <= published && (!is_standalone_only || client.profile.lock().port.standalone)
            };
            count(self.once(id, || self.deliver_to(message, is_meant)));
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
    use slotcast_session::pubsub::topics::Topics;
    use slotcast_session::shared::clients::Clients;
    use slotcast_shard::forwarding::messages::Series;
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
        assert_eq!(sent[0].to, To::Slot(slot_of(b"news")));
        publisher.hand_over(sent[0].messages.clone());
        let outbox = subscriber(&publisher, &Clients::default(), Kind::Shard, b"news");
        traffic.incoming.next(1).await.expect("a notice");
        publisher.deliver_handed_over();
        assert_eq!(heard(&outbox), 1);
        assert_eq!(publisher.receive(b"no messages", Millis::MAX, drop), Err(Malformed));
        let long = vec![0; MAX_MESSAGE];
        assert!(publisher.publish(Message { payload: &long, ..message }).is_err());
    }

    #[tokio::test]
    async fn a_sharded_message_goes_to_whoever_may_listen_and_a_logged_one_to_the_replicas_too() {
        let nodes = [1, 2, 3].map(|n| NodeId::from_bytes([n; 20]));
        let [replica, other, silent] = nodes;
        let (shard, copies) = (GroupId(1), [(replica, Default::default())].into());
        let (following, leaving, arranged, founders, leadership) = Default::default();
        let mut topology = Topology { version: version::LISTENER_TOPICS, ..Default::default() };
        topology.slots.assign(slot_of(b"news"), shard);
        topology.shards.insert(
            shard,
            slotcast_topology::Shard {
                home: replica,
                copies,
                following,
                leaving,
                arranged,
                founders,
                leadership,
            },
        );
        let (publisher, traffic) = publisher(true);
        let (mut traffic, now) = (traffic.expect("a cluster's"), Instant::now());
        for node in nodes {
            publisher.listeners.learn(node, Topics::default(), Default::default(), now);
        }
        publisher.listeners.distrust(silent, now);
        let message = Message { sharded: true, channel: b"news", payload: b"hi" };
        let logged = MessageId { series: Series::default(), nth: 0 };
        for (id, expected) in [(None, [false, false, true]), (Some(logged), [true, false, true])] {
            publisher.publish_for(message, false, id).expect("a short message");
            let to = traffic.outgoing.next(1).await.expect("a message")[0].to;
            let announced = publisher.listeners.consult(to.topic(), now);
            let is_sent = |node| to.includes(&topology, &node, announced.get(&node));
            assert_eq!([replica, other, silent].map(is_sent), expected);
        }
    }
}
