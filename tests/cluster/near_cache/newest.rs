//! Writes that leave later: in a batch, or after an outage with the newest winning.

use std::time::Duration;

use futures::future::join_all;
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::error::Error;
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use tokio::time::sleep;

use crate::near_cache::absences::{Lines, give_up, until};
use crate::near_cache::reads::{cache, in_step, options};
use crate::near_cache::{Line, play};
use crate::nodes::Cluster;

/// Between two writes: more than a process can be wrong about the cluster's clock.
const APART: Duration = Duration::from_millis(100);

/// One of an application's processes.
struct Writer {
    lines: Lines,
    cache: NearCache,
}

impl Writer {
    async fn start(cluster: &Cluster) -> Writer {
        let (lines, options) = Lines::to(cluster);
        let cache = NearCache::builder(options).newest_wins().connect().await.unwrap();
        Writer { lines, cache }
    }

    /// Is cut off, and writes; none: removes.
    async fn writes_alone(&self, key: &str, value: Option<&str>) {
        self.lines.set(Line::Cut).await;
        match value {
            Some(value) => give_up(self.cache.put(key, value.to_owned())).await,
            None => give_up(self.cache.remove(key)).await,
        }
        sleep(APART).await;
    }

    async fn writes(&self, key: &str, value: &str) {
        assert_eq!(self.cache.put(key, value.to_owned()).await, Ok(Sent::Now));
        sleep(APART).await;
    }

    async fn returns(&self) {
        self.lines.set(Line::Open).await;
        until("nothing waits", async || self.cache.stats().waiting == 0).await;
    }
}

async fn writers(cluster: &Cluster, count: usize) -> Vec<Writer> {
    let mut all = Vec::new();
    for _ in 0..count {
        all.push(Writer::start(cluster).await);
    }
    join_all(all.iter().map(|writer| in_step(&writer.cache))).await;
    all
}

async fn all_read(writers: &[Writer], key: &str, expected: Option<&str>) {
    let reads = writers.iter().map(async |writer| {
        in_step(&writer.cache).await;
        writer.cache.get(key).await.unwrap()
    });
    for (n, value) in join_all(reads).await.into_iter().enumerate() {
        assert_eq!(value.as_deref(), expected.map(str::as_bytes), "{key} at {n}");
    }
}

#[test]
fn of_three_who_cross_the_newest_wins_in_whichever_order_they_return() {
    play(async {
        let cluster = Cluster::start("near-newest-3", &[]);
        let all = writers(&cluster, 3).await;
        let [first, second, third] = &all[..] else { unreachable!() };
        // The first returns first, so each key is a story of its own.
        third.writes("in order", "old").await;
        first.writes_alone("in order", Some("older")).await;
        second.writes_alone("in order", Some("newest")).await;
        second.writes_alone("reversed", Some("older")).await;
        first.writes_alone("reversed", Some("newest")).await;
        first.writes_alone("late removal", None).await;
        third.writes("late removal", "newest").await;
        second.writes_alone("removed", Some("older")).await;
        first.writes_alone("removed", None).await;
        third.writes("plain", "old").await;
        first.writes_alone("plain", Some("perhaps older")).await;
        assert_eq!(cluster.ask(&["SET", "plain", "of a plain client"]), "+OK");
        first.returns().await;
        second.returns().await;
        for key in ["in order", "reversed", "late removal"] {
            all_read(&all, key, Some("newest")).await;
        }
        for key in ["removed", "plain"] {
            all_read(&all, key, None).await;
        }
        // A write that waited for nothing replaces anybody's, and is kept for longer than its record.
        let day = Duration::from_secs(86_400);
        let lasting = first.cache.with(Policy { ttl: day, stale_for: day, ..Policy::default() });
        for key in ["plain", "no{}record"] {
            assert_eq!(cluster.ask(&["SET", key, "of a plain client"]), "+OK");
            assert_eq!(lasting.put(key, "own".to_owned()).await, Ok(Sent::Now));
            let unwanted = async |_| Err::<Option<String>, _>("it is fresh");
            let (value, source) = lasting.read_or_load(key, unwanted).await.unwrap();
            assert!(*value.unwrap() == "own" && source != Source::Stale, "{key} from {source:?}");
        }
    });
}

#[test]
fn of_ten_who_fail_in_turn_the_newest_wins_everywhere() {
    play(async {
        let cluster = Cluster::start("near-newest-10", &[]);
        let all = writers(&cluster, 10).await;
        all[0].writes("k", "old").await;
        all_read(&all, "k", Some("old")).await;
        for n in [1, 2, 3, 4, 5, 6] {
            match n % 2 {
                0 => all[n].writes_alone("k", Some(&format!("by {n}"))).await,
                _ => all[n].writes("k", &format!("by {n}")).await,
            }
        }
        all[2].returns().await;
        all_read(&all[..4], "k", Some("by 5")).await;
        all[7].writes_alone("k", Some("by 7")).await;
        all[6].writes_alone("k", Some("by 6 again")).await;
        all[4].writes_alone("k", Some("newest")).await;
        join_all(all.iter().map(Writer::returns)).await;
        all_read(&all, "k", Some("newest")).await;
    });
}

#[test]
fn a_batch_leaves_when_it_is_sent_and_its_keys_go_when_it_is_dropped() {
    play(async {
        let cluster = Cluster::start("near-batch", &[]);
        let near = cache(options(&cluster)).await;
        let (shop, batch) = (near.scope("shop"), near.batch());
        shop.clear().await.unwrap();
        let name = shop.key("a").await.unwrap();
        near.set("gone", "v", None).await.unwrap();
        for n in 0..50 {
            batch.put(format!("k:{n}"), "replaced".to_owned()).unwrap();
            batch.put(format!("k:{n}"), n.to_string()).unwrap();
        }
        batch.remove("gone").unwrap();
        batch.clear(&shop).unwrap();
        assert_eq!([cluster.ask(&["EXISTS", "k:0"]), cluster.ask(&["EXISTS", "gone"])], [":0", ":1"]);
        assert_eq!(batch.send().await, Ok(Sent::Now));
        (0..50).for_each(|n| assert_eq!(cluster.ask(&["GET", &format!("k:{n}")]), n.to_string()));
        assert_eq!(near.get("gone").await, Ok(None));
        assert_ne!(shop.key("a").await.unwrap(), name);
        batch.put("k:0", "perhaps not in the source".to_owned()).unwrap();
        let large = bytes::Bytes::from(vec![0; 64 << 20]);
        assert!(matches!(batch.put("large", large), Err(Error::Refused(_))));
        drop(batch);
        until("it is removed behind", async || cluster.ask(&["EXISTS", "k:0"]) == ":0").await;
    });
}
