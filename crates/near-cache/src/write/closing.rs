//! What becomes of accepted writes when a cache closes: each is finished, or reported.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::error::Error;
use crate::failure::{Doing, Reporter};
use crate::read::fetching::Fetching;
use crate::read::loading::Loading;
use crate::write::tokens::Tokens;

/// A cache closes once, so it polls, and writes need not signal their end.
const POLL: Duration = Duration::from_millis(5);

/// Waits until no write is under way or deferred, for as long as one request may take. The cache's tasks must still run.
pub async fn finish_writes(loading: &Loading, tokens: &Tokens, reporter: &Reporter) {
    let Fetching { recovery, timeout, .. } = &*loading.fetching;
    let turns = &loading.recovering.turns;
    // A check can begin a write, and a write can be deferred, so they are looked at in that order.
    let is_finished =
        || tokens.is_idle() && turns.is_idle() && !loading.is_storing() && !recovery.lock().has_writes();
    let began = Instant::now();
    while !is_finished() {
        if began.elapsed() >= *timeout {
            if !turns.is_idle() {
                let error = Error::Uncertain("the cache was closed while writes were under way".into());
                reporter.report(Doing::Writing, None, error);
            }
            return;
        }
        sleep(POLL).await;
    }
}

/// Gives up the deferred writes, which no task will send any more, and reports each.
pub fn report_lost_writes(fetching: &Fetching, tokens: &Tokens, reporter: &Reporter) {
    let mut keys = BTreeSet::from_iter(fetching.recovery.lock().close(&fetching.l1));
    keys.extend(tokens.give_up());
    if !keys.is_empty() {
        // The reporter logs nothing within a second of another failure.
        tracing::warn!("near cache: closed with {} deferred write(s) left", keys.len());
    }
    for key in &keys {
        // A listener may miss some reports, so each gives their number.
        let why = format!("the cache was closed with {} deferred write(s) left", keys.len());
        reporter.report(Doing::Writing, Some(key), Error::Uncertain(why));
    }
}
