//! Tells the other replicas of a shard which keys were read here, so that whichever leads next evicts the right ones.
//!
//! A sweep of bounded pace collects what was read since the last. When the leader changes one sweep sends every use that is
//! known: the new leader may have begun with a snapshot, which holds none. Nothing is sent again: a lost message costs some
//! keys their place in the order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use slotcast_base::chores::{self, Chore};
use slotcast_base::codec::{Malformed, put_u32, read_u32};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_keyspace::memory::slot::Position;
use slotcast_keyspace::reclaim::eviction::First;
use slotcast_keyspace::reclaim::shared_uses::{merge, put};
use slotcast_keyspace::reclaim::tokens::is_token;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::Lane;
use slotcast_shard::Shard;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use crate::node::memory::reports::tell;
use crate::server::Server;
use crate::server::memory::budget::{Fill, Replicas};
use crate::server::memory::policy::policy;

/// The bus's service number.
const USES_SERVICE: u8 = 7;
/// Between two steps of the sweeps.
const PACE: Duration = Duration::from_millis(100);
/// Records that a node looks at in a step: a third of a millisecond's work, and at worst as much again for each receiver.
const SWEPT_AT_ONCE: usize = 1 << 14;
/// The same while no node has used half of its limit. A key's reads between two sweeps are sent as one, so slow sweeps send less.
/// They do not stop, because a limit may be lowered right after a failover.
const SWEPT_WITH_ROOM: usize = SWEPT_AT_ONCE / 16;
/// Steps from the beginning of one sweep to that of the next, at least: a small cache would send its hot keys all the time.
const STEPS_A_SWEEP: u32 = 10;
/// Messages that wait to be taken in; further ones are dropped.
const MAX_WAITING: usize = 64;

/// A message begins with its shard's number, and above so many bits of that with its database's.
const SHARD_BITS: u32 = 22;

/// Of one database of a replica.
#[derive(Default)]
struct Sweeps {
    /// The last that was seen.
    leader: Option<NodeId>,
    /// The sweep under way, and whether it sends all uses.
    current: Option<(Position, bool)>,
    /// Steps until the next may begin.
    rest: u32,
}

/// Sends and receives, for ever.
pub async fn share(server: Arc<Server>, bus: Bus) {
    let (inlet, mut incoming) = mpsc::channel::<Bytes>(MAX_WAITING);
    let take = move |_, body| {
        let _ = inlet.try_send(body);
        std::future::ready(Bytes::new()).boxed()
    };
    bus.serve(USES_SERVICE, Arc::new(take));
    let (mut sweeps, mut steps) = (BTreeMap::new(), interval(PACE));
    steps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = steps.tick() => {
                chores::measure(Chore::AccessTimes, || send(&server, &bus, &mut sweeps));
                // The rest also pays for the messages that were received, which never wait.
                let rest = chores::rest(Chore::AccessTimes, false);
                if rest > PACE {
                    steps.reset_after(rest);
                }
            }
            Some(message) = incoming.recv() => {
                if chores::measure(Chore::AccessTimes, || receive(&server, &message)).is_err() {
                    tracing::error!("another node's uses of keys don't decode: nodes of different versions?");
                }
                tokio::task::yield_now().await;
            }
        }
    }
}

fn receive(server: &Server, mut message: &[u8]) -> Result<(), Malformed> {
    let both = read_u32(&mut message)?;
    let shard = server.shards.load().get(&GroupId(both % (1 << SHARD_BITS))).cloned();
    shard.map_or(Ok(()), |shard| {
        merge(shard.keyspace.database(both >> SHARD_BITS), message, shard.stamp.now())
    })
}

fn send(server: &Server, bus: &Bus, sweeps: &mut BTreeMap<(GroupId, u32), Sweeps>) {
    let live = server.context.config.live();
    let Some(policy) = policy(live.maxmemory_policy) else { return };
    // These policies look at no other key's uses.
    let only_tokens = matches!(policy.first, First::Random | First::Soonest);
    let Some(view) = server.context.view().filter(|_| server.limits_memory(&live)) else {
        return;
    };
    let shards = server.shards.load_full();
    let databases =
        shards.values().flat_map(Shard::databases).map(|shard| ((shard.id, shard.keyspace.number), shard));
    let databases = BTreeMap::from_iter(databases);
    sweeps.retain(|database, _| databases.contains_key(database));
    for (database, shard) in &databases {
        let (sweeps, leader) = (sweeps.entry(*database).or_default(), view.leader(shard.id));
        if leader.is_some()
            && std::mem::replace(&mut sweeps.leader, leader).is_some_and(|last| Some(last) != leader)
        {
            sweeps.current = Some((Position::default(), true));
        } else if sweeps.current.is_none() && sweeps.rest == 0 && shard.keyspace.uses.take_unshared() {
            (sweeps.current, sweeps.rest) = (Some((Position::default(), false)), STEPS_A_SWEEP);
        }
        sweeps.rest = sweeps.rest.saturating_sub(1);
    }
    let peers = server.budget.peers.load();
    let replicas = Replicas { shards: &shards, view: Some(&view), budget: &server.budget };
    // A new leader may have come by snapshot, and know no uses until it has been told all.
    let tells_all = sweeps.values().any(|sweeps| matches!(sweeps.current, Some((_, true))));
    let records =
        if tells_all { SWEPT_AT_ONCE } else { swept_at_once(replicas.fills(live.maxmemory, &peers)) };
    let budget = records / sweeps.values().filter(|sweeps| sweeps.current.is_some()).count().max(1);
    for (((id, _), shard), sweeps) in databases.iter().zip(sweeps.values_mut()) {
        let Some(message) = sweeps.step(shard, budget.max(1), only_tokens) else { continue };
        let replicas = view.topology.shards.get(id).into_iter().flat_map(|shard| shard.copies.keys());
        replicas.for_each(|node| tell(bus, &view, *node, (Lane::Messages, USES_SERVICE), message.clone()));
    }
}

/// Records for one step, where the nodes that share a shard with this one are so full.
fn swept_at_once<'a>(mut fills: impl Iterator<Item = Fill<'a>>) -> usize {
    if fills.any(|fill| fill.used >= fill.limit / 2) { SWEPT_AT_ONCE } else { SWEPT_WITH_ROOM }
}

impl Sweeps {
    /// The uses of the next records, if there are any to tell of.
    fn step(&mut self, shard: &Shard, mut budget: usize, only_tokens: bool) -> Option<Bytes> {
        let (position, sends_all) = self.current.as_mut()?;
        let (mut message, now) = (Vec::new(), shard.stamp.now());
        put_u32(&mut message, shard.id.0 | shard.keyspace.number << SHARD_BITS);
        let empty = message.len();
        let is_over = shard.keyspace.sweep(position, &mut budget, |slot, record| {
            if (*sends_all || record.last_use().is_unshared()) && (!only_tokens || is_token(record, now)) {
                put(slot, record, now, &mut message);
            }
        });
        self.current.take_if(|_| is_over);
        (message.len() > empty).then(|| message.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::memory::pressure::Pressure;

    #[test]
    fn sweeps_are_slow_until_any_node_is_half_full() {
        let pressure = Pressure::default();
        let fill = |limit| Fill { limit, used: 100, peer: None, pressure: &pressure };
        assert_eq!(swept_at_once([900, 210].into_iter().map(fill)), SWEPT_WITH_ROOM);
        assert_eq!(swept_at_once([900, 200].into_iter().map(fill)), SWEPT_AT_ONCE);
    }
}
