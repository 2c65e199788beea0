//! When a connection sends under `--rate`.

use std::time::{Duration, Instant};

/// A timetable of batches at equal distances.
pub struct Pace {
    due: Instant,
    apart: Duration,
}

impl Pace {
    /// A batch every `apart`. The first is due a `phase` (0 to 1) of that after `start`, so that connections take turns.
    pub fn new(start: Instant, apart: Duration, phase: f64) -> Self {
        Self { due: start + apart.mul_f64(phase), apart }
    }

    /// Waits until the next batch is due, but not beyond `end`; gives the moment from which its latency counts.
    ///
    /// One that is late counts from when it was due: else a server that stalls would show in one request a connection, not in
    /// all that it held up. One that was waited for counts from now, as the timer's coarse steps are not the server's.
    pub async fn turn(&mut self, end: Option<Instant>) -> Instant {
        let due = self.due;
        self.due += self.apart;
        if due <= Instant::now() {
            return due;
        }
        tokio::time::sleep_until(end.map_or(due, |end| end.min(due)).into()).await;
        Instant::now()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(pace: &mut Pace, end: Option<Instant>) -> Instant {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(pace.turn(end))
    }

    #[test]
    fn late_batches_count_from_when_they_were_due() {
        let (start, apart) = (Instant::now(), Duration::from_millis(2));
        let mut pace = Pace::new(start, apart, 0.5);
        std::thread::sleep(2 * apart);
        assert_eq!(turn(&mut pace, None), start + apart / 2);
        assert_eq!(turn(&mut pace, None), start + apart / 2 + apart);
    }

    #[test]
    fn early_batches_wait_but_not_beyond_the_end() {
        let (start, short) = (Instant::now(), Duration::from_millis(20));
        assert!(turn(&mut Pace::new(start, short, 1.0), None) >= start + short);
        let long = Duration::from_secs(60);
        assert!(turn(&mut Pace::new(start, long, 1.0), Some(start + 2 * short)) < start + long);
    }
}
