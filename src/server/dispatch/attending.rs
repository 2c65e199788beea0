//! What comes before a request executes, while somebody has asked for it: it is held back (CLIENT PAUSE), or shown to others
//! (MONITOR).

use std::fmt::Write as _;

use slotcast_command::spec::{Command, Flags};
use slotcast_session::entry::Entry;
use slotcast_session::state::migration::secret_positions;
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

    /// Shows a request to those who look on. What may hold a password is not shown, and neither are administrators' commands,
    /// as in Redis.
    fn show(&self, entry: &Entry, args: Args<'_>) {
        let hidden = Flags::ADMIN.or(Flags::SKIP_MONITOR).or(Flags::NO_AUTH);
        if entry.command.flags.0 & hidden.0 != 0 || !self.session.login.is_authenticated() {
            return;
        }
        let micros = self.server.context.clock.machine_micros();
        let (seconds, rest) = (micros / 1_000_000, micros % 1_000_000);
        let mut line =
            format!("+{seconds}.{rest:06} [{} {}]", self.session.database, self.session.client.addr);
        let secrets = if entry.name == "migrate" { secret_positions(args) } else { Vec::new() };
        for (at, arg) in args.iter().enumerate() {
            let arg = if secrets.binary_search(&at).is_ok() { b"(redacted)" } else { arg };
            let _ = write!(line, " \"{}\"", arg.escape_ascii().to_string().replace("\\'", "'"));
        }
        line.push_str("\r\n");
        let limit = self.server.context.config.live().client_output_buffer_limit.pubsub.hard;
        self.server.monitors.show(line.as_bytes(), limit);
    }
}
