//! What decides whether a life's files may be served or removed. It outlasts the topologies that name the life.

use slotcast_topology::abandonment::Abandonments;

#[derive(Default)]
pub(crate) struct Memo {
    /// The abandoned shards that other nodes have told of.
    pub heard: Abandonments,
    /// Whether some shard may have had no other voter, when a topology last named this life.
    pub is_only_voter: bool,
}

impl Memo {
    pub fn hear(&mut self, theirs: Abandonments) {
        for (shard, abandonment) in theirs {
            let known = self.heard.entry(shard).or_insert(abandonment);
            if abandonment.first_member > known.first_member {
                *known = abandonment;
            }
        }
    }
}
