//! A node's figures of the last hour, one point every five seconds. They are kept in memory, so a restart begins anew.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotcast_base::metrics::counter::Counter;
use slotcast_session::context::Context;
use slotcast_session::sampling::durations::Durations;
use tokio::time::{Instant, sleep};

/// Milliseconds between two points. They are taken at multiples of it, so that the page can add up the nodes.
pub const INTERVAL: u64 = 5_000;
/// Points that are kept, the newest: an hour.
pub const MAX_POINTS: usize = 720;
/// Points for a page that has the earlier ones.
const RECENT_POINTS: usize = 4;

/// How much history is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Span {
    /// The last few points.
    Recent,
    /// All.
    Hour,
}

/// One interval. Counts are per second, and latencies in microseconds (`None`: there was no such request).
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Point {
    /// Its end, in Unix seconds.
    at: u64,
    requests: f32,
    hits: f32,
    misses: f32,
    evictions: f32,
    /// Bytes of the keys.
    memory: u64,
    /// The median time to execute a request.
    p50: Option<f32>,
    p99: Option<f32>,
    /// The 99th percentile of the time from a write's proposal to its answer.
    replicated: Option<f32>,
}

/// Oldest first.
#[derive(Debug, Default)]
pub struct History(Mutex<VecDeque<Point>>);

impl History {
    /// Adds a point at the end of each interval, for ever.
    pub async fn record(&self, context: &Context) {
        let metrics = &context.metrics;
        let counters = [
            &metrics.commands_processed,
            &metrics.keyspace_hits,
            &metrics.keyspace_misses,
            &metrics.evicted_keys,
        ];
        let (mut before, mut since) = (counters.map(Counter::count), Instant::now());
        loop {
            // Never a short interval, though the timer may end a little before the machine's clock gets there.
            let rest = INTERVAL + INTERVAL / 5 - (context.clock.machine() + INTERVAL / 5) % INTERVAL;
            sleep(Duration::from_millis(rest)).await;
            let (counts, seconds) = (counters.map(Counter::count), since.elapsed().as_secs_f32());
            // CONFIG RESETSTAT sets the counters back.
            let rate = |at: usize| counts[at].checked_sub(before[at]).unwrap_or(counts[at]) as f32 / seconds;
            let latencies = context.samples.traffic.take_latencies();
            self.add(Point {
                at: (context.clock.machine() + INTERVAL / 2) / INTERVAL * INTERVAL / 1000,
                requests: rate(0),
                hits: rate(1),
                misses: rate(2),
                evictions: rate(3),
                memory: context.used_memory(),
                p50: micros(&latencies.executed, 50),
                p99: micros(&latencies.executed, 99),
                replicated: micros(&latencies.replicated, 99),
            });
            (before, since) = (counts, Instant::now());
        }
    }

    fn add(&self, point: Point) {
        let points = &mut *self.0.lock();
        // The machine's clock may have been set back.
        while points.back().is_some_and(|last| last.at >= point.at) {
            points.pop_back();
        }
        if points.len() == MAX_POINTS {
            points.pop_front();
        }
        points.push_back(point);
    }

    /// Oldest first.
    pub fn points(&self, span: Span) -> Vec<Point> {
        let points = self.0.lock();
        let skipped = if span == Span::Hour { 0 } else { points.len().saturating_sub(RECENT_POINTS) };
        points.iter().skip(skipped).copied().collect()
    }
}

fn micros(durations: &Durations, percent: u64) -> Option<f32> {
    durations.percentile(percent).map(|took| took.as_nanos() as f32 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_in_the_order_of_time() {
        let history = History::default();
        (0..1000).for_each(|step| history.add(Point { at: 5 * step, ..Point::default() }));
        let hour = history.points(Span::Hour);
        assert_eq!((hour.len(), hour[0].at), (720, 1400));
        history.add(Point { at: 2000, ..Point::default() });
        let recent: Vec<u64> = history.points(Span::Recent).iter().map(|point| point.at).collect();
        assert_eq!(recent, [1985, 1990, 1995, 2000]);
    }
}
