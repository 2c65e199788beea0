//! The write-ahead log: everything the Raft members of this node must not forget, in one sequence of records.
//!
//! ```text
//! append ─ queue ── write (page cache) ─┬─ done            Sync::Background: the kernel has it
//!                                       └─ flusher: fdatasync ─ done   Sync::Always: the disk has it
//! segments   1 ─ 2 ─ 3 ─ 4 (written to)      deleted from the front, once snapshots cover all that is in them
//! restart    outlines ─ scan ─ trust? ─ a member's votes and entries, by (group, member)
//! ```
//!
//! One log for all groups of a node, because then one fdatasync covers whatever all of them have waiting, and because
//! one order of records is the order Raft wants votes and entries kept in. Appending never waits for the disk. The entries
//! that all groups append in one turn go into the page cache with one write: on the event loop while that takes microseconds,
//! otherwise on a thread of the [`flusher`].
//!
//! What decides is pure and tested without a disk ([`record`], [`scan`], [`ledger`], [`trust`]); what does is behind
//! the [`disk::Disk`] trait, which has a simulated disk beside the real one. Deliberately unknown here: what entries
//! mean, what a snapshot is, who leads.

pub mod backlog;
pub mod disk;
mod entries;
pub mod flush;
pub mod flusher;
mod ledger;
pub mod log;
pub mod outline;
mod pages;
pub(crate) mod places;
mod queue;
pub mod record;
pub mod recovery;
pub(crate) mod reserve;
pub mod scan;
pub mod segment;
mod shared;
pub mod simulated;
pub mod speed;
mod tail;
pub mod timing;
pub mod trust;
mod upkeep;
pub mod writer;

use slotcast_base::id::{GroupId, MemberId};

/// Whose record it is: one member of one group.
pub type Key = (GroupId, MemberId);

/// The key of records that belong to the node, not to a member.
pub const NODE: Key = (GroupId(u32::MAX), 0);
