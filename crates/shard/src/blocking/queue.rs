//! The waiters that compete for one key, and how far their turns have come.
//!
//! A key can serve some first waiters of a queue. The queue remembers which of them it has called, so a change of the key costs only
//! the waiters whose turn it brings.

use std::collections::VecDeque;

/// Waiters `T` in the order of their ranks `R`.
pub struct Queue<R, T> {
    waiters: VecDeque<(R, T)>,
    /// So many first waiters have been called, except those in `uncalled`.
    called: usize,
    /// Emptied by [`Queue::advance`], which has to follow each insertion and recall.
    uncalled: Vec<R>,
}

impl<R, T> Default for Queue<R, T> {
    fn default() -> Self {
        Self { waiters: VecDeque::with_capacity(1), called: 0, uncalled: Vec::new() }
    }
}

impl<R: Copy + Ord, T> Queue<R, T> {
    pub fn first(&self) -> Option<&T> {
        self.waiters.front().map(|(_, waiter)| waiter)
    }

    fn position(&self, rank: R) -> Result<usize, usize> {
        self.waiters.binary_search_by_key(&rank, |(other, _)| *other)
    }

    /// Adds a waiter; false if its rank is there already.
    pub fn insert(&mut self, rank: R, waiter: T) -> bool {
        let Err(position) = self.position(rank) else { return false };
        self.waiters.insert(position, (rank, waiter));
        if position < self.called {
            self.called += 1;
            self.uncalled.push(rank);
        }
        true
    }

    /// Takes a waiter out; false if it was not there.
    pub fn remove(&mut self, rank: R) -> bool {
        let Ok(position) = self.position(rank) else { return false };
        self.waiters.remove(position);
        self.called -= usize::from(position < self.called);
        true
    }

    /// Lets a waiter be called once more. It keeps its place.
    pub fn recall(&mut self, rank: R) {
        if self.position(rank).is_ok_and(|position| position < self.called) {
            self.uncalled.push(rank);
        }
    }

    /// Calls the waiters that have a turn and have not been called. `has_turn` gets a position and its waiter, and must be true for a
    /// beginning of the queue. Those behind a waiter that has lost its turn may be called twice.
    pub fn advance(&mut self, has_turn: impl Fn(usize, &T) -> bool, mut call: impl FnMut(&T)) {
        for rank in std::mem::take(&mut self.uncalled) {
            let Ok(position) = self.position(rank) else { continue };
            let (_, waiter) = &self.waiters[position];
            if has_turn(position, waiter) {
                call(waiter);
            } else {
                self.called = self.called.min(position);
            }
        }
        while let Some((_, waiter)) = self.waiters.get(self.called)
            && has_turn(self.called, waiter)
        {
            call(waiter);
            self.called += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn serving_all_examines_each_waiter_once() {
        let mut queue = Queue::default();
        assert!((0..100).all(|rank| queue.insert(rank, ())));
        let examined = Cell::new(0);
        for served in 0..100 {
            let has_turn = |position, _: &()| {
                examined.set(examined.get() + 1);
                position < 100 - served
            };
            queue.advance(has_turn, |()| {});
            assert!(queue.remove(served));
        }
        assert_eq!(examined.get(), 100);
    }

    #[test]
    fn it_calls_the_waiters_that_a_walk_from_the_front_would() {
        let mut queue = Queue::default();
        let mut is_called = BTreeMap::new();
        let mut random = 1_u64;
        for _ in 0..20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let number = (random >> 40) as usize % 12;
            match random >> 62 {
                0 => {
                    assert_eq!(queue.insert(number, number), !is_called.contains_key(&number));
                    is_called.entry(number).or_insert(false);
                }
                1 => assert_eq!(queue.remove(number), is_called.remove(&number).is_some()),
                2 => {
                    queue.recall(number);
                    is_called.entry(number).and_modify(|is_called| *is_called = false);
                }
                _ => {
                    let mut expected = is_called.clone();
                    for is_called in expected.values_mut().take(number / 2) {
                        *is_called = true;
                    }
                    queue.advance(
                        |position, _| position < number / 2,
                        |rank| _ = is_called.insert(*rank, true),
                    );
                    assert_eq!(is_called, expected);
                }
            }
        }
    }
}
