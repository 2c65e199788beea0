//! How long work that a failover has interrupted is begun again.

use std::time::{Duration, Instant};

use crate::client::failure::Failure;
use crate::client::nodes::RETRY_FOR;

/// Attempts that are made however long they take: a scan may last longer than [`RETRY_FOR`].
const MIN_ATTEMPTS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(200);

/// Failures in a row.
#[derive(Default)]
pub struct Retries {
    since: Option<Instant>,
    failed: u32,
    last: String,
}

impl Retries {
    /// Pauses if the failure is worth another attempt, and tells its cause unless that is the last one again.
    pub fn after(&mut self, failure: Failure, tell: impl FnOnce(&str)) -> Result<(), String> {
        let Failure::Passing(why) = failure else { return Err(failure.into()) };
        let why = String::from(why);
        self.failed += 1;
        if self.since.get_or_insert_with(Instant::now).elapsed() > RETRY_FOR && self.failed >= MIN_ATTEMPTS {
            return Err(why);
        }
        if why != self.last {
            tell(&why);
            self.last = why;
        }
        std::thread::sleep(PAUSE);
        Ok(())
    }
}

/// Repeats an attempt within these limits.
pub fn repeating<T>(
    say: &dyn Fn(&str),
    mut attempt: impl FnMut() -> Result<T, Failure>,
) -> Result<T, String> {
    let mut retries = Retries::default();
    loop {
        match attempt() {
            Ok(done) => return Ok(done),
            Err(failure) => retries.after(failure, |why| say(&format!("beginning again: {why}")))?,
        }
    }
}
