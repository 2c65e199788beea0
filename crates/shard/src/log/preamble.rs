//! What an entry repeats of its leader's state, so that it counts as it did there even if earlier entries are lost.
//!
//! ```text
//! preamble = length u32 | ownership | import status? | unseen u64 | lineage u64 | (database u32 | is present u8 | version u32 | key)*
//! ```
//! A slot's versions count its changes, so behind a lost entry every WATCH and IFVERSION there would fail. A lost step of a transfer would
//! leave its slots refused, and a lost step of an import all later batches or writes.
//! On a replica that has all entries a preamble changes nothing.

use std::collections::BTreeSet;

use slotcast_base::codec::{Malformed, put_bytes, put_u32, read_bytes, read_u32, take};
use slotcast_base::log_clock::LogTime;
use slotcast_base::time::Millis;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::import::{ImportState, ImportStatus};
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_keyspace::version_alias::Alias;
use slotcast_wire::slot::slot_of;

use crate::Shard;
use crate::forwarding::errand::{put_version, read_version};
use crate::log::compared::ComparedKeys;
use crate::migration::ownership::Ownership;

/// A version that is lower by more is no sign of a lost entry: SWAPDB has brought it, or its slot counts from the beginning again.
const MAX_LAG: u32 = 1 << 12;
const LOST_BATCH: &str = "a batch is missing, as an entry of the shard's log was skipped or lost";

/// Whether a replica's version is behind one that its leader had earlier. Writes only raise it; see [`MAX_LAG`].
fn lags(own: KeyVersion, leaders: KeyVersion) -> bool {
    use KeyVersion::{Absent, Present};
    match (own, leaders) {
        // A shift of the log's time may have put off the key's expiry.
        (Present(_), Absent(_)) => false,
        (Present(own) | Absent(own), Present(leaders) | Absent(leaders)) => {
            (1..=MAX_LAG).contains(&leaders.saturating_sub(own))
        }
    }
}

impl Shard {
    /// On a leader: the preamble of an entry with this time.
    pub(crate) fn write_preamble(&self, has_ownership: bool, keys: &ComparedKeys, time: LogTime) -> Vec<u8> {
        // Before all else: another leader's entry may be applied meanwhile.
        let unseen = self.history.applied() + 1;
        let (now, mut ownership, mut out) = (time.max(self.stamp.applied()).millis(), Vec::new(), Vec::new());
        if has_ownership {
            self.ownership.put(&mut ownership);
            ownership.extend(self.keyspace.import.status().encode().unwrap_or_default());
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
        if !ownership.is_empty() {
            self.catch_up_import(ImportStatus::decode(ownership)?);
        }
        let (unseen, lineage) = (u64::from_le_bytes(take(&mut body)?), u64::from_le_bytes(take(&mut body)?));
        let (follows, is_same_history) = (self.history.applied() < unseen, lineage == self.history.lineage());
        while !body.is_empty() {
            let (database, leaders, key) =
                (read_u32(&mut body)?, read_version(&mut body)?, read_bytes(&mut body)?);
            if database as usize >= MAX_DATABASES {
                return Err(Malformed);
            }
            let own = self.version_of(database, key, now);
            let differs = match follows {
                true => own != leaders || !is_same_history,
                // Entries that were under way may have changed the key.
                false => {
                    is_same_history
                        && lags(own, leaders)
                        && (database > 0 || self.ownership.serves(slot_of(key)))
                }
            };
            if differs {
                self.keyspace.database(database).aliases.insert(key, Alias { own, leaders, lineage });
                aliased.databases.insert(database);
            }
        }
        Ok(aliased)
    }

    /// Takes the leader's status. If a batch is missing here, the positions then hide that, so the loss is noted as the error.
    ///
    /// Entries that were in the log already still count: the import may have ended long ago. It breaks at the first entry of a
    /// leader that has the note too, which is before any new batch or END.
    fn catch_up_import(&self, mut leaders: ImportStatus) {
        let (import, own) = (&self.keyspace.import, self.keyspace.import.status());
        let is_noted = |status: &ImportStatus| status.state == ImportState::Open && !status.error.is_empty();
        let was_lost = is_noted(&own) && own.id == leaders.id;
        if was_lost && is_noted(&leaders) {
            tracing::warn!("{}: the import {} is broken: {LOST_BATCH}", self.id, own.id);
            import.set(ImportStatus { revision: own.revision + 1, state: ImportState::Broken, ..own });
        } else if leaders.revision >= own.revision {
            let lacks_batch = leaders.sources.iter().any(|(name, source)| {
                own.sources.get(name).is_none_or(|here| here.position != source.position)
            });
            if leaders.state == ImportState::Open && (was_lost || lacks_batch) {
                leaders.error = LOST_BATCH.into();
            }
            import.set(leaders);
        }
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use slotcast_base::id::{GroupId, TransferId};
    use slotcast_base::time::Clock;
    use slotcast_base::version::NEWEST;
    use slotcast_raft::machine::Machine;
    use slotcast_tracking::slots::Slots;
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::apply::machine::ShardMachine;
    use crate::log::proposal::{begin, put_request, put_transfer, with_preamble};
    use crate::migration::transfer::{Piece, TransferStep};

    /// A replica and its log.
    struct Log(ShardMachine, Vec<Vec<u8>>);

    impl Log {
        fn new() -> Log {
            let shard = Shard::new(GroupId(1), Arc::new(Nobody), Clock::System, 1);
            Log(ShardMachine::new(Arc::new(shard)), Vec::new())
        }

        /// Forms entries, all under way at once, and applies them.
        fn commit(&mut self, entries: &[Vec<u8>]) {
            let form = |units: &Vec<u8>| {
                let mut entry = Vec::new();
                begin(NEWEST, LogTime(1), 1, &mut entry);
                entry.extend(units);
                with_preamble(
                    &entry,
                    &self.0.shard.write_preamble(true, &ComparedKeys::of(units), LogTime(1)),
                )
            };
            for entry in Vec::from_iter(entries.iter().map(form)) {
                self.1.push(entry.clone());
                self.0.apply(self.1.len() as u64, 1, &entry.into(), None).unwrap();
            }
        }

        fn without(&self, lost: u64) -> Log {
            let mut other = Log::new();
            for (index, entry) in (1..).zip(&self.1).filter(|(index, _)| *index != lost) {
                other.0.replay(index, 1, &[entry]).unwrap();
            }
            other
        }

        fn value(&self) -> String {
            let locked = self.0.shard.lock(&Needs::Slot(slot_of(b"a")), 1);
            String::from_utf8_lossy(locked.string(b"a").unwrap().unwrap_or_default()).into_owned()
        }

        fn set_if_unchanged(&self, value: &str) -> Vec<u8> {
            let version = self.0.shard.lock(&Needs::Slot(slot_of(b"a")), 1).version(b"a");
            request(&format!("set a {value} ifversion {version}"))
        }
    }

    fn request(line: &str) -> Vec<u8> {
        let mut units = Vec::new();
        put_request(OwnedArgs::from_iter(line.split(' ')).encoded(), &mut units);
        units
    }

    fn step(turn: u64, step: TransferStep<'_>) -> Vec<u8> {
        let mut units = Vec::new();
        put_transfer(TransferId { migration: 1, term: 1, turn }, &step, &mut units);
        units
    }

    #[test]
    fn a_lost_step_of_an_import_costs_no_other_write() {
        let append = |from: &str, to: &str| {
            format!(
                "import apply 0 id s {from} {to} copying 0 0 0 *3\r\n$6\r\nappend\r\n$1\r\na\r\n$1\r\n{to}\r\n"
            )
        };
        let mut log = Log::new();
        for line in
            ["import begin 0 id", &append("", "1"), &append("1", "2"), "import end 0 id", "append a 3"]
        {
            log.commit(&[request(line)]);
        }
        assert_eq!([1, 2, 3, 4].map(|lost| log.without(lost).value()), ["123", "23", "13", "123"]);
    }

    #[test]
    fn versions_compare_behind_a_lost_entry_while_others_are_under_way() {
        let mut log = Log::new();
        log.commit(&[request("set a lost")]);
        for value in ["1", "2", "3"] {
            log.commit(&[request("incr {a}other"), log.set_if_unchanged(value)]);
            assert_eq!([log.value(), log.without(1).value()], [value; 2]);
        }
    }

    #[test]
    fn a_write_that_was_under_way_fails_the_comparison() {
        for before in ["set a 1", "del a"] {
            for overtaking in ["set a 2", "del a", "flushall", "append a 2"] {
                let mut log = Log::new();
                log.commit(&[request(before)]);
                log.commit(&[request(overtaking), log.set_if_unchanged("late")]);
                assert_ne!(log.value(), "late", "{before}, {overtaking}");
            }
        }
    }

    #[test]
    fn writes_count_as_on_the_leader_whichever_step_of_a_transfer_is_lost() {
        let (mut log, slots, mut pieces) = (Log::new(), Slots::from_iter([slot_of(b"a")]), Vec::new());
        let mut items = Vec::new();
        log.0.shard.keyspace.write_slot(slot_of(b"a"), &mut items);
        Piece::Slot(slot_of(b"a"), &items).put(&mut pieces);
        for (step, expected) in [
            (step(1, TransferStep::Freeze(slots.clone())), ""),
            (step(1, TransferStep::Thaw), "1"),
            (step(2, TransferStep::Freeze(slots.clone())), "1"),
            (step(2, TransferStep::Release), ""),
            (step(3, TransferStep::Reconcile(slots)), "1"),
            (step(4, TransferStep::Reconcile(Slots::default())), ""),
            (step(5, TransferStep::Take { number: 0, pieces: &pieces }), ""),
            (step(5, TransferStep::Adopt { number: 1, clock: 1, pieces: &[] }), "1"),
            // From an outdated topology.
            (step(4, TransferStep::Reconcile(Slots::default())), "2"),
        ] {
            log.commit(&[step]);
            log.commit(&[request("incr a")]);
            assert_eq!(log.value(), expected);
            for lost in (1..log.1.len() as u64).step_by(2) {
                assert_eq!(log.without(lost).value(), expected, "without entry {lost} of {}", log.1.len());
            }
        }
    }
}
