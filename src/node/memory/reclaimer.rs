//! The one task of a node that removes expired keys and evicts others, in the shards that it leads.
//!
//! Expired keys go first. While memory is not short they take about half of the time at most, of this thread and of a shard's log.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use futures::FutureExt;
use slotcast_base::id::GroupId;
use slotcast_base::metrics::latency::Event;
use slotcast_config::setting::Live;
use slotcast_keyspace::memory::totals::Usage;
use slotcast_keyspace::reclaim::eviction::{Coldness, Policy};
use slotcast_keyspace::reclaim::expiry::lapsed;
use slotcast_net::bus::Bus;
use slotcast_raft::workers::Workers;
use slotcast_shard::Shard;
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

use crate::node::memory::led::{EXPIRED_AT_ONCE, Eviction, Led, Quota};
use crate::node::memory::survey::{Database, Survey};
use crate::server::Server;
use crate::server::memory::budget::{Fill, Replicas};
use crate::server::memory::policy::policy;
use crate::server::memory::pressure::Progress;

/// Expiry goes on for so long before it rests as long as it has worked.
const SLICE: Duration = Duration::from_millis(1);
/// A removal that took longer was held up by something else.
const LONGEST_REST: Duration = Duration::from_millis(20);
/// When it has not caught up for so long, a single node's other threads help.
const BEHIND: Duration = Duration::from_secs(1);
/// Keys of average size that a node evicts at once, at most ...
const EVICTED_AT_ONCE: u64 = 2048;
/// ... and this part of what it holds: after that the coldest keys may be another shard's.
const EVICTED_PART: u64 = 32;
/// Between two looks while some node is full. Writes wake the task only where they arrive; other leaders' reports do the rest.
const WATCH: Duration = Duration::from_millis(2);
/// Records that one survey samples in all, and in each keyspace at least and at most.
const SURVEYED: (usize, usize, usize) = (2048, 32, 512);

/// A sample serves later surveys too, until this part of the node's keys has been evicted or added, and for so long at most.
const SAMPLE_LASTS: (u64, Duration) = (128, Duration::from_millis(100));

/// What a sample of coldness depends on.
#[derive(Clone, Copy)]
struct Basis {
    policy: Option<Policy>,
    /// The node's keys, and its count of evicted ones.
    keys: i64,
    evicted: u64,
    at: Instant,
}

impl Basis {
    fn holds_for(self, later: Basis) -> bool {
        let turnover = later.evicted.abs_diff(self.evicted) + later.keys.abs_diff(self.keys);
        self.policy == later.policy
            && turnover < self.keys.unsigned_abs() / SAMPLE_LASTS.0
            && later.at < self.at + SAMPLE_LASTS.1
    }
}

/// What the task remembers.
struct Reclaimer {
    server: Arc<Server>,
    workers: Workers,
    led: BTreeMap<Database, Led>,
    survey: Survey,
    /// The last sample of the keyspaces in `led`.
    coldness: BTreeMap<Database, Coldness>,
    sampled: Option<Basis>,
    /// Until when expiry rests.
    rests: Instant,
    /// How long it has worked since its last rest.
    worked: Duration,
    /// When it last had nothing left to do.
    caught_up: Instant,
}

/// Runs for ever. `bus`: to the other nodes, if there are any; `workers` then choose victims; `helpers`: woken when expiry is
/// [behind](help_to_expire).
pub async fn reclaim(server: Arc<Server>, bus: Option<Bus>, workers: Workers, helpers: Arc<Notify>) {
    let (now, survey) = (Instant::now(), Survey::new(bus, &server.budget));
    let (led, coldness, worked) = Default::default();
    let mut this = Reclaimer {
        server,
        workers,
        led,
        survey,
        coldness,
        sampled: None,
        rests: now,
        worked,
        caught_up: now,
    };
    loop {
        let next = this.look(Instant::now());
        if this.caught_up.elapsed() > BEHIND {
            helpers.notify_waiters();
        }
        let returned = match next <= Instant::now() {
            true => yield_now().map(|()| removal_returns(&mut this.led).now_or_never()).await,
            false => tokio::select! {
                biased;
                took = removal_returns(&mut this.led) => Some(took),
                () = this.server.budget.changed.notified() => None,
                () = sleep_until(next) => None,
            },
        };
        // In a cluster most of the work is the replicas', and the writes behind it wait for as long.
        if let Some(took) = returned.filter(|_| this.led.values().any(Led::has_backlog)) {
            this.rests = this.rests.max(Instant::now() + took.min(LONGEST_REST));
        }
    }
}

/// Removes a single node's expired keys on the event loop too, whenever it is woken: many threads can set deadlines faster than
/// one can keep them.
pub async fn help_to_expire(server: Arc<Server>, behind: Arc<Notify>) {
    loop {
        behind.notified().await;
        let mut has_more = true;
        while std::mem::take(&mut has_more) && !server.context.is_paused() {
            let shards = server.shards.load_full();
            for shard in
                shards.values().filter(|shard| !shard.keyspace.import.is_active()).flat_map(Shard::databases)
            {
                let due = lapsed(&shard.keyspace, shard.stamp.now(), 4 * EXPIRED_AT_ONCE);
                shard.reclaim(&due.keys, &[]);
                has_more |= due.has_more;
            }
            sleep(SLICE).await;
        }
    }
}

/// Ends when any has; how long it took.
async fn removal_returns(led: &mut BTreeMap<Database, Led>) -> Duration {
    poll_fn(|task| {
        led.values_mut()
            .map(|led| led.poll_removal(task))
            .filter(Poll::is_ready)
            .max()
            .unwrap_or(Poll::Pending)
    })
    .await
}

impl Reclaimer {
    /// Does what is to be done now; when to look again at the latest.
    fn look(&mut self, now: Instant) -> Instant {
        let server = self.server.clone();
        let (budget, live) = (&server.budget, Arc::clone(&server.context.config.live()));
        let (shards, view) = (server.shards.load_full(), server.context.view());
        let replicas = Replicas { shards: &shards, view: view.as_deref(), budget };
        let is_settled = !budget.is_provisional.load(Relaxed);
        let policy = policy(live.maxmemory_policy).filter(|_| is_settled);
        self.follow_leadership(replicas, now);
        self.led.values_mut().for_each(|led| led.resume(now));
        self.survey.listen(replicas, now);
        let peers = budget.peers.load_full();
        let fills = replicas.fills(live.maxmemory, &peers).map(|fill| self.survey.with_demand(fill));
        let mut full = Vec::from_iter(fills.filter(|fill| fill.to_evict() > 0));
        if server.context.is_paused() {
            // The data stands still. But in a cluster other nodes' writes go on, and may need the room.
            (self.rests, self.caught_up) = (now + live.upkeep_interval(), now);
            full.retain(|_| view.is_some());
        }
        let expires = now >= self.rests || !full.is_empty();
        full.retain(|fill| policy.is_some_and(|policy| replicas.can_evict(*fill, policy)));
        if is_settled && self.survey.is_due(live.maxmemory, replicas, !full.is_empty(), now) {
            self.make_survey(replicas, &live, now);
        }

        let keyspaces = shards.values().flat_map(|shard| shard.keyspace.databases());
        let key_bytes =
            keyspaces.fold(Usage::default(), |sum, keyspace| sum + keyspace.usage()).bytes_per_key();
        let expiring = self.led.values_mut().filter(|_| expires).map(Led::find_expired).sum();
        let due =
            Vec::from_iter(full.iter().copied().filter(|fill| !self.survey.outruns_reports(*fill, replicas)));
        let removing = self.remove(policy.map(|policy| (policy, &due[..])), (expiring, key_bytes), &live);
        if expires {
            self.pace(&live, now);
        }
        self.tell_writers(replicas, &live, &removing, now);

        budget.is_watched.store(!full.is_empty(), Relaxed);
        let next = match full.is_empty() {
            true => now + live.upkeep_interval(),
            false if !removing.is_empty() && view.is_none() => now,
            false => now + WATCH,
        };
        let is_behind = self.led.values().any(|led| led.is_behind() && !led.is_busy());
        if is_behind { self.rests.min(next) } else { next }
    }

    fn follow_leadership(&mut self, replicas: Replicas<'_>, now: Instant) {
        let leads = |shard: &Shard| {
            replicas.view.is_none_or(|view| view.serves(shard.id) && shard.proposer().is_some())
        };
        let mut before = std::mem::take(&mut self.led);
        for shard in replicas.shards.values().flat_map(Shard::databases) {
            let database = (shard.id, shard.keyspace.number);
            // During an import only the source removes keys: one that has expired here may have been renewed there.
            if !leads(shard) || shard.keyspace.import.is_active() {
                shard.keyspace.deadlines.stop();
                continue;
            }
            let known = before.remove(&database).filter(|led| Arc::ptr_eq(&led.shard, shard));
            if known.is_none() {
                self.survey.hasten();
            }
            self.led.insert(database, known.unwrap_or_else(|| Led::new(shard.clone(), now)));
        }
    }

    fn make_survey(&mut self, replicas: Replicas<'_>, live: &Live, now: Instant) {
        let policy = policy(live.maxmemory_policy);
        let keys = replicas
            .shards
            .values()
            .flat_map(Shard::databases)
            .map(|shard| shard.keyspace.usage().keys)
            .sum();
        let evicted = self.server.context.metrics.evicted_keys.count();
        let basis = Basis { policy, keys, evicted, at: now };
        let is_current = self.sampled.is_some_and(|sampled| sampled.holds_for(basis))
            && self.coldness.keys().eq(self.led.keys())
            && !self.led.values().any(Led::is_fruitless);
        if !is_current {
            let size = (SURVEYED.0 / self.led.len().max(1)).clamp(SURVEYED.1, SURVEYED.2);
            let coldness = self
                .led
                .iter_mut()
                .filter_map(|(database, led)| Some((*database, led.coldness(policy?, size, now))));
            self.coldness = coldness.collect();
            self.sampled = Some(basis);
        }
        self.survey.make((live.maxmemory, self.coldness.clone()), replicas, now);
    }

    /// Begins the removals: of the keys that were found expired, which take `expiring` bytes, and of as many others as the nodes
    /// that are full need besides. The shards that have found any since the last look.
    fn remove(
        &mut self,
        eviction: Option<(Policy, &[Fill<'_>])>,
        (expiring, key_bytes): (u64, u64),
        live: &Live,
    ) -> Vec<GroupId> {
        // Where many keys have just expired, these are all the room that is needed.
        let has_backlog =
            |fill: &Fill<'_>| self.led.values().any(|led| led.has_backlog() && fill.holds(led.shard.id));
        let full = eviction.iter().flat_map(|(_, full)| *full);
        let full = Vec::from_iter(full.filter(|fill| !has_backlog(fill)));
        // In bytes here, if a shard were to free all of it.
        let wanted = |fill: &Fill<'_>, shard| {
            let measure = fill.measure(shard);
            let at_once = (EVICTED_AT_ONCE * key_bytes).min(measure.to_own(fill.used).div_ceil(EVICTED_PART));
            measure.to_own(fill.to_evict()).saturating_sub(expiring).min(at_once)
        };
        let mut removing = Vec::new();
        for (database, led) in &mut self.led {
            let quotas = full.iter().map(|fill| {
                let share = self.survey.share(**fill, *database);
                Quota { bytes: wanted(fill, database.0) as f64 * share, share }
            });
            let quota = quotas.max_by(|one, other| one.bytes.total_cmp(&other.bytes)).unwrap_or_default();
            let samples = live.maxmemory_samples;
            led.remove(eviction.map(|(policy, _)| Eviction { policy, quota, samples }), &self.workers);
            removing.extend(led.take_has_removed().then_some(database.0));
        }
        removing
    }

    /// Has expiry rest when it has worked for a while, now since `begun`.
    fn pace(&mut self, live: &Live, begun: Instant) {
        let (context, now) = (&self.server.context, Instant::now());
        let (threshold, second) = (live.latency_monitor_threshold, context.clock.machine() / 1000);
        context.metrics.latencies.note(Event::Expiry, now - begun, threshold, second);
        self.worked += now - begun;
        if !self.led.values().any(Led::is_behind) {
            (self.caught_up, self.worked) = (now, Duration::ZERO);
        } else if self.worked >= SLICE {
            self.rests = self.rests.max(now + std::mem::take(&mut self.worked));
        }
    }

    /// Lets the request path know where writes wait, and wakes those that may need not any more.
    fn tell_writers(&self, replicas: Replicas<'_>, live: &Live, removing: &[GroupId], now: Instant) {
        let budget = &self.server.budget;
        // The average key would not do: if the victims are much smaller, writes would wait until the whole excess is gone.
        let databases = replicas.shards.values().flat_map(Shard::databases);
        let bytes: u64 = databases.map(|shard| shard.evicted_bytes.swap(0, Relaxed)).sum();
        let peers = budget.peers.load();
        let mut has_room = live.maxmemory == 0 && peers.is_empty();
        for fill @ Fill { limit, used, pressure, .. } in replicas.fills(live.maxmemory, &peers) {
            let is_own = removing.iter().any(|shard| fill.holds(*shard));
            // The count does not tell the keys' shards. Too much only slows the writes down.
            let held = replicas.shards.keys().filter(|shard| fill.holds(**shard));
            let bytes = held.map(|shard| fill.measure(*shard).to_peer(bytes)).max().unwrap_or(bytes);
            pressure.observe((limit, used), Progress { bytes, is_own }, now);
            has_room |= pressure.hard_limit(limit).is_none_or(|hard| used <= hard);
        }
        if live.maxmemory == 0 {
            budget.pressure.lift();
        }
        if has_room {
            budget.freed.notify_waiters();
        }
    }
}
