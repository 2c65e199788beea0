//! Operations, error replies and p99 for each second of a run (`--timeline`).

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use crate::histogram::Histogram;

/// Shared by all connections. An operation belongs to the second in which it is answered.
pub struct Timeline {
    start: Instant,
    /// The same moment by the machine's clock, so that the caller can align what it has seen meanwhile.
    began: SystemTime,
    /// The seconds that are over, in JSON.
    seconds: Vec<String>,
    current: Second,
}

#[derive(Default)]
struct Second {
    operations: u64,
    errors: u64,
    latencies: Histogram,
}

impl Timeline {
    /// Of a run whose first second begins at `start`.
    pub fn new(start: Instant, began: SystemTime) -> Self {
        Self { start, began, seconds: Vec::new(), current: Second::default() }
    }

    /// Notes a batch that is answered `now`, after `nanos`.
    pub fn add(&mut self, now: Instant, nanos: u64, operations: u64, errors: u64) {
        self.advance(now);
        self.current.operations += operations;
        self.current.errors += errors;
        self.current.latencies.add(nanos, operations);
    }

    /// Further fields for the report. A last second that is not over at `end` is left out: it would look slow.
    pub fn json_fields(&mut self, end: Instant) -> String {
        self.advance(end);
        let began = self.began.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        format!(", \"began\": {began:.3}, \"timeline\": [{}]", self.seconds.join(", "))
    }

    fn advance(&mut self, now: Instant) {
        while (self.seconds.len() as u64) < now.duration_since(self.start).as_secs() {
            let Second { operations, errors, latencies } = std::mem::take(&mut self.current);
            let p99 = latencies.quantile_us(0.99);
            self.seconds.push(format!(
                "{{\"operations\": {operations}, \"errors\": {errors}, \"p99_us\": {p99:.1}}}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_whole_second_has_its_own_figures_and_a_stall_has_zeros() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut timeline = Timeline::new(start, UNIX_EPOCH + Duration::from_millis(1500));
        timeline.add(at(10), 1000, 99, 0);
        timeline.add(at(999), 9000, 1, 1);
        timeline.add(at(2000), 2000, 16, 0);
        timeline.add(at(3001), 5000, 16, 0);
        let seconds = [
            r#"{"operations": 100, "errors": 1, "p99_us": 1.0}"#,
            r#"{"operations": 0, "errors": 0, "p99_us": 0.0}"#,
            r#"{"operations": 16, "errors": 0, "p99_us": 2.0}"#,
        ];
        let expected = format!(r#", "began": 1.500, "timeline": [{}]"#, seconds.join(", "));
        assert_eq!(timeline.json_fields(at(3002)), expected);
    }
}
