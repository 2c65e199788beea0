//! A blocking client that speaks frames, and panics where a test cannot go on.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::{Frame, FrameDecoder};

/// Longest wait for anything.
pub const LIMIT: Duration = Duration::from_secs(30);

/// Connects to a server on this machine.
pub fn connect(port: u16) -> Client {
    let stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    stream.set_nodelay(true).expect("no delay");
    Client { stream, decoder: FrameDecoder::default(), unread: Vec::new() }
}

/// One read that no signal ends. On a socket with a timeout, the exit of any test's child process may interrupt the call.
pub fn read_some(mut from: impl Read, buffer: &mut [u8]) -> std::io::Result<usize> {
    loop {
        match from.read(buffer) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

/// A connection.
pub struct Client {
    /// For tests that shut it down or change its timeouts.
    pub stream: TcpStream,
    decoder: FrameDecoder,
    unread: Vec<u8>,
}

impl Client {
    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the node takes bytes");
    }

    /// The next frame; `None`: the node has closed the connection.
    #[expect(clippy::should_implement_trait, reason = "it blocks and panics, which an iterator should not")]
    pub fn next(&mut self) -> Option<Frame> {
        let mut chunk = [0; 64 << 10];
        loop {
            let (used, frame) = self.decoder.decode(&self.unread).expect("well-formed frames");
            self.unread.drain(..used);
            if frame.is_some() {
                return frame;
            }
            match read_some(&mut self.stream, &mut chunk) {
                Ok(0) => return None,
                Ok(count) => self.unread.extend_from_slice(&chunk[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("no frame: {error}"),
            }
        }
    }

    /// One request, its words split at spaces, and its reply as text.
    pub fn ask(&mut self, line: &str) -> String {
        let args: OwnedArgs = line.split(' ').collect();
        self.send(args.encoded());
        self.next().map_or("closed".into(), |frame| frame.to_string())
    }
}
