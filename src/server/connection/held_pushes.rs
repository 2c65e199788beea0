//! Keeping a tracking client's cache within `replica-max-staleness` while its connection waits.
//!
//! No invalidation may pass a reply that it might concern, and in a cluster a wait can take seconds. A copy that passes does no harm as
//! long as the invalidations still follow the reply. So whatever the wait is for, those that stay queued have a copy sent ahead of them.

use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use slotcast_tracking::backlog::Form;
use tokio::time::{Instant, sleep};

use crate::server::Server;
use crate::server::connection::socket::Socket;
use crate::server::connection::{Connection, TurnEnd};
use crate::server::dispatch::step::Task;
use crate::server::push::outbox::{Hold, Outbox};
use crate::server::push::staleness::bound;
use crate::server::wait::pending::{Awaited, Pending};

/// Between two looks at the pushes that wait.
const LOOK: Duration = Duration::from_millis(20);
/// A queued flush waits for so long. Ordinary requests are answered before, and their clients get it only once.
const GRACE: Duration = Duration::from_millis(100);

/// Watches a connection's pushes during one wait.
pub(super) struct HeldPushes {
    server: Arc<Server>,
    outbox: Arc<Outbox>,
    socket: Socket,
    form: Form,
    /// What the socket has not taken of a copy. It has to be offered these bytes before any others.
    pub unsent: Vec<u8>,
}

impl Connection {
    /// Whether its invalidations can be late: they come to the connection, as its own or by another's `REDIRECT`, and from other nodes.
    #[inline]
    pub(super) fn has_bounded_cache(&self) -> bool {
        let tracking = &self.session.tracking;
        (tracking.on && tracking.redirect == 0 || self.outbox.is_target())
            && self.server.context.cluster.is_some()
    }

    /// The watch for the wait that a turn ends with. `None`: a push would land inside a reply or a file.
    pub(super) fn watch_pushes(&self, end: &TurnEnd) -> Option<Box<HeldPushes>> {
        let form = match end {
            TurnEnd::Wait(Pending { awaited: Awaited::Task(Task::Backup(_)), .. }) => return None,
            // Nothing of the output has been sent, so the client has not seen what the turn did to its protocol.
            TurnEnd::Amend(form_before) => *form_before,
            _ if self.output.is_empty() => self.session.push_form(),
            _ => return None,
        };
        Some(Box::new(HeldPushes {
            socket: self.socket.second_handle()?,
            server: self.server.clone(),
            outbox: self.outbox.clone(),
            form,
            unsent: Vec::new(),
        }))
    }
}

impl HeldPushes {
    /// Sends a copy whenever one is due. It never ends, and may be dropped at any time.
    pub async fn keep_fresh(&mut self) {
        poll_fn(|task| {
            self.outbox.client().register(task.waker());
            if self.outbox.is_waiting() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        loop {
            let (now, bound) = (Instant::now(), bound(&self.server.context.config.live()));
            let is_due = |hold: &mut Hold, has_flush| renew_if_due(hold, has_flush, now, bound);
            if let Some(mut copy) = self.outbox.review_hold(now, is_due) {
                copy.write(self.form, &mut self.unsent);
            }
            while !self.unsent.is_empty() {
                let Ok(count @ 1..) = poll_fn(|task| self.socket.poll_write(task, &self.unsent)).await else {
                    // The connection meets the error itself, behind its wait.
                    return pending().await;
                };
                self.server.context.metrics.output_bytes.add(count as u64);
                self.unsent.drain(..count);
            }
            sleep(LOOK).await;
        }
    }
}

/// Whether a copy is due, in which case the hold begins anew. Half of the bound is left for the changes to reach this node.
fn renew_if_due(hold: &mut Hold, has_flush: bool, now: Instant, bound: Duration) -> bool {
    let limit = if has_flush && !hold.was_copied { GRACE } else { bound / 2 };
    let is_due = now >= hold.since + limit;
    if is_due {
        *hold = Hold { since: now, was_copied: true };
    }
    is_due
}
