//! Expiry and eviction in one keyspace that this node leads.
//!
//! It has one removal under way at a time, so nothing is chosen twice and what is under way needs no counting.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use slotcast_keyspace::reclaim::eviction::{Choice, Coldness, Policy, Victim};
use slotcast_keyspace::reclaim::expiry::{Lapsed, lapsed};
use slotcast_keyspace::reclaim::sample::Sampler;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Keys that expire at once, unless they are made faster than that: well under a millisecond's work.
pub const EXPIRED_AT_ONCE: usize = 512;
/// And at most.
const MAX_EXPIRED: usize = 1 << 15;
/// After a removal that was not applied. A replica that is losing its lead refuses each at once, and each costs a new sweep.
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// A keyspace's part of an eviction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quota {
    /// What is to go.
    pub bytes: f64,
    /// Which part that is of all that is to go.
    pub share: f64,
}

/// What is remembered of the keyspace while this node leads it.
pub struct Led {
    /// Its shard, or database.
    pub shard: Arc<Shard>,
    since: Instant,
    sampler: Sampler,
    /// The answer to its removal, and when that was begun.
    under_way: Option<(oneshot::Receiver<PieceReply>, Instant)>,
    /// See [`RETRY_PAUSE`].
    paused_until: Option<Instant>,
    /// What was found last; the keys are still to be removed.
    lapsed: Lapsed,
    /// The keys that it was to have after that.
    left: i64,
}

impl Led {
    /// From `now` on.
    pub fn new(shard: Arc<Shard>, now: Instant) -> Self {
        let (sampler, under_way, paused_until, lapsed, left) = Default::default();
        Self { shard, since: now, sampler, under_way, paused_until, lapsed, left }
    }

    /// Ready when its removal has come back, with the time it took. If it was not applied, the keys that it named have to be found
    /// again.
    pub fn poll_removal(&mut self, task: &mut Context<'_>) -> Poll<Duration> {
        let Some((ref mut answer, begun)) = self.under_way else { return Poll::Pending };
        let (answer, took) = (ready!(answer.poll_unpin(task)), begun.elapsed());
        self.under_way = None;
        if !matches!(answer, Ok(PieceReply::Applied { .. })) {
            self.shard.keyspace.deadlines.outdate();
            self.paused_until = Some(begun + took + RETRY_PAUSE);
        }
        Poll::Ready(took)
    }

    /// Ends a pause whose time is over.
    pub fn resume(&mut self, now: Instant) {
        self.paused_until.take_if(|until| *until <= now);
    }

    /// Whether a removal is under way, or has just failed.
    pub fn is_busy(&self) -> bool {
        self.under_way.is_some() || self.paused_until.is_some()
    }

    /// Whether more keys have expired than were taken.
    pub fn has_backlog(&self) -> bool {
        self.lapsed.has_more
    }

    /// Whether expiry has more to do than it has done.
    pub fn is_behind(&self) -> bool {
        self.lapsed.has_more || self.lapsed.is_searching
    }

    /// Finds the keys that are to expire with the next removal; about how many bytes they take. It takes twice as many as were
    /// added since the last time, so that it keeps up with any writers.
    pub fn find_expired(&mut self) -> u64 {
        if self.is_busy() {
            return 0;
        }
        let usage = self.shard.keyspace.usage();
        let added = if self.has_backlog() { (usage.keys - self.left).max(0) as usize } else { 0 };
        let most = (EXPIRED_AT_ONCE + 2 * added).min(MAX_EXPIRED);
        self.lapsed = lapsed(&self.shard.keyspace, self.shard.stamp.now(), most);
        self.left = usage.keys - self.lapsed.keys.len() as i64;
        self.lapsed.keys.len() as u64 * usage.bytes_per_key()
    }

    /// Chooses keys to evict. A quota of less than a key is one key now and then: or the shard with the warmest keys would lose
    /// one each time.
    pub fn victims(&mut self, policy: Policy, quota: Quota, samples: usize) -> Vec<Victim> {
        let chance = (quota.bytes / self.shard.keyspace.usage().bytes_per_key() as f64).max(quota.share);
        if self.is_busy() || quota.bytes <= 0.0 || self.shard.stamp.seed() as f64 > chance * u64::MAX as f64 {
            return Vec::new();
        }
        self.choose(policy, |choice, sampler| choice.victims(sampler, quota.bytes.ceil() as u64, samples))
    }

    /// Removes the expired keys that were found, and these; whether there were any.
    pub fn remove(&mut self, victims: &[Victim]) -> bool {
        let expired = std::mem::take(&mut self.lapsed.keys);
        let has_any = !expired.is_empty() || !victims.is_empty();
        if has_any {
            self.under_way = self.shard.reclaim(&expired, victims).map(|answer| (answer, Instant::now()));
        }
        has_any
    }

    /// How cold its keys are, by a sample of this size.
    pub fn coldness(&mut self, policy: Policy, size: usize, now: Instant) -> Coldness {
        let led_for = (now - self.since).as_millis() as u64;
        self.choose(policy, |choice, sampler| choice.coldness(sampler, size, led_for))
    }

    fn choose<R>(&mut self, policy: Policy, choose: impl FnOnce(Choice<'_>, &mut Sampler) -> R) -> R {
        let Shard { keyspace, ownership, stamp, .. } = &*self.shard;
        let serves = &|slot| ownership.serves(slot);
        choose(Choice { keyspace, serves, policy, now: stamp.now(), seed: stamp.seed() }, &mut self.sampler)
    }
}
