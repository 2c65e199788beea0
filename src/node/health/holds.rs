//! Samples the holds of transactions across shards. Apply locks a shard's ledger too, so health and INFO read only these samples.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use slotcast_topology::health::report::LastingHolds;

use crate::server::Server;

/// A hold of this age is reported. One whose coordinator has died ends sooner, even with a failover.
const LASTING: Duration = Duration::from_secs(3);

/// Sets the gauges from the shards that are led here, and returns the holds that last.
pub fn sample(server: &Server) -> Vec<LastingHolds> {
    let context = &server.context;
    let mut open = 0;
    let mut oldest = 0;
    let mut lasting = BTreeMap::new();
    for shard in server.shards.load().values().filter(|shard| shard.holds.is_any() && context.leads(shard.id))
    {
        let log_time = context.groups.load().get(&shard.id).and_then(|group| group.clock()?.now());
        let now = log_time.map_or_else(|| context.clock.machine(), |time| time.millis());
        shard.holds.inspect(|ledger| {
            for hold in ledger.holds.values().filter(|hold| !hold.has_lapsed) {
                let millis = now.saturating_sub(hold.since);
                open += 1;
                oldest = oldest.max(millis);
                if Duration::from_millis(millis) >= LASTING {
                    let none = LastingHolds { shard: shard.id, decider: hold.decider, slots: 0, millis };
                    let holds = lasting.entry((shard.id, hold.decider)).or_insert(none);
                    holds.slots += hold.slots.len();
                    holds.millis = holds.millis.max(millis);
                }
            }
        });
    }
    context.metrics.cross_shard.open_holds.store(open, Relaxed);
    context.metrics.cross_shard.oldest_hold_millis.store(oldest, Relaxed);
    lasting.into_values().collect()
}
