//! Saving: whether it is going on, how it went, and whether it is time to. Commands ask and look, the node saves; between
//! them stands one value that can be watched. It doesn't know what is saved, nor where.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use slotcast_base::time::{Clock, Millis};
use slotcast_config::setting::SavePoint;
use slotcast_config::shutdown::AtEnd;
use slotcast_keyspace::snapshot::hold::SCRIPT_UNDER_WAY;
use tokio::sync::watch;

/// After a save that failed the next one is not asked for earlier than this many milliseconds (by `save`, not by a client).
const RETRY: Millis = 5_000;

/// See the module's documentation.
pub struct Saves {
    status: watch::Sender<Status>,
    /// Beside the status, because every turn of a connection reads it.
    is_failing: AtomicBool,
}

/// How saving stands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Since when a save is asked for or going on.
    pub since: Option<Millis>,
    /// SAVE has asked for it, so a client hears how it went.
    pub is_foreground: bool,
    /// When the last one that succeeded ended; before the first, when the node started, as Redis has it.
    pub succeeded: Millis,
    /// How long the last one took, in milliseconds.
    pub took: Option<u64>,
    /// Why the last one failed, if it did.
    pub failed: Option<String>,
    /// When the last one ended, however it went.
    pub ended: Millis,
    /// How many changes there had been at the last look.
    pub seen: u64,
    /// How many of them are saved.
    pub saved: u64,
    /// The options of the last SHUTDOWN or signal.
    pub at_end: AtEnd,
}

impl Status {
    /// With the times that people read as the machine's clock has them.
    pub fn on_machine(self, clock: &Clock) -> Status {
        let since = self.since.map(|since| clock.on_machine(since));
        Status { since, succeeded: clock.on_machine(self.succeeded), ..self }
    }

    /// Changes that are not saved, as of the last look.
    pub fn changes(&self) -> u64 {
        self.seen.saturating_sub(self.saved)
    }
}

impl Saves {
    /// None yet.
    pub fn new(started: Millis) -> Self {
        let status = watch::Sender::new(Status { succeeded: started, ..Status::default() });
        Self { status, is_failing: AtomicBool::new(false) }
    }

    /// Asks for a save; false: one is going on.
    pub fn ask(&self, now: Millis) -> bool {
        self.begin(now, false)
    }

    /// The same for SAVE.
    pub fn ask_in_foreground(&self, now: Millis) -> bool {
        self.begin(now, true)
    }

    fn begin(&self, now: Millis, is_foreground: bool) -> bool {
        self.status.send_if_modified(|status| {
            let idle = status.since.is_none();
            if idle {
                status.since = Some(now);
                status.is_foreground = is_foreground;
            }
            idle
        })
    }

    /// Whether a background save has failed, and no save has succeeded since.
    #[inline]
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Relaxed)
    }

    /// Whether the pause after a failed save is over.
    pub fn may_retry(&self, now: Millis) -> bool {
        now >= self.status.borrow().ended + RETRY
    }

    /// How it stands.
    pub fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Changes it without telling those who wait.
    fn note(&self, f: impl FnOnce(&mut Status)) {
        self.status.send_if_modified(|status| {
            f(status);
            false
        });
    }

    /// Notes how many changes there have been.
    pub fn look(&self, changes: u64) {
        self.note(|status| {
            if changes < status.saved {
                status.saved = 0; // A slot's number has begun anew.
            }
            status.seen = changes;
        });
    }

    /// Notes that the first so many changes are saved.
    pub fn cover(&self, changes: u64) {
        self.note(|status| status.saved = changes);
    }

    /// Notes the options of a SHUTDOWN or a signal.
    pub fn at_end(&self, wish: AtEnd) {
        self.note(|status| status.at_end = AtEnd { now: wish.now || status.at_end.now, ..wish });
    }

    /// Whether one of these points is reached.
    pub fn is_due(&self, points: &[SavePoint], now: Millis) -> bool {
        let status = self.status.borrow();
        let seconds = now.saturating_sub(status.succeeded) / 1000;
        let is_reached = |point: &SavePoint| seconds >= point.seconds && status.changes() >= point.changes;
        status.since.is_none()
            && status.changes() > 0
            && (status.failed.is_none() || now >= status.ended + RETRY)
            && points.iter().any(is_reached)
    }

    /// Waits until a save is asked for.
    pub async fn asked(&self) {
        // The sender is ours, so the wait ends by the condition only.
        let _ = self.status.subscribe().wait_for(|status| status.since.is_some()).await;
    }

    /// Notes how the save that was asked for went.
    pub fn end(&self, result: Result<(), String>, now: Millis) {
        self.status.send_modify(|status| {
            status.took = status.since.take().map(|since| now.saturating_sub(since));
            status.ended = now;
            match &result {
                // Redis stops writes for neither. A long script says nothing about the disk.
                Err(why) if status.is_foreground || why == SCRIPT_UNDER_WAY => {}
                _ => self.is_failing.store(result.is_err(), Relaxed),
            }
            match result {
                Ok(()) => (status.succeeded, status.failed) = (now, None),
                Err(why) => status.failed = Some(why),
            }
        });
    }

    /// Waits until no save is going on; how the last one went.
    pub async fn ended(&self) -> Result<(), String> {
        let mut watching = self.status.subscribe();
        let _ = watching.wait_for(|status| status.since.is_none()).await;
        self.status().failed.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn one_save_at_a_time_and_its_end_is_told() {
        let saves = Saves::new(1000);
        assert!(saves.ask(2000));
        assert!(!saves.ask(2001), "one is going on");
        saves.asked().await;
        saves.end(Ok(()), 2500);
        assert_eq!(saves.ended().await, Ok(()));
        assert_eq!((saves.status().succeeded, saves.status().took), (2500, Some(500)));
        assert!(saves.ask(3000));
        saves.end(Err("no room".into()), 3500);
        assert_eq!(saves.ended().await, Err("no room".into()));
        assert_eq!(saves.status().succeeded, 2500, "that one is still there");
    }

    #[test]
    fn it_is_time_when_a_point_is_reached() {
        let points = [SavePoint { seconds: 900, changes: 1 }, SavePoint { seconds: 60, changes: 100 }];
        let saves = Saves::new(0);
        assert!(!saves.is_due(&points, 1_000_000), "nothing has changed");
        saves.look(99);
        assert!(!saves.is_due(&points, 100_000) && saves.is_due(&points, 900_000));
        saves.look(100);
        assert!(!saves.is_due(&points, 59_999) && saves.is_due(&points, 60_000));
        assert!(!saves.is_due(&[], 1_000_000), "never, if nobody wants it");
        assert!(saves.ask(60_000) && !saves.is_due(&points, 61_000), "it is being done");
        saves.end(Err("no room".into()), 61_000);
        assert!(!saves.is_due(&points, 65_999) && saves.is_due(&points, 66_000), "not again at once");
        saves.cover(100);
        assert!(!saves.is_due(&points, 1_000_000));
    }
}
