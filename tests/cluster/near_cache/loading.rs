//! Values that the near cache has loaded: once for all who want them, behind those who have something to go on with, and
//! served past their time while there is nothing newer to be had.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::content::Json;
use slotcast_near_cache::error::Error;
use slotcast_near_cache::events::{Event, Listener};
use slotcast_near_cache::loading::Load;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use slotcast_testkit::poll;
use tokio::time::{sleep, timeout};

use crate::near_cache::absences::until;
use crate::near_cache::play;
use crate::near_cache::reads::{self, cache, in_step};
use crate::nodes::{Cluster, LIMIT};

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A busy machine's cluster may take a while to answer; nobody is to go without it for that.
fn options(cluster: &Cluster) -> Options {
    let policy = Policy { soft_timeout: LIMIT, ..Policy::default() };
    Options { policy, ..reads::options(cluster) }
}

/// Until a value comes from here.
async fn from_here(cache: &NearCache, key: &str) {
    let is_near = async || cache.read(key).await.unwrap().1 == Source::Near;
    poll::eventually(LIMIT, || format!("it comes from here: {:?}", cache.stats()), is_near).await;
}

/// Where products are, slowly.
#[derive(Clone, Default)]
struct Origin {
    loads: Arc<AtomicUsize>,
    is_down: Arc<AtomicBool>,
    /// It brings nothing until this is over.
    hesitates: Arc<AtomicBool>,
}

type Product = Json<Vec<usize>>;

impl Origin {
    /// The how-manieth load this is.
    async fn load(self) -> Result<Option<Product>, &'static str> {
        sleep(ms(50)).await;
        while self.hesitates.load(Ordering::SeqCst) {
            sleep(ms(5)).await;
        }
        let number = self.loads.fetch_add(1, Ordering::SeqCst) + 1;
        if self.is_down.load(Ordering::SeqCst) {
            Err("the source is down")
        } else {
            Ok(Some(Json(vec![number])))
        }
    }

    async fn read(&self, cache: &NearCache, key: &str) -> Result<(usize, Source), Error> {
        let own = self.clone();
        let (value, source) = cache.read_or_load(key, move |_| own.load()).await?;
        Ok((value.unwrap()[0], source))
    }

    /// Until what was loaded last is kept.
    async fn kept(&self, cache: &NearCache, key: &str) -> usize {
        let begun = Instant::now();
        loop {
            match self.read(cache, key).await.unwrap() {
                (value, Source::Near) => return value,
                _ => assert!(begun.elapsed() < LIMIT, "it isn't kept: {:?}", cache.stats()),
            }
            sleep(ms(1)).await;
        }
    }

    fn loads(&self) -> usize {
        self.loads.load(Ordering::SeqCst)
    }
}

#[test]
fn of_many_who_want_what_nobody_has_one_loads_it() {
    play(async {
        let cluster = Cluster::start("near-load", &[]);
        let (near, other) = (cache(options(&cluster)).await, cache(options(&cluster)).await);
        let origin = Origin::default();
        let all = join_all((0..50).map(|_| origin.read(&near, "product:1"))).await;
        assert!(all.iter().all(|read| *read == Ok((1, Source::Loader))), "{all:?}");
        assert_eq!((origin.loads(), near.stats().loads), (1, 1));
        assert_eq!(origin.kept(&near, "product:1").await, 1);
        let shared =
            async || near.get_or_load("product:1", |_| Origin::default().load()).await.unwrap().unwrap();
        assert!(Arc::ptr_eq(&shared().await, &shared().await), "decoded once");
        assert_eq!(origin.read(&near, "product:1").await, Ok((1, Source::Near)));
        assert_eq!(origin.read(&other, "product:1").await, Ok((1, Source::Cluster)));
        // That there is none is known to all.
        let none = async |_: Load| Ok::<Option<String>, Infallible>(None);
        assert_eq!(near.read_or_load("product:2", none).await, Ok((None, Source::Loader)));
        while near.read_or_load("product:2", none).await != Ok((None, Source::Near)) {
            sleep(ms(1)).await;
        }
        assert_eq!(other.read_or_load("product:2", none).await, Ok((None, Source::Cluster)));
        // Another version of the application has kept something else there.
        other.set("product:3", "no JSON", None).await.unwrap();
        assert_eq!(origin.read(&near, "product:3").await, Ok((2, Source::Loader)));
    });
}

#[test]
fn who_has_something_to_go_on_with_does_not_wait_for_the_source() {
    play(async {
        let cluster = Cluster::start("near-behind", &[]);
        let near = cache(options(&cluster)).await;
        let policy = Policy { jitter: 0.0, ..options(&cluster).policy };
        let eager = near.with(Policy { ttl: ms(2000), refresh_at: 0.1, ..policy.clone() });
        let origin = Origin::default();
        assert_eq!(origin.kept(&eager, "eager").await, 1);
        let (begun, mut last) = (Instant::now(), 1);
        while last < 5 {
            let (value, source) = origin.read(&eager, "eager").await.unwrap();
            assert!(value >= last && begun.elapsed() < LIMIT);
            // A renewal's invalidation may overtake its reply; between the two the value comes from the cluster.
            assert!(
                matches!(source, Source::Near | Source::Cluster),
                "it is renewed before its time is over"
            );
            last = value;
            sleep(ms(5)).await;
        }
        // Without that it is loaded when its time is over; who is there then gets the old one if the source is slow.
        let patient =
            Policy { ttl: ms(1500), refresh_at: 1.0, stale_for: LIMIT, soft_timeout: ms(1000), ..policy };
        let (origin, patient) = (Origin::default(), near.with(patient));
        assert_eq!(origin.kept(&patient, "late").await, 1);
        sleep(ms(1500)).await;
        origin.hesitates.store(true, Ordering::SeqCst);
        assert_eq!(origin.read(&patient, "late").await, Ok((1, Source::Stale)));
        origin.hesitates.store(false, Ordering::SeqCst);
        let last = origin.kept(&patient, "late").await;
        assert!(last >= 2, "the load has gone on");
        // A source that fails is spared for a while.
        origin.is_down.store(true, Ordering::SeqCst);
        sleep(ms(1500)).await;
        let begun = Instant::now();
        while begun.elapsed() < ms(500) {
            assert_eq!(origin.read(&patient, "late").await, Ok((last, Source::Stale)));
            sleep(ms(1)).await;
        }
        assert_eq!(origin.loads(), last + 1);
        let error = origin.read(&patient, "never").await.unwrap_err();
        assert_eq!(error.to_string(), "it could not be loaded: the source is down");
        // What the loader says about its value counts.
        let short = async |load: Load| {
            load.set_ttl(Duration::ZERO);
            Ok::<_, Infallible>(Some("v".to_owned()))
        };
        for _ in 0..2 {
            assert_eq!(near.read_or_load("not kept", short).await.unwrap().1, Source::Loader);
        }
    });
}

/// Of the next load of a key that ends: whether it was a refresh, and why it has failed.
async fn next_load(events: &mut Listener, of: &str) -> (bool, Option<Error>) {
    loop {
        match timeout(LIMIT, events.next()).await.expect("a load ends").expect("the cache is there") {
            Event::Loaded { key, is_refresh, error } if key == of => return (is_refresh, error),
            _ => {}
        }
    }
}

#[test]
fn a_load_goes_on_behind_the_hard_timeout_and_each_one_is_told() {
    play(async {
        let cluster = Cluster::start("near-hard", &[]);
        let (near, other) = (cache(options(&cluster)).await, cache(options(&cluster)).await);
        let hasty = near.with(Policy { hard_timeout: ms(20), ..options(&cluster).policy });
        let (origin, mut events) = (Origin::default(), near.events());
        origin.hesitates.store(true, Ordering::SeqCst);
        for _ in 0..2 {
            let read = timeout(LIMIT, origin.read(&hasty, "slow")).await.expect("it gives up");
            assert!(matches!(read, Err(Error::Unserved(_))), "{read:?}");
        }
        origin.hesitates.store(false, Ordering::SeqCst);
        assert_eq!(next_load(&mut events, "slow").await, (false, None));
        assert_eq!(origin.read(&other, "slow").await, Ok((1, Source::Cluster)));
        assert_eq!((origin.kept(&near, "slow").await, near.stats().loads), (1, 1));
        // For this one all is due at once.
        let eager = near.with(Policy { refresh_at: 0.0, ..options(&cluster).policy });
        assert_eq!(origin.kept(&eager, "slow").await, 1);
        assert_eq!(next_load(&mut events, "slow").await, (true, None));
        origin.is_down.store(true, Ordering::SeqCst);
        assert_eq!(origin.kept(&eager, "slow").await, 2);
        assert!(matches!(next_load(&mut events, "slow").await, (true, Some(Error::Source(_)))));
    });
}

#[test]
fn while_the_cluster_is_away_what_is_here_is_served_at_once() {
    play(async {
        let cluster = Cluster::start("near-away", &[]);
        let policy = Policy { stale_for: LIMIT, ..Policy::default() };
        let near = cache(Options { policy, max_staleness: ms(300), ..options(&cluster) }).await;
        let origin = Origin::default();
        near.set("plain", "v", None).await.unwrap();
        assert_eq!(origin.kept(&near, "loaded").await, 1);
        from_here(&near, "plain").await;
        (0..3).for_each(|n| cluster.signal(n, "STOP"));
        sleep(ms(700)).await;
        let (mut times, begun) = (Vec::new(), Instant::now());
        while begun.elapsed() < ms(2000) {
            let asked = Instant::now();
            let read = near.read("plain").await.unwrap();
            times.push(asked.elapsed());
            assert_eq!(read, (Some("v".into()), Source::Stale));
            assert_eq!(origin.read(&near, "loaded").await, Ok((1, Source::Stale)));
            sleep(ms(1)).await;
        }
        times.sort();
        println!(
            "away: {} reads, median {:?}, longest {:?}",
            times.len(),
            times[times.len() / 2],
            times.last()
        );
        assert!(times[times.len() / 2] < ms(1), "at once");
        assert_eq!(
            near.read_many(["plain", "plain"]).await.unwrap(),
            vec![(Some("v".into()), Source::Stale); 2]
        );
        // What isn't here is loaded without the cluster.
        assert_eq!(origin.read(&near, "new").await, Ok((2, Source::Loader)));
        (0..3).for_each(|n| cluster.signal(n, "CONT"));
        from_here(&near, "plain").await;
    });
}

/// What a slow loader brings is not written over what has changed meanwhile, whoever has changed it.
#[test]
fn nothing_old_comes_back() {
    play(async {
        let cluster = Cluster::start("near-old", &[]);
        let (near, other) = (cache(options(&cluster)).await, cache(options(&cluster)).await);
        for (round, is_there) in [false, true].into_iter().enumerate() {
            let key = format!("product:{round}");
            if is_there {
                other.set(&key, "not JSON, so it is loaded anew", None).await.unwrap();
            }
            let (writer, written) = (other.clone(), key.clone());
            let overtaken = |_: Load| async move {
                writer.set(&written, "\"new\"", None).await.unwrap();
                Ok::<_, Infallible>(Some(Json("old".to_owned())))
            };
            let load = async |_: Load| Ok::<_, Infallible>(Some(Json("old".to_owned())));
            let loaded = near.read_or_load(&key, overtaken).await;
            assert_eq!(loaded.unwrap(), (Some(Arc::new(Json("old".to_owned()))), Source::Loader));
            in_step(&near).await;
            let begun = Instant::now();
            while begun.elapsed() < ms(300) {
                let read = near.read_or_load(&key, load).await.unwrap().0.unwrap();
                assert_eq!(
                    (read.as_str(), &other.get(&key).await.unwrap().unwrap()[..]),
                    ("new", &b"\"new\""[..])
                );
                sleep(ms(10)).await;
            }
        }
        // Nor if somebody has only wanted it gone.
        let other = other.clone();
        let load = |_: Load| async move {
            assert_eq!(other.del("missing").await, Ok(false));
            Ok::<_, Infallible>(Some("old".to_owned()))
        };
        assert_eq!(near.read_or_load("missing", load).await.unwrap().1, Source::Loader);
        sleep(ms(100)).await;
        assert_eq!(near.get("missing").await, Ok(None));
    });
}

#[test]
fn of_all_processes_one_loads_what_nobody_has() {
    play(async {
        let cluster = Cluster::start("near-lease", &[]);
        let (mut caches, origin) = (Vec::new(), Origin::default());
        for _ in 0..4 {
            let policy = Policy { lease: LIMIT, hard_timeout: LIMIT, ..options(&cluster).policy };
            caches.push(cache(Options { policy, ..options(&cluster) }).await);
        }
        for round in 1..=10 {
            let key = format!("product:{round}");
            let begun = Instant::now();
            let readers = caches.iter().flat_map(|cache| (0..50).map(|_| origin.read(cache, &key)));
            for read in join_all(readers).await {
                assert_eq!(read.unwrap().0, round);
            }
            assert_eq!(origin.loads(), round);
            println!("4 processes, 50 readers each: 1 load, {:?}", begun.elapsed());
        }
        // One whose loader fails lets the next one try.
        origin.is_down.store(true, Ordering::SeqCst);
        let reads = join_all(caches.iter().map(|cache| origin.read(cache, "never"))).await;
        assert!(reads.iter().all(Result::is_err));
        assert_eq!(origin.loads(), 14);
    });
}

#[test]
fn what_cannot_be_written_is_written_later_or_left_to_the_source() {
    play(async {
        let cluster = Cluster::start("near-later", &[]);
        let policy = Policy { stale_for: LIMIT, ..Policy::default() };
        let options = Options { policy, max_staleness: ms(300), timeout: ms(2000), ..options(&cluster) };
        let (near, other) = (cache(options.clone()).await, cache(options).await);
        for key in ["kept", "gone", "both"] {
            assert_eq!(near.put(key, "first".to_owned()).await, Ok(Sent::Now));
        }
        (0..3).for_each(|n| cluster.signal(n, "STOP"));
        let text = |text: &'static str| Some(text.into());
        assert_eq!(near.put("kept", "second".to_owned()).await, Ok(Sent::Later));
        assert_eq!(near.remove("gone").await, Ok(Sent::Later));
        assert_eq!(near.put("both", "one".to_owned()).await, Ok(Sent::Later));
        assert_eq!(other.put("both", "two".to_owned()).await, Ok(Sent::Later));
        assert_eq!(near.read("kept").await, Ok((text("second"), Source::Stale)), "one reads one's own");
        assert_eq!((near.stats().waiting, other.stats().waiting), (3, 1));
        (0..3).for_each(|n| cluster.signal(n, "CONT"));
        until("nothing waits", async || near.stats().waiting + other.stats().waiting == 0).await;
        in_step(&near).await;
        in_step(&other).await;
        for cache in [&near, &other] {
            assert_eq!(cache.get("kept").await, Ok(text("second")), "{:?}", near.stats());
            assert_eq!(cache.get("gone").await, Ok(None));
        }
        // Whose is newer only the source knows.
        let load = async |_: Load| Ok::<_, Infallible>(Some("newest".to_owned()));
        assert_eq!((near.get("both").await, other.get("both").await), (Ok(None), Ok(None)));
        assert_eq!(near.get_or_load("both", load).await.unwrap().as_deref(), Some(&"newest".to_owned()));
    });
}

#[test]
fn what_is_in_a_scope_goes_together_and_is_loaded_anew_everywhere() {
    play(async {
        let cluster = Cluster::start("near-scope", &[]);
        let (near, other) = (cache(options(&cluster)).await, cache(options(&cluster)).await);
        let origin = Origin::default();
        let read = async |cache: &NearCache, key: &str| {
            let key = cache.scope("brand:7").key(key).await.unwrap();
            origin.kept(cache, std::str::from_utf8(&key).unwrap()).await
        };
        for (n, key) in ["a", "b"].into_iter().enumerate() {
            assert_eq!((read(&near, key).await, read(&other, key).await), (n + 1, n + 1));
        }
        assert_eq!(other.scope("brand:7").clear().await, Ok(Sent::Now));
        in_step(&near).await;
        assert_eq!((read(&other, "a").await, read(&near, "a").await, read(&near, "b").await), (3, 3, 4));
        let tagged = async |cache: &NearCache, key: &str, tags: &[&str]| {
            let key = cache.scope("shop").tagged(key, tags).await.unwrap();
            origin.kept(cache, std::str::from_utf8(&key).unwrap()).await
        };
        let both = async || {
            in_step(&near).await;
            (tagged(&near, "a", &["red", "sale"]).await, tagged(&near, "b", &["red"]).await)
        };
        assert_eq!(both().await, (5, 6));
        // New words are written behind.
        for word in ["shop", "shop:tag:red", "shop:tag:sale"] {
            let written = async {
                while other.get(word).await.unwrap().is_none() {
                    sleep(ms(1)).await;
                }
            };
            timeout(LIMIT, written).await.expect("the cluster gets it");
        }
        assert_eq!(tagged(&other, "a", &["sale", "red", "sale"]).await, 5, "in any order");
        for (tag, expected) in [("sale", (7, 6)), ("red", (8, 9))] {
            assert_eq!(other.scope("shop").remove_by_tag(tag).await, Ok(Sent::Now));
            assert_eq!(both().await, expected);
        }
        assert_eq!(other.scope("shop").clear().await, Ok(Sent::Now));
        assert_eq!(both().await, (10, 11));
    });
}

#[test]
fn who_is_cut_off_clears_no_scope_for_the_others() {
    play(async {
        let cluster = Cluster::start("near-scope-away", &[]);
        let options = Options { max_staleness: ms(300), timeout: ms(2000), ..options(&cluster) };
        let (near, other) = (cache(options.clone()).await, cache(options.clone()).await);
        let key = async |cache: &NearCache, scope: &str| cache.scope(scope).key("a").await.unwrap();
        let (known, unknown) = (key(&near, "known").await, key(&other, "unknown").await);
        // New words are written behind, and a word that never gets there is nobody's.
        let are_there = || ["known", "unknown"].iter().all(|word| cluster.ask(&["EXISTS", word]) == ":1");
        let written = async {
            while !are_there() {
                sleep(ms(10)).await;
            }
        };
        timeout(LIMIT, written).await.expect("the cluster gets them");
        in_step(&near).await;
        assert_eq!(key(&near, "known").await, known);
        (0..3).for_each(|n| cluster.signal(n, "STOP"));
        sleep(ms(700)).await;
        for _ in 0..3 {
            assert_eq!(key(&near, "known").await, known, "it goes on with what it knows");
            assert_ne!(key(&near, "unknown").await, unknown, "and without, where it must");
        }
        (0..3).for_each(|n| cluster.signal(n, "CONT"));
        in_step(&near).await;
        in_step(&other).await;
        // Its stream may be back while its breaker is still open, and until that closes it invents words.
        let answered = async {
            while near.get("{unknown}absent").await.is_err() {
                sleep(ms(10)).await;
            }
        };
        timeout(LIMIT, answered).await.expect("the shard answers again");
        sleep(ms(300)).await;
        let fresh = cache(options).await;
        for cache in [&near, &other, &fresh] {
            assert_eq!(
                (key(cache, "known").await, key(cache, "unknown").await),
                (known.clone(), unknown.clone())
            );
        }
    });
}

#[test]
fn a_source_that_says_nothing_has_changed_has_not_to_bring_it_again() {
    play(async {
        let cluster = Cluster::start("near-unchanged", &[]);
        let policy = Policy {
            ttl: ms(100),
            jitter: 0.0,
            refresh_at: 1.0,
            stale_for: LIMIT,
            soft_timeout: LIMIT,
            ..Policy::default()
        };
        let (near, other) = (
            cache(options(&cluster)).await.with(policy.clone()),
            cache(options(&cluster)).await.with(policy),
        );
        // What there is, and whether it has changed since.
        let load = async |load: Load| match load.before::<String>() {
            None => Ok::<_, Infallible>(Some("page".to_owned())),
            Some(before) if *before == "page" => Ok(load.unchanged()),
            Some(before) => panic!("{before}"),
        };
        let text = Some(Arc::new("page".to_owned()));
        assert_eq!(near.read_or_load("page", load).await, Ok((text.clone(), Source::Loader)));
        for cache in [&near, &other, &near] {
            sleep(ms(150)).await; // its time is over
            assert_eq!(cache.read_or_load("page", load).await, Ok((text.clone(), Source::Loader)));
            let begun = Instant::now();
            while cache.read_or_load("page", load).await.unwrap().1 != Source::Near {
                assert!(begun.elapsed() < LIMIT, "it isn't kept anew");
            }
        }
        let nothing = async |load: Load| Ok::<Option<String>, Infallible>(load.unchanged());
        let error = near.read_or_load("never", nothing).await.unwrap_err();
        assert!(matches!(error, Error::Source(_)), "{error}");
    });
}

#[test]
fn when_too_much_is_being_loaded_who_has_something_gets_that() {
    const MOST: usize = 16_384;
    play(async {
        let cluster = Cluster::start("near-too-much", &[]);
        let policy = Policy { ttl: ms(500), refresh_at: 1.0, stale_for: LIMIT, ..Policy::default() };
        let near = cache(options(&cluster)).await.with(policy);
        let origin = Origin::default();
        let old = origin.kept(&near, "old").await;
        sleep(ms(500)).await; // its time is over
        let forever = async |_: Load| std::future::pending::<Result<Option<Product>, Infallible>>().await;
        let mut waiting: Vec<_> = (0..MOST)
            .map(|n| Box::pin(near.read_or_load::<Product, _, _>(format!("k:{n}"), forever)))
            .collect();
        waiting.iter_mut().for_each(|one| assert!(futures::FutureExt::now_or_never(one).is_none()));
        assert_eq!(origin.read(&near, "old").await, Ok((old, Source::Stale)));
        let error = origin.read(&near, "new").await.unwrap_err();
        assert!(matches!(error, Error::Unserved(_)), "{error}");
    });
}

#[test]
fn what_is_outside_the_prefixes_is_loaded_and_not_kept_here() {
    play(async {
        let cluster = Cluster::start("near-outside", &[]);
        let prefixes = vec!["near:".into()];
        let timeout = ms(2000);
        let near = cache(Options { prefixes, timeout, ..options(&cluster) }).await;
        let origin = Origin::default();
        for key in ["near:1", "far:1"] {
            assert_eq!(origin.read(&near, key).await.unwrap().1, Source::Loader);
        }
        assert_eq!(origin.kept(&near, "near:1").await, 1);
        until("the cluster has it", async || origin.read(&near, "far:1").await == Ok((2, Source::Cluster)))
            .await;
        let before = origin.loads();
        for _ in 0..10 {
            assert_eq!(origin.read(&near, "far:1").await, Ok((2, Source::Cluster)));
        }
        assert_eq!(origin.loads(), before);
        // Nobody would tell whether it has changed meanwhile, so it isn't written later.
        (0..3).for_each(|n| cluster.signal(n, "STOP"));
        assert_eq!(near.put("near:2", "v".to_owned()).await, Ok(Sent::Later));
        assert!(near.put("far:2", "v".to_owned()).await.is_err());
        (0..3).for_each(|n| cluster.signal(n, "CONT"));
    });
}
