//! `maxmemory-policy` in the terms of the keyspace.

use slotcast_config::Config;
use slotcast_config::setting::{EvictionPolicy, Live};
use slotcast_keyspace::reclaim::eviction::{First, Policy};
use slotcast_keyspace::reclaim::uses::{Counting, Uses};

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

/// Counts what `maxmemory-policy` looks at, now and whenever that changes.
pub fn uses_following(config: &Config) -> Uses {
    let uses = Uses::default();
    uses.count(counting(&config.live()));
    let sibling = uses.sibling();
    config.on_change(move |live| sibling.count(counting(live)));
    uses
}

fn counting(live: &Live) -> Counting {
    match policy(live.maxmemory_policy).map(|policy| policy.first) {
        Some(First::LeastFrequent) => {
            Counting::Frequency { log_factor: live.lfu_log_factor, decay: live.lfu_decay_time }
        }
        Some(First::LeastUseful) => Counting::Adaptive,
        _ => Counting::Recency,
    }
}
