//! A cache that nobody reads, or that has no room, does not follow the stream.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures::future::join_all;
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::events::Event;
use slotcast_near_cache::options::{Login, Options};
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use slotcast_near_cache::recovery::Bounds;
use tokio::time::{sleep, timeout};

use crate::near_cache::absences::{Lines, until};
use crate::near_cache::reads::options;
use crate::near_cache::tap::Tap;
use crate::near_cache::{Line, play};
use crate::nodes::{Cluster, LIMIT};

/// In two shards.
const KEYS: [&str; 2] = ["{a}changed", "{b}kept"];
/// The longest that a read waits for a suspended stream.
const CATCH_UP: Duration = Duration::from_secs(1);

/// It holds both keys. Only a suspension keeps it from serving them: no proof gets too old within the test.
async fn filled(options: Options) -> NearCache {
    let policy = Policy { soft_timeout: LIMIT, ..options.policy };
    let cache = NearCache::connect(Options { max_staleness: 10 * LIMIT, policy, ..options }).await.unwrap();
    for key in KEYS {
        until("it is a hit", async || cache.read(key).await.unwrap().1 == Source::Near).await;
    }
    cache
}

fn is_suspended(cache: &NearCache) -> bool {
    let stats = cache.stats();
    stats.subscriptions > 0 && stats.streams == 0
}

async fn load(cache: &NearCache, key: &str) -> (String, Source) {
    let loader = |_| async { Ok::<_, Infallible>(Some("loaded".to_owned())) };
    let (value, source) = cache.read_or_load(key, loader).await.unwrap();
    (value.unwrap().to_string(), source)
}

/// The first read after a suspension is a hit, unless the machine is too slow for that.
async fn assert_waits_for_a_hit(read: impl Future<Output = Source>) {
    let begun = Instant::now();
    let source = read.await;
    assert!(source == Source::Near || begun.elapsed() >= CATCH_UP, "{source:?}");
}

/// Caches that are not read from now on, or only with hits, and yet need the stream.
async fn depending(cluster: &Cluster) -> [NearCache; 4] {
    let stale = Options { policy: Policy { stale_for: LIMIT, ..Policy::default() }, ..options(cluster) };
    let watched = filled(options(cluster)).await;
    assert!(watched.stats().entries > 0 && !watched.cursors().is_empty());
    let busy = filled(options(cluster)).await;
    let reader = busy.clone();
    tokio::spawn(async move {
        while reader.get(KEYS[1]).await.is_ok() {
            sleep(Duration::from_millis(200)).await;
        }
    });
    let loading = filled(options(cluster)).await;
    let endless = |_| std::future::pending::<Result<Option<String>, Infallible>>();
    assert!(timeout(Duration::from_millis(1), loading.get_or_load("slow", endless)).await.is_err());
    [filled(stale).await, watched, busy, loading]
}

#[test]
fn an_idle_cache_is_silent_and_catches_up_before_it_serves_again() {
    play(async {
        let cluster = Cluster::start("near-idle", &[]);
        KEYS.iter().for_each(|key| assert_eq!(cluster.ask(&["SET", key, "old"]), "+OK"));
        let depending = depending(&cluster).await;
        let listening = filled(options(&cluster)).await;
        let _listener = listening.events();
        let tap = Tap::default();
        let (lines, behind_lines) = Lines::to(&cluster);
        let cut = filled(behind_lines).await;
        cluster.ask(&["ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-invalidations|confirm"]);
        let login = Some(Login { user: "app".into(), password: "secret".into() });
        let limited_tap = Tap::default();
        let limited = filled(limited_tap.around(Options { login, ..options(&cluster) })).await;
        let idle = join_all([(); 5].map(|()| filled(tap.around(options(&cluster))))).await;
        idle[0].scope("shop").key("key").await.unwrap();
        until("they are suspended", async || idle.iter().chain([&cut, &limited]).all(is_suspended)).await;
        until("the nodes know", async || tap.count("UNSUBSCRIBE") >= idle.len()).await;
        until("nothing passes", async || {
            tap.take();
            sleep(Duration::from_millis(500)).await;
            tap.take().is_empty()
        })
        .await;
        assert!(!depending.iter().chain([&listening]).any(is_suspended));

        cluster.ask(&["SET", KEYS[0], "new"]);
        // A cache catches up with the replica that it follows, which may lag.
        cluster.has_equal_copies();
        let before = idle[0].stats();
        assert_waits_for_a_hit(async { idle[0].read(KEYS[1]).await.unwrap().1 }).await;
        assert_eq!((idle[0].stats().misses, idle[0].stats().flushed), (before.misses, before.flushed));
        assert_waits_for_a_hit(async { load(&idle[1], KEYS[1]).await.1 }).await;
        assert_eq!(load(&idle[2], KEYS[0]).await.0, "new");
        assert_eq!(idle[3].mget(KEYS).await.unwrap(), [Some("new".into()), Some("old".into())]);
        assert_eq!(idle[0].get(KEYS[0]).await.unwrap().unwrap(), "new");

        limited_tap.take();
        assert_waits_for_a_hit(async { limited.read(KEYS[1]).await.unwrap().1 }).await;
        until("it still names its database", async || limited_tap.count("DB") > 0).await;

        let mut events = idle[4].events();
        cluster.ask(&["SET", "later", "v"]);
        let is_later = |event| matches!(event, Event::Changed { keys, .. } if keys.contains(&"later".into()));
        while !is_later(timeout(LIMIT, events.next()).await.unwrap().unwrap()) {}

        lines.set(Line::Cut).await;
        assert!(timeout(CATCH_UP * 5 / 4, cut.read(KEYS[0])).await.is_err(), "it has not caught up");
        lines.set(Line::Open).await;
        let misses = cut.stats().misses;
        until("it is a hit again", async || cut.read(KEYS[1]).await.unwrap().1 == Source::Near).await;
        assert_eq!(cut.stats().misses, misses);
    });
}

#[test]
fn a_cache_without_room_follows_only_for_its_deferred_writes() {
    play(async {
        let cluster = Cluster::start("near-no-room", &[]);
        let tap = Tap::default();
        let recovery = Bounds { max_intents: 0, ..Bounds::default() };
        let bare = tap.around(Options { max_entries: 0, recovery, ..options(&cluster) });
        let bare = NearCache::connect(bare).await.unwrap();
        let (lines, behind_lines) = Lines::to(&cluster);
        let deferring = Options { max_entries: 0, timeout: Duration::from_secs(2), ..behind_lines };
        let deferring = NearCache::connect(deferring).await.unwrap();
        until("it has its positions", async || is_suspended(&deferring)).await;
        let subscriptions = deferring.stats().subscriptions;
        bare.put("key", "put".to_owned()).await.unwrap();
        for cache in [&bare, &deferring] {
            cache.set("key", "set", None).await.unwrap();
            assert_eq!(cache.get("key").await.unwrap().unwrap(), "set");
            assert!(cache.del("key").await.unwrap());
        }
        assert_eq!((tap.count("SUBSCRIBE"), deferring.stats().subscriptions), (0, subscriptions));

        lines.set(Line::Cut).await;
        assert_eq!(deferring.put("deferred", "v".to_owned()).await, Ok(Sent::Later));
        lines.set(Line::Open).await;
        until("it is written", async || cluster.ask(&["GET", "deferred"]) == "v").await;
    });
}
