//! A connection to the Sentinel port: carries bytes to and from its [`Sentinel`], and wakes that when the routes change.
//!
//! It counts against `maxclients` like any other. Until it has said a password it gives way to new connections, so that an open
//! Sentinel port cannot keep clients out of the others.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_session::sentinel::Sentinel;
use slotcast_session::shared::clients::Client;
use slotcast_topology::PortKind;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use tokio::io::ReadBuf;
use tokio::time::timeout;

use crate::server::Server;
use crate::server::connection::socket::Socket;

/// Bytes read at once. Their replies are sent before more is read.
const READ: usize = 1024;
/// Bytes of one request; a client that sends a longer one is closed.
const MAX_REQUEST: usize = 8 << 10;
/// A client that does not take its replies for so long is closed.
const PATIENCE: Duration = Duration::from_secs(10);

/// Serves a client until its connection closes.
pub async fn serve(server: Arc<Server>, mut socket: Socket, client: Arc<Client>, port: PortKind) {
    tokio::select! {
        _ = converse(&server, &mut socket, &client, port) => {}
        () = client.until_killed() => {}
    }
    server.context.clients.forget(client.id);
    socket.close();
}

async fn converse(
    server: &Server,
    socket: &mut Socket,
    client: &Arc<Client>,
    port: PortKind,
) -> io::Result<()> {
    let (context, Some(mut routes)) = (&server.context, server.routes.clone()) else { return Ok(()) };
    let mut sentinel = Sentinel::new(context, client.clone(), port);
    let (mut input, mut parser, mut room) = (Vec::new(), RequestParser::default(), [0; READ]);
    loop {
        let (mut out, mut read) = (Vec::new(), ReadBuf::new(&mut room));
        let stays = tokio::select! {
            changed = routes.changed() => changed.is_ok(),
            result = poll_fn(|task| socket.poll_read(task, &mut read)) => {
                result?;
                client.last_active.store(context.clock.now(), Relaxed);
                input.extend_from_slice(read.filled());
                !read.filled().is_empty() && execute(&mut sentinel, &mut parser, &mut input, &mut out)
            }
        };
        sentinel.announce(&mut out);
        timeout(PATIENCE, send(socket, &out)).await??;
        if !stays {
            return Ok(());
        }
    }
}

/// Answers the whole requests of `input` and takes them out of it; false: the connection is to be closed.
fn execute(
    sentinel: &mut Sentinel<'_>,
    parser: &mut RequestParser,
    input: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> bool {
    let mut request = Request::default();
    let why = loop {
        let consumed = match parser.parse(input, &Limits::DEFAULT, &mut request) {
            Ok(Parsed::Incomplete) if input.len() <= MAX_REQUEST => return true,
            Ok(Parsed::Incomplete) => break "Protocol error: too long a request for a Sentinel".to_owned(),
            Err(error) => break error.to_string(),
            Ok(Parsed::Request(_)) if !sentinel.answer(request.args(input), out) => return false,
            Ok(Parsed::Request(consumed) | Parsed::Blank(consumed)) => consumed,
        };
        input.drain(..consumed);
    };
    Reply::new(out, Proto::Resp2).error(&format!("ERR {why}"));
    false
}

async fn send(socket: &mut Socket, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match poll_fn(|task| socket.poll_write(task, bytes)).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => bytes = &bytes[written..],
        }
    }
    Ok(())
}
