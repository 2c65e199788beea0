//! Keeps tokio's pool for blocking work usable while the system starts no thread.
//!
//! `spawn_blocking` panics if it can start no thread and its pool is empty, also inside tokio's own name lookups. If the pool has
//! any thread, even a busy one, the work is queued instead.

use std::sync::mpsc::{Sender, channel};
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::Handle;

/// Between two empty jobs. An idle thread of the pool ends after 10 s, so these keep one alive. If all are busy, each job is
/// another attempt to start a thread for the queued work.
const NUDGE: Duration = Duration::from_secs(6);

/// The thread of a pool that never leaves. Dropping this keeps it until the runtime is dropped.
pub struct Reserve(Sender<()>);

impl Reserve {
    /// Lets it go. `Runtime::shutdown_timeout` would otherwise wait for it to the end of its limit.
    pub fn release(self) {
        let _ = self.0.send(());
    }
}

/// Reserves two threads of a runtime's pool: one that never leaves, and one that takes work.
pub fn reserve_threads(runtime: &Handle) -> io::Result<Reserve> {
    // A process that can start no thread at all gets an error here, and no panic below.
    let _ = thread::Builder::new().spawn(|| {})?.join();
    let (running, shut_down) = channel::<()>();
    runtime.spawn_blocking(move || shut_down.recv());
    runtime.spawn_blocking(|| {});
    let reserve = Reserve(running.clone());
    runtime.spawn(async move {
        let _running = running;
        loop {
            tokio::time::sleep(NUDGE).await;
            tokio::task::spawn_blocking(|| {});
        }
    });
    Ok(reserve)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_released_reserve_does_not_hold_up_the_shutdown() {
        let limit = Duration::from_secs(60);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let reserve = reserve_threads(runtime.handle()).unwrap();
        let (started, start) = channel();
        runtime.spawn_blocking(move || started.send(()));
        start.recv().unwrap();
        reserve.release();
        let begun = Instant::now();
        runtime.shutdown_timeout(limit);
        assert!(begun.elapsed() < limit);
    }
}
