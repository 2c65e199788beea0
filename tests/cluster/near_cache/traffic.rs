//! What a cache in use sends and hears, counted in requests.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use futures::{FutureExt, future};
use slotcast_near_cache::cache::Source;
use slotcast_near_cache::options::{Login, Options};
use slotcast_near_cache::write_behind::Portion;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::near_cache::absences::until;
use crate::near_cache::play;
use crate::near_cache::reads::{cache, in_step, options};
use crate::near_cache::tap::Tap;
use crate::nodes::{Cluster, LIMIT, reported_figure};

#[test]
fn hits_are_seldom_reported_until_the_cluster_evicts_keys_of_any_prefix() {
    play(async {
        let cluster =
            Cluster::start("near-quiet", &["--maxmemory", "4mb", "--maxmemory-policy", "allkeys-lru"]);
        let tap = Tap::default();
        let begun = Instant::now();
        let near = cache(tap.around(Options { prefixes: vec!["own:".into()], ..options(&cluster) })).await;
        let writer = cache(options(&cluster)).await;
        let keys = Vec::from_iter((0..100).map(|n| format!("own:{n}")));
        let read_all = async || {
            let loads = keys
                .iter()
                .map(|key| near.get_or_load(key, |_| async { Ok::<_, Infallible>(Some("v".to_owned())) }));
            try_join_all(loads).await.unwrap();
            sleep(Duration::from_millis(10)).await;
        };
        // Sixteen keys in four seconds.
        let quiet_reports = || 16 * (1 + begun.elapsed().as_secs() as usize / 4);
        while tap.count("inv-hb") < 20 {
            read_all().await;
        }
        assert!(tap.count("TOUCH") <= quiet_reports(), "{} reports", tap.count("TOUCH"));
        assert!(tap.count("CONFIRM") > 0 && tap.count("ACK") == 0);

        let mut fillers = (0..).map(|n| format!("filler:{n}"));
        while tap.count("TOUCH") < quiet_reports() + keys.len() {
            assert!(begun.elapsed() < LIMIT, "{} reports", tap.count("TOUCH"));
            let writes = fillers.by_ref().take(100).map(|key| writer.set(key, vec![b'x'; 2000], None));
            try_join_all(writes).await.unwrap();
            read_all().await;
        }
        assert!(cluster.ports.iter().any(|port| reported_figure(*port, "stats", "evicted_keys") > 0));
        assert!(!tap.take().contains("filler"));
    });
}

#[test]
fn a_cache_does_with_the_requests_of_earlier_releases() {
    play(async {
        let cluster = Cluster::start("near-basic", &[]);
        cluster.ask(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-invalidations|confirm"]);
        let login = Some(Login { user: "app".into(), password: "secret".into() });
        for (tap, login) in [(Tap::without(&["BURST", "CONFIRM"]), None), (Tap::default(), login)] {
            let near = cache(tap.around(Options { login, ..options(&cluster) })).await;
            let mut failures = near.failures();
            for value in ["first", "second"] {
                cluster.ask(&["SET", "key", value]);
                let hit = (Some(value.into()), Source::Near);
                until("it is a hit", async || near.read("key").await.unwrap() == hit).await;
                in_step(&near).await;
            }
            until("it acknowledges and reports", async || tap.count("ACK") > 0 && tap.count("TOUCH") > 0)
                .await;
            assert_eq!(failures.next().now_or_never(), None);
        }
    });
}

#[test]
fn concurrent_writes_of_one_key_share_their_round_trips_whatever_their_kinds() {
    play(async {
        let cluster = Cluster::start("near-overlap", &[]);
        let tap = Tap::default();
        let near = cache(tap.around(options(&cluster))).await;
        near.set("key", "first", None).await.unwrap();
        tap.take();
        let write = async |n: usize| match n % 6 {
            0 | 2 | 5 => Some(near.del("key").await.unwrap()),
            1 => near.put("key", n.to_string()).await.map(|_| None).unwrap(),
            3 => near.set("key", n.to_string(), None).await.map(|()| None).unwrap(),
            _ => near.remove("key").await.map(|_| None).unwrap(),
        };
        let found = Vec::from_iter(join_all((0..22).map(write)).await.into_iter().flatten());
        assert_eq!(found, [true, true, false, false, true, false, false, true, false, false, true]);
        assert_eq!(near.get("key").await.unwrap().unwrap(), "21");
        assert_eq!(cluster.ask(&["GET", "key"]), "21");
        assert_eq!(tap.count("VERSION"), 2, "the first write and the last");

        tap.take();
        let write = async |n: usize| match n % 2 {
            0 => near.put("key", format!("put {n}")).await,
            _ => near.write_through("key", format!("through {n}"), future::ok::<_, Infallible>(())).await,
        };
        try_join_all((0..21).map(write)).await.unwrap();
        assert_eq!(Vec::from_iter((0..21).filter(|n| tap.count(&format!("put {n}")) > 0)), [0, 20]);
        assert!(["put 20", "$-1"].contains(&cluster.ask(&["GET", "key"]).as_str()));
    });
}

#[test]
fn a_write_behind_worker_asks_only_for_queues_that_have_changed() {
    play(async {
        let cluster = Cluster::start("near-idle-worker", &[]);
        let tap = Tap::default();
        let near = cache(tap.around(Options { max_staleness: LIMIT, ..options(&cluster) })).await;
        let (source, mut stored) = mpsc::channel(1);
        let worker = near.write_behind("views");
        tokio::spawn(async move { worker.run(|portion: Portion<String>| source.send(portion)).await });
        until("it has seen all queues", async || tap.count("HKEYS") >= 16).await;
        let other = cache(options(&cluster)).await.write_behind("views");
        for value in ["1", "2", "3"] {
            other.put("key", value.to_owned()).await.unwrap();
            let portion = timeout(LIMIT, stored.recv()).await.unwrap().unwrap();
            assert_eq!(portion, [("key".into(), Some(value.to_owned()))]);
            until("it has left the queue", async || {
                let name = String::from_utf8(other.key("key").to_vec()).unwrap();
                cluster.ask(&["HLEN", name.trim_end_matches(":key")]) == ":0"
            })
            .await;
        }
        assert!(tap.count("HKEYS") < 2 * 16, "{} requests", tap.count("HKEYS"));
    });
}
