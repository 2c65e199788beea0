//! A node's event loop: connections, Raft and apply on one thread, and on more when that is not enough.
//!
//! A part of the slotcast server, without a stable API. Start at [`EventLoop`] and [`spawn`].
//!
//! Sockets and timers belong to a tokio current-thread runtime, the **reactor**. Tasks wait in this crate's queues and run
//! outside of it. So a thread that is caught in a slow task holds nothing but that task, and another thread can go on with the
//! loop. tokio's work-stealing runtime does not offer that: a blocked worker keeps the tasks that it has deferred, and nobody may
//! be polling the sockets meanwhile. It also wakes a second thread as soon as two tasks are ready.

pub mod blocking_pool;
pub mod class;
mod queues;
mod spin;
pub mod stage;
mod state;
mod threads;
mod watchdog;
mod width;

use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use async_task::{ScheduleInfo, Task, WithInfo};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::class::Class;
use crate::threads::{CLASS, READY_CLIENTS, STAYS, Shared};
use crate::watchdog::HAS_STALLED;

static INSTALLED: OnceLock<EventLoop> = OnceLock::new();

/// How a loop is to run.
pub struct Options {
    /// Threads that run it at once, at most. Those that are caught in a slow task do not count.
    pub threads: usize,
    /// Bytes of each one's stack, and of those in the reactor's pool for blocking work.
    pub stack: usize,
    /// Whether all of them take work however small the load is. Asked many times a second.
    pub is_always_wide: Box<dyn Fn() -> bool + Send>,
}

/// What a loop tells of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Threads that may take work now.
    pub width: usize,
    /// Times that a task ran for so long that another thread took its thread's place.
    pub stalls: u64,
}

/// A cheap handle. The loop ends with the process.
#[derive(Clone)]
pub struct EventLoop(Arc<Shared>);

impl EventLoop {
    /// Starts its first thread and its watchdog.
    pub fn start(options: Options) -> io::Result<EventLoop> {
        let shared = Shared::start(options.threads, options.stack)?;
        blocking_pool::reserve_threads(shared.reactor.handle())?;
        let watched = shared.clone();
        let watch = move || watchdog::watch(&watched, options.threads, &*options.is_always_wide);
        std::thread::Builder::new().name("watchdog".into()).spawn(watch)?;
        Ok(EventLoop(shared))
    }

    /// Makes it the one that [`spawn`] uses, unless the process has one.
    pub fn install(&self) {
        INSTALLED.get_or_init(|| self.clone());
    }

    /// The runtime that its sockets and timers must belong to. A task that is spawned there must never block: nothing could
    /// take over from it.
    pub fn reactor(&self) -> &Handle {
        self.0.reactor.handle()
    }

    /// Starts a task. Dropping the result cancels it.
    pub fn task<F>(&self, class: Class, future: F) -> Task<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let shared = self.0.clone();
        let schedule = move |task, how: ScheduleInfo| shared.schedule(class, task, how.woken_while_running);
        let (runnable, task) = async_task::spawn(future, WithInfo(schedule));
        runnable.schedule();
        task
    }

    /// As of now.
    pub fn figures(&self) -> Figures {
        let state = self.0.state.lock();
        Figures { width: state.width, stalls: state.stalls }
    }
}

/// Starts a task on the process's loop. Without one, as in a simulation, it runs on the caller's runtime.
pub fn spawn(class: Class, future: impl Future<Output = ()> + Send + 'static) {
    match INSTALLED.get() {
        Some(installed) => installed.task(class, future).detach(),
        None => drop(spawn_boxed(future)),
    }
}

/// The same for a task whose end is waited for.
pub fn spawn_joined<F>(class: Class, future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    match INSTALLED.get() {
        Some(installed) => tokio::spawn(installed.task(class, future)),
        None => spawn_boxed(future),
    }
}

/// Starts a task on the caller's runtime, for work that is not started per request.
///
/// `tokio::spawn` compiles its task machinery four times for each type of future. Boxed futures share those copies, which
/// shortens the build.
pub fn spawn_boxed<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let boxed: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(future);
    tokio::spawn(boxed)
}

/// Has a future run as a task of a class, and waits for it. The task is queued at the first poll, and ends when the result is dropped.
/// In a task of that class, and without a loop, the future runs in place.
pub async fn in_class<F>(class: Class, future: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    match INSTALLED.get().filter(|_| CLASS.get() != Some(class)) {
        Some(installed) => installed.task(class, future).await,
        None => future.await,
    }
}

/// Waits until the clients that are ready have been served, so that what they leave can be passed on in one batch.
pub async fn behind_clients() {
    if let Some(installed) = INSTALLED.get() {
        installed.task(Class::Batch, async {}).await;
    }
}

/// Has a client's task run again behind the other clients that are ready, if there are at least so many.
pub fn poll_behind_clients(least: usize, task: &mut Context<'_>) -> Poll<()> {
    if READY_CLIENTS.get() < least {
        return Poll::Ready(());
    }
    STAYS.set(true);
    task.waker().wake_by_ref();
    Poll::Pending
}

/// Whether a thread was caught in a slow task at the watchdog's last look. It is true before another thread takes that one's place.
#[inline]
pub fn has_stalled() -> bool {
    HAS_STALLED.load(Relaxed)
}

/// Those of the process's loop; zeros without one.
pub fn figures() -> Figures {
    INSTALLED.get().map(EventLoop::figures).unwrap_or_default()
}
