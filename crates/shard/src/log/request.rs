//! Reading a request out of a log entry.

use slotcast_base::version::understood;
use slotcast_command::spec::Command;
use slotcast_command::table;
use slotcast_wire::args::Args;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};

/// Parses a request's RESP bytes as they stand in an entry, and finds its row; `None`: a newer version wrote it.
pub fn parse_logged(encoded: &[u8], request: &mut Request) -> Option<&'static Command> {
    let Ok(Parsed::Request(_)) = RequestParser::default().parse(encoded, &Limits::TRUSTED, request) else {
        return None;
    };
    table::row_of(request.args(encoded)).filter(|command| command.version <= understood())
}

/// Shows the arguments of such a request, whatever its command.
pub fn with_args<R>(encoded: &[u8], look: impl FnOnce(Args<'_>) -> R) -> Option<R> {
    let mut request = Request::default();
    let parsed = RequestParser::default().parse(encoded, &Limits::TRUSTED, &mut request);
    matches!(parsed, Ok(Parsed::Request(_))).then(|| look(request.args(encoded)))
}

/// Whether such a request [may allocate](Command::may_allocate). Only its name is read, which is on its third line.
pub fn may_allocate(encoded: &[u8]) -> bool {
    let named =
        encoded.split(|byte| *byte == b'\n').nth(2).and_then(|name| table::find(name.trim_ascii_end()));
    named.is_some_and(|row| row.may_allocate() || row.subcommands.iter().any(Command::may_allocate))
}
