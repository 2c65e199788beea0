//! How long writers wait for a snapshot on its way to this node's disk, and how often one that was given up begins again.

use std::time::Duration;

use crate::state::GroupError;

/// Applying waits so long for a snapshot, which is then given up. The log stays instead.
const FIRST_PATIENCE: Duration = Duration::from_millis(250);
/// That doubles with each loss up to this, since a healthy disk has a slow sync now and then.
const MAX_PATIENCE: Duration = Duration::from_millis(1500);
/// Of an [awaited](Demand::Awaited) snapshot. At least the last two get [`MAX_PATIENCE`].
const MAX_ATTEMPTS: u32 = 5;

/// Who wants a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    /// The node, which tries again later: there is one attempt.
    Background,
    /// Somebody who waits for it, and whom one slow sync must not fail.
    Awaited,
}

impl Demand {
    /// Makes attempts until one is not given up. Patience doubles with each loss, counting `losses` earlier ones.
    pub(crate) async fn attempt<T, F: Future<Output = Result<T, GroupError>>>(
        self,
        losses: u32,
        write: impl Fn(Duration) -> F,
    ) -> Result<T, GroupError> {
        let mut repeats = 0;
        loop {
            let factor = 2_u32.saturating_pow(losses.saturating_add(repeats));
            match write(FIRST_PATIENCE.saturating_mul(factor).min(MAX_PATIENCE)).await {
                Err(GroupError::GivenUp(why)) if self == Demand::Awaited && repeats + 1 < MAX_ATTEMPTS => {
                    tracing::info!("{why}; it begins again");
                    repeats += 1;
                }
                ended => return ended,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;

    /// The milliseconds of patience of each attempt, if all end with this error.
    async fn patiences(demand: Demand, losses: u32, error: fn(String) -> GroupError) -> Vec<u128> {
        let told = RefCell::new(Vec::new());
        let write = |patience: Duration| {
            told.borrow_mut().push(patience.as_millis());
            ready(Err::<(), _>(error(String::new())))
        };
        assert!(demand.attempt(losses, write).await.is_err());
        told.take()
    }

    #[tokio::test]
    async fn only_an_awaited_snapshot_that_was_given_up_begins_again() {
        assert_eq!(patiences(Demand::Awaited, 0, GroupError::GivenUp).await, [250, 500, 1000, 1500, 1500]);
        assert_eq!(patiences(Demand::Awaited, u32::MAX, GroupError::Unavailable).await, [1500]);
        assert_eq!(patiences(Demand::Background, 1, GroupError::GivenUp).await, [500]);
    }
}
