//! Requests that may be too old to run: those behind the [fence](crate::server::fence), and those that a connection has kept waiting.
//!
//! In Redis a slow request holds up all clients. Here it holds up only its own connection, as when a PUBLISH waits for a frozen
//! node. Its client may give up, and repeat the requests behind it on another connection, where they overtake the first ones.

use std::time::Duration;

use slotcast_base::time::Millis;
use slotcast_session::Session;
use slotcast_session::verdict::Verdict;
use tokio::time::{Instant, sleep, timeout};

use crate::server::Server;
use crate::server::connection::socket::Socket;
use crate::server::dispatch::step::{Obstacle, Task};
use crate::server::dispatch::turn::Turn;
use crate::server::wait::pending::Awaited;

/// A client may have given up behind a request that took so long.
const LONG: Millis = 500;
/// A client that has closed its socket answers a reply with a reset by then. One that has only stopped sending does not.
const RESET: Duration = Duration::from_millis(200);
/// Between two looks for that.
const LOOK: Duration = Duration::from_millis(10);

/// How long a connection has left its next requests waiting.
#[derive(Default)]
pub(crate) struct Delay {
    /// When the last requests began; `None`: nothing has waited behind them.
    since: Option<Millis>,
    /// The next turn begins with the request that has waited, which runs in any case.
    is_repeat: bool,
    /// They have waited for a script or a slow command. That may take long while all nodes are well.
    has_met_work: bool,
    was_long: bool,
}

impl Delay {
    /// Nothing waits.
    #[inline]
    pub fn end(&mut self) {
        self.since = None;
        self.has_met_work = false;
    }

    /// A request waits. A client that has asked for a long one, or is paused with all others, means what it has sent behind that.
    #[inline]
    pub fn note_wait(&mut self, awaited: &Awaited) {
        self.is_repeat =
            matches!(awaited, Awaited::Obstacle(obstacle) if !matches!(obstacle, Obstacle::Turn));
        self.has_met_work |= awaited.may_be_long_work();
        if let Awaited::Task(Task::Aside(_) | Task::Session(Verdict::Sleep(_)))
        | Awaited::Obstacle(Obstacle::Pause) = awaited
        {
            self.end();
        }
    }

    /// The request that waited has its reply.
    #[inline]
    pub fn note_answer(&mut self) {
        self.is_repeat = false;
    }

    /// Whether the requests that a turn is about to begin have to [wait](Delay::wait_out).
    #[inline]
    pub fn holds(&mut self, turn: &Turn<'_>, session: &Session, is_split: bool) -> bool {
        let are_new = turn.view.is_some() && !is_split && !std::mem::take(&mut self.is_repeat);
        self.was_long = are_new && self.is_long(turn.server, turn.now);
        if are_new {
            self.since = Some(turn.now);
            self.has_met_work = false;
        }
        // In this order: the fence opens again only when it has killed.
        self.was_long || turn.server.fence.holds(&turn.server.context, turn.now) || session.client.is_killed()
    }

    /// Whether the request that has waited is to run by itself, so that its reply can show whether its client has given up.
    #[inline]
    pub fn repeats_alone(&self, server: &Server, socket: &Socket) -> bool {
        self.is_repeat && self.is_long(server, server.context.clock.now()) && socket.is_abandoned()
    }

    /// Work that takes its time would hold up all clients of a Redis, which then runs what they have sent.
    #[inline]
    fn is_long(&self, server: &Server, now: Millis) -> bool {
        let Some(since) = self.since.filter(|since| now >= since + LONG) else { return false };
        let waited = Duration::from_millis(now - since);
        let view = server.context.view().filter(|_| self.has_met_work);
        !view.is_some_and(|view| view.have_all_answered_for(waited, Instant::now()))
    }

    /// Waits until its requests may run; false: their client has given them up.
    pub async fn wait_out(&mut self, server: &Server, socket: &Socket) -> bool {
        let reset = async {
            while !socket.is_reset() {
                sleep(LOOK).await;
            }
        };
        if self.was_long && socket.is_abandoned() && timeout(RESET, reset).await.is_ok() {
            return false;
        }
        server.fence.released(&server.context).await;
        self.end();
        true
    }
}
