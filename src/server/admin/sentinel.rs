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
use slotcast_session::verdict::Verdict;
use slotcast_topology::PortKind;
use slotcast_wire::reply::{Proto, Reply};
use slotcast_wire::request::{Limits, Parsed, Request, RequestParser};
use tokio::io::ReadBuf;
use tokio::time::{Instant, sleep_until, timeout};

use crate::server::Server;
use crate::server::admin::topology_changes::changed_topology;
use crate::server::connection::socket::Socket;

/// Bytes read at once. Their replies are sent before more is read.
const READ: usize = 1024;
/// Bytes of one request; a client that sends a longer one is closed.
const MAX_REQUEST: usize = 8 << 10;
/// Bytes of replies from which they are sent before the next request is executed.
const MAX_UNSENT: usize = 16 << 10;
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
    let mut input = Vec::new();
    let mut parser = RequestParser::default();
    let mut room = [0; READ];
    let mut held_until = None;
    loop {
        let mut read = ReadBuf::new(&mut room);
        let stays = tokio::select! {
            changed = routes.changed() => changed.is_ok(),
            () = sleep_until(held_until.unwrap_or_else(Instant::now)), if held_until.is_some() => true,
            result = poll_fn(|task| socket.poll_read(task, &mut read)) => {
                result?;
                client.last_active.store(context.clock.now(), Relaxed);
                input.extend_from_slice(read.filled());
                !read.filled().is_empty()
            }
        };
        if !stays || is_fenced(server, client).await {
            return Ok(());
        }
        let mut out = Vec::new();
        held_until = sentinel.announce(&mut out);
        loop {
            let next = answer_first(server, port, &mut sentinel, &mut parser, &mut input, &mut out).await;
            if next != Next::Request || out.len() >= MAX_UNSENT {
                timeout(PATIENCE, send(socket, &out)).await??;
                out.clear();
            }
            match next {
                Next::Request if is_fenced(server, client).await => return Ok(()),
                Next::Request => {}
                Next::Read => break,
                Next::Close => return Ok(()),
            }
        }
    }
}

/// Waits while the [fence](crate::server::fence) holds requests. Returns whether the connection was closed meanwhile.
async fn is_fenced(server: &Server, client: &Client) -> bool {
    server.fence.released(&server.context).await;
    client.is_killed()
}

/// What a connection goes on with.
#[derive(PartialEq, Eq)]
enum Next {
    Request,
    Read,
    Close,
}

/// Answers the first request of `input` if it is whole, and takes it out.
async fn answer_first(
    server: &Server,
    port: PortKind,
    sentinel: &mut Sentinel<'_>,
    parser: &mut RequestParser,
    input: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Next {
    let mut request = Request::default();
    let consumed = match parser.parse(input, &Limits::DEFAULT, &mut request) {
        Ok(Parsed::Request(consumed)) => consumed,
        Ok(Parsed::Blank(consumed)) => {
            input.drain(..consumed);
            return Next::Request;
        }
        Ok(Parsed::Incomplete) if input.len() <= MAX_REQUEST => return Next::Read,
        Ok(Parsed::Incomplete) => return refuse("Protocol error: too long a request for a Sentinel", out),
        Err(error) => return refuse(&error.to_string(), out),
    };
    let mark = out.len();
    let verdict = sentinel.execute(request.args(input), out);
    input.drain(..consumed);
    // OK and errors are the same in both protocols.
    match &verdict {
        Ok(Verdict::ChangeTopology(change)) => match changed_topology(server, port, change).await {
            Ok(()) => Reply::new(out, Proto::Resp2).ok(),
            Err(error) => Reply::new(out, Proto::Resp2).error(&error.0),
        },
        Ok(_) => {}
        Err(error) => Reply::new(out, Proto::Resp2).error(&error.0),
    }
    sentinel.finish(out, mark);
    if matches!(verdict, Ok(Verdict::Close)) { Next::Close } else { Next::Request }
}

fn refuse(why: &str, out: &mut Vec<u8>) -> Next {
    Reply::new(out, Proto::Resp2).error(&format!("ERR {why}"));
    Next::Close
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
