//! Accepting connections and starting a task for each.

use std::future::poll_fn;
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
use tokio::net::TcpStream;
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::server::Server;
use crate::server::admin::sentinel;
use crate::server::connection::Connection;
use crate::server::connection::socket::{Accepted, Listener, Socket};

/// Pause after accepting failed (no file descriptors left, most likely).
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Accepts until the node closes the port.
pub async fn accept(mut listener: Box<dyn Listener>, port: PortKind, server: Arc<Server>) {
    let mut has_failed = false;
    let mut closings = server.fence.closings();
    loop {
        let accepted = tokio::select! {
            biased;
            Ok(()) = closings.changed() => {
                discard_backlog(&mut *listener, server.context.config.startup.tcp_backlog);
                continue;
            }
            () = server.drain.port_closed(port) => return,
            accepted = poll_fn(|task| listener.poll_accept(task)) => accepted,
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
        if let Err(error) = serve(accepted, port, &server, &closings) {
            debug!(%error, "a connection was gone before it was served");
        }
    }
}

/// Closes the connections that the kernel has accepted while the node stood still. They may hold old requests too.
fn discard_backlog(listener: &mut dyn Listener, length: u32) {
    for _ in 0..=length {
        if listener.discard().is_err_and(|error| error.kind() != io::ErrorKind::ConnectionAborted) {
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
fn serve(
    accepted: Accepted,
    port: PortKind,
    server: &Arc<Server>,
    closings: &watch::Receiver<Millis>,
) -> io::Result<()> {
    let live = server.context.config.live();
    if !server.context.clients.has_room(live.maxclients) {
        server.context.metrics.connections_rejected.add(1);
        // It would have to agree on TLS first to understand a word.
        if let Accepted::Tcp(stream) | Accepted::Unix(stream) = accepted
            && !port.tls
        {
            refuse(stream);
        }
        return Ok(());
    }
    let register = |addr, local_addr| {
        let client = server.context.clients.register(addr, local_addr, server.context.clock.now());
        client.profile.lock().port = port;
        // The fence may have closed between the accept and now.
        if closings.has_changed().unwrap_or(false) {
            client.kill();
        }
        client
    };
    // For whatever goes by addresses, a client without one is on this machine, at the node's port.
    let startup = &server.context.config.startup;
    let here = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let stream = match accepted {
        Accepted::Tcp(stream) => TcpStream::from_std(stream)?,
        Accepted::Unix(stream) => {
            let socket = Socket::Plain(TcpStream::from_std(stream)?);
            let client = register(here(0), here(startup.port));
            client.profile.lock().unix_socket = Some(startup.unixsocket.as_str().into());
            begin(server, socket, client, port);
            return Ok(());
        }
        Accepted::Simulated(wire) => {
            begin(server, Socket::Simulated(wire), register(here(0), here(startup.port)), port);
            return Ok(());
        }
    };
    stream.set_nodelay(true)?;
    if !live.tcp_keepalive.is_zero() {
        let keepalive = TcpKeepalive::new().with_time(live.tcp_keepalive);
        SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
    }
    let (addr, local_addr) = (stream.peer_addr()?, stream.local_addr()?);
    let client = register(addr, local_addr);
    if port.tls {
        spawn(Class::Client, secure(server.clone(), stream, client, port));
    } else {
        begin(server, Socket::Plain(stream), client, port);
    }
    Ok(())
}

fn begin(server: &Arc<Server>, socket: Socket, client: Arc<Client>, port: PortKind) {
    if port.sentinel {
        spawn(Class::Client, sentinel::serve(server.clone(), socket, client, port));
    } else {
        let session = Session::new(client, port, &server.context.users);
        spawn(Class::Client, Connection::new(server.clone(), socket, session).run());
    }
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
