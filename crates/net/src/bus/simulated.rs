//! A network in memory, for tests and simulations: bytes that take whole milliseconds, hosts that can be cut off from
//! each other, hosts that die with or without a word.
//!
//! It behaves as TCP does where it matters: bytes arrive in order or not at all; a cut loses nothing, it holds back,
//! and connecting across it hangs; buffers are bounded. It reads no clock, because simulated nodes have one each: somebody
//! says when it is ([`Network::advance`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::bus::transport::{Halves, Incoming, Listener, Transport};

/// Milliseconds a chunk takes at most, in good times.
pub const LATENCY: u64 = 1;
/// Bytes under way in one direction of a connection; a writer waits at it.
const BUFFER: usize = 1 << 20;
/// Connections waiting to be accepted; more are refused.
const BACKLOG: usize = 64;
/// Who cannot connect yet looks again after this long.
const RETRY: Duration = Duration::from_millis(10);

/// The network. A cheap handle.
#[derive(Clone)]
pub struct Network(Arc<Mutex<Wires>>);

/// One host's access to it.
pub struct Host {
    network: Network,
    addr: SocketAddr,
}

/// Tells whether a host's process has died and the network has not been told yet: it sends nothing more.
type HasDied = Box<dyn Fn(SocketAddr) -> bool + Send>;

struct Wires {
    now: u64,
    rng: SmallRng,
    /// Milliseconds a chunk takes at most, from a host to another; what is not here takes [`LATENCY`].
    latency: BTreeMap<(SocketAddr, SocketAddr), u64>,
    /// Milliseconds that every chunk takes beyond that.
    distance: BTreeMap<(SocketAddr, SocketAddr), u64>,
    has_died: HasDied,
    hosts: BTreeMap<SocketAddr, Door>,
    /// Directions in which nothing passes.
    cuts: Vec<(SocketAddr, SocketAddr)>,
    /// Who may open no connection to whom.
    bars: Vec<(SocketAddr, SocketAddr)>,
    pipes: BTreeMap<u64, Pipe>,
    /// The pipes that may have something for an end to take. Of a large cluster's, most have not.
    stirred: BTreeSet<u64>,
    next_pipe: u64,
}

/// What a host does with new connections.
enum Door {
    Open(mpsc::Sender<(Halves, SocketAddr)>),
    /// It refuses them.
    Closed,
    /// It answers nothing, not even that.
    Silent,
}

/// One direction of a connection.
struct Pipe {
    from: SocketAddr,
    to: SocketAddr,
    /// What is under way, each with the time it arrives.
    chunks: VecDeque<(u64, Bytes)>,
    reset: bool,
    /// The host that died with it; the other end hears of it unless that was silent.
    dead: Option<SocketAddr>,
    silent: bool,
    writer_gone: bool,
    reader_gone: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }

    fn is_due(&self, now: u64) -> bool {
        self.chunks.front().is_some_and(|(arrival, _)| *arrival <= now)
    }

    /// Sends as many of `bytes` as there is room for; how many. `None`: there is no room.
    fn push(&mut self, arrival: u64, bytes: &[u8]) -> Option<usize> {
        let room = BUFFER - self.chunks.iter().map(|(_, chunk)| chunk.len()).sum::<usize>();
        let length = bytes.len().min(room);
        let arrival = self.chunks.back().map_or(arrival, |(last, _)| arrival.max(*last));
        (room > 0).then(|| self.chunks.push_back((arrival, Bytes::copy_from_slice(&bytes[..length]))))?;
        Some(length)
    }

    /// Takes of the first chunk what `into` has room for.
    fn take(&mut self, into: &mut ReadBuf<'_>) {
        let Some((_, chunk)) = self.chunks.front_mut() else { return };
        let length = chunk.len().min(into.remaining());
        into.put_slice(&chunk[..length]);
        chunk.advance(length);
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
    }
}

impl Wires {
    fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.cuts.contains(&(from, to))
    }

    /// Whether the living end knows that the connection is no more.
    fn is_broken(&self, pipe: &Pipe) -> bool {
        let heard = |dead: SocketAddr| {
            let other = if dead == pipe.from { pipe.to } else { pipe.from };
            !pipe.silent && !self.is_cut(dead, other)
        };
        pipe.reset || pipe.dead.is_some_and(heard)
    }

    fn pipe(&mut self, from: SocketAddr, to: SocketAddr) -> u64 {
        self.next_pipe += 1;
        let pipe = Pipe {
            from,
            to,
            chunks: VecDeque::new(),
            reset: false,
            dead: None,
            silent: false,
            writer_gone: false,
            reader_gone: false,
            reader: None,
            writer: None,
        };
        self.pipes.insert(self.next_pipe, pipe);
        self.next_pipe
    }

    fn delay(&mut self, from: SocketAddr, to: SocketAddr) -> u64 {
        let latency = self.latency.get(&(from, to)).copied().unwrap_or(LATENCY);
        self.distance.get(&(from, to)).copied().unwrap_or(0) + self.rng.random_range(0..=latency)
    }

    fn drop_end(&mut self, id: u64, end: impl Fn(&mut Pipe)) {
        let Some(pipe) = self.pipes.get_mut(&id) else { return };
        end(pipe);
        pipe.wake();
        self.stirred.insert(id);
        if pipe.reader_gone && pipe.writer_gone {
            self.pipes.remove(&id);
        }
    }
}

impl Network {
    /// A network without cuts. `has_died`: whether a host's process has died and [`Network::die`] is yet to be said.
    pub fn new(seed: u64, has_died: impl Fn(SocketAddr) -> bool + Send + 'static) -> Network {
        Network(Arc::new(Mutex::new(Wires {
            now: 0,
            rng: SmallRng::seed_from_u64(seed),
            latency: BTreeMap::new(),
            distance: BTreeMap::new(),
            has_died: Box::new(has_died),
            hosts: BTreeMap::new(),
            cuts: Vec::new(),
            bars: Vec::new(),
            pipes: BTreeMap::new(),
            stirred: BTreeSet::new(),
            next_pipe: 0,
        })))
    }

    /// One between nodes that all run on the calling runtime: its time is the network's.
    pub fn within_runtime(seed: u64) -> Network {
        let network = Network::new(seed, |_| false);
        let wires = Arc::downgrade(&network.0);
        tokio::spawn(async move {
            for now in 1.. {
                sleep(Duration::from_millis(1)).await;
                let Some(wires) = wires.upgrade() else { return };
                Network(wires).advance(now);
            }
        });
        network
    }

    /// The host that listens on, and connects from, `addr`.
    pub fn host(&self, addr: SocketAddr) -> Arc<Host> {
        Arc::new(Host { network: self.clone(), addr })
    }

    /// It is `now` (ms): wakes whoever has something to take.
    pub fn advance(&self, now: u64) {
        let mut wires = self.0.lock();
        wires.now = now;
        let mut stirred = std::mem::take(&mut wires.stirred);
        stirred.retain(|id| {
            let Some(pipe) = wires.pipes.get(id) else { return false };
            let held = wires.is_cut(pipe.from, pipe.to);
            let ended = pipe.writer_gone && pipe.chunks.is_empty();
            let is_at_rest = pipe.chunks.is_empty() && !pipe.writer_gone && pipe.dead.is_none();
            if wires.is_broken(pipe) || (pipe.is_due(now) && !held) || ended {
                wires.pipes.get_mut(id).into_iter().for_each(Pipe::wake);
            }
            !is_at_rest
        });
        wires.stirred = stirred;
    }

    /// A chunk from one host to another takes up to so many milliseconds from now on.
    pub fn slow_down(&self, from: SocketAddr, to: SocketAddr, latency: u64) {
        self.0.lock().latency.insert((from, to), latency);
    }

    /// Every chunk between two hosts takes so many milliseconds more from now on, in either direction.
    pub fn set_distance(&self, one: SocketAddr, other: SocketAddr, distance: u64) {
        self.0.lock().distance.extend([((one, other), distance), ((other, one), distance)]);
    }

    /// Holds back all bytes from one host to another.
    pub fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.0.lock().cuts.push((from, to));
    }

    /// One host can open no connection to another any more, as behind a firewall; the other still can.
    pub fn bar(&self, from: SocketAddr, to: SocketAddr) {
        self.0.lock().bars.push((from, to));
    }

    /// Cuts a host off from all others, in both directions.
    pub fn isolate(&self, host: SocketAddr) {
        let mut wires = self.0.lock();
        let others: Vec<SocketAddr> = wires.hosts.keys().copied().filter(|other| *other != host).collect();
        wires.cuts.extend(others.iter().flat_map(|other| [(*other, host), (host, *other)]));
    }

    /// Mends one cut.
    pub fn mend(&self, from: SocketAddr, to: SocketAddr) {
        let mut wires = self.0.lock();
        if let Some(at) = wires.cuts.iter().position(|cut| *cut == (from, to)) {
            wires.cuts.remove(at);
        }
    }

    /// Mends all cuts.
    pub fn mend_all(&self) {
        self.0.lock().cuts.clear();
    }

    /// Resets all connections between two hosts.
    pub fn reset(&self, one: SocketAddr, other: SocketAddr) {
        for pipe in self.0.lock().pipes.values_mut() {
            if (pipe.from, pipe.to) == (one, other) || (pipe.from, pipe.to) == (other, one) {
                pipe.reset = true;
                pipe.wake();
            }
        }
    }

    /// A host's process is gone; `silent`: its machine too, nobody tells the others until it listens again.
    pub fn die(&self, host: SocketAddr, silent: bool) {
        let wires = &mut *self.0.lock();
        wires.hosts.insert(host, if silent { Door::Silent } else { Door::Closed });
        for (id, pipe) in &mut wires.pipes {
            if pipe.from == host || pipe.to == host {
                wires.stirred.insert(*id);
                (pipe.dead, pipe.silent) = (Some(host), silent);
                pipe.wake();
            }
        }
    }

    /// Both ends of a new connection, once somebody says yes or no.
    fn open(&self, from: SocketAddr, to: SocketAddr) -> Option<io::Result<Halves>> {
        let mut wires = self.0.lock();
        if wires.is_cut(from, to) || wires.is_cut(to, from) || wires.bars.contains(&(from, to)) {
            return None;
        }
        let refused = || Some(Err(io::ErrorKind::ConnectionRefused.into()));
        let listener = match wires.hosts.get(&to) {
            Some(Door::Open(listener)) => listener.clone(),
            Some(Door::Closed) => return refused(),
            Some(Door::Silent) | None => return None,
        };
        let (there, back) = (wires.pipe(from, to), wires.pipe(to, from));
        drop(wires);
        let halves = |reads: u64, writes: u64| -> Halves {
            (Box::new(ReadEnd(self.clone(), reads)), Box::new(WriteEnd(self.clone(), writes)))
        };
        match listener.try_send((halves(there, back), from)) {
            Ok(()) => Some(Ok(halves(back, there))),
            Err(_) => refused(),
        }
    }
}

impl Transport for Host {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        let (sender, connections) = mpsc::channel(BACKLOG);
        let mut wires = self.network.0.lock();
        wires.hosts.insert(addr, Door::Open(sender));
        // Now that the machine is up again it resets the connections of its former life.
        wires.pipes.values_mut().filter(|pipe| pipe.dead == Some(addr)).for_each(|pipe| pipe.silent = false);
        Box::pin(std::future::ready(Ok(Box::new(Inbox { addr, connections }) as Box<dyn Listener>)))
    }

    fn connect(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Halves>> {
        Box::pin(async move {
            let round_trip = {
                let mut wires = self.network.0.lock();
                wires.delay(self.addr, addr) + wires.delay(addr, self.addr)
            };
            sleep(Duration::from_millis(round_trip)).await;
            loop {
                if let Some(opened) = self.network.open(self.addr, addr) {
                    return opened;
                }
                sleep(RETRY).await;
            }
        })
    }
}

struct Inbox {
    addr: SocketAddr,
    connections: mpsc::Receiver<(Halves, SocketAddr)>,
}

impl Listener for Inbox {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.addr)
    }

    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async move {
            match self.connections.recv().await {
                Some((halves, from)) => Ok(Incoming { halves, from, at: self.addr.ip() }),
                None => std::future::pending().await, // Dead: nobody comes any more.
            }
        })
    }
}

struct ReadEnd(Network, u64);

struct WriteEnd(Network, u64);

impl AsyncRead for ReadEnd {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wires = self.0.0.lock();
        let now = wires.now;
        let reset = || Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        let Some(pipe) = wires.pipes.get(&self.1) else { return reset() };
        if wires.is_broken(pipe) {
            return reset();
        }
        let held = wires.is_cut(pipe.from, pipe.to) || pipe.dead.is_some();
        let Some(pipe) = wires.pipes.get_mut(&self.1) else { return reset() };
        if !held && pipe.is_due(now) {
            pipe.take(into);
            pipe.writer.take().into_iter().for_each(Waker::wake);
            return Poll::Ready(Ok(()));
        }
        if !held && pipe.writer_gone && pipe.chunks.is_empty() {
            return Poll::Ready(Ok(()));
        }
        pipe.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for WriteEnd {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut wires = self.0.0.lock();
        let reset = || Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        let Some(pipe) = wires.pipes.get(&self.1) else { return reset() };
        let (from, to) = (pipe.from, pipe.to);
        if (wires.has_died)(from) {
            return Poll::Pending;
        }
        if wires.is_broken(pipe) || (pipe.reader_gone && pipe.dead.is_none()) {
            return reset();
        }
        let arrival = wires.now + 1 + wires.delay(from, to);
        wires.stirred.insert(self.1);
        let Some(pipe) = wires.pipes.get_mut(&self.1) else { return reset() };
        match pipe.push(arrival, bytes) {
            Some(length) => Poll::Ready(Ok(length)),
            None => {
                pipe.writer = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl Drop for WriteEnd {
    fn drop(&mut self) {
        self.0.0.lock().drop_end(self.1, |pipe| pipe.writer_gone = true);
    }
}

impl Drop for ReadEnd {
    fn drop(&mut self) {
        self.0.0.lock().drop_end(self.1, |pipe| pipe.reader_gone = true);
    }
}
