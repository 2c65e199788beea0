//! Keyspace notifications: events of keys as messages, on `__keyspace@0__:KEY` and `__keyevent@0__:EVENT`, where 0 is the
//! database.
//!
//! With the scope `node` an event is announced by the node that proposed the change (its shard's leader then), or that
//! served the read: by exactly one, so who subscribes at every node gets it once, also while leadership moves. With
//! `cluster` every node with a copy announces what it applies to its own subscribers, and the proposer sends it to the
//! nodes without one: who subscribes at any node gets it once, also while [replicas come and go](crate::server::push::event_sources).
//! Lost are, as with any message, those of a node that dies before its subscribers have read them. Where a snapshot lets a replica skip
//! some that were left to it, the subscribers that miss them are closed.
//! Subscribers at the standalone port know of no other nodes, so for them the scope is always `cluster`.
//!
//! Only nodes that [listen](crate::server::push::listeners) are sent any. The `keymiss` of a read that is in no log goes to the other
//! replicas too.
//!
//! What scripts in entries of rules before 5 publish goes the same way.
//!
//! Called under the slots' locks, so it only writes the messages down; in a cluster another task delivers them.

use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;
use slotcast_config::Config;
use slotcast_config::notify::NotifyEvents;
use slotcast_config::setting::{Live, NotifyScope};
use slotcast_keyspace::event::{Class, Occurrence};
use slotcast_keyspace::locked::Publication;
use slotcast_session::pubsub::message::Message;
use slotcast_session::pubsub::topics::Topic;
use slotcast_shard::forwarding::messages::MessageId;
use slotcast_shard::log::request::with_args;
use slotcast_topology::Topology;
use slotcast_topology::view::View;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::time::Instant;

use crate::server::push::listeners::Announcements;
use crate::server::push::publisher::{Except, Messages, Publisher, To, message_of, notification_marks};

/// See the module's documentation.
pub struct Notifications {
    publisher: Arc<Publisher>,
    /// The letters of `notify-keyspace-events` and, above them, [`EVERYWHERE`]; 0: nothing is announced.
    wanted: Arc<AtomicU32>,
    view: OnceLock<Arc<ArcSwap<View>>>,
    /// This node has a standalone port.
    is_standalone: bool,
    audience: ArcSwapOption<Audience>,
}

/// The other nodes that may listen to a topic, and what that follows from. It spares each write a walk over all nodes.
struct Audience {
    topic: Topic,
    topology: Arc<Topology>,
    announcements: Arc<Announcements>,
    nodes: Vec<NodeId>,
}

/// The scope is `cluster`.
const EVERYWHERE: u32 = 1 << 31;

impl Notifications {
    /// Follows the configuration from now on.
    pub fn new(config: &Config, publisher: Arc<Publisher>) -> Self {
        let wanted = Arc::new(AtomicU32::new(bits(&config.live())));
        let followed = wanted.clone();
        config.on_change(move |live| followed.store(bits(live), Ordering::Relaxed));
        Self {
            publisher,
            wanted,
            view: OnceLock::new(),
            is_standalone: config.startup.serves_standalone(),
            audience: ArcSwapOption::empty(),
        }
    }

    /// Where the cluster's view is found, once there is one.
    pub fn follow(&self, view: Arc<ArcSwap<View>>) {
        // It is set once, when the node starts.
        let _ = self.view.set(view);
    }

    /// Whether events of a shard would be announced now (see `shard::observer`).
    #[inline]
    pub fn wants(&self, shard: GroupId, here: bool) -> bool {
        let wanted = self.wanted.load(Ordering::Relaxed);
        wanted != 0 && self.has_listeners(wanted, shard, here)
    }

    fn has_listeners(&self, wanted: u32, shard: GroupId, here: bool) -> bool {
        let everywhere = wanted & EVERYWHERE != 0;
        let next_entry = (!letters(wanted).admits(Class::Miss.letter())).then_some(u64::MAX);
        (here || everywhere || self.is_standalone) && self.publisher.subscribers().listens()
            || here && self.is_heard_elsewhere(topic(everywhere), self.except(shard, next_entry))
    }

    /// Announces what a log entry did to keys of a database.
    pub fn announce(&self, entry: Position, database: u32, here: bool, events: &[Occurrence]) {
        let shard = GroupId(entry.shard);
        if here {
            return self.announce_own(shard, Some(entry), database, events);
        }
        let has_topics = self.has_topics();
        if !self.publisher.subscribers().listens() || !has_topics && self.is_leaving(shard) {
            return;
        }
        let wanted = self.wanted.load(Ordering::Relaxed);
        let marks = notification_marks(wanted & EVERYWHERE != 0, None);
        if let Some(batch) = messages(letters(wanted), database, events, &marks) {
            self.publisher
                .event_sources
                .deliver_applied(entry, has_topics, || self.publisher.hand_over(batch));
        }
    }

    /// Announces the events of a request that is in no log.
    pub fn announce_unlogged(&self, shard: GroupId, database: u32, events: &[Occurrence]) {
        self.announce_own(shard, None, database, events);
    }

    /// Announces what this node has proposed or served, here and at the nodes that will not find it in a log.
    fn announce_own(&self, shard: GroupId, entry: Option<Position>, database: u32, events: &[Occurrence]) {
        let wanted = self.wanted.load(Ordering::Relaxed);
        let everywhere = wanted & EVERYWHERE != 0;
        let batch = |marks: &[u8]| messages(letters(wanted), database, events, marks);
        let except = self.except(shard, entry.map(|entry| entry.index));
        let named = entry.filter(|_| matches!(except, Except::Announcers(..)));
        if self.is_heard_elsewhere(topic(everywhere), except)
            && let Some(batch) = batch(&notification_marks(everywhere, named))
        {
            self.publisher.send(To::Notified(topic(everywhere), except), batch);
        }
        if self.publisher.subscribers().listens()
            && let Some(batch) = batch(&[])
        {
            self.publisher.hand_over(batch);
        }
    }

    /// This node opens a replica.
    pub fn note_opened(&self, shard: GroupId) {
        self.publisher.event_sources.open(shard);
    }

    /// A snapshot has brought a replica changes whose events it has never announced.
    pub fn note_skipped(&self, shard: GroupId) {
        let wanted = self.wanted.load(Ordering::Relaxed);
        let were_sent = self.has_topics() && !self.publisher.event_sources.is_relied_on(shard);
        if wanted != 0 && (wanted & EVERYWHERE != 0 || self.is_standalone) && !were_sent {
            self.publisher.close_keyspace_subscribers("a snapshot has skipped keyspace notifications");
        }
    }

    /// Sends what a script has published to the subscribers of all nodes.
    pub fn publish(&self, messages: &[Publication]) {
        let mut batch = Vec::new();
        for (channel, payload) in messages {
            Message { sharded: false, channel, payload }.put(&mut batch);
        }
        let batch: Messages = batch.into();
        self.publisher.send(To::All, batch.clone());
        self.publisher.hand_over(batch);
    }

    /// Delivers a logged message ahead of the next write's events. The proposer sends it where it would send those.
    pub fn deliver(&self, shard: GroupId, here: bool, id: MessageId, request: &[u8], lagging: &[&[u8]]) {
        let Some(view) = self.view.get().map(|view| view.load()) else { return };
        let keeps_up = |node: &NodeId| !lagging.contains(&&node.as_bytes()[..]);
        with_args(request, |args| {
            let message = message_of(args);
            if keeps_up(&view.me) {
                self.publisher.deliver_in_order(message, Some(id));
            }
            if !here || !view.topology.shards.contains_key(&shard) {
                return;
            }
            let except = self.except(shard, Some(u64::MAX));
            let to = if message.sharded { To::Slot(slot_of(message.channel)) } else { To::All };
            let announcements = self.publisher.listeners.consult(to.topic(), Instant::now());
            let needs_copy = |node: &NodeId| {
                *node != view.me
                    && to.includes(&view.topology, node, announcements.get(node))
                    && (!except.includes(&view.topology, node, announcements.get(node))
                        || self.publisher.is_relaying(*node, Instant::now))
            };
            for node in view.topology.nodes.keys().filter(|node| needs_copy(node) && keeps_up(node)) {
                self.publisher.send_copy(*node, message, id);
            }
        });
    }

    /// Whether the replica here is to go. The proposer then sends its events, as to any node without one.
    fn is_leaving(&self, shard: GroupId) -> bool {
        let Some(view) = self.view.get().map(|view| view.load()) else { return false };
        view.topology.shards.get(&shard).is_some_and(|shard| shard.leaving.contains_key(&view.me))
    }

    fn has_topics(&self) -> bool {
        self.view.get().is_some_and(|view| view.load().topology.version >= version::LISTENER_TOPICS)
    }

    /// The nodes that need not be sent the events of a shard's entry at `index`, or of a request that is in no log.
    fn except(&self, shard: GroupId, index: Option<u64>) -> Except {
        match index {
            _ if !self.has_topics() => Except::Replicas(shard),
            Some(index) => Except::Announcers(shard, index),
            None => Except::Nobody,
        }
    }

    /// Whether [`To::Notified`] would include any node.
    fn is_heard_elsewhere(&self, topic: Topic, except: Except) -> bool {
        let Some(view) = self.view.get().map(|view| view.load()) else { return false };
        let topology = &view.topology;
        let announcements = self.publisher.listeners.consult([topic], Instant::now());
        let any_lacks =
            |nodes: &[NodeId]| nodes.iter().any(|id| !except.includes(topology, id, announcements.get(id)));
        if let Some(known) = &*self.audience.load()
            && known.topic == topic
            && Arc::ptr_eq(&known.topology, topology)
            && Arc::ptr_eq(&known.announcements, &announcements)
        {
            return any_lacks(&known.nodes);
        }
        let listens = |id: &NodeId| {
            *id != view.me
                && To::Notified(topic, Except::Nobody).includes(topology, id, announcements.get(id))
        };
        let nodes: Vec<NodeId> = topology.nodes.keys().copied().filter(listens).collect();
        let is_heard = any_lacks(&nodes);
        let audience =
            Audience { topic, topology: topology.clone(), announcements: announcements.clone(), nodes };
        self.audience.store(Some(Arc::new(audience)));
        is_heard
    }
}

/// What a node without a replica has to listen to. With the scope `node` only its standalone port gets the events of others.
fn topic(everywhere: bool) -> Topic {
    if everywhere { Topic::NOTIFICATIONS } else { Topic::STANDALONE_NOTIFICATIONS }
}

fn letters(wanted: u32) -> NotifyEvents {
    NotifyEvents::from_bits(wanted & !EVERYWHERE)
}

fn bits(live: &Live) -> u32 {
    match (live.notify_keyspace_events.announces(), live.notify_keyspace_scope) {
        (false, _) => 0,
        (true, NotifyScope::Node) => live.notify_keyspace_events.bits(),
        (true, NotifyScope::Cluster) => live.notify_keyspace_events.bits() | EVERYWHERE,
    }
}

/// The messages of those events that are wanted, the key's before the event's, each behind `marks`. `None`: there are none.
fn messages(wanted: NotifyEvents, database: u32, events: &[Occurrence], marks: &[u8]) -> Option<Messages> {
    let mut batch = Vec::new();
    let [of_key, of_event] = ["keyspace", "keyevent"].map(|what| format!("__{what}@{database}__:"));
    for Occurrence { event, key } in events.iter().filter(|one| wanted.admits(one.event.class.letter())) {
        let name = event.name.as_bytes();
        for (letter, prefix, about, payload) in
            [(b'K', &of_key, &**key, name), (b'E', &of_event, name, &**key)]
        {
            if wanted.admits(letter) {
                let channel = &[prefix.as_bytes(), about].concat();
                batch.extend_from_slice(marks);
                Message { sharded: false, channel, payload }.put(&mut batch);
            }
        }
    }
    (!batch.is_empty()).then(|| batch.into())
}

#[cfg(test)]
mod tests {
    use slotcast_keyspace::event::Event;

    use super::*;

    #[test]
    fn an_event_is_announced_by_key_and_by_name_if_its_class_is_wanted() {
        let one = |class, name, key: &[u8]| Occurrence { event: Event::new(class, name), key: key.into() };
        let events =
            [one(Class::String, "set", b"a"), one(Class::New, "new", b"b"), one(Class::Generic, "del", b"c")];
        let told = |letters| {
            let batch = messages(NotifyEvents::parse(letters).unwrap(), 0, &events, &[]).unwrap();
            let (mut from, mut told) = (&batch[..], Vec::new());
            while let Ok(message) = Message::read(&mut from) {
                told.push(format!("{} {}", message.channel.escape_ascii(), message.payload.escape_ascii()));
            }
            told
        };
        assert_eq!(told("K$"), ["__keyspace@0__:a set"]);
        assert_eq!(told("KEg"), ["__keyspace@0__:c del", "__keyevent@0__:del c"]);
        assert_eq!(told("En"), ["__keyevent@0__:new b"]);
        assert_eq!(told("KEA").len(), 4, "A has no n");
    }
}
