//! What a near cache tells those who listen, and who keeps things elsewhere.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotcast_near_cache::cache::NearCache;
use slotcast_near_cache::events::{End, Event, Listener};
use slotcast_near_cache::options::Options;
use slotcast_near_cache::policy::Policy;
use slotcast_near_cache::recovering::Sent;
use slotcast_near_cache::told::Start;
use slotcast_wire::position::Position;
use slotcast_wire::slot::slot_of;
use tokio::time::timeout;

use crate::migrations::{has_slots, migrate};
use crate::near_cache::play;
use crate::near_cache::reads::{cache, options};
use crate::nodes::{Cluster, LIMIT, NODES};
use crate::writer::MOVED;

async fn next(events: &mut Listener) -> Event {
    timeout(LIMIT, events.next()).await.expect("something happens").expect("the cache is there")
}

/// What an application knows that keeps things beside the cluster.
#[derive(Default)]
struct Store {
    /// By shard, how it began.
    starts: BTreeMap<u32, Start>,
    changed: BTreeSet<String>,
    positions: BTreeMap<u32, Position>,
}

impl Store {
    /// Until all shards are followed and so many keys have been named.
    async fn hear(&mut self, events: &mut Listener, keys: usize) {
        while self.starts.len() < NODES || self.changed.len() < keys {
            let to = match next(events).await {
                Event::Subscribed(subscribed) => {
                    self.starts.entry(subscribed.position.shard).or_insert(subscribed.start);
                    subscribed.position
                }
                Event::Changed { keys, to } => {
                    self.changed.extend(keys.iter().map(|key| String::from_utf8(key.to_vec()).unwrap()));
                    to
                }
                Event::Dropped { to, .. } if !self.starts.contains_key(&to.shard) => continue,
                other => panic!("{other:?}"),
            };
            self.positions.insert(to.shard, to);
        }
    }

    #[track_caller]
    fn has_begun(&self, start: Start) {
        assert!(self.starts.values().all(|one| *one == start), "{:?}", self.starts);
    }
}

#[test]
fn who_keeps_things_elsewhere_is_told_what_has_changed_also_while_it_was_away() {
    play(async {
        let cluster = Cluster::start("near-elsewhere", &[]);
        let write = |name: &str| -> BTreeSet<String> {
            let keys = (0..30).map(|n| format!("{name}:{n}"));
            keys.inspect(|key| assert_eq!(cluster.ask(&["SET", key, "v"]), "+OK")).collect()
        };
        let connect = async |since: &Store| {
            let since = since.positions.values().copied();
            NearCache::connect_since(options(&cluster), since).await.unwrap()
        };
        cluster.has_equal_copies();
        let (cache, mut events) = connect(&Store::default()).await;
        let mut first = Store::default();
        first.hear(&mut events, 0).await;
        first.has_begun(Start::Fresh);
        let written = write("first");
        first.hear(&mut events, 30).await;
        assert_eq!(first.changed, written);
        cache.close().await;
        let written = write("second");
        let (cache, mut events) = connect(&first).await;
        let mut second = Store::default();
        second.hear(&mut events, 30).await;
        second.has_begun(Start::Resumed);
        assert_eq!(second.changed, written, "exactly what it has missed");
        cache.close().await;
        // What it remembers is of a history that is no more.
        second.positions.values_mut().for_each(|position| position.lineage += 1);
        let (_cache, mut events) = connect(&second).await;
        let mut third = Store::default();
        third.hear(&mut events, 0).await;
        third.has_begun(Start::Flush);
    });
}

#[test]
fn what_has_changed_in_slots_that_moved_meanwhile_is_told_too() {
    play(async {
        let cluster = Cluster::start("near-elsewhere-moved", &[]);
        let moving: Vec<String> = (0..)
            .map(|n: usize| n.to_string())
            .filter(|key| slot_of(key.as_bytes()) < MOVED)
            .take(20)
            .collect();
        let mut before = Store::default();
        let (cache, mut events) = NearCache::connect_since(options(&cluster), []).await.unwrap();
        before.hear(&mut events, 0).await;
        cache.close().await;
        moving.iter().for_each(|key| drop(cluster.ask(&["SET", key, "before"])));
        migrate(&cluster, 0, 1);
        has_slots(&cluster, 1);
        let since = before.positions.into_values();
        let (_cache, mut events) = NearCache::connect_since(options(&cluster), since).await.unwrap();
        let mut untold: BTreeSet<String> = moving.into_iter().collect();
        while !untold.is_empty() {
            match next(&mut events).await {
                Event::Changed { keys, .. } => untold.retain(|key| !keys.iter().any(|named| named == key)),
                Event::Dropped { slots, .. } => untold.retain(|key| {
                    let slot = slot_of(key.as_bytes());
                    !slots.iter().any(|(first, last)| (*first..=*last).contains(&slot))
                }),
                _ => {}
            }
        }
    });
}

#[test]
fn it_is_told_who_does_not_answer_and_what_becomes_of_writes() {
    play(async {
        let cluster = Cluster::start("near-events", &[]);
        let policy = Policy { stale_for: LIMIT, ..Policy::default() };
        // Connecting has no more time than this either, and may meet an election on a busy machine.
        let timeout = Duration::from_secs(3);
        let near = cache(Options { policy, timeout, ..options(&cluster) }).await;
        let mut events = near.events();
        (0..NODES).for_each(|n| cluster.signal(n, "STOP"));
        assert_eq!(near.put("k", "v".to_owned()).await, Ok(Sent::Later));
        while !matches!(next(&mut events).await, Event::Breaker { is_open: true, .. }) {}
        (0..NODES).for_each(|n| cluster.signal(n, "CONT"));
        let (mut is_closed, mut end) = (false, None);
        while !is_closed || end.is_none() {
            match next(&mut events).await {
                Event::Breaker { is_open, .. } => is_closed = !is_open,
                Event::Ended { key, end: told } if key == "k" => end = Some(told),
                _ => {}
            }
        }
        // The request that got no answer may have been done, and then its echo looks like another's write.
        assert!(matches!(end, Some(End::Recovered | End::Overtaken)), "{end:?}");
        let stats = near.stats();
        assert_eq!(stats.recovery.recovered + stats.recovery.overtaken, 1, "{stats:?}");
    });
}
