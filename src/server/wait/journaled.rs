//! `appendonly yes`: no reply leaves before the writes that it may tell of are in the file, or with `appendfsync always` on the disk.
//!
//! That holds for reads too, or a client could see a value that a crash takes back. Only while the disk fails do reads go ahead.
//! The [dispatcher](crate::server::dispatch::admission::journal) notes which writes each reply depends on.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Duration;

use slotcast_keyspace::journal::queue::{HUNG_SECONDS, Stage};
use slotcast_session::verdict::Copies;
use slotcast_wire::reply::Reply;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::server::awaited_stage;
use crate::server::connection::Connection;
use crate::server::wait::pending::{Awaited, Pending};

/// Between two looks whether a journal that was just turned on has its first base.
const LOOK: Duration = Duration::from_millis(20);

impl Pending {
    /// Whether the wait may end with a reply that tells of writes. After an obstacle the request is dispatched again.
    pub(crate) fn may_show_writes(&self) -> bool {
        !matches!(self.awaited, Awaited::Obstacle(_)) && self.entry.name != "waitaof"
    }
}

impl Connection {
    /// To be called when output was produced that may tell of any write, such as pushes.
    #[inline]
    pub(crate) fn note_any_write(&mut self) {
        self.session.journaled.depend_on_all(&self.server.journal);
        self.note_replies();
    }

    /// To be called when replies were produced, before they are sent.
    #[inline]
    pub(crate) fn note_replies(&mut self) {
        if self.server.journal.is_on() {
            self.session.journaled.answered(&self.server.journal);
        }
    }

    /// How far the journal has to come before they may leave; `None` if they may now.
    #[inline]
    pub(crate) fn awaited_of_journal(&self) -> Option<(Stage, u64)> {
        let (journal, journaled) = (&self.server.journal, &self.session.journaled);
        if !journal.is_on() {
            return None;
        }
        let stage = awaited_stage(&self.server.context.config.live());
        Some((stage, journaled.seen)).filter(|awaited| !journal.is_ready(*awaited, journaled.is_writing))
    }

    /// Ready when they may leave. The other ready connections have their turns first, and the first to come back writes for all.
    #[inline]
    pub(crate) fn poll_journal(&mut self, task: &mut TaskContext<'_>) -> Poll<()> {
        let Some(awaited) = self.awaited_of_journal() else { return Poll::Ready(()) };
        // Clients that time out and connect again would use up `maxclients`.
        if self.server.journal.lags(awaited.0, HUNG_SECONDS)
            && !self.session.client.is_killed()
            && self.close_if_abandoned()
        {
            self.session.client.kill();
        }
        let journaled = &mut self.session.journaled;
        if !std::mem::replace(&mut journaled.has_yielded, true) {
            ready!(pin!(yield_now()).poll(task));
        }
        self.server.journal.poll(awaited, journaled.is_writing, (self.session.client.id, task.waker()))
    }

    /// Whether the last replies of a killed connection are worth waiting for.
    pub(crate) fn is_journal_working(&self) -> bool {
        let journal = &self.server.journal;
        journal.failure().is_none()
            && !journal.lags(awaited_stage(&self.server.context.config.live()), HUNG_SECONDS)
    }

    /// Sends the replies that were held back, before a later request of the pipeline waits, perhaps for ever.
    pub(crate) async fn send_journaled(&mut self) {
        let client = self.session.client.clone();
        let sent = poll_fn(|task| {
            ready!(self.poll_journal(task));
            // What the socket does not take is kept, and an error comes again.
            let _ = self.poll_flush(task);
            Poll::Ready(())
        });
        tokio::select! {
            biased;
            () = sent => {}
            () = client.until_killed() => {}
        }
    }

    /// Waits until the disk has all that was appended when a write was held back, or fails.
    pub(super) async fn wait_out_congestion(&mut self) {
        poll_fn(|task| self.poll_journal(task)).await;
        self.session.journaled.is_writing = false;
        self.session.journaled.has_waited = true;
    }

    /// WAITAOF on a single node, which has no replicas to wait for.
    pub(crate) async fn wait_for_journal(&mut self, copies: Copies) {
        let (server, id, until) =
            (self.server.clone(), self.session.client.id, self.wait_until(copies.timeout));
        let position = self.session.journaled.written(&server.journal);
        let on_disk = async {
            while !server.journal.has_base() && server.context.config.live().appendonly {
                sleep(LOOK).await;
            }
            poll_fn(|task| server.journal.poll((Stage::Synced, position), true, (id, task.waker()))).await;
        };
        tokio::select! {
            biased;
            () = on_disk => {}
            () = self.until_given_up(until) => {}
        }
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        reply.array(2);
        reply.integer(server.journal.is_on_disk(position).into());
        reply.integer(0);
    }
}
