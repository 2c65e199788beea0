//! What commands do over several copies that the golden scripts, on one, cannot show.

use slotcast_testkit::poll;
use slotcast_wire::slot::slot_of;

use crate::nodes::{Cluster, Connection, LIMIT, ask};

#[test]
fn expired_fields_go_on_every_copy_and_take_the_key_along() {
    let cluster = Cluster::start("fields", &["--durability", "memory"]);
    let slot = slot_of(b"h").to_string();
    let until_all_hold = |keys: &str| {
        let held = |port: &u16| {
            let mut copy = Connection::open(*port);
            assert_eq!(copy.ask("READONLY"), "+OK");
            copy.ask(&format!("CLUSTER COUNTKEYSINSLOT {slot}")) == keys
        };
        poll::until(LIMIT, &format!("the copies hold {keys}"), || cluster.ports.iter().all(held));
    };
    assert_eq!(cluster.ask(&["HSET", "h", "a", "1", "b", "2"]), ":2");
    until_all_hold(":1");
    assert_eq!(cluster.ask(&["HPEXPIRE", "h", "1", "FIELDS", "2", "a", "b"]), "*2");
    until_all_hold(":0");
    assert_eq!(cluster.ask(&["HLEN", "h"]), ":0");
}

#[test]
fn sort_stays_in_its_slot() {
    let cluster = Cluster::start("sort", &["--durability", "memory"]);
    assert_eq!(cluster.ask(&["RPUSH", "{l}", "2", "1"]), ":2");
    assert_eq!(cluster.ask(&["SORT", "{l}", "BY", "{l}w*", "GET", "#", "STORE", "{l}sorted"]), ":2");
    assert_eq!(cluster.ask(&["LINDEX", "{l}sorted", "0"]), "1");
    assert_eq!(cluster.ask(&["SORT", "{l}"]), "*2");
    for (option, pattern) in [("BY", "w*"), ("GET", "*{l}")] {
        let refused = format!(
            "-ERR {option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots."
        );
        let ports = cluster.ports.iter();
        ports.for_each(|port| assert_eq!(ask(*port, &["SORT", "{l}", option, pattern]).unwrap(), refused));
    }
}

#[test]
fn a_transaction_of_which_a_command_found_no_leader_is_refused_whole() {
    let mut cluster = Cluster::start("multi", &["--cluster-park-timeout", "100"]);
    let mut client = Connection::open(cluster.ports[0]);
    assert_eq!(client.ask("MULTI"), "+OK");
    [1, 2].into_iter().for_each(|n| cluster.kill(n));
    poll::spin(LIMIT, "it stops without a majority", || client.ask("SET a 1").starts_with("-CLUSTERDOWN"));
    assert!(client.ask("EXEC").starts_with("-EXECABORT"));
}
