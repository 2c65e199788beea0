//! A node that stops says so to all others, and keeps no leadership until it is gone.
//!
//! The bus holds that state, and not the topology: it has to end with the process, and a node must be able to stop while the metadata
//! group has no majority.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use crate::Cluster;
use crate::meta::message::{Request, ask};

/// Between two rounds, and how long one waits for a node's answer.
const ROUND: Duration = Duration::from_millis(200);

impl Cluster {
    /// From now on this node is chosen for nothing. Ends when the others know.
    pub async fn announce_stop(&self) {
        let bus = self.bus();
        bus.note_stopping(bus.me());
        let told = bus.answering().into_iter().map(|peer| ask(bus, peer, &Request::Stopping, ROUND));
        join_all(told).await;
    }

    /// Repeats that for ever, for the nodes that connect later.
    pub async fn keep_announcing(&self) {
        loop {
            sleep(ROUND).await;
            self.announce_stop().await;
        }
    }

    /// For ever: passes on the leaderships that come here all the same. They come from nodes before version 7, and where no other
    /// replica has the whole log.
    pub async fn stay_aside(&self) {
        loop {
            sleep(ROUND).await;
            self.hand_over().await;
        }
    }
}
