//! The log's three threads. One syncs on behalf of all groups. Another writes what the event loop does not, so that no write waits
//! behind a sync. The third removes and prepares segments, so that no sync waits behind that.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::wal::flush::{Condition, Flush, tell_all};
use crate::wal::segment::failure_name;
use crate::wal::shared::Shared;
use crate::wal::speed::take_time;
use crate::wal::timing::SLOW_SYNC;
use crate::wal::upkeep;

/// The disk has what was written at most so long ago.
pub const FLUSH_INTERVAL: Duration = Duration::from_secs(1);
/// A full disk is tried again this often.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Waits for the disk on behalf of all. Its calls block: give it its threads ([`Flusher::spawn_threads`]), or [run](Flusher::run) it
/// on a simulation's.
pub struct Flusher {
    shared: Arc<Shared>,
    /// Whether the disk has taken the note that it has failed.
    is_failure_noted: AtomicBool,
}

impl Flusher {
    pub(in crate::wal) fn new(shared: Arc<Shared>) -> Flusher {
        Flusher { shared, is_failure_noted: AtomicBool::new(false) }
    }

    /// Runs until the last handle of the log is gone.
    pub async fn run(self) {
        let shared = self.shared.clone();
        futures::future::join3(write_aside(shared.clone()), self.keep_flushing(), upkeep::run(shared)).await;
    }

    /// The same on three threads of its own.
    pub fn spawn_threads(self) -> io::Result<()> {
        spawn_thread("wal-write", write_aside(self.shared.clone()))?;
        spawn_thread("wal-upkeep", upkeep::run(self.shared.clone()))?;
        spawn_thread("wal", self.keep_flushing())
    }

    async fn keep_flushing(self) {
        let shared = &self.shared;
        let mut next_look = Instant::now();
        while !shared.closed.load(Ordering::Acquire) {
            if Instant::now() >= next_look {
                next_look = Instant::now() + FLUSH_INTERVAL;
                shared.free.store(shared.disk.free().unwrap_or(u64::MAX), Ordering::Relaxed);
                shared.upkeep.notify_one();
            }
            let is_full = *shared.condition.borrow() == Condition::Full;
            shared.front.lock().stopwatch.turn_since = None;
            let _ =
                timeout(if is_full { RETRY_INTERVAL } else { FLUSH_INTERVAL }, shared.wake.notified()).await;
            shared.front.lock().stopwatch.turn_since = Some(Instant::now());
            if let Some(flush) = self.begin_flush() {
                let began = Instant::now();
                take_time(|| shared.disk.speed().sync).await;
                self.end_flush(flush, began);
            }
            self.tell();
            self.order_upkeep();
        }
    }

    /// One turn, at once: what waits is written and synced, and who waits for that hears of it.
    pub fn turn(&self) {
        self.flush();
        self.order_upkeep();
        upkeep::turn(&self.shared);
    }

    pub(in crate::wal) fn flush(&self) {
        self.shared.write_all();
        if let Some(flush) = self.begin_flush() {
            self.end_flush(flush, Instant::now());
        }
        self.tell();
    }

    /// Writes what waits for room; what has to be synced then.
    fn begin_flush(&self) -> Option<Flush> {
        // First, so that the writer knows of a failure that somebody else has met.
        self.tell();
        let mut writer = self.shared.writer.lock();
        writer.resize();
        writer.end_segment_if_asked();
        writer.retry();
        let mut front = self.shared.front.lock();
        // Only another sync shows that a slow disk has recovered.
        let was_slow = front.stopwatch.timing(0, Instant::now()).sync >= SLOW_SYNC;
        let flush = writer.unflushed(was_slow);
        front.stopwatch.begin_sync();
        if flush.is_none() {
            front.stopwatch.end_sync(None);
        }
        drop((front, writer));
        self.tell();
        flush
    }

    fn end_flush(&self, flush: Flush, began: Instant) {
        let result = flush.sync();
        self.shared.front.lock().stopwatch.end_sync(Some(began.elapsed()));
        if let Err(error) = &result {
            // Nobody knows what of it the disk has.
            self.shared.fail(format!("fdatasync: {error}"));
        } else if self.shared.writer.lock().flushed(&flush) {
            self.shared.front.lock().queue.synced = Some(flush.upto);
        }
        // First, because a stop that hears of its sync goes on to wait for the removals.
        self.order_upkeep();
        tell_all(flush.done, &result);
    }

    /// Brings the writer and the log's condition to agree, and tells the outcomes that follow.
    fn tell(&self) {
        let mut writer = self.shared.writer.lock();
        let mut front = self.shared.front.lock();
        if let Some(why) = &front.failed {
            writer.fail(why);
        }
        self.shared.adopt(&mut front, &writer);
        let told = writer.take_told();
        let lost_in = writer.lost_in();
        drop((front, writer));
        for (done, result) in told {
            done(result);
        }
        if let Some(number) = lost_in {
            self.note_failure(number);
        }
    }

    /// The kernel may drop what it could not write, also while the machine stays up. Tried at each turn, since the disk may be
    /// repaired before the node is started again.
    fn note_failure(&self, number: u64) {
        if !self.is_failure_noted.load(Ordering::Relaxed) {
            let noted =
                self.shared.disk.create(&failure_name(number)).and_then(|_| self.shared.disk.sync_names());
            self.is_failure_noted.store(noted.is_ok(), Ordering::Relaxed);
        }
    }

    /// Queues the segments that snapshots and syncs have made unneeded, and wakes the thread that removes and prepares segments.
    fn order_upkeep(&self) {
        let mut writer = self.shared.writer.lock();
        let mut unneeded = self.shared.unneeded.lock();
        unneeded.extend(writer.take_unneeded());
        if !unneeded.is_empty() || writer.unprepared().is_some() {
            self.shared.upkeep.notify_one();
        }
    }
}

async fn write_aside(shared: Arc<Shared>) {
    while !shared.closed.load(Ordering::Acquire) {
        shared.aside.notified().await;
        take_time(|| shared.disk.speed().write).await;
        shared.write_all();
    }
}

fn spawn_thread(name: &str, task: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    std::thread::Builder::new().name(name.into()).spawn(move || runtime.block_on(task))?;
    Ok(())
}
