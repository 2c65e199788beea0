//! Reading a request out of a log entry.

use slotcast_base::version::understood;
use slotcast_command::spec::Command;
use slotcast_command::table;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};

/// Parses a request's RESP bytes as they stand in an entry, and finds its row; `None`: a newer version wrote it.
pub fn parse_logged(encoded: &[u8], request: &mut Request) -> Option<&'static Command> {
    let Ok(Parsed::Request(_)) = RequestParser::default().parse(encoded, &Limits::TRUSTED, request) else {
        return None;
    };
    table::row_of(request.args(encoded)).filter(|command| command.version <= understood())
}
