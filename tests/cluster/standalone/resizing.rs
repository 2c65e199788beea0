//! Clients that cache by CLIENT TRACKING while their nodes' replicas come and go.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use slotcast_testkit::poll;

use super::tracking::Tracker;
use super::{Plain, start};
use crate::nodes::{Cluster, NODES, ask, is_arranged};

const COUNTERS: usize = 48;
const KEYS: usize = 2_000;
/// `replica-max-staleness`, and what a busy machine adds. A lost invalidation is also found at the end, however short the run.
const BOUND: Duration = Duration::from_secs(3);
/// For one change of the cluster's size.
const RESIZE: Duration = Duration::from_secs(300);

/// What the clients share.
#[derive(Default)]
struct Work {
    /// For each counter, when each of its values was acknowledged.
    acknowledged: Mutex<BTreeMap<usize, Vec<Instant>>>,
    stops_writing: AtomicBool,
    stops_reading: AtomicBool,
}

/// Ends the clients, also when the test fails.
struct Stop<'a>(&'a Work);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.stops_writing.store(true, Relaxed);
        self.0.stops_reading.store(true, Relaxed);
    }
}

impl Work {
    /// Increments the counters in turn. Some change so seldom that a lost invalidation is not made up for in time.
    fn count(&self, mut client: Plain) {
        for round in (0..).take_while(|_| !self.stops_writing.load(Relaxed)) {
            let counter = if round % 20 == 0 { round / 20 % COUNTERS } else { round % 7 };
            let value = client.ask(&format!("INCR n{counter}"));
            let mut acknowledged = self.acknowledged.lock().unwrap();
            let times = acknowledged.entry(counter).or_default();
            times.push(Instant::now());
            assert_eq!(value, times.len().to_string(), "n{counter}");
            drop(acknowledged);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Reads the counters through a cache. Returns how often that had the value, and how often it was flushed.
    fn read(&self, mut tracker: Tracker) -> (usize, usize) {
        let mut cache = BTreeMap::<String, usize>::new();
        let mut hits = 0;
        let mut flushes = 0;
        for counter in (0..COUNTERS).cycle().take_while(|_| !self.stops_reading.load(Relaxed)) {
            let key = format!("n{counter}");
            let began = Instant::now();
            let fetched = match cache.contains_key(&key) {
                true => tracker.ask("PING").parse().ok(),
                false => Some(tracker.ask(&format!("GET {key}")).parse().unwrap_or(0)),
            };
            for told in tracker.told.drain(..) {
                flushes += usize::from(told == "*");
                cache.retain(|key, _| told != "*" && *key != told);
            }
            if let Some(value) = cache.get(&key) {
                hits += 1;
                let acknowledged = self.acknowledged.lock().unwrap();
                let replaced = acknowledged.get(&counter).and_then(|times| times.get(*value)).copied();
                drop(acknowledged);
                assert!(replaced.is_none_or(|then| began < then + BOUND), "{key} is still cached as {value}");
            }
            cache.extend(fetched.map(|value| (key, value)));
            std::thread::sleep(Duration::from_millis(2));
        }
        (hits, flushes)
    }
}

fn until_at_rest(cluster: &Cluster, nodes: usize) {
    let is_at_rest = |port: &u16| {
        let known = format!("cluster_known_nodes:{nodes}\r");
        ask(*port, &["CLUSTER", "INFO"]).is_ok_and(|info| info.contains(&known)) && is_arranged(*port)
    };
    poll::value(RESIZE, || cluster.ports[..nodes].iter().all(is_at_rest), |rests| *rests);
}

/// Adds nodes up to `most` and removes them again, under a writer and the caches at the first three.
fn grows_and_shrinks(name: &str, most: usize) {
    let mut cluster = start(name, &["--durability", "memory"]);
    cluster.is_led_at_home();
    let pairs = String::from_iter((0..KEYS).map(|key| format!(" k{key} {key}")));
    Plain::at(&cluster, 0).says(&format!("MSET{pairs}"), "OK");
    let work = &Work::default();
    std::thread::scope(|scope| {
        let stop = Stop(work);
        let readers = [(0, ""), (1, "BCAST PREFIX n"), (2, "")].map(|(node, mode)| {
            let tracker = Tracker::at(&cluster, node, mode);
            scope.spawn(move || work.read(tracker))
        });
        let client = Plain::at(&cluster, 0);
        let writer = scope.spawn(move || work.count(client));
        for _ in NODES..most {
            cluster.add();
        }
        until_at_rest(&cluster, most);
        for last in (NODES..most).rev() {
            let id = ask(cluster.ports[last], &["CLUSTER", "MYID"]).unwrap();
            assert_eq!(ask(cluster.ports[0], &["CLUSTER", "FORGET", id.trim()]).unwrap(), "+OK");
        }
        until_at_rest(&cluster, NODES);
        work.stops_writing.store(true, Relaxed);
        writer.join().unwrap();
        std::thread::sleep(BOUND + Duration::from_secs(1));
        drop(stop);
        for (hits, flushes) in readers.map(|reader| reader.join().unwrap()) {
            println!("{hits} hits, {flushes} flushes");
            assert!(hits > 10 * flushes.max(COUNTERS), "{hits} hits, {flushes} flushes");
        }
    });
    let keys = String::from_iter((0..KEYS).map(|key| format!(" k{key}")));
    let values = Vec::from_iter((0..KEYS).map(|key| key.to_string())).join(" ");
    Plain::at(&cluster, 1).says(&format!("MGET{keys}"), &format!("[{values}]"));
    for (counter, times) in work.acknowledged.lock().unwrap().iter() {
        Plain::at(&cluster, 2).says(&format!("GET n{counter}"), &times.len().to_string());
    }
}

#[test]
#[ignore = "takes minutes: scripts/test --long"]
fn caches_stay_fresh_from_three_nodes_to_nine_and_back() {
    grows_and_shrinks("resizing", 9);
}
