//! The sending half of a connection: what its socket takes now, what is kept for later, and when that is too much.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context as TaskContext, Poll, ready};
use std::time::Duration;

use slotcast_event_loop::poll_behind_clients;
use tokio::time::sleep;

use crate::server::connection::Connection;

/// The requests of a client that takes no replies are read ahead after so long. Until then one that does read
/// is slowed down to the node's pace.
const READ_AHEAD_AFTER: Duration = Duration::from_millis(20);
/// Bytes that are sent stay in memory until they are more than this, and more than half of all.
const KEEP_SENT: usize = 1 << 20;
/// A turn's replies wait for those of other connections if at least so many are ready ...
const BATCHED_CLIENTS: usize = 4;
/// ... and it has at most so many bytes, since they are copied for that.
const BATCHED_BYTES: usize = 4 << 10;

impl Connection {
    /// Keeps a turn's replies until the other ready connections have had theirs. A client process then wakes up once for the
    /// replies to all its connections. Whatever else is to be sent or waited for is left to the end of the turn.
    #[inline]
    pub(super) fn poll_batch_replies(
        &mut self,
        task: &mut TaskContext<'_>,
        replies: &mut Vec<u8>,
    ) -> Poll<()> {
        let are_plain = (1..=BATCHED_BYTES).contains(&replies.len())
            && !self.outbox.is_waiting()
            && self.outbox.amendments.count() == 0
            && !self.server.journal.is_on();
        if !are_plain || poll_behind_clients(BATCHED_CLIENTS, task).is_ready() {
            return Poll::Ready(());
        }
        self.output.append(replies);
        Poll::Pending
    }

    /// The memory of its unsent replies. A short one that only waits for the other connections' turns is not worth telling anybody.
    pub(super) fn held_output(&self) -> usize {
        Some(self.output.capacity())
            .filter(|bytes| *bytes > BATCHED_BYTES || self.stall.is_some())
            .unwrap_or(0)
    }

    /// Sends as much of `out` as the socket takes and keeps the rest.
    pub(crate) fn send_or_keep(&mut self, task: &mut TaskContext<'_>, out: &[u8]) -> io::Result<()> {
        let mut sent = 0;
        if self.output.is_empty() && self.awaited_of_journal().is_none() {
            while sent < out.len() {
                match self.socket.poll_write(task, &out[sent..]) {
                    Poll::Ready(Ok(written)) => sent += written,
                    Poll::Ready(Err(error)) => return self.tolerate(error),
                    Poll::Pending => break,
                }
            }
        }
        self.server.context.metrics.output_bytes.add(sent as u64);
        self.output.extend_from_slice(&out[sent..]);
        let limit = self.server.output_limit(&self.session);
        if limit > 0 && (self.output.len() - self.sent) as u64 > limit {
            self.server.context.metrics.output_limit_disconnections.add(1);
            self.log_closing("its replies exceed client-output-buffer-limit");
            return Err(io::ErrorKind::QuotaExceeded.into());
        }
        Ok(())
    }

    /// Keeps replies for the next turn.
    pub(crate) fn send_later(&mut self, replies: Vec<u8>) {
        match self.output.is_empty() {
            true => self.output = replies,
            false => self.output.extend_from_slice(&replies),
        }
    }

    /// Sends what is left of earlier turns.
    pub(crate) fn poll_flush(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<()>> {
        // Also with nothing to send (CLIENT REPLY OFF): no client gets ahead of the disk by more than a turn.
        ready!(self.poll_journal(task));
        if self.output.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.sent < self.output.len() {
            let client = &self.session.client;
            match self.socket.poll_write(task, &self.output[self.sent..]) {
                Poll::Ready(Err(error)) => {
                    self.tolerate(error)?;
                    self.session.client.stalled_since.store(0, Relaxed);
                    self.stall = None;
                    break;
                }
                Poll::Ready(Ok(written)) => {
                    self.server.context.metrics.output_bytes.add(written as u64);
                    self.sent += written;
                    client.stalled_since.store(0, Relaxed);
                    self.stall = None;
                    if self.sent > KEEP_SENT && self.sent > self.output.len() / 2 {
                        self.output.drain(..self.sent);
                        self.output.shrink_to_fit();
                        self.sent = 0;
                    }
                }
                Poll::Pending => {
                    client.unsent.store((self.output.len() - self.sent) as u64, Relaxed);
                    let now = self.server.context.clock.now();
                    let _ = client.stalled_since.compare_exchange(0, now, Relaxed, Relaxed);
                    self.stall.get_or_insert_with(|| Box::pin(sleep(READ_AHEAD_AFTER)));
                    return Poll::Pending;
                }
            }
        }
        self.session.client.unsent.store(0, Relaxed);
        self.output = Vec::new();
        self.sent = 0;
        Poll::Ready(Ok(()))
    }
}
