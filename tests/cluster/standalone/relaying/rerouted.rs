//! Requests under way whose leader changes or does not answer, or whose node is removed.

use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use slotcast_testkit::client::connect;

use super::{RELAY, block, has_reply, until_blocked, with_a_relay};
use crate::nodes::{Cluster, ask, is_arranged};
use crate::standalone::{Plain, leader};

#[test]
fn an_element_is_put_back_by_a_node_that_no_longer_leads() {
    let cluster = Cluster::start("put-back-later", &["--cluster-shards", "1", "--durability", "memory"]);
    cluster.eventually("it is arranged", || is_arranged(cluster.ports[0]));
    let leads = leader(&cluster, "jobs");
    let mut worker = Plain(connect(cluster.ports[leads]));
    worker.ask("HELLO 3; SUBSCRIBE news");
    worker.send("BLPOP jobs 0");
    until_blocked(&cluster, leads, 1);
    // More than the sockets hold: the element waits behind it.
    ask(cluster.ports[leads], &["PUBLISH", "news", &"x".repeat(12 << 20)]).unwrap();
    cluster.eventually("the message has begun", || has_reply(&worker));
    cluster.ask(&["RPUSH", "jobs", "job"]);
    cluster.eventually("it is popped", || cluster.ask(&["LLEN", "jobs"]) == ":0");
    assert_eq!(ask(cluster.ports[(leads + 1) % RELAY], &["CLUSTER", "FAILOVER"]).unwrap(), "+OK");
    cluster.eventually("another node leads", || leader(&cluster, "jobs") != leads);
    drop(worker);
    cluster.eventually("it is back", || cluster.ask(&["LLEN", "jobs"]) == ":1");
}

#[test]
fn an_xread_that_is_routed_again_skips_no_entry() {
    let cluster = with_a_relay("xread-again");
    let mut reader = Plain::at(&cluster, RELAY);
    block(&cluster, RELAY, &mut reader, "XREAD BLOCK 0 STREAMS stream $; PING");
    // Its node gives the open poll up, and with it all tickets.
    cluster.signal(RELAY, "STOP");
    std::thread::sleep(OUTCOME_TIMEOUT);
    Plain::at(&cluster, 0).says("XADD stream 1-1 f v", "1-1");
    cluster.signal(RELAY, "CONT");
    assert_eq!([reader.next(), reader.next()], ["[[stream [[1-1 [f v]]]]]", "PONG"]);
}

#[test]
fn a_node_without_a_replica_finishes_its_writes_when_it_is_removed() {
    let cluster = with_a_relay("relay-removed");
    let (mut client, port) = (Plain::at(&cluster, RELAY), cluster.ports[leader(&cluster, "n")]);
    let id = ask(cluster.ports[RELAY], &["CLUSTER", "MYID"]).unwrap();
    ask(port, &["CONFIG", "SET", "busy-reply-threshold", "10"]).unwrap();
    client.send("EVAL while~true~do~end 1 n");
    cluster.eventually("it runs", || ask(port, &["GET", "n"]).unwrap().starts_with("-BUSY"));
    assert_eq!(cluster.ask(&["CLUSTER", "FORGET", &id]), "+OK");
    // The call that was open by then ends, and the node has to ask again.
    ask(port, &["BLPOP", "nothing", "1.2"]).unwrap();
    assert_eq!(ask(port, &["SCRIPT", "KILL"]).unwrap(), "+OK");
    assert_eq!(client.next(), "-ERR");
    cluster.eventually("it has left", || !ask(port, &["CLUSTER", "NODES"]).unwrap().contains(&id));
}
