//! MONITOR: the connections that are shown every request as it begins. Costs a look at one flag a turn while there are none.

use std::fmt::{Display, Write as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;
use slotcast_command::spec::Flags;
use slotcast_session::context::Context;
use slotcast_session::entry::Entry;
use slotcast_session::secrets::redacted;
use slotcast_wire::args::Args;

use crate::server::push::outbox::Outbox;

/// See the module's documentation.
#[derive(Default)]
pub struct Monitors {
    outboxes: Mutex<Vec<Arc<Outbox>>>,
    some: AtomicBool,
}

impl Monitors {
    /// Whether anybody looks on.
    #[inline]
    pub fn look_on(&self) -> bool {
        self.some.load(Relaxed)
    }

    /// Shows a connection all requests from now on.
    pub fn add(&self, outbox: &Arc<Outbox>) {
        self.change(outbox.client().id, Some(outbox.clone()));
    }

    /// It is shown no more.
    pub fn remove(&self, id: u64) {
        if self.look_on() {
            self.change(id, None);
        }
    }

    /// Shows a line to all. One that doesn't read is closed, like a subscriber with more than `limit` bytes waiting.
    fn show(&self, line: &[u8], limit: u64) {
        for outbox in &*self.outboxes.lock() {
            // Closing it is all there is to do.
            let _ = outbox.deliver_line(line, limit);
        }
    }

    fn change(&self, id: u64, outbox: Option<Arc<Outbox>>) {
        let mut outboxes = self.outboxes.lock();
        outboxes.retain(|outbox| outbox.client().id != id);
        outboxes.extend(outbox);
        self.some.store(!outboxes.is_empty(), Relaxed);
    }

    /// Shows the monitors, if there are any, a command that `who` calls: a client's address, or `lua`. Commands that may hold a
    /// password are not shown, and neither are administrators' commands, as in Redis.
    pub fn show_call(
        &self,
        context: &Context,
        (database, who): (u32, &dyn Display),
        entry: &Entry,
        args: Args<'_>,
    ) {
        // Not SKIP_MONITOR: Redis's scripts have that flag because they show themselves, ahead of their calls.
        let hidden = Flags::ADMIN.or(Flags::NO_AUTH);
        if !self.look_on() || entry.command.flags.0 & hidden.0 != 0 {
            return;
        }
        let micros = context.clock.machine_micros();
        let (seconds, rest) = (micros / 1_000_000, micros % 1_000_000);
        let mut line = format!("+{seconds}.{rest:06} [{database} {who}]");
        for arg in redacted(entry, args) {
            let _ = write!(line, " \"{}\"", arg.escape_ascii().to_string().replace("\\'", "'"));
        }
        line.push_str("\r\n");
        let limit = context.config.live().client_output_buffer_limit.pubsub.hard;
        self.show(line.as_bytes(), limit);
    }
}
