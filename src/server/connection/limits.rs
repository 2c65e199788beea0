//! The limits on what one connection may send and hold.

use slotcast_session::shared::holdings::Holdings;
use slotcast_wire::args::Span;
use slotcast_wire::request::Limits;
use tracing::info;

use crate::server::connection::Connection;
use crate::server::connection::input::Input;

/// Arguments that a request may announce after the login, as in Redis. `proto-max-bulk-len` ends a request long before.
const MAX_ARGUMENTS: usize = i32::MAX as usize;

impl Connection {
    /// Whether the connection has to close for its waiting requests; the log is told.
    pub(super) fn exceeds_input_limit(&self) -> bool {
        let exceeds = self.received() as u64 > self.server.context.config.live().client_query_buffer_limit;
        if exceeds {
            self.log_closing("its waiting requests exceed client-query-buffer-limit");
        }
        exceeds
    }

    #[cold]
    pub(super) fn log_closing(&self, why: &str) {
        info!(client = self.session.client.id, addr = %self.session.client.addr, "client closed: {why}");
    }

    /// Lets the others know what it holds, if that has changed.
    pub(super) fn count_memory(&mut self, waiter: usize) {
        let received = self.renaming.as_ref().map(|renaming| &renaming.received);
        let holdings = Holdings {
            own: size_of::<Self>() + self.socket.bytes() + self.bytes_of_spans(),
            input: self.received(),
            input_free: self.input.free() + received.map_or(0, Input::free),
            output: self.held_output() + self.input.replies_len(),
            transaction: self.session.transaction.bytes(),
            waiter,
            names: self.session.bytes_of_names(),
        };
        if holdings != self.holdings {
            let grows = holdings.total() > self.holdings.total();
            self.holdings = holdings;
            self.session.client.hold(holdings);
            if grows {
                self.server.close_largest_clients();
            }
        }
    }

    /// The overhead of an unfinished request's arguments, beyond the number that is granted to any client.
    fn bytes_of_spans(&self) -> usize {
        let parser = self.renaming.as_ref().map_or(&self.parser, |renaming| &renaming.parser);
        parser.arguments().saturating_sub(Limits::DEFAULT.max_args) * size_of::<Span>()
    }

    pub(super) fn limits(&self) -> Limits {
        let live = self.server.context.config.live();
        let limits = Limits { max_bulk: live.proto_max_bulk_len as usize, ..Limits::DEFAULT };
        if self.session.login.is_authenticated() {
            Limits { max_args: MAX_ARGUMENTS, ..limits }
        } else {
            limits.unauthenticated()
        }
    }
}
