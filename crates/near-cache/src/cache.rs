//! The near cache itself: reads from this process when it may, from the cluster when it must; writes to the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::RngExt;
use slotcast_wire::position::Position;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::error::Error;
use crate::events::{Events, Listener};
use crate::failure::{Failures, Reporter};
use crate::follow::demand::Demand;
use crate::follow::follower::{Follower, MAX_UNHEARD, Starts};
use crate::follow::idle::Idleness;
use crate::hits::reports::report_hits;
use crate::identity::Identity;
use crate::memory::coarse::CoarseClock;
use crate::memory::content::{Content, Reason, Stored, is_readable};
use crate::memory::l1::L1;
use crate::net::breaker::Breaker;
use crate::net::cluster::Cluster;
use crate::options::Options;
use crate::policy::Policy;
use crate::read::fetching::{Counts, Fetching, Missed, Read};
use crate::read::flights::Flights;
use crate::read::lease::Awaited;
use crate::read::loading::{From, Load, Loading};
use crate::scope::Scope;
use crate::start::builder::Builder;
use crate::start::contact::{find_nodes, permitted};
use crate::start::syncing::Syncing;
use crate::write::batch::Batch;
use crate::write::cancellation::{Cleanup, WriteGuard};
use crate::write::closing::{finish_writes, report_lost_writes};
use crate::write::fence::FencedWrite;
use crate::write::immediate::write_now;
use crate::write::newest::Newest;
use crate::write::recovering::{Recovering, Sent, Write};
use crate::write::recovery::{Ends, Recovery};
use crate::write::tokens::Tokens;
use crate::write::turns::Class;
use crate::write::write_behind::WriteBehind;

/// Where a value came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// This process.
    Near,
    /// The cluster, because it wasn't here.
    Cluster,
    /// The cluster, because the stream hasn't been vouched for lately; what was here is kept.
    Bypass,
    /// The application's loader.
    Loader,
    /// This process, past its time or with nobody to vouch for it: there is nothing newer to be had.
    Stale,
}

/// Counts since the cache was made, and what it holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Reads served from this process.
    pub hits: u64,
    /// Reads of what wasn't here.
    pub misses: u64,
    /// Reads of what was here and went to the cluster, because the stream hadn't been vouched for lately.
    pub bypassed: u64,
    /// Of misses and reads that went to the cluster all the same: how many waited for another's fetch of the key.
    pub coalesced: u64,
    /// Reads served from this process though it was past its time, or nobody could vouch for it.
    pub stale: u64,
    /// Loaders called.
    pub loads: u64,
    /// Writes that wait for the cluster.
    pub waiting: u64,
    /// What has become of others that had to wait.
    pub recovery: Ends,
    /// Values not kept because a change of their slot was known that they might lack.
    pub refused: u64,
    /// Entries dropped because their key changed.
    pub invalidated_keys: u64,
    /// Slots dropped as a whole.
    pub invalidated_slots: u64,
    /// Entries that went for lack of room.
    pub evicted: u64,
    /// Nodes that are listened to.
    pub streams: u64,
    /// Shards of the cluster, as far as is known.
    pub shards: u64,
    /// Subscriptions made.
    pub subscriptions: u64,
    /// Of them, by shard: how many went on from where the cache stood.
    pub resumed: u64,
    /// And how many could not, so that the shard's slots were dropped.
    pub flushed: u64,
    /// Entries here.
    pub entries: usize,
    /// Bytes they take.
    pub bytes: usize,
}

/// See the [crate's documentation](crate). Clones share everything.
#[derive(Clone, Debug)]
pub struct NearCache {
    shared: Arc<Shared>,
    policy: Arc<Policy>,
}

/// What a cache is made with, beside its [`Options`].
#[derive(Default)]
pub(crate) struct Setup {
    pub since: Vec<Position>,
    pub events: Events,
    pub name: Option<String>,
    pub database: u32,
    pub newest_wins: bool,
    pub syncing: Option<Arc<Syncing>>,
}

#[derive(Debug)]
struct Shared {
    fetching: Arc<Fetching>,
    loading: Arc<Loading>,
    tokens: Arc<Tokens>,
    starts: Arc<Starts>,
    events: Events,
    syncing: Option<Arc<Syncing>>,
    /// What follows the streams, what writes what is left, what reports hits, and what serves the application's hooks.
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.tasks.get_mut().iter().for_each(JoinHandle::abort);
        report_lost_writes(&self.fetching, &self.tokens, &self.events.reporter);
    }
}

impl NearCache {
    /// Finds the cluster and begins to follow its streams. Must be called within a tokio runtime, on which it then lives.
    pub async fn connect(options: Options) -> Result<NearCache, Error> {
        NearCache::build(options, Setup::default()).await
    }

    /// The same with a database, a name, newest wins, start-up hooks or a store for positions.
    pub fn builder(options: Options) -> Builder {
        Builder::new(options)
    }

    /// The same for an application that keeps things elsewhere too, also over a restart, and has noted up to which positions
    /// it has heard of changes (the last [`Event`](crate::events::Event) of each shard says so). All that has changed since is told.
    pub async fn connect_since(
        options: Options,
        since: impl IntoIterator<Item = Position>,
    ) -> Result<(NearCache, Listener), Error> {
        NearCache::builder(options).connect_since(since).await
    }

    pub(crate) async fn build(mut options: Options, setup: Setup) -> Result<NearCache, Error> {
        let Setup { since, events, name, database, newest_wins, syncing } = setup;
        let identity = Identity::new(rand::random(), name);
        let newest = newest_wins.then(|| Newest::new(identity.id.clone()));
        let cluster = Arc::new(Cluster::new(options.clone(), database));
        let starts = Arc::new(Starts::default());
        let (coarse, origin, timeout) = (CoarseClock::start(), Instant::now(), options.timeout);
        find_nodes(&cluster, origin + timeout).await?;
        if options.prefixes.is_empty() {
            options.prefixes = permitted(&cluster, origin + timeout).await?;
        }
        let l1 = Arc::new(L1::new(options.limits()));
        l1.resume(&since);
        let (mut recovery, mut breaker) = (Recovery::new(options.recovery), Breaker::default());
        (recovery.events, breaker.events) = (events.clone(), events.clone());
        let recovery = Arc::new(Mutex::new(recovery));
        let awaited = Arc::<Awaited>::default();
        let (unheard, told) = mpsc::channel(MAX_UNHEARD);
        let (evictions, eviction_rate) = watch::channel(Some(0));
        let demand = Arc::new(Demand::new(options.max_entries > 0 && options.max_bytes > 0));
        demand.note_policy(&options.policy);
        let fetching = Arc::new(Fetching {
            l1: l1.clone(),
            cluster: cluster.clone(),
            breaker,
            recovery: recovery.clone(),
            awaited: awaited.clone(),
            flights: Flights::new(options.max_staleness),
            policy: options.policy.clone(),
            max_staleness: options.max_staleness,
            origin,
            coarse,
            timeout,
            unheard,
            counts: Counts::default(),
            demand: demand.clone(),
        });
        let (policy, max_deferred) = (Arc::new(options.policy.clone()), options.recovery.max_intents);
        let follower = Follower {
            l1,
            recovery,
            awaited,
            events: events.clone(),
            cluster,
            identity,
            options,
            origin,
            starts: starts.clone(),
            unheard: told,
            demand,
            idleness: Idleness::new(fetching.clone(), events.clone()),
            evictions,
        };
        let recovering = Arc::new(Recovering::with(fetching.clone(), newest));
        let tasks = Mutex::new(vec![
            tokio::spawn(follower.run()),
            tokio::spawn(recovering.clone().run()),
            tokio::spawn(fetching.clone().probe()),
            tokio::spawn(report_hits(fetching.clone(), eviction_rate)),
        ]);
        let loading = Arc::new(Loading::new(recovering, events.clone()));
        let tokens = Arc::new(Tokens::new(loading.clone(), events.reporter.clone(), max_deferred));
        tasks.lock().push(tokio::spawn(tokens.clone().run()));
        let shared = Arc::new(Shared { fetching, loading, tokens, starts, events, syncing, tasks });
        Ok(NearCache { shared, policy })
    }

    /// Runs a task for as long as the cache lives.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.shared.tasks.lock().push(tokio::spawn(task));
    }

    /// Gives this handle again while there is another, for a task that must not keep the cache alive.
    pub(crate) fn downgrade(&self) -> impl Fn() -> Option<NearCache> + use<> {
        let (shared, policy) = (Arc::downgrade(&self.shared), self.policy.clone());
        move || Some(NearCache { shared: shared.upgrade()?, policy: policy.clone() })
    }

    /// The same cache, with other settings for what is loaded through this handle. A `stale_for` that is longer than the
    /// cache's own also applies to reads without a loader.
    ///
    /// ```no_run
    /// # fn example(cache: slotcast_near_cache::cache::NearCache) {
    /// use std::time::Duration;
    /// use slotcast_near_cache::policy::Policy;
    ///
    /// let hour = Duration::from_secs(3600);
    /// let products = cache.with(Policy { ttl: hour, stale_for: 6 * hour, ..Policy::default() });
    /// # }
    /// ```
    pub fn with(&self, policy: Policy) -> NearCache {
        self.fetching().demand.note_policy(&policy);
        self.with_own(policy)
    }

    /// The same for a policy of the library's own, whose `stale_for` does not keep an idle cache following.
    pub(crate) fn with_own(&self, policy: Policy) -> NearCache {
        NearCache { shared: self.shared.clone(), policy: Arc::new(policy) }
    }

    /// Keys that can be dropped together: [all](Scope::clear), or [by tag](Scope::remove_by_tag). The name is a key of its own.
    pub fn scope(&self, name: impl AsRef<[u8]>) -> Scope {
        Scope::new(self, &self.policy, name.as_ref())
    }

    /// A key's value: from this process, or the cluster, or else from `loader`, which brings it from the application's
    /// source; none: the source has none, and that is remembered too. Of all in this process who want what isn't here one
    /// loads it, and all share what comes, decoded once. How long it is good for and who waits how long, the cache's
    /// [`Policy`] says. What goes on behind ends with the runtime that this was called on.
    ///
    /// ```no_run
    /// use slotcast_near_cache::content::Json;
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Product {
    ///     name: String,
    /// }
    ///
    /// # struct Database;
    /// # impl Database {
    /// #     async fn product(&self, _: u32) -> Result<Option<Product>, std::io::Error> { Ok(None) }
    /// # }
    /// # async fn example(
    /// #     cache: slotcast_near_cache::cache::NearCache, database: std::sync::Arc<Database>
    /// # ) -> Result<(), slotcast_near_cache::error::Error> {
    /// let load = move |_| async move { Ok::<_, std::io::Error>(database.product(42).await?.map(Json)) };
    /// if let Some(product) = cache.get_or_load("product:42", load).await? {
    ///     println!("{}", product.name); // an Arc<Json<Product>>, shared by all who have asked
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_or_load<V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        loader: impl FnOnce(Load) -> F,
    ) -> Result<Option<Arc<V>>, Error>
    where
        V: Stored,
        E: Into<Reason>,
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
    {
        Ok(self.read_or_load(key, loader).await?.0)
    }

    /// The same, and where it came from.
    pub async fn read_or_load<V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        loader: impl FnOnce(Load) -> F,
    ) -> Result<(Option<Arc<V>>, Source), Error>
    where
        V: Stored,
        E: Into<Reason>,
        F: Future<Output = Result<Option<V>, E>> + Send + 'static,
    {
        let work = |load: Load| {
            let loaded = loader(load);
            Box::pin(async move {
                let value = loaded.await.map_err(|error| Error::unloaded(error.into()))?;
                value.map(Content::of).transpose().map_err(Error::unloaded)
            }) as _
        };
        let (content, from) =
            self.shared.loading.obtain(key.as_ref(), &self.policy, is_readable::<V>, work).await?;
        let source = match from {
            From::Here => Source::Near,
            From::Stale => Source::Stale,
            From::Cluster => Source::Cluster,
            From::Source => Source::Loader,
        };
        let value = content.map(|content| content.decoded()).transpose();
        Ok((value.map_err(|reason| Error::Malformed(reason.to_string()))?, source))
    }

    /// A key's value; none: it doesn't exist. Of several who ask at once for what isn't here, one fetches it for all.
    ///
    /// ```no_run
    /// # async fn example(cache: slotcast_near_cache::cache::NearCache) -> Result<(), slotcast_near_cache::error::Error> {
    /// match cache.get("product:42").await? {
    ///     Some(product) => println!("{}", String::from_utf8_lossy(&product)),
    ///     None => println!("there is none"), // this too is remembered, until somebody makes one
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        match self.shared.fetching.hit(key.as_ref()) {
            Some(value) => Ok(value),
            None => Ok(Box::pin(self.shared.fetching.read_with(key.as_ref(), self.read_policy())).await?.0),
        }
    }

    /// A key's value, and where it came from.
    ///
    /// ```no_run
    /// # async fn example(cache: slotcast_near_cache::cache::NearCache) -> Result<(), slotcast_near_cache::error::Error> {
    /// use slotcast_near_cache::cache::Source;
    ///
    /// let (product, source) = cache.read("product:42").await?;
    /// if source == Source::Bypass {
    ///     eprintln!("no node has vouched for what is here: {product:?} is from the cluster");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn read(&self, key: impl AsRef<[u8]>) -> Result<(Option<Bytes>, Source), Error> {
        match self.shared.fetching.hit(key.as_ref()) {
            Some(value) => Ok((value, Source::Near)),
            None => {
                Ok(from(Box::pin(self.shared.fetching.read_with(key.as_ref(), self.read_policy())).await?))
            }
        }
    }

    /// Many keys' values, in their order, of any shards: what isn't here is fetched from all nodes at once. Each value is
    /// true at some time of its own: this is no snapshot. An error is the first there was; what else was fetched is kept.
    ///
    /// ```no_run
    /// # async fn example(cache: slotcast_near_cache::cache::NearCache) -> Result<(), slotcast_near_cache::error::Error> {
    /// let ids = [7, 8, 9];
    /// let products = cache.mget(ids.map(|id| format!("product:{id}"))).await?;
    /// for (id, product) in ids.iter().zip(products) {
    ///     println!("{id}: {product:?}"); // none: there is no such product
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn mget<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>, Error> {
        Ok(self.read_many(keys).await?.into_iter().map(|(value, _)| value).collect())
    }

    /// Many keys' values, and where each came from. See [`NearCache::mget`].
    pub async fn read_many<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<(Option<Bytes>, Source)>, Error> {
        let keys: Vec<K> = keys.into_iter().collect();
        Ok(self
            .shared
            .fetching
            .read_many_with(&keys, self.read_policy())
            .await?
            .into_iter()
            .map(from)
            .collect())
    }

    /// Keeps a value that the application has at hand, as if it had just been loaded. If the cluster doesn't answer, it is
    /// written later: see [`Sent`].
    ///
    /// ```no_run
    /// # async fn example(cache: slotcast_near_cache::cache::NearCache) -> Result<(), slotcast_near_cache::error::Error> {
    /// use slotcast_near_cache::content::Json;
    ///
    /// cache.put("price:42", Json(9.99)).await?; // behind the write to the database
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put<V: Stored>(&self, key: impl AsRef<[u8]>, value: V) -> Result<Sent, Error> {
        let content = Content::of(value).map_err(|reason| Error::Malformed(reason.to_string()))?;
        self.bring(key.as_ref(), Some(content)).await
    }

    /// Drops what is kept of a key, everywhere: who wants it next has it loaded. Now or later, like [`NearCache::put`].
    pub async fn remove(&self, key: impl AsRef<[u8]>) -> Result<Sent, Error> {
        self.bring(key.as_ref(), None).await
    }

    /// Write-through: stores a value in the application's source, then keeps it. If others change the key meanwhile, or
    /// `store` fails or is given up, nothing of it is kept, and who wants it next has it loaded: of two writers only the
    /// source knows who was the last. ([`NearCache::put`] would keep the value of the one who comes second to the cluster.)
    ///
    /// ```no_run
    /// # use slotcast_near_cache::{cache::NearCache, content::Json, error::Error};
    /// # async fn set_price(_: u32, _: f64) -> Result<(), std::io::Error> { Ok(()) }
    /// # async fn example(cache: NearCache) -> Result<(), Error> {
    /// cache.write_through("price:42", Json(9.99), set_price(42, 9.99)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn write_through<V: Stored, E: Into<Reason>>(
        &self,
        key: impl AsRef<[u8]>,
        value: V,
        store: impl Future<Output = Result<(), E>>,
    ) -> Result<Sent, Error> {
        let content = Content::of(value).map_err(|reason| Error::Malformed(reason.to_string()))?;
        let lifetime = self.policy.lifetime(self.policy.ttl, rand::rng().random());
        let (key, store) = (Bytes::copy_from_slice(key.as_ref()), async {
            store.await.map_err(|reason| Error::unloaded(reason.into()))
        });
        let check = self.tokens().check(&key);
        let guard = WriteGuard { loading: self.loading(), key: &key, cleanup: Cleanup::Remove };
        let sent =
            self.loading().recovering.write_through(&key, (content, lifetime), &self.policy, store).await;
        guard.finish();
        let Some(check) = check else { return sent };
        let checked = Box::pin(check.run()).await;
        if sent? == Sent::Now { checked } else { checked.and(Ok(Sent::Later)) }
    }

    /// Write-behind, for keys of their own: the cluster has a value at once, the application's source gets it later.
    pub fn write_behind(&self, name: impl AsRef<[u8]>) -> WriteBehind {
        WriteBehind::new(self, name.as_ref())
    }

    /// Collects writes and removals, to send them together.
    pub fn batch(&self) -> Batch {
        Batch::new(self)
    }

    pub(crate) async fn bring(&self, key: &[u8], content: Option<Content>) -> Result<Sent, Error> {
        let (sent, checked) = self.tokens().beside(key, Box::pin(self.bring_as_named(key, content))).await?;
        Ok(if sent == Sent::Now { checked } else { sent })
    }

    async fn bring_as_named(&self, key: &[u8], content: Option<Content>) -> Result<Sent, Error> {
        let lifetime = self.policy.lifetime(self.policy.ttl, rand::rng().random());
        let write = Write { content, lifetime, begun: None };
        let guard = WriteGuard { loading: self.loading(), key, cleanup: Cleanup::RemoveUnlessDeferred };
        let sent = self.loading().recovering.bring(&Bytes::copy_from_slice(key), write).await;
        guard.finish();
        sent
    }

    /// Sets a key, with a time to live if one is given (whole ms; at least one). Once this returns, this cache reads the
    /// new value, or a newer one.
    ///
    /// ```no_run
    /// # async fn example(cache: slotcast_near_cache::cache::NearCache) -> Result<(), slotcast_near_cache::error::Error> {
    /// use std::time::Duration;
    ///
    /// cache.set("session:7", "alice", Some(Duration::from_secs(1800))).await?;
    /// if let Err(error) = cache.set("product:42", "a chair", None).await {
    ///     println!("{}: {error}", if error.is_certain() { "nothing was done" } else { "perhaps it was" });
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<(), Error> {
        let (fenced, content) =
            (FencedWrite::new(self.fetching(), key.as_ref()), Content::from(value.into()));
        let write =
            write_now(self.loading(), fenced, Class::Set, Some(&content), fenced.set(content.bytes(), ttl));
        self.tokens().beside(fenced.key, write).await.map(drop)
    }

    /// Removes a key. Whether it was there. Once this returns, this cache knows that it is gone.
    ///
    /// ```no_run
    /// # async fn example(cache: slotcast_near_cache::cache::NearCache) -> Result<(), slotcast_near_cache::error::Error> {
    /// assert!(cache.del("session:7").await?, "it was there");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn del(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let fenced = FencedWrite::new(self.fetching(), key.as_ref());
        let write = write_now(self.loading(), fenced, Class::Del, None, fenced.del());
        Ok(self.tokens().beside(fenced.key, write).await?.0)
    }

    pub(crate) fn loading(&self) -> &Loading {
        &self.shared.loading
    }

    /// What is here, and the cluster.
    pub(crate) fn fetching(&self) -> &Fetching {
        &self.shared.fetching
    }

    /// Of this handle.
    pub(crate) fn policy(&self) -> &Policy {
        &self.policy
    }

    /// For reads without a loader. A handle that was made only for its TTL keeps the cache's stale reads.
    fn read_policy(&self) -> &Policy {
        let of_cache = &self.shared.fetching.policy;
        if self.policy.stale_for > of_cache.stale_for { &self.policy } else { of_cache }
    }

    /// What happens from now on. While a listener lives, the cache follows the stream even if it is idle.
    ///
    /// ```no_run
    /// # async fn example(cache: slotcast_near_cache::cache::NearCache) {
    /// let mut events = cache.events();
    /// while let Some(event) = events.next().await {
    ///     println!("{event:?}");
    /// }
    /// # }
    /// ```
    pub fn events(&self) -> Listener {
        let listener = self.shared.events.listen();
        self.fetching().demand.note_need();
        listener
    }

    /// What fails in the background from now on.
    pub fn failures(&self) -> Failures {
        self.reporter().listen()
    }

    pub(crate) fn tokens(&self) -> &Tokens {
        &self.shared.tokens
    }

    pub(crate) fn reporter(&self) -> &Reporter {
        &self.shared.events.reporter
    }

    /// What has happened so far, and what is here.
    ///
    /// ```no_run
    /// # fn example(cache: slotcast_near_cache::cache::NearCache) {
    /// let stats = cache.stats();
    /// let reads = stats.hits + stats.misses + stats.bypassed;
    /// println!("{} of {reads} reads without a round trip, {} keys changed", stats.hits, stats.invalidated_keys);
    /// # }
    /// ```
    pub fn stats(&self) -> Stats {
        let Shared { fetching, loading, starts, .. } = &*self.shared;
        let Fetching { l1, counts, .. } = &**fetching;
        let (waiting, recovery) = {
            let recovery = fetching.recovery.lock();
            (recovery.len(), recovery.ends)
        };
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Stats {
            hits: l1.hits() + count(&counts.hits),
            misses: count(&counts.misses),
            bypassed: count(&counts.bypassed),
            coalesced: count(&counts.coalesced),
            stale: count(&counts.stale),
            waiting: waiting as u64,
            recovery,
            loads: count(&loading.loads),
            refused: count(&l1.counters.refused),
            invalidated_keys: count(&l1.counters.keys),
            invalidated_slots: count(&l1.counters.slots),
            evicted: count(&l1.counters.evicted),
            streams: count(&starts.streams),
            shards: starts.shards.lock().len() as u64,
            subscriptions: count(&starts.connected),
            resumed: count(&starts.resumed),
            flushed: count(&starts.flushed),
            entries: l1.entries(),
            bytes: l1.bytes(),
        }
    }

    /// Since when something may have been missed, of the shard for which that is longest ago; none: of some shard, ever.
    ///
    /// From the first call on, the cache follows the stream even if it is idle. That call may find it suspended since long ago.
    pub fn verified(&self) -> Option<Duration> {
        self.fetching().demand.note_lasting_need();
        let Fetching { l1, origin, .. } = &*self.shared.fetching;
        let now = origin.elapsed();
        let shards = self.shared.starts.shards.lock().clone();
        let ages = shards.into_iter().map(|shard| Some(now.saturating_sub(l1.verified_at(shard)?)));
        ages.collect::<Option<Vec<_>>>()?.into_iter().max()
    }

    /// Where the stream of changes stands in the log of each shard that it has told of.
    /// From the first call on, the cache follows the stream even if it is idle.
    pub fn cursors(&self) -> Vec<Position> {
        self.fetching().demand.note_lasting_need();
        self.shared.fetching.l1.cursors()
    }

    /// Ends the stream and the connections, and saves the [positions](Builder::positions). Reads go to the cluster from then on, once `max_staleness` has passed.
    ///
    /// First it waits for the writes that are under way or deferred, for up to [`Options::timeout`]. Each deferred write that is
    /// left is reported to [`failures`](NearCache::failures) and as [dropped](crate::events::End::Dropped), and no later one is
    /// deferred. Dropping the last handle reports the same without waiting.
    pub async fn close(self) {
        finish_writes(self.loading(), self.tokens(), self.reporter()).await;
        self.shared.tasks.lock().iter().for_each(JoinHandle::abort);
        report_lost_writes(self.fetching(), self.tokens(), self.reporter());
        if let Some(syncing) = &self.shared.syncing {
            syncing.save_or_report(self.reporter()).await;
        }
    }
}

fn from((value, missed): Read) -> (Option<Bytes>, Source) {
    let source = match missed {
        None => Source::Near,
        Some(Missed::Absent) => Source::Cluster,
        Some(Missed::Unverified) => Source::Bypass,
        Some(Missed::Away) => Source::Stale,
    };
    (value, source)
}
