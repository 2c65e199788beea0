//! The one task of a node that removes expired keys and evicts others, in the shards that it leads.
//!
//! A shard has one removal under way at a time, so nothing is chosen twice and what is under way needs no counting. Expired keys
//! go first. While memory is not short they take at most half of this thread's time.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::{Notify, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

use crate::bus::Bus;
use crate::config::setting::Live;
use crate::keyspace::eviction::{Choice, Coldness, Policy};
use crate::keyspace::expiry::{Lapsed, lapsed};
use crate::keyspace::sample::Sampler;
use crate::keyspace::totals::Usage;
use crate::metrics::latency::Event;
use crate::node::memory::pressure::Pressure;
use crate::node::memory::survey::{Database, Survey};
use crate::server::Server;
use crate::server::budget::{Fill, Replicas};
use crate::server::room::policy;
use crate::shard::Shard;
use crate::shard::asker::PieceReply;

/// Keys that expire at once in one keyspace, unless they are made faster than that: well under a millisecond's work.
const EXPIRED_AT_ONCE: usize = 1024;
/// And at most.
const MAX_EXPIRED: usize = 1 << 15;
/// Expiry goes on for so long before it rests as long as it has worked.
const SLICE: Duration = Duration::from_millis(1);
/// When it has not caught up for so long, a single node's other threads help.
const BEHIND: Duration = Duration::from_secs(1);
/// Keys of average size that a node evicts at once, at most ...
const EVICTED_AT_ONCE: u64 = 2048;
/// ... and this part of what it holds: after that the coldest keys may be another shard's.
const EVICTED_PART: u64 = 32;
/// Between two looks while a cluster evicts. Other leaders' writes fill this node too, and wake nobody.
const WATCH: Duration = Duration::from_millis(2);
/// It is watched for so long after it was last full.
const WATCHED_FOR: Duration = Duration::from_millis(100);

/// A keyspace that this node leads.
struct Led {
    shard: Weak<Shard>,
    sampler: Sampler,
    /// The answer to its removal.
    under_way: Option<oneshot::Receiver<PieceReply>>,
    /// The keys that it was to have after the last one.
    keys: i64,
    /// More keys may have expired than were taken.
    has_more: bool,
}

/// What the task remembers.
struct Reclaimer {
    server: Arc<Server>,
    led: BTreeMap<Database, Led>,
    survey: Survey,
    pressure: Pressure,
    /// The node's count of evicted keys at the last look.
    evicted: u64,
    /// Until when it looks often.
    watches: Instant,
    /// Until when expiry rests.
    rests: Instant,
    /// How long it has worked since its last rest.
    worked: Duration,
    /// When it last had nothing left to do.
    caught_up: Instant,
}

/// Runs for ever. `bus`: to the other nodes, if there are any; `helpers`: woken when expiry is [behind](help_to_expire).
pub async fn reclaim(server: Arc<Server>, bus: Option<Bus>, helpers: Arc<Notify>) {
    let (now, survey) = (Instant::now(), Survey::new(bus, &server.budget));
    let (led, pressure, worked) = Default::default();
    let mut this = Reclaimer {
        server,
        led,
        survey,
        pressure,
        evicted: 0,
        watches: now,
        rests: now,
        worked,
        caught_up: now,
    };
    loop {
        let next = this.look(Instant::now());
        if this.caught_up.elapsed() > BEHIND {
            helpers.notify_waiters();
        }
        if next <= Instant::now() {
            yield_now().await;
            continue;
        }
        tokio::select! {
            biased;
            () = one_is_over(&mut this.led) => {}
            () = this.server.budget.changed.notified() => {}
            () = sleep_until(next) => {}
        }
    }
}

/// Removes a single node's expired keys on this thread too, whenever it is woken: many threads can set deadlines faster than
/// one can keep them.
pub async fn help_to_expire(server: Arc<Server>, behind: Arc<Notify>) {
    loop {
        behind.notified().await;
        let mut has_more = true;
        while std::mem::take(&mut has_more) {
            for shard in server.shards.load_full().values().flat_map(Shard::databases) {
                let due = lapsed(&shard.keyspace, shard.stamp.now(), 2 * EXPIRED_AT_ONCE);
                shard.reclaim(&due.keys, &[]);
                has_more |= due.has_more;
            }
            sleep(SLICE).await;
        }
    }
}

/// Ends when a removal has come back.
async fn one_is_over(led: &mut BTreeMap<Database, Led>) {
    let mut any = |task: &mut std::task::Context<'_>| {
        led.values_mut().fold(false, |any, led| {
            let Some(Poll::Ready(answer)) = led.under_way.as_mut().map(|answer| answer.poll_unpin(task))
            else {
                return any;
            };
            led.take(answer.ok());
            true
        })
    };
    poll_fn(|task| if any(task) { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl Led {
    /// Its removal is over. If that was not applied, the keys that it named have to be found again.
    fn take(&mut self, answer: Option<PieceReply>) {
        self.under_way = None;
        if !matches!(answer, Some(PieceReply::Applied { .. })) {
            self.shard.upgrade().into_iter().for_each(|shard| shard.keyspace.deadlines.outdate());
        }
    }

    /// The keys that are to expire now: twice as many as were added since the last time, so that it keeps up with any writers.
    fn expired(&mut self, shard: &Shard) -> Vec<Box<[u8]>> {
        let held = shard.keyspace.usage().keys;
        let added = if self.has_more { (held - self.keys).max(0) as usize } else { 0 };
        let most = (EXPIRED_AT_ONCE + 2 * added).min(MAX_EXPIRED);
        let Lapsed { keys, has_more } = lapsed(&shard.keyspace, shard.stamp.now(), most);
        (self.keys, self.has_more) = (held - keys.len() as i64, has_more);
        keys
    }
}

impl Reclaimer {
    /// Does what is to be done now; when to look again at the latest.
    fn look(&mut self, now: Instant) -> Instant {
        let server = self.server.clone();
        let (budget, live) = (&server.budget, Arc::clone(&server.context.config.live()));
        let (shards, view) = (server.shards.load_full(), server.context.view());
        let replicas = Replicas { shards: &shards, view: view.as_deref() };
        let policy = policy(live.maxmemory_policy);
        budget.is_watched.store(true, Relaxed);
        let led = self.follow_leadership(replicas);
        self.survey.listen(replicas, budget, now);
        let is_full = |fill: &Fill<'_>| {
            fill.to_evict() > 0 && policy.is_some_and(|policy| replicas.can_evict(*fill, policy))
        };
        let evicts = replicas.fills(live.maxmemory, &budget.peers.load()).any(|fill| is_full(&fill));
        if self.survey.is_due(live.maxmemory, budget, evicts, now) {
            let coldness = policy.map(|policy| self.sample(&led, policy)).unwrap_or_default();
            self.survey.make((live.maxmemory, coldness), replicas, budget, now);
        }
        let peers = budget.peers.load_full();
        let full: Vec<Fill<'_>> = replicas.fills(live.maxmemory, &peers).filter(is_full).collect();
        let usage =
            shards.values().flat_map(|shard| shard.keyspace.databases()).map(|keyspace| keyspace.usage());
        let bytes_per_key = usage.fold(Usage::default(), |sum, usage| sum + usage).bytes_per_key();
        let has_removed = self.remove(&led, &full, (&live, bytes_per_key), now);
        self.tell_writers(&Vec::from_iter(replicas.fills(live.maxmemory, &peers)), bytes_per_key, now);

        if evicts {
            self.watches = now + if view.is_some() { WATCHED_FOR } else { WATCH };
        }
        let is_behind = self.led.values().any(|led| led.has_more && led.under_way.is_none());
        let watches = now < self.watches && (view.is_some() || !has_removed);
        // A cluster's writers wake it even so: it may be theirs to evict, and now.
        budget.is_watched.store(evicts && (view.is_some() || !has_removed), Relaxed);
        let next = now + if watches { WATCH } else { live.upkeep_interval() };
        match () {
            () if evicts && has_removed && view.is_none() => now,
            () if is_behind => self.rests.min(next),
            () => next,
        }
    }

    /// The keyspaces that this node leads now.
    fn follow_leadership<'a>(&mut self, replicas: Replicas<'a>) -> Vec<(Database, &'a Arc<Shard>)> {
        let mut led = Vec::new();
        for shard in replicas.shards.values().flat_map(Shard::databases) {
            let database = (shard.id, shard.keyspace.number);
            let proposer = shard.proposer();
            if replicas.view.is_some_and(|view| !view.serves(shard.id) || proposer.is_none()) {
                shard.keyspace.deadlines.stop();
                continue;
            }
            if self.led.get(&database).is_none_or(|led| led.shard.as_ptr() != Arc::as_ptr(shard)) {
                let (sampler, under_way, keys, has_more) = Default::default();
                self.led.insert(
                    database,
                    Led { shard: Arc::downgrade(shard), sampler, under_way, keys, has_more },
                );
                self.survey.hasten();
            }
            led.push((database, shard));
        }
        self.led.retain(|database, _| led.binary_search_by_key(database, |(led, _)| *led).is_ok());
        led
    }

    /// How cold their keys are.
    fn sample(&mut self, led: &[(Database, &Arc<Shard>)], policy: Policy) -> BTreeMap<Database, Coldness> {
        let each = led.iter().zip(self.led.values_mut());
        each.map(|((database, shard), led)| {
            (*database, choose(shard, policy, |choice| choice.coldness(&mut led.sampler)))
        })
        .collect()
    }

    /// Begins a removal in each keyspace that needs one and has none under way; whether any did.
    fn remove(
        &mut self,
        led: &[(Database, &Arc<Shard>)],
        full: &[Fill<'_>],
        (live, bytes_per_key): (&Live, u64),
        now: Instant,
    ) -> bool {
        let expires = now >= self.rests || !full.is_empty();
        let mut expired = Vec::new();
        for ((_, shard), led) in led.iter().zip(self.led.values_mut()) {
            if let Some(answer) = led.under_way.as_mut().and_then(FutureExt::now_or_never) {
                led.take(answer.ok());
            }
            expired.push(if expires && led.under_way.is_none() { led.expired(shard) } else { Vec::new() });
        }
        let is_behind = self.led.values().any(|led| led.has_more);
        // Where many keys have just expired, these are all the room that is needed.
        let has_many =
            |(keys, led): (&Vec<_>, &Led)| led.has_more && (!keys.is_empty() || led.under_way.is_some());
        let spares_live_keys = expired.iter().zip(self.led.values()).any(has_many);
        let freed = expired.iter().map(Vec::len).sum::<usize>() as u64 * bytes_per_key;
        let policy = policy(live.maxmemory_policy).filter(|_| !spares_live_keys);
        let mut has_removed = false;
        for (((database, shard), led), expired) in led.iter().zip(self.led.values_mut()).zip(expired) {
            if led.under_way.is_some() {
                continue;
            }
            let share = |fill: &Fill<'_>| {
                let at_once = (EVICTED_AT_ONCE * bytes_per_key).min(fill.used.div_ceil(EVICTED_PART));
                fill.to_evict().saturating_sub(freed).min(at_once) as f64
                    * self.survey.share(*fill, *database)
            };
            let bytes = whole_keys(full.iter().map(share).fold(0.0, f64::max), shard);
            let victims = policy.filter(|_| bytes > 0).map_or_else(Vec::new, |policy| {
                choose(shard, policy, |choice| {
                    choice.victims(&mut led.sampler, bytes, live.maxmemory_samples)
                })
            });
            has_removed |= !expired.is_empty() || !victims.is_empty();
            led.under_way = shard.reclaim(&expired, &victims);
        }
        if expires {
            self.pace(is_behind, live, now);
        }
        has_removed
    }

    /// Has expiry rest when it has worked for a while since `begun`.
    fn pace(&mut self, is_behind: bool, live: &Live, begun: Instant) {
        let (context, now) = (&self.server.context, Instant::now());
        let (threshold, second) = (live.latency_monitor_threshold, context.clock.now() / 1000);
        context.metrics.latencies.note(Event::Expiry, now - begun, threshold, second);
        // In a cluster most of the work is the replicas', which is not seen here.
        self.worked += if context.cluster.is_some() { SLICE.max(now - begun) } else { now - begun };
        if !is_behind {
            (self.caught_up, self.worked) = (now, Duration::ZERO);
        } else if self.worked >= SLICE {
            self.rests = now + std::mem::take(&mut self.worked);
        }
    }

    /// Lets the request path know whether writes wait, and wakes those that need not any more.
    fn tell_writers(&mut self, fills: &[Fill<'_>], bytes_per_key: u64, now: Instant) {
        let (budget, evicted) = (&self.server.budget, self.server.context.metrics.evicted_keys.count());
        let newly = evicted.saturating_sub(std::mem::replace(&mut self.evicted, evicted));
        self.pressure.observe(fills, newly * bytes_per_key, now);
        budget.leeway.store(self.pressure.leeway(), Relaxed);
        budget.is_stuck.store(self.pressure.is_stuck(now), Relaxed);
        if !self.pressure.holds_writes(now) {
            budget.freed.notify_waiters();
        }
    }
}

/// A share of less than a key is one key now and then, or the shard with the warmest keys would lose one each time.
fn whole_keys(bytes: f64, shard: &Shard) -> u64 {
    let chance = bytes / shard.keyspace.usage().bytes_per_key() as f64;
    if chance > 0.0 && (shard.stamp.seed() as f64) < chance * u64::MAX as f64 {
        bytes.ceil() as u64
    } else {
        0
    }
}

fn choose<R>(shard: &Shard, policy: Policy, choose: impl FnOnce(Choice<'_>) -> R) -> R {
    let (now, seed) = (shard.stamp.now(), shard.stamp.seed());
    choose(Choice {
        keyspace: &shard.keyspace,
        serves: &|slot| shard.ownership.serves(slot),
        policy,
        now,
        seed,
    })
}
