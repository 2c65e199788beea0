//! Waiting for a condition, which tests do in place of waiting for a time.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Between two looks.
const PAUSE: Duration = Duration::from_millis(20);

/// Looks until it succeeds. After `limit` it panics with the last error, which says how things are instead.
#[track_caller]
pub fn within<T>(limit: Duration, look: impl FnMut() -> Result<T, String>) -> T {
    every(PAUSE, limit, look)
}

/// [`within`] at another pace, for states that soon pass.
#[track_caller]
pub fn every<T>(pause: Duration, limit: Duration, mut look: impl FnMut() -> Result<T, String>) -> T {
    let begun = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(why) => assert!(begun.elapsed() < limit, "after {limit:?}: {why}"),
        }
        std::thread::sleep(pause);
    }
}

/// Waits until a condition holds; `what` names it.
#[track_caller]
pub fn until(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    within(limit, || holds().then_some(()).ok_or_else(|| format!("in vain: {what}")));
}

/// [`until`] without a pause, for tests that must go on at the first moment.
#[track_caller]
pub fn spin(limit: Duration, what: &str, mut holds: impl FnMut() -> bool) {
    every(Duration::ZERO, limit, || holds().then_some(()).ok_or_else(|| format!("in vain: {what}")));
}

/// [`until`] for a task. The condition is asked again after a few milliseconds, in which the runtime's other tasks run.
pub async fn eventually(limit: Duration, what: impl Fn() -> String, mut holds: impl AsyncFnMut() -> bool) {
    let begun = Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < limit, "in vain after {limit:?}: {}", what());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits for a wanted value, and returns it.
#[track_caller]
pub fn value<T: Debug>(limit: Duration, mut look: impl FnMut() -> T, is_wanted: impl Fn(&T) -> bool) -> T {
    within(limit, || {
        let seen = look();
        if is_wanted(&seen) { Ok(seen) } else { Err(format!("it stays at {seen:#?}")) }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "it stays at 7")]
    fn a_wait_in_vain_shows_what_was_seen() {
        value(PAUSE, || 7, |seen| *seen == 8);
    }
}
