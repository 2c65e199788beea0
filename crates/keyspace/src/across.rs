//! The databases of a single node or a shard as keyspaces, and what happens between two of them.

use std::sync::Arc;

use crate::effect::{Change, Effect};
use crate::locked::{Held, Locked};
use crate::memory::totals::Usage;
use crate::{Keyspace, first_version};

impl Keyspace {
    /// One of the databases of which this is the first; made now if it was not used yet.
    pub fn database(self: &Arc<Self>, number: u32) -> &Arc<Self> {
        if number == 0 {
            return self;
        }
        self.databases.open(number, || {
            let mut keyspace = self.successor();
            keyspace.number = number;
            (keyspace.scripts, keyspace.libraries) = (self.scripts.clone(), self.libraries.clone());
            (keyspace.lineage, keyspace.journal) = (self.lineage.clone(), self.journal.clone());
            keyspace.import = self.import.clone();
            if self.removals.is_on() {
                keyspace.removals.start();
            }
            let first = first_version(number);
            keyspace.slots.iter().for_each(|slot| slot.slot.lock().set_versions((first, first)));
            keyspace
        })
    }

    /// This one, the first, and all others that were used.
    pub fn databases(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Keyspace>> {
        std::iter::once(self).chain(self.databases.opened())
    }

    /// What each database holds, by its number. The numbers of keys are of one moment. It waits for no slot.
    pub fn usage_of_each(self: &Arc<Self>) -> Vec<(u32, Usage)> {
        let _counting = self.counting.lock();
        self.databases().map(|keyspace| (keyspace.number, keyspace.totals.steady_sum())).collect()
    }

    /// Shows at once how a write has changed the numbers of keys in several databases, of which this is the first.
    pub fn count_together<'a, 'k: 'a>(&self, held: impl Iterator<Item = &'a mut Locked<'k>>) {
        let _counting = self.counting.lock();
        held.for_each(|locked| locked.tally.publish());
    }
}

impl Locked<'_> {
    /// Copies what a key holds to a key of another database, deadline included; whether there was anything.
    pub fn copy_to(&mut self, other: &mut Locked<'_>, from: &[u8], to: &[u8]) -> bool {
        let copied = self.find(from).map(|record| record.copy_under(to));
        let copied = copied.map(|record| other.put_record(record)).is_some();
        if copied {
            other.events.copied(to);
        }
        copied
    }

    /// Moves a key to another database, deadline included; whether it was there.
    pub fn move_to(&mut self, other: &mut Locked<'_>, key: &[u8]) -> bool {
        match self.take_out(key, Change::Removed) {
            Some((record, Change::Removed)) => {
                other.put_record(record);
                self.events.moved_away(key);
                other.events.moved_here(key);
                true
            }
            lapsed => {
                lapsed.into_iter().for_each(|(_, change)| self.events.gone(change, key));
                false
            }
        }
    }

    /// Exchanges all keys with another database. All slots of both have to be held.
    pub fn swap(&mut self, other: &mut Locked<'_>) {
        let (here, there) = (self.keyspace(), other.keyspace());
        let (before, after) = (self.tally.usage(), other.tally.usage());
        let (Held::Many(ours), Held::Many(theirs)) = (&mut self.held, &mut other.held) else { return };
        here.swap_cuts(there);
        here.swap_tables(there, |exchange| {
            ours.iter_mut()
                .zip(theirs)
                .for_each(|((number, one), (_, another))| exchange(*number, one, another));
        });
        self.tally.add(after - before);
        other.tally.add(before - after);
        self.effects.push(Effect::Flushed);
        other.effects.push(Effect::Flushed);
    }
}
