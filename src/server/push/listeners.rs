//! What the other nodes' clients listen to, so that sharded messages and keyspace notifications go nowhere else.
//!
//! A node that has announced nothing may listen to anything, and so may one that is out of touch. A node may also have acknowledged
//! a subscription without waiting for this one. So the time of each topic's last message is kept, from which that node learns whether
//! its subscribers have missed any.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_session::pubsub::interest::Announcers;
use slotcast_session::pubsub::topics::{Topic, Topics};
use tokio::time::Instant;

/// The topics of one other node.
#[derive(Clone)]
pub struct Announced {
    topics: Arc<Topics>,
    announcers: Arc<Announcers>,
    /// When the poll that brought them was sent. The node has acknowledged no other topic before, however late the answer was read.
    asked: Instant,
    /// Since when the node may have added topics that this one has not heard of.
    outdated: Option<Instant>,
}

impl Announced {
    /// Whether the node may have subscribers of a topic.
    pub fn may_listen(&self, topic: Topic) -> bool {
        self.outdated.is_some() || self.topics.covers(topic)
    }

    /// Whether the node's replica of a shard announces the events of the entry at `index`. One that is out of touch may have restarted.
    pub fn announces(&self, shard: GroupId, index: u64) -> bool {
        self.outdated.is_none() && self.announcers.get(&shard).is_some_and(|after| index > *after)
    }
}

/// By node.
pub type Announcements = BTreeMap<NodeId, Announced>;

/// Read by whoever sends messages, and changed by one task.
pub struct Listeners {
    announcements: ArcSwap<Announcements>,
    /// By topic: when it last had a message, in milliseconds since `begun`, rounded up.
    last_messages: Box<[AtomicU64]>,
    begun: Instant,
}

impl Listeners {
    /// No node has announced anything.
    pub fn new(now: Instant) -> Listeners {
        let last_messages = (0..Topic::COUNT).map(|_| AtomicU64::new(0)).collect();
        Listeners { announcements: ArcSwap::default(), last_messages, begun: now }
    }

    /// What decides where messages of these topics go. They are noted first, so [`Listeners::learn`] overlooks none that is withheld.
    pub fn consult(
        &self,
        topics: impl IntoIterator<Item = Topic>,
        now: Instant,
    ) -> Guard<Arc<Announcements>> {
        let millis = now.saturating_duration_since(self.begun).as_millis() as u64 + 1;
        for topic in topics {
            let last = &self.last_messages[topic.index()];
            if last.load(SeqCst) < millis {
                last.fetch_max(millis, SeqCst);
            }
        }
        self.announcements.load()
    }

    /// A node has appeared in this one's topology. It may have been serving subscribers already, and was sent no message so far.
    pub fn meet(&self, node: NodeId, now: Instant) {
        if self.last_messages.iter().any(|last| last.load(SeqCst) > 0) {
            let nothing = Announced {
                topics: Arc::default(),
                announcers: Arc::default(),
                asked: self.begun,
                outdated: Some(now),
            };
            self.change(|all| all.insert(node, nothing));
        }
    }

    /// Takes a node's topics and announcing replicas, for which it was `asked` then. Returns the topics of which a message may have
    /// been withheld from it, each with the latest such time.
    pub fn learn(
        &self,
        node: NodeId,
        mut topics: Topics,
        announcers: Announcers,
        asked: Instant,
    ) -> Vec<(Topic, Instant)> {
        topics.extend([Topic::CHANNELS]);
        let new =
            Announced { topics: Arc::new(topics), announcers: Arc::new(announcers), asked, outdated: None };
        let Some(former) = self.change(|all| all.insert(node, new.clone())) else { return Vec::new() };
        let mut needed = new.topics.added_to(&former.topics);
        // After a restart its replicas are silent at first.
        if former.announcers.iter().any(|(shard, after)| !new.announces(*shard, after.saturating_add(1))) {
            let notifications = [Topic::NOTIFICATIONS, Topic::STANDALONE_NOTIFICATIONS].into_iter();
            needed.extend(notifications.filter(|it| former.topics.covers(*it) && new.topics.covers(*it)));
        }
        let withheld = |topic: Topic| {
            let last = self.begun + Duration::from_millis(self.last_messages[topic.index()].load(SeqCst));
            (last > former.asked).then(|| (topic, former.outdated.map_or(last, |since| since.min(last))))
        };
        needed.into_iter().filter_map(withheld).collect()
    }

    /// This node no longer hears of the changes of another's topics, and withholds nothing from it.
    pub fn distrust(&self, node: NodeId, now: Instant) {
        self.change(|all| {
            if let Some(announced) = all.get_mut(&node) {
                announced.outdated.get_or_insert(now);
            }
        });
    }

    /// A node has left the cluster.
    pub fn forget(&self, node: NodeId) {
        self.change(|all| all.remove(&node));
    }

    fn change<T>(&self, change: impl FnOnce(&mut Announcements) -> T) -> T {
        let mut all = Announcements::clone(&self.announcements.load());
        let result = change(&mut all);
        self.announcements.store(Arc::new(all));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_bytes([1; 20]);

    #[test]
    fn a_node_is_told_of_its_new_topics_that_had_messages_while_they_were_withheld() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let listeners = Listeners::new(begun);
        let [early, withheld, heard, late] = [1, 2, 3, 4].map(Topic::slot);
        listeners.consult([early], at(5));
        assert_eq!(listeners.learn(NODE, Topics::from_iter([heard]), Announcers::new(), at(10)), []);
        let announcements = listeners.consult([withheld, heard], at(20));
        assert!(announcements[&NODE].may_listen(heard) && !announcements[&NODE].may_listen(withheld));
        listeners.distrust(NODE, at(30));
        assert!(listeners.consult([late], at(40))[&NODE].may_listen(late));
        let all = Topics::from_iter([early, withheld, heard, late]);
        assert_eq!(
            listeners.learn(NODE, all, Announcers::new(), at(50)),
            [(withheld, at(21)), (late, at(30))]
        );
    }

    #[test]
    fn a_node_is_told_of_the_messages_from_before_it_was_known() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let [used, unused] = [1, 2].map(Topic::slot);
        let listeners = Listeners::new(begun);
        listeners.consult([used], at(5));
        listeners.meet(NODE, at(10));
        assert!(listeners.consult([used], at(20))[&NODE].may_listen(used));
        assert_eq!(
            listeners.learn(NODE, Topics::from_iter([used, unused]), Announcers::new(), at(30)),
            [(used, at(10))]
        );

        let started = Listeners::new(begun);
        started.meet(NODE, at(10));
        started.consult([used], at(20));
        assert_eq!(started.learn(NODE, Topics::from_iter([used]), Announcers::new(), at(30)), []);
    }

    #[test]
    fn a_plain_message_is_withheld_only_from_a_node_that_is_not_known() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let listeners = Listeners::new(begun);
        let learn = |asked| listeners.learn(NODE, Topics::default(), Announcers::new(), at(asked));
        listeners.consult([Topic::CHANNELS], at(5));
        listeners.meet(NODE, at(10));
        assert_eq!(learn(20), [(Topic::CHANNELS, at(6))]);
        listeners.consult([Topic::CHANNELS], at(30));
        assert_eq!(learn(40), []);
    }

    #[test]
    fn notifications_that_were_left_to_a_replica_that_has_become_silent_are_reported() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let listeners = Listeners::new(begun);
        let learn = |after| {
            listeners.learn(
                NODE,
                Topics::from_iter([Topic::NOTIFICATIONS]),
                [(GroupId(1), after)].into(),
                begun,
            )
        };
        learn(7);
        listeners.consult([Topic::NOTIFICATIONS], at(5));
        assert_eq!(learn(7), []);
        assert_eq!(learn(9), [(Topic::NOTIFICATIONS, at(6))]);
        let is_left_to_it = || listeners.consult([], begun)[&NODE].announces(GroupId(1), 10);
        assert!(is_left_to_it());
        listeners.distrust(NODE, at(7));
        assert!(!is_left_to_it(), "it may have restarted");
    }

    #[test]
    fn a_message_that_was_withheld_while_an_answer_lay_unread_is_reported_with_the_next() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let [first, second] = [1, 2].map(Topic::slot);
        let listeners = Listeners::new(begun);
        listeners.learn(NODE, Topics::default(), Announcers::new(), at(0));
        listeners.consult([second], at(2000));
        assert_eq!(listeners.learn(NODE, Topics::from_iter([first]), Announcers::new(), at(10)), []);
        assert_eq!(
            listeners.learn(NODE, Topics::from_iter([first, second]), Announcers::new(), at(2010)),
            [(second, at(2001))]
        );
    }
}
