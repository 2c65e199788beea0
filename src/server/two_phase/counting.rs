//! Counts the attempts that this node coordinates, for INFO and the metrics.

use slotcast_base::metrics::cross_shard::Outcome;

use crate::server::two_phase::coordinator::{Coordinator, Ending};

impl Coordinator {
    /// Runs the attempt, and counts it even if its client has gone.
    pub async fn run_counted(self) -> Ending {
        let metrics = self.server.context.metrics.clone();
        let ending = self.run().await;
        metrics.cross_shard.note(match ending {
            Ending::Done(_) => Outcome::Committed,
            Ending::Unanswered => Outcome::Unanswered,
            Ending::Uncertain => Outcome::Uncertain,
            Ending::Changed(_) => Outcome::Aborted,
            Ending::Failed(_) => Outcome::Failed,
            Ending::Refused => Outcome::Refused,
        });
        ending
    }
}
