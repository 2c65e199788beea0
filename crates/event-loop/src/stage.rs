//! Processor time by **stage**: work that runs one piece at a time, however many cores there are. The largest stage's share of a node's
//! time bounds what further cores can give it.
//!
//! Each measurement takes two system calls, so there are none unless the process has [`SWITCH`] in its environment.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use nix::time::ClockId;
use parking_lot::Mutex;

/// The variable that turns measuring on.
pub const SWITCH: &str = "SLOTCAST_METER_STAGES";

static IS_ON: LazyLock<bool> = LazyLock::new(|| std::env::var_os(SWITCH).is_some_and(|value| value == "1"));
/// Nanoseconds by name. There are a few names for each shard and each node that there ever was.
static STAGES: Mutex<BTreeMap<String, Arc<AtomicU64>>> = Mutex::new(BTreeMap::new());

/// A cheap handle. The default measures nothing.
#[derive(Clone, Default)]
pub struct Stage(Option<Arc<AtomicU64>>);

impl Stage {
    /// All handles of one name add to one sum.
    pub fn named(name: impl Display) -> Stage {
        Stage(IS_ON.then(|| STAGES.lock().entry(name.to_string()).or_default().clone()))
    }

    /// Does work that belongs to it. Work within another stage's counts for both.
    #[inline]
    pub fn measure<R>(&self, work: impl FnOnce() -> R) -> R {
        let begun = self.0.as_ref().map(|sum| (sum, thread_time()));
        let result = work();
        if let Some((sum, begun)) = begun {
            sum.fetch_add(thread_time().saturating_sub(begun).as_nanos() as u64, Relaxed);
        }
        result
    }

    /// The same for each poll of a future.
    pub async fn measure_polls<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        poll_fn(|task| self.measure(|| future.as_mut().poll(task))).await
    }

    /// For a stage that is all that the calling thread has done so far.
    pub fn note_thread(&self) {
        if let Some(sum) = &self.0 {
            sum.store(thread_time().as_nanos() as u64, Relaxed);
        }
    }
}

/// Each stage's time since the process has started; none unless they are measured.
pub fn times() -> Vec<(String, Duration)> {
    STAGES.lock().iter().map(|(name, sum)| (name.clone(), Duration::from_nanos(sum.load(Relaxed)))).collect()
}

/// The processor time of the calling thread; zero where the system does not tell.
pub(crate) fn thread_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stage_counts_what_its_thread_computes_and_not_what_it_waits() {
        let sum = Arc::new(AtomicU64::new(0));
        Stage(Some(sum.clone())).measure(|| {
            let until = thread_time() + Duration::from_millis(5);
            while thread_time() < until {}
            std::thread::sleep(Duration::from_millis(200));
        });
        assert!((5..100).contains(&(sum.load(Relaxed) / 1_000_000)), "{sum:?} ns");
    }
}
