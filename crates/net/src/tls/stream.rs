//! A socket that speaks TLS, with rustls's unbuffered connection: bytes are encrypted and decrypted in a buffer of the
//! thread and go from and to the socket in one piece.
//!
//! What a connection holds itself is bounded, and little: the beginning of a record that has not come in whole, and one
//! write that the socket has not taken. Such a write is reported as written only when the socket has taken all of it, so
//! whoever writes still holds its bytes and counts them against its limits. **That asks one thing of the writer: after
//! "not yet" it comes again with the same bytes**, or with more behind them.
//!
//! The handshake happens by itself with the first read or write, so that a listener never waits for a stranger. Whoever
//! splits a stream uses both halves in one task, since either may have to read and to write.

use std::cell::RefCell;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::ServerName;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{ClientConfig, CommonState, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::tls::failures::Failures;

/// Bytes read at once, a record's beginning from before among them. A handshake message has to fit as well.
const READ_BYTES: usize = 64 << 10;
/// The longest record there may be.
const RECORD_BYTES: usize = 5 + (16 << 10) + 2048;
/// Bytes encrypted at once.
const WRITE_BYTES: usize = 64 << 10;
/// What encrypting adds to them at most: a few heads and sums.
const OVERHEAD: usize = 1 << 10;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; WRITE_BYTES + OVERHEAD].into());
}

/// One end of a connection, as rustls has it.
pub trait End: Send + Unpin {
    /// Which end.
    type Which;
    /// Goes through what has come in.
    fn go_through<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Which>;
    /// What both ends have in common.
    fn state(&self) -> &CommonState;
}

impl End for UnbufferedServerConnection {
    type Which = ServerConnectionData;
    fn go_through<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Which> {
        self.process_tls_records(incoming)
    }
    fn state(&self) -> &CommonState {
        self
    }
}

impl End for UnbufferedClientConnection {
    type Which = ClientConnectionData;
    fn go_through<'c, 'i>(&'c mut self, incoming: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Self::Which> {
        self.process_tls_records(incoming)
    }
    fn state(&self) -> &CommonState {
        self
    }
}

/// See the module's documentation.
pub struct TlsStream<E, S> {
    end: E,
    socket: S,
    peer: IpAddr,
    failures: Arc<Failures>,
    /// The beginning of a record, or of a handshake message.
    begun: Vec<u8>,
    /// Decrypted bytes for which the last reader had no room.
    ahead: Vec<u8>,
    /// Encrypted bytes for the socket, from `sent` on.
    sending: Vec<u8>,
    sent: usize,
    /// Bytes of the writer in `sending` that are not yet reported as written.
    taken: usize,
    /// Nothing more comes in.
    ended: bool,
    /// Something was wrong: rustls is not to be asked again.
    failed: bool,
}

impl<S> TlsStream<UnbufferedServerConnection, S> {
    /// The end that was connected to, by `peer`.
    pub fn accept(
        socket: S,
        peer: IpAddr,
        config: Arc<ServerConfig>,
        failures: Arc<Failures>,
    ) -> io::Result<Self> {
        let end = UnbufferedServerConnection::new(config).map_err(io::Error::other)?;
        Ok(TlsStream::new(end, socket, peer, failures))
    }
}

impl<S> TlsStream<UnbufferedClientConnection, S> {
    /// The end that has connected, to `peer`.
    pub fn connect(
        socket: S,
        peer: IpAddr,
        config: Arc<ClientConfig>,
        failures: Arc<Failures>,
    ) -> io::Result<Self> {
        let name = ServerName::from(peer);
        let end = UnbufferedClientConnection::new(config, name).map_err(io::Error::other)?;
        let mut stream = TlsStream::new(end, socket, peer, failures);
        // The client speaks first.
        stream.go_through(&mut [], &mut ReadBuf::new(&mut []), |_| Ok(0))?;
        Ok(stream)
    }
}

impl<E: End, S> TlsStream<E, S> {
    fn new(end: E, socket: S, peer: IpAddr, failures: Arc<Failures>) -> Self {
        let (begun, ahead, sending) = Default::default();
        Self {
            end,
            socket,
            peer,
            failures,
            begun,
            ahead,
            sending,
            sent: 0,
            taken: 0,
            ended: false,
            failed: false,
        }
    }

    /// What is below.
    pub fn socket(&self) -> &S {
        &self.socket
    }

    /// Memory of what it holds.
    pub fn buffered(&self) -> usize {
        self.begun.capacity() + self.ahead.capacity() + self.sending.capacity()
    }

    /// Lets rustls go through `input`: what it has decrypted goes to `plain`, and what it wants to say to `sending`. `write`
    /// is called once it may encrypt, which is not before the handshake's end. Returns how much of `input` is done with,
    /// and what `write` has returned.
    fn go_through(
        &mut self,
        input: &mut [u8],
        plain: &mut ReadBuf<'_>,
        write: impl FnOnce(WriteTraffic<'_, E::Which>) -> Result<usize, EncryptError>,
    ) -> io::Result<(usize, usize)> {
        let mut done = 0;
        if self.failed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        loop {
            let UnbufferedStatus { discard, state } = self.end.go_through(&mut input[done..]);
            done += discard;
            match state {
                Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                    while let Some(record) = traffic.next_record() {
                        let record = record.map_err(io::Error::other)?;
                        done += record.discard;
                        let room = if self.ahead.is_empty() { plain.remaining() } else { 0 };
                        let (now, later) = record.payload.split_at(room.min(record.payload.len()));
                        plain.put_slice(now);
                        self.ahead.extend_from_slice(later);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(message)) => encode(message, &mut self.sending)?,
                // It is on its way, in order.
                Ok(ConnectionState::TransmitTlsData(sent)) => sent.done(),
                Ok(ConnectionState::PeerClosed) => self.ended = true,
                Ok(ConnectionState::BlockedHandshake) => return Ok((done, 0)),
                Ok(ConnectionState::WriteTraffic(traffic)) => {
                    return Ok((done, write(traffic).map_err(io::Error::other)?));
                }
                Ok(_) => return Err(io::ErrorKind::BrokenPipe.into()),
                Err(error) => {
                    self.failed = true;
                    self.failures.note(self.peer, &error);
                    // What is wrong, for the peer. Nothing more may be gone through.
                    while self.end.state().wants_write()
                        && let Ok(ConnectionState::EncodeTlsData(alert)) =
                            self.end.go_through(&mut input[done..]).state
                    {
                        encode(alert, &mut self.sending)?;
                    }
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            }
        }
    }
}

/// Puts a message of rustls's own behind what is to be sent.
fn encode<W>(mut message: EncodeTlsData<'_, W>, out: &mut Vec<u8>) -> io::Result<()> {
    let start = out.len();
    if let Err(EncodeError::InsufficientSize(size)) = message.encode(&mut []) {
        out.resize(start + size.required_size, 0);
        message.encode(&mut out[start..]).map_err(io::Error::other)?;
    }
    Ok(())
}

impl<E: End, S: AsyncRead + AsyncWrite + Unpin> TlsStream<E, S> {
    /// Agrees with the peer on who they are and how they encrypt, if that isn't done yet.
    pub fn poll_handshake(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.end.state().is_handshaking() {
            ready!(self.poll_send(task))?;
            ready!(self.poll_take(task, &mut ReadBuf::new(&mut [])))?;
            if self.ended {
                return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
            }
        }
        Poll::Ready(Ok(()))
    }

    /// Sends what is encrypted.
    fn poll_send(&mut self, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.sent < self.sending.len() {
            let sent = ready!(Pin::new(&mut self.socket).poll_write(task, &self.sending[self.sent..]))?;
            if sent == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += sent;
        }
        if self.sent > 0 {
            (self.sending, self.sent) = (Vec::new(), 0);
        }
        Poll::Ready(Ok(()))
    }

    /// Reads once and decrypts what has come in whole.
    fn poll_take(&mut self, task: &mut Context<'_>, plain: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        SCRATCH.with_borrow_mut(|scratch| {
            let begun = self.begun.len();
            let end = (begun + plain.remaining().max(RECORD_BYTES)).min(READ_BYTES);
            if begun >= end {
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a message without an end",
                )));
            }
            let mut read = ReadBuf::new(&mut scratch[begun..end]);
            ready!(Pin::new(&mut self.socket).poll_read(task, &mut read))?;
            let count = read.filled().len();
            if count == 0 {
                self.ended = true;
                return Poll::Ready(Ok(()));
            }
            scratch[..begun].copy_from_slice(&self.begun);
            let input = &mut scratch[..begun + count];
            let gone_through = self.go_through(input, plain, |_| Ok(0));
            if gone_through.is_err() {
                // The alert, if the socket takes it now.
                let _ = self.poll_send(task);
            }
            let (done, _) = gone_through?;
            if done < input.len() {
                self.begun.clear();
                self.begun.extend_from_slice(&input[done..]);
            } else if begun > 0 {
                self.begun = Vec::new();
            }
            Poll::Ready(Ok(()))
        })
    }

    /// Encrypts what `write` asks for; it leaves at once if nothing is before it, as far as the socket takes it.
    fn encrypt(
        &mut self,
        task: &mut Context<'_>,
        write: impl FnOnce(WriteTraffic<'_, E::Which>, &mut [u8]) -> Result<usize, EncryptError>,
    ) -> io::Result<()> {
        SCRATCH.with_borrow_mut(|scratch| {
            let mut begun = std::mem::take(&mut self.begun);
            let gone_through =
                self.go_through(&mut begun, &mut ReadBuf::new(&mut []), |traffic| write(traffic, scratch));
            self.begun = begun;
            let (_, length) = gone_through?;
            let mut sent = 0;
            if self.sending.is_empty()
                && let Poll::Ready(written) = Pin::new(&mut self.socket).poll_write(task, &scratch[..length])
            {
                sent = written?;
            }
            self.sending.extend_from_slice(&scratch[sent..length]);
            Ok(())
        })
    }
}

impl<E: End, S: AsyncRead + AsyncWrite + Unpin> AsyncRead for TlsStream<E, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        if self.ahead.is_empty() {
            ready!(self.poll_handshake(task))?;
        }
        // What rustls itself still has to say, if no writer sees to it. Reading never waits for it: the peer may not read
        // before it is read.
        if self.taken == 0
            && let Poll::Ready(sent) = self.poll_send(task)
        {
            sent?;
        }
        loop {
            if !self.ahead.is_empty() {
                let count = self.ahead.len().min(buf.remaining());
                buf.put_slice(&self.ahead[..count]);
                self.ahead.drain(..count);
                if self.ahead.is_empty() {
                    self.ahead = Vec::new();
                }
            }
            if buf.filled().len() > before || buf.remaining() == 0 || self.ended {
                return Poll::Ready(Ok(()));
            }
            ready!(self.poll_take(task, buf))?;
        }
    }
}

impl<E: End, S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TlsStream<E, S> {
    /// See the module's documentation on what it asks of the caller.
    fn poll_write(mut self: Pin<&mut Self>, task: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_handshake(task))?;
        ready!(self.poll_send(task))?;
        if self.taken == 0 && !bytes.is_empty() {
            let bytes = &bytes[..bytes.len().min(WRITE_BYTES)];
            self.encrypt(task, |mut traffic, out| traffic.encrypt(bytes, out))?;
            self.taken = bytes.len();
            ready!(self.poll_send(task))?;
        }
        Poll::Ready(Ok(std::mem::take(&mut self.taken)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(task))?;
        Pin::new(&mut self.socket).poll_flush(task)
    }

    /// Says that nothing more comes.
    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.sending.is_empty() && !self.end.state().is_handshaking() {
            self.encrypt(task, |mut traffic, out| traffic.queue_close_notify(out))?;
        }
        ready!(self.poll_send(task))?;
        Pin::new(&mut self.socket).poll_shutdown(task)
    }
}

#[cfg(test)]
mod tests {
    use slotcast_testkit::authority::{Authority, directory};
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};

    use super::*;
    use crate::tls::Settings;
    use crate::tls::certificates::Certificates;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    fn node(name: &str, believes: &Authority, signed_by: &Authority) -> Certificates {
        let me = signed_by.sign(name);
        let settings = Settings {
            cert_file: me.certificate,
            key_file: me.key,
            ca_cert_file: believes.file.clone(),
            ..Settings::default()
        };
        Certificates::load(&settings, believes.file == signed_by.file).unwrap()
    }

    type Ends = (
        TlsStream<UnbufferedClientConnection, DuplexStream>,
        TlsStream<UnbufferedServerConnection, DuplexStream>,
    );

    /// A connection whose socket holds `room` bytes.
    fn connect(client: &Certificates, server: &Certificates, room: usize) -> Ends {
        let (near, far) = duplex(room);
        let connect = client.now().nodes.as_ref().unwrap().connect.clone();
        (
            TlsStream::connect(near, PEER, connect, Arc::default()).unwrap(),
            TlsStream::accept(far, PEER, server.now().clients.clone(), Arc::default()).unwrap(),
        )
    }

    #[tokio::test]
    async fn all_bytes_arrive_in_order_however_little_the_socket_holds() {
        let ca = Authority::new(&directory("stream"), "ca");
        let (one, other) = (node("one", &ca, &ca), node("other", &ca, &ca));
        let sent: Vec<u8> = (0..700_000u32).flat_map(|n| n.to_be_bytes()).collect();
        for room in [7, 1000, 20_000, 1 << 20] {
            let length = sent.len().min(room * 2000);
            let (client, server) = connect(&one, &other, room);
            let mut halves = [split_boxed(client), split_boxed(server)].into_iter();
            let ((mut a, mut b), (mut c, mut d)) = (halves.next().unwrap(), halves.next().unwrap());
            let mut received = [vec![0; length], vec![0; length]];
            let [forth, back] = &mut received;
            let (w, x, y, z) = tokio::join!(
                b.write_all(&sent[..length]),
                c.read_exact(forth),
                d.write_all(&sent[..length]),
                a.read_exact(back)
            );
            assert!(w.is_ok() && x.is_ok() && y.is_ok() && z.is_ok());
            assert!(received.iter().all(|received| received[..] == sent[..length]), "{room}");
            let mut rest = [0; 9];
            let (shut, end) = tokio::join!(b.shutdown(), c.read(&mut rest));
            assert!(shut.is_ok() && end.unwrap() == 0, "the end is told");
        }
    }

    type Halves = (Box<dyn AsyncRead + Unpin>, Box<dyn AsyncWrite + Unpin>);

    fn split_boxed(stream: impl AsyncRead + AsyncWrite + Unpin + 'static) -> Halves {
        let (read, write) = split(stream);
        (Box::new(read), Box::new(write))
    }

    #[tokio::test]
    async fn an_idle_connection_and_a_peer_that_does_not_read_hold_little() {
        let ca = Authority::new(&directory("idle"), "ca");
        let (one, other) = (node("one", &ca, &ca), node("other", &ca, &ca));
        let (mut client, mut server) = connect(&one, &other, 100_000);
        let mut byte = [0];
        let (written, read) = tokio::join!(client.write_all(b"x"), server.read_exact(&mut byte));
        assert!(written.is_ok() && read.is_ok());
        assert_eq!(server.buffered(), 0);
        let mut task = Context::from_waker(std::task::Waker::noop());
        let long = vec![0; 1 << 20];
        let mut taken = 0;
        while let Poll::Ready(written) = Pin::new(&mut server).poll_write(&mut task, &long[taken..]) {
            taken += written.unwrap();
        }
        assert!(
            taken < 200_000 && server.buffered() < 2 * (WRITE_BYTES + OVERHEAD),
            "{taken} {}",
            server.buffered()
        );
    }

    #[tokio::test]
    async fn both_ends_say_why_they_don_t_trust_each_other() {
        let dir = directory("strangers");
        let (ours, theirs) = (Authority::new(&dir, "ours"), Authority::new(&dir, "theirs"));
        let (one, stranger) = (node("one", &ours, &ours), node("stranger", &theirs, &theirs));
        let refusals = |client: &Certificates, server: &Certificates| {
            let (mut client, mut server) = connect(client, server, 1 << 20);
            async move {
                let (mut byte, mut other) = ([0], [0]);
                let (near, far) = tokio::join!(client.read_exact(&mut byte), server.read_exact(&mut other));
                (near.unwrap_err().to_string(), far.unwrap_err().to_string())
            }
        };
        let (near, far) = refusals(&stranger, &one).await;
        assert!(near.contains("UnknownIssuer") && far.contains("UnknownCA"), "{near}, {far}");
        // It believes us, but can't show what we believe.
        let mixed = node("mixed", &ours, &theirs);
        let (near, far) = refusals(&one, &mixed).await;
        assert!(near.contains("UnknownIssuer") && far.contains("UnknownCA"), "{near}, {far}");
    }

    #[tokio::test]
    async fn garbage_ends_it() {
        let ca = Authority::new(&directory("garbage"), "ca");
        let one = node("one", &ca, &ca);
        for garbage in
            [&b"PING\r\n"[..], &[22, 3, 1, 255, 255], &[22, 3, 1, 0, 4, 1, 255, 255, 255], &[0; 300]]
        {
            let (mut near, far) = duplex(1000);
            let mut server = TlsStream::accept(far, PEER, one.now().clients.clone(), Arc::default()).unwrap();
            near.write_all(garbage).await.unwrap();
            near.shutdown().await.unwrap();
            assert!(server.read_u8().await.is_err(), "{garbage:?}");
        }
    }
}
