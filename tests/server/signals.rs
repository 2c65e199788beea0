//! How a node ends.

use std::time::Duration;

use nix::sys::signal::Signal;
use slotcast_wire::frame::Frame;

use crate::node::{Node, until};
use crate::saving::folder;

#[test]
fn sigterm_ends_the_node_with_exit_code_zero() {
    let mut node = Node::start(&[]);
    node.child.signal(Signal::SIGTERM);
    assert_eq!(node.child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn shutdown_ends_the_node_with_exit_code_zero() {
    let mut node = Node::start(&[]);
    let mut client = node.connect();
    client.send(b"SHUTDOWN NOSAVE\r\n");
    assert_eq!(node.child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn sighup_leaves_the_node_running() {
    let mut node = Node::start(&[]);
    let mut client = node.connect();
    node.child.signal(Signal::SIGHUP);
    assert_eq!(client.ask("DBSIZE"), node.connect().ask("DBSIZE"));
    client.send(b"SHUTDOWN NOSAVE\r\n");
    assert_eq!(node.child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn a_signal_saves_as_its_directive_says() {
    for (signal, directive, options, rules, kept) in [
        (Signal::SIGTERM, "--shutdown-on-sigterm", "save", "", 1),
        (Signal::SIGTERM, "--shutdown-on-sigterm", "nosave now", "3600 1", 0),
        (Signal::SIGTERM, "--shutdown-on-sigint", "nosave", "3600 1", 1),
        (Signal::SIGINT, "--shutdown-on-sigint", "SAVE force", "", 1),
        (Signal::SIGINT, "--shutdown-on-sigterm", "save", "", 0),
    ] {
        let dir = folder("signal");
        let flags = ["--dir", &dir, "--save", rules, directive, options];
        let mut node = Node::start(&flags);
        assert_eq!(node.connect().ask("SET k v"), "OK");
        node.child.signal(signal);
        assert_eq!(node.child.wait().unwrap().code(), Some(0));
        let node = Node::start(&flags);
        let keys = node.connect().ask("DBSIZE");
        assert_eq!(keys, format!("(integer) {kept}"), "{signal} with {directive} {options}");
    }
}

#[test]
fn a_node_that_stops_answers_what_it_has_executed_and_saves_the_rest() {
    let dir = folder("drain");
    let flags = ["--dir", &dir, "--save", "3600 1"];
    let (mut node, job) = (Node::start(&flags), "j".repeat(100_000));
    let (mut worker, mut other) = (node.connect(), node.connect());
    (0..400).for_each(|_| drop(other.ask(&format!("RPUSH jobs {job}"))));
    // More than the sockets hold, so some replies are still in the node when it is told to stop.
    worker.send(b"LPOP jobs 300\r\nBLPOP none 0\r\nPING\r\n");
    until("they are popped", || other.ask("LLEN jobs") == "(integer) 100");
    assert_eq!(other.ask("SHUTDOWN"), "closed");
    std::thread::sleep(Duration::from_millis(500));
    assert!(matches!(worker.next(), Some(Frame::Array(jobs)) if jobs.len() == 300));
    assert_eq!(worker.next(), None);
    drop(worker);
    assert_eq!(node.child.wait().expect("it ends").code(), Some(0));
    assert_eq!(Node::start(&flags).connect().ask("LLEN jobs"), "(integer) 100");
}
