//! What a near cache has said of itself over one connection: who it is, and how far it has come.

use std::collections::BTreeMap;

use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_wire::position::Position;

/// The near cache at the other end of a connection.
#[derive(Clone, Debug)]
pub struct NearCache {
    /// The same on all of its connections.
    pub id: String,
    /// For people.
    pub name: String,
    /// Of its library.
    pub language: String,
    /// The last position that it has reported of each shard with a replica here, and when.
    pub positions: BTreeMap<GroupId, (Position, Millis)>,
}
