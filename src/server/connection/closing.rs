//! What a connection does before the node closes it: it answers what it has begun, and has its client's cache dropped.

use std::io;
use std::task::{Context as TaskContext, Poll, ready};

use slotcast_tracking::backlog::Backlog;

use crate::server::connection::Connection;
use crate::server::connection::refused::hear_out;
use crate::server::connection::socket::Socket;
use crate::server::dispatch::step::Task;
use crate::server::wait::pending::Awaited;

impl Connection {
    /// Whether the node stops or sends this client away, and all that has executed is answered.
    #[cold]
    pub(super) fn poll_drained(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<bool>> {
        // Counted first, then asked: either this sees a stop that begins now, or that waits for this.
        self.serving = Some(self.server.drain.serve());
        if !self.server.drains(&self.session.client) || self.input.has_replies() {
            self.knows_of_close = false;
            return Poll::Ready(Ok(false));
        }
        self.invalidate_cache();
        ready!(self.poll_flush(task))?;
        // An exit with unread requests in the socket would reset it, and discard the replies that are on their way. So a client that
        // pipelines is waited for until it has closed its end.
        if !self.is_pipelining() {
            self.serving = None;
        }
        Poll::Ready(Ok(true))
    }

    /// Tells a cache that depends on this connection to drop everything, once. On a hit some clients read the pushes that have
    /// arrived, but do not notice that the connection has ended.
    #[cold]
    pub(super) fn invalidate_cache(&mut self) {
        if std::mem::replace(&mut self.knows_of_close, true) || self.session.last_command == "quit" {
            return;
        }
        let id = self.session.client.id;
        let is_told = self.server.invalidation.warn_of_close(id)
            || self.server.redirects.as_ref().is_some_and(|redirects| redirects.is_target(id));
        if is_told && !self.sends_backup() {
            // Not by the outbox: a client that has lost its rights must not get what waits there.
            let mut last = Backlog::default();
            last.tell_everything();
            last.write(self.session.push_form(), &mut self.output);
        }
    }

    /// Whether a push would stand in a file.
    pub(super) fn sends_backup(&self) -> bool {
        self.interrupted
            .as_ref()
            .is_some_and(|pending| matches!(pending.awaited, Awaited::Task(Task::Backup(_))))
    }

    /// See [`hear_out`]. Ends when it is to close: others may need its place.
    pub(super) async fn hear_out(&mut self) {
        let client = self.session.client.clone();
        let all_is_said = async {
            match &mut self.socket {
                Socket::Plain(stream) => hear_out(stream).await,
                Socket::Secure(stream) => hear_out(&mut **stream).await,
                Socket::Simulated(wire) => hear_out(wire).await,
                // A connection has taken its socket back by now.
                Socket::Shared(_) => {}
            }
        };
        tokio::select! {
            () = all_is_said => {}
            () = client.until_killed() => {}
        }
    }
}
