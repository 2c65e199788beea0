//! A node's invalidation logs, one a shard, and who waits for news of them.
//!
//! Wherever the stream is read from, it is pulled: news only wakes a reader, once, until it has looked again. With many
//! readers even that would take each write too long, so a task wakes them, once for many writes ([`Rings::wake_many`]).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::RwLock;
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use tokio::sync::Notify;

use crate::mirror::{MirrorMap, Mirrors};
use crate::ring::Ring;

/// Readers that a write wakes by itself; more are woken by a task.
const FEW: usize = 8;

/// What news wakes.
pub trait Wake: Send + Sync {
    /// Called from any thread; must be short.
    fn wake(&self);
}

/// Somebody who reads rings.
pub struct Reader {
    wake: Arc<dyn Wake>,
    woken: AtomicBool,
}

/// All readers.
#[derive(Default)]
struct Crowd {
    readers: RwLock<Vec<Arc<Reader>>>,
    /// How many they are.
    count: AtomicUsize,
    news: Notify,
    /// A task wakes them.
    is_served: AtomicBool,
}

impl Crowd {
    fn change(&self, change: impl FnOnce(&mut Vec<Arc<Reader>>)) {
        let mut readers = self.readers.write();
        change(&mut readers);
        self.count.store(readers.len(), Ordering::SeqCst);
    }

    fn notify(&self) {
        match self.count.load(Ordering::SeqCst) {
            0 => {}
            FEW.. if self.is_served.load(Ordering::SeqCst) => self.news.notify_one(),
            _ => self.notify_each(),
        }
    }

    fn notify_each(&self) {
        self.readers.read().iter().for_each(|reader| reader.notify());
    }
}

/// See the module's documentation.
#[derive(Default)]
pub struct Rings {
    rings: ArcSwap<BTreeMap<GroupId, Arc<Ring>>>,
    crowd: Arc<Crowd>,
    /// Somebody has asked for a position: from then on nothing is left out.
    wanted: AtomicBool,
    /// The logs of other nodes' replicas.
    pub mirrors: Mirrors,
}

impl Reader {
    /// To be called before looking at the rings: news after this wakes again. Whether there was any before.
    pub fn looks(&self) -> bool {
        self.woken.swap(false, Ordering::SeqCst)
    }

    /// Whether there has been news since it looked.
    pub fn is_woken(&self) -> bool {
        self.woken.load(Ordering::SeqCst)
    }

    fn notify(&self) {
        if !self.woken.swap(true, Ordering::SeqCst) {
            self.wake.wake();
        }
    }
}

/// Somebody who is woken by news until this is dropped.
pub struct Listening {
    crowd: Arc<Crowd>,
    reader: Arc<Reader>,
}

impl Listening {
    /// From now on.
    pub fn join(rings: Arc<Rings>, wake: Arc<dyn Wake>) -> Self {
        rings.want();
        let reader = Arc::new(Reader { wake, woken: AtomicBool::new(false) });
        let crowd = rings.crowd.clone();
        crowd.change(|readers| readers.push(reader.clone()));
        Self { crowd, reader }
    }

    /// See [`Reader`].
    pub fn reader(&self) -> &Arc<Reader> {
        &self.reader
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        self.crowd.change(|readers| readers.retain(|other| !Arc::ptr_eq(other, &self.reader)));
    }
}

impl Rings {
    /// A new ring for a shard's new copy; it takes the place of the former copy's.
    pub fn open(&self, shard: GroupId, limit: usize) -> Arc<Ring> {
        let ring = Arc::new(Ring::new(limit));
        self.rings.rcu(|rings| {
            let mut rings = BTreeMap::clone(rings);
            rings.insert(shard, ring.clone());
            rings
        });
        ring
    }

    /// The copy is gone; another one's ring that has taken its place stays.
    pub fn close(&self, shard: GroupId, ring: &Arc<Ring>) {
        self.rings.rcu(|rings| {
            let mut rings = BTreeMap::clone(rings);
            if rings.get(&shard).is_some_and(|present| Arc::ptr_eq(present, ring)) {
                rings.remove(&shard);
            }
            rings
        });
    }

    /// All of them, as they are now: not to be held for long.
    pub fn all(&self) -> Guard<Arc<BTreeMap<GroupId, Arc<Ring>>>> {
        self.rings.load()
    }

    /// All of them, with these mirrors in their shards' places.
    pub fn with(&self, mirrors: &MirrorMap) -> Guard<Arc<BTreeMap<GroupId, Arc<Ring>>>> {
        if mirrors.is_empty() {
            return self.all();
        }
        let mut rings = BTreeMap::clone(&self.all());
        rings.extend(mirrors.iter().map(|(shard, mirror)| (*shard, mirror.ring.clone())));
        Guard::from_inner(Arc::new(rings))
    }

    /// All that a port has: only the standalone port reads mirrors.
    pub fn at_port(&self, is_standalone: bool) -> Guard<Arc<BTreeMap<GroupId, Arc<Ring>>>> {
        if is_standalone { self.with(&self.mirrors.all()) } else { self.all() }
    }

    /// The bytes of each ring and each mirror.
    pub fn sizes(&self) -> Vec<usize> {
        let (rings, mirrors) = (self.all(), self.mirrors.all());
        rings
            .values()
            .chain(mirrors.values().map(|mirror| &mirror.ring))
            .map(|ring| ring.extent().bytes)
            .collect()
    }

    /// A shard's.
    pub fn ring(&self, shard: GroupId) -> Option<Arc<Ring>> {
        self.rings.load().get(&shard).cloned()
    }

    /// Somebody is about to ask for a position: from here on every change is noted.
    pub fn want(&self) {
        self.wanted.store(true, Ordering::SeqCst);
    }

    /// Whether anybody has ever asked for a position.
    #[inline]
    pub fn are_wanted(&self) -> bool {
        self.wanted.load(Ordering::SeqCst)
    }

    /// There is news.
    pub fn notify(&self) {
        self.crowd.notify();
    }

    /// Wakes the readers when they are many, for ever.
    pub async fn wake_many(&self) {
        let crowd = &self.crowd;
        crowd.is_served.store(true, Ordering::SeqCst);
        loop {
            crowd.news.notified().await;
            crowd.notify_each();
        }
    }

    /// See [`Ring::retire`].
    pub fn retire(&self, now: Millis, age: Millis, limit: usize) {
        self.rings.load().values().for_each(|ring| ring.retire(now, age, limit));
        self.mirrors.all().values().for_each(|mirror| mirror.ring.retire(now, age, limit));
    }
}
