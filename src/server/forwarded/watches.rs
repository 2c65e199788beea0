//! The [absent keys](slotcast_keyspace::absence) that a leader watches for the clients of nodes without a replica.
//!
//! The list of recent removals cannot tell whether a flush has met a key. A watch can. No message ends one, so it lasts for a while.

use std::collections::VecDeque;
use std::time::Duration;

use slotcast_keyspace::absence::Absence;
use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_shard::Shard;
use tokio::time::Instant;

/// Watches of a node. Beyond that the oldest ends, and a flush fails its transaction. Each sends about one write in a thousand
/// to the keyspace's table of watched absences.
const MAX_WATCHES: usize = 64;
/// Bytes of a key that is watched.
const MAX_KEY: usize = 4 << 10;
/// How long a watch lasts.
const LIFETIME: Duration = Duration::from_secs(60);

/// See the module's documentation. Its lock is taken under that of the key's slot.
#[derive(Default)]
pub struct Watches(VecDeque<Watch>);

struct Watch {
    database: u32,
    key: Box<[u8]>,
    /// The key's version when the watch began. It stands for all clients that have seen this one.
    seen: KeyVersion,
    since: Instant,
    absence: Absence,
}

impl Watches {
    /// Watches a key from its present version on, if it has no record.
    pub(super) fn begin(&mut self, shard: &Shard, locked: &Locked<'_>, key: &[u8], now: Instant) {
        let Some(absence) = Absence::watch(&shard.keyspace, locked, key).filter(|_| key.len() <= MAX_KEY)
        else {
            return;
        };
        if self.0.len() >= MAX_WATCHES {
            self.0.pop_front();
        }
        let (database, seen) = (shard.keyspace.number, locked.stamp(key));
        self.0.push_back(Watch { database, key: key.into(), seen, since: now, absence });
    }

    /// Whether a key is known to have stayed absent since it had the version `seen`.
    pub(super) fn has_stayed_absent(
        &self,
        shard: &Shard,
        locked: &Locked<'_>,
        key: &[u8],
        seen: u32,
    ) -> bool {
        let wanted = (KeyVersion::Absent(seen), shard.keyspace.number, key);
        let oldest = self.0.iter().find(|watch| (watch.seen, watch.database, &*watch.key) == wanted);
        matches!(oldest.and_then(|watch| watch.absence.version_now(locked, key)), Some(KeyVersion::Absent(_)))
    }

    /// Ends those that have lasted long enough. Each makes a few writes slower.
    pub fn end_old(&mut self, now: Instant) {
        self.0.retain(|watch| now < watch.since + LIFETIME);
    }
}
