//! Nodes that are far apart, with the default settings.

use std::time::Duration;

use super::relay::{RELAYED, Relay};
use super::{ONE_SHARD, health_says, read_copy, said, until};
use crate::nodes::{Cluster, NODES};

/// Longer than a lease, so that only heartbeats keep a leader in office.
const IDLE: Duration = Duration::from_secs(1);
/// Longer than a region must have heard no leader before it may go on alone.
const SILENCE: Duration = Duration::from_millis(3_500);

#[test]
fn voters_80_ms_apart_serve_after_an_idle_moment() {
    let mut cluster = Cluster::planned(NODES, "far-voters", &[&ONE_SHARD[..], &RELAYED].concat());
    let _relays: Vec<_> =
        (0..NODES).map(|n| Relay::before(&mut cluster, n, Duration::from_millis(80))).collect();
    cluster.run_all();
    cluster.serves();
    let is_served = |port: &u16| (0..5).all(|_| said(*port, "SET key value") == "+OK");
    let after_idling = || {
        std::thread::sleep(IDLE);
        cluster.ports.iter().any(is_served)
    };
    until(after_idling, |is_served| *is_served);
    assert_eq!(cluster.ask(&["GET", "key"]), "value");
    health_says(cluster.ports[0], "good");
}

#[test]
fn a_region_300_ms_away_serves_reads_and_knows_that_home_lives() {
    let mut cluster = Cluster::planned(2, "far-region", &ONE_SHARD);
    cluster.seeds = 1;
    let _relay = Relay::before(&mut cluster, 1, Duration::from_millis(300));
    cluster.run_with(0, &["--cluster-region", "eu"]);
    cluster.write(0..1);
    cluster.run_with(1, &[&RELAYED[..], &["--cluster-region", "us"]].concat());
    let away = cluster.ports[1];
    until(|| said(away, "CLUSTER INFO"), |info| info.contains("cluster_state:ok"));
    until(|| read_copy(away, "key:0"), |value| value == "value 0");
    std::thread::sleep(SILENCE);
    until(|| read_copy(away, "key:0"), |value| value == "value 0");
    let refused = said(away, "CLUSTER PROMOTE us FORCE");
    assert!(refused.starts_with("-ERR") && refused.contains("home answers"), "{refused}");
}
