//! What each thread of the loop does next. Pure: it is told what happens, and when.
//!
//! Threads are numbered. The **active** ones are the first `width` that are not **stalled**, which is caught in a slow task.
//! An active thread sleeps only while another polls, so somebody always hears the sockets or is about to.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::class::Class;
use crate::queues::Queues;
use crate::spin::Spin;

/// The sockets are polled after so long, however many tasks are ready.
const ROUND: Duration = Duration::from_millis(1);
/// A task that runs for longer stalls its thread.
pub const STALL: Duration = Duration::from_millis(5);
/// Threads that start with the loop and never end. So one can stand in for another even if the system starts no further thread.
pub const PERMANENT: usize = 2;
/// Threads that the tasks of one class may stall. Then none of that class runs until a thread is free; the others go on.
const MAX_STALLED: usize = 256;
/// The same for clients that compute and do not wait, for each thread that may be active. More would not end any sooner, and would take
/// the processor from the heartbeats.
const COMPUTING_PER_THREAD: usize = 2;

/// What a thread is to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Step<T> {
    /// Run this task.
    Run(T),
    /// Run the reactor until a task is ready.
    Poll,
    /// The same without waiting, after other threads were offered the core.
    Spin,
    /// Sleep until it is woken.
    Sleep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Activity {
    /// Or not started.
    Asleep,
    /// About to ask for a step.
    Awake,
    Polling,
    Running(Class, Instant),
    Stalled(Class),
}

/// The loop's tasks and threads.
pub struct State<T> {
    /// Whoever adds a task interrupts the thread that polls.
    pub queues: Queues<T>,
    /// How many threads are active.
    pub width: usize,
    /// How often a thread has stalled.
    pub stalls: u64,
    /// The time that tasks have taken, stalled ones aside.
    pub busy: Duration,
    /// Whether a task that may block has begun since this was cleared.
    pub is_in_use: bool,
    /// The threads that clients have stalled, unless they were found to wait for something.
    pub computing: BTreeSet<usize>,
    max_computing: usize,
    /// By number. At least `width` of them are not stalled.
    threads: Vec<Activity>,
    is_polled: bool,
    /// A task of [`Class::Control`] runs.
    is_controlled: bool,
    /// By class.
    stalled: [usize; Class::ALL.len()],
    round_ends: Instant,
    pub spin: Spin,
    /// A loop that is limited to one thread may be under a quota, which spinning would use up.
    may_spin: bool,
}

impl<T> State<T> {
    /// With one active thread of so many, which has yet to be woken.
    pub fn new(threads: usize, now: Instant) -> Self {
        State {
            queues: Queues::new(),
            width: 1,
            stalls: 0,
            busy: Duration::ZERO,
            is_in_use: false,
            computing: BTreeSet::new(),
            max_computing: COMPUTING_PER_THREAD * threads,
            threads: vec![Activity::Asleep; threads.max(PERMANENT)],
            is_polled: false,
            is_controlled: false,
            stalled: Default::default(),
            round_ends: now,
            spin: Spin::new(now),
            may_spin: threads > 1,
        }
    }

    /// A thread has finished its last step.
    pub fn step(&mut self, thread: usize, now: Instant) -> Step<T> {
        self.finish(thread, now);
        let is_active = self.active().any(|active| active == thread);
        let may_poll = is_active && !self.is_polled;
        let may_run = is_active && !(may_poll && now >= self.round_ends);
        let class = self.next().filter(|_| may_run);
        let (activity, step) = match class.and_then(|class| Some((class, self.queues.pop(class)?))) {
            Some((class, task)) => (Activity::Running(class, now), Step::Run(task)),
            None if may_poll && self.spins(now) => (Activity::Polling, Step::Spin),
            None if may_poll => (Activity::Polling, Step::Poll),
            None => (Activity::Asleep, Step::Sleep),
        };
        self.is_in_use |= class.is_some_and(|class| class.serves_requests() || class == Class::Log);
        self.is_polled |= activity == Activity::Polling;
        self.is_controlled |= class == Some(Class::Control);
        self.threads[thread] = activity;
        step
    }

    /// Only a thread that is alone does: with further ones, a gap is no pause of the loop.
    fn spins(&mut self, now: Instant) -> bool {
        self.may_spin
            && self.width == 1
            && self.stalled() == 0
            && !self.has_work()
            && self.spin.begin_poll(self.busy, now)
    }

    fn finish(&mut self, thread: usize, now: Instant) {
        match std::mem::replace(&mut self.threads[thread], Activity::Awake) {
            Activity::Polling => {
                (self.is_polled, self.round_ends) = (false, now + ROUND);
                self.queues.begin_round();
                self.spin.end_poll(now);
            }
            Activity::Running(class, since) => {
                self.is_controlled &= class != Class::Control;
                self.busy += now.saturating_duration_since(since);
            }
            Activity::Stalled(class) => {
                self.is_controlled &= class != Class::Control;
                self.stalled[class as usize] -= 1;
                self.computing.remove(&thread);
            }
            Activity::Asleep | Activity::Awake => {}
        }
    }

    fn next(&self) -> Option<Class> {
        self.queues.next(|class| match class {
            Class::Client if self.computing.len() >= self.max_computing => false,
            Class::Control => !self.is_controlled,
            _ => self.stalled[class as usize] < MAX_STALLED,
        })
    }

    /// The class of the task that a thread has just been given.
    pub fn class_of(&self, thread: usize) -> Option<Class> {
        if let Activity::Running(class, _) = self.threads[thread] { Some(class) } else { None }
    }

    fn is_in_request(&self, thread: usize) -> bool {
        self.threads[thread] == Activity::Stalled(Class::Client)
    }

    /// The stalled clients of which only the system knows whether they compute.
    pub fn in_requests(&self) -> impl Iterator<Item = usize> {
        (0..self.threads.len()).filter(|thread| self.is_in_request(*thread))
    }

    /// A thread was seen to compute. It may have ended its task since.
    pub fn note_computing(&mut self, thread: usize) {
        if self.is_in_request(thread) {
            self.computing.insert(thread);
        }
    }

    /// Whether the thread that polls must not wait for the sockets.
    pub fn has_work(&self) -> bool {
        self.next().is_some() || self.queues.has_deferred()
    }

    fn active(&self) -> impl Iterator<Item = usize> {
        let is_free = |thread: &usize| !matches!(self.threads[*thread], Activity::Stalled(_));
        (0..self.threads.len()).filter(is_free).take(self.width)
    }

    /// A thread that has to be woken or started, and counts as awake from here on: an active one, if there is a task or the reactor
    /// for it. One at a time, since the work may be gone before it is up.
    pub fn take_sleeper(&mut self) -> Option<usize> {
        let sleeper = self.active().find(|thread| self.threads[*thread] == Activity::Asleep)?;
        let is_needed = !self.is_polled || self.next().is_some();
        if !is_needed || self.threads.contains(&Activity::Awake) {
            return None;
        }
        self.threads[sleeper] = Activity::Awake;
        Some(sleeper)
    }

    /// That thread could not be started.
    pub fn return_sleeper(&mut self, thread: usize) {
        self.threads[thread] = Activity::Asleep;
    }

    /// Whether nobody has woken a thread.
    pub fn is_asleep(&self, thread: usize) -> bool {
        self.threads[thread] == Activity::Asleep
    }

    /// How many threads are stalled.
    pub fn stalled(&self) -> usize {
        self.stalled.iter().sum()
    }

    /// Has so many threads be active from now on, without those whose task has run for too long.
    pub fn review(&mut self, width: usize, now: Instant) {
        for (thread, activity) in self.threads.iter_mut().enumerate() {
            if let Activity::Running(class, since) = *activity
                && now >= since + STALL
            {
                *activity = Activity::Stalled(class);
                self.stalled[class as usize] += 1;
                self.computing.extend((class == Class::Client).then_some(thread));
                self.stalls += 1;
            }
        }
        self.width = width;
        self.threads.resize(self.threads.len().max(width + self.stalled()), Activity::Asleep);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With its first thread polling, and these tasks ready.
    fn polling(width: usize, tasks: &[Class]) -> (State<Class>, Instant) {
        let now = Instant::now();
        let mut state = State::new(width, now);
        state.review(width, now);
        assert_eq!((state.take_sleeper(), state.step(0, now)), (Some(0), Step::Poll));
        assert_eq!(state.take_sleeper(), None);
        tasks.iter().for_each(|class| state.queues.push(*class, *class, false));
        (state, now)
    }

    #[test]
    fn one_thread_does_everything_and_polls_in_time() {
        let (mut state, now) = polling(1, &[Class::Client; 3]);
        assert_eq!((state.step(0, now), state.take_sleeper()), (Step::Run(Class::Client), None));
        assert_eq!(state.step(0, now + ROUND / 2), Step::Run(Class::Client));
        assert_eq!(state.step(0, now + ROUND), Step::Poll);
        assert!(state.has_work());
    }

    #[test]
    fn another_thread_stands_in_for_a_stalled_one_until_that_is_back() {
        let (mut state, now) = polling(1, &[Class::Apply]);
        state.step(0, now);
        state.review(1, now + STALL / 2);
        assert_eq!(state.take_sleeper(), None);
        let now = now + STALL;
        state.review(1, now);
        assert_eq!((state.take_sleeper(), state.step(1, now)), (Some(1), Step::Poll));
        assert_eq!((state.step(0, now), state.take_sleeper()), (Step::Sleep, None));
        assert_eq!((state.step(1, now), state.take_sleeper()), (Step::Sleep, Some(0)));
        assert_eq!((state.step(0, now), state.stalls), (Step::Poll, 1));
    }

    #[test]
    fn a_wide_loop_runs_several_groups_at_once() {
        let (mut state, now) = polling(3, &[Class::Raft; 4]);
        for (thread, woken) in [(0, Some(1)), (1, Some(2)), (2, None)] {
            assert_eq!((state.step(thread, now), state.take_sleeper()), (Step::Run(Class::Raft), woken));
        }
    }

    #[test]
    fn control_tasks_exclude_each_other() {
        let (mut state, now) = polling(2, &[Class::Control, Class::Control, Class::Client]);
        assert_eq!((state.step(0, now), state.take_sleeper()), (Step::Run(Class::Control), Some(1)));
        assert_eq!([state.step(1, now), state.step(1, now)], [Step::Run(Class::Client), Step::Poll]);
        assert!(!state.has_work());
        assert_eq!(state.step(0, now), Step::Run(Class::Control));
    }

    #[test]
    fn clients_stall_only_so_many_threads_and_entries_are_still_applied() {
        let (mut state, now) = polling(1, &[Class::Client; MAX_STALLED + 1]);
        for thread in 0..MAX_STALLED {
            assert_eq!(state.step(thread, now), Step::Run(Class::Client));
            state.review(1, now + STALL);
            assert!(state.computing.remove(&thread));
            assert_eq!(state.take_sleeper(), Some(thread + 1));
        }
        assert_eq!((state.step(MAX_STALLED, now), state.has_work()), (Step::Poll, false));
        state.queues.push(Class::Apply, Class::Apply, false);
        assert_eq!(state.step(MAX_STALLED, now), Step::Run(Class::Apply));
        assert_eq!(state.step(7, now), Step::Run(Class::Client));
    }

    #[test]
    fn blocked_log_and_apply_tasks_count_against_no_limit_on_clients() {
        let blocked = [Class::Log, Class::Log, Class::Apply, Class::Apply];
        let (mut state, now) = polling(1, &blocked);
        for (thread, class) in blocked.into_iter().enumerate() {
            assert_eq!(state.step(thread, now), Step::Run(class));
            state.review(1, now + STALL);
        }
        for class in Class::ALL {
            state.queues.push(class, class, false);
            assert_eq!(state.step(4, now), Step::Run(class));
        }
    }

    #[test]
    fn a_loop_that_is_limited_to_one_thread_never_spins() {
        for threads in [1, 2] {
            let begun = Instant::now();
            let mut state = State::<()>::new(threads, begun);
            state.busy = Duration::from_secs(1);
            assert_eq!(matches!(state.step(0, begun + state.busy), Step::Spin), threads > 1);
        }
    }
}
