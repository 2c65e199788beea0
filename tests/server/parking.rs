//! A single node's requests wait for locks without threads.

use crate::node::Node;
use crate::parking_cases::{self, ACROSS_SLOTS, IN_ONE_SLOT};

#[test]
fn waiters_take_no_threads() {
    let node = Node::start(&["--maxmemory", "1gb", "--io-threads", "1"]);
    let others = ["SWAPDB 2 3", "SCRIPT FLUSH", "MSET b v {a}key v", "WATCH b; MULTI; DBSIZE; EXEC"];
    let crowds = [IN_ONE_SLOT, ACROSS_SLOTS, &others].map(|pipelines| (node.port, pipelines));
    parking_cases::waiters_take_no_threads(node.child.id(), node.port, &crowds);
}

#[test]
fn consecutive_slow_writes_starve_no_reader() {
    let node = Node::start(&[]);
    parking_cases::consecutive_slow_writes_starve_no_reader(node.port);
}
