//! Members in the order of their scores, found by rank, by score and by name: large sorted sets.
//!
//! The order lies in blocks of entries: a rank is a sum over their lengths, an insertion moves half a block. An index leads from
//! a member's hashes to the number of its block, so each member is kept once. The index is in the order of `scan_order`, which
//! lets ZSCAN go on from any position.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use crate::containers::allocation::{granted_to, granted_to_arc, relocate_arc, step};
use crate::containers::cell::Cell;
use crate::containers::counts::Counts;
use crate::containers::index::{Index, Spot, hash};
use crate::containers::packed::{Packed, SHORT};
use crate::containers::scored::{self, EACH, Scored};
use crate::memory::loose::{IsLoose, relocate_vec};
use crate::scan_order::{POSITION_BITS, page, position_of};

/// Entries of a block, and the bytes from which on it takes no further one.
const BLOCK: usize = 128;
const BLOCK_BYTES: usize = 4096;
/// A removal of more members than this for each that stays makes the index anew.
const REINDEXING_RATIO: usize = 2;
/// The low bits of a position, which the index does not keep.
const DROPPED_BITS: u32 = POSITION_BITS - u32::BITS;

/// Members with scores.
#[derive(Clone, Debug, Default)]
pub struct Ranking {
    /// By their numbers, which they keep while others come and go.
    blocks: Vec<Arc<Block>>,
    /// The numbers of those in use, in order.
    order: Vec<u32>,
    /// Their lengths, in the same order.
    counts: Counts,
    /// The numbers of the others.
    unused: Vec<u32>,
    index: Index<Indexed>,
    len: usize,
    /// Of the blocks' entries.
    heap: usize,
}

#[derive(Clone, Debug)]
#[repr(C)]
struct Block {
    /// The score of its first entry, so that a search by score reads the entries of one block only.
    lowest: f64,
    entries: Packed,
    /// A byte of each entry's hash, so that a search by name reads few entries.
    tags: [u8; BLOCK],
}

/// What all unused blocks share.
static EMPTY: LazyLock<Arc<Block>> = LazyLock::new(Arc::default);

impl Default for Block {
    fn default() -> Self {
        Block { lowest: 0.0, entries: Packed::default(), tags: [0; BLOCK] }
    }
}

impl Block {
    fn len(&self) -> usize {
        scored::len(&self.entries)
    }

    /// How full it is, in entries or in bytes; it is full at [`BLOCK_BYTES`].
    fn fill(&self) -> usize {
        self.entries.size().max(self.len() * (BLOCK_BYTES / BLOCK))
    }

    fn tagged(&self, tag: u8) -> impl Iterator<Item = Scored<'_>> {
        memchr::memchr_iter(tag, &self.tags[..self.len()]).map(|at| scored::at(&self.entries, at))
    }
}

/// What the index knows of a member. Members with equal entries are told apart in their block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Indexed {
    position: u32,
    /// Seeded, unlike the position.
    hash: u32,
    block: u32,
}

fn short_position(member: &[u8]) -> u32 {
    (position_of(member) >> DROPPED_BITS) as u32
}

impl Indexed {
    fn new(member: &[u8], block: u32) -> Self {
        Indexed { position: short_position(member), hash: hash(member) as u32, block }
    }

    fn spot(&self) -> Spot {
        Spot { position: self.position, hash: u64::from(self.hash).wrapping_mul(0x9e37_79b9_7f4a_7c15) }
    }

    fn remove_from(self, index: &mut Index<Indexed>) {
        index.remove(self.spot(), |other| *other == self);
        index.trim(self.spot(), Indexed::spot);
    }

    fn tag(&self) -> u8 {
        (self.hash >> 24) as u8
    }
}

impl Ranking {
    /// Number of members.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let blocks = granted_to(&self.blocks) + self.order.len() * granted_to_arc::<Block>();
        let lists = granted_to(&self.order) + granted_to(&self.unused) + self.counts.memory();
        blocks + lists + self.index.memory() + self.heap
    }

    /// The nth block in order.
    fn block(&self, block: usize) -> Option<&Block> {
        self.order.get(block).map(|number| &*self.blocks[*number as usize])
    }

    /// Changes the nth block in order, and counts what that changes.
    fn change<R>(&mut self, nth: usize, change: impl FnOnce(&mut Block) -> R) -> R {
        let block = &mut self.blocks[self.order[nth] as usize];
        self.len -= block.len();
        self.heap -= block.entries.memory();
        let block = Arc::make_mut(block);
        let result = change(block);
        block.lowest = scored::at(&block.entries, 0).score;
        self.len += block.len();
        self.heap += block.entries.memory();
        self.counts.set(nth, block.len());
        result
    }

    /// The place (block and position in it) behind the last entry that `before` admits; it must be true for a beginning of the
    /// order. `by_score` gives the same answer where the score alone decides.
    fn seek(
        &self,
        by_score: impl Fn(f64) -> Option<bool>,
        before: impl Fn(Scored<'_>) -> bool,
    ) -> (usize, usize) {
        let begins_before = |number: &u32| {
            let block = &self.blocks[*number as usize];
            by_score(block.lowest).unwrap_or_else(|| before(scored::at(&block.entries, 0)))
        };
        let block = self.order.partition_point(begins_before).saturating_sub(1);
        (block, self.block(block).map_or(0, |block| scored::count_while(&block.entries, &before)))
    }

    /// The place behind the last entry that comes before this one.
    fn place(&self, member: &[u8], score: f64) -> (usize, usize) {
        self.seek(|other| (other != score).then_some(other < score), |other| other.is_before(member, score))
    }

    /// A member's score.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        let wanted = Indexed::new(member, 0);
        let cell = Cell::of(member);
        let alike = self.index.candidates(wanted.spot()).filter(|indexed| indexed.hash == wanted.hash);
        let mut entries = alike.flat_map(|indexed| self.blocks[indexed.block as usize].tagged(wanted.tag()));
        entries.find(|entry| entry.member == cell).map(|entry| entry.score)
    }

    /// How many entries come before the first that `before` denies. See [`Ranking::seek`].
    pub fn count_while(
        &self,
        by_score: impl Fn(f64) -> Option<bool>,
        before: impl Fn(Scored<'_>) -> bool,
    ) -> usize {
        let (block, at) = self.seek(by_score, before);
        self.counts.before(block) + at
    }

    /// The entries at some ranks.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = Scored<'_>> {
        let ((first, from), (last, to)) = (self.counts.locate(ranks.start), self.counts.locate(ranks.end));
        let blocks = (first..=last).filter_map(|nth| Some((nth, self.block(nth)?)));
        blocks.flat_map(move |(nth, block)| {
            let from = if nth == first { from } else { 0 };
            let to = if nth == last { to } else { block.len() };
            scored::range(&block.entries, from.min(to)..to)
        })
    }

    /// Visits the next `count` entries from a position of `scan_order` on; the position to go on from, unless that was all. Both
    /// follow from the members alone, not from how the set came to hold them.
    pub fn scan(&self, from: u64, count: usize, mut visit: impl FnMut(&[u8], f64)) -> Option<u64> {
        let (found, next) = page(u32::try_from(from >> DROPPED_BITS).ok()?, count, |from, found| {
            let (part, end) = self.index.part_at(from);
            found.extend(
                part.filter(|indexed| indexed.position >= from).map(|indexed| (indexed.position, indexed)),
            );
            end
        });
        let entries = found.into_iter().flat_map(|(position, indexed)| {
            let tagged = self.blocks[indexed.block as usize].tagged(indexed.tag()).map(Scored::entry);
            tagged
                .filter(move |(member, _)| short_position(member) == position)
                .map(move |entry| (position, entry))
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|(position, (member, _))| (*position, *member));
        entries.dedup_by_key(|(_, (member, _))| *member);
        entries.into_iter().for_each(|(_, (member, score))| visit(&member, score));
        next.map(|next| u64::from(next) << DROPPED_BITS)
    }

    /// Puts a member in that is not there yet.
    pub fn insert(&mut self, member: &[u8], score: f64) {
        let (mut block, mut at) = self.place(member, score);
        if self.order.is_empty() {
            self.open_block(0);
        }
        if let Some(len) = self.block(block).filter(|block| block.fill() >= BLOCK_BYTES).map(Block::len) {
            // Where entries come in order, blocks stay full.
            let kept = if at == len && block + 1 == self.order.len() { len } else { len / 2 };
            self.open_block(block + 1);
            self.hand_on(block, kept);
            if at >= kept {
                (block, at) = (block + 1, at - kept);
            }
        }
        let indexed = Indexed::new(member, self.order[block]);
        self.change(block, |block| {
            let len = block.len();
            block.tags.copy_within(at..len, at + 1);
            block.tags[at] = indexed.tag();
            scored::insert(&mut block.entries, at, Scored { member: Cell::of(member), score }, SHORT);
        });
        self.index.insert(indexed.spot(), indexed, Indexed::spot);
    }

    /// Takes a member out, which must be there with this score.
    pub fn remove(&mut self, member: &[u8], score: f64) {
        let (mut block, mut at) = self.place(member, score);
        if self.block(block).is_some_and(|block| at == block.len()) {
            (block, at) = (block + 1, 0);
        }
        Indexed::new(member, self.order[block]).remove_from(&mut self.index);
        self.cut(block, at..at + 1);
        self.settle(block);
        self.rebuild_if_sparse();
    }

    /// Takes the members at some ranks out, which must be there. Only the blocks at the two ends are changed; the others are dropped.
    pub fn remove_ranks(&mut self, ranks: Range<usize>) {
        if ranks.is_empty() {
            return;
        }
        let keeps_index = ranks.len() <= REINDEXING_RATIO * (self.len - ranks.len());
        let (first, from) = self.counts.locate(ranks.start);
        let (last, to) = self.counts.locate(ranks.end - 1);
        for nth in first..=last {
            let number = self.order[nth];
            let block = &self.blocks[number as usize];
            let start = if nth == first { from } else { 0 };
            let end = if nth == last { to + 1 } else { block.len() };
            if keeps_index {
                for entry in scored::range(&block.entries, start..end) {
                    Indexed::new(&entry.member.element(), number).remove_from(&mut self.index);
                }
            }
            if nth == first || nth == last {
                self.cut(nth, start..end);
            }
        }
        if first + 1 < last {
            self.close_blocks(first + 1..last);
        }
        if !keeps_index {
            self.reindex();
        }
        if first < last {
            self.settle(first + 1);
        }
        self.settle(first);
        self.rebuild_if_sparse();
    }

    /// Takes entries out of a block, but not out of the index.
    fn cut(&mut self, block: usize, positions: Range<usize>) {
        self.change(block, |block| {
            let len = block.len();
            block.tags.copy_within(positions.end..len, positions.start);
            scored::remove(&mut block.entries, positions);
        });
    }

    /// Closes a block that is empty, or whose few entries fit into the next.
    fn settle(&mut self, block: usize) {
        let Some(left) = self.block(block).map(Block::fill) else { return };
        let fits = |next: &Block| left + next.fill() < BLOCK_BYTES * 3 / 4;
        if left == 0 || left < BLOCK_BYTES / 4 && self.block(block + 1).is_some_and(fits) {
            self.hand_on(block, 0);
            self.close_blocks(block..block + 1);
        }
    }

    /// Numbers the blocks in use anew, and makes an index of their entries.
    fn reindex(&mut self) {
        self.blocks = self.order.iter().map(|number| Arc::clone(&self.blocks[*number as usize])).collect();
        self.order = (0..self.blocks.len() as u32).collect();
        self.unused = Vec::new();
        self.counts = self.counts.clone(); // A clone has no spare capacity.
        self.index = Index::default();
        for (number, block) in (0..).zip(&self.blocks) {
            for entry in scored::range(&block.entries, 0..block.len()) {
                let indexed = Indexed::new(&entry.member.element(), number);
                self.index.insert(indexed.spot(), indexed, Indexed::spot);
            }
        }
    }

    /// A scan would have to cross the index's empty parts.
    fn rebuild_if_sparse(&mut self) {
        if self.index.is_sparse() || self.len == 0 {
            let sparse = std::mem::take(self);
            for entry in sparse.range(0..sparse.len) {
                self.insert(&entry.member.element(), entry.score);
            }
        }
    }

    /// Puts an empty block before another.
    fn open_block(&mut self, block: usize) {
        let number = self.unused.pop().unwrap_or_else(|| {
            self.blocks.push(Arc::clone(&EMPTY));
            self.blocks.len() as u32 - 1
        });
        self.order.insert(block, number);
        self.counts.insert(block);
    }

    /// Drops blocks with their entries, and leaves the index as it is.
    fn close_blocks(&mut self, blocks: Range<usize>) {
        for number in self.order.drain(blocks.clone()) {
            let block = std::mem::replace(&mut self.blocks[number as usize], Arc::clone(&EMPTY));
            self.len -= block.len();
            self.heap -= block.entries.memory();
            self.unused.push(number);
        }
        self.counts.remove(blocks);
    }

    /// Moves the entries of a block, from the one at `first` on, to the front of the next block.
    fn hand_on(&mut self, block: usize, first: usize) {
        if self.block(block).is_none_or(|block| first == block.len()) {
            return;
        }
        let (moved, tags) =
            self.change(block, |source| (source.entries.split_off(first * EACH), source.tags));
        let count = scored::len(&moved);
        for entry in scored::range(&moved, 0..count) {
            let old = Indexed::new(&entry.member.element(), self.order[block]);
            if let Some(indexed) = self.index.find_mut(old.spot(), |other| *other == old) {
                indexed.block = self.order[block + 1];
            }
        }
        self.change(block + 1, |target| {
            let len = target.len();
            target.tags.copy_within(..len, count);
            target.tags[..count].copy_from_slice(&tags[first..first + count]);
            target.entries.splice_from(0..0, &moved.iter());
        });
    }

    /// One step of [`Collection::relocate`](crate::types::collection::Collection::relocate).
    pub fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        if from == 0 {
            relocate_vec(&mut self.blocks, is_loose);
            relocate_vec(&mut self.order, is_loose);
            relocate_vec(&mut self.unused, is_loose);
            self.counts.relocate(is_loose);
        }
        let (blocks, next) = step(from, self.blocks.len());
        for block in &mut self.blocks[blocks] {
            if let Some(block) = relocate_arc(block, is_loose) {
                block.entries.relocate(is_loose);
            }
        }
        self.index.relocate(from, is_loose).or(next)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn filled(numbers: impl Iterator<Item = u32>, scores: u32) -> Ranking {
        let mut ranking = Ranking::default();
        numbers.for_each(|n| ranking.insert(n.to_string().as_bytes(), (n % scores).into()));
        ranking
    }

    /// The members that each call returns, and its cursor.
    fn pages(
        ranking: &mut Ranking,
        mut between: impl FnMut(&mut Ranking, u32),
    ) -> Vec<(Vec<Vec<u8>>, Option<u64>)> {
        let (mut pages, mut cursor) = (Vec::new(), Some(0));
        while let Some(from) = cursor {
            let mut members = Vec::new();
            cursor = ranking.scan(from, 10, |member, _| members.push(member.to_vec()));
            pages.push((members, cursor));
            between(ranking, pages.len() as u32);
        }
        pages
    }

    #[test]
    fn a_scan_keeps_to_its_count_and_does_not_show_the_past() {
        let mut shrunk = filled((0..30_000).rev(), 1);
        let before = shrunk.memory();
        (500..30_000).for_each(|n: u32| shrunk.remove(n.to_string().as_bytes(), 0.0));
        assert!(shrunk.memory() < before / 20, "{} of {before}", shrunk.memory());
        let expected = pages(&mut filled(0..500, 1), |_, _| ());
        assert!(expected.len() == 50 && expected.iter().all(|(members, _)| members.len() == 10));
        assert!(
            expected.iter().flat_map(|(members, _)| members).is_sorted_by_key(|member| position_of(member))
        );
        assert_eq!(pages(&mut shrunk, |_, _| ()), expected);
        assert_eq!(shrunk.scan(1 << POSITION_BITS, 10, |_, _| panic!("behind the end")), None);
    }

    #[test]
    fn a_member_that_stays_comes_once_whatever_happens_to_scores_and_others() {
        let pages = pages(&mut filled(0..1000, 7), |ranking, call| {
            let moved = (call * 13 % 1000).to_string().into_bytes();
            let score = ranking.score(&moved).unwrap();
            ranking.remove(&moved, score);
            ranking.insert(&moved, -score - 1.0);
            let others = (1000..6000).map(|n: u32| (n.to_string().into_bytes(), f64::from(n % 5)));
            match call % 60 {
                10 => others.for_each(|(member, score)| ranking.insert(&member, score)),
                30 => others.for_each(|(member, score)| ranking.remove(&member, score)),
                _ => {}
            }
        });
        let mut times = BTreeMap::new();
        pages
            .into_iter()
            .flat_map(|(members, _)| members)
            .for_each(|member| *times.entry(member).or_insert(0) += 1);
        assert!((0..1000).all(|n: u32| times.get(n.to_string().as_bytes()) == Some(&1)));
    }

    #[test]
    fn a_clone_shares_its_blocks_and_stays_as_it_was() {
        let mut ranking = filled(0..5000, 5000);
        let clone = ranking.clone();
        ranking.insert(b"new", 2500.5);
        let shared = ranking.blocks.iter().zip(&clone.blocks).filter(|(one, other)| Arc::ptr_eq(one, other));
        assert_eq!(shared.count(), clone.blocks.len() - 1);
        for n in 0..5000_u32 {
            let member = n.to_string().into_bytes();
            assert_eq!([ranking.score(&member), clone.score(&member)], [Some(n.into()); 2]);
        }
        assert_eq!([ranking.score(b"new"), clone.score(b"new")], [Some(2500.5), None]);
    }

    #[test]
    fn a_removal_of_ranks_leaves_the_set_that_the_others_would_make() {
        let whole = filled(0..1000, 1000);
        let ends = [0, 5, 128, 250, 896, 999, 1000];
        for (start, end) in ends
            .into_iter()
            .flat_map(|start| ends.map(|end| (start, end)))
            .filter(|(start, end)| start <= end)
        {
            let mut ranking = whole.clone();
            ranking.remove_ranks(start as usize..end as usize);
            let kept = (0..start).chain(end..1000);
            assert!(ranking.range(0..ranking.len()).map(|entry| entry.score as u32).eq(kept.clone()));
            let is_found = |n: &u32| ranking.score(n.to_string().as_bytes()).is_some();
            assert!((0..1000).filter(is_found).eq(kept.clone()));
            assert_eq!(
                ranking.heap,
                ranking.blocks.iter().map(|block| block.entries.memory()).sum::<usize>()
            );
            assert!(ranking.order.iter().all(|number| ranking.blocks[*number as usize].len() > 0));
            assert_eq!(pages(&mut ranking, |_, _| ()), pages(&mut filled(kept, 1000), |_, _| ()));
        }
    }

    #[test]
    fn a_removal_of_most_ranks_keeps_the_other_blocks_and_frees_the_index() {
        let whole = filled(0..20_000, 20_000);
        let mut ranking = whole.clone();
        ranking.remove_ranks(0..19_800);
        assert!(Arc::ptr_eq(ranking.blocks.last().unwrap(), whole.blocks.last().unwrap()));
        assert!(ranking.memory() < whole.memory() / 50, "{} of {}", ranking.memory(), whole.memory());
    }
}
