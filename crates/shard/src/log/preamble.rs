//! What an entry repeats of its leader's state, so that it counts as it did there even if earlier entries are lost.
//!
//! ```text
//! preamble = length u32 | ownership | unseen u64 | lineage u64 | (database u32 | is present u8 | version u32 | key)*
//! ```
//! A slot's versions count its changes, so behind a lost entry every WATCH and IFVERSION there would fail. A lost step of a transfer would
//! leave its slots refused. On a replica that has all entries a preamble changes nothing.

use std::collections::BTreeSet;

use slotcast_base::codec::{Malformed, put_bytes, put_u32, read_bytes, read_u32, take};
use slotcast_base::log_clock::LogTime;
use slotcast_base::time::Millis;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::version_alias::Alias;
use slotcast_wire::slot::slot_of;

use crate::Shard;
use crate::forwarding::errand::{put_version, read_version};
use crate::log::compared::ComparedKeys;
use crate::migration::ownership::Ownership;

impl Shard {
    /// On a leader: the preamble of an entry with this time. The versions count only if no other entry is under way.
    pub(crate) fn write_preamble(&self, has_ownership: bool, keys: &ComparedKeys, time: LogTime) -> Vec<u8> {
        // Before all else: another leader's entry may be applied meanwhile.
        let unseen = self.history.applied() + 1;
        let (now, mut ownership, mut out) = (time.max(self.stamp.applied()).millis(), Vec::new(), Vec::new());
        if has_ownership {
            self.ownership.put(&mut ownership);
        }
        put_bytes(&mut out, &ownership);
        out.extend([unseen.to_le_bytes(), self.history.lineage().to_le_bytes()].as_flattened());
        for (database, key) in keys.iter() {
            put_u32(&mut out, database);
            put_version(&mut out, self.version_of(database, key, now));
            put_bytes(&mut out, key);
        }
        out
    }

    /// Applies the preamble of an entry, which may be empty. What it says of versions holds until the result is dropped.
    pub(crate) fn apply_preamble(
        &self,
        mut body: &[u8],
        index: u64,
        now: Millis,
    ) -> Result<Aliased<'_>, Malformed> {
        let mut aliased = Aliased { shard: self, databases: BTreeSet::new() };
        if body.is_empty() {
            return Ok(aliased);
        }
        let mut ownership = read_bytes(&mut body)?;
        if !ownership.is_empty() {
            self.catch_up(index, &Ownership::read(&mut ownership)?);
        }
        let (unseen, lineage) = (u64::from_le_bytes(take(&mut body)?), u64::from_le_bytes(take(&mut body)?));
        while !body.is_empty() && self.history.applied() < unseen {
            let (database, leaders, key) =
                (read_u32(&mut body)?, read_version(&mut body)?, read_bytes(&mut body)?);
            if database as usize >= MAX_DATABASES {
                return Err(Malformed);
            }
            let own = self.version_of(database, key, now);
            if own != leaders || lineage != self.history.lineage() {
                self.keyspace.database(database).aliases.insert(key, Alias { own, leaders, lineage });
                aliased.databases.insert(database);
            }
        }
        Ok(aliased)
    }

    fn version_of(&self, database: u32, key: &[u8], now: Millis) -> KeyVersion {
        Locked::new(self.keyspace.database(database), &Needs::Slot(slot_of(key)), now, 0, &Nobody).stamp(key)
    }
}

/// The databases in which an entry sees its leader's versions.
pub(crate) struct Aliased<'a> {
    shard: &'a Shard,
    databases: BTreeSet<u32>,
}

impl Drop for Aliased<'_> {
    fn drop(&mut self) {
        self.databases.iter().for_each(|number| self.shard.keyspace.database(*number).aliases.clear());
    }
}
