//! The commands of an append-only file, one after another. Lines that begin with `#` are Redis's timestamps.

use std::io::Read;

use slotcast_wire::args::Args;
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};

const READ_BYTES: u64 = 1 << 20;

/// What comes next in a file.
pub enum Next<'a> {
    /// A whole command.
    Command(Args<'a>),
    /// Nothing.
    End,
    /// Part of a command, and then nothing.
    Truncated,
}

/// Reads commands; it holds one of them and a chunk of the file at a time.
pub struct Commands<R> {
    from: R,
    buffer: Vec<u8>,
    /// Where in the buffer the next command begins.
    at: usize,
    /// Where in the file the buffer begins.
    offset: u64,
    parser: RequestParser,
    request: Request,
}

impl<R: Read> Commands<R> {
    /// `from` stands at byte `offset` of its file.
    pub fn new(from: R, offset: u64) -> Self {
        let (parser, request) = Default::default();
        Self { from, buffer: Vec::new(), at: 0, offset, parser, request }
    }

    /// Where in the file the next command begins.
    pub fn position(&self) -> u64 {
        self.offset + self.at as u64
    }

    /// An error: the file is damaged at [`Commands::position`], or cannot be read.
    pub fn read(&mut self) -> Result<Next<'_>, String> {
        loop {
            let rest = &self.buffer[self.at..];
            let parsed = match rest.first() {
                None => Parsed::Incomplete,
                Some(b'#') => {
                    let end = rest.iter().position(|byte| *byte == b'\n');
                    end.map_or(Parsed::Incomplete, |end| Parsed::Blank(end + 1))
                }
                Some(b'*') => {
                    let parsed = self.parser.parse(rest, &Limits::TRUSTED, &mut self.request);
                    parsed.map_err(|error| format!("it is damaged ({})", error.to_string().escape_debug()))?
                }
                Some(_) => return Err("it is damaged: no command begins there".into()),
            };
            match parsed {
                Parsed::Blank(length) => self.at += length,
                Parsed::Request(length) => {
                    let start = self.at;
                    self.at += length;
                    return Ok(Next::Command(self.request.args(&self.buffer[start..])));
                }
                Parsed::Incomplete if self.fill()? => {}
                Parsed::Incomplete if self.buffer.is_empty() => return Ok(Next::End),
                Parsed::Incomplete => return Ok(Next::Truncated),
            }
        }
    }

    /// Whether the file had more.
    fn fill(&mut self) -> Result<bool, String> {
        self.offset = self.position();
        self.buffer.drain(..std::mem::take(&mut self.at));
        let read = self.from.by_ref().take(READ_BYTES).read_to_end(&mut self.buffer);
        Ok(read.map_err(|error| format!("it cannot be read: {error}"))? > 0)
    }
}
