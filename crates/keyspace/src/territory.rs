//! Which keys a walk is about, when that is not one keyspace: a node of a cluster has a keyspace for each shard it holds
//! and shows the slots of those it leads. Who leads what is for the implementer to know.

use crate::Keyspace;

/// The slots a walk visits.
pub trait Territory {
    /// The keyspace that holds a slot; `None` if the slot belongs to others.
    fn keyspace_of(&self, slot: u16) -> Option<&Keyspace>;

    /// All that [`Territory::keyspace_of`] gives, so that each can be read as of one moment. `None`: the walk need not care, as a
    /// script has its own way to that.
    fn keyspaces(&self) -> Option<Vec<&Keyspace>> {
        None
    }

    /// Which of the 64 slots from `word * 64` on may hold keys, as in [`Keyspace::occupied`]. A walk asks for no other slot.
    fn occupied(&self, _word: usize) -> u64 {
        u64::MAX
    }

    /// What lies over a slot, if a script has written to it. A walk shows both as one.
    fn cover_of(&self, _slot: u16) -> Option<&dyn Cover> {
        None
    }
}

/// Keys that take the place of some in the keyspace beneath.
pub trait Cover {
    /// Where they are. It is a [successor](Keyspace::successor) of the one beneath, so SCAN has one order for both.
    fn keyspace(&self) -> &Keyspace;

    /// Whether a key counts as it is here, also if it is absent.
    fn covers(&self, slot: u16, key: &[u8]) -> bool;

    /// How many of the keys beneath it covers.
    fn covered(&self, slot: u16) -> usize;
}
