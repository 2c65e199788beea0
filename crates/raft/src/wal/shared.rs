//! What the log's handles and its threads share, and how a batch gets from the queue into the file.
//!
//! Only the writer's lock is held across file I/O, and only those take it whose job is to wait for the disk. The locks are taken
//! in the order writer, front, unneeded, catalog.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Condvar, Mutex};
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_event_loop::stage::Stage;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::wal::backlog::Backlog;
use crate::wal::disk::Disk;
use crate::wal::flush::Condition;
use crate::wal::queue::Queue;
use crate::wal::timing::Stopwatch;
use crate::wal::trust::Sync;
use crate::wal::writer::{Catalog, Writer};

/// The log behind its handles.
pub struct Shared {
    pub disk: Arc<dyn Disk>,
    pub sync: Sync,
    pub writer: Mutex<Writer>,
    pub front: Mutex<Front>,
    pub catalog: Arc<Mutex<Catalog>>,
    pub backlog: Backlog,
    /// Wakes the flusher.
    pub wake: Notify,
    /// Wakes the thread that writes what the event loop does not.
    pub aside: Notify,
    /// Wakes the thread that removes and prepares segments.
    pub upkeep: Notify,
    /// The segments that are to be removed, oldest first. Each stays here for as long as its file exists.
    pub unneeded: Mutex<VecDeque<u64>>,
    /// Tells of each segment that has left `unneeded`.
    pub removed: Condvar,
    pub condition: watch::Sender<Condition>,
    /// Whether something waited for the disk, or for room, at the last review.
    pub lags: AtomicBool,
    pub is_cramped: AtomicBool,
    pub closed: AtomicBool,
    /// Bytes that were free on the disk a moment ago; as many as there are numbers if that is not known.
    pub free: AtomicU64,
    stage: Stage,
}

/// What those who append see of the log.
pub struct Front {
    pub queue: Queue,
    pub stopwatch: Stopwatch,
    /// Whether somebody has been asked to empty the queue.
    is_scheduled: bool,
    is_stalled: bool,
    is_full: bool,
    /// When the disk last ceased to be full.
    pub found_room_at: Option<Instant>,
    pub failed: Option<String>,
}

/// Where a write runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// On the event loop while the disk is quick, which saves two wake-ups.
    Loop,
    /// On the log's own thread.
    Aside,
}

impl Shared {
    /// Around a writer that has begun its first segment.
    pub fn new(disk: Arc<dyn Disk>, writer: Writer) -> Shared {
        let front = Front {
            queue: Queue::new(writer.votes()),
            stopwatch: Stopwatch::default(),
            is_scheduled: false,
            is_stalled: false,
            is_full: false,
            found_room_at: None,
            failed: None,
        };
        Shared {
            disk,
            sync: writer.sync(),
            catalog: writer.catalog.clone(),
            writer: Mutex::new(writer),
            front: Mutex::new(front),
            backlog: Backlog::default(),
            wake: Notify::new(),
            aside: Notify::new(),
            upkeep: Notify::new(),
            unneeded: Mutex::default(),
            removed: Condvar::new(),
            condition: watch::Sender::new(Condition::Good),
            lags: AtomicBool::new(false),
            is_cramped: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            free: AtomicU64::new(u64::MAX),
            stage: Stage::named("log"),
        }
    }

    /// Adds to the queue, and sees that it gets written.
    pub fn submit(self: &Arc<Self>, way: Way, add: impl FnOnce(&mut Queue, Instant)) {
        let now = Instant::now();
        let is_delayed = !self.disk.speed().write.is_zero();
        let mut front = self.front.lock();
        add(&mut front.queue, now);
        front.stopwatch.unwritten_since.get_or_insert(now);
        let was_scheduled = std::mem::replace(&mut front.is_scheduled, true);
        let is_quick = front.stopwatch.is_quick() && !is_delayed;
        drop(front);
        match way {
            Way::Aside if !self.disk.blocks() && !is_delayed => self.write_all(),
            _ if was_scheduled => {}
            Way::Loop if is_quick => self.write_on_loop(),
            _ => self.aside.notify_one(),
        }
    }

    fn write_on_loop(self: &Arc<Self>) {
        let this = self.clone();
        spawn(Class::Log, async move {
            match this.write_next() {
                Some(Way::Loop) => this.write_on_loop(),
                Some(Way::Aside) => this.aside.notify_one(),
                None => {}
            }
        });
    }

    /// Empties the queue. Blocks.
    pub fn write_all(&self) {
        while self.write_next().is_some() {}
    }

    /// Writes the oldest batch; where the next one should be written, if there is one. Blocks.
    fn write_next(&self) -> Option<Way> {
        let began = Instant::now();
        let mut writer = self.writer.lock();
        let mut front = self.front.lock();
        if let Some(why) = &front.failed {
            writer.fail(why);
        }
        let Some(batch) = front.queue.pop() else {
            front.is_scheduled = false;
            return None;
        };
        drop(front);
        let since = batch.since;
        let had_much_unsynced = writer.has_much_unsynced();
        writer.set_free(self.free.load(Ordering::Relaxed));
        let buffer = self.stage.measure(|| writer.append(batch));
        let is_sync_due = writer.has_much_unsynced() && !had_much_unsynced;
        let mut front = self.front.lock();
        front.queue.recycle(buffer);
        if !writer.is_full() || writer.awaits_sync() {
            front.stopwatch.wrote(since, writer.awaits_sync());
        }
        if self.disk.blocks() {
            front.stopwatch.note_write(began.elapsed());
        }
        front.stopwatch.unwritten_since = front.queue.since();
        front.is_scheduled = front.queue.since().is_some();
        let way = if front.stopwatch.is_quick() { Way::Loop } else { Way::Aside };
        let next = front.is_scheduled.then_some(way);
        if self.adopt(&mut front, &writer) || writer.awaits_sync() || is_sync_due {
            self.wake.notify_one();
        }
        let told = writer.take_told();
        drop((front, writer));
        for (done, result) in told {
            done(result);
        }
        next
    }

    /// Publishes whether the writer is full or has failed; true if that is news. To be called before those who wait hear of a
    /// failure: what they do about it, others must not disturb.
    pub fn adopt(&self, front: &mut Front, writer: &Writer) -> bool {
        let failure = writer.failure().filter(|_| front.failed.is_none());
        if failure.is_none() && front.is_full == writer.is_full() {
            return false;
        }
        if front.is_full && !writer.is_full() {
            front.found_room_at = Some(Instant::now());
        }
        front.is_full = writer.is_full();
        if let Some(why) = failure {
            front.failed = Some(why.to_owned());
        }
        self.publish(front);
        true
    }

    /// The log takes nothing from now on.
    pub fn fail(&self, why: String) {
        let mut front = self.front.lock();
        front.failed.get_or_insert(why);
        self.publish(&front);
        self.wake.notify_one();
    }

    /// Judges the disk by what waits for it `now`.
    pub fn review(&self, now: Instant) {
        let mut front = self.front.lock();
        self.lags.store(front.is_full || front.stopwatch.lags(now), Ordering::Relaxed);
        let is_stalled = front.stopwatch.judge(now);
        if std::mem::replace(&mut front.is_stalled, is_stalled) != is_stalled {
            self.publish(&front);
        }
    }

    fn publish(&self, front: &Front) {
        let condition = match &front.failed {
            Some(why) => Condition::Failed(why.clone()),
            None if front.is_full => Condition::Full,
            None if front.is_stalled => Condition::Stalled,
            None => Condition::Good,
        };
        self.condition
            .send_if_modified(|published| std::mem::replace(published, condition.clone()) != condition);
    }
}
