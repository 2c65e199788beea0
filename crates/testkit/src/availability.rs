//! Measures how long clients go unserved, at every port of every node of a real cluster.
//!
//! Each probe repeats one request at one port, on a thread of its own. It waits for its reply as a client with a long timeout
//! does, so a request that hangs counts even if a new one would be served.

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use slotcast_wire::frame::Frame;
use slotcast_wire::redirect::Redirect;
use slotcast_wire::slot::slot_of;

use crate::client::Client;

/// Between two requests of a probe.
const PACE: Duration = Duration::from_millis(50);
/// How long a probe waits for a reply, and a caller for all probes.
const PATIENCE: Duration = Duration::from_secs(15);
/// The value of the keys that are only read.
const CONSTANT: &str = "constant";
/// A verdict names so many probes, and counts the rest.
const MAX_NAMED: usize = 6;

/// The ports of one node.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// `port`. A probe follows one redirect from here.
    pub cluster: SocketAddr,
    /// `replica-port`, if the node has one. A probe follows one redirect from here.
    pub replica: Option<SocketAddr>,
    /// `standalone-port`, which must serve by itself.
    pub standalone: SocketAddr,
    /// `sentinel-port`, which must name a node that serves.
    pub sentinel: SocketAddr,
    /// `metrics-port`.
    pub metrics: SocketAddr,
}

/// What a probe needs of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Reads of keys that nobody writes, `INFO`, metrics and HTTP probes.
    Reads,
    /// Acknowledged writes.
    Writes,
}

/// The probes of a cluster. They end when this is dropped.
pub struct Availability(Vec<Arc<Probe>>);

impl Availability {
    /// Probes one key of each range of slots, and returns when every probe has been served. Further probes together write up to
    /// `bytes_per_second`.
    pub fn watch(
        nodes: &[Ports],
        shards: &[RangeInclusive<u16>],
        bytes_per_second: usize,
    ) -> Result<Availability, String> {
        let mut probes = Availability(Vec::new());
        let bytes = bytes_per_second * PACE.as_millis() as usize / 1_000 / shards.len();
        for slots in shards {
            let entry = Route::Redirected(nodes[0].cluster);
            let constant = key_in(slots, "constant");
            Connections::default()
                .call(entry, &["SET", &constant, CONSTANT])
                .map_err(|error| error.to_string())?;
            probes.start(entry, Request::Set(key_in(slots, "load"), bytes));
            for node in nodes {
                let routes = [
                    Route::Redirected(node.cluster),
                    Route::Direct(node.standalone),
                    Route::Sentinel(node.sentinel),
                ];
                for route in routes {
                    probes.start(route, Request::Get(constant.clone()));
                    probes.start(route, Request::Incr(key_in(slots, "counter")));
                }
                if let Some(replica) = node.replica {
                    probes.start(Route::Redirected(replica), Request::Get(constant.clone()));
                }
            }
        }
        for node in nodes {
            probes.start(Route::Direct(node.cluster), Request::Info);
            for path in ["/live", "/ready", "/metrics"] {
                probes.start(Route::Direct(node.metrics), Request::Http(path));
            }
        }
        let begun = Instant::now();
        probes.wait_until_served();
        for access in [Access::Reads, Access::Writes] {
            probes.check(access, begun, PATIENCE).map_err(|why| format!("before any fault, {why}"))?;
        }
        Ok(probes)
    }

    fn start(&mut self, route: Route, request: Request) {
        let probe = Arc::new(Probe { route, request, history: Mutex::default() });
        let weak = Arc::downgrade(&probe);
        std::thread::spawn(move || repeat(&weak));
        self.0.push(probe);
    }

    /// Returns when every probe has been served once more, or has waited for longer than any bound allows.
    pub fn wait_until_served(&self) {
        let begun = Instant::now();
        let waits = |probe: &Arc<Probe>| probe.history().served.last().is_none_or(|last| *last < begun);
        while self.0.iter().any(waits) && begun.elapsed() <= PATIENCE {
            std::thread::sleep(PACE);
        }
    }

    /// The longest time that a probe has gone unserved from `since` until now. An error if that exceeds `bound`, or if a reply
    /// has shown that an acknowledged write is lost.
    pub fn check(&self, access: Access, since: Instant, bound: Duration) -> Result<Duration, String> {
        let mut longest = Duration::ZERO;
        let mut late = Vec::new();
        for probe in self.0.iter().filter(|probe| probe.request.access() == access) {
            let history = probe.history();
            let name = format!("{:?} at {:?}", probe.request, probe.route);
            if let Some(loss) = &history.loss {
                return Err(format!("{name} {loss}"));
            }
            let (gap, start) = longest_gap(&history.served, since, Instant::now());
            longest = longest.max(gap);
            if gap > bound {
                let error = history.last_error.as_deref().unwrap_or("none");
                late.push(format!("{name}: {gap:.1?} from {:.1?} on, last error: {error}", start - since));
            }
        }
        if late.is_empty() {
            return Ok(longest);
        }
        let count = late.len();
        late.truncate(MAX_NAMED);
        Err(format!("{count} probes went unserved for more than {bound:?}:\n    {}", late.join("\n    ")))
    }
}

fn key_in(slots: &RangeInclusive<u16>, name: &str) -> String {
    let mut keys = (0..u32::MAX).map(|number| format!("availability:{name}:{number}"));
    keys.find(|key| slots.contains(&slot_of(key.as_bytes()))).expect("a range with a slot")
}

/// The length and the start of the longest stretch from `since` to `now` without any of the sorted times `served`.
fn longest_gap(served: &[Instant], since: Instant, now: Instant) -> (Duration, Instant) {
    let mut times = vec![since];
    times.extend(served.iter().filter(|time| **time > since));
    times.push(now);
    times.windows(2).map(|pair| (pair[1] - pair[0], pair[0])).max().expect("at least two times")
}

#[derive(Clone, Copy, Debug)]
enum Route {
    Direct(SocketAddr),
    Redirected(SocketAddr),
    Sentinel(SocketAddr),
}

#[derive(Debug)]
enum Request {
    Get(String),
    Incr(String),
    /// With a value of so many bytes.
    Set(String, usize),
    Info,
    /// Any status counts as an answer: a node with a bad disk may be unready.
    Http(&'static str),
}

impl Request {
    fn access(&self) -> Access {
        match self {
            Request::Incr(_) | Request::Set(..) => Access::Writes,
            Request::Get(_) | Request::Info | Request::Http(_) => Access::Reads,
        }
    }

    /// Reports cost a node far more than a key does.
    fn pace(&self) -> Duration {
        if matches!(self, Request::Info | Request::Http(_)) { 4 * PACE } else { PACE }
    }
}

struct Probe {
    route: Route,
    request: Request,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    served: Vec<Instant>,
    last_error: Option<String>,
    /// The last reply to `INCR`.
    counter: i64,
    /// A reply that contradicts an acknowledged write.
    loss: Option<String>,
}

impl Probe {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn attempt(&self, client: &mut Connections) -> io::Result<()> {
        match &self.request {
            Request::Get(key) => {
                let reply = client.call(self.route, &["GET", key])?;
                if reply.as_bytes() != Some(CONSTANT.as_bytes()) {
                    self.history().loss = Some(format!("gives {reply}"));
                }
                Ok(())
            }
            Request::Incr(key) => {
                let reply = client.call(self.route, &["INCR", key])?;
                let mut history = self.history();
                match reply {
                    Frame::Integer(counter) if counter > history.counter => history.counter = counter,
                    _ => history.loss = Some(format!("gives {reply} after {}", history.counter)),
                }
                Ok(())
            }
            Request::Set(key, bytes) => client.call(self.route, &["SET", key, &"x".repeat(*bytes)]).map(drop),
            Request::Info => client.call(self.route, &["INFO"]).map(drop),
            Request::Http(path) => {
                let mut stream = connect(client.resolve(self.route)?)?;
                stream.write_all(format!("GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n").as_bytes())?;
                let is_answered = io::read_to_string(stream)?.starts_with("HTTP/");
                is_answered.then_some(()).ok_or_else(|| io::Error::other("no HTTP response"))
            }
        }
    }
}

fn repeat(probe: &Weak<Probe>) {
    let mut client = Connections::default();
    while let Some(probe) = probe.upgrade() {
        match probe.attempt(&mut client) {
            Ok(()) => probe.history().served.push(Instant::now()),
            Err(error) => probe.history().last_error = Some(error.to_string()),
        }
        std::thread::sleep(probe.request.pace());
    }
}

/// Keeps each connection until it breaks.
#[derive(Default)]
struct Connections(HashMap<SocketAddr, Client>);

impl Connections {
    /// An error reply is an error.
    fn call(&mut self, route: Route, words: &[&str]) -> io::Result<Frame> {
        let address = self.resolve(route)?;
        let mut reply = self.exchange(address, words)?;
        let error = reply.as_error().unwrap_or_default().into_owned();
        if let (Route::Redirected(_), Some(Redirect::Moved { host, port, .. })) =
            (route, Redirect::parse(&error))
        {
            reply = self.exchange(SocketAddr::new(host.parse().map_err(io::Error::other)?, port), words)?;
        }
        if let Some(error) = reply.as_error() {
            return Err(io::Error::other(error.into_owned()));
        }
        Ok(reply)
    }

    fn resolve(&mut self, route: Route) -> io::Result<SocketAddr> {
        match route {
            Route::Direct(address) | Route::Redirected(address) => Ok(address),
            Route::Sentinel(sentinel) => {
                let reply = self.exchange(sentinel, &["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"])?;
                named_master(&reply).ok_or_else(|| io::Error::other(format!("the Sentinel names {reply}")))
            }
        }
    }

    fn exchange(&mut self, address: SocketAddr, words: &[&str]) -> io::Result<Frame> {
        let mut client = self.0.remove(&address).map_or_else(|| connect(address).map(Client::over), Ok)?;
        client.request(words)?;
        let reply = client.frame()?;
        self.0.insert(address, client);
        Ok(reply)
    }
}

fn named_master(reply: &Frame) -> Option<SocketAddr> {
    let Frame::Array(parts) = reply else { return None };
    let part = |index: usize| std::str::from_utf8(parts.get(index)?.as_bytes()?).ok();
    Some(SocketAddr::new(part(0)?.parse().ok()?, part(1)?.parse().ok()?))
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_cut_to_the_time_in_question_and_may_be_open() {
        let zero = Instant::now();
        let at = |seconds| zero + Duration::from_secs(seconds);
        let served = [1, 2, 9, 10].map(at);
        let gap = |since, now| longest_gap(&served, at(since), at(now)).0.as_secs();
        assert_eq!([gap(0, 11), gap(6, 11), gap(0, 30), gap(12, 15)], [7, 3, 20, 3]);
    }
}
