//! openraft's watch channel, waking its receivers in the order they began to wait.
//!
//! tokio's own wakes them in random order (it spreads them over buckets), which is good for many threads and makes
//! a simulation unrepeatable: two followers' streams would be woken now in this order, now in that.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, Waker};

use openraft::async_runtime::watch::{self, RecvError, SendError};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use smallvec::SmallVec;

/// The kind of channel.
pub struct OrderedWatch;

/// Sets the value. Cloneable; when the last one is gone, receivers hear so.
pub struct Sender<T>(Arc<Shared<T>>);

/// Sees the value and its changes.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: usize,
}

struct Shared<T> {
    value: RwLock<T>,
    /// Counts the changes; moves under the value's write lock and the waiters' lock.
    version: AtomicUsize,
    waiters: Mutex<Waiters<T>>,
    senders: AtomicUsize,
    receivers: AtomicUsize,
}

type IsNews<T> = Box<dyn FnMut(&T) -> bool + Send>;

struct Waiters<T> {
    /// At most one for each receiver, with its ticket.
    wakers: SmallVec<(u64, Waker), 2>,
    tickets: u64,
    is_news: Option<IsNews<T>>,
}

/// One call's place among the waiters.
struct Wait<'a, T> {
    shared: &'a Shared<T>,
    seen: usize,
    ticket: Option<u64>,
}

impl<T> Wait<'_, T> {
    /// The new version, if there is one; an error if none can come.
    fn outcome(&self) -> Poll<Result<usize, RecvError>> {
        // Before the version: the last sender may send and go on another thread.
        let is_closed = self.shared.senders.load(Ordering::Acquire) == 0;
        match self.shared.version.load(Ordering::Acquire) {
            version if version != self.seen => Poll::Ready(Ok(version)),
            _ if is_closed => Poll::Ready(Err(RecvError(()))),
            _ => Poll::Pending,
        }
    }

    fn poll(&mut self, waker: &Waker) -> Poll<Result<usize, RecvError>> {
        if let ready @ Poll::Ready(_) = self.outcome() {
            return ready;
        }
        let mut waiters = self.shared.waiters.lock();
        // Again under the lock, so that no change slips in before the waker is listed.
        if let ready @ Poll::Ready(_) = self.outcome() {
            return ready;
        }
        if let Some((_, listed)) = waiters.wakers.iter_mut().find(|(ticket, _)| Some(*ticket) == self.ticket)
        {
            listed.clone_from(waker);
        } else {
            waiters.tickets += 1;
            let ticket = waiters.tickets;
            waiters.wakers.push((ticket, waker.clone()));
            self.ticket = Some(ticket);
        }
        Poll::Pending
    }
}

impl<T> Drop for Wait<'_, T> {
    fn drop(&mut self) {
        // Whoever ends the wait takes all wakers.
        let Some(ticket) = self.ticket.filter(|_| self.outcome().is_pending()) else { return };
        let mut waiters = self.shared.waiters.lock();
        let place = waiters.wakers.iter().position(|(listed, _)| *listed == ticket);
        let waker = place.map(|place| waiters.wakers.remove(place));
        // The last waker of a task may take the task along, with its other waits.
        drop(waiters);
        drop(waker);
    }
}

impl<T> Sender<T> {
    fn modify(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        let mut waiters = self.0.waiters.lock();
        if waiters.is_news.as_mut().is_none_or(|is_news| is_news(&value)) {
            self.0.version.store(self.0.version.load(Ordering::Relaxed).wrapping_add(1), Ordering::Release);
            let wakers = std::mem::take(&mut waiters.wakers);
            drop((waiters, value));
            for (_, waker) in wakers {
                waker.wake();
            }
        }
        true
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        self.0.senders.fetch_add(1, Ordering::Relaxed);
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            let wakers = std::mem::take(&mut self.0.waiters.lock().wakers);
            for (_, waker) in wakers {
                waker.wake();
            }
        }
    }
}

impl<T> Receiver<T> {
    fn new(shared: Arc<Shared<T>>, seen: usize) -> Receiver<T> {
        shared.receivers.fetch_add(1, Ordering::Relaxed);
        Receiver { shared, seen }
    }

    /// From now on a new value counts as a change only if `is_news` says so, for all receivers of the channel.
    pub fn announce_only(&self, is_news: impl FnMut(&T) -> bool + Send + 'static) {
        self.shared.waiters.lock().is_news = Some(Box::new(is_news));
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        Receiver::new(self.shared.clone(), self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Ordering::AcqRel);
    }
}

impl watch::Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let shared = Arc::new(Shared {
            value: RwLock::new(init),
            version: AtomicUsize::new(0),
            waiters: Mutex::new(Waiters { wakers: SmallVec::new(), tickets: 0, is_news: None }),
            senders: AtomicUsize::new(1),
            receivers: AtomicUsize::new(0),
        });
        (Sender(shared.clone()), Receiver::new(shared, 0))
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Ordering::Acquire) == 0 {
            return Err(SendError(value));
        }
        self.modify(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        self.modify(modify)
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(self.0.clone(), self.0.version.load(Ordering::Acquire))
    }
}

impl<T: OptionalSend + OptionalSync> watch::WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let mut wait = Wait { shared: &self.shared, seen: self.seen, ticket: None };
        self.seen = poll_fn(|context| wait.poll(context.waker())).await?;
        Ok(())
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(Ordering::Acquire);
        value
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use openraft::async_runtime::watch::{Watch, WatchReceiver, WatchSender};

    use super::*;

    #[test]
    fn a_value_that_is_no_news_is_stored_and_wakes_no_receiver() {
        let (sender, mut receiver) = OrderedWatch::channel(0);
        sender.subscribe().announce_only(|value| *value > 1);
        sender.send(1).unwrap();
        assert!(receiver.changed().now_or_never().is_none());
        assert_eq!(*receiver.borrow_watched(), 1);
        sender.send(2).unwrap();
        assert!(matches!(receiver.changed().now_or_never(), Some(Ok(()))));
    }

    #[test]
    fn a_wait_that_is_given_up_leaves_no_waker() {
        let (sender, mut receiver) = OrderedWatch::channel(0);
        let mut changed = Box::pin(receiver.changed());
        for _ in 0..2 {
            assert!(changed.as_mut().now_or_never().is_none());
            assert_eq!(sender.0.waiters.lock().wakers.len(), 1);
        }
        drop(changed);
        assert!(sender.0.waiters.lock().wakers.is_empty());
    }
}
