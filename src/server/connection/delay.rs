//! Measures whether a connection's last reply was late, for [the rule for closed clients](super::closed).

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_base::time::Millis;
use slotcast_session::Session;
use slotcast_session::verdict::Verdict;
use slotcast_topology::view::View;
use tokio::time::Instant;

use crate::server::dispatch::step::{Obstacle, Task};
use crate::server::dispatch::turn::Turn;
use crate::server::wait::pending::Awaited;

/// A client may have given up a request that took so long.
pub const LONG: Millis = 500;

/// How long a connection has left its next requests waiting.
#[derive(Default)]
pub(crate) struct Delay {
    /// When the last requests began; `None`: nothing has waited behind them.
    since: Option<Millis>,
    /// The next turn begins with the request that has waited, so no reply has gone out since.
    is_repeat: bool,
    /// They have waited for a script or a slow command. That may take long while all nodes are well.
    pub has_met_work: bool,
    /// The reply before the present turn was late.
    pub was_long: bool,
    /// A Unix socket shows its reset in no other way.
    pub has_failed_to_send: bool,
}

impl Delay {
    /// Nothing waits.
    #[inline]
    pub fn end(&mut self) {
        self.since = None;
        self.has_met_work = false;
    }

    /// A request waits. A client that has asked for a long one means what it has sent behind that.
    #[inline]
    pub fn note_wait(&mut self, awaited: &Awaited) {
        self.is_repeat =
            matches!(awaited, Awaited::Obstacle(obstacle) if !matches!(obstacle, Obstacle::Turn));
        self.has_met_work |= awaited.may_be_long_work();
        if let Awaited::Task(Task::Aside(_) | Task::Session(Verdict::Sleep(_))) = awaited {
            self.end();
        }
    }

    /// The request that waited has its reply.
    #[inline]
    pub fn note_answer(&mut self) {
        self.is_repeat = false;
    }

    /// Whether the requests that a turn is about to begin have to wait: for a reset, or behind the
    /// [fence](crate::server::fence).
    #[inline]
    pub fn holds(&mut self, turn: &Turn<'_>, session: &Session, is_split: bool) -> bool {
        let are_new = turn.view.is_some() && !is_split && !std::mem::take(&mut self.is_repeat);
        self.was_long = are_new && self.is_long(turn.now, turn.view.as_deref(), session);
        if are_new {
            self.since = Some(turn.now);
            self.has_met_work = false;
        }
        // In this order: the fence opens again only when it has killed.
        self.was_long || turn.server.fence.holds(&turn.server.context, turn.now) || session.client.is_killed()
    }

    /// Whether the last reply was late for another reason than work.
    #[inline]
    pub fn is_long(&self, now: Millis, view: Option<&View>, session: &Session) -> bool {
        let Some(since) = self.since.filter(|since| now >= since + LONG) else { return false };
        let waited = Duration::from_millis(now - since);
        let is_work = self.has_met_work && session.client.last_overdue.load(Relaxed) <= since;
        !view.is_some_and(|view| is_work && view.have_all_answered_for(waited, Instant::now()))
    }
}
