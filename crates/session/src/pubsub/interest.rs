//! The topics that this node's clients listen to, as the other nodes are to know them.
//!
//! Each change of the set begins a *generation*. A subscription is acknowledged once the other nodes have confirmed a generation
//! that has its topic. Two rules keep churn from making generations: a topic outlasts its last subscriber by a [sweep](Interest::sweep)
//! or two, and a node where topics come fast asks for all slots that it takes subscribers for, until that *rush* is over.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use tokio::sync::{Notify, watch};

use crate::pubsub::topics::{Topic, Topics};

/// New topics between two sweeps that the nodes may announce together. Each costs every other node a poll.
const NEW_TOPICS_IN_CLUSTER: usize = 256;
/// Bounds of one node's share of them. With more new topics than its share, a rush begins.
const MIN_NEW_TOPICS: usize = 2;
const MAX_NEW_TOPICS: usize = 32;

/// The shards whose keyspace notifications a node takes from its own replica, each with the log index after which it does.
pub type Announcers = BTreeMap<GroupId, u64>;

/// Shared by the connections, which add and remove topics, and the task that announces them.
#[derive(Default)]
pub struct Interest {
    state: Mutex<State>,
    changed: Notify,
    confirmed: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    topics: BTreeMap<Topic, Held>,
    announcers: Announcers,
    generation: u64,
    /// In a rush: the generation since which the node asks for all of `subscribable`.
    rush_since: Option<u64>,
    subscribable: Topics,
    nodes: usize,
    /// Topics that were added since the last sweep.
    new_topics: usize,
    needs_sweep: bool,
}

impl State {
    fn has_many_new_topics(&self) -> bool {
        self.new_topics > (NEW_TOPICS_IN_CLUSTER / self.nodes.max(1)).clamp(MIN_NEW_TOPICS, MAX_NEW_TOPICS)
    }
}

struct Held {
    subscriptions: usize,
    /// Every generation from this one on covers the topic.
    since: u64,
    /// It has had no subscription since the last sweep.
    is_idle: bool,
}

impl Interest {
    /// Takes the number of the cluster's nodes, and the slots that this one takes subscribers for. For the task that announces.
    pub fn fit(&self, nodes: usize, subscribable: Topics) {
        let mut state = self.state.lock();
        if state.rush_since.is_some() && state.subscribable != subscribable {
            state.generation += 1;
            state.rush_since = Some(state.generation);
        }
        (state.nodes, state.subscribable) = (nodes, subscribable);
    }

    /// Takes the node's announcing replicas. A change begins a generation.
    pub fn set_announcers(&self, announcers: Announcers) {
        let mut state = self.state.lock();
        if state.announcers != announcers {
            state.announcers = announcers;
            state.generation += 1;
            self.changed.notify_one();
        }
    }

    /// The announcing replicas of the newest generation.
    pub fn announcers(&self) -> Announcers {
        self.state.lock().announcers.clone()
    }

    /// Counts a subscription. Returns the generation that has to be confirmed before it is acknowledged.
    pub fn add(&self, topic: Topic) -> u64 {
        let mut state = self.state.lock();
        if let Some(held) = state.topics.get_mut(&topic) {
            held.subscriptions += 1;
            held.is_idle = false;
            return held.since;
        }
        state.new_topics += 1;
        state.needs_sweep = true;
        let since = state.rush_since.filter(|_| state.subscribable.covers(topic)).unwrap_or_else(|| {
            state.generation += 1;
            self.changed.notify_one();
            state.generation
        });
        if state.has_many_new_topics() {
            state.rush_since.get_or_insert(since);
        }
        state.topics.insert(topic, Held { subscriptions: 1, since, is_idle: false });
        since
    }

    /// A subscription has ended.
    pub(crate) fn remove(&self, topic: Topic) {
        let mut state = self.state.lock();
        let Some(held) = state.topics.get_mut(&topic) else { return };
        held.subscriptions = held.subscriptions.saturating_sub(1);
        if held.subscriptions == 0 && !std::mem::replace(&mut state.needs_sweep, true) {
            self.changed.notify_one();
        }
    }

    /// Whether a sweep could change anything.
    pub fn needs_sweep(&self) -> bool {
        self.state.lock().needs_sweep
    }

    /// Drops the topics that have had no subscription since the last sweep, and ends a rush if few have come.
    pub fn sweep(&self) {
        let mut state = self.state.lock();
        let before = state.topics.len();
        state.topics.retain(|_, held| !std::mem::replace(&mut held.is_idle, held.subscriptions == 0));
        // In a rush, new topics have made no generation of their own.
        if state.topics.len() < before || state.rush_since.is_some() {
            state.generation += 1;
        }
        if !state.has_many_new_topics() {
            state.rush_since = None;
        }
        state.new_topics = 0;
        state.needs_sweep = state.rush_since.is_some() || state.topics.values().any(|held| held.is_idle);
    }

    /// The newest generation.
    pub fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// The newest generation, and its topics.
    pub fn snapshot(&self) -> (u64, Topics) {
        let state = self.state.lock();
        let mut topics = state.rush_since.map(|_| state.subscribable.clone()).unwrap_or_default();
        topics.extend(state.topics.keys().copied());
        (state.generation, topics)
    }

    /// Ends when there may be a new generation, or need for a sweep. For one task.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Every node that is waited for has this generation.
    pub fn confirm(&self, generation: u64) {
        self.confirmed.send_if_modified(|confirmed| {
            let is_newer = generation > *confirmed;
            *confirmed = generation.max(*confirmed);
            is_newer
        });
    }

    /// Whether the subscriptions that need this generation may be acknowledged.
    pub fn is_confirmed(&self, generation: u64) -> bool {
        *self.confirmed.borrow() >= generation
    }

    /// Ends when they may.
    pub async fn until_confirmed(&self, generation: u64) {
        // The sender lives as long as `self`.
        let _ = self.confirmed.subscribe().wait_for(|confirmed| *confirmed >= generation).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_that_comes_and_goes_makes_one_generation_and_is_dropped_when_it_stays_away() {
        let interest = Interest::default();
        let topic = Topic::slot(5);
        for _ in 0..100 {
            assert_eq!(interest.add(topic), 1);
            interest.remove(topic);
            interest.sweep();
        }
        assert_eq!(interest.snapshot(), (1, Topics::from_iter([topic])));
        assert!(interest.needs_sweep());
        interest.sweep();
        assert_eq!(interest.snapshot(), (2, Topics::from_iter([])));
        assert!(!interest.needs_sweep());
    }

    #[test]
    fn a_rush_of_topics_makes_few_generations_each_of_which_covers_its_subscription() {
        let interest = Interest::default();
        interest.fit(3, Topics::from_iter([Topic::ANY_SLOT]));
        let mut newest = interest.snapshot();
        for topic in (0..1000).map(Topic::slot).chain([Topic::NOTIFICATIONS]) {
            if interest.add(topic) > newest.0 {
                newest = interest.snapshot();
            }
            assert!(newest.1.covers(topic));
        }
        assert_eq!(newest.0, MAX_NEW_TOPICS as u64 + 2);
        while interest.needs_sweep() {
            interest.sweep();
        }
        let (generation, topics) = interest.snapshot();
        assert!(
            generation > newest.0 && topics.covers(Topic::slot(999)) && !topics.covers(Topic::slot(1000))
        );
    }

    #[test]
    fn in_a_large_cluster_a_rush_begins_early_and_covers_a_slot_that_moves() {
        let interest = Interest::default();
        let slots = |slots: std::ops::Range<u16>| Topics::from_iter(slots.map(Topic::slot));
        interest.fit(100, slots(0..100));
        let last = (0..30).map(|slot| interest.add(Topic::slot(slot))).max();
        assert_eq!((last, interest.snapshot()), (Some(3), (3, slots(0..100))));
        assert_eq!(interest.add(Topic::slot(100)), 4, "a slot that has just arrived");
        interest.fit(100, slots(30..200));
        assert_eq!(interest.add(Topic::slot(150)), 5);
        assert_eq!(interest.snapshot(), (5, slots(0..200)), "subscribers stay when their slots leave");
    }
}
