//! The memory that this node keeps free for replicas that it is to get. The metadata group's leader asks for it again in each
//! round of planning, and the task that evicts counts it as used.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_base::id::GroupId;
use slotcast_topology::capacity::Reservation;
use tokio::time::Instant;

/// A reservation that is not renewed for so long is no part of the plan any more. A round takes one or two seconds.
const LIFETIME: Duration = Duration::from_secs(5);

/// How far a node's replica of a shard has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The node has none.
    Unassigned,
    /// It has one whose keys do not count yet.
    Awaited,
    /// Its keys count as used memory.
    Arrived,
}

/// The bytes for each shard, and when they were last asked for. The topology's shards bound their number.
#[derive(Default)]
pub struct Reservations(Mutex<BTreeMap<GroupId, (u64, Instant)>>);

impl Reservations {
    pub(crate) fn renew(&self, reservation: Reservation, now: Instant) {
        self.0.lock().insert(reservation.shard, (reservation.bytes, now));
    }

    /// The bytes to keep free. A reservation lasts while its replica is on the way, or writes would take the room again.
    pub fn bytes(&self, arrival: impl Fn(GroupId) -> Arrival, now: Instant) -> u64 {
        let mut reserved = self.0.lock();
        reserved.retain(|shard, (_, renewed)| match arrival(*shard) {
            Arrival::Unassigned => now < *renewed + LIFETIME,
            Arrival::Awaited => true,
            Arrival::Arrived => false,
        });
        reserved.values().map(|(bytes, _)| *bytes).max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_ends_when_its_replica_has_arrived_or_is_not_planned() {
        let begun = Instant::now();
        for (last, at) in [(Arrival::Arrived, begun), (Arrival::Unassigned, begun + LIFETIME)] {
            let reservations = Reservations::default();
            reservations.renew(Reservation { shard: GroupId(1), bytes: 70 }, begun);
            assert_eq!(reservations.bytes(|_| Arrival::Unassigned, begun + LIFETIME / 2), 70);
            assert_eq!(reservations.bytes(|_| Arrival::Awaited, begun + 9 * LIFETIME), 70);
            assert_eq!(reservations.bytes(|_| last, at), 0);
            assert_eq!(reservations.bytes(|_| Arrival::Awaited, at), 0);
        }
    }
}
