//! What comes before a request executes, while somebody has asked for it: it is held back (CLIENT PAUSE), or shown to others
//! (MONITOR).

use slotcast_command::spec::{Command, Flags};
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_wire::args::Args;

use crate::server::dispatch::Dispatch;

/// What is held back besides writes, as in Redis, where copies hear of it too.
const HEARD_BY_COPIES: [&str; 3] = ["pfcount", "publish", "spublish"];

/// Whether a request may change something.
fn changes(entry: &Entry) -> bool {
    let Command { flags, .. } = entry.command;
    let may_write = flags.has(Flags::WRITE) || entry.command.runs_scripts() && !flags.has(Flags::READONLY);
    may_write || HEARD_BY_COPIES.contains(&entry.name)
}

impl Dispatch<'_> {
    /// Shows a request to whoever looks on; false: it is held back.
    #[cold]
    pub(super) fn lets_pass(&self, entry: &Entry, args: Args<'_>) -> bool {
        let changes = match entry.name {
            "exec" => self.session.transaction.requests().any(|args| entry_of(args).is_ok_and(changes)),
            _ => changes(entry),
        };
        // Who has paused the others must be able to end it.
        let waits =
            !entry.name.starts_with("client|") && self.server.context.clients.pause.holds(changes, self.now);
        if !waits {
            self.show(entry, args);
        }
        !waits
    }

    /// Shows a request to the monitors, unless its sender has yet to authenticate.
    pub(super) fn show(&self, entry: &Entry, args: Args<'_>) {
        if self.session.login.is_authenticated() {
            self.server.show_call(self.session.database, &self.session.client.addr, entry, args);
        }
    }
}
