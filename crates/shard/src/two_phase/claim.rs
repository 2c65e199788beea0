//! The slots of the holds and the long writes that have passed a leader's turnstile, and are not applied yet.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use crate::two_phase::slot_bits::SlotBits;

/// Those of one shard. They take no lock, since a piece may be dropped under any.
#[derive(Default)]
pub struct Claims {
    slots: SlotBits,
    count: AtomicUsize,
}

impl Claims {
    /// Whether there is a claim.
    #[inline]
    pub fn is_any(&self) -> bool {
        self.count.load(SeqCst) > 0
    }

    /// Whether a slot is claimed.
    pub fn has(&self, slot: u16) -> bool {
        self.slots.has(slot)
    }

    /// Claims slots that are not.
    pub fn take(self: &Arc<Self>, slots: Vec<u16>) -> Claim {
        self.count.fetch_add(1, SeqCst);
        self.slots.insert(&slots);
        Claim { among: self.clone(), slots }
    }
}

/// Stays with a piece until that is applied or refused.
pub struct Claim {
    among: Arc<Claims>,
    slots: Vec<u16>,
}

impl Claim {
    /// What it claims.
    pub fn slots(&self) -> &[u16] {
        &self.slots
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.among.slots.remove(self.slots());
        self.among.count.fetch_sub(1, SeqCst);
    }
}

impl fmt::Debug for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Claim({} slots)", self.slots.len())
    }
}
