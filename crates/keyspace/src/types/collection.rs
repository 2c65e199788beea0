//! What a value of many elements can do, whatever its type: all that the keyspace, snapshots, TYPE, SCAN and OBJECT ask
//! of it. What its elements mean is between the type and its family of commands.
//!
//! Two copies of a shard may hold the same value in different ways (one was restored from a snapshot, the other has
//! grown and shrunk), so whatever shows in a reply (order, a random choice by position, the encoding's name) must follow
//! from the elements' order alone, and that order is part of the state.
//!
//! A large one keeps its elements in blocks of a few kilobytes, which its clones share until one of them changes a block. So a
//! snapshot clones it under the lock and writes the clone later, in slices.

use std::fmt::Debug;
use std::ops::Range;

use slotcast_base::codec::Malformed;
use slotcast_base::time::Millis;

/// See the module's documentation.
pub trait Collection: Debug + Send + Sync {
    /// The answer of TYPE.
    fn type_name(&self) -> &'static str;

    /// The answer of OBJECT ENCODING: how Redis would store it.
    fn encoding(&self) -> &'static str;

    /// Number of elements.
    fn len(&self) -> usize;

    /// Whether the key should go, since nothing is left in it.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes on the heap, as the allocator grants them. Asked before and after every change, so it is a running sum.
    fn memory(&self) -> usize;

    /// How many parts a snapshot writes: the elements, and whatever else belongs to the state.
    fn parts(&self) -> usize {
        self.len()
    }

    /// Where a slice ends that is to have the parts before this one.
    fn slice_end(&self, wished: usize) -> usize {
        wished.min(self.parts())
    }

    /// Shows some of the parts in their order, each as two byte strings (one may be empty). A snapshot writes them all;
    /// that it can be some is for writing a huge value in slices.
    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8]));

    /// Takes the next part in, as `write` showed it.
    fn restore(&mut self, one: &[u8], other: &[u8]) -> Result<(), Malformed>;

    /// When the first element is past its deadline, if elements have any.
    fn next_lapse(&self) -> Option<Millis> {
        None
    }

    /// How many elements are past their deadline now.
    fn lapsed(&self, _now: Millis) -> usize {
        0
    }

    /// Removes elements past their deadline, at most so many. Deterministic: a log entry says when.
    fn drop_lapsed(&mut self, _now: Millis, _most: usize) {}

    /// Moves every time that it holds: the log's time is shifted.
    fn shift_times(&mut self, _shifted: &dyn Fn(Millis) -> Millis) {}

    /// Moves those of its allocations that are [loose](crate::memory::loose::IsLoose), about 16 blocks from a cursor on, which is 0
    /// at first. Returns the cursor to go on from; `None`: that was all. Blocks that a clone shares stay. Any cursor has to be
    /// harmless, because the value may have changed or been replaced since the last call.
    fn relocate(&mut self, _from: usize, _is_loose: &mut dyn FnMut(*const u8) -> bool) -> Option<usize> {
        None
    }
}
