//! Writes behind in a full cache: what was acknowledged reaches the source, and the queues leave room for other keys.

use std::collections::BTreeSet;

use futures::future::join_all;
use parking_lot::Mutex;
use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::write_behind::Portion;
use slotcast_testkit::poll;

use crate::near_cache::play;
use crate::nodes::{Cluster, LIMIT, NODES, ask};

#[test]
fn queues_are_bounded_and_outlast_eviction_and_a_failover() {
    let flags = ["--durability", "memory", "--maxmemory", "2mb", "--maxmemory-policy", "allkeys-lru"];
    let mut cluster = Cluster::start("behind-full", &flags);
    play(async {
        let seeds = cluster.ports.iter().map(|port| format!("127.0.0.1:{port}"));
        let cache = NearCache::connect(Options { timeout: LIMIT, ..Options::new(seeds) }).await.unwrap();
        let views = cache.write_behind("views");
        let mut keys: BTreeSet<String> = (0..200).map(|n| format!("page{n}")).collect();
        let puts = join_all(keys.iter().map(|key| views.put(key, "1".to_owned()))).await;
        assert!(puts.iter().all(Result::is_ok), "{puts:?}");
        // These share a queue, which may take 64 KiB.
        for n in 0..4 {
            let key = format!("{{large}}{n}");
            match views.put(&key, "x".repeat(40_000)).await {
                Ok(()) => assert!(n < 2 && keys.insert(key), "the queue has taken {n} before"),
                Err(error) => {
                    assert!(error.is_certain() && error.to_string().contains("queue is full"), "{error}")
                }
            }
        }
        assert!(keys.contains("{large}0"));
        assert_eq!(cluster.ask(&["EXISTS", &String::from_utf8_lossy(&views.key("{large}3"))]), ":0");

        let value = "x".repeat(20_000);
        let turn_over = |cluster: &Cluster| {
            (0..200).for_each(|n| _ = cluster.ask(&["SET", &format!("other:{n}"), &value]))
        };
        turn_over(&cluster);
        cluster.kill(0);
        for port in &cluster.ports[1..NODES] {
            assert_eq!(ask(*port, &["CONFIG", "SET", "maxmemory-policy", "allkeys-random"]).unwrap(), "+OK");
        }
        turn_over(&cluster);
        let waiting =
            (0..16).map(|n| cluster.ask(&["HLEN", &format!("{{views:{n}}}")])[1..].parse::<usize>().unwrap());
        assert_eq!(waiting.sum::<usize>(), keys.len());

        let stored = Mutex::new(BTreeSet::new());
        let store = async |portion: Portion<String>| {
            stored.lock().extend(portion.iter().map(|(key, _)| String::from_utf8_lossy(key).into_owned()));
            Ok::<(), ()>(())
        };
        let progress = || format!("the source has {} of {}", stored.lock().len(), keys.len());
        let until_stored = poll::eventually(LIMIT, progress, async || *stored.lock() == keys);
        tokio::select! {
            error = views.run(store) => panic!("{error}"),
            () = until_stored => {}
        }
    });
}
