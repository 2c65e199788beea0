//! Waiting for [early fills](slotcast_shard::fills) to be applied: before a read, and before WAIT counts their replicas.

use futures::future::join_all;
use slotcast_shard::log::piece::OUTCOME_TIMEOUT;
use tokio::time::Instant;

use crate::server::connection::Connection;
use crate::server::dispatch::step::Unsettled;

impl Connection {
    /// True: the request is to be dispatched again; false: no quorum has answered for as long as a write would wait.
    pub(super) async fn wait_for_fills(&mut self, unsettled: &Unsettled) -> bool {
        // `cluster-park-timeout` may be shorter than a commit takes.
        let (parking, limit) = (self.deadlines.leader, Instant::now() + OUTCOME_TIMEOUT);
        self.deadlines.leader = Some(limit);
        let goes_on = tokio::select! {
            biased;
            () = settle(unsettled) => {
                self.deadlines.has_awaited_fills = true;
                true
            }
            is_rerouted = self.park() => is_rerouted,
        };
        self.deadlines.leader = parking;
        goes_on
    }

    /// Gives this connection's fills their log indexes. False: one may be lost, or is not applied by `until`.
    pub(super) async fn commit_own_fills(&mut self, until: Option<Instant>) -> bool {
        let unsettled = self.written.fills();
        tokio::select! {
            biased;
            () = settle(&unsettled) => self.written.resolve_fills(),
            () = self.until_given_up(until) => false,
        }
    }
}

async fn settle(unsettled: &Unsettled) {
    join_all(unsettled.iter().map(|(shard, batch)| shard.settle_fills(*batch))).await;
}
