//! Answers the other nodes' [polls](super::polls), and decides when a subscription may be acknowledged.
//!
//! A subscription waits for the nodes that poll, and for members that have yet to: one may not know yet that this node has joined.
//!
//! A node whose connection has broken is not waited for, and a silent one only for [`PATIENCE`], once. Either may go on withholding
//! messages until it notices. It reports that when it is back, and the subscribers that have missed some are closed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::OptionFuture;
use slotcast_base::id::NodeId;
use slotcast_base::version;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_net::bus::{Bus, UNREACHABLE_AFTER};
use slotcast_session::pubsub::interest::Interest;
use slotcast_session::pubsub::topics::{Topic, Topics};
use slotcast_topology::Topology;
use slotcast_topology::view::View;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::node::relay::polls::{Edition, Poll, TOPICS_SERVICE, encode_answer};
use crate::server::push::publisher::Publisher;

/// How long subscriptions wait for a silent node: as long as publishers do.
const PATIENCE: Duration = Duration::from_millis(1500);
/// Between two sweeps of the topics, while there is anything to sweep.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Polls that wait to be looked at; each node has one. A further one gets an empty answer, and its caller begins again.
const MAX_POLLS: usize = 1024;

/// A poll that has arrived.
struct Call {
    from: NodeId,
    poll: Poll,
    answer: oneshot::Sender<Bytes>,
}

/// Serves polls until the process ends.
pub fn start(bus: &Bus, view: Arc<ArcSwap<View>>, publisher: Arc<Publisher>) {
    let (sender, calls) = mpsc::channel(MAX_POLLS);
    let take = move |from, body: Bytes| {
        let (answer, answered) = oneshot::channel();
        if let Ok(poll) = Poll::decode(&body) {
            let _ = sender.try_send(Call { from, poll, answer });
        }
        answered.map(Result::unwrap_or_default).boxed()
    };
    bus.serve(TOPICS_SERVICE, Arc::new(take));
    spawn(Class::Apply, announce(bus.clone(), calls, view, publisher));
}

async fn announce(
    bus: Bus,
    mut calls: mpsc::Receiver<Call>,
    view: Arc<ArcSwap<View>>,
    publisher: Arc<Publisher>,
) {
    let interest = publisher.subscribers().interest();
    let mut announcer = Announcer::new(rand::random());
    let mut next_sweep = None;
    let mut topology = None;
    let mut holds_channels = false;
    loop {
        let now = Instant::now();
        if next_sweep.take_if(|due| *due <= now).is_some() {
            interest.sweep();
            announcer.forget_strangers(&view.load());
        }
        if interest.needs_sweep() {
            next_sweep.get_or_insert(now + SWEEP_INTERVAL);
        }
        let current = view.load().topology.clone();
        if !topology.replace(current.clone()).is_some_and(|former| Arc::ptr_eq(&former, &current)) {
            interest.fit(current.nodes.len(), subscribable(&current, bus.me()));
        }
        let is_polled = current.version >= version::LISTENER_TOPICS && current.nodes.contains_key(&bus.me());
        if is_polled && !std::mem::replace(&mut holds_channels, true) {
            // Never removed, so a plain subscription waits only until each member has polled once.
            interest.add(Topic::CHANNELS);
        }
        let may_poll = |node| !bus.find(node).is_err_and(|silence| silence > UNREACHABLE_AFTER);
        announcer.expect(&view.load(), may_poll);
        let deadline = announcer.advance(interest, now).into_iter().chain(next_sweep).min();
        let first = tokio::select! {
            biased;
            call = calls.recv() => match call {
                Some(call) => Some(call),
                None => return,
            },
            () = interest.changed() => None,
            Some(()) = OptionFuture::from(deadline.map(sleep_until)) => None,
        };
        for call in first.into_iter().chain(std::iter::from_fn(|| calls.try_recv().ok())).take(MAX_POLLS) {
            let missed = announcer.take(call, interest.generation(), Instant::now());
            if !missed.is_empty() {
                publisher.close_listeners(&missed, "another node has learnt of their subscriptions too late");
            }
        }
    }
}

/// The slots whose shard channels a client may subscribe to at a node.
fn subscribable(topology: &Topology, id: NodeId) -> Topics {
    if topology.nodes.get(&id).is_some_and(|node| !node.standalone.are_none()) {
        return Topics::from_iter([Topic::ANY_SLOT]);
    }
    let held = topology.shards.iter().filter(|(_, shard)| shard.copies.contains_key(&id));
    held.flat_map(|(shard, _)| topology.slots.slots_of(*shard)).map(Topic::slot).collect()
}

/// What is known of the nodes that have polled this one.
struct Announcer {
    process: u64,
    /// All subscriptions that this process has acknowledged. A node that is new here has had no part in them.
    acknowledged: Option<Skipped>,
    pollers: BTreeMap<NodeId, Poller>,
    /// The newest generation that was encoded, and its answer.
    encoded: Option<(u64, Bytes)>,
}

struct Poller {
    /// Its open poll, and the generation that this has named.
    open: Option<(oneshot::Sender<Bytes>, Option<u64>)>,
    /// It withholds nothing that a subscription of this generation needs.
    confirmed: u64,
    /// Until when its next poll is waited for.
    deadline: Option<Instant>,
    is_given_up: bool,
    /// Set while it has yet to report on subscriptions that were acknowledged without it.
    skipped: Option<Skipped>,
}

#[derive(Clone, Copy)]
struct Skipped {
    /// No such subscription was acknowledged before this.
    since: Instant,
    /// None needs a later generation.
    generation: u64,
}

impl Announcer {
    fn new(process: u64) -> Announcer {
        Announcer { process, acknowledged: None, pollers: BTreeMap::new(), encoded: None }
    }

    /// Has subscriptions wait for the first poll of each member that `may_poll`.
    fn expect(&mut self, view: &View, may_poll: impl Fn(NodeId) -> bool) {
        if view.topology.version < version::LISTENER_TOPICS {
            return;
        }
        for id in view.topology.nodes.keys().filter(|id| **id != view.me) {
            if !self.pollers.contains_key(id) && may_poll(*id) {
                let skipped = self.acknowledged;
                self.pollers.insert(
                    *id,
                    Poller { open: None, confirmed: 0, deadline: None, is_given_up: false, skipped },
                );
            }
        }
    }

    /// Takes a poll while `newest` is this node's generation. Returns the topics whose subscribers have missed messages.
    fn take(&mut self, Call { from, poll, answer }: Call, newest: u64, now: Instant) -> BTreeSet<Topic> {
        let named = poll.edition.filter(|it| it.process == self.process).map(|it| it.generation);
        let former = self.pollers.remove(&from);
        let skipped = former.map_or(self.acknowledged, |former| former.skipped);
        let poller = Poller {
            open: Some((answer, named)),
            // The topics of an earlier process confirm nothing.
            confirmed: poll.edition.map_or(newest, |_| named.unwrap_or(0)),
            deadline: None,
            is_given_up: false,
            skipped: skipped.filter(|skipped| named.is_none_or(|named| named < skipped.generation)),
        };
        self.pollers.insert(from, poller);
        let Some(Skipped { since, .. }) = skipped else { return BTreeSet::new() };
        let skipped_for = now.saturating_duration_since(since);
        let missed = poll.withheld.into_iter().filter(|(_, age)| Duration::from_millis(*age) <= skipped_for);
        missed.map(|(topic, _)| topic).collect()
    }

    /// Answers the polls that have news, and confirms what all have. Returns when a node will have been waited for long enough.
    fn advance(&mut self, interest: &Interest, now: Instant) -> Option<Instant> {
        let (newest, answer) = self.answer(interest);
        for poller in self.pollers.values_mut() {
            if let Some((open, _)) = poller.open.take_if(|(_, named)| *named != Some(newest)) {
                poller.is_given_up = open.send(answer.clone()).is_err();
            }
            if poller.confirmed < newest && !poller.is_given_up {
                poller.is_given_up = *poller.deadline.get_or_insert(now + PATIENCE) <= now;
            }
        }
        let awaited = || self.pollers.values().filter(|poller| !poller.is_given_up);
        let confirmed = awaited().map(|poller| poller.confirmed).fold(newest, u64::min);
        let deadline = awaited().filter_map(|poller| poller.deadline).min();
        let behind = self.pollers.values_mut().filter(|poller| poller.confirmed < confirmed);
        let of_strangers = (confirmed > 0).then_some(&mut self.acknowledged);
        for skipped in behind.map(|poller| &mut poller.skipped).chain(of_strangers) {
            let skipped = skipped.get_or_insert(Skipped { since: now, generation: confirmed });
            skipped.generation = skipped.generation.max(confirmed);
        }
        interest.confirm(confirmed);
        deadline
    }

    fn answer(&mut self, interest: &Interest) -> (u64, Bytes) {
        self.encoded.take_if(|(generation, _)| *generation != interest.generation());
        let encode = || {
            let (generation, topics) = interest.snapshot();
            (
                generation,
                encode_answer(Edition { process: self.process, generation }, &topics, &interest.announcers()),
            )
        };
        self.encoded.get_or_insert_with(encode).clone()
    }

    /// A node that polls may have learnt sooner than this one that it is a member, so only silent ones are forgotten.
    fn forget_strangers(&mut self, view: &View) {
        self.pollers.retain(|id, poller| !poller.is_given_up || view.topology.nodes.contains_key(id));
    }
}

#[cfg(test)]
mod tests {
    use slotcast_session::pubsub::registry::{Kind, Registry};
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::node::relay::polls::decode_answer;

    /// This node, which one other node polls.
    struct Node {
        announcer: Announcer,
        registry: Registry,
        now: Instant,
    }

    impl Node {
        /// The other node goes by generation 0. Returns its open poll too.
        fn polled() -> (Node, oneshot::Receiver<Bytes>) {
            let now = Instant::now();
            let mut node = Node { announcer: Announcer::new(7), registry: Registry::default(), now };
            let (mut first, _) = node.poll(None, &[]);
            let (open, _) = node.poll(answered(&mut first), &[]);
            (node, open)
        }

        fn poll(
            &mut self,
            edition: Option<Edition>,
            withheld: &[(Topic, u64)],
        ) -> (oneshot::Receiver<Bytes>, usize) {
            let poll = Poll::decode(&Poll { edition, withheld: withheld.to_vec() }.encode()).unwrap();
            let (answer, answered) = oneshot::channel();
            let call = Call { from: NodeId::from_bytes([1; 20]), poll, answer };
            let missed = self.announcer.take(call, self.registry.interest().generation(), self.now);
            self.wait(Duration::ZERO);
            (answered, missed.len())
        }

        fn subscribe(&mut self, channel: &[u8]) -> u64 {
            let generation = self.registry.subscribe(Kind::Shard, channel, 1, Default::default());
            self.wait(Duration::ZERO);
            generation
        }

        fn wait(&mut self, time: Duration) -> Option<Instant> {
            self.now += time;
            self.announcer.advance(self.registry.interest(), self.now)
        }

        fn acknowledges(&self, generation: u64) -> bool {
            self.registry.interest().is_confirmed(generation)
        }
    }

    fn answered(poll: &mut oneshot::Receiver<Bytes>) -> Option<Edition> {
        poll.try_recv().ok().map(|answer| decode_answer(&answer).unwrap().0)
    }

    fn topic(channel: &[u8]) -> Topic {
        Topic::slot(slot_of(channel))
    }

    #[test]
    fn a_subscription_waits_for_the_next_poll_and_an_idle_node_for_nothing() {
        let (mut node, mut open) = Node::polled();
        assert_eq!((node.wait(PATIENCE * 10), answered(&mut open)), (None, None));
        let generation = node.subscribe(b"a");
        assert!(!node.acknowledges(generation));
        let (mut open, missed) = node.poll(answered(&mut open), &[(topic(b"a"), 0)]);
        assert!(node.acknowledges(generation));
        assert_eq!(missed, 0, "what was withheld came before the acknowledgement");
        assert_eq!((node.wait(PATIENCE * 10), answered(&mut open)), (None, None));
    }

    #[test]
    fn a_node_whose_connection_has_broken_is_not_waited_for() {
        let (mut node, open) = Node::polled();
        drop(open);
        let generation = node.subscribe(b"a");
        assert!(node.acknowledges(generation));
    }

    #[test]
    fn a_silent_node_is_waited_for_once_and_what_it_withheld_afterwards_is_missed() {
        let (mut node, mut open) = Node::polled();
        let first = node.subscribe(b"a");
        assert_eq!(node.wait(PATIENCE / 2), Some(node.now + PATIENCE / 2));
        assert!(!node.acknowledges(first));
        node.wait(PATIENCE / 2);
        let second = node.subscribe(b"b");
        assert!(node.acknowledges(second));
        node.wait(Duration::from_millis(100));
        let (mut open, missed) = node.poll(answered(&mut open), &[(topic(b"a"), 101)]);
        assert_eq!(missed, 0);
        let (_open, missed) = node.poll(answered(&mut open), &[(topic(b"b"), 50)]);
        assert_eq!(missed, 1);
        let third = node.subscribe(b"c");
        assert!(!node.acknowledges(third), "it is waited for again");
    }

    #[test]
    fn a_member_that_answers_is_waited_for_until_its_first_poll() {
        let now = Instant::now();
        let mut node = Node { announcer: Announcer::new(7), registry: Registry::default(), now };
        let [answering, dead, me] = [1, 2, 3].map(|n| NodeId::from_bytes([n; 20]));
        let member = |id| (id, slotcast_topology::Node::new("h", 1, ([127, 0, 0, 1], 1).into()));
        let nodes = [answering, dead, me].map(member).into();
        let topology = Topology { nodes, version: version::LISTENER_TOPICS, ..Default::default() };
        node.announcer.expect(&View::new(me, topology.into()), |id| id != dead);
        let generation = node.subscribe(b"a");
        assert!(!node.acknowledges(generation));
        node.wait(Duration::from_millis(100));
        let (mut open, _) = node.poll(None, &[]);
        assert!(node.acknowledges(generation));
        let (_open, missed) = node.poll(answered(&mut open), &[(topic(b"a"), 50)]);
        assert_eq!(missed, 0, "what it withheld came before the acknowledgement");
    }

    #[test]
    fn an_edition_from_before_a_restart_confirms_nothing_and_is_answered_at_once() {
        let now = Instant::now();
        let mut node = Node { announcer: Announcer::new(7), registry: Registry::default(), now };
        let generation = node.subscribe(b"a");
        assert!(node.acknowledges(generation));
        node.wait(Duration::from_millis(100));
        let (mut open, _) = node.poll(Some(Edition { process: 6, generation }), &[]);
        assert_eq!(node.poll(answered(&mut open), &[(topic(b"a"), 50)]).1, 1);
    }
}
