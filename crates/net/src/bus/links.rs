//! The outgoing connections: a bounded number, of which those to the cluster's own nodes always find room.
//!
//! Anybody who asks to be let in names an address, and this node has to look whether somebody is there. So connections to
//! addresses that nobody has said to keep are few, give way to each other, and end when they are no longer used.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::MAX_NODES;
use tokio::time::Instant;

use crate::bus::call::Lane;
use crate::bus::link::Link;

/// Connections to addresses that are kept; calls to further ones are refused. A node takes one for each lane, and one more while it
/// is not where the topology has it.
pub const MOST_KEPT: usize = 4 * MAX_NODES;
/// Connections to other addresses: twice as many as there are joins answered at once. A further one takes the place of
/// the one that was used the longest ago.
const MOST_PASSING: usize = 128;
/// After so long without use those end.
const PASSING: Duration = Duration::from_secs(5);

/// See the module's documentation.
#[derive(Default)]
pub struct Links {
    open: BTreeMap<(SocketAddr, Lane), Open>,
    kept: BTreeSet<SocketAddr>,
}

struct Open {
    link: Arc<Link>,
    used: Instant,
}

impl Links {
    /// The connection to an address, made by `open` if there is none. `None`: there is no room.
    pub fn get(&mut self, to: (SocketAddr, Lane), open: impl FnOnce() -> Link) -> Option<Arc<Link>> {
        let used = Instant::now();
        if let Some(open) = self.open.get_mut(&to) {
            open.used = used;
            return Some(open.link.clone());
        }
        let is_kept = self.kept.contains(&to.0);
        let alike = || self.open.iter().filter(|((addr, _), _)| self.kept.contains(addr) == is_kept);
        match (is_kept, alike().count()) {
            (true, MOST_KEPT..) => return None,
            (false, MOST_PASSING..) => {
                let oldest = alike().min_by_key(|(_, open)| open.used).map(|(to, _)| *to);
                oldest.and_then(|oldest| self.open.remove(&oldest));
            }
            _ => {}
        }
        let link = Arc::new(open());
        self.open.insert(to, Open { link: link.clone(), used });
        Some(link)
    }

    /// From now on these addresses are kept, and no others.
    pub fn keep(&mut self, addresses: &BTreeSet<SocketAddr>) {
        self.kept.clone_from(addresses);
        let kept = &self.kept;
        self.open.retain(|(addr, _), open| kept.contains(addr) || open.used.elapsed() < PASSING);
    }

    /// Closes all.
    pub fn clear(&mut self) {
        self.open.clear();
    }
}
