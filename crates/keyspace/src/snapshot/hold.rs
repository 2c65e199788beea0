//! A moment in which none of a shard's databases changes, for cuts that do not begin between two entries of a log.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use slotcast_base::time::Millis;

use crate::Keyspace;
use crate::effect::Nobody;
use crate::locked::{Locked, Needs};

/// How long a snapshot waits for a script to end: as long as clients do by default, before they are told BUSY.
pub const SCRIPT_PATIENCE: Duration = Duration::from_secs(5);
/// The error when that time is over.
pub const SCRIPT_UNDER_WAY: &str =
    "a script is half done: wait for it, or use SCRIPT KILL or SHUTDOWN NOSAVE";
const LOOK: Duration = Duration::from_millis(1);

/// Locks all slots of all databases, in the order of the databases, as whoever locks several does.
pub fn hold(first: &Arc<Keyspace>, now: Millis) -> Vec<Locked<'_>> {
    loop {
        let held = Vec::from_iter(
            first.databases().map(|keyspace| Locked::new(keyspace, &Needs::Everything, now, 0, &Nobody)),
        );
        // Keys may have moved to one that has come into use meanwhile. Their number is bounded, and so is this loop.
        if first.databases().count() == held.len() {
            return held;
        }
    }
}

/// The same on a single node, where a long script writes without keeping its locks.
pub fn hold_between_scripts(
    first: &Arc<Keyspace>,
    now: Millis,
    patience: Duration,
) -> Result<Vec<Locked<'_>>, &'static str> {
    let is_free = || !first.databases().any(|keyspace| keyspace.reserved.is_any());
    let (awaited, begun) = (Vec::from_iter(first.databases()), Instant::now());
    awaited.iter().for_each(|keyspace| _ = keyspace.reserved.waiting_cuts.fetch_add(1, SeqCst));
    let held = loop {
        let held = is_free().then(|| hold(first, now)).filter(|_| is_free());
        if held.is_some() || begun.elapsed() >= patience {
            break held;
        }
        std::thread::sleep(LOOK);
    };
    awaited.iter().for_each(|keyspace| _ = keyspace.reserved.waiting_cuts.fetch_sub(1, SeqCst));
    held.ok_or(SCRIPT_UNDER_WAY)
}
