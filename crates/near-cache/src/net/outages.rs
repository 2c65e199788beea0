//! Which shards are down, so that requests for them fail at once.
//!
//! One failure only opens a shard's breaker (`breaker.rs`), which matters to callers that have an alternative. The others still ask,
//! since it may be a failover or one slow reply. But a request that ends unanswered makes its shard a *suspect*, which is probed
//! (`probe.rs`), and a suspect that stays silent for about a whole timeout is *down*. No I/O; times come from the caller.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// No shard is down within the time of an ordinary failover.
const MIN_SILENCE: Duration = Duration::from_secs(1);
/// A request that outlasts its timeout by this much was not polled: the process stood still, or its future lay idle.
const OVERDUE: Duration = Duration::from_millis(250);

/// What is known of each shard that was asked.
#[derive(Debug)]
pub struct Outages {
    timeout: Duration,
    max_silence: Duration,
    shards: HashMap<u32, Shard, foldhash::fast::RandomState>,
    /// No node has answered when all were last asked.
    pub is_cut_off: bool,
}

/// A slot, and a read there that the user may make.
pub type Probe = (u16, Vec<u8>);

#[derive(Debug)]
enum Shard {
    Answered(Instant),
    Suspect { since: Instant, is_down: bool, probe: Probe },
}

impl Outages {
    /// `timeout`: how long one request is tried. It gives up a little earlier if its next pause would outlast that.
    pub fn new(timeout: Duration) -> Self {
        let max_silence = (timeout - timeout / 10).max(MIN_SILENCE);
        Self { timeout, max_silence, shards: HashMap::default(), is_cut_off: false }
    }

    /// While no node answers, the shards need not be found down one after the other.
    pub fn is_down(&self, shard: u32) -> bool {
        let is_down = |shard: &Shard| matches!(shard, Shard::Suspect { is_down: true, .. });
        self.shards.get(&shard).is_some_and(is_down) || (self.is_cut_off && self.shards.values().any(is_down))
    }

    /// A refusal is an answer too.
    pub fn answered(&mut self, shard: u32, now: Instant) {
        self.shards.insert(shard, Shard::Answered(now));
        self.is_cut_off = false;
    }

    /// A request has ended without an answer. The last one says where to probe: an earlier one's slot may have moved.
    pub fn unanswered(&mut self, shard: u32, probe: Probe, asked: Instant, now: Instant) {
        let is_overdue = now.saturating_duration_since(asked).saturating_sub(self.timeout) > OVERDUE;
        let asked = if is_overdue { now } else { asked };
        let since = match self.shards.get(&shard) {
            Some(Shard::Answered(at)) => asked.max(*at),
            Some(Shard::Suspect { since, .. }) => *since,
            None => asked,
        };
        let is_down = now.saturating_duration_since(since) >= self.max_silence;
        self.shards.insert(shard, Shard::Suspect { since, is_down, probe });
    }

    /// A probe has ended without an answer.
    pub fn still_silent(&mut self, shard: u32, now: Instant) {
        if let Some(Shard::Suspect { since, is_down, .. }) = self.shards.get_mut(&shard) {
            *is_down = now.saturating_duration_since(*since) >= self.max_silence;
        }
    }

    /// The shards to be probed.
    pub fn suspects(&self) -> impl Iterator<Item = (u32, &Probe)> {
        self.shards.iter().filter_map(|(id, shard)| match shard {
            Shard::Suspect { probe, .. } => Some((*id, probe)),
            Shard::Answered(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_in_which_the_process_stood_still_is_no_silence() {
        let (mut outages, start) = (Outages::new(Duration::from_secs(5)), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        outages.unanswered(1, Probe::default(), at(0), at(30));
        assert!(!outages.is_down(1));
        outages.still_silent(1, at(35));
        assert!(outages.is_down(1));
    }

    #[test]
    fn a_shard_is_down_after_unbroken_silence_and_the_others_only_if_no_node_answers() {
        let (mut outages, start) = (Outages::new(Duration::from_secs(5)), Instant::now());
        let at = |seconds| start + Duration::from_secs(seconds);
        outages.answered(1, at(4));
        outages.unanswered(1, Probe::default(), at(0), at(5));
        assert!(!outages.is_down(1), "it has answered another request meanwhile");
        outages.still_silent(1, at(9));
        assert!(outages.is_down(1) && !outages.is_down(2));
        outages.is_cut_off = true;
        assert!(outages.is_down(2));
        outages.answered(1, at(10));
        assert!(!outages.is_down(1) && !outages.is_down(2) && outages.suspects().next().is_none());
    }
}
