//! How a keyspace tells its running cuts and listings of a change before it happens.
//!
//! Each new watcher counts up the keyspace's `cuts`. A slot remembers the count at which nobody watched it any more, so a change
//! knows by one comparison that it has nobody to tell.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashTable;
use parking_lot::Mutex;
use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::snapshot::ahead::{Ahead, Lost, Touch};
use crate::snapshot::backlog::Backlog;
use crate::snapshot::listing::Listing;
use crate::snapshot::watchers::running;

impl Keyspace {
    /// Whether a cut or a listing may still need a slot as it is. To be asked with its lock held.
    #[inline]
    pub(crate) fn is_uncut(&self, number: u16) -> bool {
        self.slots[number as usize % SLOTS].hint.cut.load(Relaxed) != self.cuts.load(Relaxed)
    }

    pub(super) fn watch_for_cut(&self, backlog: &Arc<Backlog>, part: usize) {
        let mut watchers = self.watchers.lock();
        watchers.cuts.retain(|(cut, _)| cut.strong_count() > 0);
        watchers.cuts.push((Arc::downgrade(backlog), part));
        self.cuts.fetch_add(1, Relaxed);
    }

    pub(crate) fn watch_for_listing(&self, listing: &Arc<Mutex<Listing>>) {
        let mut watchers = self.watchers.lock();
        watchers.listings.retain(|(listing, _)| listing.strong_count() > 0);
        watchers.listings.push((Arc::downgrade(listing), self.cuts.fetch_add(1, Relaxed).wrapping_add(1)));
    }

    /// To be called before a key of an uncut slot changes, or only its counters, with the slot's lock held. It may wait for a cut's
    /// consumer. `locked_at` is the count of cuts when the writer took its locks: for a later listing, all that it does is past.
    #[cold]
    pub(crate) fn before_change(
        &self,
        (number, slot): (u16, &Slot),
        key: Option<&[u8]>,
        touch: Touch,
        locked_at: u32,
    ) {
        let watchers = self.watchers.lock();
        let (count, cuts, listings) =
            (self.cuts.load(Relaxed), running(&watchers.cuts), running(&watchers.listings));
        drop(watchers);
        let (record, mut is_watched) = (key.and_then(|key| slot.find(self.hash(key), key)), false);
        let used = || self.usage().bytes.max(0) as usize;
        for (backlog, part) in cuts {
            let cost = |ahead: &Ahead| ahead.cost((number, slot), record, touch) + ahead.refill_cost(used);
            if let Some(ahead) = backlog.wait_for_room(part, cost).parts.get_mut(part) {
                ahead.before_change((number, slot), record, touch);
                ahead.note_refill(used);
                is_watched |= ahead.watches(number);
            }
        }
        for (listing, began) in listings {
            let mut listing = listing.lock();
            if listing.watches(number) {
                is_watched = true;
                if let Some(key) = key.filter(|_| locked_at.wrapping_sub(began) as i32 >= 0) {
                    listing.note(number, key, record);
                }
            }
        }
        if !is_watched {
            self.slots[number as usize % SLOTS].hint.cut.store(count, Relaxed);
        }
    }

    fn each_cut(&self, mut tell: impl FnMut(&mut Ahead)) {
        let cuts = running(&self.watchers.lock().cuts);
        for (backlog, part) in cuts {
            backlog.state.lock().parts.get_mut(part).into_iter().for_each(&mut tell);
        }
    }

    /// To be called if the change that [`Keyspace::before_change`] was told of did not come.
    #[cold]
    pub(crate) fn not_changed(&self, number: u16, key: &[u8]) {
        self.each_cut(|ahead| ahead.not_changed(number, key));
    }

    /// Offers a table that was taken out of its slot to the cuts; `versions`: the slot's before. Returns it if it has records that
    /// none of them needs.
    pub(crate) fn let_go(
        &self,
        number: u16,
        versions: (u32, u32),
        table: HashTable<Record>,
    ) -> Option<HashTable<Record>> {
        let left = if self.is_uncut(number) {
            let table = Arc::new(table);
            self.each_cut(|ahead| ahead.keep(number, versions, &table));
            Arc::into_inner(table)
        } else {
            Some(table)
        };
        left.filter(|table| !table.is_empty())
    }

    /// Bytes that running cuts hold of this database.
    pub fn held_for_cut(&self) -> usize {
        let mut held = 0;
        self.each_cut(|ahead| held += ahead.held());
        held
    }

    /// SWAPDB: the cuts follow their tables. All slots of both are held.
    pub(crate) fn swap_cuts(&self, other: &Keyspace) {
        let ours = std::mem::take(&mut self.watchers.lock().cuts);
        let theirs = std::mem::replace(&mut other.watchers.lock().cuts, ours);
        self.watchers.lock().cuts = theirs;
        for keyspace in [self, other] {
            keyspace.cuts.fetch_add(1, Relaxed);
            keyspace.each_cut(|ahead| ahead.lies_in = keyspace.number);
            keyspace.spoil_listings();
        }
    }

    pub(crate) fn spoil_listings(&self) {
        let listings = running(&self.watchers.lock().listings);
        listings.iter().for_each(|(listing, _)| listing.lock().spoil());
    }

    /// Ends the running cuts, since the state they were made of is replaced.
    pub(crate) fn lose_cut(&self) {
        let cuts = running(&self.watchers.lock().cuts);
        for (backlog, _) in cuts {
            backlog.state.lock().end(Lost("the state was replaced by a newer one"));
        }
        self.spoil_listings();
    }
}
