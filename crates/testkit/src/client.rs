//! The RESP client of tests, over a blocking stream or one of tokio's. Methods without a `Result` panic where a test cannot go on.

use std::io::{self, BufRead, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::{Frame, FrameDecoder};
use tokio::io::AsyncReadExt;

/// Longest wait for anything.
pub const LIMIT: Duration = Duration::from_secs(30);
/// Bytes that are read at once.
const CHUNK: usize = 64 << 10;
/// The least room for a read under tokio. It is small because each frame that is taken moves the rest of the buffer.
const ASYNC_CHUNK: usize = 4 << 10;

/// Connects to a server on this machine.
pub fn connect(port: u16) -> Client {
    Client::open(([127, 0, 0, 1], port), LIMIT).expect("a connection")
}

/// Sends text to a server on this machine, and returns all that it answers until it closes the connection.
pub fn exchange(port: u16, text: &str, patience: Duration) -> io::Result<String> {
    let mut stream = Client::open(([127, 0, 0, 1], port), patience)?.stream;
    stream.write_all(text.as_bytes())?;
    io::read_to_string(stream)
}

/// The number that a text of INFO has under a name.
#[track_caller]
pub fn figure(text: &str, name: &str) -> usize {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok());
    value.unwrap_or_else(|| panic!("no {name} in {text}"))
}

/// One read that no signal ends. On a socket with a timeout, the exit of any test's child process may interrupt the call.
pub fn read_some(mut from: impl Read, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        match from.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => return read,
        }
    }
}

/// A connection.
pub struct Client<S = TcpStream> {
    /// For tests that write to it, shut it down or change its timeouts.
    pub stream: S,
    decoder: FrameDecoder,
    unread: Vec<u8>,
}

impl<S> Client<S> {
    /// Over a stream that is connected.
    pub fn over(stream: S) -> Self {
        Client { stream, decoder: FrameDecoder::default(), unread: Vec::new() }
    }

    /// Whether bytes have arrived beyond the frames that were taken.
    pub fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    fn decode(&mut self) -> io::Result<Option<Frame>> {
        let (used, frame) = self.decoder.decode(&self.unread).map_err(io::Error::other)?;
        self.unread.drain(..used);
        Ok(frame)
    }
}

impl Client<tokio::net::TcpStream> {
    /// The next frame. May be dropped and called again.
    pub async fn receive(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.decode()? {
                return Ok(frame);
            }
            // Left to itself, `read_buf` makes room for 64 bytes.
            self.unread.reserve(ASYNC_CHUNK);
            if self.stream.read_buf(&mut self.unread).await? == 0 {
                return Err(closed());
            }
        }
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "closed")
}

impl<S: Read> Client<S> {
    /// The next frame.
    pub fn frame(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = self.decode()? {
                return Ok(frame);
            }
            self.fill()?;
        }
    }

    /// The next line as it was sent, without its end; empty once the node has closed the connection.
    pub fn line(&mut self) -> io::Result<String> {
        let mut searched = 0;
        let length = loop {
            // `skip_until` is memchr. A line may have many megabytes, so no byte is searched twice.
            searched += (&self.unread[searched..]).skip_until(b'\n')?;
            if self.unread[..searched].ends_with(b"\n") {
                break searched;
            }
            match self.fill() {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break self.unread.len(),
                filled => filled?,
            }
        };
        Ok(self.text(length)?.trim_end().to_owned())
    }

    /// The next bytes, as text.
    pub fn text(&mut self, length: usize) -> io::Result<String> {
        while self.unread.len() < length {
            self.fill()?;
        }
        Ok(String::from_utf8_lossy(self.unread.drain(..length).as_slice()).into_owned())
    }

    fn fill(&mut self) -> io::Result<()> {
        let mut chunk = [0; CHUNK];
        let count = read_some(&mut self.stream, &mut chunk)?;
        self.unread.extend_from_slice(&chunk[..count]);
        if count == 0 { Err(closed()) } else { Ok(()) }
    }
}

impl Client {
    /// Connects. That, and each read, may take `patience`.
    pub fn open(address: impl Into<SocketAddr>, patience: Duration) -> io::Result<Client> {
        let stream = TcpStream::connect_timeout(&address.into(), patience)?;
        stream.set_read_timeout(Some(patience))?;
        stream.set_nodelay(true)?;
        Ok(Client::over(stream))
    }

    /// Sends one request.
    pub fn request(&mut self, words: &[&str]) -> io::Result<()> {
        self.stream.write_all(OwnedArgs::from_iter(words).encoded())
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("the node takes bytes");
    }

    /// The next frame; `None`: the node has closed the connection.
    #[expect(clippy::should_implement_trait, reason = "it blocks and panics, which an iterator should not")]
    pub fn next(&mut self) -> Option<Frame> {
        match self.frame() {
            Ok(frame) => Some(frame),
            Err(error)
                if matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) =>
            {
                None
            }
            Err(error) => panic!("no frame: {error}"),
        }
    }

    /// The next frame as text.
    #[track_caller]
    pub fn reply(&mut self) -> String {
        self.next().expect("a reply").to_string()
    }

    /// One request whose words may hold any bytes, and its reply as text.
    #[track_caller]
    pub fn call(&mut self, words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
        self.send(OwnedArgs::from_iter(words).encoded());
        self.reply()
    }

    /// One request, its words split at spaces, and its reply as text.
    pub fn ask(&mut self, line: &str) -> String {
        let args: OwnedArgs = line.split(' ').collect();
        self.send(args.encoded());
        self.reply_or_closed()
    }

    /// The next frame as text, or `closed`.
    pub fn reply_or_closed(&mut self) -> String {
        self.next().map_or("closed".into(), |frame| frame.to_string())
    }

    /// A number in a section of INFO.
    #[track_caller]
    pub fn figure(&mut self, section: &str, name: &str) -> usize {
        self.request(&["INFO", section]).expect("the node takes bytes");
        let reply = self.next().expect("a reply");
        figure(&String::from_utf8_lossy(reply.as_bytes().expect("a text")), name)
    }
}
