//! Rows of `EACH` cells, found by their first cell or by their position: large sets and hashes.
//!
//! The order is that of insertion, but that a removal moves the last row into the gap. It is part of the state, equal on every
//! replica, and small collections keep it by the same rule. Rows stand in pages, so that none is moved when the table grows.

use std::sync::Arc;

use slotcast_base::prefetch::prefetch;

use crate::containers::allocation::{granted_to, granted_to_arc, make_room, relocate_arc, step, trim};
use crate::containers::cell::Cell;
use crate::containers::index::Index;
use crate::containers::packed::{Cells, Packed, SHORT};
use crate::memory::loose::{IsLoose, relocate_vec};

/// Rows of a page. More would save a byte or two for each, and make every access add up more heads.
const PAGE: usize = 32;
/// Rows whose index is made anew at once when most of its parts are empty: a fraction of a millisecond.
const MAX_REINDEXED: usize = 2048;

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Table<const EACH: usize> {
    pages: Vec<Arc<Packed>>,
    len: usize,
    /// Positions by key.
    index: Index<u32>,
    /// Of the pages' cells.
    heap: usize,
}

/// The cells of a page from a row on.
#[inline]
fn cells_at<const EACH: usize>(pages: &[Arc<Packed>], position: usize) -> Cells<'_> {
    let page = &pages[position / PAGE];
    page.prefetch(position % PAGE * EACH);
    page.iter_from(position % PAGE * EACH)
}

#[inline]
fn key_at<const EACH: usize>(pages: &[Arc<Packed>], position: u32) -> Cell<'_> {
    cells_at::<EACH>(pages, position as usize).next().unwrap_or_default()
}

impl<const EACH: usize> Table<EACH> {
    /// Number of rows.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let pages = granted_to(&self.pages) + self.pages.len() * granted_to_arc::<Packed>();
        pages + self.heap + self.index.memory()
    }

    /// The row at a position, which must be there.
    #[inline]
    pub fn row(&self, position: usize) -> [Cell<'_>; EACH] {
        cells_at::<EACH>(&self.pages, position).row()
    }

    /// Its first cell.
    #[inline]
    pub fn key(&self, position: u32) -> Cell<'_> {
        key_at::<EACH>(&self.pages, position)
    }

    /// The rows from a position on.
    pub fn iter_from(&self, position: usize) -> impl Iterator<Item = [Cell<'_>; EACH]> + Clone {
        let pages = self.pages.get(position / PAGE..).unwrap_or_default().iter().enumerate();
        pages.flat_map(move |(nth, page)| {
            page.iter_from(if nth == 0 { position % PAGE * EACH } else { 0 }).rows()
        })
    }

    /// The position of the row with a key, and that row.
    #[inline]
    pub fn find(&self, key: Cell<'_>) -> Option<(usize, [Cell<'_>; EACH])> {
        let positions = self.index.candidates(key.spot()).map(|position| *position as usize);
        positions.map(|position| (position, self.row(position))).find(|(_, row)| row[0] == key)
    }

    /// Changes the page of a position. `change` is told where the row begins there.
    fn change(&mut self, position: usize, change: impl FnOnce(&mut Packed, usize)) {
        let page = &mut self.pages[position / PAGE];
        self.heap -= page.memory();
        change(Arc::make_mut(page), position % PAGE * EACH);
        self.heap += page.memory();
    }

    /// Appends a row whose key is not there yet.
    pub fn push(&mut self, row: [Cell<'_>; EACH]) {
        let position = self.len;
        if position.is_multiple_of(PAGE) {
            make_room(&mut self.pages, 1);
            self.pages.push(Arc::default());
        }
        self.change(position, |page, at| page.splice(at..at, &row, SHORT));
        self.len += 1;
        self.index.insert(row[0].spot(), position as u32, |other| key_at::<EACH>(&self.pages, *other).spot());
    }

    /// Replaces cells of a row from a column on, which is not the first.
    pub fn replace(&mut self, position: usize, column: usize, cells: &[Cell<'_>]) {
        self.change(position, |page, at| page.splice(at + column..at + column + cells.len(), cells, SHORT));
    }

    /// Starts fetching what the removal of a key will change. Its row and the last one are each several cache misses away, which
    /// overlap this way.
    #[inline]
    pub fn prefetch_removal(&self, key: Cell<'_>) {
        let Some(last) = self.len.checked_sub(1) else { return };
        let prefetch_row = |position: usize| self.pages[position / PAGE].prefetch(position % PAGE * EACH);
        prefetch_row(last);
        if let Some(position) = self.index.candidates(key.spot()).next() {
            prefetch_row(*position as usize);
            if let Some(moved) = self.index.candidates(self.key(last as u32).spot()).next() {
                prefetch(std::ptr::from_ref(moved).cast());
            }
        }
    }

    /// Takes the row at a position out, which must be there, and moves the last one into the gap.
    pub fn swap_remove(&mut self, position: usize) {
        let last = self.len - 1;
        let spot = self.key(position as u32).spot();
        self.index.remove(spot, |found| *found == position as u32);
        if position != last
            && let Some(found) =
                self.index.find_mut(self.key(last as u32).spot(), |found| *found == last as u32)
        {
            *found = position as u32;
        }
        if position / PAGE == last / PAGE {
            self.change(position, |page, at| page.swap_remove::<EACH>(at / EACH));
        } else {
            let last_page = Arc::clone(&self.pages[last / PAGE]);
            let moved = last_page.iter_from(last % PAGE * EACH);
            self.change(position, |page, at| page.splice_from(at..at + EACH, &moved));
            drop(last_page);
            self.change(last, |page, _| page.pop(EACH));
        }
        self.len = last;
        if last.is_multiple_of(PAGE) {
            self.heap -= self.pages.pop().map_or(0, |page| page.memory());
            trim(&mut self.pages);
        }
        let spot_of = |position: &u32| key_at::<EACH>(&self.pages, *position).spot();
        self.index.trim(spot, spot_of);
        if self.len <= MAX_REINDEXED && self.index.is_sparse() {
            self.index = Index::default();
            for position in 0..self.len as u32 {
                self.index.insert(spot_of(&position), position, spot_of);
            }
        }
    }

    /// One step of [`Collection::relocate`](crate::types::collection::Collection::relocate).
    pub fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        if from == 0 {
            relocate_vec(&mut self.pages, is_loose);
        }
        let (pages, next) = step(from, self.pages.len());
        for page in &mut self.pages[pages] {
            if let Some(page) = relocate_arc(page, is_loose) {
                page.relocate(is_loose);
            }
        }
        self.index.relocate(from, is_loose).or(next)
    }
}
