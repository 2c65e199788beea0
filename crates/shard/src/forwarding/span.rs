//! Where in its shard's history a forwarded transaction has executed.
//!
//! The leader appends that to the transaction's replies. A sender of version 5 takes the replies by their ends, and never sees it.

use slotcast_base::codec::{put_short, read_short};

/// See the module's documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The history.
    pub lineage: u64,
    /// What it has seen is at least as new as this entry, ...
    pub first: u64,
    /// ... and no newer than this one.
    pub last: u64,
}

impl Span {
    /// Appends it to a transaction's replies.
    pub fn put(self, replies: &mut Vec<u8>) {
        [self.lineage, self.first, self.last].into_iter().for_each(|number| put_short(replies, number));
    }

    /// The one behind replies that end at `ends`, if there is one.
    pub fn behind(replies: &[u8], ends: &[usize]) -> Option<Span> {
        let mut rest = replies.get(ends.last().copied().unwrap_or(0)..)?;
        let mut next = || read_short(&mut rest).ok();
        Some(Span { lineage: next()?, first: next()?, last: next()? })
    }
}
