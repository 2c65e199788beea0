//! The rule for a client that has closed its connection.
//!
//! Such a client has either sent all that it wanted, or given up and repeated its requests elsewhere. The first one's requests must
//! run. The second one's must not, because they would count twice or undo newer writes. Only what they meet tells the two apart:
//!
//! - **No obstacle**: they run to the end, as in Redis, and replies that cannot be sent are discarded. Forwarding, replication,
//!   publishing and other clients' work are no obstacles.
//! - **An obstacle**, which is a pause, a missing leader, a lack of room or a resend: the end of the client's input counts as closed.
//!   The request is dropped with all behind it, and the connection is freed. What a log has already still applies. All but a pause
//!   count only after [`WATCH`], since evictions and planned handovers hold requests for milliseconds while all is well.
//! - **A late reply**: the requests behind it are dropped if the client's system answers it with a reset. That of a client which has
//!   only stopped sending does not.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_command::blocking::awaited::undo;
use slotcast_shard::forwarding::outbound::Authors;
use slotcast_shard::log::piece::outcome_timeout;
use slotcast_wire::args::OwnedArgs;
use tokio::time::{Instant, sleep, timeout};

use crate::server::Server;
use crate::server::connection::Connection;
use crate::server::connection::delay::LONG;
use crate::server::dispatch::piece::first_request;
use crate::server::dispatch::step::Obstacle;
use crate::server::wait::pending::Deferred;
use crate::server::wait::put_back::put_back_all;

/// A request that waits looks at its socket after so long, and then at least as often. Ordinary ones are answered before.
const WATCH: Duration = Duration::from_millis(100);
/// A client that has closed its socket answers a reply with a reset by then.
const RESET: Duration = Duration::from_millis(200);
/// Between two looks for that reset, and for the rest of a pipeline to arrive.
const LOOK: Duration = Duration::from_millis(10);
/// A waiting connection reads so many bytes of requests to find their end: what Linux buffers for a sender by default. The end of a
/// longer pipeline stays unseen.
const MAX_READ_AHEAD: u64 = 4 << 20;
/// None reads ahead while all clients together hold so many bytes, or half of `maxmemory-clients`.
const MAX_HELD: u64 = 128 << 20;

impl Connection {
    /// Waits until an obstacle may be gone, or drops the request.
    pub(crate) async fn overcome_unless_closed(&mut self, obstacle: &Obstacle, name: &str) -> Deferred {
        let begun = Instant::now();
        if self.is_hindered(obstacle, Duration::ZERO) && self.close_if_abandoned() {
            return Deferred::Close;
        }
        loop {
            let is_resumable = obstacle.conduct().may_be_dropped;
            let deferred = match is_resumable {
                true => timeout(WATCH, self.overcome(obstacle, name)).await.ok(),
                false => Some(self.overcome(obstacle, name).await),
            };
            if self.is_hindered(obstacle, begun.elapsed()) {
                // Reading voids a leader's confirmation. Doing so each time would starve a client that keeps sending.
                if (is_resumable || !self.deadlines.has_read_ahead)
                    && self.may_read_ahead()
                    && self.socket.has_unread()
                {
                    self.deadlines.has_read_ahead = true;
                    let _ = timeout(LOOK, self.until_abandoned()).await;
                }
                if self.close_if_abandoned() {
                    return Deferred::Close;
                }
            }
            if let Some(deferred) = deferred {
                return deferred;
            }
        }
    }

    /// Whether what a request has `waited` for is an obstacle in the sense of the rule.
    fn is_hindered(&self, obstacle: &Obstacle, waited: Duration) -> bool {
        let is_long = waited >= Duration::from_millis(LONG);
        match obstacle {
            Obstacle::Pause => true,
            Obstacle::Room | Obstacle::Leader | Obstacle::Layout | Obstacle::Rejection => self.age() >= WATCH,
            // These are ordinary for as long as the leader and the disks answer.
            Obstacle::Lease(shard) | Obstacle::ReadIndex(shard) => {
                let before = self.routed_by.as_ref().and_then(|view| view.leader(shard.id));
                is_long
                    || self.age() >= WATCH
                        && self.server.context.view().and_then(|view| view.leader(shard.id)) != before
            }
            Obstacle::Fills(_)
            | Obstacle::Hold(..)
            | Obstacle::Mirror(_)
            | Obstacle::Mirrors
            | Obstacle::Journal => is_long,
            // Work would hold up all clients of a Redis, which then runs what they have sent.
            Obstacle::Script | Obstacle::Lock(_) | Obstacle::Move | Obstacle::Turn => false,
        }
    }

    /// How long the request at hand has waited, for anything.
    fn age(&self) -> Duration {
        let now = self.server.context.clock.now();
        Duration::from_millis(now.saturating_sub(self.deadlines.waits_since.unwrap_or(now)))
    }

    /// To be called at an obstacle. Returns whether the client has closed, in which case no further request of it begins.
    pub(crate) fn close_if_abandoned(&mut self) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::ClosedClientKept) {
            return false;
        }
        let is_abandoned = self.socket.is_abandoned();
        self.closing |= is_abandoned;
        self.refused |= is_abandoned;
        is_abandoned
    }

    /// Waits for the outcome of requests that were `sent` to their shards; `None`: it has not come in time for their `length`.
    ///
    /// A forwarded request is given up by its sender, which knows whether a script still runs. It meets its obstacles there
    /// too, so the end of the input is noted for [`Authors::drop_if_closed`].
    pub(crate) async fn await_outcome<T>(
        &mut self,
        mut outcome: impl Future<Output = T> + Unpin,
        sent: Instant,
        length: usize,
    ) -> Option<T> {
        if !self.session.port.standalone {
            return self.alarm.before(sent + outcome_timeout(length), outcome).await;
        }
        if let Some(outcome) = self.alarm.before(sent + WATCH, &mut outcome).await {
            return Some(outcome);
        }
        // It waits for work at the leader, unless its sender says otherwise.
        self.delay.has_met_work = true;
        tokio::select! {
            biased;
            outcome = &mut outcome => return Some(outcome),
            () = Box::pin(self.until_abandoned()) => {}
        }
        self.session.client.set_closed(true);
        let outcome = outcome.await;
        self.session.client.set_closed(false);
        Some(outcome)
    }

    /// Ends when the client's input has ended. TCP delivers that end behind the requests, so they are read ahead.
    async fn until_abandoned(&mut self) {
        while self.may_read_ahead() {
            if !matches!(poll_fn(|task| self.poll_take_in(task)).await, Ok(1..)) {
                return;
            }
            self.count_memory(self.holdings.waiter);
        }
        while !self.socket.is_abandoned() {
            sleep(WATCH).await;
        }
    }

    /// Reading ahead must not bring a client to a limit at which it is closed.
    fn may_read_ahead(&self) -> bool {
        let context = &self.server.context;
        let live = context.config.live();
        let most_held = Some(live.client_memory() / 2).filter(|half| *half > 0).unwrap_or(MAX_HELD);
        // While a request is split, the input holds its parts.
        !self.recorded.is_split
            && self.session.login.is_authenticated()
            && (self.received() as u64) < MAX_READ_AHEAD.min(live.client_query_buffer_limit / 2)
            && context.clients.held() < MAX_HELD.min(most_held)
    }

    /// Takes a failed send. The replies are discarded and the requests go on, unless they have waited for the client to read.
    #[cold]
    pub(super) fn tolerate(&mut self, error: io::Error) -> io::Result<()> {
        let stalled_since = self.session.client.stalled_since.load(Relaxed);
        let is_late = stalled_since > 0 && self.server.context.clock.now() >= stalled_since + LONG;
        self.delay.has_failed_to_send = true;
        // A backup is nothing but its reply.
        if is_late || self.sends_backup() { Err(error) } else { Ok(()) }
    }

    /// Waits until the requests that are [held](super::delay::Delay::holds) may run, or drops them.
    pub(super) async fn wait_out_hold(&mut self) {
        if self.delay.was_long
            && self.socket.is_abandoned()
            && timeout(RESET, self.until_reset()).await.is_ok()
        {
            self.closing = true;
            return;
        }
        if self.delay.was_long {
            // The client has taken the late replies.
            self.late_pops.clear();
        }
        self.server.fence.released(&self.server.context).await;
        self.delay.end();
    }

    async fn until_reset(&self) {
        while !self.delay.has_failed_to_send && !self.socket.is_reset() {
            sleep(LOOK).await;
        }
    }

    /// Whether the client of a blocking pop has given up, so that its element has to go back. A pop that finds one at once has met
    /// no obstacle, and the requests behind it run. If there are none, nothing depends on the pop, and the element is worth saving.
    pub(crate) fn has_given_up_pop(&self, has_blocked: bool) -> bool {
        let is_last = || first_request(&self.input).1 >= self.received();
        self.socket.is_abandoned() && (has_blocked || is_last() || self.age() >= Duration::from_millis(LONG))
    }

    /// Whether the client of a run's pops has gone or lost the right, so that its connection has to close and put their elements back.
    ///
    /// Behind another request, a pop follows the rule for a late reply. Only a reset will show that its element was not wanted.
    pub(crate) fn forfeits_elements(&mut self, begins_with_pop: bool) -> bool {
        let has_gone = self.session.client.is_killed() || begins_with_pop && self.has_given_up_pop(false);
        let context = &self.server.context;
        let forfeits = self.input.popped().any(|(_, pop, _)| {
            has_gone || self.session.admit_again(context, first_request(pop).0.as_args()).is_err()
        });
        if !forfeits
            && self.delay.is_long(context.clock.now(), context.view().as_deref(), &self.session)
            && self.socket.is_abandoned()
        {
            self.late_pops = self.undo_pops();
        }
        forfeits
    }

    /// The requests that undo the pops whose replies are kept, each with its database.
    fn undo_pops(&self) -> Vec<(u32, OwnedArgs)> {
        self.input
            .popped()
            .filter_map(|(database, pop, reply)| {
                Some((database, undo(first_request(pop).0.as_args(), reply)?))
            })
            .collect()
    }

    /// For a connection that ends: puts back the elements of a run that its client has not got.
    pub(super) async fn return_elements(&mut self) {
        let was_reset = !self.late_pops.is_empty() && timeout(RESET, self.until_reset()).await.is_ok();
        let requests = if was_reset { std::mem::take(&mut self.late_pops) } else { self.undo_pops() };
        put_back_all(&self.server, requests);
    }
}

impl Authors for Server {
    fn last_fenced(&self) -> u64 {
        self.fence.last_client()
    }

    fn note_overdue(&self, author: u64) {
        if let Some(client) = self.context.clients.find(author) {
            client.last_overdue.store(self.context.clock.now(), Relaxed);
        }
    }

    fn drop_if_closed(&self, author: u64) -> bool {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::ClosedClientKept) {
            return false;
        }
        let Some(client) = self.context.clients.find(author) else { return true };
        let has_closed = client.has_closed();
        if has_closed {
            client.kill();
        }
        has_closed
    }
}
