//! The node's register: channels, patterns and shard channels, each with its subscribers' connection ids.
//!
//! Publishing reads, subscribing writes. Names are spread over stripes with a lock each, so that publishers hold up
//! nobody but who subscribes to a channel of the same stripe; patterns, few by nature, share one lock. Subscribers are
//! visited while the lock is held: once an unsubscription has returned, nothing of that channel is delivered any more.

use std::collections::BTreeSet;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicUsize, Ordering};

use hashbrown::HashMap;
use parking_lot::RwLock;
use slotcast_base::glob;
use slotcast_topology::PortKind;
use slotcast_wire::slot::slot_of;

use crate::pubsub::interest::Interest;
use crate::pubsub::topics::Topic;

/// What one may subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A channel, by name (SUBSCRIBE).
    Channel,
    /// All channels whose name matches (PSUBSCRIBE).
    Pattern,
    /// A channel of the shard that owns its slot (SSUBSCRIBE).
    Shard,
}

const STRIPES: usize = 64;

/// What the channels of keyspace notifications begin with.
pub const NOTIFICATIONS: &[u8] = b"__key";

/// Whether a pattern may match some channel with this prefix.
fn may_match(pattern: &[u8], prefix: &[u8]) -> bool {
    let literal = pattern.split(|byte| b"*?[\\".contains(byte)).next().unwrap_or_default();
    literal.starts_with(prefix) || literal != pattern && prefix.starts_with(literal)
}

/// What the other nodes have to send for a subscription.
fn topics(kind: Kind, name: &[u8], port: PortKind) -> impl Iterator<Item = Topic> {
    let is_notified = match kind {
        Kind::Channel => name.starts_with(NOTIFICATIONS),
        Kind::Pattern => may_match(name, NOTIFICATIONS),
        Kind::Shard => false,
    };
    let topics = [
        Some(if kind == Kind::Shard { Topic::slot(slot_of(name)) } else { Topic::CHANNELS }),
        is_notified.then_some(Topic::NOTIFICATIONS),
        (is_notified && port.standalone).then_some(Topic::STANDALONE_NOTIFICATIONS),
    ];
    topics.into_iter().flatten()
}

#[derive(Default)]
struct Subscribers {
    /// Ascending, so that a message goes to them in the order in which they connected.
    ids: BTreeSet<u64>,
    /// How many of them have come to the node's own ports, and to its replica ports.
    by_port: [usize; 2],
}

impl Subscribers {
    fn at(&self, port: PortKind) -> usize {
        self.by_port[usize::from(port.replica)]
    }
}

type Stripe = HashMap<Box<[u8]>, Subscribers, foldhash::fast::RandomState>;

/// See the module's documentation.
pub struct Registry {
    channels: Names,
    patterns: Names,
    shards: Names,
    interest: Interest,
}

struct Names {
    stripes: Box<[RwLock<Stripe>]>,
    hasher: foldhash::fast::RandomState,
    count: AtomicUsize,
    /// Names with subscribers at the node's own ports, and at its replica ports.
    by_port: [AtomicUsize; 2],
}

impl Default for Registry {
    fn default() -> Self {
        Self {
            channels: Names::new(STRIPES),
            patterns: Names::new(1),
            shards: Names::new(STRIPES),
            interest: Interest::default(),
        }
    }
}

impl Names {
    fn new(stripes: usize) -> Self {
        let stripes = (0..stripes).map(|_| RwLock::default()).collect();
        Names {
            stripes,
            hasher: foldhash::fast::RandomState::default(),
            count: AtomicUsize::new(0),
            by_port: Default::default(),
        }
    }

    fn stripe(&self, name: &[u8]) -> &RwLock<Stripe> {
        &self.stripes[self.hasher.hash_one(name) as usize % self.stripes.len()]
    }

    fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    fn each(&self, mut visit: impl FnMut(&[u8], &Subscribers)) {
        if !self.is_empty() {
            let stripes = self.stripes.iter().map(|stripe| stripe.read());
            stripes.for_each(|stripe| stripe.iter().for_each(|(name, ids)| visit(name, ids)));
        }
    }
}

impl Registry {
    /// Adds a subscriber, which has come to `port`. Returns the generation of the [interest](Self::interest) that it needs.
    pub fn subscribe(&self, kind: Kind, name: &[u8], id: u64, port: PortKind) -> u64 {
        let topics = topics(kind, name, port);
        let (names, port) = (self.names(kind), usize::from(port.replica));
        let mut stripe = names.stripe(name).write();
        let subscribers = stripe.entry(name.into()).or_default();
        if !subscribers.ids.insert(id) {
            return 0;
        }
        subscribers.by_port[port] += 1;
        names.by_port[port].fetch_add(usize::from(subscribers.by_port[port] == 1), Ordering::SeqCst);
        names.count.fetch_add(usize::from(subscribers.ids.len() == 1), Ordering::SeqCst);
        topics.map(|topic| self.interest.add(topic)).fold(0, u64::max)
    }

    /// Takes a subscriber out. What is published from here on doesn't reach it by this name.
    pub fn unsubscribe(&self, kind: Kind, name: &[u8], id: u64, port: PortKind) {
        let topics = topics(kind, name, port);
        let (names, port) = (self.names(kind), usize::from(port.replica));
        let mut stripe = names.stripe(name).write();
        let Some(subscribers) = stripe.get_mut(name) else { return };
        if subscribers.ids.remove(&id) {
            subscribers.by_port[port] -= 1;
            names.by_port[port].fetch_sub(usize::from(subscribers.by_port[port] == 0), Ordering::SeqCst);
            for topic in topics {
                self.interest.remove(topic);
            }
        }
        if subscribers.ids.is_empty() {
            stripe.remove(name);
            names.count.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// Visits the subscribers of a channel (or shard channel); returns how many there are.
    pub fn each_subscriber(&self, kind: Kind, name: &[u8], visit: impl FnMut(u64)) -> usize {
        let names = self.names(kind);
        if names.is_empty() {
            return 0;
        }
        let stripe = names.stripe(name).read();
        let Some(subscribers) = stripe.get(name) else { return 0 };
        subscribers.ids.iter().copied().for_each(visit);
        subscribers.ids.len()
    }

    /// Visits the patterns that a channel matches, each with its subscribers.
    pub fn each_match(&self, channel: &[u8], mut visit: impl FnMut(&[u8], &BTreeSet<u64>)) {
        self.patterns.each(|pattern, subscribers| {
            if glob::matches(pattern, channel) {
                visit(pattern, &subscribers.ids);
            }
        });
    }

    /// The subscribers that some channel with this prefix may reach.
    pub fn under_prefix(&self, prefix: &[u8]) -> BTreeSet<u64> {
        let mut ids = BTreeSet::new();
        self.channels.each(|name, subscribers| {
            ids.extend(subscribers.ids.iter().filter(|_| name.starts_with(prefix)));
        });
        self.patterns.each(|pattern, subscribers| {
            if may_match(pattern, prefix) {
                ids.extend(&subscribers.ids);
            }
        });
        ids
    }

    /// The subscribers that messages of these topics may reach.
    pub fn of_topics(&self, topics: &BTreeSet<Topic>) -> BTreeSet<u64> {
        let is_notified =
            topics.contains(&Topic::NOTIFICATIONS) || topics.contains(&Topic::STANDALONE_NOTIFICATIONS);
        let prefix = if topics.contains(&Topic::CHANNELS) {
            Some(&b""[..])
        } else {
            is_notified.then_some(NOTIFICATIONS)
        };
        let mut ids = prefix.map(|prefix| self.under_prefix(prefix)).unwrap_or_default();
        self.shards.each(|name, subscribers| {
            if topics.contains(&Topic::slot(slot_of(name))) {
                ids.extend(&subscribers.ids);
            }
        });
        ids
    }

    /// The topics of all subscriptions.
    pub fn interest(&self) -> &Interest {
        &self.interest
    }

    /// How many names of a kind have subscribers: at one kind of port, or at any.
    pub fn count(&self, kind: Kind, port: Option<PortKind>) -> usize {
        let names = self.names(kind);
        port.map_or(&names.count, |port| &names.by_port[usize::from(port.replica)]).load(Ordering::SeqCst)
    }

    /// Whether a message on any channel (shard channels aside) would reach somebody, as far as can be told quickly.
    pub fn listens(&self) -> bool {
        !(self.channels.is_empty() && self.patterns.is_empty())
    }

    /// Names with subscribers at a kind of port that `admitted` lets pass, in order.
    pub fn list(&self, kind: Kind, port: PortKind, admitted: impl Fn(&[u8]) -> bool) -> Vec<Box<[u8]>> {
        let mut names = Vec::new();
        self.names(kind).each(|name, subscribers| {
            names.extend((subscribers.at(port) > 0 && admitted(name)).then(|| name.into()))
        });
        names.sort_unstable();
        names
    }

    /// How many subscribe to a name at a kind of port.
    pub fn subscribers(&self, kind: Kind, name: &[u8], port: PortKind) -> usize {
        self.names(kind).stripe(name).read().get(name).map_or(0, |subscribers| subscribers.at(port))
    }

    /// Whether a connection subscribes to a name.
    pub fn is_subscribed(&self, kind: Kind, name: &[u8], id: u64) -> bool {
        self.names(kind)
            .stripe(name)
            .read()
            .get(name)
            .is_some_and(|subscribers| subscribers.ids.contains(&id))
    }

    fn names(&self, kind: Kind) -> &Names {
        match kind {
            Kind::Channel => &self.channels,
            Kind::Pattern => &self.patterns,
            Kind::Shard => &self.shards,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: PortKind = PortKind { tls: false, replica: false, standalone: false, sentinel: false };

    fn told(registry: &Registry, kind: Kind, name: &[u8]) -> Vec<u64> {
        let mut ids = Vec::new();
        assert_eq!(registry.each_subscriber(kind, name, |id| ids.push(id)), ids.len());
        ids
    }

    #[test]
    fn a_name_is_there_while_somebody_subscribes_to_it() {
        let registry = Registry::default();
        assert!(!registry.listens());
        for id in [3, 1, 3] {
            registry.subscribe(Kind::Channel, b"a", id, OWN);
        }
        assert_eq!(told(&registry, Kind::Channel, b"a"), [1, 3]);
        assert!(told(&registry, Kind::Shard, b"a").is_empty(), "another kind");
        assert!(registry.listens() && registry.is_subscribed(Kind::Channel, b"a", 3));
        assert_eq!(
            (registry.count(Kind::Channel, Some(OWN)), registry.subscribers(Kind::Channel, b"a", OWN)),
            (1, 2)
        );
        for id in [1, 3, 9] {
            registry.unsubscribe(Kind::Channel, b"a", id, OWN);
        }
        assert_eq!((registry.count(Kind::Channel, Some(OWN)), registry.listens()), (0, false));
    }

    #[test]
    fn a_channel_is_matched_by_patterns() {
        let registry = Registry::default();
        for (pattern, id) in [(&b"n*"[..], 1), (b"n*", 2), (b"news", 1), (b"x?", 3)] {
            registry.subscribe(Kind::Pattern, pattern, id, OWN);
        }
        let mut matches = Vec::new();
        registry.each_match(b"news", |pattern, ids| matches.push((pattern.to_vec(), ids.len())));
        matches.sort();
        assert_eq!(matches, [(b"n*".to_vec(), 2), (b"news".to_vec(), 1)]);
        assert_eq!(registry.list(Kind::Pattern, OWN, |name| name != b"x?").len(), 2);
    }
}
