//! A queue of messages bounded in number and in bytes: what does not fit is refused, and whoever sends counts it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::mpsc;

/// Memory that a waiting message takes besides its bytes, roughly: its place in the queue, and its receipt.
const OVERHEAD: usize = 256;
/// Messages that may wait, in 256 MiB of overhead; one more is refused. A transaction queues all of its messages at once.
pub const MAX_WAITING: usize = (256 << 20) / OVERHEAD;
/// Bytes of them, likewise; a longer message passes if it is alone.
pub const MAX_BYTES: usize = 64 << 20;

/// The end that sends.
pub struct Sender<T> {
    queue: mpsc::Sender<(T, usize)>,
    bytes: Arc<AtomicUsize>,
    has_lost: Arc<AtomicBool>,
}

/// The end that takes.
pub struct Receiver<T> {
    queue: mpsc::Receiver<(T, usize)>,
    bytes: Arc<AtomicUsize>,
    has_lost: Arc<AtomicBool>,
}

/// It did not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Full;

/// An empty queue.
pub fn backlog<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, queue) = mpsc::channel(MAX_WAITING);
    let (bytes, has_lost) = (Arc::<AtomicUsize>::default(), Arc::<AtomicBool>::default());
    (
        Sender { queue: sender, bytes: bytes.clone(), has_lost: has_lost.clone() },
        Receiver { queue, bytes, has_lost },
    )
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { queue: self.queue.clone(), bytes: self.bytes.clone(), has_lost: self.has_lost.clone() }
    }
}

impl<T> Sender<T> {
    /// Queues what takes `len` bytes.
    pub fn send(&self, len: usize, make: impl FnOnce() -> T) -> Result<(), Full> {
        let before = self.bytes.fetch_add(len, Ordering::Relaxed);
        let fits = before == 0 || before + len <= MAX_BYTES;
        if fits && let Ok(place) = self.queue.try_reserve() {
            place.send((make(), len));
            return Ok(());
        }
        self.bytes.fetch_sub(len, Ordering::Relaxed);
        Err(Full)
    }

    /// Says that something which was refused will not be offered again. The receiver may have emptied the queue meanwhile, so it
    /// is woken with `nothing`.
    pub fn note_loss(&self, nothing: T) {
        self.has_lost.store(true, Ordering::SeqCst);
        let _ = self.queue.try_send((nothing, 0));
    }
}

impl<T> Receiver<T> {
    /// What waits, at least one and about `bytes` of them at most; `None`: there will be no more.
    pub async fn next(&mut self, bytes: usize) -> Option<Vec<T>> {
        let (first, mut len) = self.queue.recv().await?;
        let mut taken = vec![first];
        while len < bytes
            && let Ok((next, more)) = self.queue.try_recv()
        {
            len += more;
            taken.push(next);
        }
        self.bytes.fetch_sub(len, Ordering::Relaxed);
        Some(taken)
    }

    /// Whether a loss was noted since this was last asked.
    pub fn take_loss(&self) -> bool {
        self.has_lost.swap(false, Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn what_does_not_fit_is_refused_until_something_was_taken() {
        let (sender, mut receiver) = backlog();
        assert_eq!(sender.send(MAX_BYTES * 2, || 1), Ok(()), "alone");
        assert_eq!(sender.send(1, || 2), Err(Full));
        assert_eq!(receiver.next(1).await, Some(vec![1]));
        for n in 0..MAX_WAITING {
            assert_eq!(sender.send(1, || n), Ok(()));
        }
        assert_eq!(sender.send(1, || 0), Err(Full));
        assert_eq!(receiver.next(10).await.map(|taken| taken.len()), Some(10));
        assert_eq!(sender.send(1, || 0), Ok(()));
    }
}
