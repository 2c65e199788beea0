//! Counters of a node, for INFO and for /metrics. Relaxed atomics: each is right, together they are no
//! one moment.

pub mod calls;
pub mod counter;
pub mod cross_shard;
pub mod latency;
mod rates;
pub mod slow;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::metrics::calls::Calls;
use crate::metrics::counter::Counter;
use crate::metrics::cross_shard::CrossShard;
use crate::metrics::latency::Latencies;
use crate::metrics::rates::Rates;
use crate::metrics::slow::SlowLog;

/// What active defragmentation does.
#[derive(Debug, Default)]
pub struct Defrag {
    /// Allocations that it has moved.
    pub hits: Counter,
    /// Allocations that it has looked at and left.
    pub misses: Counter,
    /// Keys of which it has moved something.
    pub key_hits: Counter,
    /// Keys of which it has moved nothing.
    pub key_misses: Counter,
    /// How long all passes have lasted, their rests included.
    pub millis: Counter,
    /// The same of the running pass; 0: there is none.
    pub current_millis: AtomicU64,
    /// The percentage of a core that the running pass may take; 0: there is none.
    pub effort: AtomicU64,
}

/// The node's counters. Names follow INFO.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Connections accepted.
    pub connections_received: Counter,
    /// Connections refused at `maxclients`.
    pub connections_rejected: Counter,
    /// Requests executed; counted a batch at a time.
    pub commands_processed: Counter,
    /// Keys that reads looked up and found; counted a batch at a time.
    pub keyspace_hits: Counter,
    /// Keys that reads looked up in vain.
    pub keyspace_misses: Counter,
    /// Bytes read from clients.
    pub input_bytes: Counter,
    /// Bytes written to clients.
    pub output_bytes: Counter,
    /// Keys whose time came.
    pub expired_keys: Counter,
    /// Keys evicted.
    pub evicted_keys: Counter,
    /// Closing the allocator's gaps.
    pub defrag: Defrag,
    /// SETs acknowledged before they were replicated.
    pub early_fills: Counter,
    /// Transactions and commands across shards.
    pub cross_shard: CrossShard,
    /// Times that a connection has waited before it could go on with its requests.
    pub request_waits: Counter,
    /// Error replies.
    pub error_replies: Counter,
    /// Error replies by their first word.
    pub errors: Errors,
    /// By command.
    pub calls: Calls,
    /// The slowest of late.
    pub slow: SlowLog,
    /// How much is done a second.
    pub rates: Rates,
    /// The most that the keys have taken (bytes).
    pub memory_peak: AtomicU64,
    /// Bytes that the process took before it held any key, without its code.
    pub startup_memory: AtomicU64,
    /// What took long, by kind.
    pub latencies: Latencies,
    /// Clients closed since they did not read their replies.
    pub output_limit_disconnections: Counter,
    /// Clients closed since all together held more than `maxmemory-clients`.
    pub evicted_clients: Counter,
    /// Times that published messages were not taken to another node, or not taken in from one, because too many waited.
    pub messages_dropped: Counter,
    /// Milliseconds that shards were without a leader, added up, as far as this node knew.
    pub leaderless_millis: Counter,
}

impl Metrics {
    /// Counts an error reply (its text without the leading `-`).
    pub fn note_error(&self, text: &str) {
        self.error_replies.add(1);
        self.errors.add(text.split(' ').next().unwrap_or_default());
    }

    /// Looks at what has been done since it was called before, and at what the keys take; `now` in milliseconds.
    pub fn sample(&self, now: u64, memory: u64) {
        let counters = [&self.commands_processed, &self.input_bytes, &self.output_bytes];
        self.rates.sample(now, counters.map(Counter::count));
        self.memory_peak.fetch_max(memory, Relaxed);
    }

    /// Counts a batch of requests and the keys its reads looked up.
    pub fn note_turn(&self, commands: u64, hits: u64, misses: u64) {
        for (counter, by) in [
            (&self.commands_processed, commands),
            (&self.keyspace_hits, hits),
            (&self.keyspace_misses, misses),
        ] {
            if by > 0 {
                counter.add(by);
            }
        }
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        let counters = [
            &self.connections_received,
            &self.connections_rejected,
            &self.commands_processed,
            &self.keyspace_hits,
            &self.keyspace_misses,
            &self.input_bytes,
            &self.output_bytes,
            &self.expired_keys,
            &self.evicted_keys,
            &self.defrag.hits,
            &self.defrag.misses,
            &self.defrag.key_hits,
            &self.defrag.key_misses,
            &self.defrag.millis,
            &self.early_fills,
            &self.request_waits,
            &self.error_replies,
            &self.output_limit_disconnections,
            &self.evicted_clients,
            &self.messages_dropped,
            &self.leaderless_millis,
        ];
        counters.iter().for_each(|counter| counter.reset());
        self.errors.0.lock().clear();
        self.calls.reset();
        self.cross_shard.reset();
    }
}

/// Error codes told apart; errors with a further code are counted as [`OTHER`].
const MOST_CODES: usize = 64;
/// Where errors beyond the limit are counted.
const OTHER: &str = "OTHER";

/// Error replies by code (`ERR`, `WRONGTYPE`, `MOVED`). Errors are rare enough for a lock.
#[derive(Debug, Default)]
pub struct Errors(Mutex<BTreeMap<Box<str>, u64>>);

impl Errors {
    fn add(&self, code: &str) {
        let mut counts = self.0.lock();
        let code = if counts.len() < MOST_CODES || counts.contains_key(code) { code } else { OTHER };
        match counts.get_mut(code) {
            Some(count) => *count += 1,
            None => {
                counts.insert(code.into(), 1);
            }
        }
    }

    /// Codes and counts, by code.
    pub fn counts(&self) -> Vec<(Box<str>, u64)> {
        self.0.lock().iter().map(|(code, count)| (code.clone(), *count)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_counted_by_code_and_the_codes_are_bounded() {
        let metrics = Metrics::default();
        metrics.note_error("ERR syntax error");
        metrics.note_error("ERR no such key");
        metrics.note_error("MOVED 1 a:2");
        assert_eq!(metrics.errors.counts(), [("ERR".into(), 2), ("MOVED".into(), 1)]);
        for code in 0..200 {
            metrics.note_error(&format!("E{code} x"));
        }
        assert_eq!(metrics.errors.counts().len(), MOST_CODES + 1);
        assert_eq!(metrics.error_replies.count(), 203);
        metrics.reset();
        assert_eq!((metrics.errors.counts().len(), metrics.error_replies.count()), (0, 0));
    }
}
