//! Room that requests wait for before they allocate. The task that evicts counts it as used; other writes do not.

use std::collections::BTreeMap;
use std::time::Duration;

use slotcast_base::id::GroupId;
use tokio::time::Instant;

use crate::server::memory::pressure::PATIENCE;

/// A demand that is not renewed for so long has lost its request.
pub const LIFETIME: Duration = Duration::from_millis(250);

/// By shard and size. Waiting connections bound their number.
#[derive(Default)]
pub struct Demands(BTreeMap<(GroupId, u64), Demand>);

struct Demand {
    renewed: Instant,
    /// The fewest bytes that were missing, and since when.
    closest: (u64, Instant),
}

impl Demands {
    /// Notes that a request still waits; false: eviction has stopped bringing it closer.
    pub fn renew(&mut self, demand: (GroupId, u64), missing: u64, now: Instant) -> bool {
        let known = self.0.entry(demand).or_insert(Demand { renewed: now, closest: (missing, now) });
        (known.renewed, known.closest) = (now, known.closest.min((missing, now)));
        now < known.closest.1 + PATIENCE
    }

    /// Its request is admitted or refused; whether it had waited.
    pub fn withdraw(&mut self, demand: (GroupId, u64)) -> bool {
        self.0.remove(&demand).is_some()
    }

    /// The largest of each shard. Requests get their room one after the other, since together they might ask for all of it.
    pub fn largest(&mut self, now: Instant) -> BTreeMap<GroupId, u64> {
        self.0.retain(|_, demand| now < demand.renewed + LIFETIME);
        self.0.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demand_lasts_while_it_is_renewed_and_comes_closer() {
        let (mut demands, begun, shard) = (Demands::default(), Instant::now(), GroupId(1));
        assert!(demands.renew((shard, 90), 50, begun) && demands.renew((shard, 70), 30, begun));
        assert_eq!(demands.largest(begun), [(shard, 90)].into());
        assert!(demands.renew((shard, 70), 20, begun + PATIENCE));
        assert_eq!(demands.largest(begun + PATIENCE), [(shard, 70)].into());
        assert!(!demands.renew((shard, 70), 20, begun + 2 * PATIENCE));
    }
}
