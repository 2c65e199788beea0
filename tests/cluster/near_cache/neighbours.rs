//! One load a key, whatever happens to the other keys of its slot; and whose a lease is.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures::future::join_all;
use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;
use tokio::time::{sleep, timeout};

use crate::near_cache::play;
use crate::near_cache::reads::{cache, in_step, options};
use crate::nodes::{Cluster, LIMIT, ask};

const KEYS: usize = 20;

/// Its leases outlast the test.
async fn leasing(cluster: &Cluster) -> NearCache {
    let policy = Policy { soft_timeout: LIMIT, hard_timeout: LIMIT, lease: 10 * LIMIT, ..Policy::default() };
    cache(Options { policy, ..options(cluster) }).await
}

async fn until_given_back(cache: &NearCache, key: &str) {
    in_step(cache).await;
    let gone = async {
        while cache.get(format!("{key}:lease")).await.unwrap().is_some() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(LIMIT, gone).await.expect("the lease is given back");
}

#[test]
fn a_load_gives_way_to_a_delete_of_its_own_key_only() {
    for version in [None, Some(5)] {
        let cluster = Cluster::of_version(version, 3, &format!("near-neighbours-{}", version.is_some()), &[]);
        play(async {
            let (cache, other) = (&leasing(&cluster).await, &leasing(&cluster).await);
            let each = async |n: usize| {
                let (key, is_deleted) = (format!("{{shop}}:{n}"), n.is_multiple_of(4));
                let (deleter, deleted) =
                    (other.clone(), if is_deleted { key.clone() } else { "{shop}".into() });
                let load = move |_| async move { deleter.del(deleted).await.map(|_| Some(n.to_string())) };
                cache.get_or_load(&key, load).await.unwrap();
                until_given_back(other, &key).await;
                assert_eq!(other.get(&key).await.unwrap().is_none(), is_deleted, "{key} at {version:?}");
            };
            join_all((0..KEYS).map(each)).await;
        });
    }
}

#[test]
fn a_neighbour_begins_no_second_load_and_a_lease_is_its_holders() {
    let cluster = Cluster::start("near-leases", &[]);
    play(async {
        let policy = Policy { soft_timeout: LIMIT, hard_timeout: LIMIT, ..Policy::default() };
        let (plain, loads) =
            (cache(Options { policy, ..options(&cluster) }).await, Arc::new(AtomicUsize::new(0)));
        let gate = Arc::new(tokio::sync::Semaphore::new(0));
        let mut reads = Vec::new();
        for _ in 0..3 {
            let (gate, loads) = (gate.clone(), loads.clone());
            let mut read = Box::pin(plain.get_or_load("{a}quiet", move |_| async move {
                loads.fetch_add(1, SeqCst);
                gate.acquire().await.map(|_| Some(String::from("v")))
            }));
            assert!(futures::poll!(&mut read).is_pending());
            reads.push(read);
            plain.set("{a}busy", "v", None).await.unwrap();
        }
        gate.add_permits(1);
        assert!(join_all(reads).await.iter().all(Result::is_ok));
        assert_eq!(loads.load(SeqCst), 1);

        // As if the lease had run out, and another process had taken it.
        let (cache, other) = (leasing(&cluster).await, plain.clone());
        let load = move |_| async move {
            other.set("{a}slow:lease", "theirs", None).await.map(|()| Some(String::from("v")))
        };
        cache.get_or_load("{a}slow", load).await.unwrap();
        async fn panicking() -> Result<Option<String>, Infallible> {
            panic!("a loader's bug")
        }
        assert!(cache.get_or_load("{a}broken", |_| panicking()).await.is_err());
        until_given_back(&plain, "{a}broken").await;
        assert_eq!(plain.get("{a}slow:lease").await.unwrap(), Some("theirs".into()));
    });
}

#[test]
fn a_reply_that_takes_longer_than_the_staleness_bound_costs_no_load() {
    let cluster = Cluster::start("near-slow-reply", &[]);
    play(async {
        let policy = Policy { soft_timeout: LIMIT, hard_timeout: LIMIT, ..Policy::default() };
        let near =
            cache(Options { policy, max_staleness: Duration::from_millis(500), ..options(&cluster) }).await;
        assert_eq!(cluster.ask(&["SET", "slow", "stored"]), "+OK");
        for port in &cluster.ports {
            ask(*port, &["CLIENT", "PAUSE", "800"]).unwrap();
        }
        let load = |_| async { Ok::<_, Infallible>(Some(String::from("loaded"))) };
        assert_eq!(near.get_or_load("slow", load).await.unwrap().unwrap().as_str(), "stored");
    });
}
