//! The values that `os.clock` has given a script. A script that begins again gets them again, so that it makes the same calls.

/// Different readings that are recorded, in 16 MiB. Beyond it the clock stands still until the script has its own thread, where nothing
/// is recorded. A script gets that thread after a second, which has fewer microseconds than this.
const MAX_READINGS: usize = 1 << 20;

/// Readings of a clock in microseconds, run-length encoded.
#[derive(Default)]
pub struct Readings {
    runs: Vec<Run>,
    /// How often the current attempt has read the clock.
    count: u64,
    /// The index of the first run that may hold the next reading.
    at: usize,
}

/// Consecutive readings of one value.
struct Run {
    micros: u64,
    /// [`Readings::count`] at the last of them.
    end: u64,
}

impl Readings {
    /// The next recorded reading, or `now` if none is left. `records`: the script may still have to begin again.
    pub fn read(&mut self, now: u64, records: bool) -> u64 {
        self.count += 1;
        while let Some(run) = self.runs.get(self.at) {
            if self.count <= run.end {
                return run.micros;
            }
            self.at += 1;
        }
        if records { self.record(now) } else { now }
    }

    fn record(&mut self, now: u64) -> u64 {
        let is_full = self.runs.len() >= MAX_READINGS;
        if let Some(last) = self.runs.last_mut().filter(|last| is_full || last.micros == now) {
            last.end = self.count;
            return last.micros;
        }
        self.runs.push(Run { micros: now, end: self.count });
        now
    }

    /// The script begins again.
    pub fn rewind(&mut self) {
        self.count = 0;
        self.at = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_attempt_gets_the_same_readings_and_then_the_present() {
        let mut readings = Readings::default();
        assert_eq!([1, 1, 2, 5, 5].map(|now| readings.read(now, true)), [1, 1, 2, 5, 5]);
        readings.rewind();
        assert_eq!([7, 7, 7, 7, 7, 8, 9].map(|now| readings.read(now, false)), [1, 1, 2, 5, 5, 8, 9]);
        assert_eq!(readings.runs.len(), 3);
    }

    #[test]
    fn a_full_record_repeats_its_last_reading() {
        let mut readings = Readings::default();
        let last = MAX_READINGS as u64;
        for records in [true, false] {
            readings.rewind();
            for now in 1..last + 10 {
                assert_eq!(readings.read(now, records), now.min(last));
            }
        }
        assert_eq!(readings.read(2 * last, false), 2 * last);
    }
}
