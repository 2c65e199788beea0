//! What a connection has received and not yet executed.
//!
//! Memory grows with what has arrived, never with what was only announced: it doubles, but not beyond the end of a
//! request whose length is known, and what is no longer needed is given back.

use std::ops::Deref;

/// Bytes that may stay free behind a request: the next read needs no further memory.
const ROOM: usize = 64 << 10;

/// See the module's documentation.
#[derive(Default)]
pub struct Input(Vec<u8>);

impl Deref for Input {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl Input {
    /// Appends bytes. `whole`: what the request they belong to is known to take; 0 if it is not known yet.
    pub fn append(&mut self, bytes: &[u8], whole: usize) {
        let needed = self.0.len() + bytes.len();
        if needed > self.0.capacity() {
            let most = if whole > 0 { whole + ROOM } else { usize::MAX };
            let wanted = (self.0.capacity() * 2).min(most).max(needed);
            self.0.reserve_exact(wanted - self.0.len());
        }
        self.0.extend_from_slice(bytes);
    }

    /// Forgets the first bytes: they are executed.
    pub fn consume(&mut self, count: usize) {
        if count >= self.0.len() {
            self.0 = Vec::new();
            return;
        }
        self.0.drain(..count);
        if self.0.capacity() > ROOM.max(self.0.len() * 4) {
            self.0.shrink_to_fit();
        }
    }

    /// Memory beyond the bytes.
    pub fn free(&self) -> usize {
        self.0.capacity() - self.0.len()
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
    fn what_was_executed_takes_no_memory() {
        let mut input = Input::default();
        (0..100).for_each(|_| input.append(&PART, 0));
        input.consume(999_000);
        assert_eq!((input.len(), input.free()), (1_000, 0));
        input.consume(1_000);
        assert_eq!((input.len(), input.free()), (0, 0));
    }
}
