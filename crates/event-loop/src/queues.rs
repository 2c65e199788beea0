//! The tasks that are ready, and which of them runs next.
//!
//! A **round** is the time between two polls of the sockets. A task waits here at most once, so the number of tasks bounds the queues.

use std::collections::VecDeque;

use crate::class::Class;

const CLASSES: usize = Class::ALL.len();

/// One queue per class.
pub struct Queues<T> {
    ready: [VecDeque<T>; CLASSES],
    /// Tasks that have yielded, for the next round.
    deferred: Vec<(Class, T)>,
    /// Of this round.
    order: [Class; CLASSES],
    /// The classes that have had tasks ready since the round began, and none run.
    passed_over: [bool; CLASSES],
}

impl<T> Queues<T> {
    /// Empty ones.
    pub fn new() -> Self {
        let (ready, deferred, passed_over) = Default::default();
        Queues { ready, deferred, order: Class::ALL, passed_over }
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
        self.passed_over[class as usize] = false;
        self.ready[class as usize].pop_front()
    }

    /// Whether a task waits for the next round.
    pub fn has_deferred(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// The sockets have been polled. A class that got nothing of the last round goes first in this one, so none starves.
    pub fn begin_round(&mut self) {
        match self.passed_over.contains(&true) {
            true => self.order.sort_by_key(|class| !self.passed_over[*class as usize]),
            false => self.order = Class::ALL,
        }
        for (class, task) in self.deferred.drain(..) {
            self.ready[class as usize].push_back(task);
        }
        self.passed_over = self.ready.each_ref().map(|queue| !queue.is_empty());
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
    fn no_class_starves_although_every_task_takes_a_whole_round() {
        let (mut queues, mut run) = (Queues::new(), Vec::new());
        Class::ALL.into_iter().for_each(|class| queues.push(class, class, false));
        for _ in 0..100 {
            queues.begin_round();
            let class = queues.pop(queues.next(|_| true).unwrap()).unwrap();
            queues.push(class, class, false);
            run.push(class);
        }
        assert!(run.windows(CLASSES).all(|rounds| Class::ALL.iter().all(|class| rounds.contains(class))));
    }
}
