//! The topics that this node's clients listen to, as the other nodes are to know them.
//!
//! Each change of the set begins a *generation*. A subscription is acknowledged once the other nodes have confirmed a generation
//! that has its topic. Two rules keep churn from making generations: a topic outlasts its last subscriber by a [sweep](Interest::sweep)
//! or two, and a node where topics come fast asks for [any slot](Topic::ANY_SLOT) until that is over.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::pubsub::topics::{Topic, Topics};

/// New topics between two sweeps that each get a generation. With more, the node asks for any slot.
const MAX_NEW_TOPICS: usize = 32;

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
    generation: u64,
    /// The generation since which the node asks for any slot.
    any_slot_since: Option<u64>,
    /// Topics that were added since the last sweep.
    new_topics: usize,
    needs_sweep: bool,
}

struct Held {
    subscriptions: usize,
    /// Every generation from this one on covers the topic.
    since: u64,
    /// It has had no subscription since the last sweep.
    is_idle: bool,
}

impl Interest {
    /// Counts a subscription. Returns the generation that has to be confirmed before it is acknowledged.
    pub(crate) fn add(&self, topic: Topic) -> u64 {
        let mut state = self.state.lock();
        if let Some(held) = state.topics.get_mut(&topic) {
            held.subscriptions += 1;
            held.is_idle = false;
            return held.since;
        }
        state.new_topics += 1;
        state.needs_sweep = true;
        let since = state.any_slot_since.filter(|_| topic.is_slot()).unwrap_or_else(|| {
            state.generation += 1;
            self.changed.notify_one();
            state.generation
        });
        if state.new_topics > MAX_NEW_TOPICS {
            state.any_slot_since.get_or_insert(since);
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

    /// Drops the topics that have had no subscription since the last sweep, and stops asking for any slot if few have come.
    pub fn sweep(&self) {
        let mut state = self.state.lock();
        let before = state.topics.len();
        state.topics.retain(|_, held| !std::mem::replace(&mut held.is_idle, held.subscriptions == 0));
        // While the node asks for any slot, new topics have made no generation of their own.
        if state.topics.len() < before || state.any_slot_since.is_some() {
            state.generation += 1;
        }
        if std::mem::take(&mut state.new_topics) <= MAX_NEW_TOPICS {
            state.any_slot_since = None;
        }
        state.needs_sweep = state.any_slot_since.is_some() || state.topics.values().any(|held| held.is_idle);
    }

    /// The newest generation.
    pub fn generation(&self) -> u64 {
        self.state.lock().generation
    }

    /// The newest generation, and its topics.
    pub fn snapshot(&self) -> (u64, Topics) {
        let state = self.state.lock();
        let any_slot = state.any_slot_since.map(|_| Topic::ANY_SLOT);
        (state.generation, state.topics.keys().copied().chain(any_slot).collect())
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
}
