//! Picks the requests that are sampled. Each thread takes about a thousand a second, so all of them while it has few.
//!
//! A request that is not picked costs the decrement of a thread-local counter. The gaps are geometric: fixed ones would
//! always hit the same key of a client that cycles through a few, and a geometric one can be drawn anew at any moment
//! without favouring any request.

use std::cell::{Cell, RefCell};

use slotcast_base::time::Millis;

/// How often a thread fits its gap to its load.
const PERIOD: Millis = 100;
/// The samples that it aims at in that time.
const SAMPLES: u64 = 100;
/// The greatest mean gap; no thread is fast enough to reach it.
const MAX_GAP: u64 = 1 << 20;

thread_local! {
    /// Requests to pass over before the next sample.
    static LEFT: Cell<u32> = const { Cell::new(0) };
    /// When the period began.
    static SINCE: Cell<Millis> = const { Cell::new(0) };
    static PACE: RefCell<Pace> = const { RefCell::new(Pace { gap: 1, drawn_with: 1, seen: 0, random: 0 }) };
}

struct Pace {
    /// The mean gap from the next draw on.
    gap: u32,
    /// The mean gap with which `LEFT` was drawn, which is the next sample's weight.
    drawn_with: u32,
    /// The requests that this period's samples stand for.
    seen: u64,
    /// The state of splitmix64.
    random: u64,
}

impl Pace {
    /// A burst widens the gap at once, not at the end of the period.
    fn count(&mut self, requests: u64) {
        self.seen += requests;
        self.gap = self.gap.max((self.seen / SAMPLES).min(MAX_GAP) as u32);
    }

    fn draw_gap(&mut self) {
        self.drawn_with = self.gap;
        if self.gap == 1 {
            return LEFT.set(0);
        }
        let uniform = ((self.next_random() >> 11) + 1) as f64 / (1u64 << 53) as f64;
        LEFT.set((uniform.ln() / (-1.0 / f64::from(self.gap)).ln_1p()) as u32);
    }

    fn next_random(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ self.random >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

/// If the next request is to be sampled, how many it stands for.
#[inline]
pub fn pick() -> Option<u32> {
    match LEFT.get().checked_sub(1) {
        Some(left) => {
            LEFT.set(left);
            None
        }
        None => Some(picked()),
    }
}

#[cold]
fn picked() -> u32 {
    PACE.with_borrow_mut(|pace| {
        let weight = pace.drawn_with;
        pace.count(weight.into());
        pace.draw_gap();
        weight
    })
}

/// One pick of this weight has sampled so many further requests, which makes the next picks rarer.
pub fn charge(requests: usize, weight: u32) {
    PACE.with_borrow_mut(|pace| pace.count(requests as u64 * u64::from(weight)));
}

/// A random number below `bound`, which is not zero.
pub(super) fn below(bound: usize) -> usize {
    PACE.with_borrow_mut(|pace| (pace.next_random() % bound as u64) as usize)
}

/// To be called before each batch of requests: narrows the gap when the load has fallen.
#[inline]
pub fn follow_load(now: Millis) {
    if now.wrapping_sub(SINCE.get()) >= PERIOD {
        begin_period(now);
    }
}

#[cold]
fn begin_period(now: Millis) {
    let elapsed = now.wrapping_sub(SINCE.replace(now));
    PACE.with_borrow_mut(|pace| {
        pace.gap = (std::mem::take(&mut pace.seen) * PERIOD / elapsed / SAMPLES).clamp(1, MAX_GAP) as u32;
        pace.draw_gap();
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of so many requests a millisecond that cycle through four keys: the samples taken, and each key's estimate.
    fn run(millis: std::ops::Range<Millis>, requests: usize) -> (u64, [u64; 4]) {
        let (mut samples, mut estimates) = (0, [0; 4]);
        for now in millis {
            follow_load(now);
            for request in 0..requests {
                if let Some(weight) = pick() {
                    samples += 1;
                    estimates[request % 4] += u64::from(weight);
                }
            }
        }
        (samples, estimates)
    }

    #[test]
    fn a_busy_thread_samples_little_and_estimates_well_and_a_quiet_one_counts_exactly() {
        let (samples, estimates) = run(0..4_000, 1_024);
        assert!((3_000..6_000).contains(&samples), "{samples} samples in four seconds");
        for estimate in estimates {
            assert!((0.85..1.15).contains(&(estimate as f64 / 1_024_000.0)), "{estimates:?}");
        }
        run(4_000..4_300, 1);
        assert_eq!(run(4_300..5_300, 1), (1_000, [1_000, 0, 0, 0]));
    }
}
