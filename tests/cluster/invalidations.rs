//! The stream of invalidations goes on where it stood: after a reconnect, at another node, through the death of a leader.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::Command;
use std::time::{Duration, Instant};

use slotcast_testkit::client::Client;
use slotcast_testkit::poll;
use slotcast_testkit::proxy::loopback;
use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::{Push, Reason, read_push, read_stamp};
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;

use crate::migrations::{has_slots, migrate};
use crate::nodes::{Cluster, LIMIT, NODES, ask, reported_figure};
use crate::standalone::leader;
use crate::writer::MOVED;

/// A RESP3 connection.
struct Stream(Client);

impl Stream {
    fn open(port: u16) -> Stream {
        let mut stream = Stream(Client::open(loopback(port), LIMIT).unwrap());
        stream.ask("HELLO 3");
        stream
    }

    /// Subscribes at a node that has a copy of every shard, once it has opened them; the status of each shard and where
    /// it begins.
    fn subscribe(port: u16, rest: &str) -> (Stream, BTreeMap<u32, (String, Position)>) {
        poll::within(LIMIT, || {
            let (stream, shards) = Self::try_subscribe(port, rest);
            let is_served = !shards.is_empty() && shards.values().all(|(status, _)| status != "notserved");
            if is_served { Ok((stream, shards)) } else { Err(format!("{shards:?}")) }
        })
    }

    fn try_subscribe(port: u16, rest: &str) -> (Stream, BTreeMap<u32, (String, Position)>) {
        let mut stream = Stream::open(port);
        let Frame::Map(shards) = stream.ask(&format!("INVALIDATIONS SUBSCRIBE HEARTBEAT 50 {rest}")) else {
            panic!("a map of shards")
        };
        let one = |(shard, start): (Frame, Frame)| {
            let (Frame::Integer(shard), Frame::Array(start)) = (shard, start) else { panic!() };
            let [Frame::Bulk(status), Frame::Integer(lineage), Frame::Integer(index), ..] = &start[..] else {
                panic!("{start:?}")
            };
            let position = Position { shard: shard as u32, lineage: *lineage as u64, index: *index as u64 };
            (shard as u32, (String::from_utf8_lossy(status).into_owned(), position))
        };
        (stream, shards.into_iter().map(one).collect())
    }

    fn ask(&mut self, request: &str) -> Frame {
        self.0.stream.write_all(format!("{request}\r\n").as_bytes()).unwrap();
        loop {
            match self.next() {
                Frame::Push(_) => {}
                frame => return frame,
            }
        }
    }

    fn next(&mut self) -> Frame {
        self.0.frame().unwrap()
    }

    fn push(&mut self) -> Push {
        read_push(&self.next()).expect("a push of the stream")
    }

    /// The keys named until `last` is; intervals must join each other.
    fn keys_until(&mut self, last: &str, at: &mut BTreeMap<u32, Position>) -> Vec<String> {
        let mut named = Vec::new();
        loop {
            match self.push() {
                Push::Keys { to, from, keys } => {
                    assert_eq!(at.insert(to.shard, to).map(|before| before.index), Some(from), "no gap");
                    named.extend(keys.into_iter().map(|(key, _)| String::from_utf8(key).unwrap()));
                }
                Push::Slots { .. } => panic!("nothing is to be flushed"),
                Push::Heartbeat(_) => {}
            }
            if named.iter().any(|key| key == last) {
                return named;
            }
        }
    }
}

fn positions(shards: &BTreeMap<u32, (String, Position)>) -> BTreeMap<u32, Position> {
    shards.iter().map(|(shard, (_, position))| (*shard, *position)).collect()
}

fn from(at: &BTreeMap<u32, Position>) -> String {
    at.values().fold("FROM".to_owned(), |text, position| format!("{text} {position}"))
}

#[test]
fn a_subscriber_that_was_away_is_told_exactly_what_has_changed_wherever_it_comes_back() {
    let mut cluster = Cluster::start("stream", &[]);
    cluster.has_equal_copies();
    let (stream, shards) = Stream::subscribe(cluster.ports[0], "");
    assert!(shards.values().all(|(status, _)| status == "fresh"), "{shards:?}");
    let mut at = positions(&shards);
    drop(stream);
    cluster.write(0..30);
    // At another node.
    let (mut stream, shards) = Stream::subscribe(cluster.ports[1], &from(&at));
    assert!(shards.values().all(|(status, _)| status == "resumed" || status == "behind"), "{shards:?}");
    cluster.ask(&["SET", "last", "1"]);
    let mut named = stream.keys_until("last", &mut at);
    // Shards have no order among each other: the last keys of another may still come.
    for key in (0..30).map(|n| format!("key:{n}")) {
        if !named.contains(&key) {
            named.extend(stream.keys_until(&key, &mut at));
        }
    }
    named.sort();
    named.dedup();
    assert_eq!(named.len(), 31, "each key once: {named:?}");
    // The key's leader dies, the stream at a survivor goes on.
    let dead = leader(&cluster, "last");
    let (mut stream, _) = Stream::subscribe(cluster.ports[(dead + 1) % NODES], &from(&at));
    cluster.kill(dead);
    cluster.ask(&["SET", "last", "2"]);
    assert!(stream.keys_until("last", &mut at).contains(&"last".to_owned()));
    // And at the one that was dead, once it is back.
    cluster.run(dead);
    cluster.serves();
    cluster.ask(&["SET", "again", "3"]);
    let (mut stream, shards) = Stream::subscribe(cluster.ports[dead], &from(&at));
    assert!(shards.values().all(|(status, _)| status == "resumed" || status == "behind"), "{shards:?}");
    assert!(stream.keys_until("again", &mut at).contains(&"again".to_owned()));
}

#[test]
fn heartbeats_of_a_copy_that_is_cut_off_grow_old() {
    let mut cluster = Cluster::start("heartbeat", &["--durability", "memory"]);
    let last = leader(&cluster, "probe");
    let (mut stream, _) = Stream::subscribe(cluster.ports[last], "");
    let age = |stream: &mut Stream| loop {
        if let Push::Heartbeat(positions) = stream.push() {
            return positions.iter().map(|(_, age)| *age).max().expect("a shard");
        }
    };
    poll::spin(LIMIT, "heartbeats of a healthy cluster are young", || age(&mut stream) <= 500);
    (0..NODES).filter(|n| *n != last).for_each(|n| cluster.kill(n));
    poll::spin(LIMIT, "nobody stands behind it any more", || age(&mut stream) >= 1_500);
}

#[test]
fn what_the_log_does_not_reach_back_to_is_flushed_a_shard_alone() {
    let cluster = Cluster::start("window", &["--invalidation-window-bytes", "100000"]);
    let (stream, shards) = Stream::subscribe(cluster.ports[0], "");
    let mut at = positions(&shards);
    drop(stream);
    let tag = "{tag}";
    let filler: String = "k".repeat(4000);
    for n in 0..80 {
        cluster.ask(&["SET", &format!("{tag}:{n}:{filler}"), "1"]);
    }
    let (mut stream, shards) = Stream::subscribe(cluster.ports[leader(&cluster, tag)], &from(&at));
    let flushed: Vec<u32> =
        shards.iter().filter(|(_, (status, _))| status == "flush").map(|(shard, _)| *shard).collect();
    assert_eq!(flushed.len(), 1, "{shards:?}");
    at.extend(positions(&shards));
    cluster.ask(&["SET", "other", "1"]);
    cluster.ask(&["SET", tag, "1"]);
    stream.keys_until(tag, &mut at);
    // FLUSHALL at one leader is a flush of its shards.
    let port = cluster.ports[leader(&cluster, tag)];
    assert_eq!(ask(port, &["FLUSHALL"]).unwrap(), "+OK");
    let slots = loop {
        if let Push::Slots { slots, reason, .. } = stream.push() {
            assert_eq!(reason, Reason::Flushed);
            break slots;
        }
    };
    assert!(slots.iter().any(|(first, last)| (*first..=*last).contains(&slot_of(tag.as_bytes()))));
}

#[test]
fn stamps_say_as_of_when_a_reply_is_true() {
    // Rare housekeeping: a history begins with the first write, not when somebody gets round to it.
    let cluster = Cluster::start("stamp", &["--durability", "memory", "--hz", "1"]);
    let port = cluster.ports[leader(&cluster, "k")];
    let mut client = Stream::open(port);
    assert_eq!(client.ask("CLIENT STAMP ON"), Frame::Simple("OK".into()));
    let mut stamped = |request: &str| match client.ask(request) {
        Frame::Attributed(attributes, reply) => (read_stamp(&attributes).expect("a stamp"), *reply),
        frame => panic!("{request}: no stamp in front of {frame}"),
    };
    let ((written, remaining), _) = stamped("SET k v PX 50000");
    assert!((1..=50_000).contains(&remaining));
    let hits = || reported_figure(port, "stats", "keyspace_hits");
    let before = hits();
    let ((read, _), value) = stamped("GET k");
    assert_eq!(hits(), before + 1, "a stamp counts for nothing");
    assert_eq!(value, Frame::Bulk(b"v".to_vec()));
    assert_eq!((read.shard, read.lineage), (written.shard, written.lineage));
    assert!(read.index >= written.index && written.lineage > 0);
    let ((deleted, remaining), _) = stamped("DEL k");
    assert!(deleted.index > written.index && remaining == -2);
}

#[test]
fn ordinary_clients_read_the_log_as_a_stream_and_go_on_at_another_node() {
    let mut cluster = Cluster::start("xread", &["--durability", "memory"]);
    let tag = "__inval__:{tag}";
    let home = leader(&cluster, "{tag}");
    let mut client = Stream::open(cluster.ports[home]);
    assert_eq!(client.ask(&format!("XREAD STREAMS {tag} $")), Frame::Null);
    // A history may begin with this one, which the log does not reach back to then.
    cluster.ask(&["SET", "{tag}:0", "x"]);
    cluster.ask(&["SET", "{tag}:1", "x"]);
    let mut after = "0".to_owned();
    let mut next = |client: &mut Stream, wanted: &str| loop {
        let text = client.ask(&format!("XREAD COUNT 1 BLOCK 20000 STREAMS {tag} {after}")).to_string();
        let words: Vec<&str> = text.split('"').skip(1).step_by(2).collect();
        assert_eq!(words.first(), Some(&tag), "{text}");
        after = words[1].to_owned();
        match words[4..] {
            ["key", key, ..] if key == wanted => return,
            ["flush", "window", ..] | ["key", "{tag}:0", ..] if wanted == "{tag}:1" => {}
            _ => panic!("{text}"),
        }
    };
    next(&mut client, "{tag}:1");
    let port = cluster.ports[home];
    let writer = std::thread::spawn(move || {
        // The stream of the other connection is silent: it waits.
        poll::until(LIMIT, "it reads", || ask(port, &["CLIENT", "LIST"]).unwrap().contains("cmd=xread"));
        ask(port, &["SET", "{tag}:2", "x"]).unwrap()
    });
    next(&mut client, "{tag}:2");
    assert_eq!(writer.join().unwrap(), "+OK");
    cluster.kill(home);
    cluster.ask(&["DEL", "{tag}:1"]);
    let mut client = Stream::open(cluster.ports[(home + 1) % NODES]);
    next(&mut client, "{tag}:1");
    let with_a_key = client.ask(&format!("XREAD STREAMS {tag} {{tag}} 0 0")).to_string();
    assert!(with_a_key.contains("cannot be read at once"), "{with_a_key}");
    assert!(client.ask(&format!("XRANGE {tag} - + COUNT 2")).to_string().contains("{tag}:1"));
}

#[test]
fn heartbeats_do_not_wait_for_changes_to_be_gathered() {
    let cluster = Cluster::start("gathering", &["--durability", "memory"]);
    let (mut stream, _) = Stream::subscribe(cluster.ports[0], "MAXDELAY 1000000");
    let begun = Instant::now();
    let mut heartbeats = 0;
    while heartbeats < 20 {
        heartbeats += usize::from(matches!(stream.push(), Push::Heartbeat(_)));
    }
    assert!(begun.elapsed() < Duration::from_secs(10), "one a second: {:?}", begun.elapsed());
}

#[test]
fn changes_that_are_gathered_come_in_fewer_pushes_and_none_is_left_out() {
    let cluster = Cluster::start("delay", &["--durability", "memory"]);
    let (mut stream, shards) = Stream::subscribe(cluster.ports[0], "HEARTBEAT 5000 MAXDELAY 300000");
    let mut at = positions(&shards);
    cluster.ask(&["SET", "{tag}:first", "x"]);
    stream.keys_until("{tag}:first", &mut at);
    let (begun, port) = (Instant::now(), cluster.ports[leader(&cluster, "{tag}")]);
    let keys: Vec<String> = (0..200).map(|n| format!("{{tag}}:{n}")).collect();
    keys.iter().for_each(|key| assert_eq!(ask(port, &["SET", key, "x"]).unwrap(), "+OK"));
    let (mut named, mut pushes) = (Vec::new(), 0);
    while !named.contains(&keys[199]) {
        if let Push::Keys { to, from, keys } = stream.push() {
            assert_eq!(at.insert(to.shard, to).map(|before| before.index), Some(from), "no gap");
            named.extend(keys.into_iter().map(|(key, _)| String::from_utf8(key).unwrap()));
            pushes += 1;
        }
    }
    assert_eq!(named, keys, "each once, in order");
    let elapsed = begun.elapsed();
    let most = 2 + elapsed.as_millis() / 300;
    assert!(pushes <= most && most < 100, "{pushes} pushes of 200 changes in {elapsed:?}");
}

/// The first position of each shard that a node confirms.
fn confirmed(port: u16) -> BTreeMap<u32, Position> {
    let ((mut stream, shards), begun) = (Stream::subscribe(port, ""), Instant::now());
    let mut at = BTreeMap::new();
    while at.len() < shards.len() {
        assert!(begun.elapsed() < LIMIT, "only {at:?} are confirmed");
        if let Push::Heartbeat(positions) = stream.push() {
            positions.iter().for_each(|(position, _)| _ = at.entry(position.shard).or_insert(*position));
        }
    }
    at
}

fn lineages(at: &BTreeMap<u32, Position>) -> Vec<u64> {
    at.values().map(|position| position.lineage).collect()
}

#[test]
fn a_lineage_outlasts_restarts_of_single_nodes_but_no_restore() {
    let mut cluster = Cluster::start("restore", &["--cluster-shards", "6"]);
    let first = lineages(&confirmed(cluster.ports[0]));
    cluster.ports.iter().for_each(|port| assert_eq!(lineages(&confirmed(*port)), first));
    // Idle shards. A node that is killed may come back as the leader of its old term.
    for (n, end) in [(0, Cluster::stop as fn(&mut Cluster, usize)), (1, Cluster::kill), (2, Cluster::stop)] {
        end(&mut cluster, n);
        cluster.run(n);
        cluster.eventually("it listens", || ask(cluster.ports[n], &["PING"]).is_ok());
        assert_eq!(lineages(&confirmed(cluster.ports[n])), first, "after node {n}");
    }
    let shell = |cluster: &Cluster, line: &str| {
        assert!(Command::new("sh").args(["-c", line]).current_dir(&cluster.dir).status().unwrap().success());
    };
    (0..NODES).for_each(|n| cluster.kill(n));
    shell(&cluster, "mkdir backup && cp -a 0 1 2 backup");
    let mut all = first;
    for _ in 0..2 {
        shell(&cluster, "rm -r 0 1 2 && cp -a backup/* .");
        (0..NODES).for_each(|n| cluster.run(n));
        cluster.eventually("it listens", || ask(cluster.ports[0], &["PING"]).is_ok());
        all.extend(lineages(&confirmed(cluster.ports[0])));
        (0..NODES).for_each(|n| cluster.kill(n));
    }
    let as_doubles: BTreeSet<u64> = all.iter().map(|lineage| *lineage as f64 as u64).collect();
    assert_eq!(
        (as_doubles.len(), &as_doubles),
        (3 * 6, &all.into_iter().collect()),
        "all differ, and are exact"
    );
}

#[test]
fn a_flush_names_the_slots_that_have_left_meanwhile() {
    let flags = ["--durability", "memory", "--invalidation-window-bytes", "100000"];
    let cluster = Cluster::start("departed", &flags);
    // Of the first shard, and not among the slots that move.
    let (tag, log) = ("{b}", "__inval__:{b}");
    assert!((MOVED..5000).contains(&slot_of(tag.as_bytes())));
    let at = confirmed(cluster.ports[0]);
    migrate(&cluster, 0, 1);
    has_slots(&cluster, 1);
    (0..80).for_each(|n| _ = cluster.ask(&["SET", &format!("{tag}:{n}:{}", "k".repeat(4000)), "1"]));
    let (port, giver) = (cluster.ports[leader(&cluster, tag)], *at.values().next().unwrap());
    let read = Stream::open(port).ask(&format!("XREAD COUNT 1 STREAMS {log} {}-{}", giver.index, u64::MAX));
    assert!(read.to_string().contains("\"window\"") && read.to_string().contains("\"0-"), "{read}");
    let (mut stream, shards) = Stream::subscribe(port, &format!("FROM {giver}"));
    assert_eq!(shards[&giver.shard].0, "flush");
    let Push::Slots { to, slots, reason, .. } = stream.push() else { panic!("the slots come first") };
    assert_eq!((to.shard, slots, reason), (giver.shard, vec![(0, MOVED - 1)], Reason::TooMany));
}

fn field<'f>(map: &'f Frame, name: &str) -> &'f Frame {
    let Frame::Map(fields) = map else { panic!("{map}") };
    &fields.iter().find(|(field, _)| field.as_bytes() == Some(name.as_bytes())).expect(name).1
}

fn list<'f>(map: &'f Frame, name: &str) -> &'f [Frame] {
    let Frame::Array(items) = field(map, name) else { panic!("{map}") };
    items
}

#[test]
fn any_node_lists_the_caches_of_all_nodes() {
    let mut cluster = Cluster::start("caches", &["--durability", "memory"]);
    let (ok, text) = (Frame::Simple("OK".into()), |text: &str| Frame::Bulk(text.into()));
    let home = leader(&cluster, "{b}");
    let [port, other, third] = [0, 1, 2].map(|n| cluster.ports[(home + n) % NODES]);
    let at = *confirmed(port).values().next().unwrap();
    // A position that is read there before the shard's history has begun has no lag.
    confirmed(other);
    let (mut subscriber, _) = Stream::subscribe(port, "");
    assert_eq!(subscriber.ask("INVALIDATIONS IDENTIFY 0123456789abcdef shop rust"), ok);
    assert_eq!(subscriber.ask(&format!("INVALIDATIONS ACK {at} 999:1:1")), ok);
    let mut readers = [other, third].map(Stream::open);
    for reader in &mut readers {
        assert_eq!(reader.ask("INVALIDATIONS IDENTIFY fedcba9876543210 web node"), ok);
    }
    readers[0].ask("XREAD STREAMS __inval__:{b} 9999999-0");
    for name in ["n".repeat(257), "\"a\\nb\"".into(), "\"\\xff\"".into(), "\"\"".into()] {
        assert!(
            subscriber.ask(&format!("INVALIDATIONS IDENTIFY 1 {name} rust")).as_error().is_some(),
            "{name}"
        );
    }
    (0..5).for_each(|_| _ = cluster.ask(&["INCR", "{b}"]));

    let listing = Stream::open(other).ask("INVALIDATIONS CACHES");
    let [shop, web] = list(&listing, "caches") else { panic!("{listing}") };
    assert_eq!([field(shop, "name"), field(web, "language")], [&text("shop"), &text("node")]);
    let [position] = list(shop, "positions") else { panic!("{shop}") };
    assert_eq!(field(position, "position"), &text(&at.to_string()));
    assert_eq!(field(position, "node"), &text(&format!("127.0.0.1:{port}")));
    assert!(matches!(field(shop, "lag"), Frame::Integer(5..)), "{shop}");
    let address = subscriber.0.stream.local_addr().unwrap().to_string();
    assert_eq!(field(&list(shop, "connections")[0], "address"), &text(&address));
    assert_eq!((list(web, "connections").len(), field(web, "lag")), (2, &Frame::Integer(0)));
    assert_eq!(list(&listing, "unanswered"), []);

    let mut asker = Stream::open(other);
    assert_eq!(asker.ask("ACL SETUSER app on nopass ~* +@all -@dangerous"), ok);
    cluster.kill(home);
    let listing = asker.ask("INVALIDATIONS CACHES");
    assert_eq!(list(&listing, "caches").len(), 1);
    assert_eq!(list(&listing, "unanswered"), [text(&format!("127.0.0.1:{port}"))]);
    assert_eq!([asker.ask("AUTH app x"), asker.ask("INVALIDATIONS IDENTIFY 1 app node")], [ok.clone(), ok]);
    assert!(asker.ask("INVALIDATIONS CACHES").to_string().contains("NOPERM"));
}
