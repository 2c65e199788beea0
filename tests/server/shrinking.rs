//! A single node's append-only log and `dump.rdb` follow keys that shrink, as far as the directives allow.

use std::fs;
use std::path::Path;

use crate::node::{Node, until};
use crate::saving::{folder, stop};

/// Makes values of 80 MB by short requests, and removes them.
fn peak(node: &Node) {
    let mut client = node.connect();
    for key in ["a", "b"] {
        assert_eq!(client.ask(&format!("SETRANGE {key} 39999999 x")), "(integer) 40000000");
    }
    assert_eq!(client.ask("FLUSHALL"), "OK");
    assert_eq!(client.ask("SET small 1"), "OK");
}

fn is_rewritten(dir: &str) -> bool {
    !Path::new(dir).join("slotcast-aof/1.log").exists()
}

#[test]
fn a_log_that_passes_a_peak_is_rewritten_after_a_crash() {
    let dir = folder("shrinking-crash");
    let start = || Node::start(&["--dir", &dir, "--appendonly", "yes"]);
    peak(&start());
    let node = start();
    until("the log is rewritten", || is_rewritten(&dir));
    drop(node);
    assert_eq!(start().connect().ask("GET small"), "\"1\"");
}

#[test]
fn a_stop_rewrites_such_a_log_unless_the_directives_forbid_it() {
    for (directive, value, is_allowed) in [
        ("--auto-aof-rewrite-percentage", "100", true),
        ("--auto-aof-rewrite-percentage", "0", false),
        ("--auto-aof-rewrite-min-size", "1gb", false),
    ] {
        let dir = folder(&format!("shrinking-stop-{value}"));
        let start = || Node::start(&["--dir", &dir, "--appendonly", "yes", directive, value]);
        let node = start();
        peak(&node);
        stop(node);
        assert_eq!(is_rewritten(&dir), is_allowed, "{directive} {value}");
        assert_eq!(start().connect().ask("GET small"), "\"1\"");
    }
}

#[test]
fn a_loss_of_keys_counts_as_enough_changes_for_a_save_rule() {
    let dir = folder("shrinking-dump");
    let node = Node::start(&["--dir", &dir, "--save", "1 1000000"]);
    let stored = || fs::metadata(Path::new(&dir).join("dump.rdb")).expect("a file").len();
    let mut client = node.connect();
    assert_eq!(client.ask("SETRANGE large 19999999 x"), "(integer) 20000000");
    assert_eq!(client.ask("SAVE"), "OK");
    let full = stored();
    assert_eq!(client.ask("DEL large"), "(integer) 1");
    until("the file is small", || stored() < full / 100);
}
