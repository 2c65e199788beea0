//! What neither this process nor the cluster has is loaded by the application: each key once at a time, however many want
//! it.
//!
//! A load is a task of its own. It asks the cluster first, then the loader, and writes what that brings to the cluster. Who
//! wants the key waits for it, as long as the [`Policy`] says, and is given what was here before if that may still be
//! served. So a slow source, or a caller that gives up, ends no load.
//!
//! **Nothing old comes back.** A load may take long, and the key may be changed meanwhile. So its version is asked for first,
//! and the value is written only if it is still the same.
//!
//! Without the cluster values are loaded all the same, and brought there later ([`Recovery`](crate::write::recovery::Recovery)).

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use slotcast_wire::position::Position;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::error::Error;
use crate::events::{Event, Events};
use crate::failure::Doing;
use crate::memory::content::{Content, Stored};
use crate::policy::{Age, Policy};
use crate::read::fetching::{Fetching, count};
use crate::read::flights::{Flights, Join, Lead, Place};
use crate::read::lease::{Lease, Turn};
use crate::read::slot_versions::SlotVersions;
use crate::write::recovering::{Begun, Recovering, Sent, Write};

/// A loader that takes longer is given up.
const LONGEST_LOAD: Duration = Duration::from_secs(60);
/// Loads under way at once. Beyond that who has something stale gets that, and others an error.
const MAX_LOADS: usize = 16_384;
/// A key whose loader has failed is served as it is for so long, before it is tried again.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// Where a loaded value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// This process.
    Here,
    /// The same, past its time.
    Stale,
    /// The cluster.
    Cluster,
    /// The loader.
    Source,
}

/// A value, none if the source has none, and where it came from.
pub type Loaded = Result<(Option<Content>, From), Error>;
/// What the application does to load a value.
pub type Work = Pin<Box<dyn Future<Output = Result<Option<Content>, Error>> + Send>>;

/// Whether a value is of the type that is wanted. What isn't is loaded anew: another version of the application wrote it.
pub type Readable = fn(&Content) -> bool;

/// What a loader knows, and what it may say about the value it brings.
#[derive(Clone, Debug, Default)]
pub struct Load(Arc<Mutex<Said>>);

#[derive(Debug, Default)]
struct Said {
    before: Option<Content>,
    ttl: Option<Duration>,
    is_unchanged: bool,
    is_made_up: bool,
}

impl Load {
    /// What there is until now, here or in the cluster, also past its time: as long as the policy's `stale_for` keeps it.
    /// For a source that can say that nothing has changed.
    ///
    /// ```no_run
    /// # use slotcast_near_cache::{cache::NearCache, content::Json, loading::Load};
    /// # type Page = Json<(String, String)>;
    /// # async fn fetch(_: Option<&str>) -> Result<Option<Page>, std::io::Error> { Ok(None) }
    /// # async fn example(cache: NearCache) -> Result<(), slotcast_near_cache::error::Error> {
    /// let load = async |load: Load| {
    ///     let before = load.before::<Page>();
    ///     let tag = before.as_ref().map(|page| page.0.0.as_str()); // say, an ETag kept with the text
    ///     match fetch(tag).await? {
    ///         None => Ok::<_, std::io::Error>(load.unchanged()), // 304 Not Modified
    ///         page => Ok(page),
    ///     }
    /// };
    /// let page = cache.get_or_load("page:7", load).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn before<V: Stored>(&self) -> Option<Arc<V>> {
        let before = self.0.lock().before.clone().and_then(present);
        before?.decoded().ok()
    }

    /// For a loader to return: what there was [before](Load::before) is still right, and stays for another time to live.
    pub fn unchanged<V>(&self) -> Option<V> {
        self.0.lock().is_unchanged = true;
        None
    }

    /// What a loader has brought, in view of what it has said.
    fn outcome(&self, brought: Option<Content>) -> Result<Option<Content>, Error> {
        let said = self.0.lock();
        match &said.before {
            _ if !said.is_unchanged => Ok(brought),
            Some(before) => Ok(present(before.clone())),
            None => {
                Err(Error::unloaded("nothing has changed, the loader says, but nothing was there".into()))
            }
        }
    }

    /// This value is fresh for so long, whatever the policy says. 0: it isn't kept at all.
    pub fn set_ttl(&self, ttl: Duration) {
        self.0.lock().ttl = Some(ttl);
    }

    /// It comes from no source: if the cluster can't take it now, another one will do.
    pub(crate) fn set_made_up(&self) {
        self.0.lock().is_made_up = true;
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Loading {
    /// What is here, and the cluster.
    pub fetching: Arc<Fetching>,
    /// The way to write there.
    pub recovering: Arc<Recovering>,
    /// Loads under way.
    pub flights: Flights<Loaded>,
    /// Loaders called.
    pub loads: AtomicU64,
    /// For loads that may still begin.
    room: Arc<Semaphore>,
    events: Events,
    slot_versions: SlotVersions,
    /// Each load has a clone from when its callers get the value until that is stored.
    storing: Arc<()>,
}

/// What is here of a key.
#[derive(Clone, Debug)]
struct Here {
    content: Option<Content>,
    /// What it is good for.
    age: Age,
    /// The cluster has the same.
    vouched_for: bool,
}

impl Here {
    fn loaded(&self, from: From) -> Loaded {
        Ok((self.content.clone().and_then(present), from))
    }

    /// What there is in place of something newer.
    fn unless_gone(&self, error: Error) -> Loaded {
        if self.age == Age::Gone { Err(error) } else { self.loaded(From::Stale) }
    }
}

/// One key's load.
struct Task {
    loading: Arc<Loading>,
    policy: Policy,
    load: Load,
    here: Here,
    /// When `here` was true, if this task has fetched it.
    stamp: Option<Position>,
    readable: Readable,
    shard: u32,
    /// It is worth asking.
    asks: bool,
    /// It waits beyond `soft_timeout`, and despite an open breaker, because without the cluster it would load without its lease.
    is_patient: bool,
}

impl Loading {
    /// None is under way.
    pub fn new(recovering: Arc<Recovering>, events: Events) -> Self {
        // What began before a change is found out by the change.
        let fetching = recovering.fetching.clone();
        let (flights, room) = (Flights::new(LONGEST_LOAD), Arc::new(Semaphore::new(MAX_LOADS)));
        Self {
            fetching,
            recovering,
            flights,
            loads: AtomicU64::new(0),
            room,
            events,
            slot_versions: SlotVersions::default(),
            storing: Arc::default(),
        }
    }

    /// Whether a value that its callers already have is on its way to the cluster.
    pub(crate) fn is_storing(&self) -> bool {
        Arc::strong_count(&self.storing) > 1
    }

    /// What is here; that the cluster has no such key says nothing of the source.
    fn look(&self, key: &[u8], policy: &Policy, readable: Readable, now: Duration) -> Here {
        let l1 = &self.fetching.l1;
        let Some(found) = self.fetching.find(key, now) else {
            return Here { content: None, age: Age::Gone, vouched_for: false };
        };
        let (age, vouched_for) =
            (self.fetching.age(key, &found, policy, now), l1.is_vouched_for(&found, now));
        let content = found.content.filter(readable);
        let age = if content.is_none() { Age::Gone } else { age };
        Here { content, age, vouched_for }
    }

    /// A load is joined unless the key may have changed since it began, longer ago than the bound.
    fn place(&self, key: &[u8], now: Duration) -> Place<Loaded> {
        let Fetching { l1, max_staleness, .. } = &*self.fetching;
        // With the lineage, so that a load from before the stream began is not taken for one of index 0.
        let changed = (l1.position_of(key).map_or(0, |at| at.lineage), l1.changed_key(key));
        let oldest = if self.fetching.is_heard(key, now) { LONGEST_LOAD } else { *max_staleness };
        self.flights.place_after(key, now, changed, now.saturating_sub(oldest))
    }

    /// A key's value: from here, the cluster or the loader. `work` is called only if this is who loads.
    pub async fn obtain(
        self: &Arc<Self>,
        key: &[u8],
        policy: &Policy,
        readable: Readable,
        work: impl FnOnce(Load) -> Work,
    ) -> Loaded {
        let Fetching { counts, breaker, l1, demand, .. } = &*self.fetching;
        let mut now = self.fetching.now();
        let mut here = self.look(key, policy, readable, now);
        if here.age != Age::Fresh && demand.is_behind() {
            Box::pin(self.fetching.catch_up(key, policy)).await;
            now = self.fetching.now();
            here = self.look(key, policy, readable, now);
        }
        // The stream may report a load's own write before the reply does.
        if here.age == Age::Gone
            && let Some(stored) = self.flights.storing(key, l1.changed_key(key))
        {
            let _ = timeout(policy.soft_timeout.min(policy.hard_timeout), stored).await;
            now = self.fetching.now();
            here = self.look(key, policy, readable, now);
        }
        if here.age == Age::Fresh {
            count(&counts.hits);
            return here.loaded(From::Here);
        }
        demand.note_access();
        let (shard, pin) = (self.fetching.shard_of(key), l1.pin(key));
        let asks = breaker.admits(shard, now);
        if here.age == Age::Tried || (here.age == Age::Unheard && !asks) {
            count(&counts.stale);
            return here.loaded(From::Stale);
        }
        let joined = match self.place(key, now) {
            Place::Join(join) => {
                count(&counts.coalesced);
                join
            }
            Place::Lead(lead) => {
                let Ok(room) = self.room.clone().try_acquire_owned() else {
                    return here.unless_gone(Error::Unserved("too much is being loaded".into()));
                };
                let (join, load) = (lead.join(), Load::default());
                load.0.lock().before = here.content.clone();
                let work = work(load.clone());
                let (loading, policy, here) = (self.clone(), policy.clone(), here.clone());
                let task = Task {
                    loading,
                    policy,
                    load,
                    here,
                    stamp: None,
                    readable,
                    shard,
                    asks,
                    is_patient: false,
                };
                tokio::spawn(async move {
                    task.run(lead, work).await;
                    drop((room, pin));
                });
                join
            }
        };
        self.await_load(key, joined, here, policy, readable).await
    }

    /// Waits for a load. A stale value takes its place if it fails or is slow, unless the key has changed meanwhile.
    async fn await_load(
        &self,
        key: &[u8],
        joined: Join<Loaded>,
        here: Here,
        policy: &Policy,
        readable: Readable,
    ) -> Loaded {
        let Fetching { counts, breaker, .. } = &*self.fetching;
        let patience = match here.age {
            Age::Due => {
                count(&counts.hits);
                return here.loaded(From::Here);
            }
            Age::Unheard if breaker.is_open(self.fetching.shard_of(key)) => Duration::ZERO,
            Age::Unheard | Age::Over => policy.soft_timeout,
            _ => policy.hard_timeout,
        };
        count(&counts.misses);
        let mut load = pin!(joined.outcome());
        let mut waited = timeout(patience, &mut load).await;
        let has_value = matches!(waited, Ok(Some(Ok(_))));
        if !has_value && here.age.is_stale() {
            if self.fetching.is_last_value(key, &here.content, None) {
                count(&counts.stale);
                return here.loaded(From::Stale);
            }
            if waited.is_err() {
                if let Some(successor) = self.successor(key, policy, readable).await {
                    return Ok((present(successor), From::Cluster));
                }
                waited = timeout(policy.hard_timeout.saturating_sub(patience), load).await;
            }
        }
        match waited {
            Ok(Some(outcome)) => outcome,
            Ok(None) => Err(Error::unloaded("the loader has panicked".into())),
            Err(_) => Err(Error::Unserved("the loader takes longer; it goes on".into())),
        }
    }

    /// The fresh value that has replaced a stale one, as when another process was quicker to load it.
    async fn successor(&self, key: &[u8], policy: &Policy, readable: Readable) -> Option<Content> {
        let key = Bytes::copy_from_slice(key);
        let fetched = timeout(policy.soft_timeout, self.fetching.fetch_aged(&key, policy)).await;
        let (age, found, _) = fetched.ok()?.ok()?;
        found.content.filter(readable).filter(|_| matches!(age, Age::Fresh | Age::Due))
    }
}

impl Task {
    async fn run(mut self, lead: Lead<Loaded>, work: Work) {
        let key = lead.key().clone();
        self.decide_patience(&key);
        if let Some(found) = self.without_source(&key).await {
            return lead.land(found);
        }
        let _following = self.loading.fetching.demand.hold();
        let (lease, found) = self.turn(&key).await;
        if let Some(found) = found {
            lead.land(found);
            return self.give_back(lease).await;
        }
        // The loader will see whatever is heard of before it begins.
        lead.includes(u64::MAX);
        let begun = self.begin(&key).await;
        let since = self.loading.fetching.now();
        lead.includes(begun.at.map_or(0, |at| at.index));
        count(&self.loading.loads);
        let outcome = match timeout(LONGEST_LOAD, work).await {
            Ok(outcome) => outcome.and_then(|brought| self.load.outcome(brought)),
            Err(_) => Err(Error::unloaded("the loader has taken too long".into())),
        };
        let (is_refresh, error) = (self.here.content.is_some(), outcome.as_ref().err().cloned());
        match outcome {
            Ok(content) => {
                let _storing = self.loading.storing.clone();
                lead.tell(Ok((content.clone(), From::Source)));
                self.keep(&key, content, begun, since).await;
                drop(lead); // who hears of it and reads the key is not to join this load
            }
            Err(error) => {
                let Fetching { l1, .. } = &*self.loading.fetching;
                l1.spare(&key, self.loading.fetching.now() + TRY_AGAIN);
                lead.land(self.fall_back(&key, error).await);
            }
        }
        self.loading.events.tell(|| Event::Loaded { key, is_refresh, error });
        self.give_back(lease).await;
    }

    /// What the callers of a failed loader get. If the key has changed during the load, only the cluster's new value will do.
    async fn fall_back(&mut self, key: &Bytes, error: Error) -> Loaded {
        if self.here.age != Age::Gone && self.is_superseded(key) {
            self.here = Here { content: None, age: Age::Gone, vouched_for: false };
            if let Some(found) = self.without_source(key).await {
                return found;
            }
        }
        self.here.unless_gone(error)
    }

    fn is_superseded(&self, key: &[u8]) -> bool {
        !self.loading.fetching.is_last_value(key, &self.here.content, self.stamp)
    }

    async fn give_back(&self, lease: Option<Lease>) {
        if let Some(lease) = lease {
            self.loading.slot_versions.calm(&self.loading.fetching).await;
            lease.end().await;
        }
    }

    /// Waits until it is this process's turn to load the key, if the policy wants turns. Also gives what another has loaded meanwhile.
    async fn turn(&mut self, key: &Bytes) -> (Option<Lease>, Option<Loaded>) {
        let fetching = self.loading.fetching.clone();
        // What is due has been seen here; each process has it renewed when it comes to that.
        let takes_turns = !self.policy.lease.is_zero() && self.asks && self.here.age != Age::Due;
        if !takes_turns {
            return (None, None);
        }
        let mut lease = Lease::on(key, self.policy.lease, &fetching.awaited);
        self.here.vouched_for = false;
        while self.expects_answers() {
            let turn = lease.turn(&fetching.cluster, fetching.is_heard(key, fetching.now())).await;
            // Whoever had it before may have brought the value.
            let found = self.without_source(key).await;
            if found.is_some() || !matches!(turn, Turn::Theirs) {
                return (Some(lease), found);
            }
        }
        (None, None)
    }

    /// One slow reply opens the breaker, so that counts as an outage only if the shard's stream is silent too.
    fn decide_patience(&mut self, key: &[u8]) {
        let fetching = &self.loading.fetching;
        if self.policy.lease.is_zero() || !matches!(self.here.age, Age::Gone | Age::Over) {
            return;
        }
        fetching.demand.note_need();
        let is_open = fetching.breaker.is_open(self.shard);
        self.is_patient = !is_open || fetching.is_heard(key, fetching.now());
        if self.is_patient && is_open {
            // A read finds out whether the shard answers, before the lease is asked for.
            (self.asks, self.here.vouched_for) = (true, false);
        }
    }

    fn expects_answers(&self) -> bool {
        self.is_patient || !self.loading.fetching.breaker.is_open(self.shard)
    }

    /// What the cluster has, if it is fresh. What is past its time is remembered. If the cluster doesn't answer, what is
    /// here will do while its own time lasts.
    async fn without_source(&mut self, key: &Bytes) -> Option<Loaded> {
        if self.here.vouched_for {
            // Another load may have ended since the caller looked.
            let here = self.loading.look(key, &self.policy, self.readable, self.loading.fetching.now());
            return (here.age == Age::Fresh).then(|| here.loaded(From::Cluster));
        }
        let fetching = self.loading.fetching.clone();
        let fetched = match self.asks {
            true => self.in_time(fetching.fetch_aged(key, &self.policy)).await,
            false => None,
        };
        let Some((age, found, stamp)) = fetched else {
            self.is_patient = false;
            let is_usable = self.here.age == Age::Unheard && !self.is_superseded(key);
            return is_usable.then(|| self.here.loaded(From::Stale));
        };
        let content = found.content.filter(self.readable);
        self.here.age = if content.is_some() { age } else { Age::Gone };
        self.here.content = content.clone();
        self.stamp = stamp;
        self.load.0.lock().before = content;
        matches!(self.here.age, Age::Fresh | Age::Due).then(|| self.here.loaded(From::Cluster))
    }

    /// What the cluster answers before it is quicker to do without; if it doesn't, the breaker opens.
    async fn in_time<T>(&self, answer: impl Future<Output = Result<T, Error>>) -> Option<T> {
        let fetching = &self.loading.fetching;
        let Policy { soft_timeout, hard_timeout, lease, .. } = self.policy;
        let mut answer = pin!(answer);
        if let Ok(answer) = timeout(soft_timeout, &mut answer).await {
            return answer.ok();
        }
        fetching.breaker.failed(self.shard, fetching.now());
        // In an outage, the loader has the other half of the caller's time.
        let longer = lease.min(hard_timeout / 2).checked_sub(soft_timeout).filter(|_| self.is_patient)?;
        timeout(longer, answer).await.ok()?.ok()
    }

    /// What is known of the key before it is loaded.
    async fn begin(&self, key: &Bytes) -> Begun {
        let Loading { fetching, recovering, .. } = &*self.loading;
        let has_answered = self.here.vouched_for || self.expects_answers();
        let asked = async {
            let version = recovering.version(key).await;
            if let Err(error @ Error::Refused(_)) = &version {
                self.loading.events.reporter.report(Doing::Keeping, Some(key), error.clone());
            }
            version
        };
        let version = match self.asks && has_answered {
            true => self.in_time(asked).await,
            false => None,
        };
        // The stream may lag behind what this process has written, and behind that reply.
        let stamp = version.as_ref().and_then(|(_, stamp)| *stamp);
        let at = fetching.l1.position_of(key).map(|at| {
            let stamp = stamp.filter(|stamp| (stamp.shard, stamp.lineage) == (at.shard, at.lineage));
            let index = at.index.max(fetching.l1.changed_key(key)).max(stamp.map_or(0, |stamp| stamp.index));
            Position { index, ..at }
        });
        Begun { version: version.map(|(version, _)| version), at }
    }

    /// Brings a loaded value to the cluster, and keeps it here.
    async fn keep(&self, key: &Bytes, content: Option<Content>, begun: Begun, since: Duration) {
        let Task { loading, policy, load, .. } = self;
        let Said { ttl, is_made_up, .. } = *load.0.lock();
        let usual = if content.is_some() { policy.ttl } else { policy.absent_ttl };
        let ttl = ttl.unwrap_or(usual);
        if ttl.is_zero() {
            return;
        }
        let content = Some(content.unwrap_or_else(|| Content::from(Bytes::new())));
        let lifetime = policy.lifetime(ttl, rand::rng().random());
        let begun = Begun { at: begun.at.filter(|_| !is_made_up), ..begun };
        let Fetching { l1, recovery, .. } = &*loading.fetching;
        recovery.lock().outdate_load(l1, key, since);
        // Who waits has the value; if it can't be kept, the next one loads it again.
        let write = Write { content, lifetime, begun: Some(begun) };
        let kept = loading.slot_versions.bring(&loading.recovering, key, write).await;
        if kept == Ok(Sent::Later) {
            recovery.lock().note_load(key, since);
        }
        if let Err(error @ Error::Refused(_)) = kept {
            loading.events.reporter.report(Doing::Keeping, Some(key), error);
        }
    }
}

/// The empty value stands for: the source has none.
fn present(content: Content) -> Option<Content> {
    Some(content).filter(|content| !content.bytes().is_empty())
}
