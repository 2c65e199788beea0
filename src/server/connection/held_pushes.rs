//! Keeping a tracking client's cache within `replica-max-staleness` while one of its requests waits for a leader.
//!
//! No invalidation may pass that request's reply, and the wait can take seconds. A flush that passes does no harm as long as the
//! invalidations still follow the reply. So the client gets one ahead of them.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use slotcast_tracking::backlog::Backlog;
use tokio::time::{Instant, sleep};

use crate::server::connection::Connection;
use crate::server::push::staleness::bound;

/// Between two looks at the pushes that wait.
const LOOK: Duration = Duration::from_millis(20);

impl Connection {
    /// Ends when pushes have waited too long behind a request of `since`: at once if they hold a flush, and otherwise at the bound.
    /// `flushed`: when the last one was sent ahead of them.
    pub(super) fn pushes_overdue(
        &self,
        since: Instant,
        flushed: Option<Instant>,
    ) -> impl Future<Output = ()> + use<> {
        let tracking = &self.session.tracking;
        let outbox = (tracking.on && tracking.redirect == 0).then(|| self.outbox.clone());
        let due = flushed.unwrap_or(since) + bound(&self.server.context.config.live());
        async move {
            let Some(outbox) = outbox else { return std::future::pending().await };
            while !outbox
                .invalidations()
                .is_some_and(|is_flush| is_flush && flushed.is_none() || Instant::now() >= due)
            {
                sleep(LOOK).await;
            }
        }
    }

    /// Tells the client to drop everything, past the replies that are still to come. One that takes only a part of that is closed.
    pub(super) async fn flush_cache_ahead(&mut self) {
        // The client has yet to get earlier replies, or a part of one.
        if self.unsent_aside.unwrap_or(!self.output.is_empty()) {
            return;
        }
        let mut flush = Backlog::default();
        flush.tell_everything();
        let mut bytes = Vec::new();
        flush.write(self.session.push_form(), &mut bytes);
        let written = poll_fn(|task| Poll::Ready(self.socket.poll_write(task, &bytes))).await;
        match written {
            Poll::Ready(Ok(count)) if count == bytes.len() => {
                self.server.context.metrics.output_bytes.add(count as u64)
            }
            Poll::Ready(Ok(_)) => self.session.client.kill(),
            Poll::Pending | Poll::Ready(Err(_)) => {}
        }
    }
}
