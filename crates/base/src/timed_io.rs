//! File I/O with a timeout, for callers that cannot yield. The kernel offers none, so the call runs on another thread.

use std::io::{self, ErrorKind};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Runs one call at a time. While a call is overdue, later ones fail at once, so a hung disk costs one thread and one timeout.
pub struct TimedIo {
    timeout: Duration,
    /// The deadline of the call under way.
    running: Mutex<Option<Instant>>,
    ended: Condvar,
}

impl TimedIo {
    /// Each call gets `timeout`.
    pub const fn new(timeout: Duration) -> Self {
        Self { timeout, running: Mutex::new(None), ended: Condvar::new() }
    }

    /// Blocks for the call's result. After [`ErrorKind::TimedOut`] the call may still take effect.
    pub fn run<T: Send + 'static>(
        &'static self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let timed_out = || io::Error::new(ErrorKind::TimedOut, "the disk does not answer");
        let mut running = self.running.lock();
        while let Some(deadline) = *running {
            if Instant::now() >= deadline {
                return Err(timed_out());
            }
            self.ended.wait_until(&mut running, deadline);
        }
        let (sender, result) = sync_channel(1);
        thread::Builder::new().name("file".into()).spawn(move || {
            let _ = sender.send(call());
            *self.running.lock() = None;
            self.ended.notify_all();
        })?;
        *running = Some(Instant::now() + self.timeout);
        drop(running);
        result.recv_timeout(self.timeout).map_err(|_| timed_out())?
    }
}
