//! Queues in which requests wait for a taken lock as parked tasks, without a thread.
//!
//! A request [probes](Keyspace::probe) its locks before it has any effect. If one is taken, the request joins that lock's queue, and
//! begins again when it is the head and the lock is free. Only the head polls the lock, so unlocking has nobody to wake.
//!
//! A probe is advice, and takes no lock. A request that loses a race behind its probe blocks its thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use slotcast_event_loop::has_stalled;
use slotcast_wire::slot::SLOTS;
use tokio::sync::OwnedMutexGuard;

use crate::Keyspace;
use crate::lock_queue::{Lock, Queue};
use crate::locked::Needs;
use crate::snapshot::backlog::holds_up_writers;

/// Looks at a lock before a probe calls it taken. An ordinary command ends within them.
const SPINS: usize = 200;
/// Between two looks of a queue's head, at least.
const POLL: Duration = Duration::from_millis(1);
/// The same for each queue of the process, which bounds the cost of polling while one command holds all slots.
const POLL_PER_QUEUE: Duration = Duration::from_micros(50);
/// A head that has polled for so long may be missing the gaps between consecutive holders.
const STARVATION: Duration = Duration::from_millis(10);
/// The longest that a holder [gives way](Keyspace::give_way) to starved queues.
const MAX_YIELD: Duration = Duration::from_millis(50);
/// A request that has parked so often blocks its thread: its locks may never be free all at once. It stays the head of its
/// queue meanwhile, so a queue takes one thread at most.
const MAX_PARKS: u8 = 8;

/// The queues of all keyspaces.
static QUEUES: AtomicU32 = AtomicU32::new(0);

/// Whether requests have to probe. A slow holder stalls a thread of the loop: its own, or that of its first waiter.
#[inline]
pub fn is_contended() -> bool {
    has_stalled() || QUEUES.load(Relaxed) > 0
}

impl Needs {
    /// The locks that [`Locked::new`](crate::locked::Locked::new) takes.
    pub fn locks(&self) -> impl Iterator<Item = Lock> {
        let (gate, named, range) = match self {
            Needs::Nothing => (None, &[][..], 0..0),
            Needs::Slot(slot) => (None, std::slice::from_ref(slot), 0..0),
            Needs::Slots(slots) => (Some(Lock::SharedGate), &slots[..], 0..0),
            Needs::AtLeast(slots) => (Some(Lock::ExclusiveGate), &slots[..], 0..0),
            Needs::Everything => (Some(Lock::SharedGate), &[][..], 0..SLOTS as u16),
        };
        gate.into_iter().chain(named.iter().copied().chain(range).map(Lock::Slot))
    }
}

/// Whom a request lets go first.
#[derive(Clone, Copy)]
pub enum Priority<'a> {
    /// The holders of its locks, and the requests that those have delayed.
    New,
    /// Only the holders.
    AheadOfQueues,
    /// Only the holders of other locks than the one that it has waited for.
    Head(&'a QueueHead),
}

impl<'a> Priority<'a> {
    /// Of a request that may have waited.
    pub fn of(head: Option<&'a QueueHead>) -> Self {
        head.map_or(Priority::New, Priority::Head)
    }
}

/// A lock that a probe has found taken.
#[derive(Clone)]
pub struct TakenLock {
    keyspace: Arc<Keyspace>,
    lock: Lock,
    /// How often the request has parked before.
    parks: u8,
}

/// A request's place in a queue, until it is dropped.
struct Waiter {
    taken: TakenLock,
    queue: Arc<Queue>,
}

/// The first place in a queue. The others wait until it is dropped, so it is kept for one request and across no other wait.
pub struct QueueHead {
    waiter: Waiter,
    _guard: OwnedMutexGuard<()>,
}

impl TakenLock {
    /// Waits behind earlier requests until the lock is free. Dropping the future leaves the queue.
    pub async fn wait(&self) -> QueueHead {
        let waiter = self.join();
        let guard = waiter.queue.head.clone().lock_owned().await;
        let since = tokio::time::Instant::now();
        while self.keyspace.is_taken(self.lock) {
            waiter.queue.note_taken();
            waiter.queue.is_starved.store(since.elapsed() >= STARVATION, Relaxed);
            tokio::time::sleep(POLL.max(POLL_PER_QUEUE * QUEUES.load(Relaxed))).await;
        }
        waiter.queue.is_starved.store(false, Relaxed);
        QueueHead { waiter, _guard: guard }
    }

    fn join(&self) -> Waiter {
        let mut queues = self.keyspace.parked.0.lock();
        let queue = queues.entry(self.lock).or_default().clone();
        if queue.joined.fetch_add(1, Relaxed) == 0 {
            QUEUES.fetch_add(1, Relaxed);
        }
        if self.keyspace.stays_taken(self.lock) {
            queue.note_taken();
        }
        Waiter { taken: self.clone(), queue }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut queues = self.taken.keyspace.parked.0.lock();
        if self.queue.left.fetch_add(1, Relaxed) + 1 == self.queue.joined.load(Relaxed) {
            queues.remove(&self.taken.lock);
            QUEUES.fetch_sub(1, Relaxed);
        }
    }
}

impl Keyspace {
    /// Finds the first of `locks` that a request would have to wait for.
    pub fn probe(
        self: &Arc<Self>,
        locks: impl IntoIterator<Item = Lock>,
        priority: Priority<'_>,
    ) -> Result<(), TakenLock> {
        let awaited = if let Priority::Head(head) = priority { Some(&head.waiter.taken) } else { None };
        let parks = awaited.map_or(0, |awaited| awaited.parks + 1);
        if parks >= MAX_PARKS {
            return Ok(());
        }
        let own = awaited.filter(|awaited| Arc::ptr_eq(&awaited.keyspace, self)).map(|awaited| awaited.lock);
        let yields = matches!(priority, Priority::New) && QUEUES.load(Relaxed) > 0;
        let obstacle = |lock| {
            let queue = if yields { self.queue_ahead_of(lock) } else { None };
            queue.or_else(|| self.stays_taken(lock).then_some(lock))
        };
        match locks.into_iter().filter(|lock| Some(*lock) != own).find_map(obstacle) {
            Some(lock) => Err(TakenLock { keyspace: self.clone(), lock, parks }),
            None => Ok(()),
        }
    }

    /// The queue that a new request for `lock` has to join, even if that lock is free.
    fn queue_ahead_of(&self, lock: Lock) -> Option<Lock> {
        let queues = self.parked.0.lock();
        // Requests that share the gate may overlap for ever.
        if lock == Lock::SharedGate
            && queues.get(&Lock::ExclusiveGate).is_some_and(|queue| queue.is_starved.load(Relaxed))
        {
            return Some(Lock::ExclusiveGate);
        }
        queues.get(&lock)?.has_precedence().then_some(lock)
    }

    /// Lets starved requests go first. Apply and long scripts cannot park, and take a lock again right after they have freed it.
    #[inline]
    pub fn give_way(&self, needs: &Needs) {
        if QUEUES.load(Relaxed) > 0 {
            self.wait_for_starved(needs);
        }
    }

    #[cold]
    fn wait_for_starved(&self, needs: &Needs) {
        let until = Instant::now() + MAX_YIELD;
        let has_gate = !matches!(needs, Needs::Nothing | Needs::Slot(_));
        for lock in needs.locks().chain(has_gate.then_some(Lock::ExclusiveGate)) {
            let Some(queue) = self.parked.0.lock().get(&lock).cloned() else { continue };
            // Waiting helps nobody while a third party holds the lock.
            if !self.is_taken(lock) && queue.is_starved.swap(false, Relaxed) {
                while queue.has_precedence() && Instant::now() < until {
                    std::thread::sleep(POLL);
                }
            }
        }
    }

    fn stays_taken(&self, lock: Lock) -> bool {
        for _ in 0..SPINS {
            if !self.is_taken(lock) {
                return false;
            }
            std::hint::spin_loop();
        }
        true
    }

    fn is_taken(&self, lock: Lock) -> bool {
        match lock {
            Lock::Slot(slot) => self.slots[usize::from(slot) % SLOTS].slot.is_locked(),
            Lock::SharedGate => self.gate.is_locked_exclusive(),
            Lock::ExclusiveGate => self.gate.is_locked(),
            Lock::SnapshotBuffer => holds_up_writers(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Waker};

    use tokio::runtime::{Builder, Runtime};

    use super::*;

    fn runtime() -> Runtime {
        Builder::new_current_thread().enable_time().build().unwrap()
    }

    fn is_pending(wait: Pin<&mut impl Future>) -> bool {
        wait.poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }

    #[test]
    fn delayed_requests_go_first_and_in_order_and_then_the_queue_ends() {
        let runtime = runtime();
        let _entered = runtime.enter();
        let keyspace = Arc::new(Keyspace::new());
        let probe = |slot| keyspace.probe([Lock::Slot(slot)], Priority::New);
        let held = keyspace.lock(7);
        let taken = probe(7).unwrap_err();
        let mut first = pin!(taken.wait());
        let mut cancelled = Box::pin(taken.wait());
        assert!(is_pending(first.as_mut()) && is_pending(cancelled.as_mut()));
        drop(held);
        drop(cancelled);
        assert!(probe(7).is_err() && probe(8).is_ok());

        let mut late = pin!(taken.wait());
        let head = runtime.block_on(first);
        assert!(is_pending(late.as_mut()));
        assert!(keyspace.probe([Lock::Slot(7)], Priority::Head(&head)).is_ok());
        drop(head);
        assert!(probe(7).is_ok(), "no holder has delayed the last waiter");
        drop(runtime.block_on(late));
        assert!(keyspace.parked.0.lock().is_empty());
    }

    #[test]
    fn no_new_request_shares_the_gate_past_a_starved_one() {
        let runtime = runtime();
        let _entered = runtime.enter();
        let keyspace = Arc::new(Keyspace::new());
        let _shared = keyspace.gate.read();
        let taken = keyspace.probe([Lock::ExclusiveGate], Priority::New).unwrap_err();
        assert!(keyspace.probe([Lock::SharedGate], Priority::New).is_ok());
        let mut wait = pin!(taken.wait());
        assert!(is_pending(wait.as_mut()));
        runtime.block_on(tokio::time::sleep(2 * STARVATION));
        assert!(is_pending(wait.as_mut()));
        assert!(keyspace.probe([Lock::SharedGate], Priority::New).is_err());
    }

    #[test]
    fn a_request_whose_slots_are_never_free_together_stops_parking() {
        let runtime = runtime();
        let keyspace = Arc::new(Keyspace::new());
        let mut head = None;
        for parks in 0..=MAX_PARKS {
            let held = keyspace.lock(u16::from(parks % 2));
            let probed = keyspace.probe([0, 1].map(Lock::Slot), Priority::of(head.take().as_ref()));
            drop(held);
            assert_eq!(probed.is_ok(), parks == MAX_PARKS);
            head = probed.err().map(|taken| runtime.block_on(taken.wait()));
        }
    }
}
