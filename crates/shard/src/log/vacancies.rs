//! A leader [confirms](slotcast_command::vacancy) the `IFVERSION` of an absent key that nobody has touched, whatever its neighbours did.
//!
//! Its keyspace answers for what is applied. For the entries under way, and the earlier units of the same entry, it goes by the keys
//! that their requests name. The caller sees to it that no other entry comes in between.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::HashSet;
use slotcast_base::version;
use slotcast_command::needs::named_keys;
use slotcast_command::vacancy;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_wire::request::Request;
use slotcast_wire::slot::slot_of;

use crate::fills::pending_writes::KeyHash;
use crate::log::compared::ComparedKeys;
use crate::log::parts::{self, PART_BYTES};
use crate::log::proposal::{Unit, Units, decode};
use crate::log::request::parse_logged;
use crate::log::selection::Sorted;
use crate::two_phase::holds::Holds;
use crate::two_phase::step::TwoPhaseStep;

/// Units that write more keys count for every key.
const MAX_KEYS: usize = 1 << 16;

/// A request that compares an absent key's version, and is the first of its units to write that key.
pub struct Candidate {
    database: u32,
    key: Box<[u8]>,
    /// Where the version stands in the bytes.
    version: Range<usize>,
}

/// What some units may write.
#[derive(Default)]
pub(crate) struct WriteSet {
    keys: HashSet<KeyHash>,
    has_every_key: bool,
    candidates: Vec<Candidate>,
    /// Behind a condition, scripts have seen what each request does. That must stay as it is.
    is_rehearsed: bool,
    /// So many bytes have been read.
    read: usize,
}

impl WriteSet {
    /// Of a whole entry, if it compares versions.
    pub fn if_comparing(entry: &[u8]) -> Option<Self> {
        decode(entry).ok()?.3.take_preamble().map(|_| Self::of_entry(entry))
    }

    fn of_entry(entry: &[u8]) -> Self {
        let Ok((.., mut units)) = decode(entry) else {
            return Self { has_every_key: true, ..Self::default() };
        };
        units.take_preamble();
        let mut set = Self { read: entry.len() - units.rest().len(), ..Self::default() };
        set.read_on(entry);
        set
    }

    /// Of units that go in parts. Only a version in the last part, which has this length, can still be confirmed when that leaves.
    pub fn of_parts(units: &[u8], last_len: usize) -> Self {
        let mut set = Self::default();
        set.read_on(units);
        let last_start = units.len().saturating_sub(1) / PART_BYTES * PART_BYTES;
        set.candidates.retain(|candidate| candidate.version.start >= last_start);
        for Candidate { version, .. } in &mut set.candidates {
            *version = version.start + last_len - units.len()..version.end + last_len - units.len();
        }
        set
    }

    /// For a rehearsal, with nothing under way: confirms in the last of its units, which begins at `start`. Whether it has.
    pub fn confirm_last(&mut self, applied: Applied<'_>, units: &mut [u8], start: usize) -> bool {
        if ComparedKeys::of(&units[start..]).is_empty() {
            return false;
        }
        self.read_on(units);
        self.candidates.retain(|candidate| candidate.version.start >= start);
        confirm_untouched(applied, &self.candidates, units)
    }

    fn read_on(&mut self, bytes: &[u8]) {
        self.has_every_key = self.has_every_key || self.add_units(bytes).is_none();
        self.read = bytes.len();
    }

    /// `None`: it has come to one that may write any key.
    fn add_units(&mut self, bytes: &[u8]) -> Option<()> {
        let (mut units, parsed) = (Units::of(bytes.get(self.read..)?), &mut Request::default());
        while let Some((_, (_, selection), unit)) = units.next_whole() {
            match unit.ok()? {
                Unit::Request(request) => self.add(bytes, (Some(selection.database), request), parsed)?,
                Unit::Transaction { requests, .. } => {
                    for (database, request) in Sorted::of(selection, &[], &requests).ok()?.requests {
                        self.add(bytes, (Some(database), request), parsed)?;
                    }
                }
                Unit::Effects(effects) => {
                    for (_, request) in Sorted::of(selection, &[], &effects.requests().ok()?).ok()?.requests {
                        self.add(bytes, (None, request), parsed)?;
                    }
                }
                // A finish names no keys. Its hold does, until that is applied and has taken their slots.
                Unit::TwoPhase(body) => {
                    if let TwoPhaseStep::Hold { part, .. } | TwoPhaseStep::Commit { part, .. } =
                        TwoPhaseStep::read(body).ok()?
                    {
                        for request in part.all_requests() {
                            self.add(bytes, (None, request), parsed)?;
                        }
                    }
                }
                Unit::Follows { .. } | Unit::Unchanged { .. } => self.is_rehearsed = true,
                // They leave an absent key as it is.
                Unit::Expire(_) | Unit::Evict(_) | Unit::EvictUnchanged(_) | Unit::EvictUpTo(_) => {}
                Unit::Tag(..) | Unit::Answer(_) => {}
                _ => return None,
            }
        }
        Some(())
    }

    /// Adds a request that lies within `bytes`. Without a database it is no candidate.
    fn add(
        &mut self,
        bytes: &[u8],
        (database, request): (Option<u32>, &[u8]),
        parsed: &mut Request,
    ) -> Option<()> {
        let command = parse_logged(request, parsed)?;
        let args = parsed.args(request);
        if !command.may_change(args) && !command.runs_scripts() {
            return Some(());
        }
        if let Some(database) = database.filter(|_| !self.is_rehearsed)
            && let Some(version) = vacancy::version_position(args).map(|at| args.at(at))
            && vacancy::is_absent(version)
            && !self.has(args.at(1))
        {
            let start = version.as_ptr().addr().checked_sub(bytes.as_ptr().addr())?;
            self.candidates.push(Candidate {
                database,
                key: args.at(1).into(),
                version: start..start + version.len(),
            });
        }
        self.keys.extend(named_keys(command, args)?.map(KeyHash::of));
        (self.keys.len() <= MAX_KEYS).then_some(())
    }

    fn has(&self, key: &[u8]) -> bool {
        self.has_every_key || self.keys.contains(&KeyHash::of(key))
    }
}

/// The entries that are proposed and have no outcome yet; the proposer's pace bounds them. Each is read once, if a candidate follows it.
#[derive(Default)]
pub(crate) struct UnderWay {
    entries: BTreeMap<u64, (Bytes, Option<WriteSet>)>,
    last: u64,
}

impl UnderWay {
    /// Gives the number by which the entry is to be removed.
    pub fn add(&mut self, entry: Bytes, writes: Option<WriteSet>) -> u64 {
        self.last += 1;
        self.entries.insert(self.last, (entry, writes));
        self.last
    }

    pub fn remove(&mut self, number: u64) {
        self.entries.remove(&number);
    }

    /// Takes the next entry's candidates whose keys none of them writes. To be asked before the keyspace is, since apply goes on.
    pub fn unopposed(&mut self, next: &mut WriteSet) -> Vec<Candidate> {
        let mut candidates = std::mem::take(&mut next.candidates);
        for (entry, writes) in self.entries.values_mut() {
            candidates.retain(|it| !writes.get_or_insert_with(|| WriteSet::of_entry(entry)).has(&it.key));
        }
        candidates
    }
}

/// Whether an entry or a part executes by rules that honour a confirmed version. The cluster's may have risen since it was formed.
pub(crate) fn may_confirm(entry: &[u8]) -> bool {
    let rules = parts::rules(entry).or_else(|| decode(entry).ok().map(|(rules, ..)| rules));
    rules.is_some_and(|rules| rules >= version::CONFIRMED_VACANCIES)
}

/// What a shard's applied entries have left.
pub(crate) type Applied<'a> = (&'a Arc<Keyspace>, &'a Holds);

/// Confirms those whose keys no applied entry has touched or holds. Whether there were any.
pub(crate) fn confirm_untouched(
    (keyspace, holds): Applied<'_>,
    candidates: &[Candidate],
    bytes: &mut [u8],
) -> bool {
    let mut has_confirmed = false;
    for Candidate { database, key, version } in candidates {
        // In this order: a hold ends after its part has executed.
        if *database == 0 && holds.has(slot_of(key)) {
            continue;
        }
        let keys = Locked::new(keyspace.database(*database), &Needs::Slot(slot_of(key)), 0, 0, &Nobody);
        if let Some(version) = bytes.get_mut(version.clone()).filter(|it| keys.is_untouched_since(key, it)) {
            vacancy::confirm(version);
            has_confirmed = true;
        }
    }
    has_confirmed
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::GroupId;
    use slotcast_base::log_clock::LogTime;
    use slotcast_base::version::NEWEST;
    use slotcast_wire::args::OwnedArgs;

    use super::*;
    use crate::log::proposal::{begin, put_request, two_phase_unit};
    use crate::two_phase::holds::Hold;
    use crate::two_phase::step::{Part, TransactionId};

    const FILL: &str = "set k v px 9 ifversion 1-absent-2";
    const ID: TransactionId = TransactionId { life: 1, number: 1 };

    fn entry(lines: &[&str]) -> Vec<u8> {
        let mut entry = Vec::new();
        begin(NEWEST, LogTime(1), 1, &mut entry);
        lines
            .iter()
            .for_each(|line| put_request(OwnedArgs::from_iter(line.split(' ')).encoded(), &mut entry));
        entry
    }

    #[test]
    fn nothing_is_confirmed_in_what_was_formed_before_the_upgrade() {
        for rules in version::ENTRY_PARTS..=NEWEST {
            let mut whole = Vec::new();
            begin(rules, LogTime(1), 1, &mut whole);
            let last_part = parts::cut(rules, &vec![6; PART_BYTES + 1]).pop_back().unwrap();
            assert_eq!([may_confirm(&whole), may_confirm(&last_part)], [rules >= 6; 2], "{rules}");
        }
    }

    #[test]
    fn a_transaction_across_shards_opposes_for_its_own_keys_and_held_slots() {
        let unopposed = |step: TwoPhaseStep<'_>| {
            let mut under_way = UnderWay::default();
            under_way.add([entry(&[]), two_phase_unit(&step)].concat().into(), None);
            under_way.unopposed(&mut WriteSet::of_entry(&entry(&[FILL]))).len()
        };
        for (key, expected) in [("other", 1), ("k", 0)] {
            let request = OwnedArgs::from_iter(["del", key]);
            let part = Part { results: vec![request.encoded()], ..Part::default() };
            assert_eq!(unopposed(TwoPhaseStep::Commit { id: ID, participants: Vec::new(), part }), expected);
            let part = Part { requests: vec![request.encoded()], ..Part::default() };
            let hold =
                TwoPhaseStep::Hold { id: ID, decider: GroupId(2), waits: true, wanted: Vec::new(), part };
            assert_eq!(unopposed(hold), expected);
        }
        assert_eq!(unopposed(TwoPhaseStep::Finish { id: ID, may_be_late: true }), 1);

        let (keyspace, holds) = (Arc::new(Keyspace::new()), Holds::default());
        let confirms = || {
            let mut entry = entry(&["set k v ifversion 0-absent-0"]);
            let candidates = WriteSet::of_entry(&entry).candidates;
            confirm_untouched((&keyspace, &holds), &candidates, &mut entry)
        };
        let slots = vec![slot_of(b"k")];
        let hold = Hold {
            decider: GroupId(2),
            since: 0,
            extended: 0,
            has_lapsed: false,
            slots,
            part: Vec::new().into(),
        };
        holds.begin(ID, hold);
        assert!(!confirms());
        holds.end(ID);
        assert!(confirms());
    }

    #[test]
    fn a_write_of_the_key_that_is_not_applied_yet_opposes() {
        for (ahead, expected) in
            [("del {k}other", 1), ("get k", 1), ("del {k}other k", 0), ("flushall", 0), ("eval return 0", 0)]
        {
            let mut under_way = UnderWay::default();
            let count = |under_way: &mut UnderWay, lines: &[&str]| {
                under_way.unopposed(&mut WriteSet::of_entry(&entry(lines))).len()
            };
            assert_eq!(count(&mut under_way, &[ahead, FILL]), expected, "{ahead}");
            let number = under_way.add(entry(&[ahead]).into(), None);
            assert_eq!(count(&mut under_way, &[FILL]), expected, "{ahead}");
            under_way.remove(number);
            assert_eq!(count(&mut under_way, &[FILL, ahead, FILL]), 1, "{ahead}");
        }
    }
}
