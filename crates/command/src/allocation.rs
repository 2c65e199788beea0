//! The memory that a short request would take ([`Command::allocates`]), for whoever admits it.

use std::iter::once;

use slotcast_keyspace::locked::Locked;
use slotcast_wire::args::{Args, OwnedArgs};

use crate::needs::only_key;
use crate::spec::{AllocateFn, Command};

/// Up to so many bytes a request is admitted like any write: while there is any room.
pub const SMALL_ALLOCATION: u64 = 16 << 10;

/// What requests need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Allocation {
    /// The bytes that they add.
    pub bytes: u64,
    /// The bytes of the value that grows, which is not to be evicted for its own growth.
    pub held: u64,
}

impl Allocation {
    /// Of a request with one key; `ahead`: see [`AllocateFn`].
    pub fn of(allocates: AllocateFn, keys: &Locked<'_>, args: Args<'_>, ahead: u64) -> Self {
        let held = keys.live(args.at(1)).map_or(0, |record| record.memory() as u64);
        Self { bytes: allocates(keys, args, ahead), held }
    }
}

/// Visits a request as one request for each of its keys. What it does to one key stays together and in order, because
/// the later parts see what the earlier ones have done.
pub fn by_key(command: &Command, args: Args<'_>, mut visit: impl FnMut(Args<'_>)) {
    if only_key(command).is_some() {
        return visit(args);
    }
    let step = command.key_step();
    let mut firsts = Vec::from_iter((1..=args.len().saturating_sub(step)).step_by(step));
    firsts.sort_by_key(|first| args.at(*first));
    for firsts in firsts.chunk_by(|one, other| args.at(*one) == args.at(*other)) {
        let positions = once(0).chain(firsts.iter().flat_map(|first| *first..first + step));
        visit(OwnedArgs::from_iter(positions.map(|at| args.at(at))).as_args());
    }
}
