//! A sender's fetching of outcomes that are too long for the answer to their message. They come in parts, only so many at once, so
//! that no call waits behind more bytes than it has time for.

use std::collections::{BTreeMap, VecDeque};

/// Bytes of a part.
pub const PART_BYTES: usize = 1 << 20;
/// Bytes that are asked for and have not come. Further parts wait.
const WINDOW: usize = 4 * PART_BYTES;

/// By the numbers of their write batches, of which a connection has one open at most.
#[derive(Default)]
pub struct Fetching {
    outcomes: BTreeMap<u64, Partial>,
    /// Those whose next part is to be asked for.
    due: VecDeque<u64>,
    asked: usize,
}

#[derive(Default)]
struct Partial {
    length: usize,
    received: Vec<u8>,
    /// Its share of the window.
    asked: usize,
}

impl Fetching {
    /// The length of an outcome that is being fetched.
    pub fn length(&self, number: u64) -> Option<usize> {
        self.outcomes.get(&number).map(|partial| partial.length)
    }

    /// Takes a part in; the whole outcome, if that was the last. Otherwise the next part is due.
    pub fn add(&mut self, number: u64, (length, offset): (usize, usize), bytes: &[u8]) -> Option<Vec<u8>> {
        let partial = self.outcomes.entry(number).or_default();
        if partial.length != length {
            // Another leader's.
            (partial.length, partial.received) = (length, Vec::new());
        }
        if offset == partial.received.len() && !bytes.is_empty() {
            partial.received.reserve_exact(length.saturating_sub(offset));
            partial.received.extend_from_slice(bytes);
        }
        if partial.received.len() >= length {
            return self.remove(number);
        }
        self.ask_again(number);
        None
    }

    /// No part is on its way for an outcome, and one is due.
    pub fn ask_again(&mut self, number: u64) {
        if let Some(partial) = self.outcomes.get_mut(&number) {
            self.asked -= std::mem::take(&mut partial.asked);
            // One that has begun goes first: only few are half there at a time.
            if partial.received.is_empty() { self.due.push_back(number) } else { self.due.push_front(number) }
        }
    }

    /// Gives an outcome up; what has come of it.
    pub fn remove(&mut self, number: u64) -> Option<Vec<u8>> {
        let partial = self.outcomes.remove(&number)?;
        self.asked -= partial.asked;
        Some(partial.received)
    }

    /// The number and offset of a part to ask for now.
    pub fn next_due(&mut self) -> Option<(u64, usize)> {
        while self.asked < WINDOW {
            let number = self.due.pop_front()?;
            if let Some(partial) = self.outcomes.get_mut(&number).filter(|partial| partial.asked == 0) {
                partial.asked = (partial.length - partial.received.len()).min(PART_BYTES);
                self.asked += partial.asked;
                return Some((number, partial.received.len()));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_asked_for_within_the_window_and_a_repeated_one_counts_once() {
        let (mut fetching, part, length) = (Fetching::default(), vec![7; PART_BYTES], PART_BYTES + 1);
        (0..6).for_each(|number| assert_eq!(fetching.add(number, (length, 0), &[]), None));
        let due = |fetching: &mut Fetching| Vec::from_iter(std::iter::from_fn(|| fetching.next_due()));
        assert_eq!(due(&mut fetching), [(0, 0), (1, 0), (2, 0), (3, 0)]);
        (0..2).for_each(|_| assert_eq!(fetching.add(1, (length, 0), &part), None));
        assert_eq!(due(&mut fetching), [(1, PART_BYTES), (4, 0)]);
        assert!(fetching.add(1, (length, PART_BYTES), &[7]) == Some(vec![7; length]));
        fetching.remove(0);
        assert_eq!(due(&mut fetching), [(5, 0)]);
    }
}
