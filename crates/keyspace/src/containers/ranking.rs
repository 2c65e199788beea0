//! Members in the order of their scores, found by rank, by score and by name: large sorted sets.
//!
//! The order lies in blocks of entries: a rank is a sum over their lengths, an insertion moves half a block. An index leads from
//! a member's hashes to the number of its block, so each member is kept once. The index is in the order of `scan_order`, which
//! lets ZSCAN go on from any position.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use crate::containers::counts::Counts;
use crate::containers::index::{Index, Spot, hash};
use crate::containers::text::Text;
use crate::scan_order::{POSITION_BITS, page, position_of};

/// Entries of a block: four kilobytes.
const BLOCK: usize = 126;
/// The low bits of a position, which the index does not keep.
const DROPPED_BITS: u32 = POSITION_BITS - u32::BITS;

/// How entries are ordered: by score, then by member. -0 is 0; a score is never NaN.
pub fn compare((score, member): (f64, &[u8]), (other, than): (f64, &[u8])) -> Ordering {
    score.partial_cmp(&other).unwrap_or(Ordering::Equal).then_with(|| member.cmp(than))
}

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
    /// Of the members.
    heap: usize,
}

#[derive(Debug)]
struct Block {
    entries: Vec<Ranked>,
    /// A byte of each entry's hash, so that a search by name reads few entries.
    tags: [u8; BLOCK],
}

/// A block is copied in order to be changed, so the copy has all its room.
impl Clone for Block {
    fn clone(&self) -> Self {
        let mut entries = Vec::with_capacity(BLOCK);
        entries.extend_from_slice(&self.entries);
        Block { entries, tags: self.tags }
    }
}

impl Block {
    fn with_capacity(capacity: usize) -> Arc<Self> {
        Arc::new(Block { entries: Vec::with_capacity(capacity), tags: [0; BLOCK] })
    }

    fn tagged(&self, tag: u8) -> impl Iterator<Item = &Ranked> {
        self.tags.iter().zip(&self.entries).filter(move |(other, _)| **other == tag).map(|(_, entry)| entry)
    }

    fn insert(&mut self, at: usize, tag: u8, entry: Ranked) {
        self.tags.copy_within(at..self.entries.len(), at + 1);
        self.tags[at] = tag;
        self.entries.insert(at, entry);
    }

    fn remove(&mut self, at: usize) -> Ranked {
        self.tags.copy_within(at + 1..self.entries.len(), at);
        self.entries.remove(at)
    }
}

#[derive(Clone, Debug)]
struct Ranked {
    score: f64,
    member: Text,
}

impl Ranked {
    fn entry(&self) -> (&[u8], f64) {
        (self.member.bytes(), self.score)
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

    fn tag(&self) -> u8 {
        (self.hash >> 24) as u8
    }
}

impl Ranking {
    /// Number of members.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes on the heap.
    pub fn memory(&self) -> usize {
        let blocks = self.order.len() * BLOCK * size_of::<Ranked>() + self.blocks.len() * size_of::<Block>();
        let numbers = (self.order.capacity() + self.unused.capacity()) * size_of::<u32>();
        let lists = self.blocks.capacity() * size_of::<Arc<Block>>() + numbers + self.counts.memory();
        blocks + lists + self.index.memory() + self.heap
    }

    /// The entries of the nth block in order; none behind the last.
    fn entries(&self, block: usize) -> &[Ranked] {
        self.order.get(block).map_or(&[], |number| &self.blocks[*number as usize].entries)
    }

    fn block_mut(&mut self, block: usize) -> &mut Block {
        Arc::make_mut(&mut self.blocks[self.order[block] as usize])
    }

    /// The first place (block and position in it) whose entry `before` denies; it must be true for a beginning of the order.
    fn seek(&self, before: impl Fn(f64, &[u8]) -> bool) -> (usize, usize) {
        let before = |entry: &Ranked| before(entry.score, entry.member.bytes());
        let begins_before = |number: &u32| self.blocks[*number as usize].entries.first().is_some_and(before);
        let block = self.order.partition_point(begins_before).saturating_sub(1);
        let entries = self.entries(block);
        let at = entries.partition_point(before);
        if at == entries.len() && block + 1 < self.order.len() { (block + 1, 0) } else { (block, at) }
    }

    fn place(&self, member: &[u8], score: f64) -> (usize, usize) {
        self.seek(|other, than| compare((other, than), (score, member)).is_lt())
    }

    /// A member's score.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        let wanted = Indexed::new(member, 0);
        let alike = self.index.candidates(wanted.spot()).filter(|indexed| indexed.hash == wanted.hash);
        let mut entries = alike.flat_map(|indexed| self.blocks[indexed.block as usize].tagged(wanted.tag()));
        entries.find(|entry| entry.member.bytes() == member).map(|entry| entry.score)
    }

    /// How many entries come before the first that `before` denies; it must be true for a beginning of the order.
    pub fn count_while(&self, before: impl Fn(f64, &[u8]) -> bool) -> usize {
        let (block, at) = self.seek(before);
        self.counts.before(block) + at
    }

    /// The entries at some ranks.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        let ((first, from), (last, to)) = (self.counts.locate(ranks.start), self.counts.locate(ranks.end));
        (first..=last).flat_map(move |block| {
            let entries = self.entries(block);
            let from = if block == first { from } else { 0 };
            let to = if block == last { to } else { entries.len() };
            entries[from.min(to)..to].iter().map(Ranked::entry)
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
            let tagged = self.blocks[indexed.block as usize].tagged(indexed.tag()).map(Ranked::entry);
            tagged
                .filter(move |(member, _)| short_position(member) == position)
                .map(move |entry| (position, entry))
        });
        let mut entries: Vec<_> = entries.collect();
        entries.sort_unstable_by_key(|(position, (member, _))| (*position, *member));
        entries.dedup_by_key(|(_, (member, _))| *member);
        entries.into_iter().for_each(|(_, (member, score))| visit(member, score));
        next.map(|next| u64::from(next) << DROPPED_BITS)
    }

    /// Puts a member in that is not there yet.
    pub fn insert(&mut self, member: &[u8], score: f64) {
        let (mut block, mut at) = self.place(member, score);
        if self.order.is_empty() {
            self.open_block(0);
        }
        if self.entries(block).len() == BLOCK {
            // Where entries come in order, blocks stay full.
            let kept = if at == BLOCK { BLOCK } else { BLOCK / 2 };
            self.open_block(block + 1);
            self.hand_on(block, kept);
            if at >= kept {
                (block, at) = (block + 1, at - kept);
            }
        }
        let (indexed, text) = (Indexed::new(member, self.order[block]), Text::from(member));
        self.heap += text.memory();
        self.block_mut(block).insert(at, indexed.tag(), Ranked { score, member: text });
        self.counts.set(block, self.entries(block).len());
        self.len += 1;
        self.index.insert(indexed.spot(), indexed, Indexed::spot);
    }

    /// Takes a member out that has this score.
    pub fn remove(&mut self, member: &[u8], score: f64) {
        let (block, at) = self.place(member, score);
        if self.entries(block).get(at).is_none_or(|found| found.member.bytes() != member) {
            return;
        }
        let indexed = Indexed::new(member, self.order[block]);
        self.index.remove(indexed.spot(), |other| *other == indexed);
        let removed = self.block_mut(block).remove(at);
        self.heap -= removed.member.memory();
        self.len -= 1;
        let (left, next) = (self.entries(block).len(), self.entries(block + 1).len());
        self.counts.set(block, left);
        if left == 0 || left < BLOCK / 4 && next > 0 && left + next < BLOCK * 3 / 4 {
            self.hand_on(block, 0);
            self.close_block(block);
        }
        // A scan would have to cross the empty parts.
        if self.index.is_sparse() {
            let sparse = std::mem::take(self);
            sparse.range(0..sparse.len).for_each(|(member, score)| self.insert(member, score));
        }
    }

    /// Puts an empty block before another.
    fn open_block(&mut self, block: usize) {
        let number = self.unused.pop().unwrap_or(self.blocks.len() as u32);
        match self.blocks.get_mut(number as usize) {
            Some(unused) => *unused = Block::with_capacity(BLOCK),
            None => self.blocks.push(Block::with_capacity(BLOCK)),
        }
        self.order.insert(block, number);
        self.counts.insert(block);
    }

    /// Takes an empty block out.
    fn close_block(&mut self, block: usize) {
        let number = self.order.remove(block);
        self.counts.remove(block);
        self.blocks[number as usize] = Block::with_capacity(0);
        self.unused.push(number);
    }

    /// Moves the entries of a block, from the one at `first` on, to the front of the next block.
    fn hand_on(&mut self, block: usize, first: usize) {
        if first == self.entries(block).len() {
            return;
        }
        let source = self.block_mut(block);
        let (moved, tags): (Vec<_>, _) = (source.entries.drain(first..).collect(), source.tags);
        for entry in &moved {
            let old = Indexed::new(entry.member.bytes(), self.order[block]);
            if let Some(indexed) = self.index.find_mut(old.spot(), |other| *other == old) {
                indexed.block = self.order[block + 1];
            }
        }
        let target = self.block_mut(block + 1);
        target.tags.copy_within(..target.entries.len(), moved.len());
        target.tags[..moved.len()].copy_from_slice(&tags[first..first + moved.len()]);
        target.entries.splice(..0, moved);
        self.counts.set(block, first);
        self.counts.set(block + 1, self.entries(block + 1).len());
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
}
