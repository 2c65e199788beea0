//! CLIENT TRACKING at nodes that lack replicas: a client is told what it would be told at a node that has them all.

use slotcast_wire::frame::Frame;

use super::{Plain, leader, planned, start};
use crate::import_cases::shown;
use crate::nodes::{Cluster, NODES};

/// A busy machine must not make a node flush its clients' caches.
const PATIENT: [&str; 4] = ["--replica-max-staleness", "60000", "--durability", "memory"];

/// A connection that tracks, and the keys that it was told to drop; `*` stands for all.
pub(super) struct Tracker {
    client: Plain,
    pub told: Vec<String>,
}

impl Tracker {
    pub fn at(cluster: &Cluster, node: usize, mode: &str) -> Tracker {
        let mut client = Plain::at(cluster, node);
        client.ask("HELLO 3");
        client.says(&format!("CLIENT TRACKING ON {mode}"), "OK");
        Tracker { client, told: Vec::new() }
    }

    /// Takes one frame, and returns it unless it is a push.
    fn take(&mut self) -> Option<String> {
        match self.client.0.next().expect("the connection stays") {
            Frame::Push(push) => match &push[1] {
                Frame::Array(keys) => self.told.extend(keys.iter().map(shown)),
                _ => self.told.push("*".into()),
            },
            reply => return Some(shown(&reply)),
        }
        None
    }

    /// The last reply.
    pub fn ask(&mut self, requests: &str) -> String {
        let count = self.client.send(requests);
        let replies = std::iter::repeat_with(|| self.take()).flatten();
        replies.take(count).last().unwrap()
    }

    /// What it was told of all that is acknowledged. The keys a, b and c are in three shards.
    fn news(&mut self) -> String {
        self.ask("DEL {a}sync; DEL {b}sync; DEL {c}sync; PING");
        self.told.sort();
        std::mem::take(&mut self.told).join(" ")
    }

    pub fn until_told(&mut self, key: &str) {
        while !self.told.iter().any(|told| told == key) {
            self.take();
        }
        self.told.clear();
    }
}

const READ: &str = "return~redis.call('get','{a}1')";
const COPY: &str = "return~redis.call('set','{a}2',redis.call('get','{a}1'))";

/// A mode, what the tracking client sends, and what it has been told once another node's client has changed all keys.
const CASES: &[(&str, &str, &str)] = &[
    ("", "GET {a}1; GET {a}1; EXISTS {b}1", "{a}1 {b}1"),
    ("", "MGET {a}1 {b}1 {c}1", "{a}1 {b}1 {c}1"),
    ("", "SET {a}1 own; GET {a}2; SET {b}1 own", "{a}2"),
    ("", "MULTI; GET {b}1; PTTL {b}1; EXEC", "{b}1"),
    ("", "MULTI; GET {a}1; SET {a}2 own; EXEC", "{a}1"),
    ("", "EVAL_RO READ 1 {a}", "{a}1"),
    ("", "EVAL COPY 1 {a}", "{a}1"),
    ("", "XREAD BLOCK 0 STREAMS {a}stream 0", "{a}stream"),
    ("OPTIN", "GET {a}1; CLIENT CACHING YES; GET {a}2; GET {b}1", "{a}2"),
    ("OPTIN", "CLIENT CACHING YES; MULTI; GET {a}2; EXEC; GET {a}1; EVAL_RO READ 1 {a}", "{a}2"),
    ("OPTIN", "GET {a}2; CLIENT CACHING YES; MGET {b}1 {c}1", "{b}1 {c}1"),
    ("OPTOUT", "GET {a}1; CLIENT CACHING NO; GET {a}2; GET {c}1", "{a}1 {c}1"),
    ("NOLOOP", "MGET {a}1 {a}2 {b}1; SET {a}1 own; DEL {b}1", "{a}2"),
    ("NOLOOP", "GET {a}1; SET {a}1 own; GET {a}1", "{a}1"),
    ("BCAST PREFIX {a}1 PREFIX {c}1", "SET {a}1 own; PING", "{a}1 {a}1 {c}1"),
    ("BCAST PREFIX {a}2 PREFIX {b}1 NOLOOP", "EVAL COPY 1 {a}; SET {b}1 own", "{a}2 {b}1"),
];

fn tracks_in_all_modes(cluster: &Cluster, node: usize) {
    let mut writer = Plain::at(cluster, node + 1);
    let mut change_all = || writer.ask("MSET {a}1 v {a}2 v {b}1 v {c}1 v; XADD {a}stream * f v");
    change_all();
    for (mode, requests, expected) in CASES {
        let mut tracker = Tracker::at(cluster, node, mode);
        let reply = tracker.ask(&requests.replace("READ 1", &format!("{READ} 1")).replace("COPY", COPY));
        assert!(!reply.starts_with('-'), "node {node}, {requests}: {reply}");
        tracker.ask("PING");
        change_all();
        assert_eq!(tracker.news(), *expected, "node {node}, {mode}: {requests}");
    }
}

fn tells_of_every_kind_of_change(cluster: &Cluster, node: usize) {
    let mut writer = Plain::at(cluster, node + 1);
    let mut tracker = Tracker::at(cluster, node, "");
    for key in ["{a}1", "{b}1", "{c}1"] {
        tracker.ask(&format!("GET {key}"));
        tracker.ask(&format!("SET {key} own"));
        tracker.ask("PING");
        assert_eq!(std::mem::take(&mut tracker.told), [key], "its own write's push does not trail");
        tracker.ask(&format!("SET {key} brief PX 50; GET {key}"));
        if tracker.ask(&format!("EXISTS {key}")) == "1" {
            tracker.until_told(key);
        }
        writer.ask(&format!("SET {key} v"));
        tracker.news();
    }
    let mut target = Plain::at(cluster, node);
    let id = target.ask("CLIENT ID");
    target.ask("SUBSCRIBE __redis__:invalidate");
    let mut redirecting = Plain::at(cluster, node);
    redirecting.says(&format!("CLIENT TRACKING ON REDIRECT {id}"), "OK");
    for key in ["{a}1", "{b}1", "{c}1"] {
        redirecting.says(&format!("GET {key}"), "v");
        writer.ask(&format!("SET {key} w"));
        assert_eq!(target.next(), format!("[message __redis__:invalidate [{key}]]"));
    }
    tracker.ask("GET {b}1");
    writer.says("FLUSHALL", "OK");
    tracker.until_told("*");
}

#[test]
fn a_client_is_told_the_same_whichever_replicas_its_node_has() {
    // Each node leads one shard, follows one, and relays to one.
    let cluster = start("tracking-anywhere", &[&PATIENT[..], &["--cluster-copies", "2"]].concat());
    cluster.is_led_at_home();
    for node in 0..NODES {
        tracks_in_all_modes(&cluster, node);
        tells_of_every_kind_of_change(&cluster, node);
    }
}

#[test]
fn a_mirror_that_is_out_of_date_flushes_its_clients_caches() {
    let cluster = start("tracking-silent", &["--cluster-copies", "1", "--durability", "memory"]);
    cluster.is_led_at_home();
    let holder = leader(&cluster, "a");
    let mut reader = Tracker::at(&cluster, holder + 1, "");
    let mut listener = Tracker::at(&cluster, holder + 1, "BCAST");
    reader.ask("GET a");
    let mut waiting = Tracker::at(&cluster, holder + 1, "");
    waiting.ask("GET a");
    cluster.signal(holder, "STOP");
    waiting.client.send("GET {a}other");
    assert_eq!(
        (waiting.take(), &waiting.told[..]),
        (None, &["*".into()][..]),
        "it does not wait for the reply"
    );
    reader.until_told("*");
    listener.until_told("*");
    cluster.signal(holder, "CONT");
}

#[test]
fn a_copy_passes_whatever_holds_the_invalidations_back() {
    let flags = ["--cluster-copies", "2", "--durability", "memory", "--enable-debug-command", "yes"];
    let cluster = start("tracking-held", &flags);
    cluster.is_led_at_home();
    // It never answers, so MIGRATE waits.
    let target = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let migrate = format!("MIGRATE 127.0.0.1 {} a 0 600000", target.local_addr().unwrap().port());
    let mut writer = Plain::at(&cluster, 0);
    writer.says("SET a 1", "OK");
    let mut trackers = Vec::new();
    for (node, wait) in (0..NODES).flat_map(|node| [(node, "DEBUG SLEEP 600"), (node, &migrate)]) {
        // A key that was read may be forgotten early, when a mirror begins. A broadcast comes in any case.
        let mut tracker = Tracker::at(&cluster, node, "BCAST");
        // Both arrive at once, so the wait has begun when the first reply leaves.
        tracker.client.send(&format!("PING; {wait}"));
        while tracker.take().is_none() {}
        tracker.told.clear();
        trackers.push(tracker);
    }
    writer.says("SET a 2", "OK");
    for mut tracker in trackers {
        tracker.until_told("a");
    }
}

#[test]
fn a_blocking_read_behind_unsent_replies_is_invalidated_behind_its_reply() {
    let cluster = start("tracking-unsent", &[&PATIENT[..], &["--cluster-shards", "1"]].concat());
    cluster.is_led_at_home();
    let node = leader(&cluster, "s");
    let mut writer = Plain::at(&cluster, node);
    // Each reply is below what ends a turn, so the read is dispatched with it. Some read meets a full socket.
    writer.ask(&format!("SET large {}; XADD s * f v", "x".repeat(200_000)));
    let mut tracker = Tracker::at(&cluster, node, "");
    let reads = 80;
    tracker.client.send(&vec!["GET large; XREAD COUNT 1 BLOCK 0 STREAMS s 0"; reads].join(";"));
    let mut sent = 0;
    let is_stalled = || {
        std::thread::sleep(std::time::Duration::from_millis(200));
        let stats = writer.ask("INFO stats");
        let now = slotcast_testkit::client::figure(&stats, "total_net_output_bytes");
        now - std::mem::replace(&mut sent, now) < 100_000 && now > 400_000
    };
    assert!(std::iter::repeat_with(is_stalled).take(100).any(|is_stalled| is_stalled));
    writer.ask("XADD s * f v");
    // An invalidation (i) between a GET (g) and a read (r) has passed that read's reply, and has to come again.
    let mut frames = Vec::new();
    while frames.iter().filter(|frame| **frame == 'r').count() < reads {
        frames.push(tracker.take().map_or('i', |reply| if reply.starts_with('x') { 'g' } else { 'r' }));
    }
    let frames = String::from_iter(frames);
    assert!(!frames.contains("gir") || frames.contains("giri"), "{frames}");
    // Reads that share a run hold the invalidation back to their end.
    tracker.ask("PING; PING");
    assert!(tracker.told.iter().any(|told| told == "s" || told == "*"), "{frames}");
}

#[test]
fn evicted_keys_are_invalidated_and_described_at_every_node() {
    let flags =
        ["--cluster-copies", "1", "--maxmemory-policy", "volatile-lru", "--enable-debug-command", "yes"];
    let cluster = start("tracking-evicted", &[&PATIENT[..], &flags].concat());
    cluster.is_led_at_home();
    let holder = leader(&cluster, "a");
    let mut writer = Plain::at(&cluster, holder);
    writer.says(&format!("SET a {} EX 6000", "x".repeat(300_000)), "OK");
    let described = [0, 1].map(|next| Plain::at(&cluster, holder + next).ask("DEBUG OBJECT a"));
    let [here, relayed] = described.each_ref().map(|text| text.split(" lru:").next().unwrap());
    assert_eq!(here, relayed);
    let mut trackers = ["", "BCAST"].map(|mode| Tracker::at(&cluster, holder + 1, mode));
    trackers.iter_mut().for_each(|tracker| assert_eq!(tracker.ask("STRLEN a"), "300000"));
    writer.says("CONFIG SET maxmemory-clients 0 maxmemory 200kb", "OK");
    writer.ask("SET {a}other 1");
    trackers.iter_mut().for_each(|tracker| tracker.until_told("a"));
    Plain::at(&cluster, holder + 1).says("EXISTS a; DEBUG OBJECT a", "0; -ERR");
}

#[test]
fn nodes_of_version_7_invalidate_each_relayed_read() {
    let mut cluster = planned(NODES, "tracking-older", &[&PATIENT[..], &["--cluster-copies", "1"]].concat());
    cluster.version = Some(7);
    let cluster = cluster.serving();
    cluster.is_led_at_home();
    let holder = leader(&cluster, "a");
    let mut writer = Plain::at(&cluster, holder);
    writer.says("SET a 1", "OK");
    let mut reader = Tracker::at(&cluster, holder + 1, "");
    assert_eq!(reader.ask("GET a"), "1");
    reader.until_told("a");
    assert_eq!(reader.ask("EVAL_RO return~redis.call('get','a') 1 {a}"), "1");
    reader.until_told("*");
    let mut listener = Tracker::at(&cluster, holder + 1, "BCAST");
    writer.says("SET a 2", "OK");
    listener.until_told("a");
}
