//! Three nodes at home and two in another region, which follow: clients near to them read there.

use std::time::Instant;

use slotcast_testkit::poll;

use crate::migrations::migrate;
use crate::nodes::{Cluster, Connection, LIMIT, ask, is_arranged};
use crate::writer::{MOVED, Writer, keys};

const KEYS: usize = 30;
const AWAY: [&str; 2] = ["--cluster-region", "us"];

#[track_caller]
fn until(cluster: &Cluster, what: &str, holds: impl Fn() -> bool) {
    let shown =
        |port: u16| ["HEALTH", "ARRANGE", "NODES"].map(|word| lines(port, &format!("CLUSTER {word}")));
    let state = || format!("{what}: {:#?}", Vec::from_iter(cluster.ports.iter().copied().map(shown)));
    poll::within(LIMIT, || holds().then_some(()).ok_or_else(state));
}

/// All lines of a reply; none from a node that is gone.
fn lines(port: u16, request: &str) -> Vec<String> {
    if ask(port, &["PING"]).is_err() {
        return Vec::new();
    }
    Connection::open(port).lines(request)
}

/// A cluster with keys, followed by nodes 3 and 4.
fn start(name: &str, flags: &[&str]) -> Cluster {
    let flags = [&["--cluster-region", "eu", "--cluster-replace-after", "2"][..], flags].concat();
    let mut cluster = Cluster::start(name, &flags);
    cluster.write(0..KEYS);
    for _ in 0..2 {
        cluster.add_with(&AWAY);
    }
    until(&cluster, "the other region follows", || {
        ask(cluster.ports[0], &["CLUSTER", "INFO"]).is_ok_and(|info| info.contains("known_nodes:5"))
            && is_arranged(cluster.ports[0])
            && read(&cluster, &[3, 4]).iter().all(|copies| *copies == 1)
    });
    cluster
}

/// How many of some nodes read each key out of a copy of theirs.
fn read(cluster: &Cluster, nodes: &[usize]) -> Vec<usize> {
    let mut read = vec![0; KEYS];
    for port in nodes.iter().map(|n| cluster.ports[*n]) {
        let mut client = Connection::open(port);
        client.ask("READONLY");
        for (key, read) in read.iter_mut().enumerate() {
            let reply = client.ask(&format!("GET key:{key}"));
            if reply.starts_with('$') && reply != "$-1" {
                assert_eq!(client.line(), format!("value {key}"));
                *read += 1;
            }
        }
    }
    read
}

/// The numbers of the nodes that serve slots, as one of them says.
fn masters(cluster: &Cluster, by: usize) -> Vec<usize> {
    let nodes = ask(cluster.ports[by], &["CLUSTER", "NODES"]).unwrap_or_default();
    let serves = |port: &u16| {
        nodes.lines().any(|line| line.contains(&format!(":{port}@")) && line.split(' ').count() > 8)
    };
    (0..cluster.ports.len()).filter(|n| serves(&cluster.ports[*n])).collect()
}

#[test]
fn another_region_reads_its_own_copies_and_votes_on_nothing() {
    // Where nobody leads each of many reads waits for so long.
    let mut cluster = start("regions", &["--cluster-park-timeout", "50"]);
    assert_eq!(masters(&cluster, 3), [0, 1, 2]);
    let zone =
        |n: usize| ask(cluster.ports[n], &["INFO", "server"]).unwrap().contains("availability_zone:us");
    assert_eq!([0, 3].map(zone), [false, true]);
    let sent = ask(cluster.ports[3], &["SET", "key:0", "new"]).unwrap();
    assert!(sent.starts_with("-MOVED"), "{sent}");
    cluster.kill(3);
    let has_trouble =
        |port| lines(port, "CLUSTER HEALTH").iter().any(|line| line.starts_with("Region us has no replica"));
    until(&cluster, "it is told what the region lacks", || has_trouble(cluster.ports[0]));
    until(&cluster, "the other node there takes over", || read(&cluster, &[4]) == [1; KEYS]);
    cluster.write(0..KEYS);
    // Most nodes at home are gone: what follows may be read as long as it is known to be new enough, and is no majority.
    cluster.kill(0);
    cluster.kill(1);
    until(&cluster, "old copies are not read", || read(&cluster, &[4]) == [0; KEYS]);
    cluster.run(0);
    cluster.run(1);
    until(&cluster, "they are read again", || read(&cluster, &[4]) == [1; KEYS]);
    cluster.has(0..KEYS);
}

#[test]
fn another_region_is_promoted_while_clients_write_and_back() {
    let mut cluster = start("promotion", &[]);
    cluster.add_with(&AWAY);
    let (home, away) = ([0, 1, 2], [3, 4, 5]);
    until(&cluster, "three nodes follow", || is_arranged(cluster.ports[0]) && masters(&cluster, 5) == home);
    let refused = ask(cluster.ports[0], &["CLUSTER", "PROMOTE", "asia"]).unwrap();
    assert!(refused.starts_with("-ERR No node is in region asia"), "{refused}");
    for (by, region, now, before) in [(0, "us", away, home), (4, "eu", home, away)] {
        let writer = Writer::start(&cluster);
        assert_eq!(ask(cluster.ports[by], &["CLUSTER", "PROMOTE", region]).unwrap(), "+OK");
        until(&cluster, "the other region leads, the former one follows", || {
            masters(&cluster, by) == now
                && is_arranged(cluster.ports[by])
                && read(&cluster, &before) == [1; KEYS]
        });
        let written = writer.stop(&cluster);
        println!("region {region} is promoted: a write takes {:?} at most", written.longest);
        assert!(written.errors.is_empty(), "{:?}", written.errors);
    }
    until(&cluster, "the metadata group votes at home again", || {
        ask(cluster.ports[0], &["CLUSTER", "PROMOTE", "us"]).is_ok_and(|done| done == "+OK")
            && masters(&cluster, 0) == away
            && is_arranged(cluster.ports[0])
    });
    home.iter().for_each(|n| cluster.kill(*n));
    cluster.has(0..KEYS);
    cluster.write(0..KEYS);
}

/// Has a region go on alone as soon as home has been silent for long enough; the reply.
fn force(cluster: &Cluster, by: usize) -> Vec<String> {
    let promote = || lines(cluster.ports[by], "CLUSTER PROMOTE us FORCE");
    poll::value(LIMIT, promote, |reply| reply.first().is_some_and(|line| line.starts_with('*')))
}

#[test]
fn a_region_goes_on_alone_and_the_former_home_begins_anew() {
    let mut cluster = start("alone", &[]);
    let refused = lines(cluster.ports[3], "CLUSTER PROMOTE us FORCE").concat();
    assert!(refused.contains("leave FORCE out"), "{refused}");
    (0..3).for_each(|n| cluster.kill(n));
    until(&cluster, "home is missed", || {
        lines(cluster.ports[3], "CLUSTER HEALTH").concat().contains("CLUSTER PROMOTE us FORCE")
    });
    let unforced = ask(cluster.ports[3], &["CLUSTER", "PROMOTE", "us"]).unwrap();
    assert!(unforced.contains("Home does not answer") && !unforced.contains("FORCE"), "{unforced}");
    let said = force(&cluster, 3);
    println!("{said:#?}");
    let begun = Instant::now();
    cluster.write(0..1);
    println!("the region serves {:?} after it was promoted", begun.elapsed());
    cluster.write(KEYS..2 * KEYS);
    cluster.has(0..2 * KEYS);
    until(&cluster, "both nodes have all", || is_arranged(cluster.ports[3]));
    (0..3).for_each(|n| cluster.run(n));
    until(&cluster, "the former home follows", || {
        masters(&cluster, 0) == [3, 4]
            && is_arranged(cluster.ports[0])
            && read(&cluster, &[0, 1, 2]) == [1; KEYS]
    });
    assert!((0..3).all(|n| cluster.log(n).contains("is given up")), "{}", cluster.log(0));
    cluster.has(0..2 * KEYS);
}

#[test]
fn whoever_dies_while_a_region_goes_on_alone_finds_its_way_with_what_it_has() {
    let mut cluster = start("alone-twice", &[]);
    (0..3).chain([4]).for_each(|n| cluster.kill(n));
    let said = force(&cluster, 3).concat();
    assert!(said.contains("has the only replica of these shards"), "{said}");
    // Nothing has happened but that it is decided.
    cluster.kill(3);
    cluster.run_with(4, &AWAY);
    // It knows nothing of that, and is told to decide the same.
    force(&cluster, 4);
    cluster.kill(4);
    cluster.run_with(4, &AWAY);
    cluster.run_with(3, &AWAY);
    until(&cluster, "both go on as one cluster", || {
        [3, 4].iter().all(|n| masters(&cluster, *n) == [3, 4] && is_arranged(cluster.ports[*n]))
    });
    cluster.has(0..KEYS);
    cluster.write(0..KEYS);
}

#[test]
fn a_node_that_is_told_while_it_starts_goes_over_all_the_same() {
    let mut cluster = start("alone-starting", &[]);
    cluster.kill(4);
    until(&cluster, "the other node there takes over", || read(&cluster, &[3]) == [1; KEYS]);
    (0..3).for_each(|n| cluster.kill(n));
    force(&cluster, 3);
    // Its member of the metadata group starts after twice this time, and it is told once a second.
    cluster.run_with(4, &[&AWAY[..], &["--cluster-election-timeout", "1000"]].concat());
    until(&cluster, "both go on as one cluster", || [3, 4].iter().all(|n| is_arranged(cluster.ports[*n])));
    assert!(!cluster.log(4).contains("begins anew"), "it goes over, and does not join as a new node");
    cluster.has(0..KEYS);
}

#[test]
fn of_two_nodes_that_are_told_at_once_one_decides_at_most() {
    let mut cluster = start("alone-at-once", &[]);
    (0..3).for_each(|n| cluster.kill(n));
    let told = |n: usize| {
        let begun = Instant::now();
        loop {
            let reply = lines(cluster.ports[n], "CLUSTER PROMOTE us FORCE").concat();
            // Either it does, or it follows the one that has.
            if reply.starts_with('*') || masters(&cluster, n) == [3, 4] {
                return usize::from(reply.starts_with('*'));
            }
            assert!(begun.elapsed() < LIMIT, "{reply}");
        }
    };
    let decided: usize = std::thread::scope(|scope| {
        let told = [3, 4].map(|n| scope.spawn(move || told(n)));
        told.map(|told| told.join().unwrap()).iter().sum()
    });
    assert_eq!(decided, 1);
    until(&cluster, "both go on as one cluster", || {
        [3, 4].iter().all(|n| masters(&cluster, *n) == [3, 4] && is_arranged(cluster.ports[*n]))
    });
    cluster.has(0..KEYS);
}

#[test]
fn regions_mean_something_when_the_last_node_is_upgraded() {
    let mut cluster = Cluster::of_version(Some(1), 3, "regions-upgrade", &[]);
    cluster.write(0..KEYS);
    cluster.version = None;
    for n in 0..3 {
        if n == 2 {
            let early = cluster.add_with(&AWAY);
            until(&cluster, "an old node would take it for one at home", || {
                ask(cluster.ports[early], &["CLUSTER", "INFO"])
                    .is_ok_and(|info| info.contains("cluster-region yet"))
            });
        }
        cluster.stop(n);
        cluster.run_with(n, &["--cluster-region", "eu"]);
        until(&cluster, "it is back", || {
            ask(cluster.ports[n], &["CLUSTER", "INFO"]).is_ok_and(|info| info.contains("cluster_state:ok"))
        });
    }
    until(&cluster, "the other region follows", || {
        read(&cluster, &[3]) == [1; KEYS]
            && masters(&cluster, 0) == [0, 1, 2]
            && is_arranged(cluster.ports[0])
    });
}

#[test]
fn a_region_that_was_away_in_part_while_slots_moved_serves_them_all() {
    let mut cluster =
        Cluster::start("alone-moved", &["--cluster-region", "eu", "--cluster-park-timeout", "100"]);
    cluster.write(0..KEYS);
    let away = [(); 2].map(|()| cluster.add_with(&AWAY));
    let has_some = |n: &usize| is_arranged(cluster.ports[*n]) && read(&cluster, &[*n]).contains(&1);
    until(&cluster, "both follow", || away.iter().all(has_some) && read(&cluster, &away) == [1; KEYS]);
    let key = keys("moved", 1, MOVED).remove(0);
    let follows =
        |n: &usize| !lines(cluster.ports[*n], &format!("READONLY\r\nGET {key}")).concat().contains("MOVED");
    let [current, stale] = if follows(&3) { [3, 4] } else { [4, 3] };
    cluster.kill(stale);
    migrate(&cluster, 0, 1);
    let target = format!(":{}@", cluster.ports[1]);
    until(&cluster, "the slots have moved", || {
        lines(cluster.ports[current], "CLUSTER NODES")
            .iter()
            .any(|line| line.contains(&target) && line.contains(" 0-"))
    });
    (0..3).for_each(|n| cluster.kill(n));
    cluster.run_with(stale, &AWAY);
    force(&cluster, stale);
    assert_eq!(cluster.ask(&["INCR", &key]), ":1");
}
