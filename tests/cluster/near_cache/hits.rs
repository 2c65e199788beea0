//! Hit reports: what is read only in the process stays in a full cluster.

use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use slotcast_near_cache::options::{Login, Options};
use tokio::time::sleep;

use crate::near_cache::play;
use crate::near_cache::reads::{cache, in_step, options};
use crate::nodes::{Cluster, LIMIT};

/// Under these, `OBJECT FREQ` counts every use.
const COUNTING: [&str; 6] =
    ["--maxmemory-policy", "allkeys-lfu", "--lfu-log-factor", "0", "--lfu-decay-time", "0"];
/// One in each shard.
const BUSY: [&str; 3] = ["{a}busy", "{b}busy", "{c}busy"];

/// Calls `hit` until the key's leader has counted three more uses.
async fn is_reported(cluster: &Cluster, key: &str, hit: impl AsyncFn()) {
    let uses = || cluster.ask(&["OBJECT", "FREQ", key]).trim_start_matches(':').parse::<u32>().unwrap();
    let (before, begun) = (uses(), Instant::now());
    while uses() < before + 3 {
        assert!(begun.elapsed() < LIMIT, "the hits of {key} are not reported");
        hit().await;
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn a_full_cluster_evicts_idle_values_and_keeps_what_is_read_in_the_process() {
    play(async {
        let cluster =
            Cluster::start("near-hits", &["--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"]);
        let (writer, near) = (cache(options(&cluster)).await, cache(options(&cluster)).await);
        try_join_all(BUSY.iter().chain(&["idle"]).map(|key| near.set(key, "v", None))).await.unwrap();
        let scope = near.scope("shop");
        scope.clear().await.unwrap();
        let name = scope.key("key").await.unwrap();
        for round in 0..50 {
            let fillers = (0..200).map(|n| writer.set(format!("filler:{round}:{n}"), vec![b'x'; 2000], None));
            try_join_all(fillers).await.unwrap();
            for key in BUSY {
                assert!(near.get(key).await.unwrap().is_some(), "{key} is gone in round {round}");
            }
            assert_eq!(scope.key("key").await.unwrap(), name);
            sleep(Duration::from_millis(25)).await;
        }
        assert_eq!(cluster.ask(&["EXISTS", "idle"]), ":0");
    });
}

#[test]
fn a_cache_that_only_hits_reports_to_the_new_leader() {
    play(async {
        let mut cluster = Cluster::start("near-hits-failover", &COUNTING);
        let near = cache(Options { max_staleness: LIMIT, ..options(&cluster) }).await;
        try_join_all(BUSY.map(|key| near.set(key, "v", None))).await.unwrap();
        cluster.kill(1);
        in_step(&near).await;
        let near = &near;
        join_all(
            BUSY.map(|key| is_reported(&cluster, key, async move || drop(near.get(key).await.unwrap()))),
        )
        .await;
    });
}

#[test]
fn a_user_who_may_not_touch_still_reports_tokens() {
    play(async {
        let cluster = Cluster::start("near-hits-user", &COUNTING);
        assert_eq!(
            cluster.ask(&["ACL", "SETUSER", "app", "on", ">secret", "~app:*", "+@all", "-touch"]),
            "+OK"
        );
        let login = Some(Login { user: "app".into(), password: "secret".into() });
        let near = cache(Options { login, max_staleness: LIMIT, ..options(&cluster) }).await;
        let scope = near.scope("app:shop");
        scope.clear().await.unwrap();
        is_reported(&cluster, "app:shop", async || drop(scope.key("app:key").await.unwrap())).await;
    });
}
