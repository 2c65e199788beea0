//! Expiry and eviction in one keyspace that this node leads.
//!
//! It has one removal under way at a time, so nothing is chosen twice and what is under way needs no counting.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use slotcast_event_loop::stage::Stage;
use slotcast_keyspace::reclaim::eviction::{Choice, Coldness, Policy};
use slotcast_keyspace::reclaim::expiry::{Lapsed, lapsed};
use slotcast_keyspace::reclaim::sample::Sampler;
use slotcast_raft::workers::Workers;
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
/// Before the next choice of victims, after one that removed nothing.
const FRUITLESS_PAUSE: Duration = Duration::from_millis(1);

/// A keyspace's part of an eviction.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quota {
    /// What is to go.
    pub bytes: f64,
    /// Which part that is of all that is to go.
    pub share: f64,
}

/// What a keyspace is to evict.
#[derive(Clone, Copy)]
pub struct Eviction {
    pub policy: Policy,
    pub quota: Quota,
    /// `maxmemory-samples`.
    pub samples: usize,
}

/// What has become of a removal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Applied,
    Failed,
    /// Scripts have reserved all its keys.
    Spared,
    /// No victim was found.
    NoKeys,
}

/// What is remembered of the keyspace while this node leads it.
pub struct Led {
    /// Its shard, or database.
    pub shard: Arc<Shard>,
    since: Instant,
    sampler: Sampler,
    /// The worker's that chooses victims.
    victim_sampler: Arc<Mutex<Sampler>>,
    stage: Stage,
    /// The end of its removal, and when that was begun.
    under_way: Option<(BoxFuture<'static, Outcome>, Instant)>,
    has_removed: bool,
    /// See [`RETRY_PAUSE`].
    paused_until: Option<Instant>,
    /// See [`FRUITLESS_PAUSE`].
    chooses_from: Option<Instant>,
    is_fruitless: bool,
    /// What was found last; the keys are still to be removed.
    lapsed: Lapsed,
    /// The keys that it was to have after that.
    left: i64,
}

impl Led {
    /// From `now` on.
    pub fn new(shard: Arc<Shard>, now: Instant) -> Self {
        Self {
            stage: Stage::named(format_args!("evict_{}", shard.id.0)),
            shard,
            since: now,
            sampler: Sampler::default(),
            victim_sampler: Arc::default(),
            under_way: None,
            has_removed: false,
            paused_until: None,
            chooses_from: None,
            is_fruitless: false,
            lapsed: Lapsed::default(),
            left: 0,
        }
    }

    /// Ready when its removal has come back, with the time it took. If it was not applied, the keys that it named have to be found
    /// again.
    pub fn poll_removal(&mut self, task: &mut Context<'_>) -> Poll<Duration> {
        let Some((ref mut outcome, begun)) = self.under_way else { return Poll::Pending };
        let outcome = ready!(outcome.poll_unpin(task));
        let took = begun.elapsed();
        self.under_way = None;
        self.has_removed |= outcome != Outcome::NoKeys;
        self.is_fruitless = outcome == Outcome::NoKeys;
        match outcome {
            Outcome::Applied => {}
            Outcome::Failed => {
                self.shard.keyspace.deadlines.outdate();
                self.paused_until = Some(begun + took + RETRY_PAUSE);
            }
            Outcome::Spared | Outcome::NoKeys => self.chooses_from = Some(begun + took + FRUITLESS_PAUSE),
        }
        Poll::Ready(took)
    }

    /// Ends a pause whose time is over.
    pub fn resume(&mut self, now: Instant) {
        self.paused_until.take_if(|until| *until <= now);
        self.chooses_from.take_if(|from| *from <= now);
    }

    /// Whether a choice has found no victims since its [coldness](Self::coldness) was sampled.
    pub fn is_fruitless(&self) -> bool {
        self.is_fruitless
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

    /// Whether a quota is worth a choice now. Less than a key is one key now and then: or the shard with the warmest keys would lose
    /// one each time.
    fn evicts(&self, quota: Quota) -> bool {
        let chance = (quota.bytes / self.shard.keyspace.usage().bytes_per_key() as f64).max(quota.share);
        let may_choose = !self.is_busy() && self.chooses_from.is_none();
        may_choose && quota.bytes > 0.0 && self.shard.stamp.seed() as f64 <= chance * u64::MAX as f64
    }

    /// Begins to remove the expired keys that were found, and victims. In a cluster a worker chooses those, so that shards do not wait
    /// for each other's choices.
    pub fn remove(&mut self, eviction: Option<Eviction>, workers: &Workers) {
        let expired = std::mem::take(&mut self.lapsed.keys);
        let eviction = eviction.filter(|eviction| self.evicts(eviction.quota));
        if expired.is_empty() && eviction.is_none() {
            return;
        }
        let shard = self.shard.clone();
        let sampler = self.victim_sampler.clone();
        let stage = self.stage.clone();
        let begin = move || {
            let choose = |Eviction { policy, quota, samples }| {
                let bytes = quota.bytes.ceil() as u64;
                with_choice(&shard, policy, |choice| choice.victims(&mut sampler.lock(), bytes, samples))
            };
            let victims = stage.measure(|| eviction.map(choose)).unwrap_or_default();
            (!expired.is_empty() || !victims.is_empty()).then(|| shard.reclaim(&expired, &victims))
        };
        if self.shard.proposer().is_none() || eviction.is_none() {
            let begun = begin();
            self.is_fruitless |= begun.is_none() && eviction.is_some();
            let Some(answer) = begun else { return };
            self.has_removed = true;
            self.under_way = answer.map(|answer| (outcome_of(answer).boxed(), Instant::now()));
            return;
        }
        let (tell, begun) = oneshot::channel();
        workers.start(move || drop(tell.send(begin())));
        let outcome = async move {
            match begun.await {
                Ok(Some(Some(answer))) => outcome_of(answer).await,
                Ok(Some(None)) => Outcome::Spared,
                Ok(None) => Outcome::NoKeys,
                Err(_) => Outcome::Failed,
            }
        };
        self.under_way = Some((outcome.boxed(), Instant::now()));
    }

    /// Whether it has found keys to remove since this was last asked.
    pub fn take_has_removed(&mut self) -> bool {
        std::mem::take(&mut self.has_removed)
    }

    /// How cold its keys are, by a sample of this size.
    pub fn coldness(&mut self, policy: Policy, size: usize, now: Instant) -> Coldness {
        self.is_fruitless = false;
        let led_for = (now - self.since).as_millis() as u64;
        with_choice(&self.shard, policy, |choice| choice.coldness(&mut self.sampler, size, led_for))
    }
}

async fn outcome_of(answer: oneshot::Receiver<PieceReply>) -> Outcome {
    if matches!(answer.await, Ok(PieceReply::Applied { .. })) { Outcome::Applied } else { Outcome::Failed }
}

fn with_choice<R>(shard: &Shard, policy: Policy, choose: impl FnOnce(Choice<'_>) -> R) -> R {
    let Shard { keyspace, ownership, stamp, .. } = shard;
    let serves = &|slot| ownership.serves(slot);
    choose(Choice { keyspace, serves, policy, now: stamp.now(), seed: stamp.seed() })
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_base::time::Clock;
    use slotcast_keyspace::effect::Nobody;
    use slotcast_keyspace::reclaim::eviction::First;

    use super::*;

    #[test]
    fn a_single_nodes_database_without_victims_is_fruitless_until_it_is_sampled_again() {
        let empty = Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1);
        let mut led = Led::new(Arc::new(empty), Instant::now());
        let policy = Policy { volatile: false, first: First::LeastRecent };
        let quota = Quota { bytes: 1e6, share: 1.0 };
        assert!(!led.is_fruitless());
        led.remove(Some(Eviction { policy, quota, samples: 5 }), &Workers::default());
        assert!(led.is_fruitless());
        led.coldness(policy, 5, Instant::now());
        assert!(!led.is_fruitless());
    }
}
