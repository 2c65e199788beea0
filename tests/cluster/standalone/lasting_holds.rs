//! What operators and clients see of a hold whose deciding shard has lost its majority.

use std::time::{Duration, Instant};

use slotcast_testkit::poll;

use crate::health::health;
use crate::nodes::{LIMIT, reported_figure};
use crate::standalone::{Plain, leader, start};

const FREE_WITHIN: Duration = Duration::from_secs(2);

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
    for (waiter, code) in
        [(&mut client, "UNCERTAIN"), (&mut reader, "CLUSTERDOWN"), (&mut writer, "CLUSTERDOWN")]
    {
        let reply = waiter.next();
        assert!(reply.contains(code), "{reply}");
    }

    cluster.signal(decider, "CONT");
    let returned = Instant::now();
    let held = reader.ask("GET {b}");
    assert!(returned.elapsed() < FREE_WITHIN, "{held} after {:?}", returned.elapsed());
    poll::value(LIMIT, || health(port), |said| said[0] == "good");
    assert!(held == "1" || held == "2", "{held}");
    reader.says("GET {a}; EXISTS {b}other", &format!("{held}; 0"));
    assert_eq!(["holds", "oldest_hold_ms", "uncertain"].map(figure), [0, 0, 1]);
    assert!(figure("recovered_holds") >= 1);
}
