//! What operators and clients see of a transaction one of whose shards has lost its majority.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use slotcast_testkit::poll;

use crate::health::health;
use crate::moment_cases::Stop;
use crate::nodes::{LIMIT, ask, reported_figure};
use crate::standalone::{Plain, leader, start};

/// Longer than the migration of a shard without keys takes.
const MIGRATION: Duration = Duration::from_secs(3);
/// Longer than a step of a transaction takes.
const STEP: Duration = Duration::from_millis(50);

#[test]
fn health_names_a_hold_until_its_deciding_shard_is_back() {
    // With one replica each, one shard can lose its majority while the others keep theirs.
    let cluster = start("lasting-hold", &["--cluster-copies", "1"]);
    cluster.is_arranged_everywhere();
    // The tags b and a are of the first shard and of the third.
    let holder = leader(&cluster, "{b}");
    let decider = leader(&cluster, "{a}");
    let port = cluster.ports[holder];
    let figure = |name: &str| reported_figure(port, "stats", &format!("cross_shard_{name}"));
    let [mut client, mut reader, mut writer] = [(); 3].map(|()| Plain::at(&cluster, holder));
    client.says("MULTI; SET {b} 1; SET {a} 1; EXEC", "OK; QUEUED; QUEUED; [OK OK]");
    assert_eq!(figure("committed"), 1);
    // The gauge is sampled, and may have caught that transaction's hold.
    cluster.eventually("no hold is shown", || figure("holds") == 0);

    client.says("MULTI; INCR {b}; INCR {a}", "OK; QUEUED; QUEUED");
    cluster.signal(decider, "STOP");
    client.send("EXEC");
    cluster.eventually("the slot is held", || figure("holds") == 1);
    reader.send("GET {b}");
    writer.send("SET {b}other 1");
    let is_named = |line: &String| {
        line.starts_with("Shard 1 has held 1 of its slots for ") && line.contains("the majority of shard 3")
    };
    poll::value(LIMIT, || health(port), |said| said[0] == "down" && said.iter().any(is_named));
    assert!(figure("oldest_hold_ms") >= 3_000);
    Plain::at(&cluster, holder).says("SET {f}free 1", "OK");
    let import = ask(port, &["IMPORT", "BEGIN", "0", "1"]).unwrap();
    assert!(import.starts_with("-TRYAGAIN A transaction holds"), "{import}");
    for (waiter, code) in
        [(&mut client, "UNCERTAIN"), (&mut reader, "CLUSTERDOWN"), (&mut writer, "CLUSTERDOWN")]
    {
        let reply = waiter.next();
        assert!(reply.contains(code), "{reply}");
    }

    cluster.signal(decider, "CONT");
    // A request waits for 5 s at most.
    let held = reader.ask("GET {b}");
    poll::value(LIMIT, || health(port), |said| said[0] == "good");
    assert!(held == "1" || held == "2", "{held}");
    reader.says("GET {a}; EXISTS {b}other", &format!("{held}; 0"));
    assert_eq!(["holds", "oldest_hold_ms", "uncertain"].map(figure), [0, 0, 1]);
    assert!(figure("recovered_holds") >= 1);
}

#[test]
#[ignore = "long: waits for a migration that must not end"]
fn a_deciding_shard_keeps_its_last_slots_while_another_may_ask_for_an_outcome() {
    let cluster = start("lasting-record", &["--cluster-copies", "1"]);
    cluster.is_arranged_everywhere();
    let [holder, taker, decider] = ["{b}", "{c}", "{a}"].map(|tag| leader(&cluster, tag));
    let done = &AtomicUsize::new(0);
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(is_over);
        let mut client = Plain::at(&cluster, taker);
        scope.spawn(move || {
            while !is_over.load(Relaxed) {
                client.ask("MULTI; INCR {b}; INCR {a}; EXEC");
                done.fetch_add(1, Relaxed);
            }
        });
        // A transaction that has committed and is not answered has a record.
        cluster.eventually("the holder stops between a commit and its finish", || {
            cluster.signal(holder, "STOP");
            std::thread::sleep(STEP);
            let committed = Plain::at(&cluster, decider).ask("GET {a}").parse().unwrap_or(0);
            std::thread::sleep(STEP);
            let is_unfinished = committed > done.load(Relaxed);
            if !is_unfinished {
                cluster.signal(holder, "CONT");
            }
            is_unfinished
        });
    });
    let id = ask(cluster.ports[taker], &["CLUSTER", "MYID"]).unwrap();
    let words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", "10923", "16383", "NODE", &id];
    assert_eq!(ask(cluster.ports[decider], &words).unwrap(), "+OK");
    let mut client = Plain::at(&cluster, taker);
    // Each shard that has slots is a list of ranges.
    let mut shards_with_slots = || client.ask("IMPORT SHARDS").matches('[').count() - 1;
    std::thread::sleep(MIGRATION);
    assert_eq!(shards_with_slots(), 3);

    cluster.signal(holder, "CONT");
    poll::value(LIMIT, shards_with_slots, |count| *count == 2);
    let counts = client.ask("GET {a}; GET {b}");
    assert!(counts.split_once("; ").is_some_and(|(a, b)| a == b), "{counts}");
}
