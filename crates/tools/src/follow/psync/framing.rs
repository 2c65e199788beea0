//! Finds the commands in a master's replication stream. It does no I/O.

use slotcast_wire::args::Args;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};

/// Remembers how far it has read an incomplete command.
#[derive(Default)]
pub struct Framing {
    parser: RequestParser,
    request: Request,
}

impl Framing {
    /// How long the incomplete command is at least, by the lengths that it has announced.
    pub fn announced(&self) -> usize {
        self.parser.known()
    }

    /// Passes on each whole command with its length, or `None` for an empty line, which counts for the offset too. Returns how many
    /// bytes these took; the next call must begin with the rest.
    pub fn parse(
        &mut self,
        bytes: &[u8],
        mut take: impl FnMut(Option<Args<'_>>, usize) -> Result<(), String>,
    ) -> Result<usize, String> {
        let damaged = |why: &str| format!("the source's stream cannot be read: {}", why.escape_debug());
        let mut rest = bytes;
        loop {
            if !matches!(rest.first(), None | Some(b'*' | b'\r' | b'\n')) {
                return Err(damaged("it has something that is no command"));
            }
            let parsed = self.parser.parse(rest, &Limits::TRUSTED, &mut self.request);
            let (command, length) = match parsed.map_err(|error| damaged(&error.to_string()))? {
                Parsed::Incomplete => return Ok(bytes.len() - rest.len()),
                Parsed::Blank(length) => (None, length),
                Parsed::Request(length) => (Some(self.request.args(rest)), length),
            };
            take(command, length)?;
            rest = &rest[length..];
        }
    }
}
