//! An outage piles nothing up: once a shard is known to be down, calls end at once, and other shards go on serving.

use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::error::Error;
use slotcast_near_cache::loading::Load;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use tokio::time::sleep;

use crate::near_cache::absences::{Lines, give_up, until};
use crate::near_cache::reads::{cache, options};
use crate::near_cache::{Line, play};
use crate::nodes::{Cluster, LIMIT, NODES, ask, is_arranged};

const TIMEOUT: Duration = Duration::from_millis(1500);
/// One in each shard.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];

fn fails_at_once<T>(call: impl Future<Output = Result<T, Error>>) -> bool {
    matches!(call.now_or_never(), Some(Err(Error::Unserved(_))))
}

async fn serves(near: &NearCache, key: &str) {
    until("it serves", async || near.set(key.to_owned(), "v", None).await.is_ok()).await;
}

#[test]
fn calls_end_at_once_while_the_cluster_is_cut_off_or_silent() {
    play(async {
        let cluster = Cluster::start("near-down", &[]);
        let outage = async |line: Line| {
            let (lines, options) = Lines::to(&cluster);
            let near = cache(Options { timeout: TIMEOUT, ..options }).await;
            let key = |name: &str| format!("{{{line:?}}}{name}");
            lines.set(line).await;
            until("reads fail at once", async || fails_at_once(near.get(key("read")))).await;
            assert!(fails_at_once(near.mget(&[key("one"), key("two")])));
            assert!(fails_at_once(near.set(key("failed"), "v", None)));
            assert_eq!(near.put(key("put"), "v".to_owned()).now_or_never(), Some(Ok(Sent::Later)));
            lines.set(Line::Open).await;
            until("the write is made", async || near.stats().waiting == 0).await;
            assert_eq!(cluster.ask(&["GET", &key("put")]), "v");
            assert_eq!(cluster.ask(&["EXISTS", &key("failed")]), ":0");
        };
        join_all([Line::Cut, Line::Silent].map(outage)).await;
    });
}

#[test]
fn a_short_outage_fails_no_read_and_what_is_loaded_in_a_long_one_is_kept() {
    play(async {
        let cluster = Cluster::start("near-short", &[]);
        let (lines, options) = Lines::to(&cluster);
        let bound = Duration::from_secs(1);
        let near = cache(Options { max_staleness: bound, ..options }).await;
        lines.set(Line::Cut).await;
        give_up(near.get("k")).await;
        let mend = sleep(Duration::from_millis(500)).then(|()| lines.set(Line::Open));
        assert_eq!(tokio::join!(near.get("k"), mend).0, Ok(None));
        lines.set(Line::Cut).await;
        for value in ["first", "second"] {
            sleep(bound).await;
            let load = move |_: Load| async move { Ok::<_, Infallible>(Some(value.to_owned())) };
            let mut loads = 0;
            for _ in 0..50 {
                let (read, source) = near.read_or_load("loaded", load).await.unwrap();
                assert_eq!(*read.unwrap(), value, "nothing is served beyond the bound");
                loads += usize::from(source == Source::Loader);
            }
            assert!(loads <= 2, "{loads} loads");
        }
        lines.set(Line::Open).await;
        until("it is stored", async || near.stats().waiting == 0).await;
        assert_eq!(cluster.ask(&["GET", "loaded"]), "second");
    });
}

#[test]
fn one_shard_that_is_down_leaves_the_others_serving() {
    play(async {
        let mut cluster = Cluster::start("near-one-down", &["--cluster-copies", "1"]);
        cluster.eventually("each shard has one replica", || is_arranged(cluster.ports[0]));
        cluster.is_led_at_home();
        let near = cache(Options { timeout: TIMEOUT, ..options(&cluster) }).await;
        let is_lost = |tag: &&str| ask(cluster.ports[NODES - 1], &["EXISTS", tag]).unwrap() == ":0";
        let (lost, others): (Vec<_>, Vec<_>) = TAGS.into_iter().partition(is_lost);
        cluster.kill(NODES - 1);
        until("its reads fail at once", async || fails_at_once(near.get(lost[0]))).await;
        for tag in others {
            serves(&near, tag).await;
        }
        assert!(fails_at_once(near.get(lost[0])));
        cluster.run(NODES - 1);
        serves(&near, lost[0]).await;
    });
}

#[test]
fn when_the_only_leader_hangs_the_seeds_name_the_next() {
    play(async {
        let cluster = Cluster::start("near-hangs", &["--cluster-shards", "1"]);
        cluster.is_led_at_home();
        let near = cache(Options { timeout: TIMEOUT, ..options(&cluster) }).await;
        serves(&near, "k").await;
        cluster.signal(0, "STOP");
        serves(&near, "k").await;
        cluster.signal(0, "CONT");
    });
}

#[test]
fn a_slow_cluster_costs_no_load_without_the_lease_and_a_silent_one_fails_no_read() {
    play(async {
        let cluster = Cluster::start("near-slow-lease", &[]);
        let (lines, options) = Lines::to(&cluster);
        let policy = Policy { lease: LIMIT, hard_timeout: LIMIT, ..Policy::default() };
        let slow = 3 * policy.soft_timeout;
        let options = Options { policy, max_staleness: LIMIT, ..options };
        let caches = join_all([options.clone(), options].map(cache)).await;
        let load = |_: Load| async { Ok::<_, Infallible>(Some("v".to_owned())) };
        let loads = async |key: &str| {
            let reads = join_all(caches.iter().map(|near| near.read_or_load(key, load))).await;
            reads.into_iter().map(Result::unwrap).filter(|(_, source)| *source == Source::Loader).count()
        };
        lines.set(Line::Silent).await;
        let at_open_breaker = sleep(slow).then(|()| loads("{k}2"));
        let mend = sleep(2 * slow).then(|()| lines.set(Line::Open));
        assert_eq!(tokio::join!(loads("{k}1"), at_open_breaker, mend), (1, 1, ()));
        lines.set(Line::Silent).await;
        let near = caches[0].with(Policy { lease: LIMIT, ..Policy::default() });
        assert_eq!(near.read_or_load("{k}3", load).await.unwrap().1, Source::Loader);
    });
}
