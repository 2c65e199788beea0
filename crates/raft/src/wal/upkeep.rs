//! Work on whole segments: removing them, zeroing the next one, and dropping old ones from the page cache.
//!
//! Removing one segment can take a busy file system most of a second, and a snapshot frees a dozen at once. No write or sync needs
//! any of this work, so it has a thread of its own, and its time does not count towards a stalled disk.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::wal::disk::{DiskFile, is_shortage};
use crate::wal::segment::name;
use crate::wal::shared::Shared;
use crate::wal::speed::take_time;

/// The newest segments stay in the page cache, for a restart and for followers that lag. The older ones leave it: the log would
/// otherwise take fresh memory for every byte it writes, a gigabyte of it, which a container counts.
const CACHED_SEGMENTS: usize = 3;
/// The next segment is zeroed in pieces of this size.
const ZEROS: usize = 1 << 20;
/// The next segment takes at most this part of what is free, so that its zeros leave room for writes.
const FREE_PART: u64 = 2;

/// Works whenever the flusher wakes it, until the log is closed.
pub async fn run(shared: Arc<Shared>) {
    // What an earlier process has left is about to be read.
    let mut uncached = shared.catalog.lock().ledger.numbers().pop().unwrap_or(0);
    while !shared.closed.load(Ordering::Acquire) {
        shared.upkeep.notified().await;
        take_time(|| shared.disk.speed().sync).await;
        turn(&shared);
        uncache(&shared, &mut uncached);
    }
}

/// Removes the unneeded segments, and prepares the next one. Blocks.
pub fn turn(shared: &Shared) {
    // In order: if later ones went first, the next process would find a gap and believe none of the log.
    while let Some(number) = oldest_unneeded(shared) {
        match shared.disk.remove(&name(number)) {
            Err(error) if is_shortage(&error) => return,
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return shared.fail(format!("{} cannot be removed: {error}", name(number)));
            }
            _ => {}
        }
        shared.unneeded.lock().pop_front();
        shared.removed.notify_all();
    }
    prepare(shared);
}

/// The files of a log that is closed or has failed stay as they are, for the next process.
fn may_change_files(shared: &Shared) -> bool {
    !shared.closed.load(Ordering::Acquire) && shared.front.lock().failed.is_none()
}

fn oldest_unneeded(shared: &Shared) -> Option<u64> {
    let oldest = shared.unneeded.lock().front().copied();
    oldest.filter(|_| may_change_files(shared))
}

fn prepare(shared: &Shared) {
    let discarded = shared.writer.lock().take_discarded();
    if let Some(called) = discarded {
        discard(shared, &called);
    }
    let Some((called, size)) = wanted(shared) else { return };
    // Without room for it the log goes on in a file that grows.
    if shared.free.load(Ordering::Relaxed) / FREE_PART < size {
        return;
    }
    let file = zeroed(shared, &called, size);
    if !file.is_some_and(|file| shared.writer.lock().prepared(file, &called, size)) {
        discard(shared, &called);
    }
}

fn wanted(shared: &Shared) -> Option<(String, u64)> {
    let next = shared.writer.lock().unprepared();
    next.filter(|_| may_change_files(shared))
}

/// `None`: the disk has refused, or the log has gone on without this file.
fn zeroed(shared: &Shared, called: &str, size: u64) -> Option<Arc<dyn DiskFile>> {
    let file = shared.disk.create(called).ok()?;
    let zeros = vec![0; ZEROS.min(size as usize)];
    for at in (0..size).step_by(zeros.len()) {
        file.write_at(at, &zeros).ok()?;
        if wanted(shared).is_none_or(|(next, _)| next != called) {
            return None;
        }
    }
    file.sync().ok()?;
    Some(file)
}

fn discard(shared: &Shared, called: &str) {
    if let Err(error) = shared.disk.remove(called) {
        tracing::debug!(%error, "an unused segment may stay until the next start");
    }
}

/// Lets the old segments behind number `done` leave the page cache.
fn uncache(shared: &Shared, done: &mut u64) {
    if !shared.disk.blocks() {
        return;
    }
    let mut old = shared.catalog.lock().ledger.numbers();
    old.truncate(old.len().saturating_sub(CACHED_SEGMENTS));
    old.retain(|number| number > done);
    for number in old {
        if let Ok(file) = shared.disk.open(&name(number)) {
            file.uncache();
        }
        *done = number;
    }
}
