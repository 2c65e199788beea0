//! Requests that wait for an element: BLPOP and its kin, first come, first served.
//!
//! A key that is waited for has a queue, which is not replicated. A leader's has the [tickets](crate::blocking::tickets) of other
//! nodes' clients among its own. When the key gets elements, as many of its first waiters are *asked*: their requests are executed
//! like anybody's, which in a cluster means through the log, ahead of what else waits there. They find an element or nothing, and
//! never wait themselves; who finds nothing, since somebody was faster, keeps its place. Keys are looked at when somebody joins,
//! when somebody has been answered, whenever they change, and when the alarm of a waiter that claims idle entries rings.
//!
//! Joining and changes happen under the locks of the keys' slots, so nobody joins unseen behind an element that has just
//! come. It doesn't know connections: whoever waits leaves the queue by itself.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use hashbrown::HashMap;
use parking_lot::Mutex;
use slotcast_base::time::Millis;
use slotcast_command::blocking::awaited::Awaited;
use slotcast_command::spec::Command;
use slotcast_keyspace::effect::Effect;
use slotcast_keyspace::locked::Locked;
use slotcast_tracking::filter::Filter;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Proto;
use tokio::sync::{mpsc, oneshot, watch};

use crate::asker::{Asker, PieceReply};
use crate::blocking::turns::Turns;

/// Of the filter, in bytes.
const PLACES: usize = 4 << 10;

/// About the bytes that a key takes of somebody who waits for it, without its name: its entry in the map, and its queues.
const KEY_COST: usize = 200;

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
    owner: Owner,
    /// Only for one that claims: when an entry will have been idle for long enough. Changed with a slot of its keys locked.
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

/// The first in a group's queue that can claim an entry now. Sets the alarms of those that can later.
fn first_claimer<'q>(
    queue: &'q VecDeque<Arc<Waiter>>,
    locked: &Locked<'_>,
    key: &[u8],
) -> Option<&'q Arc<Waiter>> {
    let mut claimers = queue.iter().filter_map(|waiter| Some((waiter, waiter.awaited.claim?))).peekable();
    let idle_since = claimers.peek()?.0.awaited.idle_since(locked, key)?;
    let mut first = None;
    for (waiter, least) in claimers {
        let due = idle_since.saturating_add(least);
        if due > locked.now() {
            waiter.advance_alarm(due);
        } else {
            // The first may go away without the entry, and then no change tells the others.
            waiter.advance_alarm(locked.now() + RECHECK_MS);
            first = first.or(Some(waiter));
        }
    }
    first
}

/// By key, and by what competes there: who wants a list's elements doesn't stand in the way of others.
type Queues = HashMap<Box<[u8]>, Vec<VecDeque<Arc<Waiter>>>>;

/// See the module's documentation.
#[derive(Default)]
pub struct Waiters {
    /// Who waits, once for each key.
    count: AtomicUsize,
    /// Those of them that claim. Without any, no queue is walked for them.
    claimers: AtomicUsize,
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

    /// Whether nobody waits.
    pub fn is_empty(&self) -> bool {
        self.count.load(Relaxed) == 0
    }

    /// Somebody joins the queues of its keys.
    pub fn enter(&self, waiter: &Arc<Waiter>) {
        let mut queues = self.queues.lock();
        for key in &waiter.awaited.keys {
            let queues = queues.entry_ref(&**key).or_default();
            let same = |queue: &VecDeque<Arc<Waiter>>| {
                queue.front().is_some_and(|first| first.awaited.queue == waiter.awaited.queue)
            };
            match queues.iter_mut().find(|queue| same(queue)) {
                Some(queue) => queue.push_back(waiter.clone()),
                None => queues.push(VecDeque::from([waiter.clone()])),
            }
            self.filter.enter(self.hasher.hash_one(&**key));
            self.count.fetch_add(1, Relaxed);
            self.claimers.fetch_add(waiter.alarm.is_some().into(), Relaxed);
        }
    }

    /// Takes a waiter out of all queues, if it is there.
    fn remove(&self, queues: &mut Queues, waiter: &Arc<Waiter>) {
        for key in &waiter.awaited.keys {
            let Some(of_key) = queues.get_mut(key) else { continue };
            let place = of_key.iter().enumerate().find_map(|(at, queue)| {
                Some((at, queue.iter().position(|other| Arc::ptr_eq(other, waiter))?))
            });
            let Some((at, place)) = place else { continue };
            of_key[at].remove(place);
            if of_key[at].is_empty() {
                of_key.swap_remove(at);
            }
            if of_key.is_empty() {
                queues.remove(key);
            }
            self.filter.leave(self.hasher.hash_one(&**key));
            self.count.fetch_sub(1, Relaxed);
            self.claimers.fetch_sub(waiter.alarm.is_some().into(), Relaxed);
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
        }
    }

    /// A key has changed, or somebody has joined a queue there: as many of the first as it can serve are to be asked.
    pub fn look(&self, locked: &Locked<'_>, key: &[u8]) {
        let queues = self.queues.lock();
        let mut asked = Vec::new();
        for queue in queues.get(key).into_iter().flatten() {
            // Each reads behind an id of its own, or all want the same.
            let served = |waiter: &&Arc<Waiter>| waiter.awaited.served_by(locked, key);
            let count = if queue.front().is_some_and(|first| first.awaited.queue.is_empty()) {
                usize::MAX
            } else {
                queue.front().as_ref().map_or(0, served)
            };
            let first = queue.iter().take(count).filter(|waiter| count < usize::MAX || served(waiter) > 0);
            let claimer =
                if self.claimers.load(Relaxed) > 0 { first_claimer(queue, locked, key) } else { None };
            for waiter in first.chain(claimer) {
                match &waiter.owner {
                    // One that has not taken its last answer looks again when it does.
                    Owner::Here(asks) if asks.capacity() == 0 => {}
                    _ if waiter.is_asked.swap(true, Relaxed) => {}
                    Owner::Here(_) => asked.push(waiter.clone()),
                    Owner::Remote(turns, ticket) => turns.give(*ticket),
                }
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
                Effect::Key { key, .. } => self.look(locked, key),
                // SWAPDB may have brought keys.
                Effect::Flushed => self.keys().iter().for_each(|key| self.look(locked, key)),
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
