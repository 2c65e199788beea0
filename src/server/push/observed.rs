//! What a shard's copy tells the node: its own invalidation log, the tracking tables of all shards, and keyspace
//! notifications.
//!
//! In a cluster the log is always written, since a cache may come here to catch up that nobody knew of while things
//! changed. A single node has nobody to come from elsewhere: it begins when the first one asks.

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_base::metrics::Metrics;
use slotcast_base::share;
use slotcast_config::Config;
use slotcast_config::setting::Live;
use slotcast_keyspace::effect::{Audience, Change, Effect};
use slotcast_keyspace::event::Occurrence;
use slotcast_keyspace::locked::{Lookups, Publication};
use slotcast_shard::forwarding::messages::MessageId;
use slotcast_shard::observer::Observer;
use slotcast_tracking::origin::{Cause, Origin};
use slotcast_tracking::ring::Ring;
use slotcast_tracking::rings::Rings;
use slotcast_tracking::segment::{Detail, Record, Touched, Why};
use slotcast_tracking::slots::Slots;
use slotcast_wire::position::Position;

use crate::server::push::invalidation::Invalidation;
use crate::server::push::notifications::Notifications;
use crate::server::push::source::Source;

/// Bytes of each invalidation log, however many share the budget: a few segments, or even who listens all the time is too late.
const MIN_WINDOW: usize = 256 << 10;

/// See the module's documentation.
pub struct Observed {
    shard: GroupId,
    notifications: Arc<Notifications>,
    invalidation: Arc<Invalidation>,
    source: Arc<Source>,
    rings: Arc<Rings>,
    ring: Arc<Ring>,
    /// In a cluster.
    always_keeps_log: bool,
    metrics: Arc<Metrics>,
}

impl Observed {
    /// Of a new copy of a shard.
    pub fn new(
        config: Arc<Config>,
        metrics: Arc<Metrics>,
        invalidation: Arc<Invalidation>,
        notifications: Arc<Notifications>,
        rings: Arc<Rings>,
        shard: GroupId,
    ) -> Self {
        let ring = rings.open(shard, window(&config.live(), &rings));
        let always_keeps_log = config.startup.cluster_enabled;
        let source = invalidation.source(shard);
        notifications.note_opened(shard);
        Self { shard, notifications, invalidation, source, rings, ring, always_keeps_log, metrics }
    }

    fn keeps_log(&self) -> bool {
        self.always_keeps_log || self.rings.are_wanted()
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        self.rings.close(self.shard, &self.ring);
    }
}

impl Audience for Observed {
    fn cares_for(&self, key: &[u8]) -> bool {
        self.keeps_log() || self.invalidation.cares_for(key)
    }
}

impl Observer for Observed {
    fn observe(&self, index: u64, database: u32, author: Option<u64>, effects: &[Effect]) {
        if self.keeps_log() {
            self.ring.note(index, effects.iter().map(|effect| record(database, effect)));
        }
        self.invalidation.observe(self.shard, author, effects);
    }

    fn moved(&self, index: u64, slots: &Slots) {
        self.invalidation.note_moved(slots);
        if self.keeps_log() {
            self.ring.note_moved(index, slots);
            let first = self.count_of(index);
            // Only the slots of database 0 move.
            let detail = Some(Detail { database: 0, why: Why::Written });
            self.ring.note(index, slots.iter().map(|slot| Record { touched: Touched::Slot(slot), detail }));
            self.caused(index, first, Cause::Move);
        }
    }

    fn count_of(&self, index: u64) -> u64 {
        self.ring.count_of(index)
    }

    fn caused(&self, index: u64, first: u64, cause: Cause) {
        let changes = first..self.count_of(index);
        if !changes.is_empty() {
            self.ring.note_origin(Origin { index, changes, cause });
        }
    }

    fn departed(&self, index: u64, slots: &Slots) {
        self.ring.note_moved(index, slots);
    }

    fn wants_events(&self, here: bool) -> bool {
        self.notifications.wants(self.shard, here)
    }

    fn announce(&self, index: u64, database: u32, here: bool, events: &[Occurrence]) {
        let entry = Position { shard: self.shard.0, lineage: self.ring.lineage(), index };
        self.notifications.announce(entry, database, here, events);
    }

    fn announce_unlogged(&self, database: u32, events: &[Occurrence]) {
        self.notifications.announce_unlogged(self.shard, database, events);
    }

    fn publish(&self, here: bool, messages: &[Publication]) {
        if here {
            self.notifications.publish(messages);
        }
    }

    fn deliver(&self, here: bool, id: MessageId, request: &[u8], lagging: &[&[u8]]) {
        self.notifications.deliver(self.shard, here, id, request, lagging);
    }

    fn applied(&self, index: u64) {
        if self.ring.publish(index) {
            self.rings.notify();
        }
    }

    fn replaced(&self, lineage: u64, index: u64) {
        self.source.forget_replica(&*self.invalidation, || self.ring.restart(lineage, index));
        self.rings.notify_all();
    }

    fn skipped(&self) {
        self.notifications.note_skipped(self.shard);
    }

    fn removed(&self, change: Change) {
        match change {
            Change::Expired => self.metrics.expired_keys.add(1),
            Change::Evicted => self.metrics.evicted_keys.add(1),
            Change::Set | Change::Removed | Change::Missed => {}
        }
    }

    fn looked_up(&self, lookups: Lookups) {
        self.metrics.note_turn(0, lookups.hits, lookups.misses);
    }

    fn remember(&self, reader: u64, key: &[u8]) {
        self.invalidation.remember(self.shard, reader, key);
        self.source.note_replica_read();
    }
}

/// Bytes to which each invalidation log may grow now.
pub fn window(live: &Live, rings: &Rings) -> usize {
    let shared = || share::cap(live.window_memory(), rings.sizes());
    live.invalidation_window_bytes.map_or_else(|| shared().max(MIN_WINDOW), |each| each as usize)
}

fn record(database: u32, effect: &Effect) -> Record<'_> {
    let (touched, change) = match effect {
        Effect::Key { slot, key, change, .. } => (Touched::Key(*slot, key), *change),
        Effect::Flushed => (Touched::All, Change::Removed),
    };
    let why = match change {
        Change::Set => Why::Written,
        Change::Removed | Change::Missed => Why::Deleted,
        Change::Expired => Why::Expired,
        Change::Evicted => Why::Evicted,
    };
    Record { touched, detail: Some(Detail { database, why }) }
}
