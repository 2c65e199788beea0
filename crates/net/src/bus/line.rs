//! Connections of one thread's own, for calls whose caller waits on that thread.
//!
//! The bus's connections live on the bus's thread. Handing a call there and its answer back takes two wake-ups, as many as the
//! round trip itself.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::bus::Bus;
use crate::bus::call::{Lane, Peer, PendingAnswer};
use crate::bus::link::Link;
use crate::bus::links::Links;

/// See the module's documentation. A connection runs on the runtime that first calls over it.
pub struct Line {
    bus: Bus,
    links: Mutex<Links>,
}

impl Line {
    /// With no connection yet.
    pub fn new(bus: Bus) -> Line {
        Line { bus, links: Mutex::default() }
    }

    /// As [`Bus::submit`], for short calls.
    pub fn submit(&self, peer: Peer, service: u8, body: Bytes) -> PendingAnswer {
        let (addr, lane) = (self.bus.whereabouts(peer), Lane::Bulk);
        match self.links.lock().get((addr, lane), || Link::open(addr, lane, self.bus.0.outgoing.clone())) {
            Some(link) => PendingAnswer(link.submit(peer.node, service, body)),
            None => PendingAnswer::failed("too many peers".into()),
        }
    }

    /// Closes the connections that were not used for some seconds.
    pub fn close_idle(&self) {
        self.links.lock().keep(&BTreeSet::new());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use slotcast_base::id::NodeId;
    use tokio::time::sleep;

    use super::*;
    use crate::bus::secret::Secret;
    use crate::bus::simulated::Network;

    #[tokio::test(start_paused = true)]
    async fn a_line_has_a_connection_of_its_own_while_it_is_used() {
        let network = Network::within_runtime(1);
        let start = async |n: u8| {
            let addr = ([10, 0, 0, n], 17000).into();
            Bus::start(NodeId::from_bytes([n; 20]), Secret::none(), addr, network.host(addr)).await.unwrap()
        };
        let (server, client) = (start(1).await, start(2).await);
        server.serve(7, Arc::new(|_, body| Box::pin(std::future::ready(body))));
        let (peer, word) =
            (Peer { node: Some(server.me()), addr: server.local_addr() }, Bytes::from_static(b"word"));
        let (line, connections) = (Line::new(client.clone()), || server.roster().count());
        assert_eq!(client.submit(peer, Lane::Bulk, 7, word.clone()).await, Ok(word.clone()));
        for _ in 0..2 {
            assert_eq!(line.submit(peer, 7, word.clone()).await, Ok(word.clone()));
            for (seconds, left) in [(1, 2), (10, 1)] {
                sleep(Duration::from_secs(seconds)).await;
                line.close_idle();
                sleep(Duration::from_secs(1)).await;
                assert_eq!(connections(), left);
            }
        }
    }
}
