//! A TCP proxy that delays, silences, cuts or traps what it carries, without privileges.
//!
//! [`Proxy`] treats all its connections alike. For other rules, give [`listen`] a function that drives a [`Link`].

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// A loopback port that the system chooses.
pub const ANY_PORT: &str = "127.0.0.1:0";
/// Bytes that are read at once. A trap sees one read at a time.
const CHUNK: usize = 64 << 10;
/// Delayed reads in one direction of a link; then the sender waits, as at a full TCP window.
const MAX_DELAYED: usize = 1024;

/// What becomes of connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Line {
    /// All arrives.
    #[default]
    Open,
    /// They are closed, and so are new ones at once.
    Cut,
    /// They stay open and their bytes wait, as when packets are lost.
    Silent,
}

/// In front of one server. Dropping it cuts the line.
pub struct Proxy {
    /// Where it listens.
    pub address: SocketAddr,
    line: watch::Sender<Line>,
}

impl Proxy {
    /// In front of a loopback port.
    pub fn start(port: u16) -> Proxy {
        Proxy::delayed(ANY_PORT, port, Duration::ZERO)
    }

    /// Listens `at` a given address, and delivers each byte `one_way` late.
    pub fn delayed(at: impl ToSocketAddrs, port: u16, one_way: Duration) -> Proxy {
        let (line, state) = watch::channel(Line::Open);
        let address = listen(at, move |client| {
            switched(state.clone(), |line| *line, forward(client, loopback(port), one_way))
        });
        Proxy { address: address.expect("a free address"), line }
    }

    /// Applies to old connections and new ones.
    pub fn set(&self, line: Line) {
        self.line.send_replace(line);
    }
}

/// A port of this machine.
pub fn loopback(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Runs [`serve`] on the caller's runtime, or else on a thread of its own, and returns the address.
pub fn listen<F>(
    at: impl ToSocketAddrs,
    carry: impl FnMut(TcpStream) -> F + Send + 'static,
) -> io::Result<SocketAddr>
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = std::net::TcpListener::bind(at)?;
    listener.set_nonblocking(true)?;
    let address = listener.local_addr()?;
    let serving = async { serve(TcpListener::from_std(listener).expect("a runtime with I/O"), carry).await };
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(serving);
    } else {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        std::thread::spawn(move || runtime.block_on(serving));
    }
    Ok(address)
}

/// Gives each client to `carry`, in a task that ends when this future is dropped.
pub async fn serve<F>(listener: TcpListener, mut carry: impl FnMut(TcpStream) -> F)
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        connections.spawn(carry(client));
    }
}

/// Carries all between a client and a server, until both have closed.
pub async fn forward(client: TcpStream, server: SocketAddr, one_way: Duration) -> io::Result<()> {
    let mut link = Link::open(client, server).await?;
    link.requests.delay = one_way;
    link.replies.delay = one_way;
    link.carry_until(|_| false, |_| false).await.map(drop)
}

/// Lets `carrying` go on only while the `line` of the `state` is open.
pub async fn switched<S>(
    mut state: watch::Receiver<S>,
    line: impl Fn(&S) -> Line,
    carrying: impl Future<Output = io::Result<()>>,
) -> io::Result<()> {
    let mut carrying = pin!(carrying);
    loop {
        let now = line(&state.borrow_and_update());
        if now == Line::Cut {
            return Ok(());
        }
        tokio::select! {
            biased;
            changed = state.changed() => changed.map_err(io::Error::other)?,
            ended = &mut carrying, if now == Line::Open => return ended,
        }
    }
}

/// One connection through the proxy. Bytes move only during [`Link::carry_until`].
pub struct Link {
    /// For the delivery of a trapped request.
    pub server: TcpStream,
    client: TcpStream,
    requests: Flow,
    replies: Flow,
}

impl Link {
    /// Connects to the server on a client's behalf.
    pub async fn open(client: TcpStream, server: SocketAddr) -> io::Result<Link> {
        let server = TcpStream::connect(server).await?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        Ok(Link { server, client, requests: Flow::default(), replies: Flow::default() })
    }

    /// Returns the first read that springs a trap, undelivered, or `None` once both ends have closed. May be called again.
    pub async fn carry_until(
        &mut self,
        request_trap: impl FnMut(&[u8]) -> bool,
        reply_trap: impl FnMut(&[u8]) -> bool,
    ) -> io::Result<Option<Vec<u8>>> {
        let (from_client, to_client) = self.client.split();
        let (from_server, to_server) = self.server.split();
        let mut requests = pin!(self.requests.carry(from_client, to_server, request_trap));
        let mut replies = pin!(self.replies.carry(from_server, to_client, reply_trap));
        tokio::select! {
            ended = &mut requests => if matches!(ended, Ok(None)) { replies.await } else { ended },
            ended = &mut replies => if matches!(ended, Ok(None)) { requests.await } else { ended },
        }
    }
}

/// One direction of a link.
#[derive(Default)]
struct Flow {
    delay: Duration,
    /// Reads, and when each is due. They are kept here so that a trap in the other direction loses none.
    under_way: VecDeque<(Instant, Vec<u8>)>,
}

impl Flow {
    async fn carry(
        &mut self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        mut trap: impl FnMut(&[u8]) -> bool,
    ) -> io::Result<Option<Vec<u8>>> {
        // With a window of one, all that precedes a trapped read has been delivered.
        let window = if self.delay.is_zero() { 1 } else { MAX_DELAYED };
        let mut chunk = vec![0; CHUNK];
        let mut is_open = true;
        loop {
            let waiting = self.under_way.len();
            tokio::select! {
                delivered = self.deliver(&mut to), if waiting > 0 => delivered?,
                count = from.read(&mut chunk), if is_open && waiting < window => match &chunk[..count?] {
                    [] => is_open = false,
                    bytes if trap(bytes) => return Ok(Some(bytes.to_vec())),
                    bytes => self.under_way.push_back((Instant::now() + self.delay, bytes.to_vec())),
                },
                else => return to.shutdown().await.map(|()| None),
            }
        }
    }

    /// Writes some of the oldest read. Cancelling it loses nothing.
    async fn deliver(&mut self, to: &mut WriteHalf<'_>) -> io::Result<()> {
        let (due, bytes) = &mut self.under_way[0];
        // Tokio rounds even an expired timer up to the next millisecond.
        if *due > Instant::now() {
            sleep_until(*due).await;
        }
        let written = to.write(bytes).await?;
        bytes.drain(..written);
        if bytes.is_empty() {
            self.under_way.pop_front();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{Shutdown, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn delayed_bytes_arrive_in_order_and_a_half_closed_client_gets_its_reply() {
        let one_way = Duration::from_millis(50);
        let listener = TcpListener::bind(ANY_PORT).unwrap();
        let proxy = Proxy::delayed(ANY_PORT, listener.local_addr().unwrap().port(), one_way);
        let sent: Vec<u8> = (0..=250).cycle().take(4 * CHUNK).collect();
        let begun = Instant::now();
        let mut client = TcpStream::connect(proxy.address).unwrap();
        client.write_all(&sent).unwrap();
        client.shutdown(Shutdown::Write).unwrap();

        let (mut server, _) = listener.accept().unwrap();
        let mut received = Vec::new();
        server.read_to_end(&mut received).unwrap();
        assert!(received == sent);
        server.write_all(b"all").unwrap();
        drop(server);
        assert_eq!(io::read_to_string(client).unwrap(), "all");
        assert!(begun.elapsed() >= 2 * one_way);
    }
}
