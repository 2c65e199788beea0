//! A client's socket, with TLS or without. Both are read and written alike; without, it costs one branch that is always
//! taken the same way. A simulation brings a [`Wire`] instead.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context as TaskContext, Poll, Waker, ready};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use rustls::server::UnbufferedServerConnection;
use slotcast_net::tls::stream::TlsStream;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// A socket over which a client speaks TLS.
pub type Secure = TlsStream<UnbufferedServerConnection, TcpStream>;

/// How often a wait that may last for ever looks whether its client is still there, if that cannot be told otherwise.
pub(crate) const ABANDONED_CHECK: Duration = Duration::from_secs(1);

/// What stands in for a socket in a simulation.
pub trait Wire: AsyncRead + AsyncWrite + Send + Sync + Unpin {
    /// Whether the client has closed its end.
    fn is_abandoned(&self) -> bool;
}

/// A client that has connected.
pub enum Accepted {
    /// At a TCP port.
    Tcp(std::net::TcpStream),
    /// At the Unix socket. Reading, writing and closing are the same calls for both kinds of socket. So connections need no second
    /// kind, and no branch for it; only addresses and TCP's options must not be asked for.
    Unix(std::net::TcpStream),
    /// In a simulation.
    Simulated(Box<dyn Wire>),
}

/// An open port.
pub trait Listener: Send {
    /// Takes the next client.
    fn poll_accept(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<Accepted>>;

    /// Closes the next client's connection, even if no task has been told of it yet. It is an error if none waits.
    fn discard(&mut self) -> io::Result<()>;
}

impl Listener for TcpListener {
    fn poll_accept(&mut self, task: &mut TaskContext<'_>) -> Poll<io::Result<Accepted>> {
        let (stream, _) = ready!(TcpListener::poll_accept(self, task))?;
        Poll::Ready(stream.into_std().map(Accepted::Tcp))
    }

    fn discard(&mut self) -> io::Result<()> {
        SockRef::from(&*self).accept().map(drop)
    }
}

/// See the module's documentation.
pub enum Socket {
    /// Bytes as they are.
    Plain(TcpStream),
    /// Encrypted ones.
    Secure(Box<Secure>),
    /// Bytes that never leave the process.
    Simulated(Box<dyn Wire>),
    /// One of the others, to which its connection's task also writes [beside a wait](super::held_pushes).
    Shared(Arc<Mutex<Socket>>),
}

impl Socket {
    /// The same socket, able to have a [second handle](Socket::second_handle).
    pub(super) fn shared(self) -> Self {
        if matches!(self, Self::Shared(_)) { self } else { Self::Shared(Arc::new(Mutex::new(self))) }
    }

    /// Another handle, if it is shared.
    pub(super) fn second_handle(&self) -> Option<Self> {
        if let Self::Shared(socket) = self { Some(Self::Shared(socket.clone())) } else { None }
    }

    /// Takes what has arrived.
    #[inline]
    pub fn poll_read(
        &mut self,
        task: &mut TaskContext<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(stream) => Pin::new(stream).poll_read(task, buffer),
            Self::Secure(stream) => Pin::new(&mut **stream).poll_read(task, buffer),
            Self::Simulated(wire) => Pin::new(wire).poll_read(task, buffer),
            Self::Shared(socket) => socket.lock().poll_read(task, buffer),
        }
    }

    /// Sends as much as can be sent. After "not yet" the same bytes have to come again, or more of them (`tls::stream`).
    #[inline]
    pub fn poll_write(&mut self, task: &mut TaskContext<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self {
            Self::Plain(stream) => Pin::new(stream).poll_write(task, bytes),
            Self::Secure(stream) => Pin::new(&mut **stream).poll_write(task, bytes),
            Self::Simulated(wire) => Pin::new(wire).poll_write(task, bytes),
            Self::Shared(socket) => socket.lock().poll_write(task, bytes),
        }
    }

    /// Memory it takes beyond itself.
    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Plain(_) | Self::Simulated(_) => 0,
            Self::Secure(stream) => size_of::<Secure>() + stream.buffered(),
            Self::Shared(socket) => size_of::<Self>() + socket.lock().bytes(),
        }
    }

    /// Looks at the system's socket, or at what stands in for it.
    fn with_stream<R>(&self, look: impl FnOnce(Result<&TcpStream, &dyn Wire>) -> R) -> R {
        match self {
            Self::Plain(stream) => look(Ok(stream)),
            Self::Secure(stream) => look(Ok(stream.socket())),
            Self::Simulated(wire) => look(Err(&**wire)),
            Self::Shared(socket) => socket.lock().with_stream(look),
        }
    }

    /// Whether the client has closed its end, as of now.
    pub fn is_abandoned(&self) -> bool {
        self.with_stream(|stream| stream.map_or_else(|wire| wire.is_abandoned(), Self::has_ended))
    }

    fn has_ended(stream: &TcpStream) -> bool {
        let peek = || SockRef::from(stream).peek(&mut [MaybeUninit::uninit()]);
        match peek() {
            Ok(0) => true,
            // It has sent more requests, and may have closed behind them.
            Ok(_) => {
                let ready = stream.ready(Interest::READABLE).now_or_never();
                ready.is_some_and(|ready| ready.is_ok_and(|ready| ready.is_read_closed()))
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // From here on readiness means news. The second peek keeps the readiness of bytes that have come since the first.
                let _ = stream.try_io(Interest::READABLE, peek);
                false
            }
            Err(_) => true,
        }
    }

    /// Whether the client's system has refused what was sent.
    pub fn is_reset(&self) -> bool {
        self.with_stream(|stream| stream.is_ok_and(|stream| SockRef::from(stream).peer_addr().is_err()))
    }

    /// Whether bytes have arrived that were not read.
    pub fn has_unread(&self) -> bool {
        let peek = |stream: &TcpStream| SockRef::from(stream).peek(&mut [MaybeUninit::uninit()]);
        self.with_stream(|stream| stream.is_ok_and(|stream| peek(stream).is_ok_and(|count| count > 0)))
    }

    /// Ends when bytes have arrived that were not read, or the client has closed its end; in a simulation never.
    pub async fn arrival(&self) {
        while !self.is_abandoned() && !self.has_unread() {
            poll_fn(|task| {
                self.with_stream(|stream| {
                    stream.map_or(Poll::Pending, |stream| stream.poll_read_ready(task).map(drop))
                })
            })
            .await;
        }
    }

    /// Ends when the client has closed its end.
    pub async fn gone(&self) {
        while !self.is_abandoned() {
            poll_fn(|task| {
                self.with_stream(|stream| {
                    stream.map_or(Poll::Ready(()), |stream| stream.poll_read_ready(task).map(drop))
                })
            })
            .await;
            if self.is_abandoned() {
                return;
            }
            // More requests, which wait.
            sleep(ABANDONED_CHECK).await;
        }
    }

    /// The socket that was [shared](Socket::shared), if this is its last handle.
    pub(super) fn unshared(self) -> Self {
        let Self::Shared(socket) = self else { return self };
        Arc::try_unwrap(socket).map_or_else(Self::Shared, Mutex::into_inner)
    }

    /// Tells the client that nothing more comes, as far as the socket takes it at once: with TLS a mere end could be an
    /// attacker's.
    pub fn close(mut self) {
        if let Self::Secure(stream) = &mut self {
            let _ = Pin::new(&mut **stream).poll_shutdown(&mut TaskContext::from_waker(Waker::noop()));
        }
    }
}
