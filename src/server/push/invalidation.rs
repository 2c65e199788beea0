//! Where effects meet the connections that care: the shards' observer.
//!
//! Every replica of a shard applies every change, so a node tells the connections it serves itself. A replica calls this under the
//! locks of the slots concerned (see `shard::observer`). For the other shards a [`Source`] does, from a mirror.
//!
//! Locks are taken in this order: a slot's, then [`Listeners`] or a stripe of the table, never one within the other,
//! then an outbox's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use hashbrown::HashMap;
use parking_lot::{Mutex, RwLock};
use slotcast_base::id::GroupId;
use slotcast_config::Config;
use slotcast_keyspace::effect::{Change, Effect};
use slotcast_session::state::tracking::{Scope, Tracking};
use slotcast_tracking::prefixes::{Outline, Prefixes};
use slotcast_tracking::slots::Slots;
use slotcast_tracking::table::Table;
use slotcast_wire::reply::Proto;
use slotcast_wire::slot::slot_of;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::server::push::outbox::Outbox;
use crate::server::push::source::{Ports, Source, Trackers};

/// A connection that tracks.
struct Listener {
    /// Its own.
    source: Arc<Outbox>,
    /// Who is told: itself or the one it redirects to; none: nobody can be.
    told: Option<Arc<Outbox>>,
    tracking: Tracking,
    is_standalone: bool,
}

impl Listener {
    /// Tells it of a change by `author`, unless that is its own and it doesn't want to hear of those.
    fn hear(&self, author: Option<u64>, tell: impl FnOnce(&Outbox)) {
        let own = self.tracking.no_loop && author == Some(self.source.client().id);
        if let (false, Some(told)) = (own, &self.told) {
            tell(told);
        }
    }

    /// Whether it is promised the changes of all shards.
    fn hears_all_shards(&self) -> bool {
        self.is_standalone && self.tracking.scope == Scope::Broadcast
    }

    fn is_at(&self, ports: Ports) -> bool {
        ports == Ports::All || self.is_standalone == (ports == Ports::Standalone)
    }

    /// The connection it redirected to is gone.
    fn lose_target(&self) -> Arc<Listener> {
        self.source.client().profile.lock().redirect_broken = true;
        self.source.redirection_is_broken(self.tracking.redirect);
        Arc::new(Listener {
            source: self.source.clone(),
            told: None,
            tracking: self.tracking.clone(),
            ..*self
        })
    }
}

/// All of them.
#[derive(Default)]
struct Listeners {
    by_id: HashMap<u64, Arc<Listener>>,
    broadcast: Prefixes<Arc<Listener>>,
    /// The connections that redirect to this one.
    redirected: HashMap<u64, BTreeSet<u64>>,
    /// How many are at the standalone port.
    standalone: usize,
}

impl Listeners {
    /// By id: the order in which connections are woken must not depend on the map's seed, or a simulation would not replay.
    fn in_order(&self) -> impl Iterator<Item = (&u64, &Arc<Listener>)> {
        let mut all = Vec::from_iter(&self.by_id);
        all.sort_unstable_by_key(|(id, _)| **id);
        all.into_iter()
    }

    fn enter(&mut self, listener: Arc<Listener>) {
        let (id, target) = (listener.source.client().id, listener.tracking.redirect);
        for prefix in &listener.tracking.prefixes {
            self.broadcast.join(prefix, id, listener.clone());
        }
        if target != 0 && listener.told.is_some() {
            self.redirected.entry(target).or_default().insert(id);
        }
        self.standalone += usize::from(listener.is_standalone);
        self.by_id.insert(id, listener);
    }

    fn leave(&mut self, id: u64) -> Option<Arc<Listener>> {
        let listener = self.by_id.remove(&id)?;
        self.standalone -= usize::from(listener.is_standalone);
        listener.tracking.prefixes.iter().for_each(|prefix| self.broadcast.leave(prefix, id));
        let target = listener.tracking.redirect;
        if let Some(sources) = self.redirected.get_mut(&target) {
            sources.remove(&id);
            if sources.is_empty() {
                self.redirected.remove(&target);
            }
        }
        Some(listener)
    }
}

/// See the module's documentation.
pub struct Invalidation {
    config: Arc<Config>,
    table: Arc<Table>,
    listeners: RwLock<Listeners>,
    /// Of what is broadcast.
    outline: Arc<Outline>,
    /// Set only when a change of the listeners is complete: one that changes its mode must not seem gone in between.
    has_standalone: AtomicBool,
    sources: Mutex<BTreeMap<GroupId, Arc<Source>>>,
    /// Slots that have moved, whose keys may still be remembered.
    moved: Mutex<Slots>,
    has_moved: Notify,
    /// A connection of the standalone port has asked for broadcasts.
    has_broadcast: Notify,
}

impl Invalidation {
    /// Nobody listens yet.
    pub fn new(config: Arc<Config>) -> Self {
        let listeners = Listeners::default();
        let outline = listeners.broadcast.outline().clone();
        Self {
            config,
            table: Arc::default(),
            has_standalone: AtomicBool::new(false),
            listeners: RwLock::new(listeners),
            outline,
            sources: Mutex::default(),
            moved: Mutex::default(),
            has_moved: Notify::new(),
            has_broadcast: Notify::new(),
        }
    }

    /// From now on a `tracking-table-max-keys` that is lowered holds at once.
    pub fn follow_limit(self: &Arc<Self>) {
        // Weak, since it holds the configuration that holds this function.
        let this = Arc::downgrade(self);
        self.config.on_change(move |live| {
            if let (Some(this), limit @ 1..) = (this.upgrade(), live.tracking_table_max_keys) {
                this.table.shrink(limit, |key, readers| this.tell(readers, key, None));
            }
        });
    }

    /// The keys that are remembered.
    pub fn table(&self) -> &Arc<Table> {
        &self.table
    }

    /// Where a shard's changes come from.
    pub fn source(&self, shard: GroupId) -> Arc<Source> {
        self.sources.lock().entry(shard).or_insert_with(|| Arc::new(Source::new(shard))).clone()
    }

    /// Lets go of the answers that have waited too long for a mirror, and of the sources that nothing uses.
    pub fn tend_sources(&self, now: Instant) {
        self.sources
            .lock()
            .retain(|_, source| !source.release_overdue(self, now) || Arc::strong_count(source) > 1);
    }

    /// The node is about to close a connection: the one that it redirects to is told to drop everything. Returns whether invalidations
    /// come to the connection itself.
    pub fn warn_of_close(&self, id: u64) -> bool {
        let listeners = self.listeners.read();
        match listeners.by_id.get(&id).and_then(|listener| listener.told.as_ref()) {
            Some(told) if told.client().id == id => return true,
            Some(target) => target.invalidate_all(),
            None => {}
        }
        listeners.redirected.contains_key(&id)
    }

    /// A connection has closed, and cannot be found any more; those that redirect to it are told so.
    pub fn close(&self, id: u64) {
        let mut listeners = self.listeners.write();
        listeners.leave(id);
        for source in listeners.redirected.remove(&id).unwrap_or_default() {
            if let Some(listener) = listeners.leave(source) {
                listeners.enter(listener.lose_target());
            }
        }
        self.has_standalone.store(listeners.standalone > 0, SeqCst);
    }

    /// A connection turns tracking on, changes its mode or its protocol, or turns tracking off. `find` finds other
    /// connections.
    pub fn follow(
        &self,
        outbox: &Arc<Outbox>,
        tracking: &Tracking,
        proto: Proto,
        find: impl FnOnce(u64) -> Option<Arc<Outbox>>,
    ) {
        let mut listeners = self.listeners.write();
        listeners.leave(outbox.client().id);
        if !tracking.on {
            return self.has_standalone.store(listeners.standalone > 0, SeqCst);
        }
        let told = match tracking.redirect {
            0 => (proto == Proto::Resp3).then(|| outbox.clone()),
            // Looked for under the lock: one that is found here and closes will find this one.
            target => find(target).inspect(|target| target.note_target()),
        };
        let (source, tracking) = (outbox.clone(), tracking.clone());
        let is_broken = told.is_none() && tracking.redirect != 0;
        let is_standalone = outbox.client().profile.lock().port.standalone;
        let listener = Listener { source, told, tracking, is_standalone };
        if listener.hears_all_shards() {
            self.has_broadcast.notify_one();
        }
        listeners.enter(if is_broken { listener.lose_target() } else { Arc::new(listener) });
        self.has_standalone.store(listeners.standalone > 0, SeqCst);
    }

    /// Whether anybody may want to hear that this key has changed. Takes no lock.
    #[inline]
    pub fn cares_for(&self, key: &[u8]) -> bool {
        self.table.may_hold(key) || self.outline.may_match(key)
    }

    /// Whether any connection tracks.
    pub fn has_listeners(&self) -> bool {
        !self.listeners.read().by_id.is_empty()
    }

    /// What has changed in this node's copy of a shard, under the locks of the slots concerned. `author` as in
    /// `shard::observer`.
    pub fn observe(&self, shard: GroupId, author: Option<u64>, effects: &[Effect]) {
        let mut is_broadcast = false;
        for effect in effects {
            match effect {
                Effect::Flushed if !self.config.startup.cluster_enabled => self.forget_all(),
                Effect::Flushed => self.forget_shard(shard, Ports::All),
                Effect::Key { change: Change::Missed, .. } => {}
                Effect::Key { key, .. } => {
                    if let Some(readers) = self.table.take(key) {
                        self.tell(&readers, key, author);
                    }
                    is_broadcast = is_broadcast || self.outline.may_match(key);
                }
            }
        }
        if is_broadcast {
            self.broadcast(author, effects);
        }
    }

    /// A connection has read this key in the copy of a shard, under the lock of its slot, and wants to hear of its
    /// next change.
    pub fn remember(&self, shard: GroupId, reader: u64, key: &[u8]) {
        let limit = match self.config.live().tracking_table_max_keys {
            0 => usize::MAX,
            limit => limit,
        };
        // Asked for with a stripe locked: it must not wait for the listeners.
        let is_there =
            |id| self.listeners.try_read().is_none_or(|listeners| listeners.by_id.contains_key(&id));
        for (key, readers) in self.table.remember((shard, key), reader, limit, is_there) {
            self.tell(&readers, &key, None);
        }
    }

    /// Tells every connection to drop everything (FLUSHALL).
    fn forget_all(&self) {
        self.table.take_all(|_, _| true, |_, _| {});
        for (_, listener) in self.listeners.read().in_order() {
            listener.hear(None, Outbox::invalidate_all);
        }
    }

    /// From now on these slots are not served by the copy here that has served them, and nobody can read keys of them there.
    /// Whoever applies entries says so, and must not wait until all are told who have.
    pub fn note_moved(&self, slots: &Slots) {
        let mut moved = self.moved.lock();
        slots.iter().for_each(|slot| moved.insert(slot));
        self.has_moved.notify_one();
    }

    /// Waits until a connection of the standalone port wants broadcasts. For one task.
    pub async fn until_broadcasting(&self) {
        while !self.listeners.read().by_id.values().any(|listener| listener.hears_all_shards()) {
            self.has_broadcast.notified().await;
        }
    }

    /// Tells those connections to drop everything.
    pub fn flush_broadcasts(&self) {
        for (_, listener) in self.listeners.read().in_order() {
            if listener.hears_all_shards() {
                listener.hear(None, Outbox::invalidate_all);
            }
        }
    }

    /// Waits until slots [have moved](Invalidation::note_moved).
    pub async fn slots_move(&self) {
        self.has_moved.notified().await;
    }

    /// Tells those who have read keys of such slots that they have changed.
    pub fn forget_moved(&self) {
        let moved = {
            let mut moved = self.moved.lock();
            if moved.is_empty() {
                return;
            }
            std::mem::take(&mut *moved)
        };
        let is_moved = |_, key: &[u8]| moved.contains(slot_of(key));
        self.table.take_all(is_moved, |key, readers| self.tell(readers, key, None));
    }

    fn tell(&self, readers: &[u64], key: &[u8], author: Option<u64>) {
        let listeners = self.listeners.read();
        let readers = readers.iter().filter_map(|reader| listeners.by_id.get(reader));
        for reader in readers.filter(|reader| reader.tracking.scope != Scope::Broadcast) {
            reader.hear(author, |outbox| outbox.invalidate(key));
        }
    }

    fn broadcast(&self, author: Option<u64>, effects: &[Effect]) {
        let keys = || effects.iter().filter_map(Effect::changed);
        let listeners = self.listeners.read();
        if let [Effect::Key { key, .. }] = effects {
            for (prefix, listener) in listeners.broadcast.of(key) {
                listener.hear(author, |outbox| {
                    outbox.broadcast(prefix, key);
                    outbox.announce();
                });
            }
            return;
        }
        for key in keys() {
            for (prefix, listener) in listeners.broadcast.of(key) {
                listener.hear(author, |outbox| outbox.broadcast(prefix, key));
            }
        }
        for (_, listener) in keys().flat_map(|key| listeners.broadcast.of(key)) {
            listener.hear(author, Outbox::announce);
        }
    }
}

impl Trackers for Invalidation {
    fn has_standalone(&self) -> bool {
        self.has_standalone.load(SeqCst)
    }

    fn note_mirrored(&self, key: &[u8], author: Option<u64>) {
        if let Some(readers) = self.table.take(key) {
            self.tell(&readers, key, author);
        }
        if !self.outline.may_match(key) {
            return;
        }
        let listeners = self.listeners.read();
        for (prefix, listener) in listeners.broadcast.of(key).filter(|(_, listener)| listener.is_standalone) {
            listener.hear(author, |outbox| {
                outbox.broadcast(prefix, key);
                outbox.announce();
            });
        }
    }

    fn note_moved(&self, slots: &Slots) {
        Invalidation::note_moved(self, slots);
    }

    fn remember(&self, shard: GroupId, reader: u64, key: &[u8]) {
        Invalidation::remember(self, shard, reader, key);
    }

    fn revoke(&self, reader: u64, key: Option<&[u8]>) {
        if let Some(listener) = self.listeners.read().by_id.get(&reader) {
            listener.hear(None, |outbox| {
                key.map_or_else(|| outbox.invalidate_all(), |key| outbox.invalidate(key))
            });
        }
    }

    fn forget_shard(&self, shard: GroupId, ports: Ports) {
        let spared = |(id, listener): (&u64, &Arc<Listener>)| (!listener.is_at(ports)).then_some(*id);
        let spared = BTreeSet::from_iter(self.listeners.read().by_id.iter().filter_map(spared));
        let readers = self.table.take_readers(shard, |reader| !spared.contains(&reader));
        for (id, listener) in self.listeners.read().in_order() {
            if readers.contains(id) || listener.tracking.scope == Scope::Broadcast && listener.is_at(ports) {
                listener.hear(None, Outbox::invalidate_all);
            }
        }
    }
}
