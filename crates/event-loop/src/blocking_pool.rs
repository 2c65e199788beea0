//! Keeps tokio's pool for blocking work usable while the system starts no thread.
//!
//! `spawn_blocking` panics if it can start no thread and its pool is empty, also inside tokio's own name lookups. If the pool has
//! any thread, even a busy one, the work is queued instead.

use std::sync::mpsc::channel;
use std::time::Duration;
use std::{io, thread};

use tokio::runtime::Handle;

/// Between two empty jobs. An idle thread of the pool ends after 10 s, so these keep one alive. If all are busy, each job is
/// another attempt to start a thread for the queued work.
const NUDGE: Duration = Duration::from_secs(6);

/// Reserves two threads of a runtime's pool until it shuts down: one that never leaves, and one that takes work.
pub fn reserve_threads(runtime: &Handle) -> io::Result<()> {
    // A process that can start no thread at all gets an error here, and no panic below.
    let _ = thread::Builder::new().spawn(|| {})?.join();
    let (running, shut_down) = channel::<()>();
    runtime.spawn_blocking(move || shut_down.recv());
    runtime.spawn_blocking(|| {});
    runtime.spawn(async move {
        let _running = running;
        loop {
            tokio::time::sleep(NUDGE).await;
            tokio::task::spawn_blocking(|| {});
        }
    });
    Ok(())
}
