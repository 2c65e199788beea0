//! A node's invalidation logs, one a shard, and who waits for news of them.
//!
//! Wherever the stream is read from, it is pulled: news only [wakes](crate::crowd) a reader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;

use crate::crowd::{Crowd, Listening, Wake};
use crate::interest::Interest;
use crate::mirror::{MirrorMap, Mirrors};
use crate::ring::Ring;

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

    /// Has `wake` called for news of this interest, from now on.
    pub fn listen(&self, interest: Interest, wake: Arc<dyn Wake>) -> Listening {
        self.want();
        self.crowd.join(interest, wake)
    }

    /// A log has new changes.
    pub fn notify(&self) {
        self.crowd.notify();
    }

    /// Something concerns every reader, as when a log begins, ends or starts again.
    pub fn notify_all(&self) {
        self.crowd.notify_all();
    }

    /// Wakes the readers when they are many, for ever.
    pub async fn wake_many(&self) {
        loop {
            self.crowd.await_news().await;
            let replicas = self.all();
            let mirrors = self.mirrors.all();
            self.crowd.sift(replicas.values().chain(mirrors.values().map(|mirror| &mirror.ring)));
        }
    }

    /// See [`Ring::retire`].
    pub fn retire(&self, now: Millis, age: Millis, limit: usize) {
        let mut has_closed = false;
        for ring in self.all().values().chain(self.mirrors.all().values().map(|mirror| &mirror.ring)) {
            has_closed |= ring.retire(now, age, limit);
        }
        // A reader that has slept through the segment must pass it before it is forgotten.
        if has_closed {
            self.notify_all();
        }
    }
}
