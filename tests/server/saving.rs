//! What a single node keeps over a restart, and what it does with files of keys.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use nix::sys::signal::Signal;

use crate::node::{Node, until};

/// An empty directory of a test's own.
pub fn folder(name: &str) -> String {
    let path =
        PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("saving-{name}-{}", std::process::id()));
    let _ = fs::remove_dir_all(&path);
    fs::create_dir_all(&path).expect("a directory");
    path.display().to_string()
}

pub fn stop(mut node: Node) {
    node.child.signal(Signal::SIGTERM);
    assert_eq!(node.child.wait().expect("it ends").code(), Some(0));
}

/// Runs the program to its end.
fn run(flags: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_slotcast"));
    command.args(flags).stdin(Stdio::null()).output().expect("it runs")
}

#[test]
fn keys_of_every_type_outlive_an_orderly_stop() {
    let dir = folder("stop");
    let flags = ["--dir", &dir, "--save", "3600 1"];
    let node = Node::start(&flags);
    let mut client = node.connect();
    for request in [
        "SET string value",
        "SET mortal 1 PXAT 99999999999999",
        "HSET hash f 1 g 2",
        "RPUSH list a b c",
        "SADD set x",
        "ZADD zset 1.5 a",
        "XADD stream 5-1 f v",
        "XGROUP CREATE stream group 0",
        "MOVE string 3",
    ] {
        assert!(!client.ask(request).starts_with("(error)"), "{request}");
    }
    stop(node);
    let node = Node::start(&flags);
    let mut client = node.connect();
    assert_eq!(client.ask("PEXPIRETIME mortal"), "(integer) 99999999999999");
    assert_eq!(client.ask("HMGET hash f g"), "1) \"1\"\n2) \"2\"");
    assert_eq!(client.ask("LINDEX list 2"), "\"c\"");
    assert_eq!(client.ask("SISMEMBER set x"), "(integer) 1");
    assert_eq!(client.ask("ZSCORE zset a"), "\"1.5\"");
    assert_eq!(client.ask("XLEN stream"), "(integer) 1");
    assert_eq!(client.ask("XGROUP DESTROY stream group"), "(integer) 1");
    assert_eq!(client.ask("DBSIZE"), "(integer) 6");
    assert_eq!((client.ask("SELECT 3"), client.ask("GET string")), ("OK".into(), "\"value\"".into()));
}

#[test]
fn what_was_saved_outlives_a_crash() {
    let dir = folder("crash");
    let flags = ["--dir", &dir];
    let node = Node::start(&flags);
    let mut client = node.connect();
    client.ask("SET saved 1");
    assert_eq!(client.ask("SAVE"), "OK");
    client.ask("SET late 1");
    drop(node);
    let node = Node::start(&flags);
    assert_eq!(node.connect().ask("MGET saved late"), "1) \"1\"\n2) (nil)");
    node.connect().send(b"SHUTDOWN SAVE\r\n");
    let mut node = node;
    assert_eq!(node.child.wait().expect("it ends").code(), Some(0));
    assert!(!Path::new(&dir).join("dump.rdb.new").exists());
}

#[test]
fn it_saves_by_itself_when_a_point_is_reached() {
    let dir = folder("points");
    let node = Node::start(&["--dir", &dir, "--save", "1 2"]);
    node.connect().ask("MSET a 1 b 2");
    until("it is saved", || Path::new(&dir).join("dump.rdb").exists());
}

#[test]
fn a_damaged_file_ends_the_start_and_stays_as_it_is() {
    let dir = folder("damaged");
    let node = Node::start(&["--dir", &dir]);
    node.connect().ask("SET key value");
    assert_eq!(node.connect().ask("SAVE"), "OK");
    drop(node);
    let file = Path::new(&dir).join("dump.rdb");
    let mut bytes = fs::read(&file).expect("a file");
    let at = bytes.windows(5).position(|word| word == b"value").expect("the value");
    bytes[at] = b'V';
    fs::write(&file, &bytes).expect("damaged");
    let ended = run(&["--port", "0", "--dir", &dir]);
    assert_eq!(ended.status.code(), Some(1));
    let why = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert!(why.contains("dump.rdb cannot be loaded") && why.contains("checksum"), "{why}");
    assert_eq!(fs::read(&file).expect("still there"), bytes);
}

#[test]
fn a_file_is_brought_along_once_or_into_a_server_that_runs() {
    let (from, dir) = (folder("from"), folder("load"));
    let node = Node::start(&["--dir", &from]);
    let mut client = node.connect();
    client.ask("MSET a 1 b 2");
    client.ask("RPUSH list x y");
    let library = "#!lua name=mine\nredis.register_function('f', function() return 7 end)";
    assert_eq!(client.call(["FUNCTION", "LOAD", library]), "\"mine\"");
    assert_eq!(client.ask("SAVE"), "OK");
    drop(node);
    let file = format!("{from}/dump.rdb");

    let flags = ["--dir", &dir, "--save", "3600 1", "--load", &file];
    let node = Node::start(&flags);
    assert_eq!(node.connect().ask("MGET a b"), "1) \"1\"\n2) \"2\"");
    node.connect().ask("SET a newer");
    stop(node);
    let node = Node::start(&flags);
    assert_eq!(node.connect().ask("GET a"), "\"newer\"", "the file was for the first time");

    let node = Node::start(&["--requirepass", "secret"]);
    let mut client = node.connect();
    client.ask("AUTH secret");
    client.ask("SET a kept");
    let to = format!("127.0.0.1:{}", node.port);
    assert_eq!(run(&["--load", &file, "--to", &to]).status.code(), Some(1), "who are you?");
    let brought = run(&["--load", &file, "--to", &to, "--requirepass", "secret"]);
    assert!(brought.status.success(), "{}", String::from_utf8_lossy(&brought.stderr));
    assert_eq!(client.ask("MGET a b"), "1) \"kept\"\n2) \"2\"");
    assert_eq!(client.ask("LLEN list"), "(integer) 2");
    assert_eq!(client.ask("FCALL f 0"), "(integer) 7");
    assert!(run(&["--load", &file, "--to", &to, "--replace", "--requirepass", "secret"]).status.success());
    assert_eq!(client.ask("GET a"), "\"1\"");
}

#[test]
fn two_nodes_never_write_one_file() {
    let dir = folder("shared");
    let (first, second) = (Node::start(&["--dir", &dir]), Node::start(&["--dir", &dir]));
    let (mut first, mut second) = (first.connect(), second.connect());
    assert_eq!((first.ask("SET a 1"), first.ask("SAVE")), ("OK".into(), "OK".into()));
    let refused = second.ask("SAVE");
    assert!(refused.contains("another process uses this directory"), "{refused}");
    assert_eq!(first.ask("SAVE"), "OK");
}
