//! How much memory a Redis or Valkey can spare for a tool, and what its replication backlog takes of that.
//!
//! `maxmemory` counts the backlog, up to `repl-backlog-size`, and the replies that wait for ordinary clients. What waits for a replica
//! beyond the backlog, and the pages that a fork copies, take only the machine's memory. The first SYNC or PSYNC creates the backlog,
//! and later writes fill it, also when that replica has gone.

use indicatif::HumanBytes;
use redis_protocol::resp2::types::OwnedFrame;

use crate::client::reply::{field, lines, number, part};

/// What Redis's settings call `1mb`. It is also Redis's default backlog, and the smallest that is advised.
pub const MIB: u64 = 1 << 20;
/// A tool takes, or advises to take, one part in so many of what is free. The rest is for the keys to grow.
pub const SPARE_PARTS: u64 = 4;
/// Without `maxmemory`, a container's limit may be near. A larger backlog is then advised only as a part of what the keys take.
const MODEST_BACKLOG: u64 = 64 * MIB;
/// A backlog's blocks take up to one part in so many more than their content.
const OVERHEAD_PARTS: u64 = 100;
/// A full server may lose one part in so many of its `maxmemory` to any backlog.
const TOLERATED_PARTS: u64 = 20;
/// Valkey's default `repl-backlog-size`.
pub const VALKEY_BACKLOG: u64 = 10 * MIB;
/// A server with less free memory is full: the buffers of a few connections take that much.
const FULL_BYTES: u64 = 256 << 10;

/// A number of bytes as CONFIG SET takes it.
pub fn as_setting(bytes: u64) -> String {
    if bytes > 0 && bytes.is_multiple_of(MIB) { format!("{}mb", bytes / MIB) } else { bytes.to_string() }
}

fn with_overhead(backlog: u64) -> u64 {
    backlog.saturating_add(backlog / OVERHEAD_PARTS)
}

/// A server's memory at one moment, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Memory {
    /// `maxmemory`, if it has one.
    pub limit: Option<u64>,
    /// What counts against the limit.
    counted: u64,
    /// Roughly how much of that its policy may evict.
    pub evictable: u64,
    /// `repl-backlog-size`.
    pub backlog_size: u64,
    /// How much of that is filled; `None`: there is no backlog yet.
    backlog_used: Option<u64>,
    /// What the process takes of the machine.
    pub resident: u64,
    /// The rest of the machine. INFO knows neither other processes nor a container's limit.
    pub machine_rest: Option<u64>,
}

/// A backlog that will not fit when writes have filled it.
pub struct Overflow {
    /// Whether SYNC or PSYNC would create this backlog, and it would cost many keys, or writes that the server now takes.
    pub is_prohibitive: bool,
    /// What will happen.
    pub cause: String,
    /// A command that prevents it.
    pub remedy: String,
}

impl Memory {
    /// Reads INFO's sections on the server, memory, replication and keyspace. slotcast's `maxmemory` counts only keys, so it has no
    /// limit here.
    pub fn of(report: &OwnedFrame) -> Self {
        if field(report, "slotcast_version").is_some() {
            return Self::default();
        }
        let bytes = |name| number(report, name).unwrap_or(0);
        let counted = bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict"));
        let backlog_size = bytes("repl_backlog_size");
        let resident = bytes("used_memory_rss").max(bytes("used_memory"));
        let machine = number(report, "total_system_memory").filter(|total| *total > 0);
        Self {
            limit: number(report, "maxmemory").filter(|limit| *limit > 0),
            counted,
            evictable: (counted as f64 * evictable_share(report)) as u64,
            backlog_size,
            backlog_used: (number(report, "repl_backlog_active") == Some(1))
                .then(|| bytes("repl_backlog_histlen").min(backlog_size)),
            resident,
            machine_rest: machine.map(|total| total.saturating_sub(resident)),
        }
    }

    /// What is left below `maxmemory`; `None`: it has none.
    pub fn free(&self) -> Option<u64> {
        Some(self.limit?.saturating_sub(self.counted))
    }

    /// The `maxmemory` that today's keys need beside a full backlog of this size.
    pub fn needed_with(&self, backlog_size: u64) -> u64 {
        let without = self.counted.saturating_sub(with_overhead(self.backlog_used.unwrap_or(0)));
        without.saturating_add(with_overhead(backlog_size))
    }

    /// The largest backlog to advise, in whole megabytes. It does not grow as the backlog fills, so following advice twice takes no more.
    pub fn affordable_backlog(&self) -> u64 {
        let room = self.free().into_iter().chain(self.machine_rest).min().unwrap_or(u64::MAX);
        let share = room.saturating_add(self.backlog_used.unwrap_or(0)) / SPARE_PARTS;
        let cap = self.limit.unwrap_or(MODEST_BACKLOG.max(self.needed_with(0) / SPARE_PARTS));
        share.min(cap) / MIB * MIB
    }

    /// `None`: the backlog fits into `maxmemory`, or has stopped growing. `server` is how the message names it.
    pub fn overflow(&self, server: &str) -> Option<Overflow> {
        let limit = self.limit?;
        let free = self.free()?;
        let growth = self.backlog_size.saturating_sub(self.backlog_used.unwrap_or(0));
        let missing = with_overhead(growth).checked_sub(free).filter(|bytes| *bytes > 0)?;
        let evicts = missing <= self.evictable;
        let tolerated = (limit / SPARE_PARTS).clamp(MIB, VALKEY_BACKLOG).max(limit / TOLERATED_PARTS);
        // A full server that cannot evict refuses writes already, and its writers would take any room that is made for the backlog.
        let is_tolerable = (evicts || free < FULL_BYTES) && missing <= with_overhead(tolerated);
        let harm = match self.evictable {
            0 => "refuse writes".into(),
            _ if evicts => format!("evict about {} of keys", HumanBytes(missing)),
            _ => "evict all that it may, and then refuse writes".into(),
        };
        let size = as_setting(self.backlog_size);
        let cause = format!(
            "the backlog of {server} counts against its maxmemory of {}, of which {} is free. As writes fill its \
             repl-backlog-size of {size}, it would {harm}",
            as_setting(limit),
            HumanBytes(free)
        );
        let remedy = if is_tolerable && missing <= with_overhead(VALKEY_BACKLOG) {
            // A smaller backlog would save little, and turn short breaks into new copies.
            format!(
                "to make up for that, run `CONFIG SET maxmemory {}` there, unless you have raised it already",
                self.raised_limit(self.backlog_size)
            )
        } else {
            format!("run `CONFIG SET {}` there", self.fitting_settings())
        };
        Some(Overflow { is_prohibitive: self.backlog_used.is_none() && !is_tolerable, cause, remedy })
    }

    /// The arguments of CONFIG SET for a backlog that fits. What is filled takes no further room, and replicas may rely on it.
    fn fitting_settings(&self) -> String {
        match self.affordable_backlog().max(self.backlog_used.unwrap_or(0) / MIB * MIB) {
            0 => {
                let size = self.backlog_size.min(MIB);
                format!("repl-backlog-size {} maxmemory {}", as_setting(size), self.raised_limit(size))
            }
            size => format!("repl-backlog-size {}", as_setting(size)),
        }
    }

    /// A `maxmemory` with room for today's keys and a backlog of this size.
    fn raised_limit(&self, backlog_size: u64) -> String {
        let needed = self.needed_with(backlog_size).max(self.limit.unwrap_or(0));
        format!("{}mb", needed.div_ceil(MIB) + 1)
    }
}

fn evictable_share(report: &OwnedFrame) -> f64 {
    let databases = lines(report, "db");
    let count = |name| databases.iter().filter_map(|(_, line)| part::<f64>(line, name)).sum::<f64>();
    match field(report, "maxmemory_policy") {
        Some(policy) if policy.starts_with("allkeys") => 1.0,
        Some(policy) if policy.starts_with("volatile") => count("expires") / count("keys").max(1.0),
        _ => 0.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A server with a `maxmemory` of 100 MiB, whose keys do not expire. Sizes are in MiB.
    fn server(policy: &str, used: u64, backlog: u64, filled: u64) -> Memory {
        let text = format!(
            "maxmemory:{}\nmaxmemory_policy:{policy}\nused_memory:{}\nrepl_backlog_size:{}\nrepl_backlog_active:{}\n\
             repl_backlog_histlen:{}\ndb0:keys=9,expires=0\n",
            100 * MIB,
            used * MIB,
            backlog * MIB,
            u8::from(filled > 0),
            filled * MIB
        );
        Memory::of(&OwnedFrame::BulkString(text.into()))
    }

    #[test]
    fn only_a_new_backlog_that_costs_writes_or_many_keys_is_prohibitive() {
        for (memory, expected) in [
            (server("noeviction", 50, 40, 0), None),
            (server("allkeys-lru", 100, 40, 40), None),
            (server("allkeys-lru", 100, 40, 1), Some(false)),
            (server("allkeys-lru", 100, 1, 0), Some(false)),
            (server("allkeys-lru", 100, 10, 0), Some(false)),
            (server("allkeys-lru", 100, 11, 0), Some(true)),
            (server("volatile-lru", 99, 2, 0), Some(true)),
            (server("noeviction", 99, 2, 0), Some(true)),
            (server("noeviction", 100, 1, 0), Some(false)),
            (server("noeviction", 100, 11, 0), Some(true)),
        ] {
            assert_eq!(memory.overflow("it").map(|overflow| overflow.is_prohibitive), expected, "{memory:?}");
        }
    }

    #[test]
    fn the_advice_stays_the_same_as_the_backlog_fills() {
        assert_eq!(server("noeviction", 60, 1, 0).affordable_backlog(), 10 * MIB);
        assert_eq!(server("noeviction", 70, 10, 10).affordable_backlog(), 10 * MIB);
    }
}
