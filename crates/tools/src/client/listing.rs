//! Reads the reply to CLUSTER NODES.

use std::collections::BTreeSet;

use slotcast_base::id::NodeId;

/// One line for each process, without those for a `replica-port`. Those come behind their process's own.
pub fn processes(listing: &str) -> impl Iterator<Item = &str> {
    let mut seen = BTreeSet::new();
    listing.lines().filter(move |line| {
        let id = line.split(' ').next().and_then(|id| id.parse::<NodeId>().ok());
        id.is_some_and(|id| seen.insert(id) && !seen.contains(&id.as_replica()))
    })
}
