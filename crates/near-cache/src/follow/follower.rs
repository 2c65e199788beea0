//! Does what [`Follow`] decides: the one task that listens to all streams and tells the cache.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::{Push, Reason};
use slotcast_wire::position::Position;
use slotcast_wire::slot::SLOTS;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::error::Error;
use crate::events::{Event, Events};
use crate::failure::Doing;
use crate::follow::demand::Demand;
use crate::follow::idle::Idleness;
use crate::follow::replies::{is_behind, read_begun, read_offers};
use crate::follow::rewind::has_gone_back;
use crate::follow::{Act, Follow, Node, Offer};
use crate::identity::Identity;
use crate::memory::l1::L1;
use crate::memory::told::{Start, Subscribed};
use crate::net::cluster::Cluster;
use crate::net::connection::request;
use crate::net::stream::{Question, Stream, Told, What};
use crate::options::Options;
use crate::read::lease::Awaited;
use crate::write::recovery::Recovery;

/// Frames that may wait to be taken in; beyond it the sockets aren't read.
const MAX_UNTAKEN: usize = 256;
/// Shards of which somebody has read a value though they aren't followed; more are found out about later.
pub const MAX_UNHEARD: usize = 16;
/// So often it is seen what is to be done, and while all is well.
const LOOKS: Duration = Duration::from_millis(20);
const CALM_LOOKS: Duration = Duration::from_millis(250);
/// Nodes refuse a heartbeat that would make proofs more frequent than this.
const MIN_PROOF_INTERVAL: Duration = Duration::from_millis(9);
/// The node sends so many pushes of changes at once. Beyond that it gathers changes, for this at most.
const BURST: u32 = 100;
const MAX_DELAY: Duration = Duration::from_millis(10);
/// So many heartbeats in a row may be missing, and a moment, before a stream isn't trusted any more.
const MISSING_HEARTBEATS: u32 = 3;
const MOMENT: Duration = Duration::from_millis(250);
/// One node is asked for what it has, or for the slots, for so long.
const ASK: Duration = Duration::from_millis(1500);
/// Changed keys that are worth naming after an absence; beyond it the server names slots. Its own limit is a million.
const NAMED_KEYS: usize = 100_000;
/// How a node of an earlier release refuses the options of SUBSCRIBE that it does not know.
const UNKNOWN_OPTION: &str = "syntax error";
const ALL_SLOTS: (u16, u16) = (0, SLOTS as u16 - 1);

/// What has happened to subscriptions since the cache was made.
#[derive(Debug, Default)]
pub struct Starts {
    /// Of a shard, without a position.
    pub fresh: AtomicU64,
    /// Of a shard, where the cache stood.
    pub resumed: AtomicU64,
    /// It could not be: the shard's slots were dropped.
    pub flushed: AtomicU64,
    /// Subscriptions made, of one shard or more.
    pub connected: AtomicU64,
    /// Nodes that are listened to now.
    pub streams: AtomicU64,
    /// Shards known now.
    pub shards: Mutex<Vec<u32>>,
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Follower {
    /// What is told.
    pub l1: Arc<L1>,
    /// What is told which keys have changed.
    pub recovery: Arc<Mutex<Recovery>>,
    /// And who waits for that.
    pub awaited: Arc<Awaited>,
    /// And whoever wants to know.
    pub events: Events,
    /// Where nodes are.
    pub cluster: Arc<Cluster>,
    /// What nodes are told of this cache.
    pub identity: Identity,
    /// Prefixes, times.
    pub options: Options,
    /// What durations are counted from.
    pub origin: Instant,
    /// What has happened.
    pub starts: Arc<Starts>,
    /// Shards that a reply came from and nobody follows.
    pub unheard: mpsc::Receiver<u32>,
    /// Who needs the streams.
    pub demand: Arc<Demand>,
    /// Says when nobody does.
    pub idleness: Idleness,
    /// Is told the cluster's evictions per second with each proof; none: a node does not count them.
    pub evictions: watch::Sender<Option<u64>>,
}

/// What the others find out for the task.
enum Found {
    Located(Vec<Node>),
    Offered(Node, Option<Vec<(u32, Offer)>>),
    /// Whether the shard's log has gone back behind this position.
    Probed(Position, bool),
}

struct State {
    follower: Follower,
    follow: Follow,
    streams: HashMap<Node, Stream>,
    ids: u64,
    tell: mpsc::Sender<Told>,
    asking: JoinSet<Found>,
    /// Shards with a position from an earlier run that have not caught up. Nobody knows which slots they had then.
    inherited: BTreeSet<u32>,
    /// Shards whose leader is being asked where it stands.
    probed: BTreeSet<u32>,
    /// When the nodes are next asked for a proof.
    next_proof: Duration,
    /// As of the last look.
    is_calm: bool,
    /// A slot without a known shard may be a new shard's.
    knows_all_owners: bool,
    /// No node pushes, and nothing is decided, until the streams are needed.
    is_suspended: bool,
}

impl Follower {
    /// Follows all shards for ever, except while the cache is idle.
    pub async fn run(self) {
        let (tell, mut told) = mpsc::channel(MAX_UNTAKEN);
        let demand = self.demand.clone();
        let mut state = State::new(self, tell);
        let mut next = Instant::now();
        loop {
            tokio::select! {
                told = told.recv() => {
                    // Pushes come by the thousand and seldom give anything to decide.
                    if !told.is_some_and(|told| state.take(told)) {
                        continue;
                    }
                }
                Some(Ok(found)) = state.asking.join_next() => state.found(found),
                Some(shard) = state.follower.unheard.recv(), if !state.is_suspended => {
                    let now = state.now();
                    state.follow.heard_of(shard, now);
                }
                () = demand.needed(), if state.is_suspended => state.resume(),
                () = sleep_until(next), if !state.is_suspended => {}
            }
            if !state.is_suspended {
                next = Instant::now() + state.look();
            }
        }
    }

    fn silence(&self) -> Duration {
        self.options.heartbeat * MISSING_HEARTBEATS + MOMENT
    }

    /// A little less than the nodes' own interval, which each proof restarts. So they send no heartbeat that proves nothing new.
    fn proof_interval(&self) -> Duration {
        (self.options.heartbeat - self.options.heartbeat / 10).max(MIN_PROOF_INTERVAL)
    }

    fn subscription(&self, shards: &[u32], is_basic: bool) -> Vec<Vec<u8>> {
        let Options { prefixes, heartbeat, max_entries, .. } = &self.options;
        let mut words: Vec<Vec<u8>> = vec![b"INVALIDATIONS".into(), b"SUBSCRIBE".into()];
        if !is_basic {
            words.extend([b"DB".to_vec(), self.cluster.database.to_string().into()]);
            words.extend([b"MAXDELAY".to_vec(), MAX_DELAY.as_micros().to_string().into()]);
            words.extend([b"BURST".to_vec(), BURST.to_string().into()]);
        }
        for prefix in prefixes {
            words.extend([b"PREFIX".to_vec(), prefix.to_vec()]);
        }
        words.extend([b"L1SIZE".to_vec(), (*max_entries).clamp(1, NAMED_KEYS).to_string().into()]);
        words.extend([b"HEARTBEAT".to_vec(), heartbeat.as_millis().to_string().into()]);
        let mut cursors = shards.iter().filter_map(|shard| self.l1.cursor(*shard)).peekable();
        if cursors.peek().is_some() {
            words.push(b"FROM".into());
            words.extend(cursors.map(|cursor| cursor.to_string().into()));
        }
        words
    }
}

impl State {
    fn new(mut follower: Follower, tell: mpsc::Sender<Told>) -> State {
        // Elsewhere before reads have to go to the cluster.
        let patience = (follower.options.max_staleness / 2).max(follower.options.heartbeat * 2 + MOMENT);
        let is_idle = follower.idleness.is_idle(follower.origin.elapsed());
        State {
            follow: Follow::of_database(follower.cluster.database, patience, rand::random()),
            streams: HashMap::new(),
            ids: 0,
            tell,
            asking: JoinSet::new(),
            inherited: follower.l1.cursors().iter().map(|at| at.shard).collect(),
            probed: BTreeSet::new(),
            next_proof: Duration::ZERO,
            is_calm: false,
            knows_all_owners: false,
            is_suspended: is_idle && !follower.idleness.needs_positions(),
            follower,
        }
    }

    fn now(&self) -> Duration {
        self.follower.origin.elapsed()
    }

    /// Sees what is to be done, and does it. Gives the time until the next look.
    fn look(&mut self) -> Duration {
        let now = self.now();
        let overdue: Vec<Node> = self.streams_that(|stream| stream.is_overdue(now));
        overdue.iter().for_each(|node| self.lose(node));
        // Listeners learn more of a new shard if it is followed before it gets slots.
        self.follow.asks_seldom = self.knows_all_owners && !self.follower.events.is_heard();
        let acts = self.follow.decide(&self.follower.l1, now);
        self.act(acts);
        if self.follower.idleness.is_idle(now) && self.is_healthy() {
            self.suspend(now);
        } else if now >= self.next_proof {
            self.next_proof = now + self.follower.proof_interval();
            for node in self.streams_that(Stream::is_idle) {
                self.ask_for_proof(&node, now);
            }
        }
        let Starts { streams, shards, .. } = &*self.follower.starts;
        streams.store(if self.is_suspended { 0 } else { self.streams.len() as u64 }, Ordering::Relaxed);
        *shards.lock() = self.follow.shards().collect();
        self.is_calm = self.follow.is_calm();
        self.next_proof.saturating_sub(now).min(if self.is_calm { CALM_LOOKS } else { LOOKS })
    }

    fn act(&mut self, acts: Vec<Act>) {
        for act in acts {
            match act {
                Act::Locate => self.locate(),
                Act::Ask(node) => self.ask(node),
                Act::Subscribe(node, shards) => self.subscribe(node, shards),
                Act::Leave(node) => drop(self.streams.remove(&node)),
            }
        }
    }

    fn is_healthy(&self) -> bool {
        self.follow.is_settled() && self.asking.is_empty() && self.has_all_proofs()
    }

    fn has_all_proofs(&self) -> bool {
        self.follow.shards().all(|shard| self.follower.l1.proof(shard).is_some())
    }

    /// Stops the pushes. A cache with entries keeps its connections, so that its next read waits for only one round trip.
    fn suspend(&mut self, now: Duration) {
        let Follower { l1, demand, evictions, .. } = &self.follower;
        demand.fall_behind();
        l1.suspend(now);
        evictions.send_replace(Some(0));
        self.is_suspended = true;
        let stays_connected = l1.entries() > 0;
        for node in self.streams_that(|_| true) {
            if stays_connected {
                self.send(&node, Question::Unsubscribe, &["INVALIDATIONS", "UNSUBSCRIBE"], now);
            } else {
                self.lose(&node);
            }
        }
    }

    fn resume(&mut self) {
        let now = self.now();
        self.is_suspended = false;
        let acts = self.follow.resume(&self.follower.l1, now);
        self.act(acts);
    }

    fn streams_that(&self, are: impl Fn(&Stream) -> bool) -> Vec<Node> {
        self.streams.iter().filter(|(_, stream)| are(stream)).map(|(node, _)| node.clone()).collect()
    }

    fn lose(&mut self, node: &Node) {
        self.streams.remove(node);
        let now = self.now();
        self.follow.lost(node, now);
    }

    fn locate(&mut self) {
        let cluster = self.follower.cluster.clone();
        self.asking.spawn(async move {
            let _ = cluster.refresh(Instant::now() + ASK).await; // or it goes on with those it knows
            Found::Located(cluster.addresses().into_iter().map(Node::from).collect())
        });
    }

    fn ask(&mut self, node: Node) {
        let cluster = self.follower.cluster.clone();
        self.asking.spawn(async move {
            let words = request(&["INVALIDATIONS", "STATUS"]);
            let answer = timeout(ASK, cluster.ask(&node, words)).await;
            let offers = answer.ok().and_then(Result::ok).and_then(|answer| read_offers(&answer.frame));
            Found::Offered(node, offers)
        });
    }

    fn found(&mut self, found: Found) {
        let now = self.now();
        match found {
            Found::Located(nodes) => self.follow.located(nodes, now),
            Found::Offered(node, offers) => self.follow.offered(&node, offers, now),
            Found::Probed(known, has_gone_back) => {
                self.probed.remove(&known.shard);
                if has_gone_back {
                    self.rewind(known);
                }
            }
        }
    }

    /// A replica has not reached the cache's position: asks whether the leader has.
    fn probe(&mut self, Subscribed { position, slots, .. }: Subscribed) {
        if !self.probed.insert(position.shard) {
            return;
        }
        let cluster = self.follower.cluster.clone();
        let prefix = self.follower.options.prefixes.first().cloned().unwrap_or_default();
        self.asking.spawn(async move {
            Found::Probed(position, has_gone_back(&cluster, &prefix, &slots, position).await)
        });
    }

    /// Gives up a history that the shard no longer has, and has it followed anew.
    fn rewind(&mut self, known: Position) {
        let Follower { l1, recovery, .. } = &self.follower;
        if l1.lineage(known.shard) != Some(known.lineage) {
            return;
        }
        let mut recovery = recovery.lock();
        l1.disown(known);
        recovery.disown(known.shard);
        drop(recovery);
        let has_it = |node: &&Node| self.follow.followed_at(node).any(|shard| shard == known.shard);
        if let Some(node) = self.streams.keys().find(has_it).cloned() {
            self.lose(&node);
        }
    }

    fn subscribe(&mut self, node: Node, shards: Vec<u32>) {
        let now = self.now();
        if !self.streams.contains_key(&node) {
            self.ids += 1;
            let (way, silence) = (self.follower.options.way(&node), self.follower.silence());
            let way = (way, self.follower.identity.request());
            let opened = Stream::open((node.clone(), self.ids), way, silence, self.tell.clone(), now);
            self.streams.insert(node.clone(), opened);
        }
        let is_basic = self.streams.get(&node).is_some_and(|stream| stream.is_basic);
        let words = self.follower.subscription(&shards, is_basic);
        self.send(&node, Question::Subscribe(shards), &words, now);
    }

    fn send<T: AsRef<[u8]>>(&mut self, node: &Node, question: Question, words: &[T], now: Duration) {
        if !self.streams.get_mut(node).is_some_and(|stream| stream.send(question, words, now)) {
            self.lose(node);
        }
    }

    /// Whether there may be something to decide.
    fn take(&mut self, Told { node, stream, what }: Told) -> bool {
        // Of one that was given up.
        let Some(known) = self.streams.get(&node).filter(|known| known.id == stream) else { return false };
        match what {
            What::Push(push) => return self.take_push(&node, &push, known.answered()),
            What::Reply(frame) => return self.take_reply(node, &frame),
            What::Unnamed(error) => self.refused(Doing::Identifying, error),
            What::Lost => self.lose(&node),
        }
        true
    }

    /// Whether the push has cost a shard its node.
    fn take_push(&mut self, node: &Node, push: &Push, asked_at: Duration) -> bool {
        let now = self.now();
        let event = self.event_of(push);
        let Follower { l1, events, demand, .. } = &self.follower;
        // Under one lock: where the stream stands and what it has told are one thing for who looks at both.
        let mut recovery = self.follower.recovery.lock();
        let has_changed = self.follow.take(l1, node, push, asked_at, now);
        recovery.heard(push);
        drop(recovery);
        self.follower.awaited.heard(push);
        if let Some(event) = event.filter(|_| has_changed) {
            events.tell(|| event);
        }
        match push {
            Push::Heartbeat(_) => {
                self.inherited.retain(|shard| l1.verified_at(*shard).is_none());
                if demand.is_behind() {
                    demand.note_proof(self.has_all_proofs());
                }
            }
            Push::Slots { reason, .. } if has_changed && *reason != Reason::TooMany => {
                self.knows_all_owners = l1.knows_all_owners();
            }
            _ => {}
        }
        self.is_calm && !has_changed && !self.follow.is_calm()
    }

    /// Whether there may be something to decide.
    fn take_reply(&mut self, node: Node, frame: &Frame) -> bool {
        let Some(stream) = self.streams.get_mut(&node) else { return false };
        let Some(question) = stream.answer() else { return false };
        match (question, frame.as_error()) {
            (Question::Subscribe(_), None) => {
                self.take_subscription(&node, frame);
                return true;
            }
            (Question::Subscribe(shards), Some(error))
                if !stream.is_basic && error.contains(UNKNOWN_OPTION) =>
            {
                stream.is_basic = true;
                stream.confirms = false;
                self.subscribe(node, shards);
            }
            (Question::Confirm, Some(_)) => stream.confirms = false,
            (Question::Confirm | Question::Ack, None) => {
                if let Frame::Integer(evicted) = frame {
                    stream.evictions.note(*evicted, stream.answered());
                }
                self.tell_evictions();
            }
            (Question::Unsubscribe, None) => {}
            (question, Some(error)) => {
                if question != Question::Unsubscribe {
                    self.refused(Doing::Subscribing, error.into_owned());
                }
                self.lose(&node);
                return true;
            }
        }
        false
    }

    fn take_subscription(&mut self, node: &Node, reply: &Frame) {
        let Frame::Map(shards) = reply else { return self.lose(node) };
        let begun: Option<Vec<_>> = shards.iter().map(read_begun).collect();
        let Some(begun) = begun else { return self.lose(node) };
        self.begin(node, &begun, self.now());
        self.knows_all_owners = self.follower.l1.knows_all_owners();
        let behind = shards.iter().zip(begun).filter(|((_, reply), _)| is_behind(reply));
        behind.filter_map(|(_, (_, begun))| begun).for_each(|begun| self.probe(begun));
    }

    /// A shard that two followed nodes serve counts twice, which only makes hit reports more frequent.
    fn tell_evictions(&self) {
        let add = |sum: u64, stream: &Stream| {
            stream.confirms.then(|| sum.saturating_add(stream.evictions.per_second()))
        };
        if !self.is_suspended {
            self.follower.evictions.send_replace(self.streams.values().try_fold(0, add));
        }
    }

    fn refused(&self, doing: Doing, error: String) {
        self.follower.events.reporter.report(doing, None, Error::Refused(error));
    }

    fn begin(&mut self, node: &Node, begun: &[(u32, Option<Subscribed>)], now: Duration) {
        self.end_inherited(begun);
        let Starts { fresh, resumed, flushed, connected, .. } = &*self.follower.starts;
        connected.fetch_add(1, Ordering::Relaxed);
        let Follower { l1, events, awaited, .. } = &self.follower;
        let subscribed = begun.iter().filter_map(|(shard, begun)| Some((*shard, begun.as_ref()?)));
        let mut unnamed: HashMap<u32, Event> =
            subscribed.filter_map(|(shard, begun)| Some((shard, self.unnamed(begun)?))).collect();
        for subscribed in self.follow.answered(l1, node, begun, now) {
            if let Some(event) = unnamed.remove(&subscribed.position.shard) {
                events.tell(|| event);
            }
            if subscribed.start != Start::Resumed {
                self.inherited.remove(&subscribed.position.shard);
                awaited.missed();
            }
            let count = match subscribed.start {
                Start::Fresh => fresh,
                Start::Resumed => resumed,
                Start::Flush => flushed,
            };
            count.fetch_add(1, Ordering::Relaxed);
            events.tell(|| Event::Subscribed(subscribed));
        }
    }

    /// Of a shard that the cluster no longer has, the last changes are lost and the position is void.
    fn end_inherited(&mut self, begun: &[(u32, Option<Subscribed>)]) {
        let Follower { l1, events, .. } = &self.follower;
        self.inherited.retain(|shard| {
            // A node that has just started names no shards.
            let has_ended = !begun.is_empty() && begun.iter().all(|(named, _)| named != shard);
            if has_ended {
                let to = Position { shard: *shard, ..Position::default() };
                events.tell(|| Event::Dropped { slots: vec![ALL_SLOTS], reason: Reason::Window, to });
                l1.resume(&[to]);
            }
            !has_ended
        });
    }

    /// What listeners are to be told of a push. To be asked before the cache takes it in.
    fn event_of(&self, push: &Push) -> Option<Event> {
        let mut event = self.follower.events.of(&self.follower.l1, push)?;
        if let Event::Dropped { slots, reason: Reason::Window | Reason::Flushed | Reason::Lineage, to } =
            &mut event
            && self.inherited.contains(&to.shard)
        {
            *slots = vec![ALL_SLOTS];
        }
        Some(event)
    }

    /// The slots that may have changed though neither this subscription nor its stream names them, because they have moved.
    /// To be asked before the cache takes it in.
    fn unnamed(&self, begun: &Subscribed) -> Option<Event> {
        let Follower { l1, events, .. } = &self.follower;
        let to = l1.cursor(begun.position.shard).filter(|_| events.is_heard())?;
        let is_resumed = begun.start == Start::Resumed && to.lineage == begun.position.lineage;
        let (slots, reason) = match (self.inherited.contains(&to.shard), is_resumed) {
            (true, true) => return None,
            (true, false) => (vec![ALL_SLOTS], Reason::Window),
            // The shard that had them may be unable to tell, and from now on is not listened to about them.
            (false, true) => (l1.not_of(to.shard, &begun.slots), Reason::Moved),
            (false, false) => (l1.with_those_of(to.shard, &begun.slots), Reason::Window),
        };
        let says_more = !slots.is_empty() && (is_resumed || slots != begun.slots);
        says_more.then_some(Event::Dropped { slots, reason, to })
    }

    fn ask_for_proof(&mut self, node: &Node, now: Duration) {
        let confirms = self.streams.get(node).is_some_and(|stream| stream.confirms);
        let (question, word) = if confirms { (Question::Confirm, "CONFIRM") } else { (Question::Ack, "ACK") };
        let cursors = self.follow.followed_at(node).filter_map(|shard| self.follower.l1.cursor(shard));
        let mut words = vec!["INVALIDATIONS".to_owned(), word.to_owned()];
        words.extend(cursors.map(|cursor: Position| cursor.to_string()));
        if words.len() > 2 {
            self.send(node, question, &words, now);
        }
    }
}
