//! The sizing rules of docs/reference/memory.md: how many bytes of keys a machine bears, and how far an import may pass `maxmemory`.

use std::sync::LazyLock;

use slotcast_base::platform;

use crate::setting::{Durability, EvictionPolicy, Live, Startup};

/// An import may pass a cache's `maxmemory` by this much. A record can be one size class of the allocator larger than in Redis,
/// which is a quarter; the rest keeps such a cache from counting as nearly full.
pub const IMPORT_MARGIN_PERCENT: u64 = 35;
/// The part of a machine that the rules may use up. The rest is for clients' buffers and snapshots.
const USABLE_PERCENT: u64 = 95;
/// A volume should hold so many times its keys: a snapshot, the next one, and a log of twice their size.
pub const VOLUME_FACTOR: u64 = 4;
const VOLUME_SPARE: u64 = 1 << 30;

/// The memory that a process takes for its keys.
#[derive(Clone, Copy)]
pub struct Sizing {
    percent_of_keys: u64,
    fixed_bytes: u64,
}

impl Sizing {
    const SINGLE: Self = Self { percent_of_keys: 110, fixed_bytes: 20 << 20 };
    const CLUSTER: Self = Self { percent_of_keys: 115, fixed_bytes: 50 << 20 };
    /// The rule for a cluster with `durability memory`, which asks for the most.
    pub const DISKLESS: Self = Self { percent_of_keys: 125, fixed_bytes: 50 << 20 };

    /// The memory that a machine or container needs for so many bytes of keys.
    pub fn machine_for(self, keys: u64) -> u64 {
        let process =
            keys.div_ceil(100).saturating_mul(self.percent_of_keys).saturating_add(self.fixed_bytes);
        process.div_ceil(USABLE_PERCENT).saturating_mul(100)
    }

    fn keys_within(self, machine: u64) -> u64 {
        (machine / 100 * USABLE_PERCENT).saturating_sub(self.fixed_bytes) / self.percent_of_keys * 100
    }
}

/// The disk that a cluster's node needs for so many bytes of keys.
pub fn volume_for(keys: u64) -> u64 {
    keys.saturating_mul(VOLUME_FACTOR).saturating_add(VOLUME_SPARE)
}

/// The bytes of keys that this node's machine or container bears; `None` where the system does not say.
pub fn machine_limit(startup: &Startup) -> Option<u64> {
    static MEMORY: LazyLock<Option<u64>> = LazyLock::new(platform::memory_limit);
    let sizing = match startup.durability {
        _ if !startup.cluster_enabled => Sizing::SINGLE,
        Durability::Memory => Sizing::DISKLESS,
        Durability::Quorum | Durability::QuorumFsync => Sizing::CLUSTER,
    };
    MEMORY.map(|bytes| sizing.keys_within(bytes))
}

/// The limit that replaces `maxmemory` during an import; 0: none. Only a cache has a margin, since it can evict the excess later.
pub fn import_limit(live: &Live, machine_limit: Option<u64>) -> u64 {
    match live.maxmemory_policy {
        EvictionPolicy::NoEviction => live.maxmemory,
        _ => with_margin(live.maxmemory, machine_limit),
    }
}

/// A cache's `maxmemory` with as much of the margin as its machine bears.
fn with_margin(maxmemory: u64, machine_limit: Option<u64>) -> u64 {
    let widest = maxmemory.saturating_add(maxmemory / 100 * IMPORT_MARGIN_PERCENT);
    widest.min(machine_limit.unwrap_or(u64::MAX)).max(maxmemory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_cuts_the_margin_and_never_the_limit() {
        let machines = [None, Some(9000), Some(1100), Some(500)];
        assert_eq!(machines.map(|machine| with_margin(1000, machine)), [1350, 1350, 1100, 1000]);
        assert_eq!([0, u64::MAX].map(|maxmemory| with_margin(maxmemory, None)), [0, u64::MAX]);
    }

    #[test]
    fn the_advised_machine_bears_the_keys_under_every_rule() {
        for keys in [1, 30 << 20, (7 << 30) + 1] {
            for sizing in [Sizing::SINGLE, Sizing::CLUSTER, Sizing::DISKLESS] {
                assert!(sizing.keys_within(Sizing::DISKLESS.machine_for(keys)) >= keys);
            }
        }
    }
}
