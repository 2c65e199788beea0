//! What a node remembers of its recent views, because clients act on what they were told some seconds ago.
//!
//! A command without keys gets no `MOVED`, so a client with an old slot map sends `KEYS` or `FLUSHALL` to the masters of that map
//! and would miss a shard without any error. The shard's former master therefore goes on answering for it.

use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::GroupId;
use tokio::time::Instant;

use crate::view::{Masters, View};

/// How long clients are expected to go on using a slot map that has been replaced.
pub const MAP_LIFETIME: Duration = Duration::from_secs(15);
/// Replaced maps that are remembered; the oldest goes.
const MAX_MAPS: usize = 64;
/// A shard that has had no leader for longer than this is not in a handover.
const HANDOVER: Duration = Duration::from_secs(1);
/// A new cluster's leaderships have gone home by then, if they can.
const FORMING: Duration = Duration::from_secs(10);

impl View {
    /// Carries on the past of the view that this one replaces.
    pub fn succeed(&mut self, before: &View, now: Instant) {
        let mut past = before.past.clone();
        past.maps.retain(|(replaced, _)| now < *replaced + MAP_LIFETIME);
        let masters = before.listed_masters();
        if past.formed.is_some_and(|formed| formed <= now) && masters != self.listed_masters() {
            if past.maps.len() == MAX_MAPS {
                past.maps.pop_front();
            }
            past.maps.push_back((now, Arc::new(masters)));
        }
        let shards = &self.topology.shards;
        if !shards.is_empty() {
            let is_at_rest =
                shards.values().all(|shard| shard.leadership.is_some_and(|led| led.node == shard.home));
            past.formed = if is_at_rest { Some(now) } else { past.formed.or(Some(now + FORMING)) };
        }
        let vacant = shards.keys().filter(|shard| self.leader(**shard).is_none());
        let since = |shard: &GroupId| match before.leader(*shard) {
            Some(_) if before.has_copy(*shard) => Some((*shard, now)),
            _ => Some((*shard, *before.past.vacant_since.get(shard)?)),
        };
        past.vacant_since = vacant.filter_map(since).collect();
        self.past = past;
    }

    /// Whether a shard is between a leader that has not failed and the next one. Its requests wait for milliseconds.
    pub fn is_in_handover(&self, shard: GroupId, now: Instant) -> bool {
        let has_not_failed = |node| !self.unreachable.contains(&node) || self.stopping.contains(&node);
        self.past.vacant_since.get(&shard).is_some_and(|since| now < *since + HANDOVER)
            && self.master(shard).is_some_and(has_not_failed)
            && self.reaches_quorum(shard)
    }

    /// Whether a client may still take this node for the master of a shard that another leads, and may reach it nowhere else: its map
    /// lacks the new master, or it has asked that one just before this node gave up all it led.
    pub fn was_master_lately(&self, shard: GroupId, now: Instant) -> bool {
        let Some(master) = self.listed(shard).filter(|master| *master != self.me) else { return false };
        self.past.maps.iter().any(|(replaced, masters)| {
            now < *replaced + MAP_LIFETIME
                && masters.get(&shard) == Some(&self.me)
                && (masters.values().all(|known| *known != master) || !self.is_listed(self.me))
        })
    }

    fn listed_masters(&self) -> Masters {
        self.topology.shards.keys().filter_map(|shard| Some((*shard, self.listed(*shard)?))).collect()
    }
}
