//! What a near cache can be given beyond its [`Options`]: a database, a name, newest wins, hooks, and a store for positions.

use std::fmt;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use slotcast_wire::position::Position;
use tokio::time::Instant;

use crate::cache::{NearCache, Setup};
use crate::error::Error;
use crate::events::Listener;
use crate::memory::content::Reason;
use crate::options::Options;
use crate::start::changes::Changes;
use crate::start::positions::PositionStore;
use crate::start::syncing::{Hook, Hooks, Syncing};

/// Made by [`NearCache::builder`].
///
/// The hooks are for an application that keeps things elsewhere too, such as a search index. One runs at a time. An error at
/// the start fails [`connect`](Builder::connect). A later one is [reported](NearCache::failures), and the hook is called again
/// a second later.
///
/// ```no_run
/// # use slotcast_near_cache::{cache::NearCache, error::Error, options::Options, positions::PositionFile};
/// # async fn rebuild() -> std::io::Result<()> { Ok(()) }
/// # async fn update(_: slotcast_near_cache::changes::Changes) -> std::io::Result<()> { Ok(()) }
/// # async fn example() -> Result<(), Error> {
/// let cache = NearCache::builder(Options::new(["10.0.0.1:7001"]))
///     .name("search")
///     .positions(PositionFile::new("positions"))
///     .on_first_sync(|_| rebuild())
///     .on_cold_start(|_| rebuild())
///     .on_change(update)
///     .connect()
///     .await?;
/// # Ok(())
/// # }
/// ```
#[must_use]
pub struct Builder {
    options: Options,
    setup: Setup,
    hooks: Hooks,
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Builder {
    pub(crate) fn new(options: Options) -> Self {
        Self { options, setup: Setup::default(), hooks: Hooks::default() }
    }

    /// The name under which `INVALIDATIONS CACHES` lists this cache. The default is `host:pid`.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.setup.name = Some(name.into());
        self
    }

    /// The database that the cache reads, writes and hears of. The default is 0. Any other needs seeds that are standalone
    /// ports or a single node: at a cluster's port, connecting fails with [`Error::Refused`].
    pub fn database(mut self, database: u32) -> Self {
        self.setup.database = database;
        self
    }

    /// If a deferred `put` or `remove` has crossed another, the one that was made last by the cluster's clock is kept. Without
    /// this the key is removed. All writers of a key need it, and the right to run scripts.
    pub fn newest_wins(mut self) -> Self {
        self.setup.newest_wins = true;
        self
    }

    /// Goes on from the positions in this store. Saves there how far the hooks have come: every second, and at
    /// [`close`](NearCache::close).
    pub fn positions(mut self, store: impl PositionStore) -> Self {
        self.hooks.store = Some(Box::new(store));
        self
    }

    /// Called at the start if there are no saved positions: build everything from the source. What changes meanwhile goes to
    /// [`on_change`](Builder::on_change) afterwards.
    pub fn on_first_sync<F, E>(mut self, hook: impl Fn(NearCache) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Reason>,
    {
        self.hooks.first_sync = Some(boxed(hook));
        self
    }

    /// Called if the changes since the application's positions are no longer known, at the start or after a long absence: build
    /// everything anew. Without this hook, [`on_change`](Builder::on_change) is given the slots.
    pub fn on_cold_start<F, E>(mut self, hook: impl Fn(NearCache) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Reason>,
    {
        self.hooks.cold_start = Some(boxed(hook));
        self
    }

    /// Called with what has changed, at least once for each change. At the start that is what changed since the saved positions.
    pub fn on_change<F, E>(mut self, hook: impl Fn(Changes) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Reason>,
    {
        self.hooks.change = Some(boxed(hook));
        self
    }

    /// Like [`NearCache::connect`]. With a hook or a store it also waits until all shards have caught up, for at most
    /// [`Options::timeout`], and then for the hook that is due.
    pub async fn connect(self) -> Result<NearCache, Error> {
        self.start(None).await
    }

    /// Like [`NearCache::connect_since`]. These positions take the place of those in a [store](Builder::positions).
    pub async fn connect_since(
        self,
        since: impl IntoIterator<Item = Position>,
    ) -> Result<(NearCache, Listener), Error> {
        let listener = self.setup.events.listen();
        Ok((self.start(Some(Vec::from_iter(since))).await?, listener))
    }

    async fn start(self, since: Option<Vec<Position>>) -> Result<NearCache, Error> {
        let Builder { options, setup, hooks } = self;
        if hooks.is_empty() {
            return NearCache::build(options, Setup { since: since.unwrap_or_default(), ..setup }).await;
        }
        let (syncing, timeout) = (Syncing::new(hooks), options.timeout);
        let since = match since {
            Some(since) => since,
            None => syncing.load().await?,
        };
        let events = setup.events.observed_by(syncing.backlog.clone());
        let setup = Setup { since: since.clone(), events, syncing: Some(syncing.clone()), ..setup };
        let cache = NearCache::build(options, setup).await?;
        syncing.start(&cache, &since, Instant::now() + timeout).await?;
        cache.spawn(syncing.clone().keep_telling(cache.downgrade()));
        cache.spawn(syncing.keep_saving(cache.reporter().clone()));
        Ok(cache)
    }
}

fn boxed<T: Send + 'static, F, E>(hook: impl Fn(T) -> F + Send + Sync + 'static) -> Hook<T>
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<Reason>,
{
    let hook = std::sync::Arc::new(hook);
    Box::new(move |given| {
        let hook = hook.clone();
        let called = async move { hook(given).await.map_err(|reason| Error::unloaded(reason.into())) };
        // A panic would end the task that tells of changes, and nobody would notice.
        let caught = AssertUnwindSafe(called).catch_unwind();
        caught
            .map(|done| done.unwrap_or_else(|_| Err(Error::unloaded("the hook has panicked".into()))))
            .boxed()
    })
}
