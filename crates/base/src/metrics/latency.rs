//! What took long lately, by kind: LATENCY. Only what reaches `latency-monitor-threshold` comes here, so a lock does.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;

/// Samples kept of an event, as in Redis: the newest.
const MOST: usize = 160;

/// What can take long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    /// A command.
    Command,
    /// One that should always be fast.
    FastCommand,
    /// Removing keys whose time has come.
    Expiry,
}

impl Event {
    /// All of them.
    pub const ALL: [Event; 3] = [Event::Command, Event::FastCommand, Event::Expiry];

    /// As Redis calls it.
    pub fn name(self) -> &'static str {
        match self {
            Event::Command => "command",
            Event::FastCommand => "fast-command",
            Event::Expiry => "expire-cycle",
        }
    }
}

/// The longest that an event has taken in one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Unix seconds.
    pub at: u64,
    /// Milliseconds.
    pub took: u64,
}

/// What is known of an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// The oldest first.
    pub samples: VecDeque<Sample>,
    /// The longest ever, in milliseconds.
    pub longest: u64,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Latencies(Mutex<BTreeMap<Event, Series>>);

impl Latencies {
    /// An event took as long as `threshold` or longer (zero: nothing is noted); `now` in Unix seconds.
    pub fn note(&self, event: Event, took: Duration, threshold: Duration, now: u64) {
        if threshold.is_zero() || took < threshold {
            return;
        }
        let took = took.as_millis() as u64;
        let mut all = self.0.lock();
        let series = all.entry(event).or_default();
        series.longest = series.longest.max(took);
        match series.samples.back_mut().filter(|last| last.at == now) {
            Some(last) => last.took = last.took.max(took),
            None => series.samples.push_back(Sample { at: now, took }),
        }
        if series.samples.len() > MOST {
            series.samples.pop_front();
        }
    }

    /// What is known of all events that have happened.
    pub fn all(&self) -> BTreeMap<Event, Series> {
        self.0.lock().clone()
    }

    /// Forgets an event; whether there was anything to forget.
    pub fn forget(&self, event: Event) -> bool {
        self.0.lock().remove(&event).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_has_one_sample_and_the_newest_are_kept() {
        let latencies = Latencies::default();
        let note = |millis, now| {
            latencies.note(Event::Command, Duration::from_millis(millis), Duration::from_millis(5), now);
        };
        note(4, 1);
        assert!(latencies.all().is_empty());
        [(9, 1), (5, 1), (6, 2)].iter().for_each(|(millis, now)| note(*millis, *now));
        let known = latencies.all()[&Event::Command].clone();
        assert_eq!(known.samples, [Sample { at: 1, took: 9 }, Sample { at: 2, took: 6 }]);
        (3..1000).for_each(|now| note(5, now));
        let known = latencies.all()[&Event::Command].clone();
        assert_eq!((known.samples.len(), known.longest), (MOST, 9));
        assert!(latencies.forget(Event::Command) && !latencies.forget(Event::Command));
    }
}
