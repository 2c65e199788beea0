//! What a connection has received and not yet executed.
//!
//! Memory grows with what has arrived, never with what was only announced: it doubles, but not beyond the end of a
//! request whose length is known, and what is no longer needed is given back.
//!
//! The requests of a [run](crate::server::dispatch::run) go to several shards at once, and some are put off or routed again.
//! Those behind them that are executed already stay here, with their replies, until their turn comes.

use std::cmp::Reverse;
use std::ops::{Deref, Range};

use crate::server::dispatch::run::{Executed, Member, Placement};
use crate::server::split::PartReplies;

/// Bytes that may stay free behind a request: the next read needs no further memory.
const ROOM: usize = 64 << 10;

/// See the module's documentation.
#[derive(Default)]
pub struct Input {
    bytes: Vec<u8>,
    /// So many of them are executed. Moving the rest forward after each turn would make a long pipeline quadratic.
    start: usize,
    /// The last first. They belong to one run, which bounds them.
    early: Vec<Executed>,
}

impl Drop for Input {
    /// The messages that still wait leave in their order.
    fn drop(&mut self) {
        self.early.reverse();
    }
}

impl Deref for Input {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[self.start..]
    }
}

impl Input {
    /// Appends bytes. `whole`: what the request they belong to is known to take; 0 if it is not known yet.
    pub fn append(&mut self, bytes: &[u8], whole: usize) {
        let needed = self.bytes.len() + bytes.len();
        if needed > self.bytes.capacity() {
            let most = if whole > 0 { self.start + whole + ROOM } else { usize::MAX };
            let wanted = (self.bytes.capacity() * 2).min(most).max(needed);
            self.bytes.reserve_exact(wanted - self.bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Forgets the first bytes: they are executed.
    pub fn consume(&mut self, count: usize) {
        self.early.pop_if(|early| early.member.bytes.end <= count);
        for Executed { member: Member { bytes, .. }, .. } in &mut self.early {
            *bytes = bytes.start.saturating_sub(count)..bytes.end.saturating_sub(count);
        }
        if count >= self.len() {
            *self = Self::default();
            return;
        }
        self.start += count;
        if self.start < self.len() {
            return;
        }
        self.bytes.drain(..std::mem::take(&mut self.start));
        if self.bytes.capacity() > ROOM.max(self.bytes.len() * 4) {
            self.bytes.shrink_to_fit();
        }
    }

    /// Puts a request in place of the first, which has `length` bytes and is part of no run.
    pub fn replace_first(&mut self, length: usize, request: &[u8]) {
        debug_assert!(self.early.is_empty());
        self.bytes.splice(self.start..self.start + length.min(self.len()), request.iter().copied());
    }

    /// Keeps replies until their turn. They are in order.
    pub fn keep(&mut self, early: Vec<Executed>) {
        self.early.extend(early.into_iter().rev());
        self.early.sort_by_key(|early| Reverse(early.member.bytes.start));
    }

    /// Whether replies are kept.
    pub fn has_replies(&self) -> bool {
        !self.early.is_empty()
    }

    /// The request at `at`, if it was executed.
    #[inline]
    pub fn take_executed(&mut self, at: usize) -> Option<Executed> {
        self.early.pop_if(|early| early.member.bytes.start == at && early.parts.is_empty())
    }

    /// The request at `at` and the replies to its parts, if only some were executed. It counts as kept until it is consumed, since no
    /// push may pass those replies.
    pub fn take_unfinished(&mut self, at: usize) -> Option<(&Member, PartReplies)> {
        let early = self.early.last_mut().filter(|early| early.member.bytes.start == at)?;
        Some((&early.member, std::mem::take(&mut early.parts)))
    }

    /// What has to be executed from `at` on, before the next reply that is kept.
    pub fn gap(&self, at: usize) -> Range<usize> {
        at..self.early.last().map_or(self.len(), |early| early.member.bytes.start)
    }

    /// The further gaps between kept replies, each with the bytes between it and the one before. They end at a request that is
    /// partly executed, since none may overtake its other parts.
    pub fn later_gaps(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let pairs = self.early.windows(2).rev().take_while(|pair| pair[1].parts.is_empty());
        pairs.map(|pair| {
            (pair[1].member.bytes.len(), &self[pair[1].member.bytes.end..pair[0].member.bytes.start])
        })
    }

    /// The blocking requests whose replies are kept, the last first: each one's database, its bytes and its reply.
    pub fn popped(&self) -> impl Iterator<Item = (u32, &[u8], &[u8])> {
        self.early.iter().filter_map(|early| match early.member.placement {
            Placement::Pop(_, database) => {
                Some((database, self.get(early.member.bytes.clone())?, &early.reply[..]))
            }
            _ => None,
        })
    }

    /// Bytes of the replies that are kept.
    pub fn replies_len(&self) -> usize {
        let of_parts = self.early.iter().flat_map(|early| &early.parts).flatten().map(Vec::len);
        self.early.iter().map(|early| early.reply.len()).chain(of_parts).sum()
    }

    /// Memory beyond the bytes.
    pub fn free(&self) -> usize {
        self.bytes.capacity() - self.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: [u8; 10_000] = [0; 10_000];

    #[test]
    fn memory_follows_what_arrives_up_to_the_end_of_the_request() {
        let whole = 4_000_000;
        let mut input = Input::default();
        for _ in 0..400 {
            input.append(&PART, whole);
            assert!(input.free() <= input.len().max(ROOM), "announced, not arrived: {}", input.free());
        }
        assert!(input.free() <= ROOM, "{}", input.free());
    }

    #[test]
    fn early_replies_come_in_their_turn() {
        let mut input = Input::default();
        let entry = slotcast_session::table::find(b"set").unwrap();
        let early = |bytes, reply: &'static str| {
            let member = Member { bytes, entry, placement: Placement::Piece(0), messages: None };
            Executed { reply: reply.into(), ..Executed::of(member) }
        };
        input.append(b"abcdefgh", 0);
        input.keep(vec![early(3..4, "D"), early(5..7, "FG")]);
        input.consume(1);
        input.keep(vec![early(1..2, "C")]);
        assert_eq!((input.take_executed(0).is_none(), input.gap(0)), (true, 0..1));
        assert_eq!(Vec::from_iter(input.later_gaps()), [(1, &b""[..]), (1, b"e")]);
        assert_eq!([1, 2].map(|at| input.take_executed(at).unwrap().reply), ["C", "D"]);
        assert_eq!((input.gap(3), input.has_replies()), (3..4, true));
        assert_eq!(input.take_executed(4).unwrap().reply, "FG");
        assert_eq!((input.gap(6), input.has_replies()), (6..7, false));
    }

    #[test]
    fn what_was_executed_takes_no_memory() {
        let mut input = Input::default();
        (0..100).for_each(|_| input.append(&PART, 0));
        input.consume(999_000);
        assert_eq!((input.len(), input.free()), (1_000, 0));
        input.consume(1_000);
        assert_eq!((input.len(), input.free()), (0, 0));
    }
}
