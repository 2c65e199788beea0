//! Reads behind the writes of a pipeline, at a node without a replica.

use super::{RELAY, until_blocked, with_a_relay};
use crate::nodes::Cluster;
use crate::standalone::Plain;

#[test]
fn quick_reads_travel_with_the_write_before_them() {
    let cluster = with_a_relay("trailing-reads");
    cluster.is_led_at_home();
    they_cost_no_round_trip(&cluster);
    each_reads_its_own_database(&cluster);
    those_that_stay_behind_keep_their_order(&cluster);
    none_overtakes_a_request_that_blocks(&cluster);
    none_shares_its_batch_with_a_message(&cluster);
}

fn waits(client: &mut Plain) -> usize {
    client.0.figure("stats", "total_request_waits")
}

fn they_cost_no_round_trip(cluster: &Cluster) {
    const STEPS: usize = 60;
    let mut client = Plain::at(cluster, RELAY);
    client.says("SET other 0", "OK");
    let before = waits(&mut client);
    let replies = Vec::from_iter((1..=STEPS).map(|step| format!("{step}; {step}; [0 {step}]")));
    client.says(&["INCR n; GET n; MGET other n"; STEPS].join(";"), &replies.join("; "));
    let waited = waits(&mut client) - before;
    assert!(waited < STEPS * 3 / 2, "{waited} waits for {STEPS} writes");
}

fn each_reads_its_own_database(cluster: &Cluster) {
    Plain::at(cluster, RELAY).says(
        "SELECT 1; SET k one; SELECT 2; SET k two; GET k; SELECT 1; GET k; SELECT 0; GET k",
        "OK; OK; OK; OK; two; OK; one; OK; (nil)",
    );
}

/// A long reply, a slow command and many reads.
fn those_that_stay_behind_keep_their_order(cluster: &Cluster) {
    let mut client = Plain::at(cluster, RELAY);
    let long = "x".repeat(100_000);
    client.says(&format!("SET long {long}"), "OK");
    client.says("SET k 1; GET k; GET long; GET k; DEL long k", &format!("OK; 1; {long}; 1; 2"));
    client.says("RPUSH list a; LLEN list; LRANGE list 0 -1; LLEN list; DEL list", "1; 1; [a]; 1; 1");
    client.says(
        &format!("SET k 1; {}; SET k 2; GET k", ["GET k"; 900].join(";")),
        &format!("OK; {}; OK; 2", ["1"; 900].join("; ")),
    );
}

fn none_overtakes_a_request_that_blocks(cluster: &Cluster) {
    let mut client = Plain::at(cluster, RELAY);
    client.send("SET k 1; BLMOVE jobs taken LEFT LEFT 0; LLEN taken");
    until_blocked(cluster, RELAY, 1);
    Plain::at(cluster, 0).says("RPUSH jobs job", "1");
    assert_eq!([client.next(), client.next(), client.next()], ["OK", "job", "1"]);
}

/// A message behind a trailing read would be lost with the leader, and one before it would be overtaken.
fn none_shares_its_batch_with_a_message(cluster: &Cluster) {
    let mut client = Plain::at(cluster, RELAY);
    for (requests, replies) in [
        ("SET k 1; GET k; PUBLISH c m; GET k", "OK; 1; 0; 1"),
        ("SET k 1; GET k; MULTI; PUBLISH c m; EXEC; GET k", "OK; 1; OK; QUEUED; [0]; 1"),
        ("SET k 1; PUBLISH c m; GET k", "OK; 0; 1"),
    ] {
        let before = waits(&mut client);
        client.says(requests, replies);
        // For the write, for the message's receivers, and for the last read.
        assert!(waits(&mut client) - before >= 3, "{requests}");
    }
}
