//! Whether clients still come to a node that is stopping. Many read the slot map only every few seconds, whatever they are told.
//!
//! Only requests for keys count: clients and monitors go on asking every node for its state.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use slotcast_base::time::Millis;
use slotcast_session::Session;
use slotcast_session::context::Context;
use slotcast_session::table::find_full;

/// When none has come for so long, none is expected.
const QUIET: Millis = 2000;
/// Nothing redirects a standalone connection, and many stay until they are closed. So one counts only for so long: its client's time to
/// hear from a Sentinel. New ones show that a load balancer has yet to notice.
const STANDALONE: Millis = 500;

/// See the module's documentation.
#[derive(Default)]
pub struct Latecomers {
    /// When the node began to stop.
    begun: AtomicU64,
    last: AtomicU64,
}

impl Latecomers {
    /// The node begins to stop. Clients that have just used it and are still connected are expected again.
    pub fn begin(&self, context: &Context) {
        self.begun.store(context.clock.now(), Relaxed);
        for client in context.clients.list() {
            let command = client.profile.lock().last_command;
            if find_full(command.as_bytes())
                .is_some_and(|entry| entry.session.is_none() || entry.name == "exec")
            {
                self.last.fetch_max(client.last_active.load(Relaxed), Relaxed);
            }
        }
    }

    /// A request for keys has come.
    pub fn note(&self, session: &Session, now: Millis) {
        if !session.port.standalone || now < self.begun.load(Relaxed).max(session.client.since) + STANDALONE {
            self.last.fetch_max(now, Relaxed);
        }
    }

    /// Whether further ones are to be expected.
    pub fn still_come(&self, now: Millis) -> bool {
        now < self.last.load(Relaxed) + QUIET
    }
}
