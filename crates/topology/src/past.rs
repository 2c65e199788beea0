//! What a node remembers of its recent views, because clients act on what they were told some seconds ago.
//!
//! A command without keys gets no `MOVED`, so a client with an old slot map sends `KEYS` or `FLUSHALL` to the masters of that map
//! and would miss a shard without any error. The shard's former master therefore goes on listing its keys, and refuses flushes.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use slotcast_base::id::GroupId;
use tokio::time::Instant;

use crate::view::{DownSince, FormerMap, Masters, Past, View};

/// How long clients are expected to go on using a slot map that has been replaced.
pub const MAP_LIFETIME: Duration = Duration::from_secs(15);
/// Replaced maps that are remembered; the oldest goes.
const MAX_MAPS: usize = 64;
/// A shard that has had no leader for longer than this is not in a handover.
const HANDOVER: Duration = Duration::from_secs(1);
/// A new cluster's leaderships have gone home by then, if they can.
const FORMING: Duration = Duration::from_secs(10);

impl Past {
    /// That of a node which starts with the files of a cluster, so that there are keys to miss from the first moment.
    pub fn of_returning_node(now: Instant) -> Past {
        Past { formed: Some(now), ..Past::default() }
    }

    fn remember(&mut self, map: FormerMap) {
        if self.formed.is_none_or(|formed| map.replaced < formed) {
            return;
        }
        if self.maps.len() == MAX_MAPS {
            self.maps.pop_front();
        }
        self.maps.push_back(Arc::new(map));
    }
}

impl View {
    /// A client reads this view's slot map.
    pub fn note_shown(&self) {
        self.past.is_shown.store(true, SeqCst);
    }

    /// Carries on the past of the view that this one replaces.
    pub fn succeed(&mut self, before: &View, now: Instant) {
        let mut past = before.past.clone();
        past.maps.retain(|map| now < map.replaced + MAP_LIFETIME);
        let masters = before.listed_masters();
        let stood_in = Vec::from_iter(masters.keys().filter(|shard| before.has_stood_in(**shard, self)));
        if !stood_in.is_empty() {
            let mut masters = masters.clone();
            masters.extend(stood_in.into_iter().map(|shard| (*shard, self.me)));
            past.remember(FormerMap { replaced: now, masters, only_if_shown: None });
        }
        if masters != self.listed_masters() {
            let is_shown = std::mem::take(&mut past.is_shown);
            // A node that starts or is cut off names itself for want of others. A flush here must not be refused for that alone.
            let is_guess = masters
                .iter()
                .any(|(shard, node)| *node == self.me && before.master(*shard) != Some(self.me));
            past.remember(FormerMap { replaced: now, masters, only_if_shown: is_guess.then_some(is_shown) });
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
        if !before.unreachable.is_empty() {
            past.missed_until = Some(now);
        }
        past.down_since = self.down_since(&before.past.down_since, now);
        self.past = past;
    }

    fn down_since(&self, before: &DownSince, now: Instant) -> DownSince {
        let master = self.sentinel_master().is_none().then(|| before.master.unwrap_or(now));
        let mut since = DownSince { master, ..DownSince::default() };
        for (id, node) in &self.topology.nodes {
            let is_unreachable = self.unreachable.contains(id) || !node.is_addressable();
            if is_unreachable {
                since.unreachable.insert(*id, *before.unreachable.get(id).unwrap_or(&now));
            }
            if is_unreachable || self.stopping.contains(id) {
                since.unavailable.insert(*id, *before.unavailable.get(id).unwrap_or(&now));
            }
        }
        since
    }

    /// Whether all nodes have answered without a break for so long.
    pub fn have_all_answered_for(&self, time: Duration, now: Instant) -> bool {
        self.unreachable.is_empty() && self.past.missed_until.is_none_or(|until| until + time < now)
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
        self.past.maps.iter().any(|map| {
            now < map.replaced + MAP_LIFETIME
                && map.masters.get(&shard) == Some(&self.me)
                && map.only_if_shown.as_ref().is_none_or(|is_shown| is_shown.load(SeqCst))
                && (map.masters.values().all(|known| *known != master) || !self.is_listed(self.me))
        })
    }

    /// Whether other nodes have named this one in place of a failed leader that has a successor in the `next` view.
    fn has_stood_in(&self, id: GroupId, next: &View) -> bool {
        let (Some(shard), Some(leader)) = (self.topology.shards.get(&id), self.master(id)) else {
            return false;
        };
        // The first one names the second, and all others the first.
        self.unreachable.contains(&leader)
            && next.master(id) != Some(leader)
            && self.reaches_quorum(id)
            && self.stand_ins(shard, leader).take(2).any(|node| node == self.me)
    }

    fn listed_masters(&self) -> Masters {
        self.topology.shards.keys().filter_map(|shard| Some((*shard, self.listed(*shard)?))).collect()
    }
}
