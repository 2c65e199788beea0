//! Tells the operator why nodes are refused, without filling the log: whoever reaches the port could make it do so.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::bus::handshake::Refusal;

/// Between two lines for the same reason.
const PAUSE: Duration = Duration::from_secs(10);

/// When each reason was told last, and how many refusals have not been since.
#[derive(Debug, Default)]
pub struct Complaints(Mutex<[(Option<Instant>, u64); 3]>);

impl Complaints {
    /// Whether a handshake has lately failed for the secret.
    pub fn are_of_secret(&self) -> bool {
        self.0.lock()[0].0.is_some_and(|told| told.elapsed() < 2 * PAUSE)
    }

    /// Whether it is time for a line; how many refusals for the same reason there were since the last one.
    pub fn note(&self, refusal: &Refusal) -> Option<u64> {
        let reason = match refusal {
            Refusal::Secret => 0,
            Refusal::Versions(_) => 1,
            Refusal::NoNode | Refusal::Tls => 2,
            Refusal::Broken(_) => return None, // Networks break, and the other end's log may know more.
        };
        let (told, untold) = &mut self.0.lock()[reason];
        if told.is_some_and(|told| told.elapsed() < PAUSE) {
            *untold += 1;
            return None;
        }
        *told = Some(Instant::now());
        Some(std::mem::take(untold))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_reason_is_told_now_and_then() {
        let complaints = Complaints::default();
        let tells = |refusal| complaints.note(&refusal);
        assert_eq!((tells(Refusal::Secret), tells(Refusal::NoNode)), (Some(0), Some(0)));
        assert_eq!((tells(Refusal::Secret), tells(Refusal::Secret)), (None, None));
        tokio::time::sleep(PAUSE).await;
        assert_eq!((tells(Refusal::Secret), tells(Refusal::Secret)), (Some(2), None));
    }
}
