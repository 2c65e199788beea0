//! Runs with `fill-ack leader`: planned events may lose no fill, and faults may turn a fill that
//! nobody has seen into a miss. No read may ever find an older value, or one that was found missing.
//!
//! Each key has one owner, who comes by any way in and knows what every reply may be.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use rand::RngExt;
use slotcast_base::id::GroupId;
use slotcast_topology::migrations::Wanted;
use slotcast_wire::frame::Frame;
use slotcast_wire::slot::slot_of;
use tokio::task::JoinHandle;

use crate::client::{Client, Outcome};
use crate::connection::{Kind, Request};
use crate::faults::Faults;
use crate::full;
use crate::invariants::health::{PATIENCE, come_to_rest, recover};
use crate::invariants::{owners, replicas};
use crate::node::address;
use crate::workload::{CLIENTS, command, integer, kept_key, slots};
use crate::world::World;

const OWNERS: usize = 6;
/// Keys that an owner uses at a time.
const KEYS: usize = 6;
/// Between two of its operations (ms), at most.
const THINK: u64 = 20;
/// Outlasts a run (s).
const TTL: &str = "100000000";
/// How long clients work after a planned event, and after the faults; how long faults come at random (ms).
const AFTER_EVENT: u64 = 300;
const AFTER_FAULTS: u64 = 1_000;
const CHAOS: u64 = 4_000;
/// How long a leader that is being deposed has to answer (ms).
const ANSWER: u64 = 500;

/// What the owners share.
#[derive(Default)]
struct Shared {
    has_faults: AtomicBool,
    stop: Arc<AtomicBool>,
    reads: AtomicUsize,
    misses: AtomicUsize,
}

/// The whole run; what it did. `None`: it does not come to an end.
pub fn tell(world: &mut World, seed: u64) -> Option<String> {
    let shared = Arc::<Shared>::default();
    let lost = depose_leader(world, seed).filter(|_| world.trace.violations().is_empty())?;
    let client = |number| Client::new(number, seed, world.doors.clone(), world.trace.clone());
    let owner = |number| Owner::new(world, seed, number, &shared);
    let working = Vec::from_iter((0..OWNERS).map(|number| world.spawn(owner(number).work())));
    let _filler = full::is_full(seed).then(|| world.spawn(full::fill(client(50), shared.stop.clone())));
    plan_events(world, seed).filter(|()| world.trace.violations().is_empty())?;
    let early: u64 =
        world.nodes().iter().flatten().map(|node| node.server.context.metrics.early_fills.count()).sum();
    if early == 0 {
        world.trace.violation("no SET is an early fill".into());
    }
    shared.has_faults.store(true, Relaxed);
    let mut faults = Faults::new(seed);
    for _ in 0..CHAOS {
        faults.step(world);
        world.step();
    }
    faults.heal(world);
    recover(world, seed)?;
    world.step_until(AFTER_FAULTS, |_| false);
    shared.stop.store(true, Relaxed);
    for owner in working {
        if world.wait_for(owner, PATIENCE).is_none() {
            world.trace.violation("a client waits for ever".into());
        }
    }
    world.step_until(AFTER_FAULTS, |_| false);
    full::check(world, seed);
    come_to_rest(world);
    replicas::check(world);
    owners::check(world);
    let (reads, misses) = (shared.reads.load(Relaxed), shared.misses.load(Relaxed));
    Some(format!(
        "{:?}, {lost} lost by a deposed leader, {early} early fills before the faults, {reads} reads, {misses} values gone",
        world.layout
    ))
}

/// A handover, a move of slots and an orderly stop.
fn plan_events(world: &mut World, seed: u64) -> Option<()> {
    let settle = |world: &mut World| {
        world.step_until(AFTER_EVENT, |_| false);
        recover(world, seed)
    };
    settle(world)?;
    let (from, to) = (GroupId(1), GroupId(2));
    let follows = |node: &usize| {
        let server = world.nodes()[*node].as_ref().map(|node| &node.server);
        server.is_some_and(|server| server.shards.load().contains_key(&from) && !server.context.leads(from))
    };
    let heir = (0..world.layout.nodes()).find(follows)?;
    world.become_home(heir, from);
    settle(world)?;
    if world.layout.shards() > 1 {
        let topology = world.nodes()[heir].as_ref()?.cluster.topology().borrow().clone();
        let mut moved = slots();
        moved.retain(|slot| topology.slots.owner(*slot) == Some(to));
        moved.sort_unstable();
        let slots = moved.into_iter().map(|slot| (slot, slot)).collect();
        world.migrate(heir, Wanted { slots, from: to, to: from });
        settle(world)?;
    }
    world.stop(heir);
    world.step_until(PATIENCE, |world| world.nodes()[heir].is_none()).then_some(())?;
    world.start(heir);
    settle(world).map(drop)
}

/// A leader is cut off step by step, and gets a SET for each rule that it could break. How many fills it has lost.
fn depose_leader(world: &mut World, seed: u64) -> Option<usize> {
    let shared = Arc::new(Shared { has_faults: true.into(), ..Shared::default() });
    let view = world.nodes()[0].as_ref()?.server.context.view()?;
    let shard = view.topology.slots.owner(slot_of(kept_key(0, 0).as_bytes()))?;
    let leads = |world: &World, node: usize| {
        world.nodes()[node].as_ref().is_some_and(|node| node.server.context.leads(shard))
    };
    let old = (0..world.layout.nodes()).find(|node| leads(world, *node))?;
    let others = Vec::from_iter((0..world.layout.nodes()).filter(|node| *node != old));
    let [present, pending, lost, late] = [0, 1, 2, 3].map(|nth| {
        let owner = Owner { evicts: false, ..Owner::new(world, seed, OWNERS + nth, &shared) };
        let key = Key { name: kept_key(0, owner.next), value: None, is_replicated: false };
        world.spawn(async { (owner, key) })
    });
    // Each step follows the last one of its key: a SET at a node, or a read there.
    let step = |world: &World, last: JoinHandle<(Owner, Key)>, node, is_set| {
        world.spawn(async move {
            let (mut owner, mut key) = last.await.unwrap();
            (owner.only_at, owner.plain.patience) = (Some(node), ANSWER..ANSWER + 1);
            if is_set {
                owner.set(&mut key).await
            } else {
                owner.read(&mut key).await
            }
            (owner, key)
        })
    };
    let present = step(world, step(world, present, old, true), old, false);
    world.step_until(PATIENCE, |_| present.is_finished());
    let lost = world.wait_for(lost, PATIENCE)?;
    let loading = Loader::begin(
        Owner::new(world, seed, OWNERS + 4, &shared).plain,
        lost.1.name.clone(),
        others.clone(),
    );
    let loader = world.wait_for(world.spawn(loading), PATIENCE)?;
    let lost = world.spawn(async { lost });
    // The followers get this fill, and their leader never learns that.
    others.iter().for_each(|other| world.network.cut(address(*other), address(old)));
    let pending = step(world, pending, old, true);
    world.step_until(THINK + world.round_trip / 2, |_| false);
    others.iter().for_each(|other| world.network.cut(address(old), address(*other)));
    let [present, pending, lost] = [present, pending, lost].map(|last| step(world, last, old, true));
    world.step_until(THINK, |_| false);
    // After a pause it takes itself for the leader for a moment, without a lease.
    world.pause_unfenced(old, u64::MAX);
    world.step_until(PATIENCE, |world| others.iter().any(|node| leads(world, *node)));
    let new = *others.iter().find(|node| leads(world, **node))?;
    let late = step(world, late, new, true);
    world.step_until(PATIENCE, |_| late.is_finished());
    let lost = world.spawn(async move {
        let (owner, key) = lost.await.unwrap();
        if let Some(loader) = loader.filter(|_| key.value.is_some()) {
            loader.store_too_late(new).await;
        }
        (owner, key)
    });
    world.resume_all();
    let all =
        [present, pending, lost, step(world, late, old, true)].map(|last| step(world, last, new, false));
    world.step_until(PATIENCE, |_| all.iter().all(JoinHandle::is_finished));
    for other in others {
        world.network.mend(address(old), address(other));
        world.network.mend(address(other), address(old));
    }
    recover(world, seed)?;
    for last in all {
        world.wait_for(step(world, last, old, false), PATIENCE)?;
    }
    Some(shared.misses.load(Relaxed))
}

/// A client that has found a key absent, and stores what it has loaded unless the key was written meanwhile.
struct Loader {
    client: Client,
    key: String,
    version: String,
}

impl Loader {
    /// Takes the key's version, and watches it at these nodes. `None`: one of them does not answer in time.
    async fn begin(mut client: Client, key: String, nodes: Vec<usize>) -> Option<Loader> {
        let (request, mut version) =
            (Request::Commands(vec![command(&["WATCH", &key]), command(&["VERSION", &key])]), None);
        for node in nodes {
            let Ok(Outcome::Replies(replies)) = client.request_at(node, &request).await else { return None };
            version = String::from_utf8(replies.last()?.as_bytes()?.to_vec()).ok();
        }
        Some(Loader { client, key, version: version? })
    }

    /// After a SET of the key that was acknowledged, whether it is lost or not.
    async fn store_too_late(mut self, node: usize) {
        let watching = self
            .client
            .is_connected_to(node)
            .then(|| Request::Transaction(vec![command(&["SET", &self.key, "0"])]));
        let comparing =
            Request::Commands(vec![command(&["SET", &self.key, "0", "IFVERSION", &self.version])]);
        for request in watching.into_iter().chain([comparing]) {
            if let Ok(Outcome::Replies(replies)) = self.client.request_at(node, &request).await
                && replies == [Frame::Simple("OK".into())]
            {
                self.client.trace.violation(format!("an old value is stored over a lost fill: {request:?}"));
            }
        }
    }
}

/// What an owner knows of a key.
struct Key {
    name: String,
    value: Option<i64>,
    /// A quorum is known to have the value: it has replaced one that was, or was read, or WAIT has said so.
    is_replicated: bool,
}

struct Owner {
    plain: Client,
    routed: Client,
    stamped: Client,
    shared: Arc<Shared>,
    evicts: bool,
    /// The one node whose standalone port it uses, if it keeps to one. There it sends only SET and GET.
    only_at: Option<usize>,
    /// For names and values.
    next: i64,
}

impl Owner {
    fn new(world: &World, seed: u64, number: usize, shared: &Arc<Shared>) -> Owner {
        let client = |number| Client::new(number, seed, world.doors.clone(), world.trace.clone());
        Owner {
            plain: client(number).of_kind(Kind::Plain),
            routed: client(100 + number).of_kind(Kind::Untracked),
            stamped: client(200 + number),
            shared: shared.clone(),
            evicts: full::is_full(seed),
            only_at: None,
            next: number as i64 * 1_000_000,
        }
    }

    async fn work(mut self) {
        // Impatient ones get to a new leader while the old one still takes requests.
        if self.plain.number.is_multiple_of(2) {
            (self.plain.patience, self.routed.patience) = (20..200, 20..200);
        }
        let mut keys = [(); KEYS].map(|()| self.new_key());
        while !self.shared.stop.load(Relaxed) {
            self.plain.pause(THINK).await;
            let key = &mut keys[self.plain.rng.random_range(0..KEYS)];
            match self.plain.rng.random_range(0..10) {
                0..2 => self.read(key).await,
                2..5 => self.delete(key).await,
                5..7 => self.set(key).await,
                7..9 => {
                    self.set(key).await;
                    self.read(key).await;
                }
                _ => {
                    self.set(key).await;
                    self.set(key).await;
                }
            }
        }
        for key in &mut keys {
            self.read(key).await;
        }
    }

    fn new_key(&mut self) -> Key {
        self.next += 1;
        Key {
            name: kept_key(self.plain.rng.random_range(0..CLIENTS), self.next),
            value: None,
            is_replicated: false,
        }
    }

    async fn at_any_node(&mut self, request: &Request) -> Outcome {
        let nodes = self.plain.doors.lock().len();
        let node = self.only_at.unwrap_or(self.plain.rng.random_range(0..nodes));
        self.plain.request_at(node, request).await.unwrap_or(Outcome::Refused)
    }

    async fn by_any_way(&mut self, request: &Request) -> Outcome {
        if self.only_at.is_some() || self.plain.rng.random() {
            self.at_any_node(request).await
        } else {
            self.routed.request(request).await
        }
    }

    /// The replies to a write. One of unknown outcome may land at any time, so its key is given up.
    fn written(&mut self, key: &mut Key, outcome: Outcome) -> Option<Vec<Frame>> {
        match outcome {
            Outcome::Replies(replies) => return Some(replies),
            Outcome::Unknown => *key = self.new_key(),
            Outcome::Refused => {}
        }
        None
    }

    async fn set(&mut self, key: &mut Key) {
        self.next += 1;
        let (value, set) = (self.next, command(&["SET", &key.name, &self.next.to_string(), "EX", TTL]));
        let outcome = match self.only_at.is_none() && self.plain.rng.random_ratio(1, 8) {
            true => self.at_any_node(&Request::Commands(vec![set, command(&["WAIT", "1", "100"])])).await,
            false => self.by_any_way(&Request::Commands(vec![set])).await,
        };
        let Some(replies) = self.written(key, outcome) else { return };
        self.plain.trace.note(format!("{} is set to {value}: {replies:?}", key.name));
        if let Some(error) = replies.iter().find_map(Frame::as_error) {
            self.plain.trace.violation(format!("a SET of {} is answered {error}", key.name));
        }
        key.value = Some(value);
        key.is_replicated |= integer(replies.get(1)) > Some(0);
    }

    async fn delete(&mut self, key: &mut Key) {
        let delete = match self.plain.rng.random_ratio(1, 8) {
            true => command(&["EVAL", "return redis.call('getdel', KEYS[1])", "1", &key.name]),
            false => command(&["GETDEL", &key.name]),
        };
        let outcome = self.by_any_way(&Request::Commands(vec![delete])).await;
        if let Some(replies) = self.written(key, outcome) {
            self.judge(key, replies.first());
            (key.value, key.is_replicated) = (None, false);
        }
    }

    async fn read(&mut self, key: &mut Key) {
        let (name, one) = (key.name.as_str(), |words: &[&str]| Request::Commands(vec![command(words)]));
        let get = command(&["GET", name]);
        let outcome = match self.plain.rng.random_range(0..8) {
            _ if self.only_at.is_some() => self.at_any_node(&one(&["GET", name])).await,
            0 => self.by_any_way(&one(&["EVAL_RO", "return redis.call('get', KEYS[1])", "1", name])).await,
            1 => self.by_any_way(&Request::Transaction(vec![get])).await,
            2 => self.by_any_way(&one(&["MGET", name, name])).await,
            3 => self.stamped.request(&Request::Stamped { command: get, anywhere: false }).await,
            4 => self.at_any_node(&one(&["KEYS", name])).await,
            _ => self.by_any_way(&one(&["GET", name])).await,
        };
        if let Outcome::Replies(replies) = outcome {
            self.judge(key, replies.first());
        }
    }

    fn judge(&self, key: &mut Key, reply: Option<&Frame>) {
        let found = match reply {
            Some(Frame::Attributed(_, reply)) => return self.judge(key, Some(reply)),
            Some(Frame::Array(all)) => return self.judge(key, all.first()),
            None | Some(Frame::Null) => None,
            // A walk shows only that there is a value.
            Some(name) if name.as_bytes() == Some(key.name.as_bytes()) => key.value.or(Some(-1)),
            reply => integer(reply).or(Some(-1)),
        };
        let may_be_gone = self.evicts || !key.is_replicated && self.shared.has_faults.load(Relaxed);
        self.plain.trace.note(format!("{} is read as {found:?}", key.name));
        if found != key.value && !(found.is_none() && may_be_gone) {
            self.plain
                .trace
                .violation(format!("{} is read as {reply:?} instead of {:?}", key.name, key.value));
        }
        self.shared.reads.fetch_add(1, Relaxed);
        self.shared.misses.fetch_add(usize::from(found != key.value), Relaxed);
        (key.value, key.is_replicated) = (found, found.is_some());
    }
}
