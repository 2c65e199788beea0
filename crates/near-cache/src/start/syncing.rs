//! Calls the application's hooks with what has changed, and saves a position only once they have dealt with all before it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slotcast_wire::position::Position;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::cache::NearCache;
use crate::error::Error;
use crate::failure::{Doing, Reporter};
use crate::start::backlog::{Backlog, Untold};
use crate::start::changes::Changes;
use crate::start::positions::PositionStore;

/// Positions are saved at most so often, and a hook that has failed is called again after so long.
const PAUSE: Duration = Duration::from_secs(1);
/// At the start, it is seen so often whether all shards have caught up.
const LOOKS: Duration = Duration::from_millis(5);

pub type Hook<T> = Box<dyn Fn(T) -> BoxFuture<'static, Result<(), Error>> + Send + Sync>;

/// What the application has given.
#[derive(Default)]
pub struct Hooks {
    pub first_sync: Option<Hook<NearCache>>,
    pub cold_start: Option<Hook<NearCache>>,
    pub change: Option<Hook<Changes>>,
    pub store: Option<Box<dyn PositionStore>>,
}

impl Hooks {
    pub fn is_empty(&self) -> bool {
        self.first_sync.is_none()
            && self.cold_start.is_none()
            && self.change.is_none()
            && self.store.is_none()
    }
}

/// One application's hooks, and how far they have come.
pub struct Syncing {
    hooks: Hooks,
    pub backlog: Arc<Backlog>,
    /// The hooks have dealt with everything up to these.
    handled: Mutex<BTreeMap<u32, Position>>,
    /// What the store has. Held while it is written.
    saved: Mutex<Vec<Position>>,
}

impl std::fmt::Debug for Syncing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Syncing").field("handled", &self.handled).finish_non_exhaustive()
    }
}

impl Syncing {
    pub fn new(hooks: Hooks) -> Arc<Self> {
        Arc::new(Self { hooks, backlog: Arc::default(), handled: Mutex::default(), saved: Mutex::default() })
    }

    /// The positions to go on from.
    pub async fn load(self: &Arc<Self>) -> Result<Vec<Position>, Error> {
        self.with_store(|syncing, store| {
            let positions = store.load()?;
            syncing.saved.lock().clone_from(&positions);
            Ok(positions)
        })
        .await
    }

    /// Saves what the hooks have dealt with, if that is new.
    pub async fn save(self: &Arc<Self>) -> Result<(), Error> {
        self.with_store(|syncing, store| {
            let mut saved = syncing.saved.lock();
            // A shard that has ended has no lineage.
            let handled = syncing.handled.lock().values().copied().filter(|at| at.lineage != 0).collect();
            if *saved != handled {
                store.save(Vec::as_slice(&handled))?;
                *saved = handled;
            }
            Ok(())
        })
        .await
    }

    async fn with_store<T: Default + Send + 'static>(
        self: &Arc<Self>,
        work: fn(&Syncing, &dyn PositionStore) -> std::io::Result<T>,
    ) -> Result<T, Error> {
        let syncing = self.clone();
        let work =
            move || syncing.hooks.store.as_deref().map_or(Ok(T::default()), |store| work(&syncing, store));
        let done = spawn_blocking(work).await.map_err(|panic| Error::unloaded(panic.into()))?;
        done.map_err(|error| Error::unloaded(error.into()))
    }

    /// Waits until all shards have caught up with `since`, and has the application do the same.
    pub async fn start(
        self: &Arc<Self>,
        cache: &NearCache,
        since: &[Position],
        deadline: Instant,
    ) -> Result<(), Error> {
        while cache.verified().is_none() {
            if Instant::now() >= deadline {
                return Err(Error::Unserved("not all shards' invalidations could be followed".into()));
            }
            sleep(LOOKS).await;
        }
        let mut untold = self.backlog.take();
        untold.is_cold |= untold.positions.keys().any(|shard| since.iter().all(|at| at.shard != *shard));
        match &self.hooks.first_sync {
            Some(first_sync) if since.is_empty() => first_sync(cache.clone()).await?,
            None if since.is_empty() => {}
            _ => self.tell(cache, &untold).await?,
        }
        self.handled.lock().extend(untold.positions);
        self.save().await
    }

    async fn tell(&self, cache: &NearCache, untold: &Untold) -> Result<(), Error> {
        match &self.hooks {
            Hooks { cold_start: Some(cold_start), .. } if untold.is_cold => cold_start(cache.clone()).await,
            Hooks { change: Some(change), .. } if !untold.changes.is_empty() => {
                change(untold.changes.clone()).await
            }
            _ => Ok(()),
        }
    }

    /// Tells the hooks of all further changes. `cache` does not keep the cache alive.
    pub async fn keep_telling(self: Arc<Self>, cache: impl Fn() -> Option<NearCache>) {
        loop {
            self.backlog.grown().await;
            let untold = self.backlog.take();
            loop {
                let Some(cache) = cache() else { return };
                match self.tell(&cache, &untold).await {
                    Ok(()) => break,
                    Err(error) => cache.reporter().report(Doing::Syncing, None, error),
                }
                drop(cache);
                sleep(PAUSE).await;
            }
            self.handled.lock().extend(untold.positions);
        }
    }

    /// Saves positions for ever.
    pub async fn keep_saving(self: Arc<Self>, reporter: Reporter) {
        while self.hooks.store.is_some() {
            sleep(PAUSE).await;
            self.save_or_report(&reporter).await;
        }
    }

    pub async fn save_or_report(self: &Arc<Self>, reporter: &Reporter) {
        if let Err(error) = self.save().await {
            reporter.report(Doing::Saving, None, error);
        }
    }
}
