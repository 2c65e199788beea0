//! Identities: who a node is, which Raft group, which member of it, which entry of a stream.
//!
//! A node is known by its id, never by its address: addresses move, ids stay with the data directory. A Raft
//! member is one *incarnation* of a node in one group and is never used twice (an id that comes back with an
//! empty log can split a group in two), so it is a number of its own.
//!
//! Knows nothing of sockets, groups' state or where ids are kept.

use std::fmt;
use std::str::FromStr;

use rand::Rng;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Bytes in a node id.
pub const NODE_ID_LEN: usize = 20;
/// Nodes in a cluster; a further one is refused. Each keeps connections to all others.
pub const MAX_NODES: usize = 256;

/// A node: 160 random bits, written as 40 hexadecimal digits (the form Redis Cluster uses, `CLUSTER MYID`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId([u8; NODE_ID_LEN]);

/// One Raft member: a (group, node, incarnation). Never reused.
pub type MemberId = u64;

/// A Raft group: 0 is the metadata group, `n` is shard `n`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The group whose machine is the topology.
    pub const META: GroupId = GroupId(0);
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("meta"),
            n => write!(f, "shard-{n}"),
        }
    }
}

/// One attempt to bring slots from a shard to another. A later one is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TransferId {
    /// The migration it is part of.
    pub migration: u64,
    /// The term of the leader who makes it.
    pub term: u64,
    /// Its number among that leader's.
    pub turn: u64,
}

impl TransferId {
    /// Behind every attempt of a migration.
    pub const fn end_of(migration: u64) -> TransferId {
        TransferId { migration, term: u64::MAX, turn: u64::MAX }
    }
}

/// An entry's place in a stream, written `ms-seq`. In an invalidation log (which can be read as a stream) `ms` is the log
/// index and `seq` the change's number in its entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// Milliseconds.
    pub ms: u64,
    /// Tells those of one millisecond apart.
    pub seq: u64,
}

impl StreamId {
    /// The first there can be; no entry has it.
    pub const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    /// The last there can be.
    pub const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    /// `ms-seq`, or `ms` alone, which means this `seq`.
    pub fn parse(text: &[u8], seq: u64) -> Option<StreamId> {
        let part = |text: &[u8]| std::str::from_utf8(text).ok()?.parse().ok();
        match text.iter().position(|byte| *byte == b'-') {
            Some(dash) => Some(StreamId { ms: part(&text[..dash])?, seq: part(&text[dash + 1..])? }),
            None => Some(StreamId { ms: part(text)?, seq }),
        }
    }

    /// The one behind it.
    pub fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// The one before it.
    pub fn previous(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}

/// Why a text is no node id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseNodeIdError;

impl fmt::Display for ParseNodeIdError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a node id is 40 hexadecimal digits")
    }
}

impl std::error::Error for ParseNodeIdError {}

impl NodeId {
    /// The id with these bytes.
    pub const fn from_bytes(bytes: [u8; NODE_ID_LEN]) -> NodeId {
        NodeId(bytes)
    }

    /// A fresh id out of `rng`.
    pub fn random(rng: &mut impl Rng) -> NodeId {
        let mut bytes = [0; NODE_ID_LEN];
        rng.fill_bytes(&mut bytes);
        NodeId(bytes)
    }

    /// Its bytes.
    pub const fn as_bytes(&self) -> &[u8; NODE_ID_LEN] {
        &self.0
    }

    /// What clients know the node by where it is a replica: to them that is another node. Every bit is the opposite one, so two
    /// nodes never share it, and it is as lasting as the id.
    pub fn as_replica(&self) -> NodeId {
        NodeId(self.0.map(|byte| !byte))
    }

    /// The first eight digits: enough for a log line.
    pub fn short(&self) -> String {
        self.to_string().chars().take(8).collect()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeId({})", self.short())
    }
}

impl FromStr for NodeId {
    type Err = ParseNodeIdError;

    fn from_str(text: &str) -> Result<NodeId, ParseNodeIdError> {
        let digit = |byte: u8| (byte as char).to_digit(16).ok_or(ParseNodeIdError);
        if text.len() != 2 * NODE_ID_LEN {
            return Err(ParseNodeIdError);
        }
        let mut bytes = [0; NODE_ID_LEN];
        for (byte, &[high, low]) in bytes.iter_mut().zip(text.as_bytes().as_chunks().0) {
            *byte = (digit(high)? << 4 | digit(low)?) as u8;
        }
        Ok(NodeId(bytes))
    }
}

impl Serialize for NodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for NodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<NodeId, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn a_node_id_is_read_back_from_its_forty_digits() {
        let id = NodeId::random(&mut rand::rngs::StdRng::seed_from_u64(7));
        let text = id.to_string();
        assert_eq!(text.len(), 40);
        assert_eq!(text.parse(), Ok(id));
        assert_eq!(text.to_uppercase().parse(), Ok(id));
        assert_eq!(serde_json::to_string(&id).unwrap(), format!("\"{text}\""));
        assert_eq!(serde_json::from_str::<NodeId>(&format!("\"{text}\"")).unwrap(), id);
    }

    #[test]
    fn what_is_not_forty_digits_is_refused() {
        let long = "0".repeat(41);
        let signs = "+f".repeat(20);
        let umlauts = "ä".repeat(20);
        for text in ["", "abc", long.as_str(), signs.as_str(), umlauts.as_str()] {
            assert_eq!(text.parse::<NodeId>(), Err(ParseNodeIdError), "{text:?}");
        }
    }

    #[test]
    fn groups_have_names() {
        assert_eq!(GroupId::META.to_string(), "meta");
        assert_eq!(GroupId(3).to_string(), "shard-3");
    }

    #[test]
    fn stream_ids_are_read_and_counted() {
        let id = |ms, seq| StreamId { ms, seq };
        assert_eq!(StreamId::parse(b"5-18446744073709551615", 0), Some(id(5, u64::MAX)));
        assert_eq!(StreamId::parse(b"5", 7), Some(id(5, 7)));
        assert_eq!(StreamId::parse(b"x", 0), None);
        assert_eq!(StreamId::parse(b"1-", 0), None);
        assert_eq!(id(5, u64::MAX).next(), Some(id(6, 0)));
        assert_eq!(id(6, 0).previous(), Some(id(5, u64::MAX)));
        assert_eq!((StreamId::MAX.next(), StreamId::MIN.previous()), (None, None));
    }
}
