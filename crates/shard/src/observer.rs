//! Who hears of effects: the door through which changes leave a shard.

use slotcast_keyspace::effect::{Audience, Change, Effect, Nobody};
use slotcast_keyspace::event::Occurrence;
use slotcast_keyspace::locked::{Lookups, Publication};
use slotcast_tracking::origin::Cause;
use slotcast_tracking::slots::Slots;

use crate::forwarding::messages::MessageId;

/// Who hears of effects. Called while the locks of the slots concerned are held, in the order of application, so
/// that nothing can be read between a change and its notice; it must be short and must not touch the keyspace.
pub trait Observer: Audience + Send + Sync {
    /// What applying one unit of the entry at `index` did to a database. `author` is the connection that asked for it, if it is one
    /// of this node's.
    fn observe(&self, index: u64, database: u32, author: Option<u64>, effects: &[Effect]);
    /// How many changes it has heard of the entry at `index`.
    fn count_of(&self, _index: u64) -> u64 {
        0
    }
    /// The changes of that entry from number `first` up to now have this cause.
    fn caused(&self, _index: u64, _first: u64, _cause: Cause) {}
    /// All of the entry's units are applied; no lock is held.
    fn applied(&self, index: u64);
    /// Another state has taken the place of this copy's, or another lineage begins; no lock is held.
    fn replaced(&self, lineage: u64, index: u64);
    /// A snapshot has brought this copy changes that were never applied here; no lock is held.
    fn skipped(&self) {}
    /// Anything may have happened to keys of these slots: they have come from another shard with the entry at `index`, or
    /// are about to leave.
    fn moved(&self, _index: u64, _slots: &Slots) {}
    /// A snapshot of the entry at `index` is about to replace the state, and says that these slots have left at some time.
    fn departed(&self, _index: u64, _slots: &Slots) {}
    /// Whether anybody would hear of events now. If not, they are not even noted. `here`: as in [`Observer::announce`].
    fn wants_events(&self, _here: bool) -> bool {
        false
    }
    /// What one unit of the entry at `index` did to keys of a database. `here`: on this node and no other, because it proposed the unit.
    fn announce(&self, _index: u64, _database: u32, _here: bool, _events: &[Occurrence]) {}
    /// The same for a request that this node has executed without the log, so that no other replica knows of it.
    fn announce_unlogged(&self, database: u32, events: &[Occurrence]) {
        self.announce(0, database, true, events);
    }
    /// A script has published these messages, on these channels. `here`: as above.
    fn publish(&self, _here: bool, _messages: &[Publication]) {}
    /// The next write follows this [logged message](crate::forwarding::messages), which is not for the `lagging` nodes; no lock is
    /// held. `here`: as above.
    fn deliver(&self, _here: bool, _id: MessageId, _request: &[u8], _lagging: &[&[u8]]) {}
    /// A key went since its time came, or since memory was short; for the counters.
    fn removed(&self, change: Change);
    /// A read that waited for the log has looked keys up; for the counters.
    fn looked_up(&self, lookups: Lookups);
    /// A connection has read this key and wants to hear of its next change.
    fn remember(&self, reader: u64, key: &[u8]);
}

impl Observer for Nobody {
    fn observe(&self, _: u64, _: u32, _: Option<u64>, _: &[Effect]) {}

    fn applied(&self, _: u64) {}

    fn replaced(&self, _: u64, _: u64) {}

    fn removed(&self, _: Change) {}

    fn looked_up(&self, _: Lookups) {}

    fn remember(&self, _: u64, _: &[u8]) {}
}
