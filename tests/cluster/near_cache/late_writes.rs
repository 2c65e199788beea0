//! Writes whose futures are dropped, or whose bytes the network delivers late.

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::join_all;
use parking_lot::Mutex;
use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::options::{Login, Options};
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use slotcast_near_cache::write_behind::Portion;
use slotcast_testkit::proxy::{ANY_PORT, Link, listen};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use crate::near_cache::absences::until;
use crate::near_cache::play;
use crate::near_cache::reads::{cache, in_step, options};
use crate::nodes::{Cluster, LIMIT};

/// A request that has not reached its node, though its sender has lost the connection.
struct Held(TcpStream, Vec<u8>);

impl Held {
    async fn deliver(self) {
        let Held(mut node, request) = self;
        node.write_all(&[&request, &b"ECHO delivered\r\n"[..]].concat()).await.unwrap();
        let mut replies = Vec::new();
        while !replies.ends_with(b"delivered\r\n") {
            assert_ne!(node.read_buf(&mut replies).await.unwrap(), 0);
        }
    }
}

type Wanted = (fn(&str) -> bool, oneshot::Sender<Held>);

/// Between a cache and all nodes.
#[derive(Clone, Default)]
struct Relay(Arc<Mutex<Option<Wanted>>>);

impl Relay {
    /// With the options of a cache that goes through it.
    fn to(cluster: &Cluster) -> (Relay, Options) {
        let (relay, mut options) = (Relay::default(), patient(cluster));
        for node in options.seeds.clone() {
            let relay = relay.clone();
            let target = node.parse().unwrap();
            let address = listen(ANY_PORT, move |client| relay.clone().forward(client, target));
            options.addresses.push((node, address.unwrap().to_string()));
        }
        (relay, options)
    }

    async fn forward(self, client: TcpStream, node: SocketAddr) -> std::io::Result<()> {
        let mut link = Link::open(client, node).await?;
        let mut wanted = None;
        let trap = |request: &[u8]| {
            wanted = self.0.lock().take_if(|(is_it, _)| is_it(&String::from_utf8_lossy(request)));
            wanted.is_some()
        };
        let request = link.carry_until(trap, |_| false).await?;
        if let Some((request, (_, tell))) = request.zip(wanted) {
            let _ = tell.send(Held(link.server, request));
        }
        Ok(())
    }

    /// Keeps back the next such request.
    fn hold(&self, is_it: fn(&str) -> bool) -> oneshot::Receiver<Held> {
        let (tell, held) = oneshot::channel();
        *self.0.lock() = Some((is_it, tell));
        held
    }

    /// Drops a removal, or a write of "stale", as soon as it has left.
    async fn abandon(&self, write: impl Future) -> Held {
        let held =
            self.hold(|request| ["\nstale\r", "\nDEL", "PXAT"].iter().any(|word| request.contains(word)));
        tokio::select! {
            biased;
            held = held => held.unwrap(),
            _ = write => panic!("it was not held"),
        }
    }
}

fn patient(cluster: &Cluster) -> Options {
    Options { policy: Policy { soft_timeout: LIMIT, ..Policy::default() }, ..options(cluster) }
}

async fn settled(near: &NearCache) {
    until("nothing is left", async || near.stats().waiting == 0).await;
}

#[test]
fn a_dropped_write_does_not_land_over_a_newer_one() {
    play(async {
        let cluster = Cluster::start("near-late", &[]);
        cluster.ask(&["ACL", "SETUSER", "simple", "on", ">secret", "~*", "+@all", "-@scripting"]);
        let (relay, through) = Relay::to(&cluster);
        let (near, other) = (cache(through.clone()).await, cache(options(&cluster)).await);
        let newest = NearCache::builder(through.clone()).newest_wins().connect().await.unwrap();
        let login = Some(Login { user: "simple".into(), password: "secret".into() });
        let simple = cache(Options { login, ..through }).await;
        in_step(&newest).await;
        other.set("del", "first", None).await.unwrap();
        let behind = other.write_behind("prices");
        let mut held = vec![
            relay.abandon(near.write_behind("prices").put("k", "stale".to_owned())).await,
            relay.abandon(simple.set("set", "stale", None)).await,
            relay.abandon(simple.del("del")).await,
            relay.abandon(simple.del("absent")).await,
        ];
        for (near, key) in [(&near, "put"), (&newest, "newest")] {
            held.push(relay.abandon(near.put(key, "stale".to_owned())).await);
            assert_eq!(near.get(key).await.unwrap().unwrap(), "stale", "a dropped put is deferred");
            settled(near).await;
        }
        behind.put("k", "newer".to_owned()).await.unwrap();
        let name = String::from_utf8(behind.key("k").to_vec()).unwrap();
        let keys = [&name, "set", "del", "absent", "put", "newest"];
        keys[1..].iter().for_each(|key| assert_eq!(cluster.ask(&["SET", key, "newer"]), "+OK"));
        join_all(held.into_iter().map(Held::deliver)).await;
        assert_eq!(keys.map(|key| cluster.ask(&["GET", key])), ["newer"; 6]);
        assert_eq!(cluster.ask(&["HGET", name.trim_end_matches(":k"), "k"]), "newer");
    });
}

#[test]
fn a_late_report_leaves_the_same_value_in_the_queue_when_it_waits_again() {
    play(async {
        let cluster = Cluster::start("near-report", &[]);
        let (relay, through) = Relay::to(&cluster);
        let behind = cache(through).await.write_behind("switch");
        let (held, stored) =
            (Mutex::new(relay.hold(|request| request.contains("is_ours"))), Mutex::new(Vec::new()));
        let put = async |value: &str| behind.put("k", value.to_owned()).await.unwrap();
        put("on").await;
        let store = async |portion: Portion<String>| {
            stored.lock().extend(portion.into_iter().filter_map(|(_, value)| value));
            let count = stored.lock().len();
            if count == 1 {
                put("off").await;
            } else if count == 2 {
                put("on").await;
                let report = held.lock().try_recv().unwrap();
                report.deliver().await;
            }
            Ok::<_, Infallible>(())
        };
        tokio::select! {
            error = behind.run(store) => panic!("{error}"),
            () = until("the last value is stored", async || stored.lock().len() > 2) => {}
        }
        assert_eq!(stored.lock()[..3], ["on", "off", "on"]);
    });
}

#[test]
fn an_unanswered_set_does_not_pass_for_anothers_write() {
    play(async {
        let cluster = Cluster::start("near-own", &[]);
        let (relay, through) = Relay::to(&cluster);
        let near = cache(through).await;
        let held = relay.abandon(near.set("through", "stale", None)).await;
        let store = async {
            held.deliver().await;
            Ok::<_, Infallible>(())
        };
        near.write_through("through", "last".to_owned(), store).await.unwrap();
        let held = relay.abandon(near.set("put", "stale", None)).await;
        // The put is made before the set lands, and is deferred after that.
        let (unsent, mut put) =
            (relay.hold(|request| request.contains("last")), Box::pin(near.put("put", "last".to_owned())));
        tokio::select! {
            biased;
            _ = unsent => held.deliver().await,
            _ = &mut put => panic!("it was not held"),
        }
        drop(put);
        settled(&near).await;
        assert_eq!(["through", "put"].map(|key| cluster.ask(&["GET", key])), ["last"; 2]);
    });
}

#[test]
fn a_dropped_batch_or_write_through_leaves_no_old_value() {
    play(async {
        let cluster = Cluster::start("near-dropped", &[]);
        let (near, keys) = (cache(patient(&cluster)).await, Vec::from_iter((0..600).map(|n| n.to_string())));
        let batch = near.batch();
        let fill = |value: &str| keys.iter().for_each(|key| batch.put(key, value.to_owned()).unwrap());
        fill("old");
        batch.send().await.unwrap();
        fill("new");
        assert!(futures::poll!(Box::pin(batch.send())).is_pending());
        // This one keeps nothing, and can defer nothing.
        let deaf = cache(Options { prefixes: vec!["none:".into()], ..patient(&cluster) }).await;
        let is_new = async || !deaf.mget(&keys).await.unwrap().contains(&Some("old".into()));
        until("each key is written or removed", is_new).await;
        // A removal in the background gives way to a later write.
        fill("unsent");
        drop(batch);
        join_all(keys.iter().map(|key| near.put(key, "last".to_owned()))).await;
        settled(&near).await;
        assert!(deaf.mget(&keys).await.unwrap().iter().all(|value| *value == Some("last".into())));
        for near in [&near, &deaf] {
            let (tell, told) = oneshot::channel();
            let store = async {
                tell.send(near.put("k", "old".to_owned()).await.unwrap()).unwrap();
                pending::<Result<(), Infallible>>().await
            };
            tokio::select! {
                _ = told => {}
                _ = near.write_through("k", "new".to_owned(), store) => panic!("the store never ends"),
            }
            until("the key is removed", async || cluster.ask(&["EXISTS", "k"]) == ":0").await;
        }
    });
}

#[test]
fn writes_of_a_busy_key_all_succeed_and_keep_each_caches_order() {
    play(async {
        let cluster = Cluster::start("near-busy", &[]);
        let caches = join_all((0..8).map(|_| cache(options(&cluster)))).await;
        let write = async |near: &NearCache| {
            assert_eq!(near.remove("k").await, Ok(Sent::Now));
            near.write_behind("busy").put("k", "v".to_owned()).await.unwrap();
            let sent = join_all((0..25).map(|n| near.put("k", n.to_string()))).await;
            assert!(sent.iter().all(|sent| *sent == Ok(Sent::Now)), "{sent:?}");
        };
        join_all(caches.iter().map(write)).await;
        assert_eq!(cluster.ask(&["GET", "k"]), "24");
        assert_eq!([caches[0].del("k").await, caches[0].del("k").await], [Ok(true), Ok(false)]);
        // The removal of an absent key still ends the loads that began before it.
        let version = cluster.ask(&["VERSION", "k"]);
        caches[0].remove("k").await.unwrap();
        assert_ne!(cluster.ask(&["SET", "k", "loaded", "IFVERSION", &version]), "+OK");
    });
}

#[test]
fn a_slow_put_does_not_land_over_a_later_one_that_was_deferred() {
    play(async {
        let cluster = Cluster::start("near-slow", &[]);
        let near = cache(patient(&cluster)).await;
        let mut slow = Box::pin(near.put("{k}", "first".to_owned()));
        assert!(futures::poll!(&mut slow).is_pending());
        // Each is deferred. When the others have been replayed, the first has had its chance.
        for key in ["{k}", "{k}1", "{k}2"] {
            assert!(futures::poll!(Box::pin(near.put(key, "last".to_owned()))).is_pending());
            until("it is replayed", async || key == "{k}" || cluster.ask(&["GET", key]) == "last").await;
        }
        slow.await.unwrap();
        settled(&near).await;
        assert_eq!(cluster.ask(&["GET", "{k}"]), "last");
    });
}

#[test]
fn a_deferred_removal_of_an_absent_key_counts_even_if_its_version_is_refused() {
    play(async {
        let cluster = Cluster::start("near-vacant", &[]);
        let (relay, through) = Relay::to(&cluster);
        let near = cache(through).await;
        let held = relay.hold(|request| request.contains("DELEX"));
        assert!(futures::poll!(Box::pin(near.remove("k"))).is_pending());
        held.await.unwrap();
        cluster.ask(&["DEL", "k"]);
        let version = cluster.ask(&["VERSION", "k"]);
        settled(&near).await;
        assert_ne!(cluster.ask(&["SET", "k", "loaded", "IFVERSION", &version]), "+OK");
    });
}

/// The stream and the key look the same whoever has removed it, and after another's removal the value would be stale.
#[test]
fn a_put_behind_an_unanswered_removal_is_kept_only_if_a_record_shows_the_removal_as_its_own() {
    play(async {
        let cluster = Cluster::start("near-removal", &[]);
        let (relay, through) = Relay::to(&cluster);
        let plain = cache(through.clone()).await;
        let newest = NearCache::builder(through).newest_wins().connect().await.unwrap();
        let cases = [
            (&plain, true, None),
            (&plain, false, None),
            (&newest, true, Some("final")),
            (&newest, false, None),
        ];
        for (n, (near, is_own, expected)) in cases.into_iter().enumerate() {
            let key = format!("removed{n}");
            in_step(near).await;
            near.put(&key, "first".to_owned()).await.unwrap();
            let removal = tokio::select! {
                biased;
                held = relay.hold(|request| request.contains("DELEX") || request.contains("\nany\r")) => held.unwrap(),
                _ = near.remove(&key) => panic!("it was not held"),
            };
            let mut put = Box::pin(near.put(&key, "final".to_owned()));
            assert!(futures::poll!(&mut put).is_pending());
            match is_own {
                true => removal.deliver().await,
                false => assert_eq!(cluster.ask(&["DEL", &key]), ":1"),
            }
            drop(put);
            settled(near).await;
            assert_eq!(near.get(&key).await.unwrap(), expected.map(Into::into), "{key}");
        }
    });
}
