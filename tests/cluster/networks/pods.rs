//! Nodes that come back under their names at other addresses, with their files or without.

use std::thread::sleep;
use std::time::{Duration, Instant};

use slotcast_testkit::authority::{Authority, directory};

use super::lab::{Lab, ask, in_lab, tells, until};
use super::{MACHINES, each, name, place, read, redirects, write};

const FIRST: &str = "10.9.0.10:6379";
const SENTINEL: &str = "10.9.0.10:26379";

/// `node` is a machine, or `machine/new` for a node with an empty directory there.
fn run(lab: &mut Lab, node: &str, flags: &str) {
    let (seeds, name) = (each(|n| format!("cache-{n}:6379")).join(" "), node.trim_end_matches("/new"));
    let ports = "--bind * --replica-port 6380 --standalone-port 6381 --sentinel-port 26379";
    let names = format!("--cluster-announce-hostname {name} --cluster-preferred-endpoint-type hostname");
    lab.run(node, &format!("{ports} {names} --cluster-shards 3 --cluster-seeds {seeds} {flags}"));
}

fn start(lab: &mut Lab, flags: &str) -> [String; 3] {
    let addresses = place(lab, 10);
    name(lab, &addresses);
    MACHINES.iter().for_each(|node| run(lab, node, flags));
    tells(FIRST, "CLUSTER SLOTS", &each(|n| format!(" cache-{n} 6379 ")));
    write(FIRST);
    addresses
}

/// Brings the last node back at 10.9.0.22, while its name keeps the former address.
fn move_last(lab: &mut Lab, flags: &str) {
    lab.kill("cache-2");
    until(FIRST, "CLUSTER SLOTS", |slots| !slots.contains("cache-2"));
    write(FIRST);
    lab.machine("cache-2", "10.9.0.22");
    run(lab, "cache-2", &format!("{flags} --cluster-dns-ttl 3600"));
    tells(FIRST, "CLUSTER NODES", &[" 10.9.0.22:6379@"]);
    read("10.9.0.22:6381");
}

/// For longer than a leadership takes to return, or a recovery to begin.
fn keeps(check: impl Fn()) {
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(5) {
        check();
        sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_node_goes_by_its_address_until_its_name_is_fresh() {
    in_lab(|lab| {
        start(lab, "--cluster-dns-ttl 1");
        redirects(FIRST, "cache-2:");
        move_last(lab, "");
        tells(FIRST, "CLUSTER SLOTS", &[" 10.9.0.22 6380 "]);
        tells(SENTINEL, "SENTINEL REPLICAS mymaster", &[" ip 10.9.0.22 port 6380 "]);
        tells(SENTINEL, "SENTINEL SENTINELS mymaster", &[" ip 10.9.0.22 ", " ip cache-1 "]);
        lab.kill("cache-1");
        write(FIRST);
    });
}

#[test]
fn with_tls_no_client_is_sent_to_a_node_whose_name_is_stale() {
    in_lab(|lab| {
        let ca = Authority::new(&directory("stale-name"), "ca");
        let me = ca.sign("node");
        let tls = format!(
            "--tls-port 6390 --tls-cert-file {} --tls-key-file {} --tls-ca-cert-file {}",
            me.certificate, me.key, ca.file
        );
        start(lab, &tls);
        move_last(lab, &tls);
        keeps(|| {
            let told = ask(FIRST, "CLUSTER SLOTS") + &ask(SENTINEL, "SENTINEL MASTER mymaster");
            assert!(told.contains("cache-0") && !told.contains("cache-2"), "{told}");
        });
        tells(SENTINEL, "SENTINEL REPLICAS mymaster", &["s_down,slave"]);
        tells(SENTINEL, "SENTINEL SENTINELS mymaster", &["s_down,sentinel"]);
        // It votes all the same, and passes on what it wins.
        lab.kill("cache-1");
        tells(FIRST, "CLUSTER SLOTS", &[" 0 16383 cache-0 6379 "]);
        write("10.9.0.10:6381");
    });
}

#[test]
fn a_cluster_recovers_by_itself_only_when_all_missing_nodes_are_back_empty() {
    in_lab(|lab| {
        let flags = "--cluster-auto-recover yes --cluster-replace-after 1";
        let mut addresses = start(lab, flags);
        read("10.9.0.10:6381");
        MACHINES[1..].iter().for_each(|node| lab.kill(node));
        let mut renew = |lab: &mut Lab, n: usize| {
            addresses[n] = format!("10.9.0.2{n}");
            lab.machine(MACHINES[n], &addresses[n]);
            name(lab, &addresses);
            run(lab, &format!("cache-{n}/new"), flags);
        };
        renew(lab, 1);
        keeps(|| assert!(!lab.log("cache-0").contains("for good: recovering")));
        renew(lab, 2);
        tells("10.9.0.22:6379", "CLUSTER HEALTH", &[" good "]);
        read("10.9.0.22:6381");
        write("10.9.0.21:6381");
    });
}
