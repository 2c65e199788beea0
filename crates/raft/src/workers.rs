//! Work that Raft's tasks hand over, so that no heartbeat waits for it.
//!
//! [`Workers`] run it, where the caller chooses. A [`Strand`] keeps the work on one value in order without having a
//! thread of its own: whoever queues the first job starts a worker, which takes all that come meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// What a worker is given.
pub type Work = Box<dyn FnOnce() + Send>;

type Start = Arc<dyn Fn(Work) + Send + Sync>;

/// Threads for work that may take long or wait for a lock. The default has none: the caller does the work at once, as small
/// machines and simulations want it.
#[derive(Clone, Default)]
pub struct Workers {
    start: Option<Start>,
    entries: Option<Start>,
}

impl Workers {
    /// `start` runs work on some other thread, without waiting for it or for work that was started earlier.
    pub fn new(start: impl Fn(Work) + Send + Sync + 'static) -> Workers {
        Workers { start: Some(Arc::new(start)), entries: None }
    }

    /// The same with another way to apply entries, which mostly takes less time than waking a thread.
    pub fn with_entries_by(self, start: impl Fn(Work) + Send + Sync + 'static) -> Workers {
        Workers { entries: Some(Arc::new(start)), ..self }
    }

    /// Those that apply entries.
    pub(crate) fn for_entries(self) -> Workers {
        Workers { start: self.entries.or(self.start), entries: None }
    }

    /// Whether the caller does the work.
    pub fn are_inline(&self) -> bool {
        self.start.is_none()
    }

    /// Has work done.
    pub fn start(&self, work: impl FnOnce() + Send + 'static) {
        match &self.start {
            Some(start) => start(Box::new(work)),
            None => work(),
        }
    }

    /// Has work done, and waits for its result; `None`: the threads have ended.
    pub async fn call<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> Option<R> {
        let (done, result) = oneshot::channel();
        self.start(move || drop(done.send(work())));
        result.await.ok()
    }
}

type Job<T> = Box<dyn FnOnce(&mut T) + Send>;

/// A value that only workers touch, one job after the other, and that a worker drops. Whoever queues jobs bounds their number.
pub struct Strand<T: Send + 'static>(Arc<Shared<T>>);

struct Shared<T: Send + 'static> {
    workers: Workers,
    queue: Mutex<Queue<T>>,
}

struct Queue<T> {
    jobs: VecDeque<Job<T>>,
    /// The value, while no worker has it.
    idle: Option<Box<T>>,
}

impl<T: Send + 'static> Strand<T> {
    /// With no job yet.
    pub fn new(value: T, workers: Workers) -> Strand<T> {
        let queue = Mutex::new(Queue { jobs: VecDeque::new(), idle: Some(Box::new(value)) });
        Strand(Arc::new(Shared { workers, queue }))
    }

    /// Queues a job.
    pub fn post(&self, job: impl FnOnce(&mut T) + Send + 'static) {
        let mut queue = self.0.queue.lock();
        queue.jobs.push_back(Box::new(job));
        if let Some(value) = queue.idle.take() {
            drop(queue);
            let shared = self.0.clone();
            self.0.workers.start(move || shared.work(value));
        }
    }

    /// Queues a job now, not at the first poll. Its result; `None`: the threads have ended.
    pub fn call<R: Send + 'static, F: FnOnce(&mut T) -> R + Send + 'static>(
        &self,
        job: F,
    ) -> impl Future<Output = Option<R>> + use<T, R, F> {
        let (done, result) = oneshot::channel();
        self.post(move |value| drop(done.send(job(value))));
        async move { result.await.ok() }
    }
}

impl<T: Send + 'static> Clone for Strand<T> {
    fn clone(&self) -> Strand<T> {
        Strand(self.0.clone())
    }
}

impl<T: Send + 'static> Shared<T> {
    fn work(&self, mut value: Box<T>) {
        loop {
            let mut queue = self.queue.lock();
            let Some(job) = queue.jobs.pop_front() else {
                queue.idle = Some(value);
                return;
            };
            drop(queue);
            job(&mut value);
        }
    }
}

impl<T: Send + 'static> Drop for Shared<T> {
    fn drop(&mut self) {
        if let Some(value) = self.queue.get_mut().idle.take() {
            self.workers.start(move || drop(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Workers that do nothing until the test runs what they were given.
    fn held() -> (Workers, Arc<Mutex<Vec<Work>>>) {
        let started = Arc::<Mutex<Vec<Work>>>::default();
        let list = started.clone();
        (Workers::new(move |work| list.lock().push(work)), started)
    }

    fn run_one(started: &Mutex<Vec<Work>>) {
        assert_eq!(started.lock().len(), 1);
        let work = started.lock().remove(0);
        work();
    }

    #[tokio::test]
    async fn jobs_that_wait_together_start_one_worker_and_keep_their_order() {
        let (workers, started) = held();
        let strand = Strand::new(Vec::new(), workers);
        (0..3).for_each(|n| strand.post(move |seen| seen.push(n)));
        let seen = strand.call(|seen| seen.clone());
        run_one(&started);
        assert_eq!(seen.await, Some(vec![0, 1, 2]));
    }

    #[test]
    fn a_worker_drops_the_value() {
        let ((workers, started), value) = (held(), Arc::new(()));
        drop(Strand::new(value.clone(), workers));
        assert_eq!(Arc::strong_count(&value), 2);
        run_one(&started);
        assert_eq!(Arc::strong_count(&value), 1);
    }
}
