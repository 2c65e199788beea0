//! What a near cache makes of the times in which it hears nothing: before its streams have begun, while it is cut off, and
//! between two runs.

use std::convert::Infallible;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotcast_near_cache::cache::{NearCache, Source};
use slotcast_near_cache::events::Event;
use slotcast_near_cache::loading::Load;
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::told::Start;
use slotcast_testkit::poll;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::migrations::{has_slots, migrate};
use crate::near_cache::reads::{cache, in_step, options};
use crate::near_cache::{Line, Proxy, play};
use crate::nodes::{Cluster, LIMIT, NODES};
use crate::writer::MOVED;

/// The lines between one cache and all nodes.
pub struct Lines(Vec<Proxy>);

impl Lines {
    /// With the options of a cache that goes through them.
    pub fn to(cluster: &Cluster) -> (Lines, Options) {
        let proxies: Vec<Proxy> = cluster.ports.iter().copied().map(Proxy::start).collect();
        let through = proxies.iter().map(|proxy| proxy.address.to_string());
        let direct = options(cluster);
        let options = Options { addresses: direct.seeds.iter().cloned().zip(through).collect(), ..direct };
        (Lines(proxies), options)
    }

    pub async fn set(&self, line: Line) {
        self.0.iter().for_each(|proxy| proxy.set(line));
        sleep(Duration::from_millis(1)).await; // the proxies run on this thread
    }
}

pub async fn until(what: &str, holds: impl AsyncFnMut() -> bool) {
    poll::eventually(LIMIT, || what.to_owned(), holds).await;
}

/// A write whose caller stops waiting, so that it is deferred.
pub async fn give_up(write: impl Future) {
    assert!(timeout(Duration::from_millis(20), write).await.is_err(), "nobody answers");
}

#[test]
fn ones_own_write_that_arrives_late_does_not_pass_for_anothers() {
    play(async {
        let cluster = Cluster::start("near-twice", &[]);
        let (lines, options) = Lines::to(&cluster);
        let near = cache(options).await;
        near.put("k", "before".to_owned()).await.unwrap();
        in_step(&near).await;
        lines.set(Line::Cut).await;
        give_up(near.put("k", "first".to_owned())).await;
        give_up(near.put("k", "second".to_owned())).await;
        // As the first would, had it been on its way.
        assert_eq!(cluster.ask(&["SET", "k", "first"]), "+OK");
        give_up(near.put("other", "first".to_owned())).await;
        give_up(near.put("other", "second".to_owned())).await;
        assert_eq!(cluster.ask(&["SET", "other", "another's"]), "+OK");
        lines.set(Line::Open).await;
        until("both are settled", async || near.stats().waiting == 0).await;
        assert_eq!(cluster.ask(&["GET", "k"]), "second");
        assert_eq!(cluster.ask(&["EXISTS", "other"]), ":0");
    });
}

#[test]
fn who_hears_nothing_of_a_key_joins_no_old_load_and_waits_out_no_lease() {
    play(async {
        let cluster = Cluster::start("near-unheard", &[]);
        let max_staleness = Duration::from_millis(200);
        let policy = Policy { soft_timeout: LIMIT, hard_timeout: LIMIT / 6, ..Policy::default() };
        let deaf = Options { prefixes: vec!["none:".into()], max_staleness, policy, ..options(&cluster) };
        let near = cache(deaf.clone()).await;
        let (begun, begins) = (Arc::new(Notify::new()), near.clone());
        let tell = begun.clone();
        let endless = move |_: Load| async move {
            tell.notify_one();
            std::future::pending::<Result<Option<String>, Infallible>>().await
        };
        tokio::spawn(async move { begins.get_or_load("report", endless).await });
        begun.notified().await;
        cluster.ask(&["DEL", "report"]);
        sleep(max_staleness * 2).await;
        let load = async |_: Load| {
            sleep(Duration::from_millis(2)).await;
            Ok::<_, Infallible>(Some("new".to_owned()))
        };
        assert_eq!(near.get_or_load("report", load).await, Ok(Some(Arc::new("new".to_owned()))));
        // The lease outlasts the hard timeout, so a read that waits it out fails.
        let policy = Policy { lease: LIMIT, ..deaf.policy.clone() };
        for (key, options) in [("cold", options(&cluster)), ("deaf", deaf)] {
            let start = async |_| {
                let near = NearCache::connect(Options { policy: policy.clone(), ..options.clone() }).await;
                near.unwrap().read_or_load(key, load).await.unwrap().1
            };
            let sources = join_all((0..4).map(start)).await;
            assert_eq!(sources.iter().filter(|source| **source == Source::Loader).count(), 1, "{key}");
        }
    });
}

#[test]
fn a_flush_names_the_slots_that_have_left_meanwhile() {
    play(async {
        let cluster = Cluster::start("near-left", &[]);
        let key = (0..).map(|n: usize| n.to_string()).find(|key| slot_of(key.as_bytes()) < MOVED).unwrap();
        let near = cache(options(&cluster)).await;
        let giver = near.cursors()[0].shard;
        migrate(&cluster, 0, 1);
        has_slots(&cluster, 1);
        in_step(&near).await;
        // All but the source shard can be resumed, and have nothing to tell.
        let lost = |at: Position| Position { lineage: at.lineage + u64::from(at.shard == giver), ..at };
        let since = near.cursors().into_iter().map(lost);
        let (again, mut events) = NearCache::connect_since(options(&cluster), since).await.unwrap();
        let (mut named, mut subscribed) = (Vec::new(), 0);
        while subscribed < NODES {
            match timeout(LIMIT, events.next()).await.unwrap().unwrap() {
                Event::Subscribed(shard) => {
                    subscribed += 1;
                    named.extend(shard.slots.into_iter().filter(|_| shard.start == Start::Flush));
                }
                Event::Dropped { slots, .. } => named.extend(slots),
                _ => {}
            }
        }
        let slot = slot_of(key.as_bytes());
        assert!(named.iter().any(|(first, last)| (*first..=*last).contains(&slot)), "{named:?}");
        again.close().await;
    });
}

/// Nodes of an earlier format keep their lineages when their directories are put back.
#[test]
fn when_a_backup_is_put_back_nothing_of_the_later_history_is_served() {
    play(async {
        let mut cluster = Cluster::of_version(Some(4), NODES, "near-restore", &[]);
        let copy = |cluster: &Cluster, from: &str, to: &str| {
            for n in 0..NODES {
                let [from, to] = [from, to].map(|suffix| cluster.dir.join(format!("{n}{suffix}")));
                let _ = std::fs::remove_dir_all(&to);
                assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
            }
        };
        let restart = |cluster: &mut Cluster, from: &str, to: &str| {
            (0..NODES).for_each(|n| cluster.kill(n));
            copy(cluster, from, to);
            (0..NODES).for_each(|n| cluster.run(n));
            cluster.serves();
        };
        assert_eq!(cluster.ask(&["SET", "price", "in the backup"]), "+OK");
        restart(&mut cluster, "", ".backup");
        let near = cache(options(&cluster)).await;
        for n in 0..100 {
            near.set("price", n.to_string(), None).await.unwrap();
        }
        in_step(&near).await;
        restart(&mut cluster, ".backup", "");
        timeout(LIMIT / 3, in_step(&near)).await.expect("the shard is followed again");
        assert_eq!(near.get("price").await.unwrap().unwrap(), "in the backup");
        assert_eq!(cluster.ask(&["SET", "price", "after the restore"]), "+OK");
        in_step(&near).await;
        assert_eq!(near.get("price").await.unwrap().unwrap(), "after the restore");
        assert_eq!(near.read("price").await.unwrap().1, Source::Near);
    });
}
