//! Accepting connections and starting a task for each.

use std::io::{self, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::time::Millis;
use slotcast_event_loop::class::Class;
use slotcast_event_loop::spawn;
use slotcast_session::Session;
use slotcast_session::shared::clients::Client;
use slotcast_topology::PortKind;
use slotcast_wire::reply::{Proto, Reply};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::server::Server;
use crate::server::admin::sentinel;
use crate::server::connection::Connection;
use crate::server::connection::socket;

/// Pause after accepting failed (no file descriptors left, most likely).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A client that has connected.
pub struct Accepted {
    pub(super) stream: std::net::TcpStream,
    pub(super) port: PortKind,
    /// It has come to the Unix socket.
    pub(super) is_unix: bool,
}

/// Accepts until the node closes the port.
pub async fn accept(listener: TcpListener, port: PortKind, server: Arc<Server>) {
    let listener = &listener;
    let next = || async move {
        Ok(Accepted { stream: listener.accept().await?.0.into_std()?, port, is_unix: false })
    };
    serve_each(SockRef::from(listener), port, next, &server).await;
}

/// The same with any kind of listener.
pub(super) async fn serve_each<F: Future<Output = io::Result<Accepted>>>(
    listener: SockRef<'_>,
    port: PortKind,
    accept: impl Fn() -> F,
    server: &Arc<Server>,
) {
    let mut has_failed = false;
    let mut closings = server.fence.closings();
    loop {
        let accepted = tokio::select! {
            biased;
            Ok(()) = closings.changed() => {
                discard_backlog(&listener, server.context.config.startup.tcp_backlog);
                continue;
            }
            () = server.drain.port_closed(port) => return,
            accepted = accept() => accepted,
        };
        let accepted = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !std::mem::replace(&mut has_failed, true) {
                    warn!(%error, "cannot accept a connection");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        server.context.metrics.connections_received.add(1);
        has_failed = false;
        if let Err(error) = serve(accepted, server, &closings) {
            debug!(%error, "a connection was gone before it was served");
        }
    }
}

/// Closes the connections that the kernel has accepted while the node stood still. They may hold old requests too.
fn discard_backlog(listener: &SockRef<'_>, length: u32) {
    for _ in 0..=length {
        if listener.accept().is_err_and(|error| error.kind() != io::ErrorKind::ConnectionAborted) {
            return;
        }
    }
}

/// A new socket has room for one line.
fn refuse(mut stream: std::net::TcpStream) {
    let mut bytes = Vec::new();
    Reply::new(&mut bytes, Proto::Resp2).error("ERR max number of clients reached");
    let _ = stream.write_all(&bytes);
}

/// Starts serving an accepted connection.
fn serve(accepted: Accepted, server: &Arc<Server>, closings: &watch::Receiver<Millis>) -> io::Result<()> {
    let live = server.context.config.live();
    if !server.context.clients.has_room(live.maxclients) {
        server.context.metrics.connections_rejected.add(1);
        // It would have to agree on TLS first to understand a word.
        if !accepted.port.tls {
            refuse(accepted.stream);
        }
        return Ok(());
    }
    let stream = TcpStream::from_std(accepted.stream)?;
    let register = |addr, local_addr| {
        let client = server.context.clients.register(addr, local_addr, server.context.clock.now());
        client.profile.lock().port = accepted.port;
        // The fence may have closed between the accept and now.
        if closings.has_changed().unwrap_or(false) {
            client.kill();
        }
        client
    };
    if accepted.is_unix {
        // For whatever goes by addresses it is a client on this machine, at the node's port.
        let here = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let startup = &server.context.config.startup;
        let client = register(here(0), here(startup.port));
        client.profile.lock().unix_socket = Some(startup.unixsocket.as_str().into());
        begin(server, socket::Socket::Plain(stream), client, accepted.port);
        return Ok(());
    }
    stream.set_nodelay(true)?;
    if !live.tcp_keepalive.is_zero() {
        let keepalive = TcpKeepalive::new().with_time(live.tcp_keepalive);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    }
    let (addr, local_addr) = (stream.peer_addr()?, stream.local_addr()?);
    let client = register(addr, local_addr);
    if accepted.port.tls {
        spawn(Class::Client, secure(server.clone(), stream, client, accepted.port));
    } else {
        begin(server, socket::Socket::Plain(stream), client, accepted.port);
    }
    Ok(())
}

fn begin(server: &Arc<Server>, socket: socket::Socket, client: Arc<Client>, port: PortKind) {
    if port.sentinel {
        spawn(Class::Client, sentinel::serve(server.clone(), socket, client, port));
    } else {
        let session = Session::new(client, port, &server.context.users);
        spawn(Class::Client, Connection::new(server.clone(), socket, session).run());
    }
}

/// Serves a simulated client until its connection closes.
pub async fn serve_wire(wire: Box<dyn socket::Wire>, server: Arc<Server>, port: PortKind) {
    let (context, nowhere) = (&server.context, SocketAddr::from(([127, 0, 0, 1], 0)));
    let client = context.clients.register(nowhere, nowhere, context.clock.now());
    let session = Session::new(client, port, &context.users);
    Connection::new(server, socket::Socket::Simulated(wire), session).run().await;
}

/// Agrees on TLS with a client, then serves it.
async fn secure(server: Arc<Server>, stream: TcpStream, client: Arc<Client>, port: PortKind) {
    let Some(handshakes) = &server.handshakes else { return server.context.clients.forget(client.id) };
    match handshakes.shake(stream, &client).await {
        Ok(socket) => begin(&server, socket, client, port),
        Err(error) => {
            debug!(addr = %client.addr, %error, "no TLS with a client");
            server.context.clients.forget(client.id);
        }
    }
}
