//! Nodes on machines of their own: behind port mappings, under names that come late and move, and bound to every address.

mod lab;
mod partitions;
mod pods;

use std::time::Instant;

use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::Options;
use slotcast_testkit::authority::{Authority, directory};

use self::lab::{HOST, Lab, ask, in_lab, served, tells, until};
use crate::nodes::{self, Cluster, LIMIT};

const MACHINES: [&str; 3] = ["cache-0", "cache-1", "cache-2"];
/// One in each of three shards.
const KEYS: [&str; 3] = ["b", "c", "a"];

fn each(text: impl Fn(usize) -> String) -> [String; 3] {
    std::array::from_fn(text)
}

fn write(address: &str) {
    KEYS.iter().for_each(|key| served(address, &format!("SET {key} {key}!"), "OK"));
}

fn read(address: &str) {
    KEYS.iter().for_each(|key| served(address, &format!("GET {key}"), &format!("{key}!")));
}

/// Waits until the node redirects one of the keys, to an address that begins like this.
#[track_caller]
fn redirects(address: &str, to: &str) {
    let is_moved = |reply: String| reply.starts_with(" MOVED") && reply.contains(&format!(" {to}"));
    until(address, "PING", |_| KEYS.iter().any(|key| is_moved(ask(address, &format!("GET {key}")))));
}

/// What `redis-cli --cluster create` says.
fn create(addresses: &[String; 3]) {
    for (address, slots) in addresses.iter().zip(["0 5460", "5461 10922", "10923 16383"]) {
        tells(address, &format!("CLUSTER ADDSLOTSRANGE {slots}"), &["OK"]);
    }
    for address in &addresses[1..] {
        tells(address, &format!("CLUSTER MEET {}", addresses[0].replace(':', " ")), &["OK"]);
    }
}

/// All nodes have the same ports in their containers, and reach each other through the host's alone.
#[test]
fn behind_port_mappings_everybody_is_told_the_published_ports() {
    in_lab(|lab| {
        let seeds = each(|n| format!("{HOST}:700{n}@740{n}")).join(" ");
        for (n, name) in MACHINES.iter().enumerate() {
            let address = lab.container(name);
            for (published, own) in [(7000, 6379), (7100, 6380), (7200, 6381), (7300, 26379), (7400, 16379)] {
                lab.publish(published + n as u16, format!("{address}:{own}"));
            }
            let flags = format!(
                "--bind * --replica-port 6380 --standalone-port 6381 --sentinel-port 26379 --cluster-shards 3 --cluster-seeds {seeds}
                 --cluster-announce-ip {HOST} --cluster-announce-port 700{n} --cluster-announce-bus-port 740{n}
                 --cluster-announce-mapped-ports 710{n}:6380 720{n}:6381 730{n}:26379 --cluster-announce-hostname {name}.test"
            );
            lab.run(name, &flags);
        }
        let [first, replica, standalone, sentinel] =
            [7000, 7100, 7200, 7300].map(|port| format!("{HOST}:{port}"));
        write(&first);
        read(&standalone);
        redirects(&first, &format!("{HOST}:700"));
        tells(&first, "CLUSTER NODES", &each(|n| format!(" {HOST}:700{n}@740{n},cache-{n}.test ")));
        tells(&first, "CLUSTER NODES", &each(|n| format!(" {HOST}:710{n}@740{n},cache-{n}.test ")));
        tells(&first, "CLUSTER SLOTS", &each(|n| format!(" {HOST} 700{n} ")));
        tells(&first, "CLUSTER SLOTS", &each(|n| format!(" hostname cache-{n}.test ")));
        let shard = |n| format!(" port 700{n} ip {HOST} endpoint {HOST} hostname cache-{n}.test ");
        tells(&first, "CLUSTER SHARDS", &each(shard));
        tells(&first, "INFO replication", &[1, 2].map(|n| format!("ip={HOST},port=700{n},")));
        tells(&replica, "ROLE", &[format!(" slave {HOST} 700")]);
        tells(&sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &[format!(" {HOST} 720")]);
        tells(&sentinel, "SENTINEL SENTINELS mymaster", &[1, 2].map(|n| format!(" ip {HOST} port 730{n} ")));

        // Of this the other nodes take the endpoint type, and keep their names.
        let change =
            "CONFIG SET cluster-announce-hostname cache-0.example cluster-preferred-endpoint-type hostname";
        tells(&standalone, change, &["OK"]);
        let names = [" cache-0.example 7000 ", " cache-1.test 7001 ", " cache-2.test 7002 ", " ip 10.9.0.1 "];
        tells(&format!("{HOST}:7001"), "CLUSTER SLOTS", &names);
        redirects(&first, "cache-");
        tells(&first, "ROLE", &[" cache-1.test 7001 "]);
        tells(&sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &[" cache-"]);

        tells(&standalone, "CONFIG SET cluster-preferred-endpoint-type unknown-endpoint", &["OK"]);
        tells(&first, "CLUSTER SLOTS", &each(|n| format!(" (nil) 700{n} ")));
        redirects(&first, ":700");
        a_near_cache_reads(&first);

        tells(&standalone, "CONFIG SET cluster-preferred-endpoint-type ip", &["OK"]);
        lab.kill("cache-2");
        read(&first);
        tells(&first, "CLUSTER HEALTH", &[format!("{HOST}:7002")]);
    });
}

fn a_near_cache_reads(address: &str) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let (begun, options) = (Instant::now(), Options::new([address]));
        for key in KEYS {
            let get = async || NearCache::connect(options.clone()).await?.get(key).await;
            while let value = get().await
                && !value.as_ref().is_ok_and(|value| value.is_some())
            {
                assert!(begun.elapsed() < LIMIT, "{key}: {value:?}");
            }
        }
    });
}

/// Gives the machines new addresses, from this one up, and returns them.
fn place(lab: &mut Lab, first: usize) -> [String; 3] {
    let addresses = each(|n| format!("10.9.0.{}", first + n));
    MACHINES.iter().zip(&addresses).for_each(|(name, address)| lab.machine(name, address));
    addresses
}

fn name(lab: &Lab, addresses: &[String; 3]) {
    lab.names(&[0, 1, 2].map(|n| (MACHINES[n], addresses[n].as_str())));
}

/// As the pods of a StatefulSet: their names are missing at first, and lag behind when all get other addresses.
#[test]
fn names_that_come_late_or_are_out_of_date_are_waited_for() {
    in_lab(|lab| {
        let run = |lab: &mut Lab| {
            let seeds = MACHINES.map(|name| format!("{name}:6379")).join(" ");
            for name in MACHINES {
                lab.run(name, &format!("--bind * --cluster-seeds {seeds} --cluster-announce-ip {name}"));
            }
        };
        let addresses = place(lab, 10);
        run(lab);
        tells("10.9.0.10:6379", "INFO", &["its own name cache-0 (cluster-announce-ip) does not resolve"]);
        lab.names(&[("cache-0", "10.9.0.10")]);
        tells("10.9.0.10:6379", "INFO", &["cache-1:16379 (its address is unknown"]);
        name(lab, &addresses);
        write("cache-0:6379");
        redirects("cache-0:6379", "cache-");

        MACHINES.iter().for_each(|name| lab.kill(name));
        let addresses = place(lab, 20);
        run(lab);
        for (n, address) in addresses.iter().enumerate() {
            let outdated = format!("announces cache-{n}, which is 10.9.0.1{n}");
            until(&format!("{address}:6379"), "PING", |_| {
                lab.log(MACHINES[n]).matches(&outdated).count() == 2
            });
        }
        name(lab, &addresses);
        read("cache-0:6379");
        tells("cache-0:6379", "CLUSTER NODES", &each(|n| format!(" 10.9.0.2{n}:6379@16379,cache-{n} ")));
    });
}

/// No seeds and no `cluster-announce-ip`, as in most recipes for Redis.
#[test]
fn nodes_with_several_addresses_announce_the_one_where_they_meet() {
    in_lab(|lab| {
        let run = |lab: &mut Lab, addresses: &[String; 3]| {
            let binds = ["0.0.0.0".to_owned(), "*,-::*".to_owned(), format!("127.0.0.1 {}", addresses[2])];
            for (name, bind) in MACHINES.iter().zip(binds) {
                lab.run(name, &format!("--bind {bind} --cluster-announce-hostname {name}"));
            }
        };
        let announce = |addresses: &[String; 3]| {
            for address in addresses {
                let lines = each(|n| format!(" {}:6379@16379,cache-{n} ", addresses[n]));
                tells(&format!("{address}:6379"), "CLUSTER NODES", &lines);
            }
        };
        let addresses = place(lab, 10);
        run(lab, &addresses);
        create(&addresses.clone().map(|address| format!("{address}:6379")));
        write("10.9.0.10:6379");
        announce(&addresses);

        // Only their host names can bring them together again.
        MACHINES.iter().for_each(|name| lab.kill(name));
        let addresses = place(lab, 20);
        name(lab, &addresses);
        run(lab, &addresses);
        announce(&addresses);
        read("10.9.0.20:6379");
    });
}

#[test]
fn nodes_that_have_met_over_loopback_send_nobody_from_elsewhere_there() {
    in_lab(|lab| {
        lab.machine("one", "10.9.0.10");
        let seeds = each(|n| format!("127.0.0.1:700{n}")).join(" ");
        for n in 0..3 {
            let flags = format!(
                "--bind * --port 700{n} --standalone-port 720{n} --sentinel-port 730{n} --cluster-shards 3"
            );
            lab.run(&format!("one/{n}"), &format!("{flags} --cluster-seeds {seeds}"));
        }
        write("10.9.0.10:7000");
        redirects("10.9.0.10:7000", "10.9.0.10:700");
        for request in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "ROLE", "INFO replication"] {
            let reply = tells("10.9.0.10:7000", request, &["10.9.0.10", "7001", "7002"]);
            assert!(!reply.contains("127.0.0.1"), "{request}: {reply}");
        }
        tells("10.9.0.10:7300", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &[" 10.9.0.10 720"]);

        // A node of another machine: now they need addresses that it reaches.
        lab.machine("two", "10.9.0.11");
        lab.run("two", "--bind * --cluster-seeds 10.9.0.10:7000");
        tells("10.9.0.11:6379", "CLUSTER NODES", &each(|n| format!(" 10.9.0.10:700{n}@1700{n} ")));
        read("10.9.0.11:6379");
    });
}

#[test]
fn nodes_meet_over_ipv6_and_announce_their_ports_for_tls() {
    if !std::path::Path::new("/proc/net/if_inet6").exists() {
        return lab::skip("this kernel has no IPv6");
    }
    in_lab(|lab| {
        place(lab, 10);
        let addresses = each(|n| format!("fd00::1{n}"));
        lab.ipv6(&[0, 1, 2].map(|n| (MACHINES[n], addresses[n].as_str())));
        let ca = Authority::new(&directory("ipv6"), "ca");
        let (me, seeds) = (ca.sign("node"), each(|n| format!("[{}]:6379", addresses[n])).join(" "));
        let tls = format!(
            "--tls-cert-file {} --tls-key-file {} --tls-ca-cert-file {}",
            me.certificate, me.key, ca.file
        );
        for (n, bind) in ["* -::*", "::", "fd00::12"].iter().enumerate() {
            let ports = format!("--tls-port 6390 --cluster-announce-tls-port 750{n}");
            lab.run(MACHINES[n], &format!("--bind {bind} --cluster-seeds {seeds} {ports} {tls}"));
        }
        let first = "[fd00::10]:6379";
        write(first);
        redirects(first, "fd00::1");
        tells(first, "CLUSTER SHARDS", &each(|n| format!(" port 6379 tls-port 750{n} ip fd00::1{n} ")));
        a_near_cache_reads(first);
        lab.kill("cache-2");
        read(first);
    });
}

#[test]
fn a_name_in_bind_is_waited_for() {
    in_lab(|lab| {
        lab.machine("cache-0", "10.9.0.10");
        lab.names(&[("cache-0", "10.9.0.99")]);
        lab.run("cache-0", "--bind cache-0,-nowhere");
        until("10.9.0.10:6379", "PING", |_| {
            lab.log("cache-0").contains("bind cache-0: the name resolves to no address")
        });
        lab.names(&[("cache-0", "10.9.0.10")]);
        tells("10.9.0.10:6379", "CONFIG GET bind", &[" cache-0 -nowhere "]);
    });
}

#[test]
fn a_node_in_no_cluster_yet_tells_tools_what_it_announces_and_refuses_nonsense() {
    let mut cluster = Cluster::planned(1, "announced", &["--bind", "localhost"]);
    cluster.file =
        Some("cluster-enabled yes\ncluster-announce-hostname cache.test\ncluster-announce-bus-port 17777\n");
    cluster.run_with(0, &["--cluster-announce-port", "7777"]);
    let ask = |words: &[&str]| nodes::ask(cluster.ports[0], words).unwrap_or_default();
    let line = " 127.0.0.1:7777@17777,cache.test myself";
    cluster.eventually("the node names its published ports", || ask(&["CLUSTER", "NODES"]).contains(line));
    for (directive, value, why) in [
        (
            "cluster-announce-hostname",
            "a,b",
            "Hostnames may only contain alphanumeric characters, hyphens or dots",
        ),
        ("cluster-announce-ip", "a b", "neither an IP address nor a host name"),
        ("cluster-announce-mapped-ports", "1:2", "this node has no port 2"),
        ("cluster-preferred-endpoint-type", "name", "one of the following: ip, hostname, unknown-endpoint"),
    ] {
        let refused = ask(&["CONFIG", "SET", directive, value]);
        assert!(refused.contains(why), "{refused}");
    }
    assert!(ask(&["CLUSTER", "NODES"]).contains(line));
}

/// Every request is served, but the leader's death would stop the shard.
#[test]
fn health_is_not_good_while_two_followers_cannot_reach_each_other() {
    in_lab(|lab| {
        let addresses = place(lab, 10);
        let seeds = addresses.clone().map(|address| format!("{address}:6379"));
        for (name, address) in MACHINES.iter().zip(&addresses) {
            lab.run(
                name,
                &format!("--bind {address} --cluster-shards 1 --cluster-seeds {}", seeds.join(" ")),
            );
        }
        until(&seeds[0], "CLUSTER HEALTH", |health| health.trim() == "good");
        lab.cut(MACHINES[1], &addresses[2]);
        tells(&seeds[0], "CLUSTER HEALTH", &["degraded", "10.9.0.11:6379 does not reach 10.9.0.12:6379"]);
    });
}
