//! What operators look at in a cluster.

use slotcast_testkit::client::connect;

use crate::nodes::{Cluster, NODES};
use crate::operator_cases::{self, ask, elements, field, next};

/// From a node's port to its `replica-port`.
const OFFSET: u16 = 5000;

#[test]
fn a_leader_shows_what_a_single_node_shows_and_each_address_its_own_clients() {
    let cluster = Cluster::start_each("operators", &["--durability", "memory"], |port| {
        vec!["--replica-port".into(), (port + OFFSET).to_string()]
    });
    cluster.is_led_at_home();
    let leads = |port: &&u16| connect(**port).ask("LLEN {a}") == "(integer) 0";
    let port = *cluster.ports.iter().find(leads).expect("a leader");
    operator_cases::all(port);
    crate::request_cases::all(port);
    crate::request_cases::reads_in_a_transaction_are_hits_and_misses(port);
    each_address_has_its_own_clients(port);

    let mut admin = connect(port);
    admin.send(b"CLUSTER LINKS\r\n");
    let links: Vec<String> =
        elements(admin.next().expect("a reply")).iter().map(ToString::to_string).collect();
    let count = |word: &str| links.iter().filter(|link| link.contains(&format!("\"{word}\""))).count();
    let peers = NODES - 1;
    assert_eq!(
        ["to", "from", "create-time", "send-buffer-used"].map(count),
        [peers, peers, 2 * peers, 2 * peers]
    );

    a_redirected_request_has_not_run(
        *cluster.ports.iter().find(|other| **other != port).expect("another node"),
    );
    cluster.is_led_at_home();
    crate::pipeline_cases::a_long_pipeline_is_answered(port);
}

/// At a node that does not lead `{a}`.
fn a_redirected_request_has_not_run(port: u16) {
    let (mut monitor, mut other) = (connect(port), connect(port));
    assert_eq!(monitor.ask("MONITOR"), "OK");
    for request in ["APPEND {a} x", "GET {a}", "EVAL return 1 {a}"] {
        assert!(other.ask(request).contains("MOVED"), "{request}");
    }
    assert_eq!(ask(&mut other, &["ECHO", "end"]), "end");
    let first = next(&mut monitor).replace('"', "");
    assert!(first.ends_with("] ECHO end"), "{first}");
    let counted = field(&mut other, "cmdstat_append");
    assert!(
        counted.starts_with("calls=0,") && counted.ends_with("rejected_calls=1,failed_calls=0"),
        "{counted}"
    );
}

fn each_address_has_its_own_clients(port: u16) {
    for (here, there) in [(port, port + OFFSET), (port + OFFSET, port)] {
        let mut subscriber = connect(here);
        for request in ["CLIENT SETNAME listening", "SUBSCRIBE ch", "PSUBSCRIBE c*", "SSUBSCRIBE {a}"] {
            assert!(!subscriber.ask(request).contains("error"), "{request}");
        }
        for (port, count) in [(here, 1), (there, 0)] {
            let mut admin = connect(port);
            for request in ["PUBSUB NUMSUB ch", "PUBSUB SHARDNUMSUB {a}", "PUBSUB NUMPAT"] {
                assert!(admin.ask(request).ends_with(&format!("(integer) {count}")), "{request} at {port}");
            }
            assert_eq!(admin.ask("PUBSUB CHANNELS").matches("ch").count(), count);
            assert_eq!(ask(&mut admin, &["CLIENT", "LIST"]).matches("name=listening").count(), count);
            for name in ["pubsub_clients", "pubsub_channels", "pubsubshard_channels"] {
                assert_eq!(field(&mut admin, name), count.to_string(), "{name} at {port}");
            }
        }
        assert_eq!(subscriber.ask("RESET"), "RESET");
    }
}
