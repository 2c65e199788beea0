//! The threads that carry out the steps of the loop's [`State`].

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Poll, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use async_task::Runnable;
use parking_lot::{Mutex, MutexGuard};
use slotcast_base::platform;
use tokio::runtime::{Builder, Runtime};

use crate::class::Class;
use crate::stage::{Stage, thread_time};
use crate::state::{PERMANENT, State, Step};

/// A thread that has slept for so long ends, and frees its buffers and its interpreter.
const KEEP_ALIVE: Duration = Duration::from_secs(10);
/// Between two readings of a thread's processor time, which is a system call.
const METERING: Duration = Duration::from_millis(2);

thread_local! {
    /// The class of the task that this thread runs.
    pub static CLASS: Cell<Option<Class>> = const { Cell::new(None) };
    /// The other clients that were ready when this thread's task began.
    pub static READY_CLIENTS: Cell<usize> = const { Cell::new(0) };
    /// That task has woken itself to run again in this round, not to yield.
    pub static STAYS: Cell<bool> = const { Cell::new(false) };
}

/// What the threads of a loop share.
pub struct Shared {
    pub reactor: Runtime,
    pub state: Mutex<Locked>,
    /// Nanoseconds of processor time that they have used.
    pub used: AtomicU64,
    stack: usize,
}

/// The state, with the means to wake who waits for it to change.
pub struct Locked {
    state: State<Runnable>,
    /// Of the thread that waits for the sockets.
    poller: Option<Waker>,
    /// The threads that exist, by number.
    started: BTreeMap<usize, Thread>,
    /// The system's ids of the last threads with these numbers, where it has such ids.
    pub ids: BTreeMap<usize, Option<i32>>,
    /// The watchdog, while it waits for the loop to be used.
    pub resting: Option<Thread>,
}

impl Deref for Locked {
    type Target = State<Runnable>;

    fn deref(&self) -> &Self::Target {
        &self.state
    }
}

impl DerefMut for Locked {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.state
    }
}

impl Shared {
    /// Starts the permanent threads of a loop that may have so many active ones.
    pub fn start(threads: usize, stack: usize) -> io::Result<Arc<Shared>> {
        let reactor = Builder::new_current_thread()
            .thread_name("worker")
            .thread_stack_size(stack)
            .enable_all()
            .build()?;
        let state = State::new(threads, Instant::now());
        let state = Mutex::new(Locked {
            state,
            poller: None,
            started: BTreeMap::new(),
            ids: BTreeMap::new(),
            resting: None,
        });
        let shared = Arc::new(Shared { reactor, state, used: AtomicU64::new(0), stack });
        for number in 0..PERMANENT {
            shared.start_thread(&mut shared.state.lock(), number)?;
        }
        shared.wake_if_needed(shared.state.lock())?;
        Ok(shared)
    }

    /// Takes a task that is ready, from any thread.
    pub fn schedule(&self, class: Class, task: Runnable, has_yielded: bool) {
        let mut state = self.state.lock();
        state.queues.push(class, task, has_yielded && !STAYS.take());
        let poller = state.poller.take();
        drop(state);
        poller.into_iter().for_each(Waker::wake);
    }

    /// Wakes or starts a further thread, if the state has work for one.
    pub fn wake_if_needed(self: &Arc<Self>, mut state: MutexGuard<'_, Locked>) -> io::Result<()> {
        // Tasks that were ready may have been kept from running until now.
        if state.poller.is_some() && state.has_work() {
            state.poller.take().into_iter().for_each(Waker::wake);
        }
        let Some(number) = state.take_sleeper() else { return Ok(()) };
        if let Some(sleeper) = state.started.get(&number).cloned() {
            drop(state);
            sleeper.unpark();
            return Ok(());
        }
        self.start_thread(&mut state, number).inspect_err(|_| state.return_sleeper(number))
    }

    fn start_thread(self: &Arc<Self>, state: &mut Locked, number: usize) -> io::Result<()> {
        let this = self.clone();
        let thread = thread::Builder::new().name(format!("loop-{number}")).stack_size(self.stack);
        let started = thread.spawn(move || this.work(number))?;
        state.started.insert(number, started.thread().clone());
        Ok(())
    }

    /// A thread's life.
    fn work(self: Arc<Self>, number: usize) {
        self.state.lock().ids.insert(number, platform::thread_id());
        let control = Stage::named("control");
        let poller = Stage::named("poller");
        let mut metered = (Instant::now(), Duration::ZERO);
        loop {
            // One task per poll, so that each has tokio's whole budget and yields when that is spent.
            let tasks = poll_fn(|context| match self.next_step(number, &mut metered) {
                Step::Run(task) => {
                    match CLASS.get() {
                        Some(Class::Control) => control.measure(|| task.run()),
                        _ => task.run(),
                    };
                    context.waker().wake_by_ref();
                    Poll::Pending
                }
                step => Poll::Ready(step),
            });
            match self.reactor.handle().block_on(tasks) {
                Step::Poll => poller.measure(|| self.poll(true)),
                Step::Spin => {
                    thread::yield_now();
                    self.poll(false);
                }
                _ if self.sleep(number) => {}
                _ => return,
            }
        }
    }

    /// `metered`: when this thread's processor time was last read, and what it was.
    fn next_step(self: &Arc<Self>, number: usize, metered: &mut (Instant, Duration)) -> Step<Runnable> {
        let now = Instant::now();
        if now >= metered.0 + METERING {
            let used = thread_time();
            self.used.fetch_add(used.saturating_sub(metered.1).as_nanos() as u64, Relaxed);
            *metered = (now, used);
        }
        let mut state = self.state.lock();
        let step = state.step(number, now);
        CLASS.set(state.class_of(number));
        READY_CLIENTS.set(state.queues.len(Class::Client));
        if state.is_in_use
            && let Some(watchdog) = state.resting.take()
        {
            watchdog.unpark();
        }
        // The watchdog tries again, and tells the log.
        let _ = self.wake_if_needed(state);
        step
    }

    /// Runs the reactor's own tasks and polls the sockets: once, or if it `waits`, until one of the loop's tasks is ready.
    fn poll(&self, waits: bool) {
        let mut has_polled = false;
        self.reactor.block_on(poll_fn(|context| {
            let mut state = self.state.lock();
            if std::mem::replace(&mut has_polled, true) {
                state.poller = None;
                return Poll::Ready(());
            }
            match !waits || state.has_work() {
                true => context.waker().wake_by_ref(),
                false => state.poller = Some(context.waker().clone()),
            }
            Poll::Pending
        }));
    }

    /// False: the thread is to end.
    fn sleep(&self, number: usize) -> bool {
        let until = Instant::now() + KEEP_ALIVE;
        loop {
            let mut state = self.state.lock();
            if !state.is_asleep(number) {
                return true;
            }
            if number >= PERMANENT && Instant::now() >= until {
                state.started.remove(&number);
                return false;
            }
            drop(state);
            thread::park_timeout(KEEP_ALIVE);
        }
    }
}
