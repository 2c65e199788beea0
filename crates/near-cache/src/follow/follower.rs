//! Does what [`Follow`] decides: the one task that listens to all streams and tells the cache.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::{Push, Reason, read_ranges};
use slotcast_wire::position::Position;
use slotcast_wire::slot::SLOTS;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::error::Error;
use crate::events::{Event, Events};
use crate::failure::Doing;
use crate::follow::rewind::has_gone_back;
use crate::follow::{Act, Follow, Node, Offer};
use crate::identity::Identity;
use crate::memory::l1::L1;
use crate::memory::told::{Start, Subscribed};
use crate::net::cluster::Cluster;
use crate::net::connection::request;
use crate::net::stream::{Stream, Told, What};
use crate::options::Options;
use crate::read::lease::Awaited;
use crate::write::recovery::Recovery;

/// Frames that may wait to be taken in; beyond it the sockets aren't read.
const MAX_UNTAKEN: usize = 256;
/// Shards of which somebody has read a value though they aren't followed; more are found out about later.
pub const MAX_UNHEARD: usize = 16;
/// So often it is seen what is to be done, and while all is well.
const LOOKS: Duration = Duration::from_millis(20);
const CALM_LOOKS: Duration = Duration::from_millis(100);
/// So many heartbeats in a row may be missing, and a moment, before a stream isn't trusted any more.
const MISSING_HEARTBEATS: u32 = 3;
const MOMENT: Duration = Duration::from_millis(250);
/// One node is asked for what it has, or for the slots, for so long.
const ASK: Duration = Duration::from_millis(1500);
/// Changed keys that are worth naming after an absence; beyond it the server names slots. Its own limit is a million.
const NAMED_KEYS: usize = 100_000;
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
}

impl Follower {
    /// Follows all shards for ever.
    pub async fn run(self) {
        let (tell, mut told) = mpsc::channel(MAX_UNTAKEN);
        // Elsewhere before reads have to go to the cluster.
        let patience = (self.options.max_staleness / 2).max(self.options.heartbeat * 2 + MOMENT);
        let follow = Follow::new(patience, rand::random());
        let (streams, asking) = (HashMap::new(), JoinSet::new());
        let (inherited, probed) = (self.l1.cursors().iter().map(|at| at.shard).collect(), BTreeSet::new());
        let mut state = State { follower: self, follow, streams, ids: 0, tell, asking, inherited, probed };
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
                Some(shard) = state.follower.unheard.recv() => {
                    let now = state.now();
                    state.follow.heard_of(shard, now);
                }
                _ = sleep_until(next) => {}
            }
            state.look();
            next = Instant::now() + if state.follow.is_calm() { CALM_LOOKS } else { LOOKS };
        }
    }

    fn silence(&self) -> Duration {
        self.options.heartbeat * MISSING_HEARTBEATS + MOMENT
    }

    fn subscription(&self, shards: &[u32]) -> Vec<Vec<u8>> {
        let Options { prefixes, heartbeat, max_entries, .. } = &self.options;
        let mut words: Vec<Vec<u8>> = vec![b"INVALIDATIONS".into(), b"SUBSCRIBE".into()];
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
    fn now(&self) -> Duration {
        self.follower.origin.elapsed()
    }

    /// Sees what is to be done, and does it.
    fn look(&mut self) {
        let now = self.now();
        let overdue: Vec<Node> = self.streams_that(|stream| stream.is_overdue(now));
        overdue.iter().for_each(|node| self.lose(node));
        for act in self.follow.decide(&self.follower.l1, now) {
            match act {
                Act::Locate => self.locate(),
                Act::Ask(node) => self.ask(node),
                Act::Subscribe(node, shards) => self.subscribe(node, &shards),
                Act::Leave(node) => drop(self.streams.remove(&node)),
            }
        }
        let Starts { streams, shards, .. } = &*self.follower.starts;
        streams.store(self.streams.len() as u64, Ordering::Relaxed);
        *shards.lock() = self.follow.shards().collect();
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

    fn subscribe(&mut self, node: Node, shards: &[u32]) {
        let now = self.now();
        let words = self.follower.subscription(shards);
        if !self.streams.contains_key(&node) {
            self.ids += 1;
            let (way, silence) = (self.follower.options.way(&node), self.follower.silence());
            let way = (way, self.follower.identity.request());
            let opened = Stream::open((node.clone(), self.ids), way, silence, self.tell.clone(), now);
            self.streams.insert(node.clone(), opened);
        }
        if !self.streams.get_mut(&node).is_some_and(|stream| stream.send(&words, now)) {
            self.lose(&node);
        }
    }

    /// Whether there may be something to decide.
    fn take(&mut self, Told { node, stream, what }: Told) -> bool {
        let now = self.now();
        let event = if let What::Push(push) = &what { self.event_of(push) } else { None };
        // Of one that was given up.
        let Some(known) = self.streams.get_mut(&node).filter(|known| known.id == stream) else {
            return false;
        };
        match what {
            What::Push(push) => {
                let Follower { l1, events, .. } = &self.follower;
                // Under one lock: where the stream stands and what it has told are one thing for who looks at both.
                let mut recovery = self.follower.recovery.lock();
                let has_changed = self.follow.take(l1, &node, &push, known.answered(), now);
                recovery.heard(&push);
                drop(recovery);
                self.follower.awaited.heard(&push);
                if let Some(event) = event.filter(|_| has_changed) {
                    events.tell(|| event);
                }
                if matches!(push, Push::Heartbeat(_)) {
                    self.inherited.retain(|shard| l1.verified_at(*shard).is_none());
                    self.acknowledge(&node, now);
                }
                return false;
            }
            What::Reply(frame) => {
                known.answer();
                if let Frame::Map(shards) = &frame {
                    let begun: Option<Vec<_>> = shards.iter().map(read_begun).collect();
                    match begun {
                        Some(begun) => {
                            self.begin(&node, &begun, now);
                            let behind = shards.iter().zip(begun).filter(|((_, reply), _)| is_behind(reply));
                            behind.filter_map(|(_, (_, begun))| begun).for_each(|begun| self.probe(begun));
                        }
                        None => self.lose(&node),
                    }
                } else if let Some(error) = frame.as_error() {
                    self.refused(Doing::Subscribing, error.into_owned());
                    self.lose(&node);
                }
            }
            What::Unnamed(error) => self.refused(Doing::Identifying, error),
            What::Lost => self.lose(&node),
        }
        true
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

    /// Asks the next question.
    fn acknowledge(&mut self, node: &Node, now: Duration) {
        let Some(stream) = self.streams.get_mut(node).filter(|stream| stream.is_idle()) else { return };
        let cursors = self.follow.followed_at(node).filter_map(|shard| self.follower.l1.cursor(shard));
        let mut words = vec!["INVALIDATIONS".to_owned(), "ACK".to_owned()];
        words.extend(cursors.map(|cursor: Position| cursor.to_string()));
        if words.len() > 2 && !stream.send(&words, now) {
            self.lose(node);
        }
    }
}

/// Of the reply to SUBSCRIBE: `shard => [status, lineage, index, epoch, [first last ...], address]`
fn read_begun((shard, begun): &(Frame, Frame)) -> Option<(u32, Option<Subscribed>)> {
    let (Frame::Integer(shard), Frame::Array(parts)) = (shard, begun) else { return None };
    let shard = u32::try_from(*shard).ok()?;
    let [status, Frame::Integer(lineage), Frame::Integer(index), Frame::Integer(epoch), slots, ..] =
        parts.as_slice()
    else {
        return None;
    };
    let start = match status.as_bytes()? {
        b"fresh" => Start::Fresh,
        b"resumed" | b"behind" => Start::Resumed,
        b"flush" => Start::Flush,
        _ => return Some((shard, None)),
    };
    let (lineage, index) = (u64::try_from(*lineage).ok()?, u64::try_from(*index).ok()?);
    let (epoch, slots) = (u64::try_from(*epoch).ok()?, read_ranges(slots)?);
    let position = Position { shard, lineage, index };
    // A history that has not begun has no positions.
    let begun = (lineage != 0).then_some(Subscribed { start, position, epoch, slots });
    Some((shard, begun))
}

/// Of one shard's part of that reply.
fn is_behind(begun: &Frame) -> bool {
    matches!(begun, Frame::Array(parts) if parts.first().and_then(Frame::as_bytes) == Some(b"behind"))
}

/// The reply to STATUS: `shard => {lineage, floor, ...}`
fn read_offers(frame: &Frame) -> Option<Vec<(u32, Offer)>> {
    let Frame::Map(shards) = frame else { return None };
    let number = |fields: &[(Frame, Frame)], name: &[u8]| {
        let (_, value) = fields.iter().find(|(field, _)| field.as_bytes() == Some(name))?;
        let Frame::Integer(value) = value else { return None };
        u64::try_from(*value).ok()
    };
    let offer = |(shard, fields): &(Frame, Frame)| {
        let (Frame::Integer(shard), Frame::Map(fields)) = (shard, fields) else { return None };
        let (lineage, floor) = (number(fields, b"lineage")?, number(fields, b"floor")?);
        Some((u32::try_from(*shard).ok()?, Offer { lineage, floor }))
    };
    shards.iter().map(offer).collect()
}
