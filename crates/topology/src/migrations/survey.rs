//! Brings the slot map up to date after the metadata group has gone on from one member, which may have missed migrations. Pure.
//!
//! Each shard reports where its log contradicts the map. A shard that still serves a slot keeps it, since clients may be writing there
//! already. A slot that its owner has frozen or given away goes to the shard that has its keys.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, TransferId};

use crate::slot_map::SlotMap;

/// What a shard's log says of its slots. Ranges are ascending, with both ends included.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holdings {
    /// The newest transfer that it knows of.
    pub newest: TransferId,
    /// The slots that it does not serve.
    pub refused: Vec<(u16, u16)>,
    /// The slots of which it has keys, although it refuses them or the map gives them to another shard.
    pub stray: Vec<(u16, u16)>,
    /// The shard is silent, and this is what the topology expects of it.
    pub is_presumed: bool,
}

/// The shards that have reported.
pub type Survey = BTreeMap<GroupId, Holdings>;

/// The slots that get another owner.
pub fn corrections(survey: &Survey, map: &SlotMap) -> BTreeMap<u16, GroupId> {
    let mut corrected = BTreeMap::new();
    let serves = |shard: &GroupId, slot| survey.get(shard).is_some_and(|held| !has(&held.refused, slot));
    // What a shard has said counts more than what is presumed of a silent one.
    let is_taken = |slot| survey.iter().any(|(shard, held)| has(&held.stray, slot) && serves(shard, slot));
    let keeps = |owner: &GroupId, slot| serves(owner, slot) && !(survey[owner].is_presumed && is_taken(slot));
    for range in map.ranges() {
        let mut unclaimed = Vec::new();
        for slot in (range.first..=range.last).filter(|slot| !keeps(&range.shard, *slot)) {
            let holders = survey.iter().filter(|(_, held)| has(&held.stray, slot));
            // Frozen keys are complete, and staged ones may not be.
            match holders
                .max_by_key(|(shard, held)| (serves(shard, slot), **shard == range.shard, held.newest))
            {
                Some((shard, _)) => corrected.extend((*shard != range.shard).then_some((slot, *shard))),
                None => unclaimed.push(slot),
            }
        }
        // An empty slot goes with its neighbour, or the map would fall into thousands of ranges.
        let upwards = unclaimed.iter().map(|slot| (*slot, slot.wrapping_sub(1)));
        for (slot, neighbour) in upwards.chain(unclaimed.iter().rev().map(|slot| (*slot, slot + 1))) {
            if let Some(shard) = corrected.get(&neighbour).copied() {
                corrected.entry(slot).or_insert(shard);
            }
        }
    }
    corrected
}

/// The slots that their owners have given away, and of which no report tells where they went.
pub fn vanished(survey: &Survey, map: &SlotMap) -> Vec<u16> {
    let corrected = corrections(survey, map);
    let released = survey.iter().flat_map(|(shard, held)| {
        let refused = held.refused.iter().flat_map(|(first, last)| *first..=*last);
        refused.filter(|slot| map.owner(*slot) == Some(*shard) && !has(&held.stray, *slot))
    });
    released.filter(|slot| !corrected.contains_key(slot)).collect()
}

fn has(ranges: &[(u16, u16)], slot: u16) -> bool {
    ranges.get(ranges.partition_point(|(_, last)| *last < slot)).is_some_and(|(first, _)| *first <= slot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_not_given_up_for_what_is_presumed_of_a_silent_shard() {
        let (map, moved) = (SlotMap::even(&[GroupId(1), GroupId(2)]), vec![(5, 5)]);
        let silent = Holdings { is_presumed: true, ..Holdings::default() };
        let adopted = Holdings { stray: moved.clone(), ..Holdings::default() };
        let released = Holdings { refused: moved, ..Holdings::default() };
        let survey = |source: &Holdings, target: &Holdings| {
            Survey::from([(GroupId(1), source.clone()), (GroupId(2), target.clone())])
        };
        assert_eq!(corrections(&survey(&silent, &adopted), &map), [(5, GroupId(2))].into());
        assert_eq!(vanished(&survey(&released, &silent), &map), [5]);
        assert!(vanished(&survey(&released, &adopted), &map).is_empty());
    }

    #[test]
    fn a_slot_follows_its_keys_unless_its_owner_serves_it() {
        let held = |refuses: bool, has_keys: bool| Holdings {
            refused: Vec::from_iter(refuses.then_some((4, 6))),
            stray: Vec::from_iter(has_keys.then_some((5, 5))),
            ..Holdings::default()
        };
        let (unaware, frozen, released) = (held(false, false), held(true, true), held(true, false));
        let (staged, adopted) = (held(true, true), held(false, true));
        for (source, target, moves) in [
            (&unaware, &adopted, false),
            (&frozen, &staged, false),
            (&frozen, &adopted, true),
            (&released, &unaware, false),
            (&released, &staged, true),
            (&released, &adopted, true),
        ] {
            let survey = Survey::from([(GroupId(1), source.clone()), (GroupId(2), target.clone())]);
            let expected = BTreeMap::from_iter((4..=6).filter(|_| moves).map(|slot| (slot, GroupId(2))));
            assert_eq!(
                corrections(&survey, &SlotMap::even(&[GroupId(1), GroupId(2)])),
                expected,
                "{survey:?}"
            );
        }
    }
}
