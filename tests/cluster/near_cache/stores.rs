//! The near cache in front of a source that is written to: through it, and behind it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use parking_lot::Mutex;
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::error::Error;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use slotcast_near_cache::write_behind::{Portion, WriteBehind};
use slotcast_testkit::poll;
use tokio::time::sleep;

use crate::near_cache::absences::until;
use crate::near_cache::play;
use crate::near_cache::reads::{cache, in_step, options};
use crate::nodes::{Cluster, LIMIT, ask};

const MOMENT: Duration = Duration::from_millis(100);

/// A source, and what it has been through.
#[derive(Clone, Default)]
struct Origin {
    values: Arc<Mutex<BTreeMap<String, String>>>,
    is_down: Arc<AtomicBool>,
    loads: Arc<AtomicUsize>,
    portions: Arc<AtomicUsize>,
}

impl Origin {
    /// It has the value at once, and says so after a while.
    async fn save(self, key: &str, value: &str, pause: Duration) -> Result<(), &'static str> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err("the source is down");
        }
        self.values.lock().insert(key.to_owned(), value.to_owned());
        sleep(pause).await;
        Ok(())
    }

    async fn load(self, key: String) -> Result<Option<String>, &'static str> {
        self.loads.fetch_add(1, Ordering::SeqCst);
        Ok(self.values.lock().get(&key).cloned())
    }

    async fn read(&self, cache: &NearCache, key: &str) -> Option<String> {
        let value = cache.get_or_load(key, |_| self.clone().load(key.to_owned())).await.unwrap();
        value.map(|value| value.to_string())
    }

    async fn save_all(self, portion: Portion<String>) -> Result<(), &'static str> {
        self.portions.fetch_add(1, Ordering::SeqCst);
        if self.is_down.load(Ordering::SeqCst) || portion.iter().any(|(key, _)| key == "unwanted") {
            return Err("the source is down, or doesn't want it");
        }
        let mut values = self.values.lock();
        for (key, value) in portion {
            let key = String::from_utf8(key.to_vec()).unwrap();
            match value {
                Some(value) => drop(values.insert(key, value)),
                None => drop(values.remove(&key)),
            }
        }
        Ok(())
    }

    async fn has_one(&self, key: &str, value: &str) {
        self.has(&BTreeMap::from([(key.into(), value.into())])).await;
    }

    async fn has(&self, expected: &BTreeMap<String, String>) {
        let has_all = async || *self.values.lock() == *expected;
        poll::eventually(LIMIT, || format!("{:?}", self.values.lock()), has_all).await;
    }
}

#[test]
fn what_is_written_through_is_in_the_source_first_and_never_older_than_there() {
    play(async {
        let cluster = Cluster::start("near-through", &[]);
        let policy = Policy { soft_timeout: LIMIT, ..Policy::default() }; // the machine may be busy
        let options = Options { policy, ..options(&cluster) };
        let (near, other) = (cache(options.clone()).await, cache(options).await);
        let origin = Origin::default();
        let write = async |cache: &NearCache, value: &str, pause| {
            cache.write_through("k", value.to_owned(), origin.clone().save("k", value, pause)).await
        };
        assert_eq!(write(&near, "one", Duration::ZERO).await, Ok(Sent::Now));
        assert_eq!(near.read("k").await, Ok((Some("one".into()), Source::Near)));
        assert_eq!(origin.read(&other, "k").await.as_deref(), Some("one"));
        assert_eq!(origin.loads.load(Ordering::SeqCst), 0, "the cluster has it");
        // Of two who write at once the source knows the last one. The first to write there is the last to be told so.
        let late = async {
            origin.has_one("k", "two").await;
            write(&other, "three", Duration::ZERO).await
        };
        let (two, three) = futures::join!(write(&near, "two", MOMENT), late);
        assert_eq!((two, three), (Ok(Sent::Now), Ok(Sent::Now)));
        in_step(&near).await;
        in_step(&other).await;
        for cache in [&near, &other] {
            assert_eq!(origin.read(cache, "k").await.as_deref(), Some("three"));
        }
        // Nobody knows what a source has done that fails, or that nobody waits for.
        tokio::select! {
            done = write(&near, "four", LIMIT) => panic!("{done:?}"),
            () = origin.has_one("k", "four") => {}
        }
        until("the old value goes", async || origin.read(&other, "k").await.as_deref() == Some("four")).await;
        origin.is_down.store(true, Ordering::SeqCst);
        let error = write(&near, "five", Duration::ZERO).await.unwrap_err();
        assert!(matches!(error, Error::Source(_)) && !error.is_certain(), "{error}");
        assert_eq!(near.get("k").await, Ok(None), "nothing is kept");
    });
}

fn text(n: usize) -> String {
    n.to_string()
}

async fn read(behind: &WriteBehind, origin: &Origin, key: &str) -> Option<String> {
    let value = behind.get_or_load(key, |_| origin.clone().load(key.to_owned())).await.unwrap();
    value.map(|value| value.to_string())
}

#[test]
fn what_is_written_behind_reaches_the_source_whoever_dies() {
    play(async {
        let mut cluster = Cluster::start("near-written-behind", &[]);
        let (near, other) = (cache(options(&cluster)).await, cache(options(&cluster)).await);
        let (views, elsewhere, origin) =
            (near.write_behind("views"), other.write_behind("views"), Origin::default());
        origin.values.lock().extend([("7".into(), "old".into()), ("gone".into(), "old".into())]);
        for round in 0..3 {
            let puts = (0..300).map(|n| views.put(text(n), text(n + round)));
            join_all(puts).await.into_iter().for_each(|put| put.unwrap());
        }
        views.remove("gone").await.unwrap();
        views.put("unwanted", "v".to_owned()).await.unwrap();
        let expected: BTreeMap<String, String> = (0..300).map(|n| (text(n), text(n + 2))).collect();
        // Everybody reads it, also if the cluster has forgotten the value. The source has an old one.
        assert_eq!(read(&elsewhere, &origin, "7").await.as_deref(), Some("9"));
        for key in ["7", "gone"] {
            assert!(other.del(views.key(key)).await.unwrap());
        }
        assert_eq!(read(&elsewhere, &origin, "7").await.as_deref(), Some("9"));
        assert_eq!(read(&elsewhere, &origin, "gone").await, None);
        assert_eq!(origin.loads.load(Ordering::SeqCst), 0);
        // A worker whose source is down, and that dies with a portion in hand: another one goes on when its time is over.
        origin.is_down.store(true, Ordering::SeqCst);
        let run = |behind: &WriteBehind| {
            let (behind, origin) = (behind.clone(), origin.clone());
            tokio::spawn(async move { behind.run(|portion| origin.clone().save_all(portion)).await })
        };
        let dying = run(&views);
        until("two portions are stored", async || origin.portions.load(Ordering::SeqCst) >= 2).await;
        dying.abort();
        origin.is_down.store(false, Ordering::SeqCst);
        (0..16).for_each(|n| drop(cluster.ask(&["DEL", &format!("{{views:{n}}}worker")]))); // rather than to wait for it
        let others = [run(&elsewhere), run(&elsewhere)];
        origin.has(&expected).await;
        // Values that follow each other fast, also while a node dies: the last one wins.
        for n in 0..500 {
            if n == 100 {
                cluster.kill(1);
            }
            while let Err(error) = views.put("7", text(n)).await {
                assert!(!error.is_certain(), "{error}");
            }
        }
        let expected = BTreeMap::from_iter(expected.into_iter().chain([("7".into(), "499".into())]));
        origin.has(&expected).await;
        others.iter().for_each(|worker| worker.abort());
    });
}

#[test]
fn a_worker_that_was_away_while_another_one_stored_something_newer_has_that_stored_again() {
    overtake("near-two-workers", Some("new"));
    overtake("near-two-workers-remove", None); // nor does a removed record come back
}

/// Has a worker store a value while another one stores what came after it; none: a removal.
fn overtake(name: &str, newer: Option<&str>) {
    play(async {
        let cluster = Cluster::start(name, &[]);
        let policy = Policy { ttl: MOMENT, absent_ttl: MOMENT, ..Policy::default() };
        let near = cache(Options { policy, ..options(&cluster) }).await;
        let (views, origin) = (near.write_behind("views"), Origin::default());
        let key = String::from_utf8(views.key("k").to_vec()).unwrap();
        let (queue, is_released) =
            (key.strip_suffix(":k").unwrap().to_owned(), Arc::new(AtomicBool::new(false)));
        views.put("k", "old".to_owned()).await.unwrap();
        let worker = {
            let (views, origin, is_released) = (views.clone(), origin.clone(), is_released.clone());
            tokio::spawn(async move {
                let store = |portion| async {
                    origin.portions.fetch_add(1, Ordering::SeqCst);
                    while !is_released.load(Ordering::SeqCst) {
                        sleep(Duration::from_millis(5)).await;
                    }
                    origin.clone().save_all(portion).await
                };
                views.run(store).await
            })
        };
        until("something is stored", async || origin.portions.load(Ordering::SeqCst) > 0).await;
        // Its lease is gone, and another one has taken the next value from the queue and stored it.
        match newer {
            Some(value) => views.put("k", value.to_owned()).await.unwrap(),
            None => views.remove("k").await.unwrap(),
        }
        cluster.ask(&["SET", &format!("{queue}worker"), "another"]);
        cluster.ask(&["HDEL", &queue, "k"]);
        sleep(2 * MOMENT).await;
        is_released.store(true, Ordering::SeqCst);
        origin.has_one("k", "old").await;
        until("they leave it alone", async || cluster.ask(&["GET", &format!("{queue}worker")]) == "nobody")
            .await;
        cluster.ask(&["DEL", &format!("{queue}worker")]); // rather than to wait
        origin.has(&newer.map(|value| ("k".into(), value.into())).into_iter().collect()).await;
        worker.abort();
    });
}

#[test]
fn a_write_that_the_cluster_refuses_leaves_source_and_cluster_equal() {
    play(async {
        let cluster = Cluster::start("near-refused", &[]);
        let near = cache(options(&cluster)).await;
        let limit = |bytes| {
            cluster.ports.iter().for_each(|port| drop(ask(*port, &["CONFIG", "SET", "maxmemory", bytes])));
        };
        // What waits for the source still gets there.
        let (views, origin) = (near.write_behind("views"), Origin::default());
        views.put("k", "one".to_owned()).await.unwrap();
        near.put("plain", "one".to_owned()).await.unwrap();
        limit("1");
        for _ in 0..2 {
            let error = views.put("k", "two".to_owned()).await.unwrap_err();
            assert!(matches!(error, Error::Refused(_)), "{error}");
        }
        let worker = {
            let (views, origin) = (views.clone(), origin.clone());
            tokio::spawn(async move { views.run(|portion| origin.clone().save_all(portion)).await })
        };
        origin.has_one("k", "one").await;
        assert_eq!(near.get(views.key("k")).await, Ok(Some("one".into())));
        // What waits for the cluster is older than what was refused behind it: whoever wants the key loads it.
        assert_eq!(near.put("plain", "two".to_owned()).now_or_never(), None, "nobody waits for the answer");
        let error = near.put("plain", "three".to_owned()).await.unwrap_err();
        assert!(matches!(error, Error::Refused(_)), "{error}");
        until("nothing waits", async || near.stats().waiting == 0).await;
        assert_eq!(near.get("plain").await, Ok(None));
        worker.abort();
    });
}

#[test]
fn when_too_much_waits_for_the_source_the_writer_is_told() {
    play(async {
        let cluster = Cluster::start("near-full", &[]);
        let near = cache(options(&cluster)).await;
        let views = near.write_behind("views");
        let key = String::from_utf8(views.key("a").to_vec()).unwrap();
        let queue = key.strip_suffix(":a").unwrap();
        let fill = "for n = 1, 9999 do redis.call('hset', KEYS[1], 'other:' .. n, 'v') end";
        cluster.ask(&["EVAL", fill, "1", queue]);
        views.put("a", "one".to_owned()).await.unwrap();
        let in_queue =
            (0..).map(|n| format!("b{n}")).find(|name| views.key(name).starts_with(queue.as_bytes()));
        let error = views.put(in_queue.clone().unwrap(), "v".to_owned()).await.unwrap_err();
        assert!(matches!(error, Error::Refused(_)) && error.is_certain(), "{error}");
        assert_eq!(near.get(views.key(in_queue.unwrap())).await, Ok(None), "nothing was done");
        views.put("a", "two".to_owned()).await.unwrap();
        assert_eq!(near.read(&key).await, Ok((Some("two".into()), Source::Near)));
    });
}
