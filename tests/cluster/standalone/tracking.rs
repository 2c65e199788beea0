//! CLIENT TRACKING at nodes that lack replicas: a client is told what it would be told at a node that has them all.

use slotcast_testkit::poll;
use slotcast_wire::frame::Frame;

use super::{Plain, leader, planned, start};
use crate::import_cases::shown;
use crate::nodes::{Cluster, LIMIT, NODES, reported_figure};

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

    /// Takes so many replies.
    fn skip(&mut self, replies: usize) {
        std::iter::repeat_with(|| self.take()).flatten().take(replies).for_each(drop);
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
fn a_copy_passes_the_wait_of_a_connection_that_invalidations_are_redirected_to() {
    let cluster = start("tracking-target", &["--durability", "memory", "--enable-debug-command", "yes"]);
    let mut connections = [0, 1].map(|node| {
        let mut target = Tracker { client: Plain::at(&cluster, 0), told: Vec::new() };
        let id = target.ask("HELLO 3; CLIENT ID");
        let source = Tracker::at(&cluster, node, &format!("BCAST REDIRECT {id}"));
        target.client.send("PING; DEBUG SLEEP 600");
        while target.take().is_none() {}
        (target, source)
    });
    Plain::at(&cluster, 0).says("SET a 1", "OK");
    for (target, _) in &mut connections {
        assert_eq!(target.take(), None);
    }
}

#[test]
fn no_push_passes_the_reply_that_changes_the_protocol() {
    let flags = ["--cluster-shards", "1", "--durability", "memory", "--replica-max-staleness", "400"];
    let cluster = start("tracking-hello", &flags);
    cluster.is_led_at_home();
    let node = leader(&cluster, "a");
    let mut writer = Plain::at(&cluster, node);
    let mut tracker = Tracker { client: Plain::at(&cluster, node), told: Vec::new() };
    // The PUBLISH waits for this node, for over twice the time after which a copy is due.
    cluster.freeze_unfenced((node + 1) % NODES);
    tracker.client.send("HELLO 3; CLIENT TRACKING ON BCAST; PUBLISH news 1");
    cluster
        .eventually("it tracks", || reported_figure(cluster.ports[node], "clients", "tracking_clients") == 1);
    writer.says("SET a 1", "OK");
    assert!(tracker.take().is_some_and(|reply| reply.contains("proto")), "{:?}", tracker.told);
    while tracker.take().is_some() {}
}

#[test]
fn a_blocking_read_behind_unsent_replies_is_invalidated_behind_its_reply() {
    let cluster = start("tracking-unsent", &[&PATIENT[..], &["--cluster-shards", "1"]].concat());
    cluster.is_led_at_home();
    let node = leader(&cluster, "s");
    let mut writer = Plain::at(&cluster, node);
    // The reply is below what ends a turn, so the read is dispatched with it.
    writer.ask(&format!("SET large {}; XADD s * f v", "x".repeat(200_000)));
    let mut tracker = Tracker::at(&cluster, node, "");
    let list = format!("CLIENT LIST ID {}", tracker.ask("CLIENT ID"));
    let has_unsent = |writer: &mut Plain| !writer.ask(&list).contains(" obl=0 ");
    let answered = |writer: &mut Plain, command: &str, calls: usize| {
        writer.ask("INFO commandstats").contains(&format!("cmdstat_{command}:calls={calls},"))
    };
    // One pair at a time, until the socket refuses a GET's reply and the stream changes while the read behind it is unanswered.
    let mut unread = 0;
    for pairs in 1.. {
        assert!(pairs < 1000, "the socket never fills");
        unread += tracker.client.send("GET large; XREAD COUNT 1 BLOCK 0 STREAMS s 0");
        poll::until(LIMIT, "the pair is answered or stalls", || {
            answered(&mut writer, "xread", pairs) || has_unsent(&mut writer)
        });
        if !has_unsent(&mut writer) {
            continue;
        }
        let has_begun = answered(&mut writer, "get", pairs);
        writer.ask("XADD s * f v");
        if has_begun && has_unsent(&mut writer) && !answered(&mut writer, "xread", pairs) {
            break;
        }
        tracker.skip(std::mem::take(&mut unread));
    }
    tracker.skip(unread - 1);
    tracker.told.clear();
    // The invalidation passes the read's reply, which may be older, so it has to come again.
    let frames = [(); 3].map(|()| tracker.take().is_some());
    assert_eq!((frames, tracker.told.join(" ")), ([false, true, false], "s s".into()));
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
