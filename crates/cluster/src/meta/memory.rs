//! What a node must know of its life at its next start. Pure: text in, text out.
//!
//! Kept as the write-ahead log's note, so that it is there exactly if the members' logs and votes are.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use slotcast_base::id::MemberId;
use slotcast_topology::Node;

use crate::meta::message::{ClusterId, Plan};

/// What is noted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// The life to go on with, wherever the node is now.
    Life(Memory),
    /// Nodes whose cluster an empty node is to join, whatever its seeds say.
    Summons(BTreeSet<SocketAddr>),
}

/// A life that belongs to a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Its member of the metadata group.
    pub member: MemberId,
    /// Where the node was last, and which incarnation this life is.
    pub node: Node,
    /// For so long its members may have promised a leader to vote for nobody else: the next process keeps that, whatever it is
    /// configured with.
    #[serde(default)]
    pub promised_millis: u64,
    /// What its cluster is to begin with, until that has come about: this node alone makes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<Box<Plan>>,
}

impl Note {
    /// As it is kept.
    pub fn encode(&self) -> Vec<u8> {
        // Plain structs with finite numbers always have a JSON form.
        let encoded = match self {
            Note::Life(memory) => serde_json::to_vec(memory),
            Note::Summons(members) => serde_json::to_vec(members),
        };
        encoded.unwrap_or_default()
    }

    /// What an earlier process has noted. `Err`: it was of another version.
    pub fn recall(note: &[u8]) -> Result<Note, String> {
        if let Ok(members) = serde_json::from_slice(note) {
            return Ok(Note::Summons(members));
        }
        let memory = serde_json::from_slice(note).map(Note::Life);
        memory.map_err(|error| format!("its record of membership cannot be read: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use slotcast_base::id::NodeId;
    use slotcast_topology::Topology;
    use slotcast_topology::change::Change;

    use super::*;

    #[test]
    fn a_life_is_read_as_it_was_noted() {
        let node = Node { incarnation: 5, ..Node::new("h", 7001, ([127, 0, 0, 1], 17001).into()) };
        let (me, mut heritage) = (NodeId::from_bytes([1; 20]), Topology::default());
        let (nodes, meta) = (BTreeMap::from([(me, node.clone())]), BTreeMap::from([(me, 1)]));
        heritage.apply(1, &Change::Form { nodes: nodes.clone(), meta: meta.clone(), shards: 2, copies: 1 });
        let (cluster, heritage) = (ClusterId(9), Some(Box::new(heritage)));
        let plan = Plan { cluster, nodes, meta, shards: 0, copies: 0, heritage };
        let memory =
            Memory { cluster, member: u64::MAX, node, promised_millis: 300, plan: Some(Box::new(plan)) };
        for note in [Note::Life(memory), Note::Summons([([127, 0, 0, 1], 17001).into()].into())] {
            assert_eq!(Note::recall(&note.encode()), Ok(note));
        }
        assert!(Note::recall(b"{").is_err());
    }
}
