//! Keyspace notifications: events of keys as messages, on `__keyspace@0__:KEY` and `__keyevent@0__:EVENT`, where 0 is the
//! database.
//!
//! With the scope `node` an event is announced by the node that proposed the change (its shard's leader then), or that
//! served the read: by exactly one, so who subscribes at every node gets it once, also while leadership moves. With
//! `cluster` every node with a copy announces what it applies to its own subscribers, and the proposer sends it to the
//! nodes without one: who subscribes at any node gets it once. Lost are, as with any message, those of a node that dies
//! before its subscribers have read them. Where a snapshot lets a copy skip some, the subscribers that miss them are closed.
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
use slotcast_wire::slot::slot_of;
use tokio::time::Instant;

use crate::server::push::listeners::Announcements;
use crate::server::push::publisher::{Messages, Publisher, STANDALONE_ONLY, To, message_of};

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
        (here || everywhere || self.is_standalone) && self.publisher.subscribers().listens()
            || here
                && self.is_heard_elsewhere(
                    topic(everywhere),
                    self.except(shard, letters(wanted).admits(Class::Miss.letter())),
                )
    }

    /// Announces what a log entry did to keys of a shard's database.
    pub fn announce(&self, shard: GroupId, database: u32, here: bool, events: &[Occurrence]) {
        self.announce_except(Some(shard), shard, database, here, events);
    }

    /// Announces the events of a request that is in no log.
    pub fn announce_unlogged(&self, shard: GroupId, database: u32, events: &[Occurrence]) {
        self.announce_except(self.except(shard, true), shard, database, true, events);
    }

    fn announce_except(
        &self,
        except: Option<GroupId>,
        shard: GroupId,
        database: u32,
        here: bool,
        events: &[Occurrence],
    ) {
        let wanted = self.wanted.load(Ordering::Relaxed);
        let everywhere = wanted & EVERYWHERE != 0;
        let batch = |is_for_all| {
            let batch = messages(letters(wanted), database, events, is_for_all);
            (!batch.is_empty()).then_some(batch)
        };
        if here
            && self.is_heard_elsewhere(topic(everywhere), except)
            && let Some(batch) = batch(everywhere)
        {
            self.publisher.send(To::Notified(topic(everywhere), except), batch);
        }
        if self.publisher.subscribers().listens()
            && (here || !self.is_leaving(shard))
            && let Some(batch) = batch(here || everywhere)
        {
            self.publisher.hand_over(batch);
        }
    }

    /// A snapshot has brought a copy changes whose events were never announced here.
    pub fn note_skipped(&self) {
        let wanted = self.wanted.load(Ordering::Relaxed);
        if wanted != 0 && (wanted & EVERYWHERE != 0 || self.is_standalone) {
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
            let Some(led) = view.topology.shards.get(&shard).filter(|_| here) else { return };
            let to = if message.sharded { To::Slot(slot_of(message.channel)) } else { To::All };
            let announcements = self.publisher.listeners.consult(to.topic(), Instant::now());
            let needs_copy = |node: &NodeId| {
                *node != view.me
                    && to.includes(&view.topology, node, announcements.get(node))
                    && (!led.copies.contains_key(node) || self.publisher.is_relaying(*node, Instant::now))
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

    /// The shard whose replicas need not be sent its events, because they find them in their logs.
    fn except(&self, shard: GroupId, may_be_unlogged: bool) -> Option<GroupId> {
        let has_topics = |view: &Arc<ArcSwap<View>>| view.load().topology.version >= version::LISTENER_TOPICS;
        (!may_be_unlogged || !self.view.get().is_some_and(has_topics)).then_some(shard)
    }

    /// Whether [`To::Notified`] would include any node.
    fn is_heard_elsewhere(&self, topic: Topic, except: Option<GroupId>) -> bool {
        let Some(view) = self.view.get().map(|view| view.load()) else { return false };
        let topology = &view.topology;
        let replicas = except.and_then(|shard| topology.shards.get(&shard)).map(|shard| &shard.copies);
        let any_lacks =
            |nodes: &[NodeId]| nodes.iter().any(|id| replicas.is_none_or(|all| !all.contains_key(id)));
        let announcements = self.publisher.listeners.consult([topic], Instant::now());
        if let Some(known) = &*self.audience.load()
            && known.topic == topic
            && Arc::ptr_eq(&known.topology, topology)
            && Arc::ptr_eq(&known.announcements, &announcements)
        {
            return any_lacks(&known.nodes);
        }
        let listens = |id: &NodeId| {
            *id != view.me && To::Notified(topic, None).includes(topology, id, announcements.get(id))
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

/// The messages of those events that are wanted, the key's before the event's.
fn messages(wanted: NotifyEvents, database: u32, events: &[Occurrence], is_for_all: bool) -> Messages {
    let mut batch = Vec::new();
    let [of_key, of_event] = ["keyspace", "keyevent"].map(|what| format!("__{what}@{database}__:"));
    for Occurrence { event, key } in events.iter().filter(|one| wanted.admits(one.event.class.letter())) {
        let name = event.name.as_bytes();
        for (letter, prefix, about, payload) in
            [(b'K', &of_key, &**key, name), (b'E', &of_event, name, &**key)]
        {
            if wanted.admits(letter) {
                let channel = &[prefix.as_bytes(), about].concat();
                batch.extend((!is_for_all).then_some(STANDALONE_ONLY));
                Message { sharded: false, channel, payload }.put(&mut batch);
            }
        }
    }
    batch.into()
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
            let batch = messages(NotifyEvents::parse(letters).unwrap(), 0, &events, true);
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
