//! Requests that wait for an element: BLPOP and its kin, first come, first served.
//!
//! A key that is waited for has a queue, which is not replicated. A leader's has the [tickets](crate::blocking::tickets) of other
//! nodes' clients among its own. When the key gets elements, as many of its first waiters are *asked*: their requests are executed
//! like anybody's, which in a cluster means through the log, ahead of what else waits there. They find an element or nothing, and
//! never wait themselves; who finds nothing, since somebody was faster, keeps its place. Keys are looked at when somebody joins,
//! when somebody has been answered, whenever they change, and when the alarm of a waiter that claims idle entries rings.
//!
//! A waiter's own event looks only at the queues that it stands in, and a change only at those in its [`Scope`].
//!
//! Joining and changes happen under the locks of the keys' slots, so nobody joins unseen behind an element that has just
//! come. It doesn't know connections: whoever waits leaves the queue by itself.

use std::collections::{BTreeMap, VecDeque};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};

use hashbrown::HashMap;
use parking_lot::Mutex;
use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;
use slotcast_command::blocking::awaited::{Awaited, queue_of_group};
use slotcast_command::spec::Command;
use slotcast_keyspace::effect::{Effect, Scope};
use slotcast_keyspace::locked::Locked;
use slotcast_tracking::filter::Filter;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Proto;
use tokio::sync::{mpsc, oneshot, watch};

use crate::asker::{Asker, PieceReply};
use crate::blocking::queue::Queue;
use crate::blocking::turns::Turns;

/// Of the filter, in bytes.
const PLACES: usize = 4 << 10;

/// About the bytes that a key takes of somebody who waits for it, without its name: its entry in the map, and its queues.
const KEY_COST: usize = 350;

/// How often a waiter with an entry to claim is looked at in any case; the log's clock can also jump.
pub(super) const RECHECK_MS: Millis = 1000;

/// Brings a waiter the answer to its request, each time it is asked.
pub type Asks = mpsc::Receiver<oneshot::Receiver<PieceReply>>;

/// A request that waits.
pub struct Waiter {
    command: &'static Command,
    request: OwnedArgs,
    /// Who waits.
    pub asker: Asker,
    /// How it is answered.
    pub proto: Proto,
    /// For what.
    pub awaited: Awaited,
    /// Changed with the queues locked.
    is_asked: AtomicBool,
    /// Its number in the order of arrival, from 1 on. Set when it joins, with the queues locked.
    arrival: AtomicU64,
    owner: Owner,
    /// Only for one that claims: when an entry will have been idle for long enough. Put off only with the slots of its keys locked.
    pub(super) alarm: Option<watch::Sender<Option<Millis>>>,
}

/// Who is told when a waiter is asked.
enum Owner {
    /// Its connection.
    Here(mpsc::Sender<oneshot::Receiver<PieceReply>>),
    /// The node that has this ticket for it, and sends its request itself.
    Remote(Arc<Turns>, u64),
}

impl std::fmt::Debug for Waiter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.request.as_args())
    }
}

impl Waiter {
    /// One that has not joined yet, and where its answers come.
    pub fn new(
        (command, args): (&'static Command, Args<'_>),
        awaited: Awaited,
        asker: Asker,
        proto: Proto,
    ) -> (Arc<Self>, Asks) {
        let (asks, answers) = mpsc::channel(1);
        let alarm = awaited.claim.map(|_| watch::Sender::new(None));
        let (request, is_asked) = (OwnedArgs::from(args), AtomicBool::new(false));
        (
            Arc::new(Self {
                command,
                request,
                asker,
                proto,
                awaited,
                is_asked,
                arrival: AtomicU64::new(0),
                owner: Owner::Here(asks),
                alarm,
            }),
            answers,
        )
    }

    /// One that stands for another node's ticket.
    pub fn remote(
        (command, args): (&'static Command, Args<'_>),
        awaited: Awaited,
        turns: Arc<Turns>,
        ticket: u64,
    ) -> Arc<Self> {
        let (request, is_asked, owner) =
            (OwnedArgs::from(args), AtomicBool::new(false), Owner::Remote(turns, ticket));
        let alarm = awaited.claim.map(|_| watch::Sender::new(None));
        Arc::new(Self {
            command,
            request,
            asker: Asker::default(),
            proto: Proto::Resp2,
            awaited,
            is_asked,
            arrival: AtomicU64::new(0),
            owner,
            alarm,
        })
    }

    /// Its request.
    pub fn request(&self) -> (&'static Command, Args<'_>) {
        (self.command, self.request.as_args())
    }

    /// Its request, encoded.
    pub fn encoded(&self) -> &[u8] {
        self.request.encoded()
    }

    /// About the memory that it takes, in the queues too. The names of its keys are there twice more.
    pub fn memory(&self) -> usize {
        self.request.heap_bytes() + 2 * self.encoded().len() + self.awaited.keys.len() * KEY_COST
    }

    /// Tells it where the answer to its request will come. There is room: it is asked once at a time.
    pub fn ask(&self, answer: oneshot::Receiver<PieceReply>) {
        if let Owner::Here(asks) = &self.owner {
            let _ = asks.try_send(answer);
        }
    }

    /// It has its answer: there is nothing left to wait for.
    pub fn end(&self) {
        self.is_asked.store(false, Relaxed);
    }

    /// Whether there is something for it.
    pub fn finds(&self, locked: &Locked<'_>) -> bool {
        self.awaited.keys.iter().any(|key| self.awaited.finds(locked, key))
    }

    fn arrival(&self) -> u64 {
        self.arrival.load(Relaxed)
    }

    fn rank(&self, key: &[u8]) -> Rank {
        (self.awaited.reads_behind(key).unwrap_or(StreamId::MIN), self.arrival())
    }

    pub(super) fn set_alarm(&self, due: Option<Millis>) {
        if let Some(alarm) = &self.alarm {
            alarm.send_replace(due);
        }
    }

    /// Sets its alarm, unless that rings sooner.
    fn advance_alarm(&self, due: Millis) {
        if self.alarm.as_ref().is_some_and(|alarm| alarm.borrow().is_none_or(|set| due < set)) {
            self.set_alarm(Some(due));
        }
    }
}

/// The id behind which an XREAD reads, and then the arrival. In this order, the waiters that a key can serve come first.
type Rank = (StreamId, u64);

/// The waiters of one key that have the same [`Awaited::queue`].
#[derive(Default)]
struct Competitors {
    queue: Queue<Rank, Arc<Waiter>>,
    /// Those that claim, by their least idle time and their arrival. The first keeps the alarm for all.
    claimers: BTreeMap<(Millis, u64), Arc<Waiter>>,
}

impl Competitors {
    /// False if the waiter is there already: it names the key twice.
    fn insert(&mut self, key: &[u8], waiter: &Arc<Waiter>) -> bool {
        if let Some(least) = waiter.awaited.claim {
            self.claimers.insert((least, waiter.arrival()), waiter.clone());
        }
        self.queue.insert(waiter.rank(key), waiter.clone())
    }

    /// False if the waiter was not there.
    fn remove(&mut self, key: &[u8], waiter: &Waiter) -> bool {
        if let Some(place) = waiter.awaited.claim.map(|least| (least, waiter.arrival()))
            && self.claimers.remove(&place).is_some()
            && let Some((_, next)) = self.claimers.first_key_value().filter(|(next, _)| **next > place)
        {
            // The key may not be locked here. The next claimer's alarm rings at once, and finds the right time itself.
            next.advance_alarm(0);
        }
        self.queue.remove(waiter.rank(key))
    }

    /// Adds the waiters whose turn has come to `called`.
    fn look(&mut self, locked: &Locked<'_>, key: &[u8], called: &mut Vec<Arc<Waiter>>) {
        let count = self.queue.first().map_or(0, |first| first.awaited.served_by(locked, key));
        // Each reads behind an id of its own, or all want the same.
        let has_turn = |position, waiter: &Arc<Waiter>| {
            position < count
                && (!waiter.awaited.queue.is_empty() || waiter.awaited.served_by(locked, key) > 0)
        };
        self.queue.advance(has_turn, |waiter| called.push(waiter.clone()));
        self.call_claimers(locked, key, called);
    }

    /// The same for those that can claim an entry now. Sets the alarm.
    fn call_claimers(&self, locked: &Locked<'_>, key: &[u8], called: &mut Vec<Arc<Waiter>>) {
        let Some(((least, _), keeper)) = self.claimers.first_key_value() else { return };
        let Some(idle_since) = keeper.awaited.idle_since(locked, key) else { return };
        let due = idle_since.saturating_add(*least);
        // The waiter that is asked may go away without the entry, and then no change tells the others.
        keeper.advance_alarm(if due > locked.now() { due } else { locked.now() + RECHECK_MS });
        let first_of_each_idle_time =
            std::iter::successors(self.claimers.first_key_value(), |((least, _), _)| {
                self.claimers.range((*least, u64::MAX)..).next()
            });
        let mut firsts: Vec<_> = first_of_each_idle_time
            .take_while(|((least, _), _)| idle_since.saturating_add(*least) <= locked.now())
            .collect();
        firsts.sort_unstable_by_key(|(_, waiter)| waiter.arrival());
        // The answer to a claimer that is asked already brings the next look.
        let Some(&(&(least, arrival), first)) =
            firsts.first().filter(|(_, first)| !first.is_asked.load(Relaxed))
        else {
            return;
        };
        // Those with the same idle time and count go with it, unless they would overtake one with another.
        let next_other = firsts.get(1).map_or(u64::MAX, |(_, waiter)| waiter.arrival());
        let alike = self.claimers.range((least, arrival)..(least, next_other));
        let alike = alike.take_while(|(_, waiter)| waiter.awaited.count() == first.awaited.count());
        let claims = first.awaited.claims(locked, key).into_iter().flatten();
        called.extend(alike.zip(claims).map(|((_, waiter), _)| waiter.clone()));
    }
}

/// By key, and by what competes there: who wants a list's elements doesn't stand in the way of others.
type Queues = HashMap<Box<[u8]>, HashMap<Arc<[u8]>, Box<Competitors>>>;

/// Visits the queues of a waiter's keys, in which it may be called once more.
fn recall(queues: &mut Queues, waiter: &Waiter, mut visit: impl FnMut(&[u8], &mut Competitors)) {
    for key in &waiter.awaited.keys {
        if let Some(competitors) =
            queues.get_mut(key).and_then(|of_key| of_key.get_mut(&waiter.awaited.queue))
        {
            if !waiter.is_asked.load(Relaxed) {
                competitors.queue.recall(waiter.rank(key));
            }
            visit(key, competitors);
        }
    }
}

/// See the module's documentation.
#[derive(Default)]
pub struct Waiters {
    /// Who waits, once for each key.
    count: AtomicUsize,
    /// How many have ever joined.
    arrivals: AtomicU64,
    /// The keys.
    filter: Filter<PLACES>,
    hasher: foldhash::fast::RandomState,
    queues: Mutex<Queues>,
    /// Those whose turn has come.
    due: Mutex<VecDeque<Arc<Waiter>>>,
    has_due: AtomicBool,
}

impl Waiters {
    /// Whether somebody may wait for this key. Takes no lock; asked with the key's slot locked.
    #[inline]
    pub fn may_want(&self, key: &[u8]) -> bool {
        self.count.load(Relaxed) > 0 && self.filter.may_hold(self.hasher.hash_one(key))
    }

    /// Whether somebody waits at a key for what a request would take from it.
    pub fn has_competitor(&self, key: &[u8], awaited: &Awaited) -> bool {
        self.may_want(key)
            && self.queues.lock().get(key).is_some_and(|of_key| of_key.contains_key(&awaited.queue))
    }

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }

    /// Somebody joins the queues of its keys.
    pub fn enter(&self, waiter: &Arc<Waiter>) {
        let mut queues = self.queues.lock();
        waiter.arrival.store(self.arrivals.fetch_add(1, Relaxed) + 1, Relaxed);
        for key in &waiter.awaited.keys {
            let of_key = queues.entry(key[..].into()).or_default();
            if of_key.entry(waiter.awaited.queue.clone()).or_default().insert(key, waiter) {
                self.filter.enter(self.hasher.hash_one(&**key));
                self.count.fetch_add(1, Relaxed);
            }
        }
    }

    /// Takes a waiter out of all queues, if it is there.
    fn remove(&self, queues: &mut Queues, waiter: &Waiter) {
        for key in &waiter.awaited.keys {
            let Some(of_key) = queues.get_mut(key) else { continue };
            let Some(competitors) = of_key.get_mut(&waiter.awaited.queue) else { continue };
            if !competitors.remove(key, waiter) {
                continue;
            }
            if competitors.queue.first().is_none() {
                of_key.remove(&waiter.awaited.queue);
            }
            if of_key.is_empty() {
                queues.remove(key);
            }
            self.filter.leave(self.hasher.hash_one(&**key));
            self.count.fetch_sub(1, Relaxed);
        }
    }

    /// A waiter gives up; false: it was asked just now, and its answer is on its way.
    pub fn leave(&self, waiter: &Arc<Waiter>) -> bool {
        let mut queues = self.queues.lock();
        let leaves = !waiter.is_asked.load(Relaxed);
        if leaves {
            self.remove(&mut queues, waiter);
        }
        leaves
    }

    /// Nobody will take its answer any more.
    pub fn forget(&self, waiter: &Arc<Waiter>) {
        self.remove(&mut self.queues.lock(), waiter);
    }

    /// Its request is executed: it has what it wanted, or goes on waiting.
    pub fn answered(&self, waiter: &Arc<Waiter>, is_served: bool) {
        let mut queues = self.queues.lock();
        if is_served {
            // Until it has its answer it counts as asked: who gives up now must still take the element, and put it back.
            self.remove(&mut queues, waiter);
        } else {
            waiter.is_asked.store(false, Relaxed);
            recall(&mut queues, waiter, |_, _| {});
        }
    }

    /// Asks as many first waiters as can be served in the queues that this one stands in, or has just left.
    pub(super) fn look_for(&self, locked: &Locked<'_>, waiter: &Waiter) {
        let mut queues = self.queues.lock();
        let mut called = Vec::new();
        recall(&mut queues, waiter, |key, competitors| competitors.look(locked, key, &mut called));
        self.ask(called);
    }

    /// The same for the queues that the change of a key concerns.
    fn look(&self, locked: &Locked<'_>, key: &[u8], scope: &Scope) {
        let mut queues = self.queues.lock();
        let Some(of_key) = queues.get_mut(key) else { return };
        let mut called = Vec::new();
        match scope {
            Scope::All => {
                for competitors in of_key.values_mut() {
                    competitors.look(locked, key, &mut called);
                }
            }
            Scope::Group(group) => {
                if let Some(competitors) = of_key.get_mut(&queue_of_group(group)) {
                    competitors.look(locked, key, &mut called);
                }
            }
            Scope::Nobody => {}
        }
        self.ask(called);
    }

    /// Gives waiters their turns, in their order of arrival. The queues are locked.
    fn ask(&self, mut called: Vec<Arc<Waiter>>) {
        called.sort_unstable_by_key(|waiter| waiter.arrival());
        let mut asked = Vec::new();
        for waiter in called {
            match &waiter.owner {
                // One that has not taken its last answer looks again when it does.
                Owner::Here(asks) if asks.capacity() == 0 => {}
                _ if waiter.is_asked.swap(true, Relaxed) => {}
                Owner::Here(_) => asked.push(waiter),
                Owner::Remote(turns, ticket) => turns.give(*ticket),
            }
        }
        if !asked.is_empty() {
            self.due.lock().extend(asked);
            self.has_due.store(true, Relaxed);
        }
    }

    /// What has changed, under the locks of the slots concerned.
    #[inline]
    pub fn observe(&self, locked: &Locked<'_>, effects: &[Effect]) {
        if self.count.load(Relaxed) == 0 {
            return;
        }
        for effect in effects {
            match effect {
                Effect::Key { key, scope, .. } => self.look(locked, key, scope),
                // SWAPDB may have brought keys.
                Effect::Flushed => self.keys().iter().for_each(|key| self.look(locked, key, &Scope::All)),
            }
        }
    }

    /// The keys that are waited for.
    fn keys(&self) -> Vec<Box<[u8]>> {
        self.queues.lock().keys().cloned().collect()
    }

    /// Whether somebody's turn has come.
    #[inline]
    pub fn has_due(&self) -> bool {
        self.has_due.load(Relaxed)
    }

    /// Takes out the next whose turn has come.
    pub fn next(&self) -> Option<Arc<Waiter>> {
        let mut due = self.due.lock();
        let next = due.pop_front();
        self.has_due.store(!due.is_empty(), Relaxed);
        next
    }
}
