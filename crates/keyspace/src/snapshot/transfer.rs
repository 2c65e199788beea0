//! Slots that come from another keyspace as a whole, or have gone there.
//!
//! Nobody is told of keys that come or go like this, and no command does it: they have not changed, only their place. The
//! versions that WATCH compares come with them. A cut that is running sees a slot as it was before.

use std::sync::atomic::Ordering::Relaxed;

use slotcast_base::codec::Malformed;

use crate::Keyspace;
use crate::memory::discard::discard;
use crate::memory::record::Record;
use crate::memory::totals::Usage;
use crate::snapshot::Reader;
use crate::snapshot::ahead::Touch;
use crate::snapshot::item::{put_record, put_slot};

impl Keyspace {
    /// Appends all of a slot, as items of a snapshot. Its lock is held for as long as that takes.
    pub fn write_slot(&self, number: u16, out: &mut Vec<u8>) {
        let slot = self.lock(number);
        put_slot(number, slot.versions(), out);
        slot.iter_fetching().for_each(|record| put_record(record, out));
    }

    /// Appends a slot without its records.
    pub fn write_versions(&self, number: u16, out: &mut Vec<u8>) {
        put_slot(number, self.lock(number).versions(), out);
    }

    /// Appends a slot without keys, which counts its changes from `version`.
    pub fn write_empty_slot(number: u16, version: u32, out: &mut Vec<u8>) {
        put_slot(number, (version, version), out);
    }

    /// Whether the records of a slot take more than so many bytes. It looks at no more of them than that.
    pub fn slot_exceeds(&self, number: u16, bytes: usize) -> bool {
        let slot = self.lock(number);
        slot.iter_fetching().try_fold(bytes, |left, record| left.checked_sub(record.memory())).is_none()
    }

    /// The version of a slot's last change.
    pub fn version(&self, number: u16) -> u32 {
        self.lock(number).versions().0
    }

    /// Removes all keys of some slots; they are freed elsewhere.
    pub fn vacate(&self, slots: impl Iterator<Item = u16>) {
        let mut rubbish = Vec::new();
        for number in slots {
            let mut slot = self.lock(number);
            self.absences.lose_track(number);
            self.removals.forget();
            let table = Usage::of_bytes(-(slot.table_memory() as i64));
            self.totals.add(slot.iter_fetching().fold(table, |gone, record| gone - record.usage()));
            let (versions, table) = (slot.versions(), slot.clear());
            self.follow(number, &slot, table.allocation_size() as i64);
            rubbish.extend(self.let_go(number, versions, table));
        }
        if !rubbish.is_empty() {
            discard(rubbish);
        }
    }

    /// Puts a slot in that another keyspace has written; whatever was there is removed.
    pub fn stage(&self, number: u16, items: &[u8]) -> Result<(), Malformed> {
        self.vacate(std::iter::once(number));
        let mut reader = Reader::new(self);
        reader.take(items)?;
        reader.finish().map(drop)
    }

    /// Adds slices of [`cut_slot`](crate::snapshot::cut::cut_slot) to a staged slot. A collection that has come in part is a
    /// record like any other meanwhile, so a snapshot needs to know nothing of this.
    pub fn stage_more(&self, number: u16, items: &[u8]) -> Result<(), Malformed> {
        let mut reader = Reader { slot: Some(number), resumes: true, ..Reader::new(self) };
        reader.take(items)?;
        reader.finish().map(drop)
    }

    /// Before a key is put into a staged slot: takes out what is there of it.
    pub(super) fn reopen(&self, number: u16, key: &[u8]) -> Option<Record> {
        let mut slot = self.lock(number);
        if self.is_uncut(number) {
            // It comes with the version that it had elsewhere, which a running cut would take for one of its own time.
            self.before_change((number, &slot), Some(key), Touch::Edit, self.cuts.load(Relaxed));
            self.not_changed(number, key);
        }
        let before = slot.table_memory() as i64;
        let record = slot.remove(self.hash(key), key, |key| self.hash(key))?;
        let table = slot.table_memory() as i64 - before;
        self.follow(number, &slot, table);
        self.totals.add(Usage::of_bytes(table) - record.usage());
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};
    use crate::snapshot::cut::cut;
    use crate::snapshot::digest;
    use crate::types::hash::Hash;

    fn filled(value: &[u8]) -> Arc<Keyspace> {
        let keyspace = Arc::new(Keyspace::new());
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
        (0..9).for_each(|n| locked.put_bytes(format!("{{a}}{n}").as_bytes(), value, Deadline::At(99)));
        let mut hash = Hash::default();
        hash.set(b"field", value, 0);
        locked.put(b"{a}hash", hash, Deadline::Never);
        locked.remove(b"{a}3");
        locked.put_bytes(b"other", value, Deadline::Never);
        drop(locked);
        keyspace
    }

    #[test]
    fn a_slot_comes_with_keys_and_versions_while_a_cut_shows_what_was_there() {
        let (from, to, slot) = (filled(b"new"), filled(b"old"), slot_of(b"a"));
        let (before, keys) = (digest(&to, slot), to.usage().keys);
        let running = cut(&to);
        let mut items = Vec::new();
        from.write_slot(slot, &mut items);
        to.stage(slot, &items).unwrap();
        assert_eq!((digest(&to, slot), to.version(slot)), (digest(&from, slot), from.version(slot)));
        assert_eq!(to.usage(), from.usage());
        let mut reader = Reader::new(Keyspace::new());
        running.for_each(|chunk| reader.take(&chunk.unwrap()).unwrap());
        let cut = reader.finish().unwrap();
        assert_eq!((digest(&cut, slot), cut.usage().keys), (before, keys));
        to.vacate([slot].into_iter());
        assert_eq!(to.usage().keys, 1);
        assert!(to.stage(slot, &items[..items.len() - 1]).is_err());
    }
}
