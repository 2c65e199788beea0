//! A client for tests of a full cache, of a single node or a cluster: it sends pipelines to whoever serves their keys.
//!
//! What is redirected or has no answer is sent again, so requests must bear being done twice.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::Range;
use std::time::Duration;

use slotcast_testkit::client::{Client, figure};
use slotcast_testkit::poll::within;
use slotcast_testkit::proxy::loopback;
use slotcast_wire::args;
use slotcast_wire::frame::Frame;
use slotcast_wire::slot::{SLOTS, slot_of};

pub const MB: usize = 1 << 20;
/// The length of most values.
pub const VALUE: usize = 1000;
/// Further words of a SET whose key may be evicted by a volatile policy, and outlives the test.
pub const FOR_AN_HOUR: &[&str] = &["EX", "3600"];

/// Longest wait for anything.
const LIMIT: Duration = Duration::from_secs(60);
/// Requests of a pipeline, at most,
const DEPTH: usize = 500;
/// and the part of `maxmemory` at which it ends: little beside it.
const PIPELINE_PART: usize = 64;
/// The `maxmemory` that is assumed if none is known.
const SMALLEST: usize = 4 * MB;

/// The same, for as long as anything may take.
#[track_caller]
pub fn at_last(look: impl FnMut() -> Result<(), String>) {
    within(LIMIT, look);
}

pub fn named(prefix: &str, numbers: Range<usize>) -> Vec<String> {
    numbers.map(|n| format!("{prefix}:{n}")).collect()
}

pub fn is_ok(reply: &Frame) -> bool {
    matches!(reply, Frame::Simple(text) if text == "OK")
}

pub struct Cache {
    /// The nodes that are asked.
    pub ports: Vec<u16>,
    /// The lowest of their limits.
    pub maxmemory: usize,
    /// Who is believed to serve each slot.
    owners: Vec<u16>,
    streams: BTreeMap<u16, Client>,
}

impl Cache {
    pub fn at(ports: &[u16]) -> Cache {
        Cache {
            ports: ports.to_vec(),
            maxmemory: SMALLEST,
            owners: vec![ports[0]; SLOTS],
            streams: BTreeMap::new(),
        }
    }

    fn pipeline_bytes(&self) -> usize {
        self.maxmemory / PIPELINE_PART
    }

    /// One request to one node.
    pub fn ask(&mut self, port: u16, words: &[&str]) -> Frame {
        let mut request = Vec::new();
        args::encode(words.iter(), &mut request);
        self.exchange(port, &request, 1).expect("a reply").remove(0)
    }

    /// A node's INFO.
    pub fn info(&mut self, port: u16) -> String {
        String::from_utf8_lossy(self.ask(port, &["INFO"]).as_bytes().expect("a text")).into_owned()
    }

    /// A figure of INFO, of each node.
    pub fn figures(&mut self, name: &str) -> Vec<usize> {
        self.ports.clone().into_iter().map(|port| figure(&self.info(port), name)).collect()
    }

    /// `used_memory` of the node that has most.
    pub fn used(&mut self) -> usize {
        self.figures("used_memory").into_iter().max().expect("a node")
    }

    /// Whether any node has evicted a key.
    pub fn has_evicted(&mut self) -> bool {
        self.figures("evicted_keys").iter().any(|count| *count > 0)
    }

    /// `command key rest...` for each key; the replies in the keys' order.
    pub fn each(&mut self, command: &str, keys: &[String], rest: &[&str]) -> Vec<Frame> {
        let bytes: usize = rest.iter().map(|word| word.len()).sum();
        let depth = (self.pipeline_bytes() / bytes.max(1)).clamp(1, DEPTH);
        keys.chunks(depth).flat_map(|keys| self.pipeline(command, keys, rest)).collect()
    }

    /// SETs of values of that length.
    pub fn try_write(&mut self, keys: &[String], length: usize, options: &[&str]) -> Vec<Frame> {
        let value = "x".repeat(length);
        self.each("SET", keys, &[&[value.as_str()], options].concat())
    }

    /// The same, and none may be refused.
    #[track_caller]
    pub fn write(&mut self, keys: &[String], length: usize, options: &[&str]) {
        let replies = self.try_write(keys, length, options);
        let refused = keys.iter().zip(&replies).find(|(_, reply)| !is_ok(reply));
        assert_eq!(refused, None, "a write is refused");
    }

    /// Writes new keys until a node uses so many bytes; gives them.
    #[track_caller]
    pub fn fill(&mut self, prefix: &str, length: usize, options: &[&str], bytes: usize) -> Vec<String> {
        let (mut keys, step) = (Vec::new(), self.pipeline_bytes() / (length + 64));
        while self.used() < bytes {
            assert!(
                keys.len() * (length + 16) < bytes,
                "memory is not used: {} of {bytes} bytes",
                self.used()
            );
            let more = named(prefix, keys.len()..keys.len() + step);
            self.write(&more, length, options);
            keys.extend(more);
        }
        keys
    }

    /// Writes new keys without a deadline until one is refused for memory, which must be before so many bytes.
    #[track_caller]
    pub fn fill_until_refused(&mut self, prefix: &str, bytes: usize) {
        for keys in named(prefix, 0..bytes / VALUE).chunks(self.pipeline_bytes() / VALUE) {
            if let Some(refusal) = self.try_write(keys, VALUE, &[]).into_iter().find(|reply| !is_ok(reply)) {
                assert!(refusal.as_error().is_some_and(|error| error.starts_with("OOM ")), "{refusal}");
                return;
            }
        }
        panic!("{bytes} bytes are written and none refused; used: {:?}", self.figures("used_memory"));
    }

    pub fn read(&mut self, keys: &[String]) {
        assert_eq!(self.each("GET", keys, &[]).iter().find_map(Frame::as_error), None);
    }

    /// How many of these keys there are.
    pub fn count(&mut self, keys: &[String]) -> usize {
        self.each("EXISTS", keys, &[]).into_iter().filter(|reply| *reply == Frame::Integer(1)).count()
    }

    /// The same in percent, rounded down.
    pub fn percent_left(&mut self, keys: &[String]) -> usize {
        self.count(keys) * 100 / keys.len()
    }

    fn pipeline(&mut self, command: &str, keys: &[String], rest: &[&str]) -> Vec<Frame> {
        let mut replies: Vec<Option<Frame>> = vec![None; keys.len()];
        at_last(|| {
            let mut pipelines: BTreeMap<u16, (Vec<usize>, Vec<u8>)> = BTreeMap::new();
            for (n, key) in keys.iter().enumerate().filter(|(n, _)| replies[*n].is_none()) {
                let owner = self.owners[usize::from(slot_of(key.as_bytes()))];
                let (numbers, requests) = pipelines.entry(owner).or_default();
                numbers.push(n);
                args::encode([&[command, key], rest].concat().iter(), requests);
            }
            let mut done = Ok(());
            for (port, (numbers, requests)) in pipelines {
                let answered = self.exchange(port, &requests, numbers.len());
                let answered = answered.inspect_err(|error| done = Err(format!("port {port}: {error}")));
                for (n, reply) in numbers.into_iter().zip(answered.unwrap_or_default()) {
                    match reply.as_error().filter(|error| is_passing(error)) {
                        Some(error) => done = Err(error.into_owned()),
                        None => replies[n] = Some(reply),
                    }
                }
            }
            done.inspect_err(|_| self.learn_owners())
        });
        replies.into_iter().flatten().collect()
    }

    fn learn_owners(&mut self) {
        let port = self.ports[0];
        let Frame::Array(ranges) = self.ask(port, &["CLUSTER", "SLOTS"]) else { return };
        let asked = ([127, 0, 0, 1], port).into();
        for (slots, owner) in ranges.iter().filter_map(|range| slotcast_wire::range::slot_range(range, asked))
        {
            slots.for_each(|slot| self.owners[usize::from(slot)] = owner.port());
        }
    }

    fn exchange(&mut self, port: u16, requests: &[u8], count: usize) -> io::Result<Vec<Frame>> {
        let mut client =
            self.streams.remove(&port).map_or_else(|| Client::open(loopback(port), LIMIT), Ok)?;
        client.stream.write_all(requests)?;
        let replies = (0..count).map(|_| client.frame()).collect::<io::Result<_>>()?;
        self.streams.insert(port, client);
        Ok(replies)
    }
}

/// Whether an error is about who serves a key just now.
fn is_passing(error: &str) -> bool {
    let code = error.split(' ').next().unwrap_or_default();
    ["MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "UNCERTAIN"].contains(&code)
}
