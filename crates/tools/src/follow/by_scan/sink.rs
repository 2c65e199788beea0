//! Where copied keys go, and the mark by which the tools agree who may write there.

use std::time::{Duration, Instant};

use slotcast_base::time::Millis;
use slotcast_keyspace::rdb::content::Content;

use crate::client::failure::Failure;
use crate::follow::keys::feed::UNKNOWN_ORIGIN;
use crate::follow::target::Progress;

/// Requests for one shard or master are sent once they have so many bytes.
pub const BATCH_BYTES: usize = 256 << 10;
/// How often a claim is repeated because the mark's holder has just renewed it.
pub const CLAIM_ATTEMPTS: usize = 1000;
/// The pause between two looks at a mark that is waited for.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// How long the running tool may listen to other servers than the waiting one: it needs a moment to notice a failover.
const ORIGIN_PATIENCE: Duration = Duration::from_secs(3);

/// What the one tool that may write keeps at the target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Drawn anew for each claim; 0 before the first.
    pub claim: u64,
    /// The [origin](crate::follow::keys::feed::Feed::origin) of its feed.
    pub origin: u64,
    /// Rounds that it has completed under this claim.
    pub rounds: u64,
    /// The source's keys, when they were last counted.
    pub keys: u64,
    /// Rises whenever the mark is written.
    pub sequence: u64,
}

impl Mark {
    /// As the target keeps it.
    pub fn encode(self) -> Vec<u8> {
        format!("scan {} {} {} {} {}", self.claim, self.origin, self.rounds, self.keys, self.sequence)
            .into_bytes()
    }

    /// `None` for any other text.
    pub fn decode(text: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(text).ok()?.strip_prefix("scan ")?.split(' ');
        let mut next = || words.next()?.parse().ok();
        Some(Self { claim: next()?, origin: next()?, rounds: next()?, keys: next()?, sequence: next()? })
    }

    /// False if its tool listens to other servers, or to an earlier history of them.
    pub fn may_follow(self, origin: u64) -> bool {
        self.origin == origin || [self.origin, origin].contains(&UNKNOWN_ORIGIN)
    }

    /// Whether a whole round lies between an earlier mark and this one. The round that was under way then does not count.
    fn is_a_round_after(self, earlier: Self) -> bool {
        self.rounds > if self.claim == earlier.claim { earlier.rounds.saturating_add(1) } else { 0 }
    }
}

/// The state of an import by scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// None has begun, or it was aborted or lost.
    Absent,
    /// It is under way.
    Open(Mark),
    /// It was finished.
    Ended,
}

/// The failure of a write whose claim is not the last one.
pub fn displaced() -> Failure {
    Failure::Passing("the target's mark has changed".into())
}

/// A target. After any failure its writes may be lost, so the next step is a new claim and a scan.
pub trait Sink {
    /// Asks the target.
    fn standing(&mut self) -> Result<Standing, Failure>;

    /// Replaces the mark if it is still of the claim `from`. No write of an earlier claim is applied afterwards, however late it comes.
    fn claim(&mut self, from: u64, mark: Mark) -> Result<(), Failure>;

    /// Queues the replacement of a key.
    fn put(
        &mut self,
        database: u64,
        name: &[u8],
        content: &Content<'_>,
        deadline: Option<Millis>,
    ) -> Result<(), Failure>;

    /// Queues the removal of a key.
    fn remove(&mut self, database: u64, name: &[u8]) -> Result<(), Failure>;

    /// Replaces all function libraries by those of a payload.
    fn put_libraries(&mut self, payload: &[u8]) -> Result<(), Failure>;

    /// Has all queued writes applied.
    fn flush(&mut self) -> Result<(), Failure>;

    /// Flushes, and then renews the mark.
    fn publish(&mut self, rounds: u64, progress: Progress) -> Result<(), Failure>;

    /// Ends the import, and keeps the keys.
    fn end(&mut self) -> Result<(), Failure>;
}

/// Waits until the running tool has copied all that the source `origin` had acknowledged before this call, and returns its mark.
/// `None`: the import is not open, or its mark has not changed for `silence`. `meanwhile` is called between the looks.
pub fn await_round(
    sink: &mut dyn Sink,
    origin: u64,
    silence: Duration,
    mut meanwhile: impl FnMut() -> Result<(), Failure>,
) -> Result<Option<Mark>, Failure> {
    let Standing::Open(first) = sink.standing()? else { return Ok(None) };
    let (mut last, mut changed, started) = (first, Instant::now(), Instant::now());
    while changed.elapsed() < silence {
        meanwhile()?;
        std::thread::sleep(LOOK_INTERVAL);
        let Standing::Open(mark) = sink.standing()? else { break };
        if mark == last {
            continue;
        }
        (last, changed) = (mark, Instant::now());
        if mark.is_a_round_after(first) && mark.may_follow(origin) {
            return Ok(Some(mark));
        }
        if mark.is_a_round_after(first) && started.elapsed() > ORIGIN_PATIENCE {
            return Err(Failure::Lasting(
                "the running import follows another source; name the same one".into(),
            ));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_round_that_began_later_counts() {
        let mark = |claim, rounds| Mark::decode(&Mark { claim, rounds, ..Mark::default() }.encode()).unwrap();
        let later = [mark(1, 5), mark(1, 6), mark(1, 7), mark(2, 0), mark(2, 1)];
        assert_eq!(later.map(|later| later.is_a_round_after(mark(1, 5))), [false, false, true, false, true]);
    }
}
