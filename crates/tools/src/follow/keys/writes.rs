//! Whether a source executes write commands, in scripts too. Expiry and refused writes do not count.

use std::time::Duration;

use slotcast_command::table;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::failure::Failure;
use crate::follow::keys::side::Side;
use crate::follow::keys::tracking::calls;

const REQUEST: [&str; 2] = ["INFO", "commandstats"];
/// A node that does not answer so soon is left out: one that is down must not hold up a cutover.
const PEER_PATIENCE: Duration = Duration::from_secs(2);

/// The count of writes at one moment.
pub struct Writes {
    /// All nodes of a slotcast cluster, where a write counts at the node of its client.
    peers: Vec<Connection>,
    count: u64,
}

impl Writes {
    /// Counts them now.
    pub fn watch(source: &mut Side) -> Result<Self, Failure> {
        let addresses = if source.is_slotcast() { source.nodes.members() } else { Vec::new() };
        let peers = addresses.iter().filter_map(|address| {
            let mut peer = Connection::open(address, &source.nodes.target, PEER_PATIENCE).ok()?;
            peer.attempt(&REQUEST).ok()?;
            peer.set_patience(PATIENCE).ok().map(|()| peer)
        });
        let mut writes = Self { peers: peers.collect(), count: 0 };
        writes.count = writes.ask(source)?;
        Ok(writes)
    }

    /// Whether there has been one since.
    pub fn have_come(&mut self, source: &mut Side) -> Result<bool, Failure> {
        Ok(self.ask(source)? != self.count)
    }

    fn ask(&mut self, source: &mut Side) -> Result<u64, Failure> {
        let is_write = |name: &str| table::find(name.as_bytes()).is_some_and(|command| command.is_write());
        let mut reports = source.ask_masters(0, &REQUEST)?;
        for peer in &mut self.peers {
            reports.push(peer.attempt(&REQUEST).map_err(|why| why.about(source.role))?);
        }
        Ok(reports.iter().map(|report| calls(report, is_write)).fold(0, u64::wrapping_add))
    }
}
