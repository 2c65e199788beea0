//! What a suspended stream means to the [`L1`]: the entries stay, but only a later proof of freshness lets them be served.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::memory::l1::{Found, L1, micros};

impl L1 {
    /// The cache stops hearing of changes. The times of its proofs are kept, since `NearCache::verified` reports them.
    pub(crate) fn suspend(&self, now: Duration) {
        self.suspended_at.store(micros(now).saturating_add(1), Ordering::Release);
    }

    /// When a quorum last confirmed a shard's stream; none: not since the last suspension.
    #[inline]
    pub(crate) fn proof(&self, shard: u32) -> Option<Duration> {
        let at = self.shards.get(shard as usize)?.verified_at.load(Ordering::Acquire);
        (at > self.suspended_at.load(Ordering::Acquire)).then(|| Duration::from_micros(at - 1))
    }

    /// Whether an entry's last proof is from before the last suspension.
    #[inline]
    pub(crate) fn is_suspended(&self, found: &Found) -> bool {
        found.verified_at.map_or(0, micros) < self.suspended_at.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use crate::memory::l1::Lookup;
    use crate::memory::l1::tests::{SHARD, cache, fill, heartbeat, ms};

    #[test]
    fn a_suspended_stream_confirms_nothing_until_it_has_a_later_proof() {
        let l1 = cache();
        fill(&l1, "a", 100);
        l1.suspend(ms(1100));
        assert_eq!(l1.lookup(b"a", ms(1100)), Lookup::Unverified);
        assert!(!l1.is_vouched_for(&l1.find(b"a", ms(1100)).unwrap(), ms(1100)));
        assert_eq!((l1.heard_until(b"a"), l1.verified_at(SHARD)), (None, Some(ms(1000))));
        l1.take(&heartbeat(100, 0), Some(ms(1050))).unwrap();
        assert_eq!(l1.lookup(b"a", ms(1200)), Lookup::Unverified, "that proof was under way");
        l1.take(&heartbeat(100, 0), Some(ms(1150))).unwrap();
        assert!(matches!(l1.lookup(b"a", ms(1200)), Lookup::Hit(_)));
    }
}
