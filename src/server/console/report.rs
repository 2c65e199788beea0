//! What one node tells the console about itself. It goes only to other nodes, and is not yet filtered for any user.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotcast_base::id::GroupId;
use slotcast_session::VERSION;
use slotcast_session::context::Context;
use slotcast_session::sampling::large::Survey;
use slotcast_session::sampling::traffic::HotKey;
use slotcast_topology::copies::Led;
use slotcast_wire::slot::SLOTS;

use crate::server::console::history::Point;

/// Slots in one cell of the map.
const CELL_SLOTS: usize = 16;
/// The slots that are named beside the map.
const TOP_SLOTS: usize = 5;
/// Hot keys, and large keys, in a report. The page shows fewer, but a user may not see all.
const MAX_KEYS: usize = 50;
/// Entries of the slow log in a report, the newest.
pub const MAX_SLOW: usize = 20;

/// Fields that another release lacks are empty.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    pub vitals: Vitals,
    pub history: Vec<Point>,
    /// The shards that it leads.
    pub led: BTreeMap<GroupId, Led>,
    /// The keys of those shards.
    pub keys: Heat,
    /// Its requests a second.
    pub load: Heat,
    pub hot: Vec<HotKey>,
    pub large: Survey,
    pub slow: Vec<SlowRequest>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    version: String,
    /// Seconds.
    uptime: u64,
    clients: usize,
    /// Bytes of the keys of all its replicas.
    memory: u64,
    /// 0: no limit.
    maxmemory: u64,
}

/// A figure over the slots.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Heat {
    /// Its sum over each [`CELL_SLOTS`] slots.
    cells: Vec<f32>,
    /// The slots where it is greatest, with its value.
    top: Vec<(u16, f32)>,
}

/// An entry of the slow log.
#[derive(Debug, Serialize, Deserialize)]
pub struct SlowRequest {
    /// Unix seconds.
    pub at: u64,
    pub micros: u64,
    /// Shortened, and without passwords.
    pub args: Vec<Vec<u8>>,
    pub address: String,
    pub name: String,
}

impl Report {
    /// Counts the keys of each slot, and takes a step in the search for large keys.
    pub fn of(context: &Context, history: Vec<Point>) -> Self {
        let (now, traffic) = (context.clock.now(), &context.samples.traffic);
        let (mut hot, mut large) = (traffic.hot_keys(now), context.large_keys());
        hot.truncate(MAX_KEYS);
        large.keys.truncate(MAX_KEYS);
        let slow = context.metrics.slow.newest(MAX_SLOW).into_iter().map(|slow| SlowRequest {
            at: slow.at,
            micros: slow.took.as_micros() as u64,
            args: slow.args,
            address: slow.address,
            name: slow.name,
        });
        let vitals = Vitals {
            version: VERSION.to_owned(),
            uptime: now.saturating_sub(context.started) / 1000,
            clients: context.connections(None).len(),
            memory: context.used_memory(),
            maxmemory: context.config.live().maxmemory,
        };
        let (keys, load) = (Heat::of(&keys_by_slot(context)), Heat::of(&traffic.slot_rates(now)));
        Self { vitals, history, led: context.led(), keys, load, hot, large, slow: slow.collect() }
    }
}

fn keys_by_slot(context: &Context) -> Vec<f64> {
    let (mut keys, view) = (vec![0.0; SLOTS], context.view());
    for ((shard, _), keyspace) in context.led_keyspaces() {
        // While a slot moves, both shards have keys of it.
        let is_owned = |slot| view.as_ref().is_none_or(|view| view.topology.slots.owner(slot) == Some(shard));
        for (slot, count) in keys.iter_mut().enumerate() {
            if keyspace.occupied(slot / 64) >> (slot % 64) & 1 == 1 && is_owned(slot as u16) {
                *count += keyspace.slot_len(slot as u16) as f64;
            }
        }
    }
    keys
}

impl Heat {
    fn of(slots: &[f64]) -> Self {
        let cells = slots.chunks(CELL_SLOTS).map(|cell| cell.iter().sum::<f64>() as f32).collect();
        Self { cells, top: top((0..).zip(slots).map(|(slot, figure)| (slot, *figure as f32))) }
    }

    /// Of several nodes together.
    pub fn sum<'a>(parts: impl Iterator<Item = &'a Heat>) -> Self {
        let (mut cells, mut slots) = (vec![0.0; SLOTS / CELL_SLOTS], BTreeMap::<u16, f32>::new());
        for part in parts {
            cells.iter_mut().zip(&part.cells).for_each(|(sum, figure)| *sum += figure);
            part.top.iter().for_each(|(slot, figure)| *slots.entry(*slot).or_default() += figure);
        }
        Self { cells, top: top(slots.into_iter()) }
    }
}

fn top(slots: impl Iterator<Item = (u16, f32)>) -> Vec<(u16, f32)> {
    let mut top: Vec<(u16, f32)> = Vec::new();
    for (slot, figure) in slots.filter(|(_, figure)| *figure > 0.0) {
        top.insert(top.partition_point(|(_, greater)| *greater >= figure), (slot, figure));
        top.truncate(TOP_SLOTS);
    }
    top
}
