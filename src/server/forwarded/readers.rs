//! Workers for other nodes' reads: a few for each shard, or a crowd of slow reads would take the processor from the heartbeats.
//!
//! They share no queue with this node's own clients, which can wait for longer than a call lasts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use slotcast_raft::workers::{Work, Workers};
use slotcast_shard::Shard;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// A worker takes further reads for so long. Then it returns to the pool, where other work may wait if the system starts no thread.
const TENURE: Duration = Duration::from_millis(100);

/// The result of blocking work; `None`: it has not had its turn by `until`, and its sender is to ask again.
pub async fn in_turn<R: Send + 'static>(
    (readers, workers): (&Arc<Readers>, &Workers),
    shard: &Shard,
    until: Instant,
    work: impl FnOnce() -> R + Send + 'static,
) -> Option<R> {
    let turn = timeout_at(until, shard.remote_readers.clone().acquire_owned()).await.ok()?;
    let (done, result) = oneshot::channel();
    // The work goes on if its call is dropped.
    let read = move || -> Work {
        let found = work();
        Box::new(move || {
            drop(turn);
            let _ = done.send(found);
        })
    };
    readers.start(workers, Box::new(read));
    result.await.ok()
}

/// Does what may take long, and returns what wakes those who wait for it.
type Read = Box<dyn FnOnce() -> Work + Send>;

/// Gives a read to a worker that has finished one, if there is any.
///
/// The pool counts a thread as busy until that has had a core again, also if its work is done. On a busy machine it would start
/// a thread for each read of a crowd.
#[derive(Default)]
pub struct Readers {
    idle: Mutex<Idle>,
    has_read: Condvar,
}

#[derive(Default)]
struct Idle {
    /// Workers that have finished a read, and will look for the next.
    workers: usize,
    /// At most one for each of them.
    reads: VecDeque<Read>,
}

impl Readers {
    fn start(self: &Arc<Self>, workers: &Workers, read: Read) {
        let mut idle = self.idle.lock();
        if idle.reads.len() < idle.workers {
            idle.reads.push_back(read);
            drop(idle);
            self.has_read.notify_one();
            return;
        }
        drop(idle);
        let readers = self.clone();
        let tenure = if workers.are_inline() { Duration::ZERO } else { TENURE };
        workers.start(move || readers.work(read, tenure));
    }

    fn work(&self, first: Read, tenure: Duration) {
        let until = std::time::Instant::now() + tenure;
        let mut next = Some(first);
        while let Some(read) = next {
            let wake = read();
            if std::time::Instant::now() >= until {
                return wake();
            }
            // Before the others wake, since they bring the next reads.
            self.idle.lock().workers += 1;
            wake();
            let mut idle = self.idle.lock();
            self.has_read.wait_while_until(&mut idle, |idle| idle.reads.is_empty(), until);
            idle.workers -= 1;
            next = idle.reads.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_worker_that_has_finished_takes_the_next_read_and_no_more() {
        let readers = Arc::<Readers>::default();
        let (done, names) = channel();
        let named = |name: &'static str| -> Read {
            let done = done.clone();
            Box::new(move || Box::new(move || done.send(name).unwrap()))
        };
        let (second, third) = (named("second"), named("third"));
        let same = readers.clone();
        let wake = move || {
            // These would do a read at once.
            let workers = Workers::default();
            same.start(&workers, second);
            same.start(&workers, third);
        };
        readers.work(Box::new(move || Box::new(wake)), Duration::from_secs(5));
        assert_eq!(Vec::from_iter(names.try_iter()), ["third", "second"]);
        assert_eq!(readers.idle.lock().workers, 0);
    }
}
