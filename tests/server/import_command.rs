//! IMPORT on a single node: its journal, its `dump.rdb`, and what other clients see.

use std::path::Path;

use crate::import_cases::{Importer, check_all, library};
use crate::node::{Node, until};
use crate::saving::{folder, stop};

fn begun(flags: &[&str]) -> (Node, Importer) {
    let (node, mut importer) = started(flags);
    importer.says("IMPORT BEGIN 0 one", "OK");
    (node, importer)
}

fn started(flags: &[&str]) -> (Node, Importer) {
    let node = Node::start(flags);
    let importer = Importer::at(node.port);
    (node, importer)
}

#[test]
fn a_single_node_imports() {
    let node = Node::start(&[]);
    check_all(node.port, &[node.port]);
}

#[test]
fn the_journal_keeps_positions_with_their_writes() {
    let dir = folder("import-journal");
    let flags = ["--dir", &dir, "--appendonly", "yes"];
    let (node, mut importer) = begun(&flags);
    importer.applies(1, &format!("SET n 1 PXAT 1000; SET foo 1; FLUSHSLOTS 12182 12182; {}", library("f")));
    drop(node);
    let (node, mut importer) = started(&flags);
    importer.applies(2, "INCR n");
    importer.ask("BGREWRITEAOF");
    until("the old log is removed", || !Path::new(&dir).join("slotcast-aof/1.log").exists());
    stop(node);
    let (node, mut importer) = started(&flags);
    importer.applies(2, "INCR n");
    importer.applies(3, "PERSIST n");
    importer.says("MGET n foo; FCALL f 0; DEL n; IMPORT ABORT 0 one", "[2 (nil)]; 1; -READONLY; OK");
    drop(node);
    let (node, mut importer) = begun(&flags);
    importer.applies(1, "INCR n");
    importer.says("FCALL f 0; IMPORT END 0 one; INCR n", "-ERR; OK; 2");
    drop(node);
    let (_node, mut importer) = started(&flags);
    importer.has_status("state ended");
    importer.says("INCR n", "3");
}

#[test]
fn an_unfinished_copy_is_in_no_file_and_begins_again() {
    let dir = folder("import-dump");
    let flags = ["--dir", &dir];
    let (node, mut importer) = begun(&flags);
    importer.applies(1, &format!("SET k half; {}", library("f")));
    importer.says("SAVE", "OK");
    drop(node);
    let (node, mut importer) = started(&flags);
    importer.has_status("[state open id one error  sources []]");
    importer.says("DBSIZE; FCALL f 0; SET k v", "0; -ERR; -READONLY");
    importer.applies(1, "SET k whole");
    importer.says("IMPORT END 0 one", "OK");
    let saved = || std::fs::read(Path::new(&dir).join("dump.rdb")).expect("a file");
    until("the file is replaced", || saved().windows(5).any(|bytes| bytes == b"whole"));
    drop(node);
    let (_node, mut importer) = started(&flags);
    importer.says("GETDEL k", "whole");
}

#[test]
fn a_node_with_save_points_saves_when_an_import_begins_and_ends() {
    let dir = folder("import-points");
    let flags = ["--dir", &dir, "--save", "3600 1"];
    let is_saved = |text: &str| {
        let file = std::fs::read(Path::new(&dir).join("dump.rdb"));
        file.is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains(text))
    };
    let (node, mut importer) = begun(&flags);
    importer.applies(1, "SET k whole");
    until("the file names the import", || is_saved("slotcast-import"));
    until("another save has ended", || importer.ask("SAVE") == "OK");
    until("the key counts as unsaved", || !importer.ask("INFO persistence").contains("since_last_save:0"));
    importer.says("IMPORT END 0 one", "OK");
    until("the file has the key", || is_saved("whole"));
    drop(node);
    let (_node, mut importer) = started(&flags);
    importer.says("GETDEL k", "whole");
}

#[test]
fn a_full_node_takes_batches_that_need_no_room() {
    let (_node, mut importer) = begun(&[]);
    importer.applies(1, "MSET a 1 b 2");
    importer.says("CONFIG SET maxmemory 1", "OK");
    assert_eq!(importer.apply(2, "DEL a; SET c 3"), "-OOM");
    importer.applies(2, "");
    importer.applies(3, "DEL a; SELECT 1; PERSIST b");
    importer.applies(4, "FLUSHALL; FUNCTION FLUSH; SET c 3");
    importer.applies(5, "FLUSHSLOTS 0 16383; SET d 4");
    importer.says("IMPORT END 0 one; KEYS *", "OK; [d]");
}

#[test]
fn replicaof_names_the_tool() {
    let node = Node::start(&[]);
    let refusal = node.connect().ask(&format!("REPLICAOF 127.0.0.1 {}", node.port));
    assert!(refusal.contains("slotcast follow"), "{refusal}");
}

#[test]
fn rival_importers_count_once_and_readers_see_whole_batches() {
    let (node, mut reader) = begun(&["--io-threads", "3", "--io-threads-always-active", "yes"]);
    let import = || {
        let mut importer = Importer::at(node.port);
        (1..=300).for_each(|position| _ = importer.apply(position, "INCR foo; INCR bar"));
    };
    std::thread::scope(|scope| {
        let rivals = [scope.spawn(import), scope.spawn(import)];
        while !rivals.iter().all(|rival| rival.is_finished()) {
            let both = reader.ask("MGET foo bar");
            assert!(
                both.trim_matches(['[', ']']).split_once(' ').is_some_and(|(one, other)| one == other),
                "{both}"
            );
        }
    });
    reader.says("MGET foo bar", "[300 300]");
}

#[test]
fn batches_invalidate_and_their_values_stay_here() {
    let ((node, mut importer), other) = (begun(&["--slowlog-log-slower-than", "0"]), Node::start(&[]));
    let (mut cache, mut monitor) = (node.connect(), node.connect());
    assert_eq!(["HELLO 3", "CLIENT TRACKING ON", "GET k"].map(|request| cache.ask(request))[2], "(nil)");
    assert_eq!(monitor.ask("MONITOR"), "OK");
    importer.applies(1, "SET k secret");
    assert!(cache.next().expect("a push").to_string().contains("\"k\""));
    let slow = importer.ask("SLOWLOG GET; ECHO next");
    assert!(slow.contains("copying 3 4 5 (redacted) (redacted)]"), "{slow}");
    assert!(monitor.next().expect("a line").to_string().contains("ECHO"));
    importer.says(&format!("MIGRATE 127.0.0.1 {} k 0 5000", other.port), "-READONLY");
    assert_eq!(other.connect().ask("GET k"), "(nil)");
    importer.says(
        "ACL SETUSER app on nopass allkeys +@write +@read; AUTH app x; IMPORT END 0 one",
        "OK; OK; -NOPERM",
    );
}
