//! The rows of a table that have deadlines, in the order of their deadlines and then of their names.
//!
//! A row is known by its position alone, so that no name is kept twice. Whoever asks tells how names compare.

use std::ops::Range;
use std::sync::Arc;

use slotcast_base::time::Millis;

use crate::containers::allocation::{granted_to, granted_to_arc, make_room, relocate_arc, step, trim};
use crate::containers::counts::Counts;
use crate::memory::loose::{IsLoose, relocate_vec};

/// Entries of a block: two kilobytes.
const BLOCK: usize = 2048 / size_of::<Due>();

/// A row and its deadline.
#[derive(Clone, Copy, Debug)]
#[repr(C, packed(4))]
pub struct Due {
    /// When it lapses.
    pub deadline: Millis,
    /// Where it is in its table.
    pub position: u32,
}

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Agenda {
    /// None is empty. Each stands with its first deadline, so that a search reads the entries of few.
    blocks: Vec<(Millis, Arc<Vec<Due>>)>,
    counts: Counts,
    len: usize,
    /// Of the blocks' entries.
    heap: usize,
}

impl Agenda {
    /// Number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let blocks = granted_to(&self.blocks) + self.blocks.len() * granted_to_arc::<Vec<Due>>();
        blocks + self.heap + self.counts.memory()
    }

    /// The earliest deadline.
    pub fn earliest(&self) -> Option<Millis> {
        self.blocks.first().map(|(earliest, _)| *earliest)
    }

    /// How many deadlines are at or before a time.
    pub fn count_until(&self, time: Millis) -> usize {
        let begun = self.blocks.partition_point(|(earliest, _)| *earliest <= time);
        let Some(block) = begun.checked_sub(1) else { return 0 };
        self.counts.before(block) + self.blocks[block].1.partition_point(|due| due.deadline <= time)
    }

    /// The entries at some ranks.
    pub fn range(&self, ranks: Range<usize>) -> impl Iterator<Item = Due> {
        let (block, at) = self.counts.locate(ranks.start);
        self.blocks[block..]
            .iter()
            .flat_map(|(_, entries)| entries.iter().copied())
            .skip(at)
            .take(ranks.len())
    }

    /// The block in which a row's entry is or belongs. `is_before`: whether the name of the row at a position comes before this row's.
    fn block_of(&self, row: Due, is_before: &impl Fn(u32) -> bool) -> usize {
        let Due { deadline, position } = row;
        let is_reached = |first: u32| first == position || is_before(first);
        let begun = self.blocks.partition_point(|(earliest, entries)| {
            *earliest < deadline || *earliest == deadline && is_reached(entries[0].position)
        });
        begun.saturating_sub(1)
    }

    /// The block and the place in it of a row's entry. Walking the block costs less than looking names up.
    fn find(&self, row: Due, is_before: impl Fn(u32) -> bool) -> Option<(usize, usize)> {
        let block = self.block_of(row, &is_before);
        Some((block, self.blocks.get(block)?.1.iter().position(|due| due.position == row.position)?))
    }

    fn change<R>(&mut self, block: usize, change: impl FnOnce(&mut Vec<Due>) -> R) -> R {
        let (earliest, entries) = &mut self.blocks[block];
        self.len -= entries.len();
        self.heap -= granted_to(entries);
        let result = change(Arc::make_mut(entries));
        *earliest = entries.first().map_or(0, |first| first.deadline);
        self.len += entries.len();
        self.heap += granted_to(entries);
        self.counts.set(block, entries.len());
        result
    }

    fn insert_at(&mut self, block: usize, at: usize, more: &[Due]) {
        self.change(block, |entries| {
            make_room(entries, more.len());
            entries.extend_from_slice(more);
            entries[at..].rotate_right(more.len());
        });
    }

    fn open_block(&mut self, block: usize) {
        make_room(&mut self.blocks, 1);
        self.blocks.insert(block, (0, Arc::default()));
        self.counts.insert(block);
    }

    /// Moves the entries of a block, from the one at `first` on, to the front of the next block.
    fn hand_on(&mut self, block: usize, first: usize) {
        let moved = self.change(block, |entries| {
            let moved = entries[first..].to_vec();
            entries.truncate(first);
            trim(entries);
            moved
        });
        if !moved.is_empty() {
            self.insert_at(block + 1, 0, &moved);
        }
    }

    /// Puts in a row that is not there yet.
    pub fn insert(&mut self, row: Due, is_before: impl Fn(u32) -> bool) {
        let mut block = self.block_of(row, &is_before);
        if self.blocks.is_empty() {
            self.open_block(0);
        }
        let entries = &self.blocks[block].1;
        let comes_first = |due: &Due| {
            due.deadline < row.deadline || due.deadline == row.deadline && is_before(due.position)
        };
        // A new deadline is mostly the latest.
        let is_last = entries.last().is_none_or(comes_first);
        let mut at = if is_last { entries.len() } else { entries.partition_point(comes_first) };
        if entries.len() == BLOCK {
            // Where deadlines come in order, blocks stay full.
            let kept = if at == BLOCK && block + 1 == self.blocks.len() { BLOCK } else { BLOCK / 2 };
            self.open_block(block + 1);
            self.hand_on(block, kept);
            if at >= kept {
                block += 1;
                at -= kept;
            }
        }
        self.insert_at(block, at, &[row]);
    }

    /// Takes a row out, which must be there.
    pub fn remove(&mut self, row: Due, is_before: impl Fn(u32) -> bool) {
        let Some((block, at)) = self.find(row, is_before) else { return };
        let left = self.change(block, |entries| {
            entries.remove(at);
            trim(entries);
            entries.len()
        });
        if left == 0 || self.blocks.get(block + 1).is_some_and(|(_, next)| left + next.len() <= BLOCK / 2) {
            self.hand_on(block, 0);
            self.heap -= granted_to(&self.blocks.remove(block).1);
            self.counts.remove(block..block + 1);
            trim(&mut self.blocks);
        }
    }

    /// Notes that a row, which must be there, is about to move to another position.
    pub fn follow(&mut self, row: Due, to: u32, is_before: impl Fn(u32) -> bool) {
        let Some((block, at)) = self.find(row, is_before) else { return };
        self.change(block, |entries| entries[at].position = to);
    }

    /// One step of [`Collection::relocate`](crate::types::collection::Collection::relocate).
    pub fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        if from == 0 {
            relocate_vec(&mut self.blocks, is_loose);
            self.counts.relocate(is_loose);
        }
        let (blocks, next) = step(from, self.blocks.len());
        for (_, block) in &mut self.blocks[blocks] {
            if let Some(entries) = relocate_arc(block, is_loose) {
                relocate_vec(entries, is_loose);
            }
        }
        next
    }
}
