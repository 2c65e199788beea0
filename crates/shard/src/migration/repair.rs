//! Repairs the ownership of a shard whose log lacks steps of transfers: it went on from a stale replica, or an entry was skipped.

use slotcast_base::id::TransferId;
use slotcast_tracking::slots::Slots;
use slotcast_wire::slot::SLOTS;

use crate::Shard;
use crate::migration::ownership::Ownership;

impl Shard {
    /// The slots that have keys in the first database, the only one that moves.
    pub fn occupied_slots(&self) -> Slots {
        (0..SLOTS as u16).filter(|slot| self.keyspace.slot_len(*slot) > 0).collect()
    }

    /// Takes the slots that the topology gave it as of a transfer, unless the log has come further.
    pub(crate) fn reconcile(&self, index: u64, id: TransferId, slots: &Slots) {
        if self.ownership.newest() <= id {
            self.replace_ownership(index, &Ownership::settled(id, slots));
        }
    }

    /// Takes over the ownership that an entry's leader had, if steps that led there are missing here.
    pub(crate) fn catch_up(&self, index: u64, leaders: &Ownership) {
        if self.ownership.progress() < leaders.progress() {
            self.replace_ownership(index, leaders);
            self.ownership.note_loss();
        }
    }

    fn replace_ownership(&self, index: u64, next: &Ownership) {
        let mut moved = self.ownership.refused().without(&next.refused());
        let gone = next.refused().and(&self.occupied_slots());
        // In this order, so that no read finds a slot empty and served.
        self.ownership.restore(next);
        moved.add(&gone);
        self.keyspace.vacate(gone.without(&next.in_transit()).iter());
        self.arrived.lock().1 = 0;
        self.observer.moved(index, &moved);
    }
}
