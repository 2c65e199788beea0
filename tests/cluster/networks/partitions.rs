//! A partition that ends before the requests behind it have timed out.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use slotcast_testkit::client::Client;

use super::lab::{Lab, ask, in_lab, tells, until};
use super::{MACHINES, place};
use crate::nodes::LIMIT;

const NAMED: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster";

#[test]
fn a_master_that_was_cut_off_forwards_no_write_from_before_its_return() {
    in_lab(|lab| loses_its_name_and_returns(lab, 2, 0));
}

#[test]
fn nor_does_one_that_was_replaced_while_it_lacked_only_a_leader() {
    in_lab(|lab| loses_its_name_and_returns(lab, 1, 0));
}

#[test]
fn nor_does_one_that_missed_fewer_nodes_than_missed_it() {
    in_lab(|lab| loses_its_name_and_returns(lab, 1, 1));
}

/// Links recover one by one. The master hears its successor's name long before its topology has that.
#[test]
fn a_master_is_fenced_once_although_the_others_get_it_back_late() {
    in_lab(|lab| {
        // The master must not send its clients away for being cut off so long.
        let addresses = start_with_first_as_master(lab, "--cluster-park-timeout 20000");
        let master = format!("{}:6381", addresses[0]);
        let logged = |n: usize, words: &str| lab.log(MACHINES[n]).matches(words).count();
        let records = || logged(1, "the Sentinels name") + logged(2, "the Sentinels name");
        let [recorded, missed, fences] =
            [records(), logged(0, "does not answer"), logged(0, "closed unread")];
        for n in [1, 2] {
            lab.cut_calls(MACHINES[n], &addresses[0]);
            lab.cut(MACHINES[0], &addresses[n]);
        }
        until(&master, "PING", |_| records() > recorded && logged(0, "does not answer") >= missed + 2);
        for address in &addresses[1..] {
            lab.heal(MACHINES[0], address);
        }
        until(&master, "PING", |_| logged(0, "closed unread") > fences);
        // Longer than the fence's lease.
        std::thread::sleep(Duration::from_millis(500));
        let mut client = Client::open(master.parse::<SocketAddr>().unwrap(), LIMIT).unwrap();
        assert!(client.ask("PING").contains("PONG"));
        let named = ask(&format!("{}:26379", addresses[0]), NAMED);
        for machine in &MACHINES[1..] {
            lab.heal_calls(machine);
        }
        tells(&master, "CLUSTER HEALTH", &["good"]);
        tells(&master, "SET c new", &["OK"]);
        assert!(client.ask("PING").contains("PONG"));
        assert!(!named.contains(&addresses[0]), "its own Sentinel sent the clients back");
    });
}

/// A firewall lets the first node's own calls through, and their answers.
#[test]
fn a_node_that_nobody_reaches_gives_up_its_shard_and_its_subscribers() {
    in_lab(|lab| {
        let addresses = start_with_first_as_master(lab, "");
        let mut subscriber = TcpStream::connect(format!("{}:6379", addresses[0])).unwrap();
        subscriber.set_read_timeout(Some(LIMIT)).unwrap();
        subscriber.write_all(b"SUBSCRIBE news\r\n").unwrap();
        for machine in &MACHINES[1..] {
            lab.cut_calls(machine, &addresses[0]);
        }
        let other = format!("{}:6381", addresses[1]);
        tells(&format!("{}:6379", addresses[1]), "CLUSTER NODES", &["fail"]);
        tells(&other, "SET b new", &["OK"]);
        // This goes through the metadata group.
        tells(&other, "CLUSTER ARRANGE COPIES 2", &["OK"]);
        let mut heard = String::new();
        subscriber.read_to_string(&mut heard).expect("it would miss the other nodes' messages");
        assert!(heard.contains("news"), "{heard}");
        tells(&format!("{}:6381", addresses[0]), "ROLE", &["slave"]);
        for machine in &MACHINES[1..] {
            lab.heal_calls(machine);
        }
        tells(&format!("{}:6381", addresses[0]), "GET b", &["new"]);
    });
}

/// Three nodes; their addresses. The first is the Sentinels' master, and forwards the writes of the key `c`.
fn start_with_first_as_master(lab: &mut Lab, flags: &str) -> [String; 3] {
    let addresses = place(lab, 10);
    let seeds = addresses.clone().map(|address| address + ":6379").join(" ");
    for (node, address) in MACHINES.iter().zip(&addresses) {
        let ports = format!("--bind {address} --standalone-port 6381 --sentinel-port 26379");
        lab.run(node, &format!("{ports} --cluster-shards 3 --cluster-seeds {seeds} {flags}"));
    }
    let master = format!("{}:6381", addresses[0]);
    let sentinel = format!("{}:26379", addresses[1]);
    tells(&master, "CLUSTER HEALTH", &["good"]);
    tells(&sentinel, "SENTINEL CKQUORUM mymaster", &["OK 3"]);
    tells(&format!("{}:6379", addresses[0]), "SET b first", &["OK"]);
    // Another node stays the master if the first was slow to start.
    if !ask(&sentinel, NAMED).contains(&addresses[0]) {
        ask(&sentinel, "SENTINEL FAILOVER mymaster");
    }
    tells(&sentinel, NAMED, &[&addresses[0]]);
    tells(&format!("{}:6379", addresses[1]), "SET c first", &["OK"]);
    tells(&master, "SET c first", &["OK"]);
    addresses
}

/// The first node is the Sentinels' master, and is cut off from so many of the next ones. So many more miss it, but are not missed.
fn loses_its_name_and_returns(lab: &mut Lab, lost: usize, unnoticed: usize) {
    let addresses = start_with_first_as_master(lab, "");
    let [master, other] = [0, 1].map(|n| format!("{}:6381", addresses[n]));
    let sentinel = format!("{}:26379", addresses[1]);
    let send = |request: &str| {
        let mut client = TcpStream::connect(&master).unwrap();
        client.set_read_timeout(Some(LIMIT)).unwrap();
        client.write_all(format!("{request}\r\nQUIT\r\n").as_bytes()).unwrap();
        client
    };

    let unnoticed = &MACHINES[1 + lost..][..unnoticed];
    for machine in unnoticed {
        lab.cut_calls(machine, &addresses[0]);
    }
    for address in &addresses[1..=lost] {
        lab.cut(MACHINES[0], address);
    }
    let under_way = send("SET c old");
    until(&sentinel, NAMED, |reply| !reply.contains(&addresses[0]));
    let parked = send("SET {c}session valid");
    until(&format!("{}:26379", addresses[2]), NAMED, |reply| !reply.contains(&addresses[0]));
    tells(&other, "SET c new", &["OK"]);
    for address in &addresses[1..=lost] {
        lab.heal(MACHINES[0], address);
    }
    for machine in unnoticed {
        lab.heal_calls(machine);
    }
    for mut client in [under_way, parked] {
        let _ = client.read_to_end(&mut Vec::new());
    }
    // This takes the same connection between the nodes, or one that has replaced it.
    tells(&master, "SET {c}probe 1", &["OK"]);
    assert_eq!(ask(&other, "MGET c {c}session"), " new (nil) ");
}
