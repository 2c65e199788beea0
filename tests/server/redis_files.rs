//! A node in a directory that Redis has left: what it loads, what it names, and that Redis's files stay as they are.

use std::fs;
use std::path::Path;
use std::process::Command;

use slotcast_testkit::ports::next_port;
use slotcast_wire::args::OwnedArgs;

use crate::node::{Node, binary, succeeds, until};
use crate::saving::{folder, stop};
use crate::tools::{refused, run};

/// Commands as an append-only file has them; words are split at `|` if there is one, and else at spaces.
fn log(commands: &[&str]) -> Vec<u8> {
    let encode = |command: &&str| {
        command.split(if command.contains('|') { '|' } else { ' ' }).collect::<OwnedArgs>().into_parts().0
    };
    commands.iter().flat_map(encode).collect()
}

/// An RDB file of strings, each with a deadline or 0, and without a checksum.
fn rdb(keys: &[(&str, &str, u64)]) -> Vec<u8> {
    let mut bytes = b"REDIS0009\xfe\0".to_vec();
    for (key, value, deadline) in keys {
        if *deadline > 0 {
            bytes.extend([&[0xfc][..], &deadline.to_le_bytes()].concat());
        }
        bytes.extend(
            [&[0, key.len() as u8][..], key.as_bytes(), &[value.len() as u8], value.as_bytes()].concat(),
        );
    }
    [&bytes[..], &[0xff], &[0; 8]].concat()
}

fn put(dir: &str, name: &str, bytes: &[u8]) -> String {
    let path = Path::new(dir).join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&path, bytes).unwrap();
    path.display().to_string()
}

/// Starts a node; returns it with what it has logged until it was ready.
fn start(dir: &str, flags: &[&str]) -> (Node, String) {
    let file = format!("{dir}/log");
    let logging = || {
        let mut shell = Command::new("sh");
        shell.args(["-c", "exec \"$@\" > \"$0\"", &file, &binary()]);
        shell
    };
    let node = Node::start_by(logging, &[&["--dir", dir], flags].concat());
    (node, fs::read_to_string(&file).unwrap())
}

/// Starts a cluster of one node; returns it with what it has logged until it served.
fn start_as_cluster(dir: &str) -> (Node, String) {
    let port = next_port().to_string();
    let (log, seed) = (format!("{dir}/log"), format!("127.0.0.1:{port}"));
    let mut command = Command::new(binary());
    command.args(["--cluster-enabled", "yes", "--port", &port, "--cluster-seeds", &seed, "--dir", dir]);
    let child = command.stdout(fs::File::create(&log).unwrap()).spawn().unwrap();
    let node = Node { child: child.into(), port: port.parse().unwrap() };
    until("it serves", || run(&["status", &seed]).0 == Some(0));
    (node, fs::read_to_string(&log).unwrap())
}

/// Asserts the replies, each behind its request and ` = `.
#[track_caller]
fn answers(node: &Node, expected: &[&str]) {
    let mut client = node.connect();
    for line in expected {
        let (request, reply) = line.split_once(" = ").unwrap();
        assert_eq!(client.ask(request).replace("(integer) ", "").replace('"', ""), reply, "{request}");
    }
}

const ON: [&str; 2] = ["--appendonly", "yes"];

/// A folder as Redis 7 leaves it after a crash. Deadlines of 5000 passed in 1970.
fn multi_part(dir: &str) -> String {
    let manifest = "file appendonly.aof.1.incr.aof seq 1 type h\nfile appendonly.aof.2.base.rdb seq 2 type b\n\
                    file appendonly.aof.2.incr.aof seq 2 type i\nfile appendonly.aof.3.incr.aof seq 3 type i\n";
    put(dir, "appendonlydir/appendonly.aof.manifest", manifest.as_bytes());
    put(
        dir,
        "appendonlydir/appendonly.aof.2.base.rdb",
        &rdb(&[("base", "1", 0), ("saved", "1", 5000), ("old", "1", 5000)]),
    );
    let first = log(&[
        "INCR base",
        "PERSIST saved",
        "SET counter 5 PXAT 5000",
        "INCR counter",
        "SET renewed 1",
        "PEXPIREAT renewed 5000",
        "PEXPIREAT renewed 4102444800000",
        "HSET hash kept 1 gone 2",
        "HPEXPIREAT hash 5000 FIELDS 2 kept gone",
        "HPERSIST hash FIELDS 1 kept",
        "XADD stream 1-1 a b",
        "XGROUP CREATE stream group 0",
        "XCLAIM stream group alice 0 1-1 TIME 1700000000000 RETRYCOUNT 3 FORCE JUSTID LASTID 1-1",
        "FUNCTION|LOAD|#!lua name=lib\nredis.register_function('f', function() return 7 end)",
        "EVAL|redis.call('set', 'by', 'script') redis.call('select', 9)|0",
        "LPUSH base wrong-type",
        "SELECT 3",
        "MULTI",
        "SET moved 1",
        "SET third 3",
        "MOVE moved 0",
        "EXEC",
    ]);
    put(dir, "appendonlydir/appendonly.aof.2.incr.aof", &[b"#TS:1700000000\r\n", &first[..]].concat());
    let last = log(&["SET last 1", "MULTI", "SET half 1", "SET torn 1"]);
    put(dir, "appendonlydir/appendonly.aof.3.incr.aof", &last[..last.len() - 3])
}

const REPLAYED: [&str; 11] = [
    "DBSIZE = 8",
    "GET base = 2",
    "TTL saved = -1",
    "EXISTS old counter half torn = 0",
    "PEXPIRETIME renewed = 4102444800000",
    "HKEYS hash = 1) kept",
    "XPENDING stream group IDLE 90000000000000 - + 1 = (empty array)",
    "FCALL f 0 = 7",
    "EXISTS by moved last = 3",
    "SELECT 3 = OK",
    "KEYS * = 1) third",
];

#[test]
fn a_folder_with_a_manifest_is_loaded_once_and_never_changed() {
    let dir = folder("redis-manifest");
    let last = multi_part(&dir);
    let (before, dump) = (fs::read(&last).unwrap(), rdb(&[("only-in-the-dump", "1", 0)]));
    put(&dir, "dump.rdb", &dump);
    let (node, said) = start(&dir, &ON);
    answers(&node, &REPLAYED);
    assert!(node.connect().ask("XINFO STREAM stream FULL").contains("1700000000000"));
    assert!(said.contains("is truncated") && said.contains("dump.redis-1.rdb --to 127.0.0.1:"), "{said}");
    assert!(!said.contains("manifest is not loaded"), "{said}");
    answers(&node, &["DEL last = 1"]);
    drop(node);
    let (node, said) = start(&dir, &ON);
    answers(&node, &["EXISTS last = 0", "INCR base = 3"]);
    assert!(
        said.contains(&format!("slotcast --load {dir}/appendonlydir/appendonly.aof.manifest --to")),
        "{said}"
    );
    stop(node);
    // Without its own log, a node's own dump still counts before Redis's files.
    fs::remove_dir_all(format!("{dir}/slotcast-aof")).unwrap();
    let (node, _) = start(&dir, &ON);
    answers(&node, &["GET base = 3"]);
    stop(node);
    assert_eq!(fs::read(&last).unwrap(), before);
    assert_eq!(fs::read(format!("{dir}/dump.redis-1.rdb")).unwrap(), dump);
    // So does a backup that is put back, whoever has written it.
    put(&dir, "dump.rdb", &dump);
    answers(&start(&dir, &ON).0, &["KEYS * = 1) only-in-the-dump"]);
}

#[test]
fn one_file_is_loaded_with_or_without_a_preamble() {
    let commands = log(&["SELECT 0", "APPEND a b", "PERSIST a"]);
    let with_preamble = [rdb(&[("a", "a", 5000)]), commands.clone()].concat();
    let dir = folder("redis-one-file");
    put(&dir, "appendonly.aof", &commands);
    answers(&start(&dir, &[]).0, &["GET a = b"]);
    put(&dir, "dump.rdb", &rdb(&[("a", "dumped", 0)]));
    let (node, said) = start(&dir, &[]);
    answers(&node, &["GET a = dumped"]);
    assert!(
        said.contains(&format!("slotcast --load {dir}/appendonly.aof --to 127.0.0.1:{}", node.port)),
        "{said}"
    );
    put(&dir, "mine", &with_preamble);
    answers(&start(&dir, &["--appendonly", "yes", "--appendfilename", "mine"]).0, &["GET a = ab"]);
    answers(&start(&folder("redis-loaded"), &["--load", &format!("{dir}/mine")]).0, &["GET a = ab"]);
    succeeds(&["--load", &format!("{dir}/mine"), "--to", &format!("redis://localhost:{}/2", node.port)]);
    answers(&node, &["SELECT 2 = OK", "GET a = ab"]);
}

#[test]
fn files_that_cannot_be_replayed_are_refused_with_the_cause() {
    let (dir, set) = (folder("redis-refused"), log(&["SET a 1"]));
    let start_with = |flags: &[&str]| refused(&[&["--port", "0", "--dir", &dir], &ON[..], flags].concat());
    for (rest, cause) in [
        (log(&["TS.ADD a 1 1"]), "byte 27: the command TS.ADD cannot be replayed"),
        (log(&["SET a 1 NOVEL"]), "syntax error"),
        (log(&["SELECT 16"]), "only 16 databases"),
        (log(&["EVAL|pcall(redis.call, 'ts.add')|0"]), "no such command"),
        ([b"\0\0", &set[..]].concat(), "cut to 27 bytes"),
    ] {
        put(&dir, "appendonly.aof", &[set.clone(), rest].concat());
        let said = start_with(&[]);
        assert!(said.contains(cause) && said.contains("appendonly.aof"), "{said}");
    }
    let (node, said) = start(&dir, &[]);
    answers(&node, &["DBSIZE = 0"]);
    assert!(said.contains("The node starts empty"), "{said}");
    refused(&["--load", &format!("{dir}/appendonly.aof"), "--to", &format!("127.0.0.1:{}", node.port)]);
    answers(&node, &["DBSIZE = 0"]);
    let last = multi_part(&dir);
    assert!(start_with(&["--aof-load-truncated", "no"]).contains("3.incr.aof cannot be loaded"));
    fs::rename(&last, last.replace(".3.", ".2.")).unwrap();
    assert!(start_with(&[]).contains("2.incr.aof cannot be loaded: byte 30: it ends inside"));
    fs::write(last.replace(".3.", ".2."), "").unwrap();
    assert!(start_with(&[]).contains("3.incr.aof cannot be loaded: No such file"));
}

#[test]
fn append_only_files_go_to_a_running_server() {
    let (dir, node) = (folder("redis-sent"), Node::start(&[]));
    multi_part(&dir);
    succeeds(&["--load", &format!("{dir}/appendonlydir"), "--to", &format!("127.0.0.1:{}", node.port)]);
    answers(&node, &REPLAYED);
}

#[test]
fn a_capped_stream_is_replayed_as_redis_has_logged_it() {
    let dir = folder("redis-capped");
    let adds = [
        "XADD s 1-0 f v",
        "XADD s 2-0 f v",
        "XADD s MAXLEN = 2 LIMIT 1 3-0 f v",
        "XTRIM s MINID = 3-0 LIMIT 9",
    ];
    put(&dir, "appendonly.aof", &log(&adds));
    answers(&start(&dir, &[]).0, &["XLEN s = 1"]);
}

#[test]
fn of_several_dumps_only_those_of_a_backup_are_loaded_together() {
    let node = Node::start(&[]);
    let to = format!("127.0.0.1:{}", node.port);
    let (mixed, backup) = (folder("redis-dumps"), folder("redis-backup"));
    for (key, of_a_node, of_a_backup) in [("a", "dump.rdb", "keys-1.rdb"), ("b", "older.rdb", "keys-2.rdb")] {
        put(&mixed, of_a_node, &rdb(&[(key, "1", 0)]));
        put(&backup, of_a_backup, &rdb(&[(key, "1", 0)]));
    }
    assert!(refused(&["--load", &mixed, "--to", &to]).contains("older.rdb"));
    answers(&node, &["DBSIZE = 0"]);
    succeeds(&["--load", &backup, "--to", &to]);
    answers(&node, &["DBSIZE = 2"]);
}

#[test]
fn a_cluster_node_names_the_command_that_brings_a_dump_in() {
    let dir = folder("redis-cluster");
    put(&dir, "dump.rdb", &rdb(&[("a", "1", 0)]));
    let (node, said) = start_as_cluster(&dir);
    let line = said.lines().find_map(|line| line.split_once("with: slotcast ")).expect(&said).1;
    succeeds(&line.split(' ').collect::<Vec<_>>());
    answers(&node, &["GET a = 1"]);
}

#[test]
fn a_log_of_the_other_mode_is_named_with_commands_that_bring_its_keys_in() {
    let dir = folder("other-mode");
    let (single, _) = start(&dir, &ON);
    answers(&single, &["SET single 1 = OK"]);
    drop(single);
    let (member, said) = start_as_cluster(&dir);
    assert!(said.contains("slotcast-aof is not loaded: it is a single node's log"), "{said}");
    until("it is written", || member.connect().ask("SET clustered 2") == "OK");
    stop(member);

    let (single, said) = start(&dir, &ON);
    let line = said.lines().find(|line| line.contains("it is a cluster node's log")).expect(&said);
    let salvage = line.split('`').nth(1).unwrap();
    stop(single);
    succeeds(&Vec::from_iter(salvage.split(' ').skip(1)));
    let (single, _) = start(&dir, &ON);
    let file = line.split_once("--load ").unwrap().1.split(' ').next().unwrap();
    succeeds(&["--load", file, "--to", &format!("127.0.0.1:{}", single.port)]);
    answers(&single, &["GET single = 1", "GET clustered = 2"]);
}

#[test]
fn a_cluster_node_offers_only_the_last_state_of_a_single_node() {
    for (has_crashed, offered) in [(true, "slotcast-aof is not loaded"), (false, "dump.rdb is not loaded")] {
        let dir = folder(&format!("last-state-{has_crashed}"));
        multi_part(&dir);
        put(&dir, "dump.rdb", &rdb(&[("base", "0", 0)]));
        let (single, _) = start(&dir, &ON);
        answers(&single, &["SAVE = OK", "DEL base = 1"]);
        if has_crashed {
            drop(single)
        } else {
            stop(single)
        }
        let (_member, said) = start_as_cluster(&dir);
        let offers = Vec::from_iter(said.lines().filter(|line| line.contains("slotcast --load")));
        assert!(offers.len() == 1 && offers[0].contains(offered), "{said}");
        assert_eq!(said.matches("Never load both").count(), 3, "{said}");
    }
}
