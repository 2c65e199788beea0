//! Members in the order of their scores, found by rank, by score and by name: large sorted sets.
//!
//! The order lies in blocks of entries, with a count beside each: a rank is a sum over the counts (a microsecond for a
//! million members), an insertion moves half a block. An index leads from a member's hash to its score, and the score to
//! its place; so each member is kept once.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use crate::containers::index::{Index, hash};
use crate::containers::text::Text;

/// Entries of a block: four kilobytes.
const BLOCK: usize = 126;
/// Counts that are summed at once on the way to a rank.
const STRIDE: usize = 64;

/// How entries are ordered: by score, then by member. -0 is 0; a score is never NaN.
pub fn compare((score, member): (f64, &[u8]), (other, than): (f64, &[u8])) -> Ordering {
    score.partial_cmp(&other).unwrap_or(Ordering::Equal).then_with(|| member.cmp(than))
}

/// See the module's documentation.
#[derive(Clone, Debug, Default)]
pub struct Ranking {
    blocks: Vec<Arc<Vec<Ranked>>>,
    /// The blocks' lengths.
    counts: Vec<u8>,
    scores: Index<Scored>,
    len: usize,
    /// Of the members.
    heap: usize,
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

/// What the index knows of a member: half its hash, and its score.
#[derive(Clone, Debug)]
struct Scored {
    hash: u32,
    score: [u8; 8],
}

impl Scored {
    fn new(member: &[u8], score: f64) -> Self {
        Scored { hash: hash(member) as u32, score: score.to_bits().to_le_bytes() }
    }

    fn score(&self) -> f64 {
        f64::from_bits(u64::from_le_bytes(self.score))
    }

    /// A hash as wide as the index wants it.
    fn spread(&self) -> u64 {
        u64::from(self.hash).wrapping_mul(0x9e37_79b9_7f4a_7c15)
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
        let blocks = self.blocks.len() * BLOCK * size_of::<Ranked>();
        let lists = self.blocks.capacity() * size_of::<Vec<Ranked>>() + self.counts.capacity();
        blocks + lists + self.scores.memory() + self.heap
    }

    /// The first place (block and position in it) whose entry `before` denies; it must be true for a beginning of the order.
    fn seek(&self, before: impl Fn(f64, &[u8]) -> bool) -> (usize, usize) {
        let before = |entry: &Ranked| before(entry.score, entry.member.bytes());
        let block = self.blocks.partition_point(|block| block.first().is_some_and(before)).saturating_sub(1);
        let Some(entries) = self.blocks.get(block) else { return (0, 0) };
        let at = entries.partition_point(before);
        if at == entries.len() && block + 1 < self.blocks.len() { (block + 1, 0) } else { (block, at) }
    }

    fn place(&self, member: &[u8], score: f64) -> (usize, usize) {
        self.seek(|other, than| compare((other, than), (score, member)).is_lt())
    }

    /// The place of a member that is there.
    fn find(&self, member: &[u8], score: f64) -> Option<(usize, usize)> {
        let (block, at) = self.place(member, score);
        let found = self.blocks.get(block)?.get(at)?;
        (found.member.bytes() == member).then_some((block, at))
    }

    /// A member's score.
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        let wanted = Scored::new(member, 0.0);
        let is_it = |entry: &Scored| entry.hash == wanted.hash && self.find(member, entry.score()).is_some();
        self.scores.find(wanted.spread(), is_it).map(Scored::score)
    }

    /// How many entries come before the first that `before` denies; it must be true for a beginning of the order.
    pub fn count_while(&self, before: impl Fn(f64, &[u8]) -> bool) -> usize {
        let (block, at) = self.seek(before);
        self.counts[..block].iter().map(|count| *count as usize).sum::<usize>() + at
    }

    /// The entries at some ranks.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
        let ((first, from), (last, to)) = (self.locate(ranks.start), self.locate(ranks.end));
        (first..=last).flat_map(move |number| {
            let block = self.blocks.get(number).map_or(&[][..], |block| block);
            let from = if number == first { from } else { 0 };
            let to = if number == last { to } else { block.len() };
            block[from.min(to)..to].iter().map(Ranked::entry)
        })
    }

    /// The place of a rank; that behind the last entry included.
    fn locate(&self, mut rank: usize) -> (usize, usize) {
        let mut block = 0;
        for counts in self.counts.chunks(STRIDE) {
            let sum = counts.iter().map(|count| *count as usize).sum();
            if rank < sum {
                break;
            }
            (rank, block) = (rank - sum, block + counts.len());
        }
        while let Some(count) =
            self.counts.get(block).map(|count| *count as usize).filter(|count| rank >= *count)
        {
            (rank, block) = (rank - count, block + 1);
        }
        match block.checked_sub(1) {
            Some(last) if block == self.counts.len() => (last, self.counts[last] as usize),
            _ => (block, rank),
        }
    }

    fn block_mut(&mut self, block: usize) -> &mut Vec<Ranked> {
        Arc::make_mut(&mut self.blocks[block])
    }

    /// Puts a member in that is not there yet.
    pub fn insert(&mut self, member: &[u8], score: f64) {
        let (mut block, mut at) = self.place(member, score);
        if self.blocks.is_empty() {
            self.blocks.push(Arc::new(Vec::with_capacity(BLOCK)));
            self.counts.push(0);
        }
        if self.blocks[block].len() == BLOCK {
            // Where entries come in order, blocks stay full.
            let kept = if at == BLOCK { BLOCK } else { BLOCK / 2 };
            let mut next = Vec::with_capacity(BLOCK);
            next.extend(self.block_mut(block).drain(kept..));
            self.counts[block] = kept as u8;
            self.counts.insert(block + 1, next.len() as u8);
            self.blocks.insert(block + 1, Arc::new(next));
            if at >= kept {
                (block, at) = (block + 1, at - kept);
            }
        }
        let member_text = Text::from(member);
        self.heap += member_text.memory();
        self.block_mut(block).insert(at, Ranked { score, member: member_text });
        self.counts[block] += 1;
        self.len += 1;
        let scored = Scored::new(member, score);
        self.scores.insert(scored.spread(), scored, Scored::spread);
    }

    /// Takes a member out that has this score.
    pub fn remove(&mut self, member: &[u8], score: f64) {
        let Some((block, at)) = self.find(member, score) else { return };
        let scored = Scored::new(member, score);
        let is_it = |entry: &Scored| entry.hash == scored.hash && entry.score() == score;
        self.scores.remove(scored.spread(), is_it);
        let removed = self.block_mut(block).remove(at);
        self.heap -= removed.member.memory();
        self.counts[block] -= 1;
        self.len -= 1;
        let left = self.blocks[block].len();
        let next = self.blocks.get(block + 1).map_or(BLOCK, |next| next.len());
        if left == 0 {
            self.blocks.remove(block);
            self.counts.remove(block);
        } else if left < BLOCK / 4 && left + next < BLOCK * 3 / 4 {
            let next = self.blocks.remove(block + 1);
            self.counts.remove(block + 1);
            self.block_mut(block).extend(Arc::unwrap_or_clone(next));
            self.counts[block] = self.blocks[block].len() as u8;
        }
    }
}
