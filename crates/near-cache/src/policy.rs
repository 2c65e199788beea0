//! How long loaded values are good for, and how long anybody waits for a new one: settings, and what follows from them for
//! one read. No I/O; time comes from the caller, as a duration since an origin of its choice.

use std::time::Duration;

use crate::memory::l1::Found;

/// No key lives longer: the cluster refuses a time to live that it can't add to its clock.
const LONGEST_LIFE: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Settings for what a loader brings ([`NearCache::get_or_load`]).
///
/// In the cluster a key lives for `ttl` and `stale_for` together. So every process sees by its remaining time when it is
/// due, and other clients find an ordinary key that is there a little longer.
///
/// [`NearCache::get_or_load`]: crate::cache::NearCache::get_or_load
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// A value is fresh for so long. 5 min.
    pub ttl: Duration,
    /// That the source has none is remembered for so long. 30 s.
    pub absent_ttl: Duration,
    /// By up to this part of its time a value is due earlier, so that what was loaded together isn't due together. 0.1.
    pub jitter: f64,
    /// When this part of its time has passed, the next read has it loaded anew, and nobody waits. 0.9; 1: never.
    pub refresh_at: f64,
    /// For so long after its time, or after nobody could vouch for it, a value is served, marked stale, if there is no
    /// newer one to be had. 0: never.
    pub stale_for: Duration,
    /// Who could be served something stale waits so long for something newer. 100 ms.
    pub soft_timeout: Duration,
    /// Of all processes one loads what nobody has, for so long; then another one tries. 0: each that wants it. 0.
    pub lease: Duration,
    /// Who has nothing waits so long. The load goes on, and what it brings is kept. 5 s.
    pub hard_timeout: Duration,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(300),
            absent_ttl: Duration::from_secs(30),
            jitter: 0.1,
            refresh_at: 0.9,
            stale_for: Duration::ZERO,
            soft_timeout: Duration::from_millis(100),
            lease: Duration::ZERO,
            hard_timeout: Duration::from_secs(5),
        }
    }
}

/// What a value that is here is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// Serve it.
    Fresh,
    /// Serve it, and have it loaded anew.
    Due,
    /// Nobody has vouched for it lately: serve it, marked stale, if the cluster doesn't answer.
    Unheard,
    /// Its time is over: serve it, marked stale, if there is no newer one to be had.
    Over,
    /// Likewise, and a moment ago there was none: serve it, marked stale.
    Tried,
    /// Don't.
    Gone,
}

impl Age {
    /// Whether it may be served, but only marked.
    pub fn is_stale(self) -> bool {
        matches!(self, Age::Unheard | Age::Over | Age::Tried)
    }
}

impl Policy {
    /// What one that was found is good for. `bound`: how long ago a quorum must have vouched for it.
    pub fn age(&self, found: &Found, bound: Duration, now: Duration) -> Age {
        let Some(verified_at) = found.verified_at else { return Age::Gone };
        let (unheard, is_spared) = (now.saturating_sub(verified_at), now < found.spared_until);
        let fresh_until = found.expires_at.map(|at| at.saturating_sub(self.stale_for.min(LONGEST_LIFE)));
        let is_past = |time: Option<Duration>| time.is_some_and(|at| now >= at);
        if unheard > bound.saturating_add(self.stale_for) || is_past(found.expires_at) {
            Age::Gone
        } else if is_past(fresh_until) {
            if is_spared { Age::Tried } else { Age::Over }
        } else if unheard > bound {
            Age::Unheard
        } else if is_past(fresh_until.map(|until| self.due_at(found.taken_at, until))) && !is_spared {
            Age::Due
        } else {
            Age::Fresh
        }
    }

    /// When a value is to be renewed that has been here since `taken_at` and is fresh until then.
    fn due_at(&self, taken_at: Duration, fresh_until: Duration) -> Duration {
        if self.refresh_at >= 1.0 {
            return fresh_until;
        }
        taken_at + fresh_until.saturating_sub(taken_at).mul_f64(self.refresh_at.max(0.0))
    }

    /// How long a key that is fresh for `ttl` is to live in the cluster. `lot`: from 0 to 1.
    pub fn lifetime(&self, ttl: Duration, lot: f64) -> Duration {
        let jitter = if self.jitter.is_nan() { 0.0 } else { self.jitter.clamp(0.0, 1.0) };
        ttl.min(LONGEST_LIFE).mul_f64(1.0 - jitter * lot) + self.stale_for.min(LONGEST_LIFE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND: Duration = secs(2);

    const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    #[test]
    fn a_value_is_fresh_then_due_then_stale_then_gone() {
        let policy = Policy { stale_for: secs(60), refresh_at: 0.5, ..Policy::default() };
        let (taken, left) = (secs(100), policy.lifetime(secs(10), 0.0));
        assert_eq!(left, secs(70));
        let found = |verified_at| Found {
            content: None,
            expires_at: Some(taken + left),
            taken_at: taken,
            spared_until: Duration::ZERO,
            verified_at,
        };
        let age = |policy: &Policy, at, verified_at| policy.age(&found(verified_at), BOUND, secs(at));
        let vouched = |at| age(&policy, at, Some(secs(at)));
        assert_eq!(
            [104, 105, 109, 110, 169].map(vouched),
            [Age::Fresh, Age::Due, Age::Due, Age::Over, Age::Over]
        );
        let silent = |at| age(&policy, at, Some(secs(100)));
        assert_eq!([102, 103, 162, 163].map(silent), [Age::Fresh, Age::Unheard, Age::Over, Age::Gone]);
        assert_eq!(age(&policy, 101, None), Age::Gone, "nobody has ever vouched for it");
        let spared = |at| Found { spared_until: secs(200), ..found(Some(secs(at))) };
        let ages = [106, 111].map(|at| policy.age(&spared(at), BOUND, secs(at)));
        assert_eq!(ages, [Age::Fresh, Age::Tried], "nothing newer was to be had a moment ago");
        let strict = Policy { stale_for: Duration::ZERO, refresh_at: 1.0, ..policy.clone() };
        assert_eq!([109, 111].map(|at| age(&strict, at, Some(secs(108)))), [Age::Fresh, Age::Gone]);
    }

    #[test]
    fn for_ever_is_a_time_that_the_cluster_takes() {
        let policy = Policy { jitter: f64::NAN, stale_for: Duration::MAX, ..Policy::default() };
        assert_eq!(policy.lifetime(Duration::MAX, 0.5), 2 * LONGEST_LIFE);
    }

    #[test]
    fn jitter_only_shortens() {
        let policy = Policy::default();
        assert_eq!(
            [0.0, 0.5, 1.0].map(|lot| policy.lifetime(secs(100), lot)),
            [secs(100), secs(95), secs(90)]
        );
    }
}
