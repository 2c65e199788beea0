//! One blocking connection, plain or with TLS, that has logged in.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use slotcast_wire::args::OwnedArgs;

use crate::client::failure::{Failure, first_error};
use crate::client::reply::{bulk_head, first_reply};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::{Address, Target};

/// The usual longest wait for a connection, or for further bytes of a reply.
pub const PATIENCE: Duration = Duration::from_secs(20);
/// After this request, reads do not count as uses of their keys.
pub const NO_TOUCH: [&str; 3] = ["CLIENT", "NO-TOUCH", "ON"];
const READ_BYTES: usize = 64 << 10;

trait Stream: Read + Write + Send {
    fn socket(&self) -> &TcpStream;
}

impl Stream for TcpStream {
    fn socket(&self) -> &TcpStream {
        self
    }
}

impl Stream for StreamOwned<ClientConnection, TcpStream> {
    fn socket(&self) -> &TcpStream {
        &self.sock
    }
}

/// A connection that answers in order. As a [`Read`] it gives the bytes behind the last reply.
pub struct Connection {
    stream: Box<dyn Stream>,
    received: Vec<u8>,
    /// How many of these bytes were handed out.
    taken: usize,
    database: u64,
    has_sent_no_touch: bool,
}

impl Connection {
    /// Connects to the target, or to another node of its cluster.
    pub fn open(address: &Address, target: &Target, patience: Duration) -> Result<Self, ServerError> {
        let stream: Box<dyn Stream> = match &target.tls {
            None => Box::new(connect(address, patience)?),
            Some(tls) => match secure(address, &target.address.host, tls, patience) {
                // A cluster's nodes may share a certificate for the name in the URL, or each have one for its own address.
                Err(error) if error.kind == ErrorKind::Certificate && address.host != target.address.host => {
                    secure(address, &address.host, tls, patience)?
                }
                secured => secured?,
            },
        };
        let mut connection =
            Self { stream, received: Vec::new(), taken: 0, database: 0, has_sent_no_touch: false };
        connection.log_in(target)?;
        Ok(connection)
    }

    fn log_in(&mut self, Target { user, password, .. }: &Target) -> Result<(), ServerError> {
        let mut words: Vec<&[u8]> = vec![b"AUTH"];
        words.extend(user.as_deref());
        if words.len() == 1 && password.is_none() {
            return Ok(());
        }
        words.push(password.as_deref().unwrap_or_default());
        match self.command(&words) {
            // REDISCLI_AUTH may be meant for another server; redis-cli goes on too.
            Err(error) if error.kind == ErrorKind::LoginNeedless => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// Changes the longest wait for further bytes.
    pub fn set_patience(&mut self, patience: Duration) -> Result<(), ServerError> {
        self.stream.socket().set_read_timeout(Some(patience)).map_err(ServerError::from)
    }

    /// Whether the socket is open and has no unread bytes. It does not wait.
    pub fn is_idle(&mut self) -> bool {
        let socket = self.stream.socket();
        let peeked = socket.set_nonblocking(true).and_then(|()| socket.peek(&mut [0]));
        socket.set_nonblocking(false).is_ok()
            && peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Sends bytes as they are.
    pub fn send(&mut self, bytes: &[u8]) -> Result<(), ServerError> {
        self.stream.write_all(bytes).and_then(|()| self.stream.flush()).map_err(ServerError::from)
    }

    /// The next reply, which may be an error reply.
    pub fn reply(&mut self) -> Result<OwnedFrame, ServerError> {
        loop {
            let decoded =
                first_reply(&self.received[self.taken..]).map_err(|what| format!("it answers {what}"))?;
            if let Some((reply, length)) = decoded {
                self.taken += length;
                return Ok(reply);
            }
            if let Some((head, length @ READ_BYTES..)) = bulk_head(&self.received[self.taken..]) {
                self.taken += head;
                return self.long_string(length).map_err(ServerError::from);
            }
            self.received.drain(..std::mem::take(&mut self.taken));
            let mut chunk = [0; READ_BYTES];
            match self.stream.read(&mut chunk) {
                Ok(0) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                Ok(count) => self.received.extend_from_slice(&chunk[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reads past the buffer, so that a large value is in memory only once.
    fn long_string(&mut self, length: usize) -> io::Result<OwnedFrame> {
        let mut string = Vec::new();
        string.try_reserve_exact(length)?;
        self.by_ref().take(length as u64).read_to_end(&mut string)?;
        // This fails too if the string was cut short.
        self.read_exact(&mut [0; 2])?;
        Ok(OwnedFrame::BulkString(string))
    }

    /// The next reply, which must be no error.
    pub fn result(&mut self) -> Result<OwnedFrame, ServerError> {
        let reply = self.reply()?;
        match ServerError::of(&reply) {
            Some(error) if error.kind == ErrorKind::LoginNeeded => {
                Err(error.reworded("NOAUTH: it needs a password; set REDISCLI_AUTH, or put one into the URL"))
            }
            Some(error) => Err(error),
            None => Ok(reply),
        }
    }

    /// One request, whose reply must be no error.
    pub fn command<T: AsRef<[u8]>>(&mut self, words: &[T]) -> Result<OwnedFrame, ServerError> {
        self.send(words.iter().collect::<OwnedArgs>().encoded())?;
        self.result()
    }

    /// The same, and whether a failure is worth another attempt.
    pub fn attempt<T: AsRef<[u8]>>(&mut self, words: &[T]) -> Result<OwnedFrame, Failure> {
        let sent = self.send(words.iter().collect::<OwnedArgs>().encoded());
        let reply = sent.and_then(|()| self.reply()).map_err(Failure::Passing)?;
        first_error(std::slice::from_ref(&reply)).map(|()| reply)
    }

    /// Keeps later reads from counting as uses of their keys, if the server allows that.
    pub fn avoid_touching(&mut self) -> Result<(), Failure> {
        if !self.has_sent_no_touch
            && let Err(passing @ Failure::Passing(_)) = self.attempt(&NO_TOUCH)
        {
            return Err(passing);
        }
        self.has_sent_no_touch = true;
        Ok(())
    }

    /// Selects a database, unless it is selected: a cluster refuses SELECT.
    pub fn select(&mut self, database: u64) -> Result<(), Failure> {
        if self.database != database {
            self.attempt(&["SELECT", &database.to_string()])?;
            self.database = database;
        }
        Ok(())
    }
}

impl Read for Connection {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.taken == self.received.len() {
            return self.stream.read(into);
        }
        let count = (&self.received[self.taken..]).read(into)?;
        self.taken += count;
        Ok(count)
    }
}

/// Tries each address that the host has.
fn connect(address: &Address, patience: Duration) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::other("its name has no address"));
    for resolved in (&*address.host, address.port).to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&resolved, patience));
    }
    let socket = connected?;
    socket.set_read_timeout(Some(patience))?;
    socket.set_write_timeout(Some(patience))?;
    socket.set_nodelay(true)?;
    Ok(socket)
}

fn secure(
    address: &Address,
    name: &str,
    config: &Arc<ClientConfig>,
    patience: Duration,
) -> Result<Box<dyn Stream>, ServerError> {
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    let mut tls = ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
    let mut socket = connect(address, patience)?;
    while tls.is_handshaking() {
        tls.complete_io(&mut socket).map_err(|error| ServerError::from(error).about("TLS"))?;
    }
    Ok(Box::new(StreamOwned::new(tls, socket)))
}
