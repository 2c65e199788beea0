//! A shortage of file descriptors is no failure: neither a node's disk nor any of its copies is given up for it.

use slotcast_raft::wal::flush::Condition;

use crate::node::Node;

/// How the system words EMFILE.
const SHORTAGE: &str = "Too many open files";

/// What a node has given up, though nothing has happened to its disk but a shortage.
pub fn given_up(node: &Node) -> Option<String> {
    if let Some(Condition::Failed(why)) = node.cluster.disk().map(|disk| disk.borrow().clone()) {
        return Some(format!("its disk: {why}"));
    }
    node.cluster.groups().iter().find_map(|group| {
        let why = group.state().borrow().failed.clone().filter(|why| why.contains(SHORTAGE))?;
        Some(format!("its copy of {}: {why}", group.id()))
    })
}
