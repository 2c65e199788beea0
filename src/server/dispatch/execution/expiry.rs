//! Keys whose deadlines pass while an entry cannot commit.
//!
//! A read's time is never later than that of the oldest entry under way, because that entry may renew any key. While a majority's
//! disks hang, the lease goes on and that time stands still. A read would then serve keys long after their deadlines, so it waits.

use slotcast_base::time::Millis;
use slotcast_shard::Shard;
use slotcast_shard::script::renewal::lapses_between;
use slotcast_shard::unit::Resolved;

/// For so many milliseconds past its deadline a key may be served.
const GRACE: Millis = 1000;

/// Whether a read as of `time` would show a key or a hash field that is overdue when the process's clock says `now`.
#[inline]
pub fn is_overdue(shard: &Shard, request: Resolved<'_>, time: Millis, now: Millis) -> bool {
    let limit = shard.stamp.clock.at(now).millis().saturating_sub(GRACE);
    time < limit && lapses_between(shard, request, (time, limit), |_| true)
}
