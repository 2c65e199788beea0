//! What a running cut writes ahead of its walk, and what it must know to write each record once.
//!
//! It doesn't know which slots are still to be written, nor who pulls: `cut` does.

use std::collections::VecDeque;
use std::fmt;

use foldhash::{HashMap, HashSet};
use hashbrown::HashTable;
use hashbrown::hash_table::IntoIter;

use crate::memory::discard::discard;
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::snapshot::item::Form;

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

/// How much at a time, and how much at all.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// Bytes written in one slice, about; a few slots, or one string, may be longer.
    pub slice: usize,
    /// Bytes held back; more end the cut.
    pub held: usize,
}

/// See the module's documentation.
#[derive(Default)]
pub struct Ahead {
    limits: Limits,
    form: Form,
    /// The one slot that is cut; none: all are.
    only: Option<u16>,
    /// The versions with which a reader's slots of this database begin; SWAPDB may have brought another's.
    untouched: Versions,
    /// The large slot that is being walked, and the version up to which its records are written.
    passed: Option<(u16, u32)>,
    /// The versions at the cut of slots that have changed since and are not written.
    changed: HashMap<u16, Versions>,
    /// Records written ahead, in blocks of about a slice.
    blocks: VecDeque<Vec<u8>>,
    /// Their bytes.
    held: usize,
    /// Flushed tables: no more memory than they took before, so nothing limits them.
    flushed: Vec<Flushed>,
    /// Large collections as they were at the cut. They take memory only for blocks that have changed since.
    large: Vec<Large>,
    /// Keys written ahead of a change that gave them no newer version: it did not come, or they were staged.
    unchanged: HashSet<Box<[u8]>>,
    lost: Option<Lost>,
}

/// A table taken out of its slot.
struct Flushed {
    number: u16,
    versions: Versions,
    passed: Option<u32>,
    records: IntoIter<Record>,
}

/// The clone of a collection that is longer than a slice. It is written without a lock, and nothing else between its slices.
pub struct Large {
    number: u16,
    versions: Versions,
    record: Record,
    form: Form,
    /// The first part that is not written.
    next: usize,
}

impl Large {
    /// Appends about so many bytes; what is left.
    pub fn write(self, bytes: usize, out: &mut Vec<u8>) -> Option<Large> {
        if self.next == 0 {
            (self.form.slot)(self.number, self.versions, out);
        }
        let next = (self.form.slice)(&self.record, self.next, bytes, out)?;
        Some(Large { next, ..self })
    }
}

impl Ahead {
    /// Nothing yet.
    pub fn new(limits: Limits, form: Form, only: Option<u16>, untouched: Versions) -> Self {
        Self { limits, form, only, untouched, ..Self::default() }
    }

    /// Whether it still has to hear of a slot's changes.
    pub fn watches(&self, number: u16) -> bool {
        self.lost.is_none() && self.only.is_none_or(|only| only == number)
    }

    fn passed(&self, number: u16) -> Option<u32> {
        self.passed.filter(|(walked, _)| *walked == number).map(|(_, version)| version)
    }

    /// Bytes written ahead that wait to be pulled.
    pub fn held(&self) -> usize {
        self.held
    }

    /// Blocks of them that are full.
    pub fn full_blocks(&self) -> usize {
        self.blocks.len().saturating_sub(1)
    }

    /// Why the cut cannot be finished.
    pub fn lost(&self) -> Option<Lost> {
        self.lost
    }

    /// Ends the cut and frees what was held for it.
    pub fn lose(&mut self, lost: Lost) {
        let lost = Some(self.lost.unwrap_or(lost));
        discard(std::mem::replace(self, Self { lost, ..Self::default() }));
    }

    /// Moves what was written ahead to `out`, which is empty; about a slice of it.
    pub fn drain(&mut self, out: &mut Vec<u8>) {
        if let Some(block) = self.blocks.pop_front() {
            self.held -= block.len();
            *out = block;
        }
        while out.len() < self.limits.slice
            && let Some(mut flushed) = self.flushed.pop()
        {
            (self.form.slot)(flushed.number, flushed.versions, out);
            while let Some(record) = flushed.records.next() {
                if is_due(&mut self.unchanged, (flushed.passed, flushed.versions), &record) {
                    self.put((flushed.number, flushed.versions), &record, out);
                }
                if out.len() >= self.limits.slice {
                    return self.flushed.push(flushed);
                }
            }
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

    /// Writes a record of a slot, or keeps its clone if it is a large collection.
    fn put(&mut self, (number, versions): (u16, Versions), record: &Record, out: &mut Vec<u8>) {
        if record.string().is_some() || record.memory() <= self.limits.slice {
            return (self.form.record)(record, out);
        }
        let mut clone = record.copy_under(record.key());
        clone.set_version(record.version());
        self.large.push(Large { number, versions, record: clone, form: self.form, next: 0 });
    }

    /// Writes a slot as it was at the cut, without what has been written ahead.
    pub fn write_slot(&mut self, number: u16, slot: &Slot, out: &mut Vec<u8>) {
        let versions = self.changed.remove(&number).unwrap_or(slot.versions());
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
            let is_enough = out.len().max(looked_at) >= self.limits.slice || self.has_large();
            if is_enough && unwritten.last().is_some_and(|(next, _)| *next != version) {
                self.passed = Some((number, version));
                return;
            }
        }
        self.changed.remove(&number);
    }

    /// Writes a whole slot ahead.
    pub fn write_slot_ahead(&mut self, number: u16, slot: &Slot) {
        self.write(|this, out| this.write_slot(number, slot, out));
    }

    /// Notes that a slot is about to change, and writes a record of it ahead, unless that has been done or it is newer
    /// than the cut.
    pub fn write_record_ahead(&mut self, number: u16, slot: &Slot, record: Option<&Record>) {
        let versions = *self.changed.entry(number).or_insert(slot.versions());
        if let Some(record) = record
            && is_unwritten((self.passed(number), versions), record)
            && !self.unchanged.contains(record.key())
        {
            self.write(|this, out| {
                (this.form.slot)(number, versions, out);
                this.put((number, versions), record, out);
            });
        }
    }

    /// The change that a record was written ahead of has given it no newer version.
    pub fn not_changed(&mut self, key: &[u8]) {
        self.unchanged.insert(key.into());
    }

    /// Keeps a table taken out of its slot, until it is written; `versions`: the slot's before.
    pub fn keep(&mut self, number: u16, versions: Versions, table: HashTable<Record>) {
        let versions = self.changed.remove(&number).unwrap_or(versions);
        if versions != self.untouched {
            self.flushed.push(Flushed {
                number,
                versions,
                passed: self.passed(number),
                records: table.into_iter(),
            });
        }
    }

    /// Appends to the last block what `f` writes.
    fn write(&mut self, f: impl FnOnce(&mut Self, &mut Vec<u8>)) {
        // A block ends a little short of a slice: the next record fits without moving it, and the block into one chunk.
        let mut block = match self.blocks.pop_back() {
            Some(block) if block.len() < self.limits.slice / 8 * 7 => block,
            full => {
                self.blocks.extend(full);
                Vec::with_capacity(self.limits.slice)
            }
        };
        let before = block.len();
        f(self, &mut block);
        self.held += block.len() - before;
        self.blocks.push_back(block);
        if self.held > self.limits.held {
            self.lose(Lost("too much changed before it was taken"));
        }
    }
}

/// Whether a record belongs to a cut at these versions, and a walk that has passed some version has not come to it.
fn is_unwritten((passed, (version, _)): (Option<u32>, Versions), record: &Record) -> bool {
    record.version() <= version && Some(record.version()) > passed
}

/// Whether it has not been written ahead either.
fn is_due(unchanged: &mut HashSet<Box<[u8]>>, bounds: (Option<u32>, Versions), record: &Record) -> bool {
    is_unwritten(bounds, record) && (unchanged.is_empty() || !unchanged.remove(record.key()))
}
