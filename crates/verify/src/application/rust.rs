//! The near cache for Rust, in this process.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::error::Error;
use slotcast_near_cache::options::{Login, Options};
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use slotcast_near_cache::write_behind::{Portion, WriteBehind};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::application::calls::{Call, Failed, LOADING, Notice, Observer, Reply, Served, Settings};

/// Node's default. With Rust's, each process loads for itself.
const LEASE: Duration = Duration::from_secs(5);

/// A cache, and the tasks that end with it.
pub struct RustCache {
    cache: NearCache,
    queues: WriteBehind,
    _tasks: JoinSet<()>,
}

impl RustCache {
    pub async fn open(settings: &Settings, observer: &Observer) -> Result<RustCache, String> {
        let options = Options {
            login: settings.user.map(|user| Login { user: user.into(), password: user.into() }),
            addresses: settings.routes.iter().map(|(node, at)| (node.to_string(), at.to_string())).collect(),
            max_staleness: settings.max_staleness,
            policy: Policy { lease: LEASE, ..Policy::default() },
            ..Options::new(settings.seeds.iter().map(ToString::to_string))
        };
        let builder = NearCache::builder(options).database(settings.database);
        let cache = builder.connect().await.map_err(|error| error.to_string())?;
        let (queues, mut tasks) = (cache.write_behind(&settings.queues), JoinSet::new());
        if settings.has_worker {
            tasks.spawn_local(work(queues.clone(), observer.clone()));
        }
        let (mut failures, observer) = (cache.failures(), observer.clone());
        tasks.spawn_local(async move {
            while let Some(failure) = failures.next().await {
                observer(Notice::Failure(failure.to_string()));
            }
        });
        Ok(RustCache { cache, queues, _tasks: tasks })
    }

    pub async fn call(&self, key: &str, call: Call<'_>) -> Result<Reply, Failed> {
        let result = match call {
            Call::Read => self.read(key).await,
            Call::Load(value) => self.load(key, value.to_owned()).await,
            Call::Put(value) => self.cache.put(key, value.to_owned()).await.map(written),
            Call::Remove => self.cache.remove(key).await.map(written),
            Call::WriteBehind(value) => {
                self.queues.put(key, value.to_owned()).await.map(|()| written(Sent::Now))
            }
        };
        result.map_err(|error| Failed { why: error.to_string(), is_certain: error.is_certain() })
    }

    async fn read(&self, key: &str) -> Result<Reply, Error> {
        let (value, source) = self.cache.read(key).await?;
        Ok(Reply { served: served(source), value: value.map(|value| String::from_utf8_lossy(&value).into()) })
    }

    async fn load(&self, key: &str, value: String) -> Result<Reply, Error> {
        let has_run = Arc::new(AtomicBool::new(false));
        let runs = has_run.clone();
        let loader = move |_| async move {
            runs.store(true, Ordering::Relaxed);
            sleep(LOADING).await;
            Ok::<_, Infallible>(Some(value))
        };
        let (value, source) = self.cache.read_or_load(key, loader).await?;
        let served = if has_run.load(Ordering::Relaxed) { Served::Loader } else { served(source) };
        Ok(Reply { served, value: value.map(Arc::unwrap_or_clone) })
    }
}

async fn work(queues: WriteBehind, observer: Observer) {
    let store = |batch: Portion<String>| {
        for (key, value) in batch {
            observer(Notice::Stored(String::from_utf8_lossy(&key).into(), value));
        }
        ready(Ok::<(), Infallible>(()))
    };
    observer(Notice::Ended(format!("the worker has ended: {}", queues.run(store).await)));
}

fn served(source: Source) -> Served {
    match source {
        Source::Near => Served::Near,
        Source::Cluster | Source::Bypass | Source::Loader => Served::Cluster,
        Source::Stale => Served::Degraded,
    }
}

fn written(sent: Sent) -> Reply {
    Reply { served: if sent == Sent::Now { Served::Cluster } else { Served::Degraded }, value: None }
}
