//! Stories of caches that lose the cluster, the stream of changes, or both, and write all the same: seeded, in virtual time,
//! with the caches' own rules ([`crate::memory::l1`], [`crate::write::recovery`]) against a log in memory. Whatever happened, once all is
//! well again every cache has what the cluster has, and nothing is left to recover.
//!
//! `SEEDS=1000 cargo test -p slotcast-near-cache stories` plays more.
//!
//! Not all that can go wrong is told here: [`crate::model`] plays everything at once against the rules of reading, and
//! `tests/cluster/near_cache` some of it with real nodes. `clients/node/README.md` says where the same is told of Node.
//!
//! | | what happens | where it is told |
//! | --- | --- | --- |
//! | S01 S03 S05 | all are cut off, or can't write, and write the same key | `all_are_cut_off_and_write` |
//! | S02 | the stream is back before the cluster | `the_stream_is_back_before_the_cluster` |
//! | S04 | nothing is remembered | `without_recovery_nothing_is_remembered` |
//! | S06 S07 | three nodes, one of them behind; ten, and everything fails in turn | `three_nodes…`, `ten_nodes…` |
//! | S08 S09 | the same key again; too many, too old | `the_last_of_ones_own…`, `the_oldest_and_the_overaged…` |
//! | S10 S11 | one only misses the stream; one dies with its queue | `who_only_reads_catches_up`; `near_cache` |
//! | S12 S23 | others write: INCR, a script, RENAME, an expiry, FLUSHALL | `near_cache_faults` |
//! | S13 | clocks are wrong | in every story |
//! | S14 | a removal comes late | `a_late_removal_is_done` |
//! | S15 | a value crosses its invalidation | `l1`, the model |
//! | S16 | a leader dies | `near_cache`, `near_cache_many`, the model |
//! | S17 | slots move, there and back | `near_cache_faults`, the model |
//! | S18 | the log doesn't reach back | `when_the_log_does_not_reach_back…`; `near_cache` |
//! | S19 S21 | a connection that stays open and says nothing | `near_cache_faults` |
//! | S20 | a node without a quorum | `near_cache_faults`, the model |
//! | S22 | a shard's history is replaced by an older one | `l1`, the model |
//! | S24 | a scope is cleared by somebody who is cut off | `a_scope_cleared_while_cut_off…`; `near_cache_loading` |

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_wire::invalidation::{Push, Reason};
use slotcast_wire::position::Position;

use crate::memory::l1::{L1, Limits, Lookup, Value};
use crate::memory::told::{Start, Subscribed};
use crate::write::recovery::{Attempt, Bounds, Ends, Intent, Recovery};

const BOUND: Duration = Duration::from_secs(2);
const TTL: Duration = Duration::from_secs(3600);
/// Each process has a clock of its own, fast by up to this (S13): no story may depend on it.
const WRONG: Duration = Duration::from_secs(1200);
const ALL: &[(u16, u16)] = &[(0, 16383)];

/// One process with its cache.
struct Node {
    l1: L1,
    recovery: Recovery,
    /// Requests get to the cluster, and answers back.
    data: bool,
    /// It hears of changes.
    stream: bool,
    /// By so much its clock is fast.
    ahead: Duration,
    /// A replay on its way: the key, the intent's number, its version, as of when.
    asked: Vec<(Bytes, u64, u64, Position)>,
}

struct World {
    random: SmallRng,
    now: Duration,
    /// What each entry made of which key.
    log: Vec<(Bytes, Option<Bytes>)>,
    /// The log of changes reaches back to here.
    floor: usize,
    nodes: Vec<Node>,
    written: u64,
}

fn seeds() -> u64 {
    std::env::var("SEEDS").ok().and_then(|seeds| seeds.parse().ok()).unwrap_or(25)
}

/// Plays a story of so many nodes from many seeds; each must end well.
fn tell(nodes: usize, story: impl Fn(&mut World)) -> Ends {
    let mut sum = Ends::default();
    for seed in 0..seeds() {
        let mut world = World::new(nodes, seed, Bounds::default());
        story(&mut world);
        let ends = world.end(&format!("seed {seed}"));
        sum.recovered += ends.recovered;
        sum.overtaken += ends.overtaken;
        sum.dropped += ends.dropped;
    }
    sum
}

impl World {
    fn new(nodes: usize, seed: u64, bounds: Bounds) -> World {
        let limits =
            Limits { max_entries: 1000, max_bytes: 1 << 20, max_staleness: BOUND, prefixes: Vec::new() };
        let (mut random, now) = (SmallRng::seed_from_u64(seed), Duration::from_secs(10));
        let mut node = |_| {
            let (l1, recovery) = (L1::new(limits.clone()), Recovery::new(bounds));
            l1.subscribed(&Subscribed { start: Start::Fresh, position: at(0), epoch: 1, slots: ALL.into() });
            let ahead = random.random_range(Duration::ZERO..WRONG);
            Node { l1, recovery, data: true, stream: true, ahead, asked: Vec::new() }
        };
        let nodes = (0..nodes).map(&mut node).collect();
        let mut world = World { random, now, log: Vec::new(), floor: 0, nodes, written: 0 };
        world.pass(10);
        world
    }

    /// By node `n`'s clock.
    fn now(&self, n: usize) -> Duration {
        self.now + self.nodes[n].ahead
    }

    fn head(&self) -> u64 {
        self.log.len() as u64
    }

    /// The index of a key's last change, which is its version, and what it holds.
    fn content(&self, key: &Bytes) -> (u64, Option<Bytes>) {
        let last = self.log.iter().rposition(|(changed, _)| changed == key);
        last.map_or((0, None), |last| (last as u64 + 1, self.log[last].1.clone()))
    }

    fn append(&mut self, key: &Bytes, value: Option<Bytes>) -> Position {
        self.log.push((key.clone(), value));
        at(self.head())
    }

    /// Node `n` writes a new value; none: removes the key.
    fn set(&mut self, n: usize, key: &str) -> Bytes {
        self.written += 1;
        let value = Bytes::from(format!("{} by {n}", self.written));
        self.write(n, key, Some(value.clone()));
        value
    }

    /// The cluster answers node `n`'s write with an error.
    fn refuse(&mut self, n: usize, key: &str) {
        let (key, now) = (Bytes::copy_from_slice(key.as_bytes()), self.now(n));
        let Node { l1, recovery, .. } = &mut self.nodes[n];
        let content = Some(Bytes::from_static(b"refused").into());
        let number = recovery.intend(l1, &key, content, (now + TTL, None), now).unwrap();
        recovery.tried(l1, &key, number, Attempt::Refused, false);
    }

    fn write(&mut self, n: usize, key: &str, value: Option<Bytes>) {
        let (key, now) = (Bytes::copy_from_slice(key.as_bytes()), self.now(n));
        let Node { l1, recovery, .. } = &mut self.nodes[n];
        let content = value.clone().map(Into::into);
        let number = recovery.intend(l1, &key, content.clone(), (now + TTL, None), now).unwrap();
        let stamp = self.nodes[n].data.then(|| self.append(&key, value));
        // The answer may be lost, and others may write before it is known to be.
        let is_heard = self.random.random_ratio(9, 10);
        let Node { l1, recovery, .. } = &mut self.nodes[n];
        let attempt = match stamp.filter(|_| is_heard) {
            Some(stamp) => {
                l1.written(&key, Value { content, stamp, expires_at: None, taken_at: Duration::ZERO });
                Attempt::Written
            }
            None => Attempt::Failed,
        };
        recovery.tried(l1, &key, number, attempt, false);
    }

    /// What a node's users read; from the cluster if it isn't there.
    fn read(&mut self, n: usize, key: &str) -> Option<Bytes> {
        let (key, (_, value)) =
            (Bytes::copy_from_slice(key.as_bytes()), self.content(&Bytes::copy_from_slice(key.as_bytes())));
        let stamp = at(self.head());
        let Node { l1, data, .. } = &self.nodes[n];
        match l1.lookup(&key, self.now(n)) {
            Lookup::Hit(value) => value,
            _ if !data => None,
            _ => {
                let content = value.clone().map(Into::into);
                l1.fill(&key, Value { content, stamp, expires_at: None, taken_at: Duration::ZERO });
                value
            }
        }
    }

    fn cut(&mut self, nodes: &[usize], data: bool, stream: bool) {
        for n in nodes {
            (self.nodes[*n].data, self.nodes[*n].stream) = (!data, !stream);
        }
    }

    fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// Some time, in which each node does what it can, in any order.
    fn pass(&mut self, steps: usize) {
        for _ in 0..steps {
            self.now += Duration::from_millis(20);
            let n = self.random.random_range(0..self.nodes.len());
            match self.random.random_range(0..3) {
                0 => self.hear(n),
                1 => self.ask(n),
                _ => self.replay(n),
            }
        }
    }

    /// The stream brings a part of what has changed, and who vouches for it.
    fn hear(&mut self, n: usize) {
        let (head, floor, now) = (self.head(), self.floor as u64, self.now(n));
        let Node { l1, recovery, stream: true, .. } = &mut self.nodes[n] else { return };
        let from = l1.cursor(1).unwrap().index;
        let to = if from < floor { head } else { self.random.random_range(from..=head) };
        let push = if from < floor {
            Push::Slots { to: at(to), epoch: 1, slots: ALL.into(), reason: Reason::Window }
        } else {
            let mut keys = BTreeMap::new();
            for index in from..to {
                keys.insert(self.log[index as usize].0.to_vec(), index + 1);
            }
            Push::Keys { to: at(to), from, keys: keys.into_iter().collect() }
        };
        l1.take(&push, Some(now)).unwrap();
        recovery.heard(&push);
        if to == head {
            l1.take(&Push::Heartbeat(vec![(at(to), 0)]), Some(now)).unwrap();
        }
    }

    fn ask(&mut self, n: usize) {
        let (head, now) = (at(self.head()), self.now(n));
        let Node { l1, recovery, data: true, .. } = &mut self.nodes[n] else { return };
        for (key, number) in recovery.due(l1, now, 2, |_| true) {
            let version = self.content(&key).0;
            self.nodes[n].asked.push((key, number, version, head));
        }
    }

    fn replay(&mut self, n: usize) {
        let asked = std::mem::take(&mut self.nodes[n].asked);
        for (key, number, version, as_of) in asked {
            let Node { l1, recovery, data, .. } = &self.nodes[n];
            let intent = recovery.judge(l1, &key, number, as_of, self.now(n)).filter(|_| *data);
            let attempt = intent.map_or(Attempt::Failed, |intent| self.settle(n, &key, version, intent));
            let Node { l1, recovery, .. } = &mut self.nodes[n];
            recovery.tried(l1, &key, number, attempt, true);
        }
    }

    /// What `recovering` does, and the cluster.
    fn settle(&mut self, n: usize, key: &Bytes, version: u64, intent: Intent) -> Attempt {
        let (present, there) = self.content(key);
        let wanted = intent.content.as_ref().map(|content| content.bytes().clone());
        let is_heard = self.random.random_ratio(9, 10);
        if present != version {
            return Attempt::Failed;
        }
        if intent.changes > 0 && wanted.is_some() {
            if intent.changes > 1 || there != wanted {
                self.append(key, None);
            }
            self.nodes[n].l1.forget(key);
            return if is_heard { Attempt::Overtaken } else { Attempt::Failed };
        }
        let stamp = self.append(key, wanted);
        if !is_heard {
            return Attempt::Failed;
        }
        let value = Value { content: intent.content, stamp, expires_at: None, taken_at: Duration::ZERO };
        self.nodes[n].l1.written(key, value);
        Attempt::Written
    }

    /// Node `n` has loaded a value, and can't write it yet.
    fn load(&mut self, n: usize, key: &str) {
        self.written += 1;
        let value = Bytes::from(format!("{} loaded by {n}", self.written));
        let (key, now) = (Bytes::copy_from_slice(key.as_bytes()), self.now(n));
        let Node { l1, recovery, .. } = &mut self.nodes[n];
        let begun = l1.position_of(&key);
        if let Some(number) = recovery.intend(l1, &key, Some(value.into()), (now + TTL, begun), now) {
            recovery.tried(l1, &key, number, Attempt::Failed, false);
        }
    }

    /// All is well again, and after a while everybody has the same.
    fn end(&mut self, story: &str) -> Ends {
        self.cut(&self.all(), false, false);
        for _ in 0..200 {
            self.pass(10 * self.nodes.len());
            let is_heard = |node: &Node| node.l1.cursor(1) == Some(at(self.log.len() as u64));
            if self.nodes.iter().all(|node| node.recovery.is_empty() && is_heard(node)) {
                break;
            }
        }
        let mut ends = Ends::default();
        let keys: Vec<Bytes> = self.log.iter().map(|(key, _)| key.clone()).collect();
        for n in self.all() {
            let Ends { recovered, overtaken, dropped } = self.nodes[n].recovery.ends;
            assert_eq!(self.nodes[n].recovery.len(), 0, "{story}: node {n} has something left");
            ends = Ends {
                recovered: ends.recovered + recovered,
                overtaken: ends.overtaken + overtaken,
                dropped: ends.dropped + dropped,
            };
            self.hear(n); // so that what is here is vouched for
            for key in &keys {
                let expected = self.content(key).1;
                let name = std::str::from_utf8(key).unwrap();
                assert_eq!(self.read(n, name), expected, "{story}: {name} at node {n}");
            }
        }
        ends
    }

    fn value(&self, key: &str) -> Option<Bytes> {
        self.content(&Bytes::copy_from_slice(key.as_bytes())).1
    }
}

fn at(index: u64) -> Position {
    Position { shard: 1, lineage: 7, index }
}

/// S01, S03 and S05: all lose the cluster, or only the way to write to it, and write the same key.
#[test]
fn all_are_cut_off_and_write() {
    for (nodes, stream) in [(2, true), (3, true), (3, false)] {
        let ends = tell(nodes, |world| {
            world.set(0, "k");
            world.pass(300);
            world.cut(&world.all(), true, stream);
            (0..nodes).for_each(|n| drop(world.set(n, "k")));
            world.pass(50);
            for n in world.all() {
                assert!(world.nodes[n].recovery.len() == 1);
            }
        });
        assert!(ends.recovered > seeds() / 2 && ends.overtaken > 0, "{ends:?}");
    }
}

/// S02: changes are heard of again before anything can be written.
#[test]
fn the_stream_is_back_before_the_cluster() {
    tell(3, |world| {
        world.cut(&[0, 1], true, true);
        world.set(0, "k");
        let other = world.set(2, "k");
        world.cut(&[0, 1], true, false);
        world.pass(300);
        assert_eq!(world.value("k"), Some(other));
        world.end("the stream first");
        assert_eq!(world.value("k"), None, "nobody can tell which is newer, but the source");
    });
}

/// S04: without recovery the writer alone has its value, and nothing is promised.
#[test]
fn without_recovery_nothing_is_remembered() {
    let bounds = Bounds { max_intents: 0, ..Bounds::default() };
    let world = &mut World::new(1, 1, bounds);
    let now = world.now(0);
    let Node { l1, recovery, .. } = &mut world.nodes[0];
    assert_eq!(recovery.intend(l1, &Bytes::from_static(b"k"), None, (now + TTL, None), now), None);
}

/// S06, both orders: one node writes, another that is cut off writes later and can't say so.
#[test]
fn three_nodes_of_which_one_is_behind() {
    tell(3, |world| {
        world.set(2, "k");
        world.pass(20);
        world.cut(&[1], true, true);
        world.set(0, "k");
        world.set(1, "k");
        world.pass(60);
        world.end("three nodes");
        assert_eq!(world.value("k"), None, "whoever hasn't seen the other's leaves it to the source");
    });
    tell(3, |world| {
        world.set(0, "k");
        world.pass(300);
        world.cut(&[1], true, false);
        let last = world.set(1, "k");
        world.end("three nodes");
        assert_eq!(world.value("k"), Some(last), "nobody has written since");
    });
}

/// S07: ten nodes, both halves failing at different times, new updates in between.
#[test]
fn ten_nodes_and_everything_fails_in_turn() {
    let ends = tell(10, |world| {
        for n in 0..10 {
            world.read(n, "k");
        }
        for round in 0..4 {
            let some: Vec<usize> = world.all().into_iter().filter(|n| (n + round) % 2 == 0).collect();
            let others: Vec<usize> = world.all().into_iter().filter(|n| (n + round) % 2 == 1).collect();
            world.cut(&some, true, false);
            world.cut(&others, false, true);
            for n in [0, 4, 6, 7, 9, 3] {
                world.set(n, if n == 7 { "other" } else { "k" });
                world.pass(world.written as usize % 7);
            }
            world.cut(&world.all(), round == 1, round == 2);
            world.set(4, "k");
            world.set(6, "k");
            world.pass(100);
        }
    });
    assert!(ends.recovered > 0 && ends.overtaken > seeds(), "{ends:?}");
}

/// S08: of one node's writes of a key the last one counts.
#[test]
fn the_last_of_ones_own_writes_counts() {
    tell(2, |world| {
        world.cut(&[0], true, true);
        world.set(0, "k");
        world.pass(20);
        let last = world.set(0, "k");
        assert_eq!(world.nodes[0].recovery.len(), 1);
        world.end("own writes");
        assert_eq!(world.value("k"), Some(last));
    });
}

/// Of what it has written before it lost the cluster a node hasn't heard yet: what it writes then is newer all the same.
#[test]
fn what_has_to_wait_is_newer_than_ones_own_write_before() {
    tell(2, |world| {
        world.hear(0);
        world.cut(&[0], false, true);
        world.set(0, "k");
        let is_known = world.nodes[0].recovery.is_empty();
        world.cut(&[0], true, true);
        let last = world.set(0, "k");
        assert_eq!(world.read(0, "k").as_ref(), Some(&last));
        world.end("one's own write before");
        // Of one whose answer was lost the echo may be another's write, so that the source decides.
        assert!(!is_known || world.value("k") == Some(last));
    });
}

/// Once another has changed the key, nobody knows whether what waits is newer, and no failed attempt brings it back.
#[test]
fn what_waits_is_not_served_behind_anothers_write() {
    tell(2, |world| {
        world.cut(&[0], true, false);
        world.set(0, "k");
        world.set(1, "k");
        while world.nodes[0].l1.cursor(1) != Some(at(world.head())) {
            world.hear(0);
        }
        let (Node { l1, recovery, .. }, now) = (&mut world.nodes[0], world.now);
        for (key, number) in recovery.due(l1, now, 1, |_| true) {
            recovery.tried(l1, &key, number, Attempt::Failed, true);
        }
        assert_eq!(world.read(0, "k"), None);
        world.end("another's write");
    });
}

/// S09: what is remembered is bounded in number and age.
#[test]
fn the_oldest_and_the_overaged_are_given_up() {
    let bounds = Bounds { max_intents: 2, max_age: Duration::from_secs(60), ..Bounds::default() };
    let world = &mut World::new(2, 1, bounds);
    world.cut(&[0], true, true);
    ["a", "b", "c"].iter().for_each(|key| drop(world.set(0, key)));
    assert_eq!((world.nodes[0].recovery.len(), world.nodes[0].recovery.ends.dropped), (2, 1));
    world.now += Duration::from_secs(61);
    world.end("too old");
    assert_eq!((world.value("b"), world.nodes[0].recovery.ends.dropped), (None, 3));
}

/// S10 and S11: who only misses the stream, or dies with its queue, harms nobody: what is written is in the log.
#[test]
fn who_only_reads_catches_up() {
    tell(3, |world| {
        (0..3).for_each(|n| drop(world.read(n, "k")));
        world.cut(&[1], false, true);
        world.set(0, "k");
        world.pass(300);
        world.nodes[0].recovery = Recovery::new(Bounds::default());
    });
}

/// S14: what a removal that comes late finds may be older than it or newer. It costs a load; left there it could be wrong
/// until its time is over.
#[test]
fn a_late_removal_is_done() {
    tell(2, |world| {
        world.set(0, "k");
        world.pass(50);
        world.cut(&[0], true, true);
        world.set(1, "k");
        world.write(0, "k", None);
        world.end("removal");
        assert_eq!(world.value("k"), None);
    });
}

/// S24: the word that a scope's keys carry is a key like others. Whoever clears it alone, nobody goes on with the old word.
#[test]
fn a_scope_cleared_while_cut_off_is_cleared_for_all() {
    tell(3, |world| {
        let old = world.set(0, "scope");
        world.pass(100);
        (0..3).for_each(|n| drop(world.read(n, "scope")));
        world.cut(&[1], true, true);
        world.set(1, "scope");
        world.end("a scope");
        assert_ne!(world.value("scope"), Some(old));
    });
}

/// All have loaded the same without the cluster: one brings it there, and nobody removes it again.
#[test]
fn what_was_only_loaded_gives_way() {
    tell(5, |world| {
        world.cut(&world.all(), true, true);
        (0..5).for_each(|n| world.load(n, "k"));
        world.end("loads");
        assert!(world.value("k").is_some());
        assert!(world.log.iter().all(|(_, value)| value.is_some()), "{:?}", world.log);
    });
}

/// The first was promised, and the application has something newer than both.
#[test]
fn when_the_write_behind_one_that_waits_is_refused_the_key_goes() {
    for refusals in 1..=3 {
        tell(2, |world| {
            world.set(0, "k");
            world.pass(50);
            world.cut(&[0], true, false);
            world.set(0, "k");
            (0..refusals).for_each(|_| world.refuse(0, "k"));
            assert_eq!(world.read(0, "k"), None);
            world.end("refused");
            assert_eq!(world.value("k"), None);
        });
    }
    tell(2, |world| {
        let old = world.set(0, "k");
        world.end("written");
        world.refuse(0, "k");
        world.end("nothing waits");
        assert_eq!(world.value("k"), Some(old), "the caller was told that nothing was done");
    });
}

/// Nor does what waits survive a value that is too large to be remembered.
#[test]
fn a_value_that_there_is_no_room_for_takes_what_waits_with_it() {
    let bounds = Bounds { max_bytes: 20, ..Bounds::default() };
    let world = &mut World::new(1, 1, bounds);
    world.set(0, "k");
    world.end("written");
    world.cut(&[0], true, false);
    world.set(0, "k");
    world.write(0, "k", Some(Bytes::from_static(&[b'v'; 21])));
    world.end("too large");
    assert_eq!(world.value("k"), None);
}

/// A first attempt that arrives behind another's write makes the key what it was to be, but the source may have the other's.
#[test]
fn a_value_that_arrives_behind_anothers_is_not_kept() {
    tell(2, |world| {
        world.pass(50);
        world.cut(&[0], true, false);
        let late = world.set(0, "k");
        for value in [Bytes::from_static(b"another's"), late] {
            world.append(&Bytes::from_static(b"k"), Some(value));
            while world.nodes[0].l1.cursor(1) != Some(at(world.head())) {
                world.hear(0);
            }
        }
        world.end("late");
        assert_eq!(world.value("k"), None);
    });
}

/// Of a value that may have been written, and was: it stays.
#[test]
fn an_unheard_answer_costs_nothing() {
    tell(2, |world| {
        let (key, now) = (Bytes::from_static(b"k"), world.now(0));
        let Node { l1, recovery, .. } = &mut world.nodes[0];
        let content = Some(key.clone().into());
        let number = recovery.intend(l1, &key, content, (now + TTL, None), now).unwrap();
        world.append(&key, Some(key.clone()));
        let Node { l1, recovery, .. } = &mut world.nodes[0];
        recovery.tried(l1, &key, number, Attempt::Failed, false);
        world.end("unheard");
        assert_eq!(world.value("k"), Some(key));
    });
}

/// S18: nobody can tell any more whether the key has changed, so it is loaded anew.
#[test]
fn when_the_log_does_not_reach_back_the_key_goes() {
    tell(2, |world| {
        world.set(1, "k");
        world.pass(50);
        world.cut(&[0], true, true);
        world.set(0, "k");
        (0..10).for_each(|_| drop(world.set(1, "other")));
        world.floor = world.log.len();
        world.end("window");
        assert_eq!(world.value("k"), None);
    });
}

/// Anything, in any order.
#[test]
fn whatever_happens_all_agree_in_the_end() {
    tell(4, |world| {
        for _ in 0..60 {
            let (n, key) =
                (world.random.random_range(0..4), ["a", "b", "c"][world.random.random_range(0..3)]);
            match world.random.random_range(0..9) {
                0 => {
                    let (data, stream) = (world.random.random(), world.random.random());
                    world.cut(&[n], data, stream);
                }
                1 => world.write(n, key, None),
                2 | 3 => drop(world.read(n, key)),
                4 if world.random.random_ratio(1, 10) => world.floor = world.log.len(),
                4..7 => drop(world.set(n, key)),
                7 => world.refuse(n, key),
                _ => world.pass(20),
            }
        }
    });
}
