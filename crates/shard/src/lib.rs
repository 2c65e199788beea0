//! A shard on this node: its keyspace, and how requests reach it.
//!
//! Reads run at once, on the thread that asks, under their slot's lock. Writes either run at once too (single-node
//! mode) or become a [`log::proposal`] that the group's log orders and [`apply::machine`] applies, here and on every other
//! copy, replying where the request came from. [`log::proposer`] gathers the writes of all connections into few entries;
//! [`removal`] takes out what has expired or is evicted.
//!
//! A shard doesn't know connections, sessions, routing or tracking. Whoever wants to hear of effects gives it an
//! [`observer::Observer`].
//!
//! A part of the slotcast server, without a stable API.

pub mod across;
pub mod apply;
pub mod asker;
pub mod blocking;
pub mod fills;
pub mod forwarding;
mod history;
pub mod import;
pub mod log;
pub mod migration;
pub mod observer;
mod probing;
mod removal;
pub mod reply_size;
pub mod script;
mod shift;
pub mod stamp;
pub mod stopwatch;
pub mod two_phase;
pub mod unit;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use arc_swap::{ArcSwapOption, Guard};
use parking_lot::Mutex;
use slotcast_base::id::{GroupId, TransferId};
use slotcast_base::time::{Clock, Millis};
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::databases::Databases;
use slotcast_keyspace::effect::{Audience, Nobody};
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::overlay::Spare;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

use crate::apply::samples::Samples;
use crate::apply::sizes::{Latest, Sizes};
use crate::blocking::remote::Sessions;
use crate::blocking::tickets::Tickets;
use crate::blocking::waiters::Waiters;
use crate::fills::backlog::Backlog;
use crate::forwarding::kept::Kept;
use crate::forwarding::outbound::Outbound;
use crate::forwarding::tag::Marks;
use crate::history::History;
use crate::log::proposer::Proposer;
use crate::log::selection::Selection;
use crate::migration::departure::Departure;
use crate::migration::ownership::Ownership;
use crate::observer::Observer;
use crate::stamp::Stamper;
use crate::two_phase::holds::Holds;

/// Messages of other nodes' reads that a shard executes at once. Further ones wait for their turn.
const REMOTE_READERS: usize = 4;

/// A shard's copy on this node.
pub struct Shard {
    /// Its group.
    pub id: GroupId,
    /// Its keys.
    pub keyspace: Arc<Keyspace>,
    /// Who hears of effects.
    pub observer: Arc<dyn Observer>,
    /// Where it stands.
    pub history: Arc<History>,
    /// Which slots it serves.
    pub ownership: Ownership,
    /// Which of them transactions across shards hold.
    pub holds: Arc<Holds>,
    /// What is still to be brought over of slots that are about to leave it. Held while an entry is applied.
    pub departure: Mutex<Option<Departure>>,
    /// Its time and its seeds.
    pub stamp: Arc<Stamper>,
    /// How writes go through the group's log; none in single-node mode, and none yet while the group is starting.
    proposer: Arc<ArcSwapOption<Proposer>>,
    /// On a leader: the SETs that are acknowledged and not yet applied.
    pub fills: Arc<Backlog>,
    /// What this node has forwarded to the leader.
    pub outbound: Arc<Outbound>,
    /// The forwarded writes, of all nodes, that count no more.
    pub marks: Mutex<Marks>,
    /// The replies to those whose senders have no replica.
    pub kept: Mutex<Kept>,
    /// The last transfer that has brought slots, and how many bytes.
    pub arrived: Mutex<(TransferId, i64)>,
    /// The bytes that evictions have freed in this database. The task that evicts takes the count, to pace writes by it.
    pub evicted_bytes: AtomicU64,
    /// Who waits for elements of its keys.
    pub waiters: Waiters,
    /// Wakes their connections while changes no longer reach this replica.
    pub stalled: Arc<Notify>,
    /// On a leader: which of them are other nodes'.
    pub remote_sessions: Sessions,
    /// On a leader: a permit for each worker that reads for other nodes.
    pub remote_readers: Arc<Semaphore>,
    /// On a stand-in: this node's requests that wait in the leader's queues.
    pub tickets: Arc<Tickets>,
    /// On a leader: where the last scripts have run.
    spare: Mutex<Option<Spare>>,
    /// The seed of the last entry whose condition was fulfilled.
    last_fulfilled: AtomicU64,
    /// What it is compared with the other replicas by.
    pub samples: Samples,
    /// What its memory is compared with theirs by.
    sizes: Sizes,
    /// Its further databases.
    databases: Databases<Shard>,
}

impl Audience for Shard {
    fn cares_for(&self, key: &[u8]) -> bool {
        self.waiters.may_want(key) || self.observer.cares_for(key)
    }
}

impl Shard {
    /// A shard with an empty keyspace. `seed` starts its random choices.
    pub fn new(id: GroupId, observer: Arc<dyn Observer>, clock: Clock, seed: u64) -> Self {
        Self::with_keyspace(id, Arc::default(), observer, clock, seed)
    }

    /// The same with a given keyspace, which must be empty.
    pub fn with_keyspace(
        id: GroupId,
        keyspace: Arc<Keyspace>,
        observer: Arc<dyn Observer>,
        clock: Clock,
        seed: u64,
    ) -> Self {
        Self::around(keyspace, Outbound::new(id, seed, false), (id, observer), (clock, seed))
    }

    /// What stands for a shard of which this node has no replica that could serve: all is relayed to the leader. Its keyspace stays
    /// empty, so all of them can share one.
    pub fn stand_in(id: GroupId, empty: Arc<Keyspace>, clock: Clock, seed: u64) -> Self {
        Self::around(empty, Outbound::new(id, seed, true), (id, Arc::new(Nobody)), (clock, seed))
    }

    fn around(
        keyspace: Arc<Keyspace>,
        outbound: Outbound,
        (id, observer): (GroupId, Arc<dyn Observer>),
        (clock, seed): (Clock, u64),
    ) -> Self {
        let outbound = Arc::new(outbound);
        Self {
            id,
            observer,
            history: Arc::new(History::of(keyspace.lineage.clone(), seed)),
            keyspace,
            ownership: Ownership::default(),
            holds: Arc::default(),
            departure: Mutex::default(),
            stamp: Arc::new(Stamper::new(clock, seed)),
            proposer: Arc::default(),
            fills: Arc::default(),
            tickets: Arc::new(Tickets::new(outbound.clone())),
            outbound,
            marks: Mutex::default(),
            kept: Mutex::default(),
            arrived: Mutex::default(),
            evicted_bytes: AtomicU64::default(),
            waiters: Waiters::default(),
            stalled: Arc::default(),
            remote_sessions: Sessions::default(),
            remote_readers: Arc::new(Semaphore::new(REMOTE_READERS)),
            spare: Mutex::default(),
            last_fulfilled: AtomicU64::default(),
            samples: Samples::default(),
            sizes: Sizes::default(),
            databases: Databases::default(),
        }
    }

    /// The way through the log, if there is one.
    pub fn proposer(&self) -> Option<Arc<Proposer>> {
        self.proposer.load_full()
    }

    /// The same for a moment, without touching a counter that all threads share.
    pub fn lend_proposer(&self) -> Guard<Option<Arc<Proposer>>> {
        self.proposer.load()
    }

    /// Whether what was read here up to `now` is current, by the lease of its group.
    pub fn is_leased(&self, now: Instant) -> bool {
        self.proposer.load().as_ref().is_some_and(|proposer| proposer.lease().is_valid(now))
    }

    /// Whether its member has stopped for good: its disk has failed, or its state is wrong.
    pub fn has_failed(&self) -> bool {
        self.proposer().is_some_and(|proposer| proposer.group().state().borrow().failed.is_some())
    }

    /// What its keys took at recent entries.
    pub fn latest_sizes(&self) -> Latest {
        self.sizes.latest(&self.keyspace, &self.history)
    }

    /// The copy is given up. Its group knows the shard as the shard knows its group: neither would ever be freed.
    pub fn detach(&self) {
        self.proposer.store(None);
    }

    /// What stands in front of a unit for this database that names no other.
    pub fn selection(&self) -> Selection {
        Selection { database: self.keyspace.number, count: 1 }
    }

    /// Whether requests may use a slot now: it is served, and no transaction holds it.
    #[inline]
    pub fn admits(&self, slot: u16) -> bool {
        self.ownership.serves(slot) && !self.holds.has(slot)
    }

    /// Of what a request needs, a slot that is not [admitted](Shard::admits).
    #[inline]
    pub fn unavailable(&self, needs: &Needs) -> Option<u16> {
        self.ownership.missing(needs).or_else(|| self.holds.first_of(needs))
    }

    /// Locks slots for a read at `now`.
    pub fn lock(&self, needs: &Needs, now: Millis) -> Locked<'_> {
        let mut locked = Locked::new(&self.keyspace, needs, now, self.stamp.seed(), &Nobody);
        self.take_time_again(&mut locked);
        locked
    }

    /// For what does not come out of the log: a shift may have had the locks since it took its time.
    #[inline]
    fn take_time_again(&self, locked: &mut Locked<'_>) {
        if self.stamp.was_shifted() {
            locked.set_now(self.stamp.now());
        }
    }
}
