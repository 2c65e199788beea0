//! What is kept of a sampled key's name, which may be hundreds of megabytes long.

use serde::{Deserialize, Serialize};

/// Bytes that are kept of a name.
pub const MAX_BYTES: usize = 256;

/// A key's name, or its beginning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyName {
    /// At most [`MAX_BYTES`].
    pub head: Box<[u8]>,
    /// Of the whole name.
    pub length: usize,
    /// The key's slot.
    pub slot: u16,
    /// The key's database.
    pub database: u32,
}

impl KeyName {
    /// Of a key in this slot and database.
    pub fn new(key: &[u8], slot: u16, database: u32) -> Self {
        Self { head: key[..key.len().min(MAX_BYTES)].into(), length: key.len(), slot, database }
    }

    /// Whether nothing is cut off.
    pub fn is_whole(&self) -> bool {
        self.head.len() == self.length
    }

    /// Whether this may be that key's name.
    pub fn fits(&self, key: &[u8]) -> bool {
        key.len() == self.length && key.starts_with(&self.head)
    }

    /// The name, shortened in the way of the slow log.
    pub fn shown(&self) -> Vec<u8> {
        match self.length.saturating_sub(self.head.len()) {
            0 => self.head.to_vec(),
            more => [&self.head[..], format!("... ({more} more bytes)").as_bytes()].concat(),
        }
    }
}
