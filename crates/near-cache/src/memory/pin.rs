//! What the [`L1`] knows of one key's changes, apart from its neighbours'.

use std::sync::Arc;

use slotcast_wire::slot::slot_of;

use crate::memory::l1::L1;

/// While it lives, no change of another key raises its key's [newest change](L1::changed_key).
pub(crate) struct KeyPin {
    l1: Arc<L1>,
    slot: u16,
    id: u64,
}

impl Drop for KeyPin {
    fn drop(&mut self) {
        self.l1.stripe(self.slot).lock().recent.unpin(self.id);
    }
}

impl L1 {
    pub(crate) fn pin(self: &Arc<Self>, key: &[u8]) -> KeyPin {
        let (stripe, place) = self.place(key);
        let recent = &mut stripe.lock().recent;
        let id = recent.id(place, key);
        recent.pin(id);
        KeyPin { l1: self.clone(), slot: slot_of(key), id }
    }

    /// No known change of this key is newer.
    pub(crate) fn changed_key(&self, key: &[u8]) -> u64 {
        let (stripe, place) = self.place(key);
        stripe.lock().marks(place, key).changed
    }
}
