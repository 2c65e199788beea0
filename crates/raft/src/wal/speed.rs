//! The time that a simulated disk takes. Its calls cannot block, so their callers spend that time beforehand.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Between two looks whether a disk has become quicker.
const LOOK: Duration = Duration::from_millis(20);

/// How long a disk's calls take; by default no time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Speed {
    /// Writing all that waits.
    pub write: Duration,
    /// One sync.
    pub sync: Duration,
}

impl Speed {
    /// No call ends until the disk gets another speed.
    pub const HUNG: Speed = Speed { write: Duration::MAX, sync: Duration::MAX };
}

/// Waits for as long as a call takes, which may change meanwhile.
pub async fn take_time(time: impl Fn() -> Duration) {
    let began = Instant::now();
    while let Some(left) = time().checked_sub(began.elapsed()).filter(|left| !left.is_zero()) {
        sleep(left.min(LOOK)).await;
    }
}
