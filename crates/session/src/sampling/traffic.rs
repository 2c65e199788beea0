//! Adds up the sampled requests: by slot since the start, and by slot and by key over the last 10 to 20 seconds.
//!
//! All threads share one lock, which each takes about a thousand times a second.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use slotcast_base::time::Millis;
use slotcast_command::spec::Command;
use slotcast_wire::args::Args;
use slotcast_wire::slot::{SLOTS, slot_of};

use crate::sampling::durations::Durations;
use crate::sampling::name::KeyName;
use crate::sampling::pace;

/// Rates are of the current window and the one before it.
const WINDOW: Millis = 10_000;
/// Keys that a window counts. When it has so many, it forgets the less busy half.
const MAX_KEYS: usize = 1024;
/// Keys that are counted of one request; they stand for its others.
const MAX_KEYS_OF_A_REQUEST: usize = 8;

/// One sampled request.
pub struct Sample<'a> {
    /// Its command.
    pub command: &'a Command,
    /// The request.
    pub args: Args<'a>,
    /// The database that its client has selected.
    pub database: u32,
    /// Of its reply.
    pub reply_bytes: usize,
    /// How long it took to execute; `None`: it was executed elsewhere.
    pub took: Option<Duration>,
    /// The requests that it stands for.
    pub weight: u32,
}

/// What the requests for a slot have cost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotCost {
    /// The time that they took to execute.
    pub nanos: u64,
    /// Their bytes.
    pub bytes_in: u64,
    /// The bytes of their replies.
    pub bytes_out: u64,
}

/// A key with many requests.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    /// Which.
    pub name: KeyName,
    /// Requests a second that only read it.
    pub reads: f64,
    /// The others.
    pub writes: f64,
}

/// How long requests took.
#[derive(Debug, Default)]
pub struct Latencies {
    /// To execute on their connection's thread.
    pub executed: Durations,
    /// From the proposal of a cluster's writes to their answer.
    pub replicated: Durations,
}

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Traffic(Mutex<Sums>);

#[derive(Debug, Default)]
struct Sums {
    /// By slot; empty before the first sample.
    costs: Vec<SlotCost>,
    /// The number of the current window.
    number: u64,
    /// The current window, and the one before.
    windows: [Window; 2],
    latencies: Latencies,
}

#[derive(Debug, Default)]
struct Window {
    /// Requests by slot; empty before the first sample.
    slots: Vec<u32>,
    /// Reads and writes.
    keys: HashMap<KeyName, [u64; 2]>,
}

impl Window {
    fn count_key(&mut self, name: KeyName, is_write: bool, weight: u64) {
        self.keys.entry(name).or_default()[usize::from(is_write)] += weight;
        if self.keys.len() >= MAX_KEYS {
            let mut counts: Vec<u64> = self.keys.values().map(|[reads, writes]| reads + writes).collect();
            let median = *counts.select_nth_unstable(MAX_KEYS / 2).1;
            self.keys.retain(|_, [reads, writes]| *reads + *writes > median);
        }
    }
}

impl Sums {
    /// Drops what is too old; returns the seconds that the windows cover.
    fn advance(&mut self, now: Millis) -> f64 {
        // Threads read the clock at different moments, so `now` may be of the window before.
        for _ in 0..(now / WINDOW).saturating_sub(self.number).min(2) {
            self.windows[1] = std::mem::take(&mut self.windows[0]);
        }
        self.number = self.number.max(now / WINDOW);
        (WINDOW + now.saturating_sub(self.number * WINDOW)) as f64 / 1000.0
    }
}

impl Traffic {
    /// Counts a request for each of its keys, and for the slot of the first. One without keys is not counted.
    pub fn note(&self, sample: &Sample<'_>, now: Millis) {
        let Sample { command, args, database, reply_bytes, took, weight } = *sample;
        let positions = command.key_positions(args).unwrap_or_default();
        let Some(first) = positions.first().and_then(|at| args.get(*at as usize)) else { return };
        let (slot, times) = (usize::from(slot_of(first)), u64::from(weight));
        let step = positions.len().div_ceil(MAX_KEYS_OF_A_REQUEST);
        let keys = positions.iter().skip(pace::below(step)).step_by(step);
        let keys = keys.filter_map(|at| args.get(*at as usize));
        let names: Vec<KeyName> = keys.map(|key| KeyName::new(key, slot_of(key), database)).collect();
        let (bytes_in, is_write) = (encoded_length(args), command.may_change(args));

        let sums = &mut *self.0.lock();
        sums.advance(now);
        sums.costs.resize(SLOTS, SlotCost::default());
        let cost = &mut sums.costs[slot];
        cost.bytes_in += bytes_in as u64 * times;
        cost.bytes_out += reply_bytes as u64 * times;
        if let Some(took) = took {
            cost.nanos = cost.nanos.saturating_add((took.as_nanos() as u64).saturating_mul(times));
            sums.latencies.executed.add(took, weight);
        }
        let window = &mut sums.windows[0];
        window.slots.resize(SLOTS, 0);
        window.slots[slot] = window.slots[slot].saturating_add(weight);
        names.into_iter().for_each(|name| window.count_key(name, is_write, times * step as u64));
    }

    /// A sampled batch of writes has been answered after this time.
    pub fn note_replicated(&self, took: Duration, weight: u32) {
        self.0.lock().latencies.replicated.add(took, weight);
    }

    /// The latencies since the last call.
    pub fn take_latencies(&self) -> Latencies {
        std::mem::take(&mut self.0.lock().latencies)
    }

    /// By slot, since the start or [`Self::reset`].
    pub fn costs(&self) -> Vec<SlotCost> {
        let mut costs = self.0.lock().costs.clone();
        costs.resize(SLOTS, SlotCost::default());
        costs
    }

    /// Requests a second, by slot.
    pub fn slot_rates(&self, now: Millis) -> Vec<f64> {
        let mut sums = self.0.lock();
        let (seconds, windows) =
            (sums.advance(now), sums.windows.each_ref().map(|window| window.slots.clone()));
        drop(sums);
        let count = |slots: &Vec<u32>, slot: usize| f64::from(slots.get(slot).copied().unwrap_or(0));
        (0..SLOTS).map(|slot| (count(&windows[0], slot) + count(&windows[1], slot)) / seconds).collect()
    }

    /// The keys that are counted, busiest first.
    pub fn hot_keys(&self, now: Millis) -> Vec<HotKey> {
        let mut sums = self.0.lock();
        let seconds = sums.advance(now);
        let [mut keys, earlier] = sums.windows.each_ref().map(|window| window.keys.clone());
        drop(sums);
        for (name, [reads, writes]) in earlier {
            let counts = keys.entry(name).or_default();
            *counts = [counts[0] + reads, counts[1] + writes];
        }
        let rate = |count: u64| count as f64 / seconds;
        let hot = |(name, [reads, writes]): (_, [u64; 2])| HotKey {
            name,
            reads: rate(reads),
            writes: rate(writes),
        };
        let mut keys: Vec<HotKey> = keys.into_iter().map(hot).collect();
        sort_busiest_first(&mut keys);
        keys
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        *self.0.lock() = Sums::default();
    }
}

/// Keys that are equally busy come by name.
pub fn sort_busiest_first(keys: &mut [HotKey]) {
    keys.sort_by(|a, b| {
        (b.reads + b.writes).total_cmp(&(a.reads + a.writes)).then_with(|| a.name.cmp(&b.name))
    });
}

/// Bytes of a request as an array of bulk strings.
fn encoded_length(args: Args<'_>) -> usize {
    let header = |count: usize| count.checked_ilog10().unwrap_or(0) as usize + "*0\r\n".len();
    header(args.len()) + args.iter().map(|arg| header(arg.len()) + arg.len() + 2).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::table::entry_of;

    fn note(traffic: &Traffic, request: &str, now: Millis) {
        let args: OwnedArgs = request.split(' ').collect();
        let (args, took) = (args.as_args(), Some(Duration::from_micros(1)));
        let command = entry_of(args).expect("a command").command;
        traffic.note(&Sample { command, args, database: 0, reply_bytes: 5, took, weight: 10 }, now);
    }

    #[test]
    fn a_hot_key_outlasts_many_cold_ones_and_is_forgotten_when_it_cools() {
        let traffic = Traffic::default();
        for cold in 0..10_000 {
            note(&traffic, &format!("GET cold:{cold}"), 0);
            if cold % 100 == 0 {
                note(&traffic, "SET hot 1", 0);
            }
        }
        let keys = traffic.hot_keys(WINDOW);
        assert!(keys.len() < MAX_KEYS);
        assert_eq!((&*keys[0].name.head, keys[0].reads, keys[0].writes), (&b"hot"[..], 0.0, 100.0));
        assert_eq!(traffic.hot_keys(2 * WINDOW), []);
        assert_eq!(traffic.slot_rates(2 * WINDOW).iter().sum::<f64>(), 0.0);
    }

    #[test]
    fn a_request_counts_once_for_its_slot_and_for_all_its_keys() {
        let traffic = Traffic::default();
        note(&traffic, &format!("MGET{}", " a".repeat(32)), 0);
        note(&traffic, "DBSIZE", 0);
        let slot = usize::from(slot_of(b"a"));
        assert_eq!(
            traffic.costs()[slot],
            SlotCost { nanos: 10_000, bytes_in: 10 * (15 + 32 * 7), bytes_out: 50 }
        );
        assert_eq!((traffic.slot_rates(0)[slot], traffic.hot_keys(0)[0].reads), (1.0, 32.0));
    }
}
