//! An entry that is damaged or skipped costs its own writes, and none behind it.

use std::fs;

use slotcast_testkit::node::succeeds;

use super::{dir, files, reply};
use crate::import_cases::Importer;
use crate::nodes::{Cluster, Connection};
use crate::safety_nets::advised;

/// In the entries that get lost.
const MARK: &str = "the-lost-entry";
const ROUNDS: usize = 20;

/// Damages the marked entries of a cluster of one node, and loads what is left into a new one.
fn salvage(cluster: &mut Cluster) {
    cluster.stop(0);
    let old = cluster.dir.join("old");
    fs::rename(dir(cluster, 0), &old).unwrap();
    for file in files(old.join("wal")) {
        let mut bytes = fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(MARK.len()).position(|bytes| bytes == MARK.as_bytes()) {
            bytes[at] ^= 1;
            fs::write(file, bytes).unwrap();
        }
    }
    cluster.run(0);
    cluster.serves();
    let (old, to) = (old.display().to_string(), format!("127.0.0.1:{}", cluster.ports[0]));
    succeeds(&["--salvage", &old]);
    succeeds(&["--load", &format!("{old}/salvaged.rdb"), "--to", &to, "--replace"]);
}

/// Has the marked entry panic in the replay, and skips it.
fn skip(cluster: &mut Cluster) {
    skip_unserved(cluster);
    cluster.serves();
}

/// The same without waiting until writes are taken.
fn skip_unserved(cluster: &mut Cluster) {
    cluster.stop(0);
    cluster.through.insert(0, vec!["env".into(), format!("SLOTCAST_PANIC_ON={MARK}")]);
    cluster.run(0);
    cluster.says(0, "CLUSTER SKIPENTRY");
    assert_eq!(cluster.ask(&advised(&cluster.log(0))), "+OK");
    cluster.stop(0);
    cluster.run(0);
}

#[test]
fn scripts_and_the_writes_beside_them_count_behind_a_lost_entry() {
    for (version, lose) in [(None, skip as fn(&mut Cluster)), (None, salvage), (Some(5), salvage)] {
        let mut cluster = Cluster::of_version(version, 1, "gap-scripts", &[]);
        let mut client = Connection::open(cluster.ports[0]);
        assert_eq!(client.ask(&format!("SET {{hits}}lost {MARK}")), "+OK");
        for n in 0..ROUNDS {
            let script = "EVAL \"return redis.call('incr', KEYS[1])\" 1 hits";
            reply(&mut client, &format!("{script}\r\nSET key:{n} \"value {n}\""));
        }
        lose(&mut cluster);
        assert_eq!(cluster.ask(&["EXISTS", "{hits}lost"]), ":0");
        assert_eq!(cluster.ask(&["GET", "hits"]), ROUNDS.to_string(), "version {version:?}");
        cluster.has(0..ROUNDS);
    }
}

#[test]
fn versions_compare_behind_a_lost_entry_as_they_did_on_the_leader() {
    for lose in [skip, salvage] {
        let mut cluster = Cluster::of(1, "gap-versions", &[]);
        let mut client = Connection::open(cluster.ports[0]);
        assert_eq!(
            client.ask(&format!("MSET {{a}}lost {MARK} {{a}}watched 0 {{a}}set 0 {{a}}scripted 0")),
            "+OK"
        );
        let version = |key: &str| cluster.ask(&["VERSION", key]);
        for n in 1..=ROUNDS {
            reply(&mut client, "WATCH {a}watched\r\nMULTI\r\nINCR {a}watched\r\nEXEC");
            reply(&mut client, "WATCH {a}busy\r\nINCR {a}busy\r\nMULTI\r\nINCR {a}aborted\r\nEXEC");
            let old = version("{a}set");
            reply(
                &mut client,
                &format!("SET {{a}}set {n} IFVERSION {old}\r\nSET {{a}}set late IFVERSION {old}"),
            );
            let script = "return redis.call('set', KEYS[1], ARGV[1], 'ifversion', ARGV[2])";
            cluster.ask(&["EVAL", script, "1", "{a}scripted", &n.to_string(), &version("{a}scripted")]);
        }
        cluster.ask(&["MSET", "{a}long", "", "{a}deleted", ""]);
        cluster.ask(&["SET", "{a}long", &"x".repeat(1_100_000), "IFVERSION", &version("{a}long")]);
        cluster.ask(&["DELEX", "{a}deleted", "IFVERSION", &version("{a}deleted")]);
        lose(&mut cluster);
        for key in ["{a}watched", "{a}set", "{a}scripted"] {
            assert_eq!(cluster.ask(&["GET", key]), ROUNDS.to_string(), "{key}");
        }
        assert_eq!(cluster.ask(&["STRLEN", "{a}long"]), ":1100000");
        assert_eq!(cluster.ask(&["EXISTS", "{a}lost", "{a}aborted", "{a}deleted"]), ":0");
    }
}

#[test]
fn a_lost_batch_breaks_an_import_unless_that_has_ended() {
    for has_ended in [false, true] {
        let mut cluster = Cluster::of(1, "gap-import", &[]);
        cluster.ask(&["DEL", "probe"]);
        let mut importer = Importer::at(cluster.ports[0]);
        importer.says("IMPORT BEGIN 0 one", "OK");
        importer.applies(1, &format!("INCR n; SET lost {MARK}"));
        (2..=4).for_each(|position| importer.applies(position, "INCR n"));
        if has_ended {
            importer.says("IMPORT END 0 one", "OK");
        }
        skip_unserved(&mut cluster);
        assert_eq!(cluster.ask(&["GET", "n"]), "3");
        Importer::at(cluster.ports[0]).says(
            "IMPORT END 0 one; IMPORT ABORT 0 one; INCR n",
            if has_ended { "OK; -NOIMPORT; 4" } else { "-IMPORTBROKEN; OK; 1" },
        );
    }
}

#[test]
fn an_eviction_counts_behind_a_lost_entry() {
    let mut cluster = Cluster::of(1, "gap-eviction", &["--maxmemory-policy", "allkeys-random"]);
    cluster.ask(&["SET", "{a}lost", MARK]);
    cluster.ask(&["SET", "a", "evicted"]);
    cluster.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    cluster.eventually("all is evicted", || cluster.ask(&["DBSIZE"]) == ":0");
    cluster.ask(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(cluster.ask(&["SET", "a", "later", "NX"]), "+OK");
    skip(&mut cluster);
    assert_eq!(cluster.ask(&["GET", "a"]), "later");
}

#[test]
fn a_lost_step_of_a_migration_costs_only_the_keys_in_it() {
    for lose in [skip, salvage] {
        let mut cluster = Cluster::of(1, "gap-migration", &[]);
        // In two halves, so that only the step which moves it has the mark. The key fills that step; the slot of `a` comes later.
        cluster.ask(&["SETRANGE", "d", "300000", &MARK[..5]]);
        cluster.ask(&["APPEND", "d", &MARK[5..]]);
        cluster.ask(&["SET", "a", "1"]);
        cluster.ask(&["CLUSTER", "ARRANGE", "SHARDS", "2"]);
        cluster.says(0, "they were frozen");
        assert_eq!(cluster.ask(&["INCR", "a"]), ":2");
        lose(&mut cluster);
        assert_eq!([cluster.ask(&["EXISTS", "d"]), cluster.ask(&["INCR", "a"])], [":0", ":3"]);
    }
}
