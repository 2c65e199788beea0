//! Slots on their way from one shard to another: who is to have which, and what has become of it.
//!
//! A shard takes part in one migration at a time, the oldest that is not over: so it gives slots or takes them, never both, and
//! what its log says of transfers is in order. One that gets nowhere holds up no others. A migration goes in parts; of each the two shards' own logs decide, and the topology
//! follows with [`Change::Migrated`](crate::change::Change). How slots are brought over is not known here.

mod leaders;
pub mod survey;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, TransferId};
use slotcast_base::time::Millis;

use crate::migrations::survey::{Holdings, Survey, corrections};
use crate::slot_map::SlotMap;

/// Migrations that wait; one more is refused.
const MAX_OPEN: usize = 256;
/// Those that are over and still shown; the oldest go.
const SHOWN: usize = 64;

/// A shard that takes no part in a survey is taken to know so many migrations more than the topology, at most.
const MAX_MISSED: u64 = 1 << 16;

/// Slots as ranges: first and last, both included.
pub type Ranges = Vec<(u16, u16)>;

/// All of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migrations {
    /// The number of the last one.
    pub last: u64,
    /// Those that are not over, the oldest first.
    pub open: Vec<Migration>,
    /// Those that are, the newest last.
    pub over: Vec<Migration>,
    /// How the slots of those shards have changed that ever took part.
    changed: BTreeMap<GroupId, Changed>,
    /// While the slot map may lag behind the shards' logs. No migration is at work meanwhile.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub survey: Option<Survey>,
}

/// Slots that go from a shard to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    /// Its number.
    pub id: u64,
    /// Which slots.
    pub slots: Ranges,
    /// Who has them: the giver.
    pub from: GroupId,
    /// Who is to have them: the taker.
    pub to: GroupId,
    /// When it was asked for.
    pub asked: Millis,
    /// Whether it is part of an arrangement; then it is tried again if it fails.
    #[serde(default)]
    pub is_arranged: bool,
    /// Whether [one node](crate::Topology::migration_leader) should lead both shards meanwhile.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_leader: bool,
    /// When something last came of it.
    pub changed: Millis,
    /// How it stands.
    pub state: State,
}

impl Migration {
    /// How many of its slots have not gone yet.
    pub fn left(&self, owned: &SlotMap) -> usize {
        each(&self.slots).filter(|slot| owned.owner(*slot) == Some(self.from)).count()
    }
}

/// How a migration stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// At work, or waiting for its turn.
    Open,
    /// All slots have gone.
    Done,
    /// Nobody wants it any more. What had gone by then has gone.
    Cancelled,
    /// It was given up, and why.
    Failed(String),
}

/// Slots that somebody wants elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    /// Which slots.
    pub slots: Ranges,
    /// Who has them.
    pub from: GroupId,
    /// Who is to have them.
    pub to: GroupId,
}

/// The last change of a shard's slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Changed {
    /// By which transfer it got some last.
    taken: TransferId,
    /// The topology's epoch that says so.
    epoch: u64,
}

/// Each slot of some ranges.
pub fn each(ranges: &[(u16, u16)]) -> impl Iterator<Item = u16> {
    ranges.iter().flat_map(|(first, last)| *first..=*last)
}

/// How many slots some ranges have.
pub fn count(ranges: &[(u16, u16)]) -> usize {
    ranges.iter().map(|(first, last)| (*first..=*last).len()).sum()
}

/// Ascending ranges, with those that touch made one.
pub(crate) fn joined(ranges: impl IntoIterator<Item = (u16, u16)>) -> Ranges {
    let mut joined = Ranges::new();
    for (first, last) in ranges {
        match joined.last_mut() {
            Some((_, end)) if end.checked_add(1) == Some(first) => *end = last,
            _ => joined.push((first, last)),
        }
    }
    joined
}

/// Whether a slot lies in some ranges.
pub fn contains(ranges: &[(u16, u16)], slot: u16) -> bool {
    ranges.iter().any(|(first, last)| (*first..=*last).contains(&slot))
}

impl Migrations {
    /// By which transfer a shard got slots last. A copy that has not come so far lacks their keys.
    pub fn taken_by(&self, shard: GroupId) -> TransferId {
        self.changed.get(&shard).map_or_else(TransferId::default, |changed| changed.taken)
    }

    /// Slots that a shard has got since a moment, as far as that is still shown.
    pub fn taken_since(&self, shard: GroupId, since: Millis) -> Ranges {
        let taken = self.over.iter().chain(&self.open);
        let taken = taken.filter(|migration| migration.to == shard && migration.changed >= since);
        taken.flat_map(|migration| migration.slots.iter().copied()).collect()
    }

    /// As of an epoch these shards have the slots they have, and their copies all there is: transfers that these lack are lost.
    pub fn begin_anew(&mut self, shards: impl Iterator<Item = GroupId>, epoch: u64) {
        self.changed.extend(shards.map(|shard| (shard, Changed { taken: TransferId::default(), epoch })));
    }

    /// The newest transfer of a shard whose outcome the slot map shows: a log that has come no further must agree with the map.
    /// `None`: no slot has ever moved, or the map is in doubt.
    pub fn settled(&self, shard: GroupId) -> Option<TransferId> {
        let settled = match self.open.iter().find(|open| open.from == shard || open.to == shard) {
            Some(open) => self.taken_by(open.to).max(TransferId::end_of(open.id.saturating_sub(1))),
            None => TransferId::end_of(self.last),
        };
        (self.last > 0 && self.survey.is_none()).then_some(settled)
    }

    /// Begins a [`survey`] that does not wait for `silent` shards, which may never return. They are taken to have frozen or staged the
    /// slots that are on their way.
    pub fn begin_survey(&mut self, silent: impl Iterator<Item = GroupId>, owned: &SlotMap) {
        let presumed = |shard: GroupId| {
            let mut moving = SlotMap::default();
            if let Some(open) = self.open.iter().find(|open| open.from == shard || open.to == shard) {
                let left = each(&open.slots).filter(|slot| owned.owner(*slot) == Some(open.from));
                left.for_each(|slot| moving.assign(slot, shard));
            }
            let stray: Ranges = moving.ranges().iter().map(|range| (range.first, range.last)).collect();
            (
                shard,
                Holdings {
                    newest: TransferId::end_of(self.last + MAX_MISSED),
                    refused: stray.clone(),
                    stray,
                    is_presumed: true,
                },
            )
        };
        self.survey = Some(silent.map(presumed).collect());
    }

    /// Takes a shard's report, and ends the [`survey`] when all `shards` have made theirs.
    pub fn report(
        &mut self,
        epoch: u64,
        (shard, holdings): (GroupId, &Holdings),
        shards: &[GroupId],
        owned: &mut SlotMap,
    ) -> bool {
        let Some(survey) = &mut self.survey else { return false };
        survey.insert(shard, holdings.clone());
        survey.retain(|shard, _| shards.contains(shard));
        let is_expected = |slot: &u16| self.open.iter().any(|open| contains(&open.slots, *slot));
        if survey.len() == shards.len() && !survey::vanished(survey, owned).iter().all(is_expected) {
            // A silent shard may have the only copy of their keys, so it is waited for after all.
            survey.retain(|_, held| !held.is_presumed);
        }
        let Some(survey) = self.survey.take_if(|survey| survey.len() == shards.len()) else { return true };
        for (slot, shard) in corrections(&survey, owned) {
            self.begin_anew(owned.owner(slot).into_iter().chain([shard]), epoch);
            owned.assign(slot, shard);
        }
        while let Some(at) = self.open.iter().position(|open| open.left(owned) == 0) {
            self.end(at, State::Done);
        }
        // New numbers put all that the logs know into the past, where the map decides.
        self.last = survey.values().map(|held| held.newest.migration).fold(self.last, u64::max);
        for open in &mut self.open {
            self.last += 1;
            open.id = self.last;
        }
        true
    }

    /// The epoch as of which a shard has the slots it has.
    pub fn epoch_of(&self, shard: GroupId) -> u64 {
        self.changed.get(&shard).map_or(0, |changed| changed.epoch)
    }

    /// Whether a shard is the source of a migration that is open, or still shown.
    pub fn is_recent_source(&self, shard: GroupId) -> bool {
        self.open.iter().chain(&self.over).any(|migration| migration.from == shard)
    }

    /// How many slots are on their way.
    pub fn left(&self, owned: &SlotMap) -> usize {
        self.open.iter().map(|open| open.left(owned)).sum()
    }

    /// The last of those shards that ever took part in one.
    pub fn last_shard(&self) -> Option<GroupId> {
        self.changed.keys().next_back().copied()
    }

    /// The one that a slot is part of.
    pub fn of(&self, slot: u16) -> Option<&Migration> {
        self.open.iter().find(|migration| contains(&migration.slots, slot))
    }

    /// Whether an open migration is at work; others wait for a shard that takes part in an earlier one.
    pub fn is_at_work(&self, migration: &Migration) -> bool {
        let shares = |other: &&Migration| {
            [other.from, other.to].iter().any(|shard| [migration.from, migration.to].contains(shard))
        };
        self.survey.is_none() && self.open.iter().find(shares).is_some_and(|first| first.id == migration.id)
    }

    fn end(&mut self, at: usize, state: State) {
        let ended = Migration { state, ..self.open.remove(at) };
        self.over.push(ended);
        let surplus = self.over.len().saturating_sub(SHOWN);
        self.over.drain(..surplus);
    }

    /// All of these begin, or none.
    pub fn begin(
        &mut self,
        wanted: &[Wanted],
        owned: &SlotMap,
        is_shard: impl Fn(GroupId) -> bool,
        (now, is_arranged): (Millis, bool),
    ) -> bool {
        let mut slots: Vec<u16> = wanted.iter().flat_map(|wanted| each(&wanted.slots)).collect();
        let count = slots.len();
        slots.sort_unstable();
        slots.dedup();
        let fits = count > 0 && slots.len() == count && self.open.len() + wanted.len() <= MAX_OPEN;
        if !fits || !wanted.iter().all(|wanted| is_shard(wanted.to) && self.may_begin(wanted, owned)) {
            return false;
        }
        for Wanted { slots, from, to } in wanted.iter().cloned() {
            self.last += 1;
            self.open.push(Migration {
                id: self.last,
                slots,
                from,
                to,
                asked: now,
                is_arranged,
                shares_leader: false,
                changed: now,
                state: State::Open,
            });
        }
        true
    }

    fn may_begin(&self, Wanted { slots, from, to }: &Wanted, owned: &SlotMap) -> bool {
        let is_free = |slot| !self.open.iter().any(|other| contains(&other.slots, slot));
        from != to && each(slots).all(|slot| owned.owner(slot) == Some(*from) && is_free(slot))
    }

    /// Slots have gone over by a transfer; `failed`: nothing more comes of its migration, and why.
    pub fn go_over(
        &mut self,
        (index, now): (u64, Millis),
        transfer: TransferId,
        slots: &[(u16, u16)],
        owned: &mut SlotMap,
        failed: Option<&str>,
    ) -> bool {
        let is_it = |migration: &Migration| migration.id == transfer.migration;
        let Some(at) = self.open.iter().position(is_it) else { return false };
        let migration = &mut self.open[at];
        let (from, to) = (migration.from, migration.to);
        let gone: Vec<u16> = each(slots)
            .filter(|slot| owned.owner(*slot) == Some(from) && contains(&migration.slots, *slot))
            .collect();
        if gone.is_empty() && failed.is_none() {
            return false;
        }
        migration.changed = now;
        gone.iter().for_each(|slot| owned.assign(*slot, to));
        if !gone.is_empty() {
            self.changed.entry(from).or_default().epoch = index;
            self.changed.insert(to, Changed { taken: transfer, epoch: index });
        }
        let migration = &self.open[at];
        let is_done = migration.left(owned) == 0;
        match (is_done, failed, migration.state.clone()) {
            (true, ..) => self.end(at, State::Done),
            (false, Some(why), State::Open) => self.end(at, State::Failed(why.to_owned())),
            (false, Some(_), state) => self.end(at, state),
            (false, None, _) => {}
        }
        true
    }

    /// Nobody wants these migrations any more. Those that wait are over at once; those at work when their giver's leader has
    /// brought them to an end.
    pub fn cancel(&mut self, of: &[u64], now: Millis) -> bool {
        let mut changed = false;
        for at in (0..self.open.len()).rev() {
            let is_at_work = self.is_at_work(&self.open[at]);
            let migration = &mut self.open[at];
            if of.contains(&migration.id) && migration.state == State::Open {
                (migration.state, migration.changed, changed) = (State::Cancelled, now, true);
                if !is_at_work {
                    self.end(at, State::Cancelled);
                }
            }
        }
        changed
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::slot::SLOTS;

    use super::*;
    use crate::Topology;
    use crate::change::Change;

    const SHARDS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];

    fn topology() -> Topology {
        let shard = crate::Shard {
            home: slotcast_base::id::NodeId::from_bytes([1; 20]),
            copies: BTreeMap::new(),
            following: Default::default(),
            leaving: BTreeMap::new(),
            arranged: 0,
            founders: BTreeMap::new(),
            leadership: None,
        };
        let shards = SHARDS.map(|group| (group, shard.clone())).into();
        Topology { shards, slots: SlotMap::even(&SHARDS), ..Topology::default() }
    }

    fn wanted(first: u16, last: u16, from: u32, to: u32) -> Wanted {
        Wanted { slots: vec![(first, last)], from: GroupId(from), to: GroupId(to) }
    }

    fn migrate(topology: &mut Topology, index: u64, wanted: Vec<Wanted>) -> bool {
        topology.apply(index, &Change::Migrate { wanted, now: 5 });
        topology.epoch == index
    }

    fn migrated(
        topology: &mut Topology,
        index: u64,
        migration: u64,
        slots: Ranges,
        failed: Option<&str>,
    ) -> bool {
        let transfer = TransferId { migration, term: 1, turn: index };
        let failed = failed.map(str::to_owned);
        topology.apply(index, &Change::Migrated { transfer, slots, now: 6, failed });
        topology.epoch == index
    }

    #[test]
    fn a_silent_shard_holds_no_survey_up_and_gets_the_slots_that_were_released_to_it() {
        let mut topology = topology();
        assert!(migrate(&mut topology, 1, vec![wanted(0, 9, 1, 2)]));
        topology.migrations.begin_survey(SHARDS[1..].iter().copied(), &topology.slots);
        let holdings = Holdings { refused: vec![(0, 4)], ..Holdings::default() };
        topology.apply(2, &Change::Surveyed { shard: SHARDS[0], holdings });
        assert_eq!([4, 5].map(|slot| topology.slots.owner(slot).unwrap()), [SHARDS[1], SHARDS[0]]);
        assert!(topology.migrations.is_at_work(&topology.migrations.open[0]));
    }

    #[test]
    fn a_survey_holds_migrations_up_and_numbers_them_behind_all_that_the_logs_know() {
        let mut topology = topology();
        assert!(migrate(&mut topology, 1, vec![wanted(0, 9, 1, 2)]));
        topology.migrations.survey = Some(Survey::new());
        for (index, shard) in (2..).zip(SHARDS) {
            let migrations = &topology.migrations;
            assert!(!migrations.is_at_work(&migrations.open[0]) && migrations.settled(shard).is_none());
            let holdings = Holdings { newest: TransferId::end_of(7), ..Holdings::default() };
            topology.apply(index, &Change::Surveyed { shard, holdings });
        }
        let settled = |topology: &Topology| SHARDS.map(|shard| topology.migrations.settled(shard).unwrap());
        assert_eq!(settled(&topology), [7, 7, 8].map(TransferId::end_of));
        let transfer = TransferId { migration: 8, term: 1, turn: 1 };
        topology.apply(9, &Change::Migrated { transfer, slots: vec![(0, 4)], now: 6, failed: None });
        assert_eq!(settled(&topology), [transfer, transfer, TransferId::end_of(8)]);
    }

    #[test]
    fn slots_go_over_in_parts_until_none_is_left() {
        let mut topology = topology();
        assert!(migrate(&mut topology, 1, vec![wanted(0, 9, 1, 2), wanted(10, 10, 1, 3)]));
        assert!(migrated(&mut topology, 2, 1, vec![(0, 3)], None));
        assert!(!migrated(&mut topology, 3, 1, vec![(0, 3)], None), "it comes twice");
        assert_eq!((topology.slots.owner(3), topology.slots.owner(4)), (Some(SHARDS[1]), Some(SHARDS[0])));
        assert!(migrated(&mut topology, 4, 1, vec![(4, 12)], None));
        assert_eq!(topology.slots.owner(10), Some(SHARDS[0]), "it is part of another migration");
        let Migrations { open, over, .. } = &topology.migrations;
        assert_eq!((open.len(), over.len(), &over[0].state), (1, 1, &State::Done));
        let epochs = SHARDS.map(|shard| topology.migrations.epoch_of(shard));
        assert_eq!((epochs, topology.migrations.taken_by(SHARDS[1]).turn), ([4, 4, 0], 4));
        assert_eq!(topology.migrations.taken_by(SHARDS[0]), TransferId::default());
    }

    #[test]
    fn what_does_not_fit_together_does_not_begin() {
        let mut topology = topology();
        for wanted in [
            vec![],
            vec![wanted(0, 1, 1, 1)],
            vec![wanted(0, 1, 2, 3)],
            vec![wanted(0, 1, 1, 4)],
            vec![wanted(0, 1, 1, 2), wanted(1, 2, 1, 3)],
        ] {
            assert!(!migrate(&mut topology, 1, wanted));
        }
        assert!(migrate(&mut topology, 2, vec![wanted(0, 1, 1, 2)]));
        assert!(!migrate(&mut topology, 3, vec![wanted(1, 2, 1, 2)]), "slot 1 is on its way already");
    }

    #[test]
    fn a_shard_takes_part_in_one_at_a_time_and_holds_up_no_others() {
        let mut topology = topology();
        let spare = GroupId(4);
        topology.shards.insert(spare, topology.shards[&SHARDS[0]].clone());
        let last = SLOTS as u16 - 1;
        let all = vec![wanted(0, 1, 1, 2), wanted(2, 3, 1, 3), wanted(last, last, 3, 4)];
        assert!(migrate(&mut topology, 1, all));
        let works = |topology: &Topology| {
            let migrations = &topology.migrations;
            let open = migrations.open.iter().filter(|open| migrations.is_at_work(open));
            open.map(|open| open.id).collect::<Vec<_>>()
        };
        assert_eq!(works(&topology), [1], "the third waits for the second, which waits for the first");
        topology.apply(2, &Change::CancelMigrations { of: vec![2], now: 6 });
        assert_eq!(works(&topology), [1, 3]);
    }

    #[test]
    fn who_is_at_work_ends_it_and_what_waits_is_over_at_once() {
        let mut topology = topology();
        migrate(&mut topology, 1, vec![wanted(0, 1, 1, 2), wanted(2, 3, 1, 2)]);
        topology.apply(2, &Change::CancelMigrations { of: vec![1, 2], now: 6 });
        assert_eq!((topology.migrations.open.len(), topology.migrations.over[0].id), (1, 2));
        assert!(migrated(&mut topology, 3, 1, vec![(0, 0)], Some("")), "what had gone has gone");
        assert_eq!(topology.slots.owner(0), Some(SHARDS[1]));
        assert_eq!(topology.migrations.over[1].state, State::Cancelled);
        migrate(&mut topology, 4, vec![wanted(1, 1, 1, 2)]);
        migrated(&mut topology, 5, 3, vec![], Some("no room"));
        assert_eq!(topology.migrations.over[2].state, State::Failed("no room".into()));
    }
}
