//! What holds for a full cache whether it is a single node or a cluster. Each case is given empty nodes without limits.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use slotcast_testkit::client::figure;
use slotcast_testkit::poll::within;
use slotcast_wire::frame::Frame;

use crate::full_cache_client::{Cache, FOR_AN_HOUR, MB, VALUE, at_last, is_ok, named};

/// Gives all nodes the same limit and policy.
pub fn limit(cache: &mut Cache, bytes: usize, policy: &str) {
    cache.maxmemory = bytes;
    for port in cache.ports.clone() {
        let words = ["CONFIG", "SET", "maxmemory", &bytes.to_string(), "maxmemory-policy", policy];
        let reply = cache.ask(port, &words);
        assert!(is_ok(&reply), "{policy}: {reply}");
    }
}

/// A deadline so far from now, as PXAT takes it.
fn deadline(from_now: Duration) -> String {
    (SystemTime::now() + from_now).duration_since(UNIX_EPOCH).unwrap().as_millis().to_string()
}

/// Waits until a key's deadline has passed.
fn outlive(cache: &mut Cache, key: &[String]) {
    at_last(|| if cache.count(key) == 0 { Ok(()) } else { Err(format!("{key:?} does not expire")) });
}

/// Removing 10,000 keys a second, whatever the backlog, takes twice as long as is allowed here.
pub fn keys_that_expire_at_once_go_unread(cache: &mut Cache, prefix: &str) {
    let size = |cache: &mut Cache| -> i64 {
        let sizes = cache.ports.clone().into_iter().map(|port| match cache.ask(port, &["DBSIZE"]) {
            Frame::Integer(keys) => keys,
            other => panic!("DBSIZE: {other}"),
        });
        sizes.sum()
    };
    let (keys, before) = (named(prefix, 0..200_000), size(cache));
    cache.write(&keys, 1, &["PXAT", &deadline(Duration::from_secs(3))]);
    outlive(cache, &keys[..1]);
    within(Duration::from_secs(10), || match size(cache) - before {
        ..=0 => Ok(()),
        left => Err(format!("{left} keys that have expired are left")),
    });
}

/// The expired keys are many and small and the new ones few and large, so that writing is faster than expiry's own pace.
pub fn expired_keys_go_before_live_ones(cache: &mut Cache) {
    const LIMIT: usize = 12 * MB;
    limit(cache, LIMIT, "allkeys-lru");
    let live = cache.fill("live", VALUE, &[], LIMIT * 42 / 100);
    let brief = cache.fill("brief", 50, FOR_AN_HOUR, LIMIT * 92 / 100);
    cache.each("PEXPIREAT", &brief, &[&deadline(Duration::from_millis(1500))]);
    outlive(cache, &brief[..1]);
    let new = named("new", 0..LIMIT / 3 / 16_000);
    cache.write(&new, 16_000, &[]);
    assert_eq!((cache.count(&live), cache.count(&new)), (live.len(), new.len()));
    assert!(!cache.has_evicted());
}

pub fn volatile_policies_refuse_writes_without_volatile_keys(cache: &mut Cache) {
    const LIMIT: usize = 4 * MB;
    for policy in ["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl", "volatile-adaptive"] {
        limit(cache, LIMIT, policy);
        cache.fill_until_refused(policy, LIMIT * 11 / 10);
        assert!(cache.used() > LIMIT * 9 / 10, "{policy} refuses at {} bytes", cache.used());
        assert!(!cache.has_evicted(), "{policy}");
    }
}

/// The cache turns over five times, as fast as it takes writes: a clock of seconds can't tell its keys apart.
pub fn lru_keeps_read_keys_while_the_cache_turns_over(cache: &mut Cache) {
    const LIMIT: usize = 4 * MB;
    limit(cache, LIMIT, "allkeys-lru");
    let hot = named("hot", 0..300);
    cache.write(&hot, VALUE, &[]);
    for new in named("new", 0..5 * LIMIT / VALUE).chunks(300) {
        cache.read(&hot);
        cache.write(new, VALUE, &[]);
    }
    let left = cache.percent_left(&hot);
    assert!(cache.has_evicted() && left >= 90, "{left} % of the keys that are read are left");
}

/// The percentage of often-read keys that a scan of new keys, as large as the cache, leaves.
fn left_by_a_scan(cache: &mut Cache, policy: &str) -> usize {
    const LIMIT: usize = 6 * MB;
    limit(cache, LIMIT, policy);
    let hot = named(&format!("{policy}:hot"), 0..LIMIT / VALUE / 6);
    cache.write(&hot, VALUE, &[]);
    for once in named(&format!("{policy}:once"), 0..LIMIT / VALUE).chunks(LIMIT / VALUE / 10) {
        cache.write(once, VALUE, &[]);
        cache.read(&hot);
    }
    let left = cache.percent_left(&hot);
    assert!(left >= 90, "{policy}: {left} % of the keys that are read are left before the scan");
    cache.write(&named(&format!("{policy}:scan"), 0..LIMIT / VALUE), VALUE, &[]);
    cache.percent_left(&hot)
}

pub fn adaptive_keeps_through_a_scan_what_lru_loses(cache: &mut Cache) {
    let (lru, adaptive) = (left_by_a_scan(cache, "allkeys-lru"), left_by_a_scan(cache, "allkeys-adaptive"));
    assert!(lru < 50 && adaptive >= 90, "of the often-read keys lru leaves {lru} %, adaptive {adaptive} %");
}

pub fn volatile_adaptive_takes_no_key_without_a_deadline(cache: &mut Cache) {
    const LIMIT: usize = 6 * MB;
    limit(cache, LIMIT, "volatile-adaptive");
    let lasting = cache.fill("lasting", VALUE, &[], LIMIT / 2);
    for volatile in named("volatile", 0..2 * LIMIT / VALUE).chunks(500) {
        cache.write(volatile, VALUE, FOR_AN_HOUR);
        cache.read(volatile);
    }
    assert!(cache.has_evicted());
    assert_eq!(cache.count(&lasting), lasting.len());
}

pub fn what_is_resident_is_accounted_for(cache: &mut Cache) {
    const LIMIT: usize = 100 * MB;
    limit(cache, LIMIT, "allkeys-lru");
    cache.write(&named("key", 0..LIMIT / VALUE * 11 / 10), VALUE, &[]);
    for port in cache.ports.clone() {
        at_last(|| {
            let text = cache.info(port);
            let [accounted, resident, used] =
                ["used_memory_accounted", "used_memory_rss", "used_memory"].map(|name| figure(&text, name));
            let logs = figure(&text, "mem_total_replication_buffers") + figure(&text, "mem_invalidation_log");
            let holds = used > LIMIT * 9 / 10
                && accounted >= used + logs
                && (resident * 90..=resident * 110).contains(&(accounted * 100));
            let shown = format!("{accounted} of {resident} bytes accounted for; keys {used}, logs {logs}");
            holds.then_some(()).ok_or(shown)
        });
    }
}
