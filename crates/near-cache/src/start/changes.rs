//! What the application's `on_change` hook is given.

use std::collections::BTreeSet;

use bytes::Bytes;
use slotcast_wire::slot::slot_of;

/// What has changed since the hook was last called.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// These keys have changed.
    pub keys: BTreeSet<Bytes>,
    /// Any key of these slots may have changed.
    pub slots: BTreeSet<u16>,
}

impl Changes {
    /// Whether this key is among them, by name or by its slot.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> bool {
        self.keys.contains(key.as_ref()) || self.slots.contains(&slot_of(key.as_ref()))
    }

    /// Whether nothing has changed.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.slots.is_empty()
    }
}
