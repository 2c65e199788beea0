//! One connection's closed loop, where its keys come from, and what all connections' counts add up to.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use slotcast_wire::frame::{Frame, FrameDecoder};
use slotcast_wire::range::slot_range;
use slotcast_wire::slot::slot_of;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::Op;
use crate::aside::Aside;
use crate::batch::{self, Batch};
use crate::histogram::Histogram;
use crate::limit::Limit;
use crate::pace::Pace;
use crate::random::Random;
use crate::replies;
use crate::timeline::Timeline;

/// Room for the replies of one read.
const READ_BYTES: usize = 64 * 1024;

/// The key numbers a connection draws from.
pub enum KeySource {
    /// All numbers below this one.
    All(u32),
    /// Only these: the keys whose slots one master owns.
    Listed(Vec<u32>),
}

impl KeySource {
    /// How many they are.
    pub fn len(&self) -> usize {
        match self {
            KeySource::All(count) => *count as usize,
            KeySource::Listed(numbers) => numbers.len(),
        }
    }

    /// The number of one of them.
    pub fn at(&self, index: usize) -> u32 {
        match self {
            KeySource::All(_) => index as u32,
            KeySource::Listed(numbers) => numbers[index],
        }
    }
}

/// What connections saw.
#[derive(Default)]
pub struct Outcome {
    replies: u64,
    errors: u64,
    misses: u64,
    first_error: Option<String>,
    latencies: Histogram,
}

impl Outcome {
    /// Adds another connection's counts.
    pub fn add(&mut self, other: Outcome) {
        self.replies += other.replies;
        self.errors += other.errors;
        self.misses += other.misses;
        self.first_error = self.first_error.take().or(other.first_error);
        self.latencies.merge(&other.latencies);
    }

    /// One line for the program that started this one, which ends with the `further` fields.
    pub fn to_json(&self, elapsed: Duration, further: &str) -> String {
        let [p50, p99, p999, max] =
            [0.5, 0.99, 0.999, 1.0].map(|quantile| self.latencies.quantile_us(quantile));
        let first = self.first_error.as_deref().unwrap_or("").replace(['"', '\\'], "'");
        format!(
            "{{\"operations\": {}, \"errors\": {}, \"misses\": {}, \"first_error\": \"{first}\", \"seconds\": {:.6}, \
             \"p50_us\": {p50:.1}, \"p99_us\": {p99:.1}, \"p999_us\": {p999:.1}, \"max_us\": {max:.1}{further}}}",
            self.replies,
            self.errors,
            self.misses,
            elapsed.as_secs_f64()
        )
    }
}

/// A connection's bytes, encrypted or not.
pub trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// What speaks TLS with servers that a CA has signed. By ring, as the server does.
#[allow(deprecated)]
pub fn connector(authority: &Path) -> io::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(authority).map_err(io::Error::other)?)
        .map_err(io::Error::other)?;
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(TlsConnector::from(Arc::new(config)))
}

/// Connects, with TLS if that is given.
pub async fn connect(address: SocketAddr, secure: Option<&TlsConnector>) -> io::Result<Box<dyn Stream>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(match secure {
        Some(connector) => Box::new(connector.connect(address.ip().into(), stream).await?),
        None => Box::new(stream),
    })
}

/// One connection.
pub struct Worker {
    stream: Box<dyn Stream>,
    keys: Rc<KeySource>,
    batch: Batch,
    aside: Option<Aside>,
    random: Random,
    /// Filling: the next index to write, and how far apart a connection's indices are.
    next: usize,
    step: usize,
    /// How many requests are still to be sent.
    left: usize,
    received: Vec<u8>,
    /// The places in the last batch whose replies were null.
    missed: Vec<usize>,
}

impl Worker {
    /// `share` is this connection's number among those with the same keys, and how many these are; it sends at most `left`
    /// requests. With `aside` it stores what a batch has missed.
    pub fn new(
        stream: Box<dyn Stream>,
        random: Random,
        keys: Rc<KeySource>,
        share: (usize, usize),
        batch: Batch,
        aside: Option<Aside>,
        left: usize,
    ) -> Self {
        let (received, missed) = (Vec::with_capacity(2 * READ_BYTES), Vec::new());
        Self { stream, keys, batch, aside, random, next: share.0, step: share.1, left, received, missed }
    }

    /// Sends batch after batch until the `limit`, or until all requests that it has to send are answered.
    pub async fn run(
        mut self,
        limit: Limit,
        mut pace: Option<Pace>,
        timeline: Option<Rc<RefCell<Timeline>>>,
    ) -> io::Result<Outcome> {
        let mut outcome = Outcome::default();
        loop {
            let due = match &mut pace {
                Some(pace) => Some(pace.turn(limit.end).await),
                None => None,
            };
            let sent = Instant::now();
            if limit.is_reached(sent) {
                return Ok(outcome);
            }
            let count = self.send().await?;
            if count == 0 {
                return Ok(outcome);
            }
            let errors_before = outcome.errors;
            self.receive(self.batch.replies(count), &mut outcome).await?;
            self.store_missed(&mut outcome).await?;
            outcome.replies += count as u64;
            let now = Instant::now();
            let nanos = now.duration_since(due.unwrap_or(sent)).as_nanos() as u64;
            outcome.latencies.add(nanos, count as u64);
            if let Some(timeline) = &timeline {
                timeline.borrow_mut().add(now, nanos, count as u64, outcome.errors - errors_before);
            }
        }
    }

    /// These SETs are part of their lookups, not operations of their own: else missing more would look like doing more.
    async fn store_missed(&mut self, outcome: &mut Outcome) -> io::Result<()> {
        let Some(aside) = self.aside.as_mut().filter(|_| !self.missed.is_empty()) else { return Ok(()) };
        let (bytes, count) = aside.store(&self.missed);
        self.stream.write_all(bytes).await?;
        self.stream.flush().await?;
        self.receive(count, outcome).await
    }

    /// Writes one batch; gives the number of requests in it.
    async fn send(&mut self) -> io::Result<usize> {
        let Worker { keys, random, next, step, left, .. } = self;
        let total = keys.len();
        let (bytes, count) = if self.batch.op == Op::Fill {
            let unwritten = total.saturating_sub(*next).div_ceil(*step);
            let filled = self.batch.fill(unwritten, |at, _| keys.at(*next + at * *step));
            *next += filled.1 * *step;
            filled
        } else if let Some(aside) = &mut self.aside {
            aside.ask(&mut self.batch, *left, random)
        } else {
            self.batch.fill(*left, |_, digits| {
                keys.at(random.below(total.min(10_usize.saturating_pow(digits as u32))))
            })
        };
        *left -= count;
        self.stream.write_all(bytes).await?;
        self.stream.flush().await?;
        Ok(count)
    }

    async fn receive(&mut self, count: usize, outcome: &mut Outcome) -> io::Result<()> {
        let Worker { received, missed, .. } = self;
        missed.clear();
        let mut missing = count;
        while missing > 0 {
            received.reserve(READ_BYTES);
            if self.stream.read_buf(received).await? == 0 {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed a connection"));
            }
            let seen =
                replies::scan(received, &mut outcome.first_error, |at| missed.push(count - missing + at))
                    .map_err(io::Error::other)?;
            missing = missing
                .checked_sub(seen.replies)
                .ok_or_else(|| io::Error::other("more replies than requests"))?;
            outcome.errors += seen.errors as u64;
            outcome.misses += seen.misses as u64;
            if seen.used == received.len() {
                received.clear();
            } else {
                received.drain(..seen.used);
            }
        }
        Ok(())
    }
}

/// Asks one node for CLUSTER SLOTS and lists, for each master, the numbers of the keys that are its.
pub async fn split_by_master(node: SocketAddr, keys: u32) -> io::Result<Vec<(SocketAddr, Rc<KeySource>)>> {
    let owners = slot_owners(node).await?;
    let mut lists: BTreeMap<SocketAddr, Vec<u32>> = BTreeMap::new();
    for number in 0..keys {
        let slot = slot_of(&batch::key(number));
        let owner = owners[usize::from(slot)]
            .ok_or_else(|| io::Error::other(format!("nobody serves slot {slot}")))?;
        lists.entry(owner).or_default().push(number);
    }
    Ok(lists.into_iter().map(|(owner, list)| (owner, Rc::new(KeySource::Listed(list)))).collect())
}

async fn slot_owners(node: SocketAddr) -> io::Result<Vec<Option<SocketAddr>>> {
    let mut stream = TcpStream::connect(node).await?;
    stream.write_all(b"*2\r\n$7\r\nCLUSTER\r\n$5\r\nSLOTS\r\n").await?;
    let (mut received, mut decoder, mut start) = (Vec::new(), FrameDecoder::default(), 0);
    let reply = loop {
        if stream.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (used, frame) =
            decoder.decode(&received[start..]).map_err(|error| io::Error::other(format!("{error:?}")))?;
        start += used;
        if let Some(frame) = frame {
            break frame;
        }
    };
    let mut owners = vec![None; 16384];
    let Frame::Array(ranges) = reply else {
        return Err(io::Error::other(format!("CLUSTER SLOTS answered {reply:?}")));
    };
    for range in &ranges {
        let (slots, owner) = slot_range(range, node)
            .ok_or_else(|| io::Error::other(format!("not a slot range: {range:?}")))?;
        owners[usize::from(*slots.start())..=usize::from(*slots.end())].fill(Some(owner));
    }
    Ok(owners)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::zipf::Zipf;

    #[test]
    fn a_lookup_that_misses_is_stored_and_counts_once() {
        let zipf = Rc::new(Zipf::new(0..1000, 0.5));
        let aside = || Aside::new(zipf.clone(), Batch::expiring(1, 60, 3));
        let lookups = || Batch::new(Op::Zipf, &[], 1, 3);
        let mut twin = aside();
        let gets = twin.ask(&mut lookups(), 3, &mut Random::new(0, 0)).0.to_vec();
        let sets = twin.store(&[0, 2]).0.to_vec();
        // So narrow that the replies come in several reads.
        let (stream, mut server) = tokio::io::duplex(4);
        let keys = Rc::new(KeySource::All(1000));
        let worker =
            Worker::new(Box::new(stream), Random::new(0, 0), keys, (0, 1), lookups(), Some(aside()), 3);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.spawn(async move {
            for (expected, replies) in [(gets, "$-1\r\n$1\r\na\r\n$-1\r\n"), (sets, "+OK\r\n-OOM\r\n")] {
                let mut requests = vec![0; expected.len()];
                server.read_exact(&mut requests).await.unwrap();
                assert_eq!(requests, expected);
                server.write_all(replies.as_bytes()).await.unwrap();
            }
            std::future::pending::<()>().await;
        });
        let timeline = Rc::new(RefCell::new(Timeline::new(Instant::now(), std::time::UNIX_EPOCH)));
        let outcome = runtime.block_on(worker.run(Limit::default(), None, Some(timeline.clone()))).unwrap();
        assert_eq!((outcome.replies, outcome.misses, outcome.errors), (3, 2, 1));
        let seconds = timeline.borrow_mut().json_fields(Instant::now() + Duration::from_secs(1));
        assert!(seconds.contains(r#""operations": 3, "errors": 1,"#), "{seconds}");
    }
}
