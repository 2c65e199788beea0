//! The tasks that are ready, and which of them runs next.
//!
//! A **round** is the time between two polls of the sockets. A task waits here at most once, so the number of tasks bounds the queues.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::class::Class;

const CLASSES: usize = Class::ALL.len();
/// Rounds that requests wait for replication before they go first. One request may take as long as ten rounds, and heartbeats need
/// their share of the time, not of the turns.
const HEAD_START: u32 = 12;

/// One queue per class.
pub struct Queues<T> {
    ready: [VecDeque<T>; CLASSES],
    /// Tasks that have yielded, for the next round.
    deferred: Vec<(Class, T)>,
    /// Of this round.
    order: [Class; CLASSES],
    /// For each class, the rounds that have begun since it has had tasks ready and none run.
    waited: [u32; CLASSES],
}

impl<T> Queues<T> {
    /// Empty ones.
    pub fn new() -> Self {
        let (ready, deferred, waited) = Default::default();
        Queues { ready, deferred, order: Class::ALL, waited }
    }

    /// Takes a task. One that has yielded comes behind the requests that have arrived meanwhile, unless it is part of replication:
    /// there combinators yield for no reason, and a quorum would wait for a round of clients.
    pub fn push(&mut self, class: Class, task: T, has_yielded: bool) {
        match has_yielded && class.serves_requests() {
            true => self.deferred.push((class, task)),
            false => self.ready[class as usize].push_back(task),
        }
    }

    /// The class whose turn it is, of those that may run.
    pub fn next(&self, may_run: impl Fn(Class) -> bool) -> Option<Class> {
        self.order.into_iter().find(|class| !self.ready[*class as usize].is_empty() && may_run(*class))
    }

    /// The task of a class that has waited longest.
    pub fn pop(&mut self, class: Class) -> Option<T> {
        self.waited[class as usize] = 0;
        self.ready[class as usize].pop_front()
    }

    /// How many tasks of a class are ready.
    pub fn len(&self, class: Class) -> usize {
        self.ready[class as usize].len()
    }

    /// Whether a task waits for the next round.
    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// The sockets have been polled. The classes that have waited longest go first, so none starves.
    pub fn begin_round(&mut self) {
        let head_start = |class: Class| if class.serves_requests() { 0 } else { HEAD_START };
        self.order = Class::ALL;
        self.order
            .sort_by_key(|class| Reverse(self.waited[*class as usize].saturating_add(head_start(*class))));
        for (class, task) in self.deferred.drain(..) {
            self.ready[class as usize].push_back(task);
        }
        for (waited, ready) in self.waited.iter_mut().zip(&self.ready) {
            *waited = waited.saturating_add(u32::from(!ready.is_empty()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(queues: &mut Queues<char>) -> String {
        std::iter::from_fn(|| queues.pop(queues.next(|_| true)?)).collect()
    }

    #[test]
    fn classes_go_in_order_and_a_client_that_yields_comes_behind_new_requests() {
        let mut queues = Queues::new();
        queues.push(Class::Client, 'y', true);
        queues.push(Class::Batch, 'b', false);
        queues.push(Class::Client, 'c', false);
        queues.push(Class::Raft, 'r', true);
        assert_eq!(drain(&mut queues), "rcb");
        queues.push(Class::Client, 'n', false);
        queues.begin_round();
        assert_eq!(drain(&mut queues), "ny");
    }

    #[test]
    fn replication_gets_most_rounds_of_an_overloaded_loop_and_no_class_starves() {
        let (mut queues, mut run) = (Queues::new(), Vec::new());
        Class::ALL.into_iter().for_each(|class| queues.push(class, class, false));
        for _ in 0..100 {
            queues.begin_round();
            let class = queues.pop(queues.next(|_| true).unwrap()).unwrap();
            queues.push(class, class, false);
            run.push(class);
        }
        assert!(run.iter().filter(|class| !class.serves_requests()).count() > 75);
        assert!(
            run.windows(HEAD_START as usize + 2 * CLASSES)
                .all(|rounds| Class::ALL.iter().all(|class| rounds.contains(class)))
        );
    }
}
