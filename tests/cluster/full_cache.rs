//! A cluster at `maxmemory`: which keys go, what that costs the log, and how soon expired ones go.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use slotcast_testkit::client::figure;
use slotcast_testkit::poll;
use slotcast_wire::frame::Frame;

use crate::full_cache_cases as cases;
use crate::full_cache_client::{Cache, FOR_AN_HOUR, MB, VALUE, at_last, is_ok, named};
use crate::nodes::{Cluster, LIMIT, NODES};

pub const ONE_SHARD: [&str; 2] = ["--cluster-shards", "1"];

/// A hash tag whose keys a node leads.
pub fn tag_led_by(cache: &mut Cache, port: u16) -> String {
    poll::within(LIMIT, || {
        let mut tags = (0..50).map(|n| format!("{{tag{n}}}"));
        let found = tags.find(|tag| cache.ask(port, &["EXISTS", tag]) == Frame::Integer(0));
        found.ok_or(format!("the node at {port} leads nothing"))
    })
}

/// The number of the node that leads the only shard.
pub fn leader(cache: &mut Cache) -> usize {
    let ports = cache.ports.clone();
    let mut leads = |port: &u16| cache.ask(*port, &["EXISTS", "absent"]) == Frame::Integer(0);
    poll::within(LIMIT, || ports.iter().position(&mut leads).ok_or("nobody leads".into()))
}

fn on_a_cluster(name: &str, flags: &[&str], case: impl FnOnce(&mut Cache)) {
    let cluster = Cluster::start(name, flags);
    case(&mut Cache::at(&cluster.ports));
}

#[test]
fn keys_that_expire_at_once_go_unread() {
    on_a_cluster("full-expiry", &ONE_SHARD, |cache| {
        cases::keys_that_expire_at_once_go_unread(cache, "token")
    });
}

#[test]
fn keys_of_one_hash_tag_that_expire_at_once_go_unread() {
    on_a_cluster("full-expiry-tag", &[], |cache| cases::keys_that_expire_at_once_go_unread(cache, "{token}"));
}

#[test]
fn expired_keys_go_before_live_ones() {
    on_a_cluster("full-expired-first", &["--hz", "1"], cases::expired_keys_go_before_live_ones);
}

#[test]
fn volatile_policies_refuse_writes_without_volatile_keys() {
    on_a_cluster("full-none-volatile", &[], cases::volatile_policies_refuse_writes_without_volatile_keys);
}

#[test]
fn lru_keeps_read_keys_while_the_cache_turns_over() {
    on_a_cluster("full-turnover", &[], cases::lru_keeps_read_keys_while_the_cache_turns_over);
}

#[test]
fn adaptive_keeps_through_a_scan_what_lru_loses() {
    on_a_cluster("full-scan", &[], cases::adaptive_keeps_through_a_scan_what_lru_loses);
}

#[test]
fn volatile_adaptive_takes_no_key_without_a_deadline() {
    on_a_cluster("full-volatile-adaptive", &[], cases::volatile_adaptive_takes_no_key_without_a_deadline);
}

#[test]
fn what_is_resident_is_accounted_for() {
    on_a_cluster("full-accounted", &[], cases::what_is_resident_is_accounted_for);
}

/// Gives keys a deadline and writes them again without one; gives those for which that was acknowledged.
fn rewrite(ports: &[u16], prefix: &str) -> Vec<String> {
    let (mut cache, mut lasting) = (Cache::at(ports), Vec::new());
    for keys in named(prefix, 0..1500).chunks(10) {
        cache.try_write(keys, 10, &["EX", "600"]);
        let written = keys.iter().zip(cache.try_write(keys, 10, &[]));
        lasting.extend(written.filter(|(_, reply)| is_ok(reply)).map(|(key, _)| key.clone()));
    }
    lasting
}

/// Under `volatile-ttl` the keys that are about to be rewritten are the first to be chosen.
#[test]
fn a_key_that_lost_its_deadline_after_it_was_chosen_is_not_evicted() {
    const LIMIT: usize = 6 * MB;
    let cluster = Cluster::start("full-rewritten", &ONE_SHARD);
    let (mut cache, ports) = (Cache::at(&cluster.ports), cluster.ports.as_slice());
    for policy in ["volatile-lru", "volatile-ttl"] {
        cases::limit(&mut cache, LIMIT, policy);
        cache.write(&named(policy, 0..LIMIT / 20_000), 20_000, FOR_AN_HOUR);
        let is_over = &AtomicBool::new(false);
        let fill = move |filler: usize| {
            let mut cache = Cache::at(ports);
            for n in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                cache.try_write(&[format!("{policy}:{filler}:{n}")], 20_000, FOR_AN_HOUR);
            }
        };
        let rewritten = std::thread::scope(|scope| {
            (0..3).for_each(|filler| drop(scope.spawn(move || fill(filler))));
            let keepers =
                [0, 1, 2].map(|n| scope.spawn(move || rewrite(ports, &format!("kept:{policy}:{n}"))));
            let rewritten = keepers.map(|keeper| keeper.join());
            is_over.store(true, Ordering::Relaxed);
            rewritten
        });
        let lasting: Vec<String> = rewritten.into_iter().flat_map(Result::unwrap).collect();
        assert!(cache.has_evicted() && !lasting.is_empty());
        assert_eq!(cache.count(&lasting), lasting.len(), "{policy}: keys without a deadline");
    }
}

/// A pipeline that waits for evictions between its writes takes an entry of the log, and a round trip, for each piece.
#[test]
fn a_full_cache_takes_pipelines_whole() {
    const LIMIT: usize = 4 * MB;
    const PIPELINES: usize = 100;
    const DEPTH: usize = 50;
    on_a_cluster("full-pipelines", &[], |cache| {
        cases::limit(cache, LIMIT, "allkeys-lru");
        cache.write(&named("key", 0..LIMIT / VALUE * 11 / 10), VALUE, &[]);
        assert!(cache.has_evicted());
        let port = cache.ports[0];
        let tag = tag_led_by(cache, port);
        let before = figure(&cache.info(port), "master_repl_offset");
        named(&tag, 0..PIPELINES * DEPTH).chunks(DEPTH).for_each(|keys| cache.write(keys, VALUE, &[]));
        let entries = figure(&cache.info(port), "master_repl_offset") - before;
        println!("{entries} entries for {PIPELINES} pipelines");
        assert!(entries <= PIPELINES * DEPTH / 6, "{entries} entries for {PIPELINES} pipelines of {DEPTH}");
    });
}

#[test]
fn writes_to_one_shard_evict_the_cold_keys_of_a_shard_that_another_node_leads() {
    const LIMIT: usize = 16 * MB;
    on_a_cluster("full-other-shard", &[], |cache| {
        cases::limit(cache, LIMIT, "allkeys-lru");
        let [idle, busy] = [cache.ports[0], cache.ports[1]].map(|port| tag_led_by(cache, port));
        let (cold, recent) =
            (named(&idle, 0..LIMIT / VALUE * 55 / 100), named(&busy, 0..LIMIT / VALUE * 65 / 100));
        cache.write(&cold, VALUE, &[]);
        cache.write(&recent, VALUE, &[]);
        let (cold, recent) = (cache.percent_left(&cold), cache.percent_left(&recent));
        assert!(cold < 75 && recent >= 90, "{cold} % of the cold keys are left, {recent} % of the recent");
    });
}

#[test]
fn a_new_leader_keeps_the_keys_that_were_read_at_the_old_one() {
    const LIMIT: usize = 16 * MB;
    /// Reads reach the other replicas within about a second, and no reply tells when they have.
    const READING: Duration = Duration::from_secs(3);
    let mut cluster = Cluster::start("full-failover", &ONE_SHARD);
    let mut cache = Cache::at(&cluster.ports);
    cases::limit(&mut cache, LIMIT, "allkeys-lru");
    // By their writes alone, the hot keys are the first to go.
    let hot = cache.fill("hot", VALUE, &[], LIMIT / 10);
    let cold = cache.fill("cold", VALUE, &[], LIMIT * 9 / 10);
    let begun = Instant::now();
    at_last(|| {
        cache.read(&hot);
        (begun.elapsed() > READING).then_some(()).ok_or("still reading".into())
    });
    assert!(!cache.has_evicted());

    let old = leader(&mut cache);
    cluster.kill(old);
    let others: Vec<u16> = (0..NODES).filter(|n| *n != old).map(|n| cluster.ports[n]).collect();
    let mut cache = Cache::at(&others);
    cache.write(&named("new", 0..cold.len() / 2), VALUE, &[]);
    let (hot, cold) = (cache.percent_left(&hot), cache.percent_left(&cold));
    assert!(hot >= 90 && cold < 80, "{hot} % of the keys that were read are left, {cold} % of the others");
}
