//! `maxmemory-policy` in the terms of the keyspace.

use slotcast_config::setting::EvictionPolicy;
use slotcast_keyspace::reclaim::eviction::{First, Policy};

/// What a setting of `maxmemory-policy` lets go; `None`: nothing.
pub fn policy(configured: EvictionPolicy) -> Option<Policy> {
    let (volatile, first) = match configured {
        EvictionPolicy::NoEviction => return None,
        EvictionPolicy::AllKeysAdaptive => (false, First::LeastUseful),
        EvictionPolicy::AllKeysLru => (false, First::LeastRecent),
        EvictionPolicy::AllKeysLfu => (false, First::LeastFrequent),
        EvictionPolicy::AllKeysRandom => (false, First::Random),
        EvictionPolicy::VolatileAdaptive => (true, First::LeastUseful),
        EvictionPolicy::VolatileLru => (true, First::LeastRecent),
        EvictionPolicy::VolatileLfu => (true, First::LeastFrequent),
        EvictionPolicy::VolatileRandom => (true, First::Random),
        EvictionPolicy::VolatileTtl => (true, First::Soonest),
    };
    Some(Policy { volatile, first })
}
