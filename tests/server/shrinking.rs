//! A single node's append-only log follows keys that shrink, as far as the directives allow.

use std::path::Path;

use crate::node::{Node, until};
use crate::saving::{folder, stop};

/// A percentage that these logs do not reach, so that their growth causes no rewrite.
const NEVER_GROWN: &str = "100000000";

fn start(dir: &str, percentage: &str, min_size: &str) -> Node {
    let rule = ["--auto-aof-rewrite-percentage", percentage, "--auto-aof-rewrite-min-size", min_size];
    Node::start(&[["--dir", dir, "--appendonly", "yes"], rule].concat())
}

/// Makes values of 80 MB by short requests, and removes them. The log is left longer than 1 kB.
fn peak(node: &Node) {
    let mut client = node.connect();
    assert_eq!(client.ask(&format!("SET padding {}", "p".repeat(2000))), "OK");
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
    let start = || start(&dir, NEVER_GROWN, "1kb");
    peak(&start());
    let node = start();
    until("the log is rewritten", || is_rewritten(&dir));
    drop(node);
    assert_eq!(start().connect().ask("GET small"), "\"1\"");
}

#[test]
fn a_stop_rewrites_such_a_log_unless_the_directives_forbid_it() {
    for (percentage, min_size, is_allowed) in
        [(NEVER_GROWN, "1kb", true), ("0", "1kb", false), (NEVER_GROWN, "1mb", false)]
    {
        let dir = folder(&format!("shrinking-stop-{percentage}-{min_size}"));
        let start = || start(&dir, percentage, min_size);
        let node = start();
        peak(&node);
        stop(node);
        assert_eq!(is_rewritten(&dir), is_allowed, "{percentage} % and {min_size}");
        assert_eq!(start().connect().ask("GET small"), "\"1\"");
    }
}
