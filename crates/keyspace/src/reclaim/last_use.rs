//! What a record remembers of its uses, in 44 bits of its header. Nothing that replicas must agree on depends on it.
//!
//! ```text
//! | millisecond of the last use, modulo 2^35 (397 days) | count 8 | unshared 1 |
//! ```
//!
//! Milliseconds, because a cache may turn over within a second, and its keys must still have an order then.

use slotcast_base::time::Millis;

/// Bits that a [`LastUse`] takes.
pub const BITS: u32 = 44;
const COUNT_SHIFT: u32 = 1;
const TIME_SHIFT: u32 = 9;
const TIMES: Millis = 1 << (BITS - TIME_SHIFT);
/// A use that lies ahead by less than this has just happened: threads and nodes read their clocks at different moments.
const AHEAD: Millis = 24 * 60 * 60 * 1000;
/// The longest idle time that can be told.
pub const LONGEST_IDLE: Millis = TIMES - AHEAD;

/// When a record was last used, and how often. The default is that of a record out of a snapshot: nothing is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LastUse(pub(crate) u64);

impl LastUse {
    /// A use at `time`; what `count` means depends on the policy. `is_unshared`: it is a read, which the other replicas
    /// have not seen.
    #[inline]
    pub fn new(time: Millis, count: u8, is_unshared: bool) -> Self {
        Self((time % TIMES) << TIME_SHIFT | u64::from(count) << COUNT_SHIFT | u64::from(is_unshared))
    }

    /// A use so many milliseconds before `now`.
    pub fn before(now: Millis, idle: Millis, count: u8, is_unshared: bool) -> Self {
        Self::new(now.wrapping_sub(idle.min(LONGEST_IDLE)), count, is_unshared)
    }

    /// Milliseconds since the use; `None`: none is known.
    #[inline]
    pub fn idle(self, now: Millis) -> Option<Millis> {
        let idle = now.wrapping_sub(self.0 >> TIME_SHIFT) % TIMES;
        (self.0 != 0).then_some(if idle > LONGEST_IDLE { 0 } else { idle })
    }

    /// The count of uses.
    #[inline]
    pub fn count(self) -> u8 {
        (self.0 >> COUNT_SHIFT) as u8
    }

    /// Whether the other replicas have still to hear of it.
    #[inline]
    pub fn is_unshared(self) -> bool {
        self.0 & 1 == 1
    }

    /// The same, once they have heard.
    pub fn shared(self) -> Self {
        Self(self.0 & !1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_survives_the_wrap_and_is_never_negative() {
        let used = LastUse::new(3 * TIMES - 2, 255, true);
        assert_eq!((used.idle(3 * TIMES + 5), used.count(), used.is_unshared()), (Some(7), 255, true));
        assert_eq!(used.idle(3 * TIMES - 50), Some(0), "another thread's clock was read earlier");
        assert!(used.0 < 1 << BITS && !used.shared().is_unshared());
        assert_eq!(LastUse::default().idle(9), None);
        assert_eq!(LastUse::before(100, u64::MAX, 0, false).idle(100), Some(LONGEST_IDLE));
    }
}
