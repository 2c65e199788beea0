//! Log lines on their way to the one thread that writes them. No other thread waits for the log's disk or pipe.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};

/// Bytes of waiting lines. A line that does not fit is dropped and counted.
const MAX_QUEUED: usize = 4 << 20;
/// Between two attempts to report dropped lines while nothing else is logged.
const RETRY: Duration = Duration::from_secs(1);

/// Takes one line per `write`.
#[derive(Default)]
pub struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Line>,
    /// Includes the line that is being written.
    bytes: usize,
    /// Lines that were dropped behind the last queued one.
    dropped: u64,
}

struct Line {
    dropped_before: u64,
    text: Vec<u8>,
}

impl Write for &Queue {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.bytes + text.len() > MAX_QUEUED {
            state.dropped += 1;
        } else {
            let dropped_before = std::mem::take(&mut state.dropped);
            state.bytes += text.len();
            state.lines.push_back(Line { dropped_before, text: text.to_vec() });
        }
        self.filled.notify_one();
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Queue {
    /// Waits until no line is left, for `timeout` at most.
    pub fn wait_until_drained(&self, timeout: Duration) {
        self.drained.wait_while_for(&mut self.state.lock(), |state| state.bytes > 0, timeout);
    }

    /// Writes the lines for ever. Where some are missing, a warning says how many.
    pub fn drain_into(&self, mut output: impl Write) {
        let mut missing = 0;
        let mut state = self.state.lock();
        loop {
            if state.lines.is_empty() && state.dropped == 0 {
                self.filled.wait_for(&mut state, RETRY);
            }
            let line = state.lines.pop_front();
            missing +=
                line.as_ref().map_or_else(|| std::mem::take(&mut state.dropped), |line| line.dropped_before);
            MutexGuard::unlocked(&mut state, || {
                if missing > 0 && output.write_all(gap_warning(missing).as_bytes()).is_ok() {
                    missing = 0;
                }
                if line.as_ref().is_some_and(|line| output.write_all(&line.text).is_err()) {
                    missing += 1;
                }
            });
            state.bytes -= line.map_or(0, |line| line.text.len());
            self.drained.notify_all();
        }
    }
}

/// Begins with a line break, because a full disk may have taken half a line.
fn gap_warning(missing: u64) -> String {
    let mut time = String::new();
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    format!("\n{time}  WARN the log could not be written, and lines are missing here dropped={missing}\n")
}
