//! Many small items on every way into a shard: at its leader, at a follower and at a node without a replica.

use super::{RELAY, with_a_relay};
use crate::count_cases::{self, last_reply};
use crate::nodes::{Cluster, ask};
use crate::standalone::{Plain, leader};

/// A busy machine takes seconds for these requests, which must neither time out nor make a follower flush its clients' caches.
fn patient_cluster(name: &str) -> Cluster {
    let cluster = with_a_relay(name);
    for port in &cluster.ports {
        for directive in ["cluster-park-timeout", "replica-max-staleness"] {
            assert_eq!(ask(*port, &["CONFIG", "SET", directive, "30000"]).unwrap(), "+OK");
        }
    }
    cluster
}

#[test]
fn a_node_without_a_replica_takes_many_commands_and_watched_keys() {
    let cluster = patient_cluster("relayed-counts");
    let client = &mut Plain::at(&cluster, RELAY).0;
    count_cases::a_long_transaction_is_applied(client);
    count_cases::the_last_of_many_watched_keys_counts(client);
}

#[test]
#[ignore = "applies millions of elements; scripts/test --long runs it"]
fn every_node_takes_many_commands_watched_keys_and_arguments() {
    let cluster = patient_cluster("counts");
    for node in 0..=RELAY {
        let client = &mut Plain::at(&cluster, node).0;
        count_cases::a_long_transaction_is_applied(client);
        count_cases::the_last_of_many_watched_keys_counts(client);
        count_cases::a_million_arguments_are_taken(client);
    }
}

#[test]
fn a_follower_tracks_the_last_of_many_keys_that_a_script_has_read() {
    let cluster = patient_cluster("tracked-counts");
    let follower = (leader(&cluster, "last") + 1) % RELAY;
    let client = &mut Plain::at(&cluster, follower).0;
    client.ask("HELLO 3");
    assert_eq!(client.ask("CLIENT TRACKING ON"), "OK");
    let script = "for i = 1, 100000 do redis.call('GET', '{last}' .. i) end redis.call('GET', 'last') \
                  return redis.call('INCR', KEYS[1])";
    let request = format!("EVAL \"{script}\" 1 {{last}}runs\r\n");
    assert_eq!(last_reply(client, request.as_bytes(), 1), "(integer) 1");
    Plain::at(&cluster, follower).says("SET last 1", "OK");
    let push = client.next().expect("a push").to_string();
    assert!(push.contains("invalidate") && push.contains("last"), "{push}");
}
