//! File I/O with a timeout, for callers that cannot yield. The kernel offers none, so the call runs on another thread.

use std::io::{self, ErrorKind};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Callers that may queue behind a call which has taken [`SLOW`]. Each blocks a thread, so further ones fail at once.
const MAX_WAITERS: usize = 4;
const SLOW: Duration = Duration::from_millis(100);

/// Runs one call at a time. While a call is overdue, later ones fail at once, so a hung disk costs one thread and one timeout.
pub struct TimedIo {
    timeout: Duration,
    state: Mutex<State>,
    ended: Condvar,
}

struct State {
    /// When the call under way began.
    running: Option<Instant>,
    waiters: usize,
}

impl TimedIo {
    /// Each caller waits for `timeout` at most, including its time in the queue.
    pub const fn new(timeout: Duration) -> Self {
        Self { timeout, state: Mutex::new(State { running: None, waiters: 0 }), ended: Condvar::new() }
    }

    /// Blocks for the call's result. After [`ErrorKind::TimedOut`] the call may still take effect.
    pub fn run<T: Send + 'static>(
        &'static self,
        call: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let timed_out = || io::Error::new(ErrorKind::TimedOut, "the disk does not answer");
        let deadline = Instant::now() + self.timeout;
        let mut state = self.state.lock();
        while let Some(begun) = state.running {
            let patience = if state.waiters < MAX_WAITERS { self.timeout } else { SLOW };
            let until = deadline.min(begun + patience);
            if Instant::now() >= until {
                return Err(timed_out());
            }
            state.waiters += 1;
            self.ended.wait_until(&mut state, until);
            state.waiters -= 1;
        }
        let (sender, result) = sync_channel(1);
        thread::Builder::new().name("file".into()).spawn(move || {
            let _ = sender.send(call());
            self.state.lock().running = None;
            self.ended.notify_all();
        })?;
        state.running = Some(Instant::now());
        drop(state);
        result.recv_timeout(deadline.saturating_duration_since(Instant::now())).map_err(|_| timed_out())?
    }
}
