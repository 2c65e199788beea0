//! What a running cut writes ahead of its walk in one database, and what it must know to write each record once.
//!
//! It doesn't know who pulls, nor who waits: `cut` and `backlog` do.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use foldhash::{HashMap, HashSet};
use hashbrown::HashTable;
use slotcast_wire::slot::SLOTS;

use crate::memory::discard::discard;
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::snapshot::item::Form;
use crate::snapshot::unshared::Unshared;

/// A slot of more than so many slices is not written at once.
const LARGE_SLOT: usize = 4;
/// Nor is it worth asking of a slot with more keys.
const MANY_KEYS: usize = 4096;
/// Keys that are remembered as unchanged. Beyond it whole slots are written ahead, which need no such note.
const MAX_UNCHANGED: usize = 1 << 16;

/// The versions of a slot, as [`Slot::versions`] gives them.
type Versions = (u32, u32);

/// Why a cut came to no end. Another can be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost(pub &'static str);

impl fmt::Display for Lost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// What a change does to the value that a key holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Touch {
    /// Most of it stays.
    Edit,
    /// It goes.
    Replace,
}

/// See the module's documentation.
#[derive(Default)]
pub(crate) struct Ahead {
    /// Bytes written in one slice, about; a few slots, or one string, may be longer.
    slice: usize,
    form: Form,
    /// The database that has its tables now: another one after SWAPDB.
    pub lies_in: u32,
    /// For each slot, whether it is still to be written.
    pending: Box<[bool]>,
    /// The versions with which a reader's slots of this database begin; SWAPDB may have brought another's.
    untouched: Versions,
    /// The large slot that is being walked, and the version up to which its records are written.
    passed: Option<(u16, u32)>,
    /// The versions at the cut of slots that have changed since and are not written.
    changed: HashMap<u16, Versions>,
    /// Records written ahead, in blocks of about a slice.
    blocks: VecDeque<Vec<u8>>,
    /// Their bytes.
    in_blocks: usize,
    /// Flushed tables. They take no more memory than before, until new keys come.
    flushed: Vec<Flushed>,
    refill: Refill,
    /// Large collections as they were at the cut. They take memory only for blocks that have changed since.
    large: Vec<Large>,
    /// Of each that is not written to its end.
    clones: HashMap<Box<[u8]>, Unshared>,
    /// The sum of their bytes.
    in_clones: usize,
    /// Keys written ahead of a change that gave them no newer version: it did not come, or they were staged.
    unchanged: HashSet<Box<[u8]>>,
}

/// A table taken out of its slot. Other cuts may share it.
struct Flushed {
    number: u16,
    versions: Versions,
    passed: Option<u32>,
    table: Arc<HashTable<Record>>,
    /// The first bucket that is not written.
    bucket: usize,
}

/// How far a database has filled again while its flushed tables wait.
#[derive(Clone, Copy, Default)]
struct Refill {
    /// The least that it has taken since the flush.
    floor: Option<usize>,
    grown: usize,
    /// Bytes of flushed records that are written.
    freed: usize,
}

impl Refill {
    fn at(self, used: usize) -> Self {
        let floor = self.floor.map_or(used, |floor| floor.min(used));
        Self { floor: Some(floor), grown: used - floor, ..self }
    }

    fn held(self) -> usize {
        self.grown.saturating_sub(self.freed)
    }
}

/// The clone of a collection that is longer than a slice. It is written without a lock, and nothing else between its slices.
pub(crate) struct Large {
    number: u16,
    versions: Versions,
    record: Record,
    form: Form,
    /// The first part that is not written.
    next: usize,
}

impl Large {
    /// Appends about so many bytes; whether that was all.
    pub fn write(&mut self, bytes: usize, out: &mut Vec<u8>) -> bool {
        if self.next == 0 {
            (self.form.slot)(self.number, self.versions, out);
        }
        (self.form.slice)(&self.record, self.next, bytes, out).inspect(|next| self.next = *next).is_none()
    }
}

impl Ahead {
    /// For the slots of a database that are `wanted`; `first`: the version with which they begin.
    pub fn new(
        slice: usize,
        form: Form,
        (database, first): (u32, u32),
        wanted: impl Fn(u16) -> bool,
    ) -> Self {
        let pending = (0..SLOTS as u16).map(wanted).collect();
        Self { slice, form, lies_in: database, pending, untouched: (first, first), ..Self::default() }
    }

    /// Whether a slot is still to be written.
    pub fn is_pending(&self, number: u16) -> bool {
        self.pending[usize::from(number) % SLOTS]
    }

    /// Whether it still has to hear of a slot's changes.
    pub fn watches(&self, number: u16) -> bool {
        self.is_pending(number) || !self.flushed.is_empty()
    }

    /// A slot needs no more watching. Its versions at the cut, if it has changed since.
    fn finish(&mut self, number: u16) -> Option<Versions> {
        self.pending[usize::from(number) % SLOTS] = false;
        self.changed.remove(&number)
    }

    fn passed(&self, number: u16) -> Option<u32> {
        self.passed.filter(|(walked, _)| *walked == number).map(|(_, version)| version)
    }

    /// Bytes that the node would not take without this cut.
    pub fn held(&self) -> usize {
        self.in_blocks + self.in_clones + self.refill.held()
    }

    /// Whether anything waits to be pulled.
    pub fn has_any(&self) -> bool {
        !self.blocks.is_empty() || !self.flushed.is_empty() || self.has_large()
    }

    /// Whether that is worth a slice of its own.
    pub fn has_much(&self) -> bool {
        self.in_blocks >= self.slice || !self.flushed.is_empty() || self.has_large()
    }

    /// Moves what was written ahead to `out`, which is empty; about a slice of it.
    pub fn drain(&mut self, out: &mut Vec<u8>) {
        if let Some(block) = self.blocks.pop_front() {
            self.in_blocks -= block.len();
            *out = block;
        }
        while out.len() < self.slice
            && !self.has_large()
            && let Some(mut flushed) = self.flushed.pop()
        {
            (self.form.slot)(flushed.number, flushed.versions, out);
            while flushed.bucket < flushed.table.num_buckets() {
                flushed.bucket += 1;
                let Some(record) = flushed.table.get_bucket(flushed.bucket - 1) else { continue };
                self.refill.freed += record.memory();
                if is_due(&mut self.unchanged, (flushed.passed, flushed.versions), record) {
                    self.put((flushed.number, flushed.versions), record, out);
                }
                // A flushed collection is not freed while its clone waits.
                if let Some(clone) = self.clones.get_mut(record.key()) {
                    self.in_clones += clone.charge(record, true);
                }
                if out.len() >= self.slice {
                    return self.flushed.push(flushed);
                }
            }
            if flushed.table.len() > MANY_KEYS {
                discard(flushed);
            }
        }
        if self.flushed.is_empty() {
            self.refill = Refill::default();
        }
    }

    /// Whether large collections wait to be written.
    pub fn has_large(&self) -> bool {
        !self.large.is_empty()
    }

    /// One of them.
    pub fn take_large(&mut self) -> Option<Large> {
        self.large.pop()
    }

    /// It is written to its end.
    pub fn release(&mut self, large: &Large) {
        self.in_clones -= self.clones.remove(large.record.key()).map_or(0, |clone| clone.bytes);
    }

    fn is_cloned(&self, record: &Record) -> bool {
        record.string().is_none() && record.memory() > self.slice
    }

    /// Writes a record of a slot, or keeps its clone if it is a large collection.
    fn put(&mut self, (number, versions): (u16, Versions), record: &Record, out: &mut Vec<u8>) {
        if !self.is_cloned(record) {
            return (self.form.record)(record, out);
        }
        let mut clone = record.copy_under(record.key());
        clone.set_version(record.version());
        self.clones.insert(record.key().into(), Unshared::of(record));
        self.large.push(Large { number, versions, record: clone, form: self.form, next: 0 });
    }

    /// Writes a slot as it was at the cut, without what has been written ahead.
    pub fn write_slot(&mut self, number: u16, slot: &Slot, out: &mut Vec<u8>) {
        let versions = self.finish(number).unwrap_or(slot.versions());
        if versions == self.untouched {
            return; // Nothing had ever happened to it.
        }
        (self.form.slot)(number, versions, out);
        let passed = self.passed(number);
        for record in slot.iter_fetching() {
            if is_due(&mut self.unchanged, (passed, versions), record) {
                self.put((number, versions), record, out);
            }
        }
    }

    /// Writes about a slice of a large slot, its oldest records first: so a record's version tells whether it is written.
    /// `unwritten` has the versions and hashes of its records, the oldest last; `find` gives those that are still as they were.
    pub fn write_part<'s>(
        &mut self,
        (number, slot): (u16, &Slot),
        unwritten: &mut Vec<(u32, u64)>,
        find: impl Fn(u32, u64) -> Option<&'s Record>,
        out: &mut Vec<u8>,
    ) {
        let (versions, passed) =
            (*self.changed.entry(number).or_insert(slot.versions()), self.passed(number));
        (self.form.slot)(number, versions, out);
        let mut looked_at = 0;
        while let Some((version, hash)) = unwritten.pop() {
            if let Some(record) = find(version, hash)
                && is_due(&mut self.unchanged, (passed, versions), record)
            {
                self.put((number, versions), record, out);
            }
            looked_at += 1;
            let is_enough = out.len().max(looked_at) >= self.slice || self.has_large();
            if is_enough && unwritten.last().is_some_and(|(next, _)| *next != version) {
                self.passed = Some((number, version));
                return;
            }
        }
        self.finish(number);
    }

    /// Whether a record belongs to the cut, and is not written yet.
    fn lacks(&self, (number, slot): (u16, &Slot), record: &Record) -> bool {
        let versions = || self.changed.get(&number).copied().unwrap_or(slot.versions());
        self.is_pending(number)
            && is_unwritten((self.passed(number), versions()), record)
            && !self.unchanged.contains(record.key())
    }

    /// About how many bytes [`Ahead::before_change`] would add to those that are held.
    pub fn cost(&self, place: (u16, &Slot), record: Option<&Record>, touch: Touch) -> usize {
        let Some(record) = record else { return 0 };
        match self.lacks(place, record) {
            true if self.is_cloned(record) => Unshared::of(record).cost(record, touch == Touch::Replace),
            true => record.memory(),
            false => {
                self.clones.get(record.key()).map_or(0, |clone| clone.cost(record, touch == Touch::Replace))
            }
        }
    }

    /// Notes that a slot is about to change, and writes a record of it ahead, unless that has been done or it is newer
    /// than the cut.
    pub fn before_change(&mut self, (number, slot): (u16, &Slot), record: Option<&Record>, touch: Touch) {
        if self.is_pending(number) {
            let versions = *self.changed.entry(number).or_insert(slot.versions());
            let lacking = record.filter(|record| self.lacks((number, slot), record));
            let is_crowded = lacking.is_some() && self.unchanged.len() >= MAX_UNCHANGED;
            if slot.renumbers_soon() || is_crowded && slot.len() <= MANY_KEYS && !is_large(slot, self.slice) {
                self.write(0, |this, out| this.write_slot(number, slot, out));
            } else if let Some(record) = lacking {
                self.write(record.string().map_or(0, <[u8]>::len), |this, out| {
                    (this.form.slot)(number, versions, out);
                    this.put((number, versions), record, out);
                });
            }
        }
        if let Some((clone, record)) = record.and_then(|record| self.clones.get_mut(record.key())).zip(record)
        {
            self.in_clones += clone.charge(record, touch == Touch::Replace);
        }
    }

    /// What [`Ahead::note_refill`] would add to the bytes that are held.
    pub fn refill_cost(&self, used: impl Fn() -> usize) -> usize {
        if self.flushed.is_empty() {
            0
        } else {
            self.refill.at(used()).held().saturating_sub(self.refill.held())
        }
    }

    /// Counts what has come in the place of flushed keys; `used` tells the database's bytes.
    pub fn note_refill(&mut self, used: impl Fn() -> usize) {
        if !self.flushed.is_empty() {
            self.refill = self.refill.at(used());
        }
    }

    /// The change that a record was written ahead of has given it no newer version.
    pub fn not_changed(&mut self, number: u16, key: &[u8]) {
        if self.is_pending(number) {
            self.unchanged.insert(key.into());
        }
    }

    /// Keeps a table taken out of its slot, until it is written; `versions`: the slot's before.
    pub fn keep(&mut self, number: u16, versions: Versions, table: &Arc<HashTable<Record>>) {
        if !self.is_pending(number) {
            return;
        }
        let (versions, passed) = (self.finish(number).unwrap_or(versions), self.passed(number));
        if versions != self.untouched {
            self.flushed.push(Flushed { number, versions, passed, table: table.clone(), bucket: 0 });
        }
    }

    /// Appends to the last block what `f` writes, which is at least `least` bytes.
    fn write(&mut self, least: usize, f: impl FnOnce(&mut Self, &mut Vec<u8>)) {
        // A block ends a little short of a slice: the next record fits without moving it, and the block into one chunk.
        let mut block = match self.blocks.pop_back() {
            Some(block) if block.len() + least < self.slice / 8 * 7 => block,
            full => {
                self.blocks.extend(full);
                Vec::with_capacity(self.slice)
            }
        };
        let before = block.len();
        f(self, &mut block);
        self.in_blocks += block.len() - before;
        // One that has grown may have twice the room that it needs, and is full.
        block.shrink_to(self.slice);
        self.blocks.push_back(block);
    }
}

/// Whether a slot is written in slices. A single collection has slices of its own.
pub(super) fn is_large(slot: &Slot, slice: usize) -> bool {
    let mut bytes = 0;
    slot.iter_fetching().any(|record| {
        bytes += if record.string().is_some() { record.memory() } else { record.memory().min(slice) };
        bytes > LARGE_SLOT * slice
    })
}

/// Whether a record belongs to a cut at these versions, and a walk that has passed some version has not come to it.
fn is_unwritten((passed, (version, _)): (Option<u32>, Versions), record: &Record) -> bool {
    record.version() <= version && Some(record.version()) > passed
}

/// Whether it has not been written ahead either.
fn is_due(unchanged: &mut HashSet<Box<[u8]>>, bounds: (Option<u32>, Versions), record: &Record) -> bool {
    is_unwritten(bounds, record) && (unchanged.is_empty() || !unchanged.remove(record.key()))
}
