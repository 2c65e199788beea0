//! What an import shows while it runs: on a terminal a bar and then the lag, elsewhere plain lines on standard output.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::io::{IsTerminal, Write};
use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use parking_lot::Mutex;

const LINE_INTERVAL: Duration = Duration::from_secs(3);
const DRAW_INTERVAL: Duration = Duration::from_millis(100);

/// What a first copy counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Of the source's file.
    Bytes,
    /// Of the source.
    Keys,
}

#[derive(Clone, Debug)]
enum Phase {
    Waiting(String),
    Copying { done: u64, total: u64, unit: Unit },
    Following(Duration),
}

impl Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Waiting(ref why) => write!(f, "waiting: {why}"),
            Self::Copying { total: 0, .. } => write!(f, "copying: nothing has come yet"),
            Self::Copying { done, total, unit: Unit::Bytes } => {
                write!(f, "copying: {} of {}", HumanBytes(done), HumanBytes(total))
            }
            Self::Copying { done, total, unit: Unit::Keys } => {
                write!(f, "copying: {} of {} keys", HumanCount(done), HumanCount(total))
            }
            Self::Following(lag) => write!(f, "following: lag {} ms", lag.as_millis()),
        }
    }
}

/// The last report on each master, summed up.
struct Summary {
    masters: usize,
    phases: BTreeMap<String, Phase>,
    /// The size of each first copy, which stays in the sum when that master is done, or the bar would jump back.
    sizes: BTreeMap<String, u64>,
    shown: Option<(Discriminant<Phase>, Instant)>,
}

impl Summary {
    fn new(masters: usize) -> Self {
        Self { masters, phases: BTreeMap::new(), sizes: BTreeMap::new(), shown: None }
    }

    /// Takes a report, and returns the whole import's phase if that has changed or is due again.
    fn report(&mut self, master: &str, phase: Phase, now: Instant, interval: Duration) -> Option<Phase> {
        if let Phase::Copying { total, .. } = phase {
            self.sizes.insert(master.into(), total);
        }
        self.phases.insert(master.into(), phase);
        let whole = self.whole()?;
        if self.shown.is_some_and(|(kind, at)| kind == discriminant(&whole) && now < at + interval) {
            return None;
        }
        self.shown = Some((discriminant(&whole), now));
        Some(whole)
    }

    fn whole(&self) -> Option<Phase> {
        let (mut left, mut copying, mut longest) = (0u64, None, Duration::ZERO);
        for phase in self.phases.values() {
            match *phase {
                Phase::Waiting(_) => return Some(phase.clone()),
                Phase::Copying { done, total, unit } => {
                    (left, copying) = (left.saturating_add(total - done), Some(unit));
                }
                Phase::Following(lag) => longest = longest.max(lag),
            }
        }
        let total = self.sizes.values().copied().fold(0, u64::saturating_add);
        match copying {
            Some(unit) => Some(Phase::Copying { done: total - left, total, unit }),
            None => (self.phases.len() >= self.masters).then_some(Phase::Following(longest)),
        }
    }
}

/// Takes reports from the threads of all masters, at any rate.
pub struct Progress {
    summary: Mutex<Summary>,
    bar: Option<ProgressBar>,
}

impl Progress {
    /// It says `following` only once so many masters have.
    pub fn new(masters: usize) -> Self {
        let bar = ProgressBar::new(0).with_finish(ProgressFinish::AndClear).with_style(style("{wide_msg}"));
        let bar = (std::io::stdout().is_terminal() && !bar.is_hidden()).then_some(bar);
        Self { summary: Mutex::new(Summary::new(masters)), bar }
    }

    /// This master's first copy is under way. The total may be an estimate.
    pub fn copying(&self, master: &str, done: u64, total: u64, unit: Unit) {
        self.report(master, Phase::Copying { done, total: total.max(done), unit });
    }

    /// The target is so far behind this master.
    pub fn following(&self, master: &str, lag: Duration) {
        self.report(master, Phase::Following(lag));
    }

    /// This master or the target cannot be reached, until the next report.
    pub fn waiting(&self, master: &str, why: &str) {
        self.report(master, Phase::Waiting(why.into()));
    }

    /// Prints a line that stays.
    pub fn note(&self, line: impl Display) {
        // A closed pipe must not end an import.
        let print = || _ = writeln!(std::io::stdout(), "{line}");
        self.bar.as_ref().map_or_else(print, |bar| bar.suspend(print));
    }

    fn report(&self, master: &str, phase: Phase) {
        let interval = if self.bar.is_some() { DRAW_INTERVAL } else { LINE_INTERVAL };
        let mut summary = self.summary.lock();
        let Some(whole) = summary.report(master, phase, Instant::now(), interval) else { return };
        let Some(bar) = &self.bar else { return self.note(whole) };
        if let Phase::Copying { done, total: total @ 1.., .. } = whole {
            bar.set_length(total);
            bar.set_position(done);
            bar.set_style(style("{msg} {wide_bar} {eta} left"));
        } else {
            bar.set_style(style("{wide_msg}"));
        }
        bar.set_message(whole.to_string());
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_master_sets_the_phase_and_lines_are_spaced() {
        let (mut summary, start) = (Summary::new(2), Instant::now());
        let mut line = |second, master, phase| {
            let whole = summary.report(master, phase, start + Duration::from_secs(second), LINE_INTERVAL);
            whole.map(|whole| whole.to_string()).unwrap_or_default()
        };
        let copying = |done, total| Phase::Copying { done, total, unit: Unit::Keys };
        let following = |lag| Phase::Following(Duration::from_millis(lag));
        assert_eq!(line(0, "a", copying(1, 10)), "copying: 1 of 10 keys");
        assert_eq!(line(1, "a", following(12)), "");
        assert_eq!(line(2, "b", copying(2, 20)), "");
        assert_eq!(line(3, "b", copying(5, 20)), "copying: 15 of 30 keys");
        assert_eq!(line(3, "b", following(3)), "following: lag 12 ms");
        assert_eq!(line(3, "b", Phase::Waiting("gone".into())), "waiting: gone");
        assert_eq!(line(4, "a", following(1)), "");
    }
}
