//! What a reader of the invalidation logs can ask for: one database, reasons, and proofs of freshness.

use std::time::Instant;

use slotcast_testkit::poll;
use slotcast_wire::frame::Frame;

use super::{Plain, leader, start};
use crate::import_cases::shown;
use crate::nodes::{Cluster, LIMIT, NODES, ask};

/// The key `a` is on the last of three shards, and numbered databases are on the first.
const LOG: &str = "__inval__:{a}";
const WHOLE: &str = "18446744073709551615";

/// Each node has a replica of one shard, and mirrors of the others.
fn mirroring(name: &str) -> Cluster {
    start(name, &["--durability", "memory", "--cluster-copies", "1"])
}

/// Returns the reply too, once the node has every log.
fn subscribe(cluster: &Cluster, node: usize, options: &str) -> (Plain, Vec<String>) {
    let mut client = Plain::at(cluster, node);
    client.ask("HELLO 3");
    let shards = poll::within(LIMIT, || {
        client.send(&format!("INVALIDATIONS SUBSCRIBE HEARTBEAT 60000 {options}"));
        let Frame::Map(shards) = reply(&mut client) else { panic!("{options} is refused") };
        let shards = Vec::from_iter(shards.iter().map(|(_, start)| shown(start)));
        if shards.iter().all(|start| start.starts_with("[fresh")) { Ok(shards) } else { Err(shards.concat()) }
    });
    (client, shards)
}

fn reply(client: &mut Plain) -> Frame {
    std::iter::from_fn(|| client.0.next()).find(|frame| !matches!(frame, Frame::Push(_))).unwrap()
}

/// The changes that are pushed up to that of the key `{a}end`, as `key database reason`, or as the reason of a flush.
fn heard(client: &mut Plain) -> Vec<String> {
    let mut heard: Vec<String> = Vec::new();
    while !heard.last().is_some_and(|change| change.starts_with("{a}end")) {
        let Some(Frame::Push(push)) = client.0.next() else { panic!("a push") };
        match (shown(&push[0]).as_str(), push.last().unwrap()) {
            ("inv-changes", Frame::Array(changes)) => {
                heard
                    .extend(changes.chunks(4).map(|change| [0, 2, 3].map(|at| shown(&change[at])).join(" ")));
            }
            ("inv-slots", reason) => heard.push(shown(reason)),
            (kind, _) => assert_eq!(kind, "inv-hb"),
        }
    }
    heard.pop();
    heard
}

/// The entries of an XREAD of one log, without their ids and lineages.
fn entries(client: &mut Plain, request: &str) -> Vec<Vec<String>> {
    client.send(request);
    let Frame::Array(logs) = reply(client) else { return Vec::new() };
    let [Frame::Array(log)] = &logs[..] else { panic!("{logs:?}") };
    let Frame::Array(entries) = &log[1] else { panic!("{log:?}") };
    let fields =
        |entry| Vec::from_iter(shown(entry).trim_end_matches(']').split(' ').skip(3).map(str::to_owned));
    entries.iter().map(fields).collect()
}

#[test]
fn a_subscriber_hears_its_database_and_prefixes_with_reasons_at_every_node() {
    let cluster = mirroring("log-databases");
    for node in 0..NODES {
        let (mut first, shards) = subscribe(&cluster, node, "DB 0 PREFIX {a} REASONS");
        let (mut third, only) = subscribe(&cluster, node, "DB 3 REASONS");
        assert!(shards.len() == 3 && only.len() == 1 && only[0].contains("[0 16383]"), "{shards:?} {only:?}");
        // With so many, a task wakes them.
        let _others = [(); 8].map(|()| subscribe(&cluster, node, "PREFIX nobody"));
        let mut writer = Plain::at(&cluster, node + 1);
        writer.ask("SET {a}k 1; DEL {a}absent; SET b 1; SELECT 3; SET {a}k 1; SELECT 4; SET {a}l 1; FLUSHDB");
        writer.ask("SELECT 3; SET {a}end 1; SELECT 0; SET {a}end 1");
        assert_eq!(heard(&mut first), ["{a}k 0 written", "{a}absent 0 deleted"]);
        assert_eq!(heard(&mut third), ["{a}k 3 written"]);
        writer.says("SELECT 3; FLUSHDB", "OK; OK");
        assert!(third.next().ends_with("[0 16383] flushall]"));
    }
    let mut client = Plain::at(&cluster, 0);
    client.ask("HELLO 3");
    client.says(
        "INVALIDATIONS SUBSCRIBE DB 16; INVALIDATIONS SUBSCRIBE BURST 0; INVALIDATIONS CONFIRM",
        "-ERR; -ERR; -ERR",
    );
    let refusal = ask(cluster.ports[0], &["XREAD", "DB", "1", "STREAMS", LOG, "$"]).unwrap();
    assert!(refusal.contains("SELECT is not allowed"), "{refusal}");
}

#[test]
fn xread_gives_reasons_only_to_a_reader_that_asks_for_them() {
    let cluster = mirroring("log-reasons");
    let mut client = Plain::at(&cluster, leader(&cluster, "a") + 1);
    let end = client.ask(&format!("XINFO STREAM {LOG}")).split(' ').nth(1).unwrap().to_owned();
    client.says("SET a 1; PEXPIRE a -1; SET a 1 PX 1", "OK; 1; OK");
    let read = format!("XREAD REASONS STREAMS {LOG} {end}");
    let changes = poll::value(LIMIT, || entries(&mut client, &read), |changes| changes.len() == 4);
    assert_eq!(
        changes,
        ["written", "deleted", "written", "expired"].map(|why| ["key", "a", "db", "0", "reason", why])
    );
    assert_eq!(entries(&mut client, &format!("XREAD STREAMS {LOG} {end}")), [["key", "a"]; 4]);
}

#[test]
fn a_heartbeat_follows_each_confirm() {
    let cluster = mirroring("log-confirm");
    let (mut client, _) = subscribe(&cluster, 0, "DB 0");
    for _ in 0..3 {
        client.send("INVALIDATIONS CONFIRM");
        assert_eq!(reply(&mut client), Frame::Integer(0));
        let next = std::iter::repeat_with(|| client.next()).find(|push| !push.starts_with("[inv "));
        assert!(next.unwrap().starts_with("[inv-hb ["));
    }
}

#[test]
fn xread_confirms_a_log_at_every_node_and_in_any_database() {
    let cluster = mirroring("log-proofs");
    for (node, database) in (0..NODES).flat_map(|node| [(node, 0), (node, 2)]) {
        let mut client = Plain::at(&cluster, node);
        client.ask(&format!("SELECT {database}"));
        let described = client.ask(&format!("XINFO STREAM {LOG} FULL"));
        assert_eq!(described.ends_with("slots 0-16383]"), database > 0, "{described}");
        let end = described.split(' ').nth(1).unwrap();
        let both = client.ask(&format!("MULTI; XINFO STREAM {LOG}; GET a; EXEC"));
        let lineage = described.split(' ').skip_while(|word| *word != "lineage").nth(1).unwrap();
        assert!(both.contains(lineage), "{both}");

        client.ask("SET {a}other 1; SET {a}own 1; SELECT 5; SET {a}own 1; SELECT 0");
        let read = |options: &str, id: &str| {
            format!("XREAD DB {database} PREFIX {{a}}own CONFIRM {options} STREAMS {LOG} {id}")
        };
        let news = entries(&mut client, &read("BLOCK 0", end));
        assert!(news.len() == 2 && news[0] == ["key", "{a}own"] && news[1][0] == "confirmed", "{news:?}");
        assert_eq!(entries(&mut client, &read("COUNT 1", end)).len(), 1, "what is cut short proves nothing");
        assert_eq!(
            entries(&mut client, &read("", &format!("999999999-{WHOLE}"))).len(),
            0,
            "nor a log that is behind"
        );

        let id = format!("{}-{WHOLE}", news[1][1].rsplit(':').next().unwrap());
        client.send(&read("BLOCK 0", &id));
        let is_blocked = || Plain::at(&cluster, node).ask("INFO clients").contains("blocked_clients:1");
        poll::until(LIMIT, "it waits", is_blocked);
        assert!(client.ask("PING").contains("confirmed"), "it gives way to the next request");
        client.next();
        // The proof of a request that has waited is newer than the request, and not from the future.
        poll::within(LIMIT, || {
            let asked = Instant::now();
            let [proof] = &entries(&mut client, &read("BLOCK 200", &id))[..] else { panic!("only a proof") };
            let age: i128 = proof[3].parse().unwrap();
            assert!(-age <= asked.elapsed().as_millis() as i128);
            if age < 0 { Ok(()) } else { Err(format!("{proof:?}")) }
        });
    }
}

#[test]
fn a_replica_without_its_quorum_confirms_nothing_new() {
    let mut cluster = start("log-cut-off", &["--durability", "memory"]);
    let mut client = Plain::at(&cluster, 0);
    let read = format!("XREAD CONFIRM BLOCK 200 STREAMS {LOG} $");
    let mut ages = || {
        // A log that begins during the wait also gives a flush.
        let proofs = entries(&mut client, &read).into_iter().filter(|entry| entry[0] == "confirmed");
        Vec::from_iter(proofs.map(|proof| proof[3].parse::<i128>().unwrap()))
    };
    poll::value(LIMIT, &mut ages, |ages| matches!(ages[..], [..0]));
    cluster.kill(1);
    cluster.kill(2);
    let killed = Instant::now();
    for _ in 0..3 {
        let since = killed.elapsed().as_millis() as i128;
        let ages = ages();
        assert!(ages.iter().all(|age| *age >= since), "{ages:?} after {since} ms");
    }
}
