//! What a run is like from its beginning, by its seed. The moduli share no factor with each other, nor with those that choose
//! the durability and a full cache: so settings occur together.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use slotcast_raft::wal::speed::Speed;

use crate::full::is_full;
use crate::node::NODES;

/// Between nodes that are far from each other (ms).
const FAR: u64 = 80;
/// What `cluster-election-timeout` may be where it is unequal (ms); the first is too short for nodes that are far apart.
const ELECTION_TIMEOUTS: [u64; 4] = [100, 150, 250, 500];

/// The seeds behind this one have `fill-ack leader`, and [clients and events of their own](crate::fills).
pub const FILL_SEEDS: u64 = 1_000_000;

/// Whether a run is one of those.
pub fn fills_early(seed: u64) -> bool {
    seed > FILL_SEEDS && seed <= GIVEN_UP_SEEDS
}

/// In the seeds behind this one, [clients give their nodes up](crate::given_up).
pub const GIVEN_UP_SEEDS: u64 = 2_000_000;

/// In those behind this one, [parts of a larger cluster fail](crate::partial).
pub const PARTIAL_SEEDS: u64 = 3_000_000;
/// Behind this one, a seed's thousands are the number of nodes in a cluster that [grows and shrinks](crate::scale).
pub const SCALE_SEEDS: u64 = 4_000_000;
/// In those behind this one, a transaction's [coordinator dies](crate::coordinator).
pub const COORDINATOR_SEEDS: u64 = 5_000_000;
/// Behind this one it lives, and loses a link.
pub const BROKEN_LINK_SEEDS: u64 = 6_000_000;
/// Behind this one, a link breaks while a migration's slot is [frozen](crate::frozen).
pub const FROZEN_SEEDS: u64 = 7_000_000;

/// `cluster-require-full-coverage`.
pub fn requires_full_coverage(seed: u64) -> bool {
    seed <= PARTIAL_SEEDS || !seed.is_multiple_of(2)
}

/// What happens first, before faults come at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Prelude {
    /// See [`crate::absence`].
    Absence,
    /// See [`crate::put_back`].
    PutBack,
}

/// How many nodes and shards there are. Each shard has [`NODES`] copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// Every node has a copy of each of the three shards. Only this one has preludes, near caches, and an outage at its end.
    Usual,
    /// One shard, so that plain clients may use any keys together.
    Undivided,
    /// Four nodes and four shards, so that plain clients are relayed to the shard of which their node has no copy.
    Sparse,
    /// Seven nodes and shards, so that most nodes outlast most voters of the metadata group.
    Seven,
    /// So many nodes in three zones, with a shard each however many there are.
    Zoned(usize),
}

impl Layout {
    /// A run's layout.
    pub fn of(seed: u64) -> Layout {
        match seed % 17 {
            _ if seed > COORDINATOR_SEEDS => Layout::Usual,
            _ if seed > SCALE_SEEDS => Layout::Zoned((seed - SCALE_SEEDS) as usize / 1000),
            _ if seed > PARTIAL_SEEDS => Layout::Seven,
            _ if is_full(seed) => Layout::Usual,
            3 | 11 | 15 => Layout::Undivided,
            0 | 6 | 13 => Layout::Sparse,
            _ => Layout::Usual,
        }
    }

    /// How many nodes form the cluster.
    pub fn nodes(self) -> usize {
        match self {
            Layout::Usual | Layout::Undivided => NODES,
            Layout::Sparse => NODES + 1,
            Layout::Seven => 7,
            Layout::Zoned(nodes) => nodes,
        }
    }

    /// How many there may be later.
    pub fn machines(self) -> usize {
        if let Layout::Zoned(nodes) = self { nodes + nodes.div_ceil(10) } else { self.nodes() }
    }

    /// `cluster-shards`.
    pub fn shards(self) -> usize {
        match self {
            Layout::Undivided => 1,
            Layout::Zoned(_) => 0,
            _ => self.nodes(),
        }
    }
}

/// What every round trip between two nodes takes more than in one rack (ms). Not with a full cache: a client would write too
/// slowly to fill it.
pub fn round_trip(seed: u64) -> u64 {
    if seed % 7 == 6 && !is_full(seed) && seed <= PARTIAL_SEEDS { FAR } else { 0 }
}

/// A run's prelude, if it has one.
pub fn prelude(seed: u64) -> Option<Prelude> {
    match seed % 11 {
        _ if Layout::of(seed) != Layout::Usual => None,
        1 => Some(Prelude::Absence),
        2 | 8 => Some(Prelude::PutBack),
        _ => None,
    }
}

/// What is wrong with [bad disks](crate::bad_disks).
#[derive(Clone, Copy, Debug)]
pub enum DiskFault {
    Slow,
    Hung,
    Full,
}

/// Whose disks are bad, by their role in the first shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victims {
    Follower,
    Leader,
    All,
}

/// The bad disks that a run with logs on disk has before its random faults, if any.
pub fn disk_fault(seed: u64) -> Option<(DiskFault, Victims)> {
    let case = (seed % 19) as usize;
    let fault = *[DiskFault::Slow, DiskFault::Hung, DiskFault::Full].get(case / 3)?;
    Some((fault, [Victims::Follower, Victims::Leader, Victims::All][case % 3]))
}

/// The speed of a run's disks while nothing is wrong with them.
pub fn healthy_speed(seed: u64) -> Speed {
    match seed % 23 % 3 {
        1 => Speed { write: Duration::from_millis(1), sync: Duration::from_millis(3) },
        _ => Speed::default(),
    }
}

/// The election timeout of a node in one of its lives, in runs where each start draws its own; `None`: the default.
pub fn election_timeout(seed: u64, life: u64) -> Option<Duration> {
    let shortest = usize::from(round_trip(seed) > 0);
    let mut rng = SmallRng::seed_from_u64(seed << 16 | life);
    let drawn = ELECTION_TIMEOUTS[rng.random_range(shortest..ELECTION_TIMEOUTS.len())];
    (seed % 13 % 3 == 1 && seed <= PARTIAL_SEEDS).then(|| Duration::from_millis(drawn))
}
