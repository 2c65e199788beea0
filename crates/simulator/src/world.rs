//! What all applications have in common, and what is known of them: the clock, the database, a judge for each kind of
//! caches, and what has happened.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::CACHES;
use crate::database::Database;
use crate::judge::{Judge, Read};

/// Events remembered; older ones go.
const MAX_EVENTS: usize = 100;

/// The kinds of caches that are compared. Each application has one of each kind, and all suffer the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// slotcast's near cache.
    Resuming,
    /// What ordinary clients do with CLIENT TRACKING.
    Tracking,
    /// FusionCache's rules: messages by pub/sub, and a queue of what could not be sent.
    Backplane,
    /// Values live for a while, and that is all.
    Expiring,
}

impl Mode {
    /// All, in the page's order.
    pub const ALL: [Mode; 4] = [Mode::Resuming, Mode::Tracking, Mode::Backplane, Mode::Expiring];

    /// What people read.
    pub fn title(self) -> &'static str {
        match self {
            Mode::Resuming => "slotcast: resumes",
            Mode::Tracking => "CLIENT TRACKING",
            Mode::Backplane => "FusionCache's rules",
            Mode::Expiring => "time to live only",
        }
    }

    /// A key's name in the cluster: each kind has its own.
    pub fn key(self, key: usize) -> String {
        format!("{}{key}", self.prefix())
    }

    /// How its keys begin.
    pub fn prefix(self) -> &'static str {
        match self {
            Mode::Resuming => "resuming:",
            Mode::Tracking => "tracking:",
            Mode::Backplane => "backplane:",
            Mode::Expiring => "expiring:",
        }
    }
}

/// Something that has happened.
#[derive(Clone, Debug, Serialize)]
pub struct Event {
    /// Seconds since the beginning.
    pub at: f64,
    /// What.
    pub text: String,
}

/// What an application says of itself now and then.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct View {
    /// Where its near cache stands in the shards' logs: shard and index.
    pub cursors: Vec<(u32, u64)>,
    /// Whether a quorum has vouched for all of them lately.
    pub is_vouched_for: bool,
    /// Writes that its near cache could not bring out yet,
    pub waiting: u64,
    /// and those of FusionCache's rules.
    pub queued: usize,
    /// Of its near cache: subscriptions that went on where it stood, by shard,
    pub resumed: u64,
    /// those that could not, so that the shard's keys were dropped,
    pub flushed: u64,
    /// and keys that were dropped because they had changed.
    pub dropped: u64,
}

/// What has changed for a near cache between two looks, if it is worth telling.
fn told(before: &View, now: &View) -> Option<String> {
    let (resumed, flushed) =
        (now.resumed.checked_sub(before.resumed)?, now.flushed.saturating_sub(before.flushed));
    let dropped = now.dropped.saturating_sub(before.dropped);
    match (before.is_vouched_for, now.is_vouched_for) {
        (true, false) => Some("not confirmed, reading from the cluster".to_owned()),
        _ if flushed > 0 => Some(format!("too far behind (logs: {flushed}), all their keys dropped")),
        _ if resumed > 0 => Some(format!("resumed (logs: {resumed}, keys dropped: {dropped})")),
        (false, true) => Some("confirmed again".to_owned()),
        _ => None,
    }
}

/// See the module's documentation.
pub struct World {
    began: Instant,
    /// What is true.
    pub database: Database,
    judges: [Mutex<Judge>; Mode::ALL.len()],
    events: Mutex<VecDeque<Event>>,
    views: [Mutex<View>; CACHES],
}

impl Default for World {
    fn default() -> Self {
        World {
            began: Instant::now(),
            database: Database::default(),
            judges: Default::default(),
            events: Mutex::default(),
            views: Default::default(),
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl World {
    /// Since the beginning.
    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Of one kind of caches.
    pub fn judge(&self, mode: Mode) -> MutexGuard<'_, Judge> {
        lock(&self.judges[mode as usize])
    }

    /// The cluster has taken a value.
    pub fn acknowledged(&self, mode: Mode, key: usize, version: u32) {
        let at = self.now();
        self.judge(mode).acknowledged(key, version, at);
    }

    /// A read that began then is over.
    pub fn read(&self, mode: Mode, cache: usize, key: usize, read: Option<Read>, began: Duration) {
        self.judge(mode).read(cache, key, read, began);
    }

    /// How many of a kind's caches' keys have not been read since then as the database has them.
    pub fn wrong(&self, mode: Mode, since: Duration) -> usize {
        let versions = self.database.versions();
        self.judge(mode).wrong(&versions, since)
    }

    /// All counts begin anew.
    pub fn count_anew(&self) {
        Mode::ALL.iter().for_each(|mode| self.judge(*mode).count_anew());
        self.database.forget_queries();
    }

    /// Remembers something for the page.
    pub fn tell(&self, text: impl Into<String>) {
        let mut events = lock(&self.events);
        events.push_front(Event { at: self.now().as_secs_f64(), text: text.into() });
        events.truncate(MAX_EVENTS);
    }

    /// The newest first.
    pub fn events(&self) -> Vec<Event> {
        lock(&self.events).iter().cloned().collect()
    }

    /// An application says how it is.
    pub fn see(&self, cache: usize, view: View) {
        let before = std::mem::replace(&mut *lock(&self.views[cache]), view.clone());
        if let Some(text) = told(&before, &view) {
            self.tell(format!("cache {}: {text}", cache + 1));
        }
    }

    /// How an application was when it last said so.
    pub fn view(&self, cache: usize) -> View {
        lock(&self.views[cache]).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_happens_to_a_cache_is_told_once() {
        let well = View { is_vouched_for: true, resumed: 3, dropped: 5, ..View::default() };
        let silent = View { is_vouched_for: false, ..well.clone() };
        let back = View { resumed: 6, dropped: 9, ..well.clone() };
        assert_eq!(told(&well, &well), None);
        assert!(told(&well, &silent).unwrap().contains("reading from the cluster"));
        assert_eq!(told(&silent, &back).unwrap(), "resumed (logs: 3, keys dropped: 4)");
        assert!(told(&well, &View { flushed: 1, ..back }).unwrap().contains("all their keys dropped"));
        assert_eq!(told(&well, &View::default()), None, "it has begun anew");
    }
}
