//! What a run is like from its beginning, by its seed. The moduli share no factor with each other, nor with those that choose
//! the durability and a full cache: so settings occur together.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::full::is_full;

/// Between nodes that are far from each other (ms).
const FAR: u64 = 80;
/// What `cluster-election-timeout` may be where it is unequal (ms); the first is too short for nodes that are far apart.
const ELECTION_TIMEOUTS: [u64; 4] = [100, 150, 250, 500];

/// What happens first, before faults come at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prelude {
    /// See [`crate::absence`].
    Absence,
    /// See [`crate::put_back`].
    PutBack,
}

/// What every round trip between two nodes takes more than in one rack (ms). Not with a full cache: a client would write too
/// slowly to fill it.
pub fn round_trip(seed: u64) -> u64 {
    if seed % 7 == 6 && !is_full(seed) { FAR } else { 0 }
}

/// A run's prelude, if it has one.
pub fn prelude(seed: u64) -> Option<Prelude> {
    match seed % 11 {
        1 => Some(Prelude::Absence),
        2 | 8 => Some(Prelude::PutBack),
        _ => None,
    }
}

/// The election timeout of a node in one of its lives, in runs where each start draws its own; `None`: the default.
pub fn election_timeout(seed: u64, life: u64) -> Option<Duration> {
    let shortest = usize::from(round_trip(seed) > 0);
    let mut rng = SmallRng::seed_from_u64(seed << 16 | life);
    let drawn = ELECTION_TIMEOUTS[rng.random_range(shortest..ELECTION_TIMEOUTS.len())];
    (seed % 13 % 3 == 1).then(|| Duration::from_millis(drawn))
}
