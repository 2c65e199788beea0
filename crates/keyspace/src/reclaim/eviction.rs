//! Choosing the keys to evict.
//!
//! By sampling, which comes close to a true order without a list through all records: of a fair sample, the coldest part goes.
//! Choosing only names keys; removing them is a write like any other. How much has to go is the node's concern.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use slotcast_base::time::Millis;

use crate::Keyspace;
use crate::brief_wait::BriefWait;
use crate::memory::record::Record;
use crate::memory::totals::Usage;
use crate::reclaim::expiry::NAME_BYTES;
use crate::reclaim::last_use::LONGEST_IDLE;
use crate::reclaim::sample::{Place, Sampler};
use crate::reclaim::tokens::{Token, spare};
use crate::reclaim::uses::{Counting, mixed};
use crate::reclaim::write_behind::is_protected;

/// Under the adaptive policies a key may stay idle so many times longer for each use it has had.
const WEIGHT_OF_A_USE: u64 = 3;
/// They look at so many times `maxmemory-samples`: their order is less like the order of sampling than LRU's is.
const ADAPTIVE_SAMPLES: usize = 3;
/// Records in a sample, at least: the best of very few is often a hot one.
const MIN_SAMPLE: usize = 128;
/// Records that are looked at for one sample, at most; reached where few keys may be evicted.
const MAX_LOOKS: usize = 1 << 16;
/// Low bits of a score, which are drawn at random: equally cold keys go in no particular order.
const TIE_BITS: u32 = 16;

/// What may be evicted (`maxmemory-policy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Only keys with a deadline.
    pub volatile: bool,
    /// Which of them first.
    pub first: First,
}

/// Which key goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum First {
    /// The longest unused.
    LeastRecent,
    /// The least frequently used.
    LeastFrequent,
    /// The one that has been idle longest for the number of its uses.
    LeastUseful,
    /// The one that expires soonest.
    Soonest,
    /// Any.
    Random,
}

impl Policy {
    /// How many of these keys may be evicted.
    pub fn allows(self, usage: Usage) -> u64 {
        (if self.volatile { usage.volatile } else { usage.keys }).max(0) as u64
    }
}

/// Why a key is to be removed.
#[derive(Clone, Copy, Debug)]
pub enum Cause {
    /// If it is past its deadline; or of its elements those that are.
    Expiry,
    /// Memory is short; only if it still has this version, where one is named.
    Eviction(Option<u32>),
    /// Memory is short; unless it has a newer version than this.
    EvictionUpTo(u32),
}

/// A key that is to be evicted, unless it has changed since it was chosen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Victim {
    /// The key.
    pub key: Box<[u8]>,
    /// The version it had.
    pub version: u32,
}

/// How cold a keyspace's evictable keys are.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coldness {
    /// By which order; the scores of different ones cannot be compared.
    pub first: First,
    /// Scores, the coldest first, each with the bytes that are about as cold.
    pub groups: Vec<(u64, u64)>,
}

/// What one choice goes by.
#[derive(Clone, Copy)]
pub struct Choice<'a> {
    /// Where to choose.
    pub keyspace: &'a Keyspace,
    /// Whether keys of a slot can be removed: not while it moves.
    pub serves: &'a dyn Fn(u16) -> bool,
    /// What may go.
    pub policy: Policy,
    /// The log's time.
    pub now: Millis,
    /// Breaks ties.
    pub seed: u64,
}

struct Candidate {
    score: u64,
    place: Place,
    version: u32,
    token: Option<Token>,
}

/// Candidates, in no order; and whether they are all there are.
struct Sample {
    candidates: Vec<Candidate>,
    is_whole: bool,
}

impl Choice<'_> {
    /// Cold keys that take about `bytes` together, or fewer; each is the best of `samples`. What nobody has used since it came
    /// out of a snapshot goes first.
    pub fn victims(self, sampler: &mut Sampler, bytes: u64, samples: usize) -> Vec<Victim> {
        let samples = match self.policy.first {
            First::Random => 1,
            First::LeastUseful => samples * ADAPTIVE_SAMPLES,
            _ => samples.max(1),
        };
        let keys = bytes.div_ceil(self.keyspace.usage().bytes_per_key()) as usize;
        let Sample { mut candidates, is_whole } =
            self.sample(sampler, keys.saturating_mul(samples).max(MIN_SAMPLE), LONGEST_IDLE);
        let most = if is_whole { candidates.len() } else { candidates.len().div_ceil(samples) };
        if most < candidates.len() {
            candidates.select_nth_unstable_by_key(most, |candidate| Reverse(candidate.score));
            candidates.truncate(most);
        }
        candidates.sort_unstable_by_key(|candidate| Reverse(candidate.score));
        let (mut victims, mut freed, mut names) = (Vec::new(), 0, 0);
        let mut wait = BriefWait::default();
        for Candidate { place, version, .. } in candidates {
            if freed >= bytes || names >= NAME_BYTES {
                break;
            }
            let Some(slot) = wait.lock(self.keyspace, place.slot) else { continue };
            let found = slot.in_buckets(place.bucket..place.bucket + 1).next();
            if let Some((_, record)) = found.filter(|(_, record)| record.version() == version) {
                (freed, names) = (freed + record.memory() as u64, names + record.key().len());
                victims.push(Victim { key: record.key().into(), version });
            }
        }
        victims
    }

    /// How cold the keys are, by a sample of `size`. The groups double in size, so the cold end, which decides, is told most
    /// exactly. Keys out of a snapshot count as `unknown` milliseconds idle: their uses may still be on their way here.
    pub fn coldness(self, sampler: &mut Sampler, size: usize, unknown: Millis) -> Coldness {
        let first = self.policy.first;
        let usage = self.keyspace.usage();
        let bytes = self.policy.allows(usage) * usage.bytes_per_key();
        let Sample { mut candidates, is_whole } = self.sample(sampler, size, unknown.min(LONGEST_IDLE));
        if candidates.is_empty() {
            // They are too rare to be met so soon, but must not pass for none.
            return Coldness {
                first,
                groups: Vec::from_iter((bytes > 0 && !is_whole).then_some((0, bytes))),
            };
        }
        candidates.sort_unstable_by_key(|candidate| Reverse(candidate.score));
        let (mut groups, mut rest) = (Vec::new(), &candidates[..]);
        while !rest.is_empty() {
            let (group, warmer) = rest.split_at(rest.len().min(2 << (groups.len() / 2)));
            groups.push((group[group.len() / 2].score, bytes * group.len() as u64 / candidates.len() as u64));
            rest = warmer;
        }
        Coldness { first, groups }
    }

    fn sample(self, sampler: &mut Sampler, size: usize, unknown: Millis) -> Sample {
        let allowed = self.policy.allows(self.keyspace.usage()) as usize;
        let (mut candidates, mut looks) = (Vec::with_capacity(size.min(allowed).min(MAX_LOOKS)), 0);
        let counting = self.keyspace.uses.counting();
        let is_whole = allowed == 0
            || sampler.draw(self.keyspace, |place, record| {
                if let Some(score) =
                    self.score(counting, record, unknown).filter(|_| (self.serves)(place.slot))
                {
                    let version = record.version();
                    let lot = mixed(self.seed ^ u64::from(place.slot) << 32 ^ u64::from(version));
                    candidates.push(Candidate {
                        score: score << TIE_BITS | lot >> (32 - TIE_BITS),
                        place,
                        version,
                        token: Token::of(record, self.now),
                    });
                }
                looks += 1;
                candidates.len() >= size || looks >= MAX_LOOKS
            });
        spare(&mut candidates, |candidate| candidate.token);
        Sample { candidates, is_whole }
    }

    /// Higher goes first; `None`: may not go.
    fn score(self, counting: Counting, record: &Record, unknown: Millis) -> Option<u64> {
        const HIGHEST: u64 = u64::MAX >> TIE_BITS;
        let (deadline, used) = (record.expires_at(), record.last_use());
        match deadline {
            Some(deadline) if deadline <= self.now => return Some(HIGHEST),
            None if self.policy.volatile => return None,
            _ if is_protected(record) => return None,
            _ => {}
        }
        let idle = used.idle(self.now).unwrap_or(unknown);
        Some(match self.policy.first {
            First::LeastRecent => idle,
            First::LeastFrequent => {
                let rarity = u8::MAX - counting.frequency(used, self.now).unwrap_or(0);
                u64::from(rarity) * (LONGEST_IDLE + 1) + idle
            }
            // Scaled, so that a few milliseconds are not lost in the division.
            First::LeastUseful => (idle << 8) / (1 + WEIGHT_OF_A_USE * u64::from(used.count())),
            First::Soonest => (HIGHEST - 1).saturating_sub(deadline.unwrap_or(Millis::MAX)),
            First::Random => 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};

    fn at(keyspace: &Keyspace, now: Millis) -> Locked<'_> {
        Locked::new(keyspace, &Needs::Everything, now, 0, &Nobody)
    }

    fn filled(counting: Counting) -> Keyspace {
        let keyspace = Keyspace::new();
        keyspace.uses.count(counting);
        for (key, now, deadline) in [
            ("old", 9_001, Deadline::Never),
            ("new", 9_004, Deadline::Never),
            ("later", 9_002, Deadline::At(30_000)),
            ("soon", 9_003, Deadline::At(20_000)),
        ] {
            at(&keyspace, now).put_bytes(key.as_bytes(), b"", deadline);
        }
        keyspace
    }

    fn choice(keyspace: &Keyspace, volatile: bool, first: First, now: Millis) -> Choice<'_> {
        Choice { keyspace, serves: &|_| true, policy: Policy { volatile, first }, now, seed: 1 }
    }

    fn order(choice: Choice<'_>) -> Vec<String> {
        let victims = choice.victims(&mut Sampler::default(), 1 << 20, 5);
        victims.iter().map(|victim| String::from_utf8_lossy(&victim.key).into_owned()).collect()
    }

    #[test]
    fn each_policy_has_its_order_and_expired_keys_come_first() {
        let keyspace = filled(Counting::Recency);
        let by = |volatile, first, now| order(choice(&keyspace, volatile, first, now));
        assert_eq!(by(false, First::LeastRecent, 10_000), ["old", "later", "soon", "new"]);
        assert_eq!(by(false, First::LeastRecent, 20_000), ["soon", "old", "later", "new"]);
        assert_eq!(by(true, First::LeastRecent, 10_000), ["later", "soon"]);
        assert_eq!(by(true, First::Soonest, 10_000), ["soon", "later"]);
        assert_eq!((by(false, First::Random, 10_000).len(), by(true, First::Random, 10_000).len()), (4, 2));
        assert_eq!(order(choice(&Keyspace::new(), false, First::LeastRecent, 0)), [""; 0]);
        let frozen = Choice { serves: &|_| false, ..choice(&keyspace, false, First::LeastRecent, 10_000) };
        assert_eq!(
            (order(frozen).len(), frozen.coldness(&mut Sampler::default(), 9, 0).groups.len()),
            (0, 0)
        );
    }

    #[test]
    fn every_policy_spares_tokens_while_they_are_used_and_few() {
        const YEAR: Millis = 365 * 86_400_000;
        for first in
            [First::LeastRecent, First::LeastFrequent, First::LeastUseful, First::Soonest, First::Random]
        {
            let keyspace = filled(Counting::Recency);
            let put = |key: &str, value: &str, until| {
                at(&keyspace, 1).put_bytes(key.as_bytes(), value.as_bytes(), Deadline::At(until));
            };
            let goes = |key: &str, now| order(choice(&keyspace, false, first, now)).contains(&key.to_owned());
            put("token", "0123456789abcdef", YEAR);
            put("session", "0123456789abcdef", 86_400_000);
            put("text", "0123456789abcdeg", YEAR);
            assert_eq!(["token", "session", "text"].map(|key| goes(key, 10_000)), [false, true, true]);
            assert!(goes("token", 3_600_000), "idle for an hour");
            (0..9).for_each(|n| put(&format!("tag:{n}"), "0123456789abcdef", YEAR));
            (0..9).for_each(|n| _ = at(&keyspace, 2).find(format!("tag:{n}").as_bytes()));
            assert!(goes("token", 10_000), "most keys are busier tokens");
        }
    }

    #[test]
    fn uses_outweigh_a_little_more_idle_time() {
        let frequency = Counting::Frequency { log_factor: 0, decay: 0 };
        for (counting, first) in [(frequency, First::LeastFrequent), (Counting::Adaptive, First::LeastUseful)]
        {
            let keyspace = filled(counting);
            for (key, times) in [("old", 6), ("soon", 3), ("later", 1)] {
                (0..times).for_each(|n| _ = at(&keyspace, 9_010 + n).find(key.as_bytes()));
            }
            at(&keyspace, 9_500).put_bytes(b"newest", b"", Deadline::Never);
            let expected = ["new", "newest", "later", "soon", "old"];
            assert_eq!(order(choice(&keyspace, false, first, 10_000)), expected, "{first:?}");
        }
    }

    #[test]
    fn victims_take_the_bytes_asked_for_and_are_among_the_coldest() {
        let keyspace = Keyspace::new();
        for n in 0..20_000u32 {
            let key = n.to_string();
            let needs = Needs::Slot(slotcast_wire::slot::slot_of(key.as_bytes()));
            let mut locked = Locked::new(&keyspace, &needs, 1 + u64::from(n), 0, &Nobody);
            locked.put_bytes(key.as_bytes(), &[0; 1000], Deadline::Never);
        }
        let choice = choice(&keyspace, false, First::LeastRecent, 30_000);
        let victims = choice.victims(&mut Sampler::default(), 200 * 1024, 5);
        let number = |victim: &Victim| String::from_utf8_lossy(&victim.key).parse::<u32>().unwrap();
        assert!((190..=200).contains(&victims.len()), "{}", victims.len());
        assert!(victims.iter().all(|victim| number(victim) < 5_000));
        let Coldness { groups, .. } = choice.coldness(&mut Sampler::default(), 512, 0);
        let bytes: u64 = groups.iter().map(|(_, bytes)| bytes).sum();
        assert!(
            bytes.abs_diff(keyspace.usage().bytes as u64) < 30_000 && groups.is_sorted_by(|a, b| a.0 >= b.0)
        );
    }
}
