//! Running totals of a keyspace: keys, bytes, keys with deadlines.
//!
//! Every write on every thread moves them, so a single counter would bounce one cache line between cores. Each
//! thread adds to a stripe of its own; a reader sums the stripes. A single stripe may be negative (one thread
//! inserts, another removes), the sum is not.

use std::ops::{Add, Sub};
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};

/// Stripes; threads beyond that share.
pub(crate) const STRIPES: usize = 8;

/// Times that a sum is taken again because it has changed; then the last one counts.
const REREADS: usize = 8;

/// The sum is taken for the peak whenever a stripe's bytes grow past a multiple of 2 to this power (256 KiB), so few writes pay for it.
const PEAK_STEP_BITS: u32 = 18;

#[derive(Default)]
#[repr(align(128))]
struct Stripe {
    keys: AtomicI64,
    bytes: AtomicI64,
    volatile: AtomicI64,
    dated: AtomicI64,
    /// The greatest sum of bytes that its threads have seen since [`Totals::take_peak`].
    peak: AtomicI64,
}

/// Counters that threads move without waiting for one another.
#[derive(Default)]
pub struct Totals {
    stripes: [Stripe; STRIPES],
    /// A bit for each stripe that was ever added to. Every write of a full cache takes sums, and as a rule one thread makes them all.
    used: AtomicUsize,
}

/// A sum of the stripes (or, to [`Totals::add`], a difference).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Keys.
    pub keys: i64,
    /// Bytes of records, values and tables, as the allocator grants them.
    pub bytes: i64,
    /// Keys with a deadline.
    pub volatile: i64,
    /// Keys of whose parts some have deadlines.
    pub dated: i64,
}

impl Usage {
    /// Of so many bytes that belong to no key.
    pub fn of_bytes(bytes: i64) -> Self {
        Self { bytes, ..Self::default() }
    }

    /// Bytes of an average key; at least 1.
    pub fn bytes_per_key(self) -> u64 {
        (self.bytes / self.keys.max(1)).max(1) as u64
    }
}

impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            volatile: self.volatile + other.volatile,
            dated: self.dated + other.dated,
        }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            keys: self.keys - other.keys,
            bytes: self.bytes - other.bytes,
            volatile: self.volatile - other.volatile,
            dated: self.dated - other.dated,
        }
    }
}

impl Totals {
    /// Adds a difference.
    pub fn add(&self, by: Usage) {
        let number = stripe_of_this_thread();
        if self.used.load(Relaxed) & 1 << number == 0 {
            self.used.fetch_or(1 << number, Relaxed);
        }
        let stripe = &self.stripes[number];
        for (counter, by) in
            [(&stripe.keys, by.keys), (&stripe.volatile, by.volatile), (&stripe.dated, by.dated)]
        {
            if by != 0 {
                counter.fetch_add(by, Relaxed);
            }
        }
        if by.bytes != 0 {
            let before = stripe.bytes.fetch_add(by.bytes, Relaxed);
            if before.wrapping_add(by.bytes) >> PEAK_STEP_BITS > before >> PEAK_STEP_BITS {
                self.note_peak(stripe);
            }
        }
    }

    #[cold]
    fn note_peak(&self, stripe: &Stripe) {
        stripe.peak.fetch_max(self.sum().bytes, Relaxed);
    }

    /// The most bytes that growth has led to since the last call, less up to one [step](PEAK_STEP_BITS) for each stripe.
    pub fn take_peak(&self) -> i64 {
        self.stripes.iter().map(|stripe| stripe.peak.swap(0, Relaxed)).fold(0, i64::max)
    }

    /// The sum over all threads.
    pub fn sum(&self) -> Usage {
        let usage = |stripe: &Stripe| Usage {
            keys: stripe.keys.load(Relaxed),
            bytes: stripe.bytes.load(Relaxed),
            volatile: stripe.volatile.load(Relaxed),
            dated: stripe.dated.load(Relaxed),
        };
        let used = self.used.load(Relaxed);
        let stripes = self.stripes.iter().enumerate().filter(|(number, _)| used & 1 << number != 0);
        stripes.map(|(_, stripe)| usage(stripe)).fold(Usage::default(), Usage::add)
    }

    /// The same, taken until it has the same number of keys twice: stripes that are read one by one may be of different moments.
    pub fn steady_sum(&self) -> Usage {
        let mut sum = self.sum();
        for _ in 0..REREADS {
            if std::mem::replace(&mut sum, self.sum()).keys == sum.keys {
                break;
            }
        }
        sum
    }
}

/// What one write adds to the totals. Bytes count at once. Numbers of keys count when it is published or dropped, so that nobody sees
/// half of a RENAME or of a transaction.
pub(crate) struct Tally<'t> {
    totals: &'t Totals,
    keys: i64,
    volatile: i64,
}

impl<'t> Tally<'t> {
    #[inline]
    pub fn new(totals: &'t Totals) -> Self {
        Self { totals, keys: 0, volatile: 0 }
    }

    #[inline]
    pub fn add(&mut self, by: Usage) {
        self.keys += by.keys;
        self.volatile += by.volatile;
        self.totals.add(Usage { keys: 0, volatile: 0, ..by });
    }

    /// The totals as this write sees them.
    pub fn usage(&self) -> Usage {
        self.totals.steady_sum() + self.unpublished()
    }

    fn unpublished(&self) -> Usage {
        Usage { keys: self.keys, volatile: self.volatile, ..Usage::default() }
    }

    #[inline]
    pub fn publish(&mut self) {
        if self.keys != 0 || self.volatile != 0 {
            self.totals.add(self.unpublished());
            (self.keys, self.volatile) = (0, 0);
        }
    }
}

impl Drop for Tally<'_> {
    #[inline]
    fn drop(&mut self) {
        self.publish();
    }
}

/// The stripe that this thread writes to.
pub(crate) fn stripe_of_this_thread() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local!(static STRIPE: usize = NEXT.fetch_add(1, Relaxed) % STRIPES);
    STRIPE.with(|stripe| *stripe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peak_is_remembered_until_it_is_taken_whichever_threads_made_it() {
        let totals = Totals::default();
        let grow = || {
            for _ in 0..10_000 {
                totals.add(Usage::of_bytes(1000));
            }
        };
        std::thread::scope(|scope| scope.spawn(grow).join().unwrap());
        grow();
        totals.add(Usage::of_bytes(-20_000_000));
        let peak = totals.take_peak();
        assert!((20_000_000 - (1 << PEAK_STEP_BITS)..=20_000_000).contains(&peak), "{peak}");
        assert_eq!((totals.take_peak(), totals.sum().bytes), (0, 0));
    }
}
