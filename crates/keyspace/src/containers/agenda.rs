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
    /// None is empty.
    blocks: Vec<Arc<Vec<Due>>>,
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
        Some(self.blocks.first()?.first()?.deadline)
    }

    /// How many deadlines are at or before a time.
    pub fn count_until(&self, time: Millis) -> usize {
        if self.earliest().is_none_or(|earliest| earliest > time) {
            return 0;
        }
        let (block, at) = self.seek(|due| due.deadline <= time);
        self.counts.before(block) + at
    }

    /// The entries at some ranks.
    pub fn range(&self, ranks: Range<usize>) -> impl Iterator<Item = Due> {
        let (block, at) = self.counts.locate(ranks.start);
        self.blocks[block..].iter().flat_map(|block| block.iter().copied()).skip(at).take(ranks.len())
    }

    /// The place behind the last entry that `before` admits, in that entry's block; it must be true for a beginning of the order.
    fn seek(&self, before: impl Fn(Due) -> bool) -> (usize, usize) {
        let block = self.blocks.partition_point(|block| before(block[0])).saturating_sub(1);
        (block, self.blocks.get(block).map_or(0, |entries| entries.partition_point(|due| before(*due))))
    }

    /// The place behind a row's entry, or where it belongs. `is_before`: whether the name of the row at a position comes before
    /// this row's.
    fn behind(&self, row: Due, is_before: impl Fn(u32) -> bool) -> (usize, usize) {
        let Due { deadline, position } = row;
        self.seek(|due| {
            due.deadline < deadline
                || due.deadline == deadline && (due.position == position || is_before(due.position))
        })
    }

    fn change<R>(&mut self, block: usize, change: impl FnOnce(&mut Vec<Due>) -> R) -> R {
        let entries = &mut self.blocks[block];
        self.len -= entries.len();
        self.heap -= granted_to(entries);
        let result = change(Arc::make_mut(entries));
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
        self.blocks.insert(block, Arc::default());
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
        let (mut block, mut at) = self.behind(row, is_before);
        if self.blocks.is_empty() {
            self.open_block(0);
        }
        if self.blocks[block].len() == BLOCK {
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
        let (block, behind) = self.behind(row, is_before);
        let left = self.change(block, |entries| {
            entries.remove(behind - 1);
            trim(entries);
            entries.len()
        });
        if left == 0 || self.blocks.get(block + 1).is_some_and(|next| left + next.len() <= BLOCK / 2) {
            self.hand_on(block, 0);
            self.heap -= granted_to(&self.blocks.remove(block));
            self.counts.remove(block);
            trim(&mut self.blocks);
        }
    }

    /// Notes that a row, which must be there, is about to move to another position.
    pub fn follow(&mut self, row: Due, to: u32, is_before: impl Fn(u32) -> bool) {
        let (block, behind) = self.behind(row, is_before);
        self.change(block, |entries| entries[behind - 1].position = to);
    }

    /// One step of [`Collection::relocate`](crate::types::collection::Collection::relocate).
    pub fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        if from == 0 {
            relocate_vec(&mut self.blocks, is_loose);
            self.counts.relocate(is_loose);
        }
        let (blocks, next) = step(from, self.blocks.len());
        for block in &mut self.blocks[blocks] {
            if let Some(entries) = relocate_arc(block, is_loose) {
                relocate_vec(entries, is_loose);
            }
        }
        next
    }
}
