//! The bus over mutual TLS (`tls-cluster`): both ends show a certificate that our CA has signed, and nothing else is read
//! before that.
//!
//! A connection is handed on before its handshake, which then happens with the first byte that is read or written: so
//! whoever accepts never waits for a stranger, and what bounds the first words in time bounds the handshake too.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::net::{TcpListener, TcpStream};

use crate::bus::transport::{Halves, Incoming, Listener, Transport, listen};
use crate::tls::certificates::{Certificates, NodeConfigs};
use crate::tls::stream::TlsStream;

/// See the module's documentation.
pub struct Tls {
    /// What this node shows, and whom it believes.
    pub certificates: Arc<Certificates>,
}

struct TlsListener {
    listener: TcpListener,
    certificates: Arc<Certificates>,
}

impl Transport for Tls {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let (listener, certificates) = (listen(addr)?, self.certificates.clone());
            Ok(Box::new(TlsListener { listener, certificates }) as Box<dyn Listener>)
        })
    }

    fn connect(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Halves>> {
        Box::pin(async move {
            let (stream, failures) = (TcpStream::connect(addr).await?, self.certificates.failures.clone());
            stream.set_nodelay(true)?;
            let config = between_nodes(&self.certificates, |nodes| nodes.connect.clone())?;
            Ok(halves(TlsStream::connect(stream, addr.ip(), config, failures)?))
        })
    }
}

impl Listener for TlsListener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            stream.set_nodelay(true)?;
            let config = between_nodes(&self.certificates, |nodes| nodes.accept.clone())?;
            let (failures, at) = (self.certificates.failures.clone(), stream.local_addr()?.ip());
            Ok(Incoming { halves: halves(TlsStream::accept(stream, from.ip(), config, failures)?), from, at })
        })
    }
}

fn between_nodes<T>(certificates: &Certificates, take: impl Fn(&NodeConfigs) -> T) -> io::Result<T> {
    certificates.now().nodes.as_ref().map(take).ok_or_else(|| io::Error::other("tls-cluster is no"))
}

fn halves(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Halves {
    let (read, write) = split(stream);
    (Box::new(read), Box::new(write))
}
