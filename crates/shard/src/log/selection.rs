//! Which database a unit of the log is about, and each request of a transaction that is about several.
//!
//! ```text
//! selection = database u16 | count u16
//! among a transaction's requests:  'D' | selection                           holds for what follows
//!                                  'W' | is present u8 | version u32 | key   a watched key of that database
//! ```
//! A request begins with `*`.

use slotcast_base::codec::{Malformed, take};
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::memory::slot::KeyVersion;

use crate::forwarding::errand::{put_version, read_version};

/// A connection's database, and how many its node has: nodes may be configured differently, and their replicas must be equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Selection {
    /// The selected one.
    pub database: u32,
    /// Those below this can be named.
    pub count: u32,
}

impl Default for Selection {
    /// Where keys are divided into slots.
    fn default() -> Self {
        Selection { database: 0, count: 1 }
    }
}

impl Selection {
    /// As the log has it.
    pub fn bytes(self) -> [u8; 4] {
        (self.database | self.count << 16).to_le_bytes()
    }

    /// The reverse.
    pub fn read(mut from: &[u8]) -> Result<Self, Malformed> {
        let both = u32::from_le_bytes(take(&mut from)?);
        let (database, count) = (both & 0xffff, both >> 16);
        let is_possible = (database as usize) < MAX_DATABASES && count as usize <= MAX_DATABASES;
        is_possible.then_some(Selection { database, count }).ok_or(Malformed)
    }

    /// What stands for it among requests.
    pub fn marker(self) -> Vec<u8> {
        [&b"D"[..], &self.bytes()].concat()
    }
}

/// What stands for a watched key among requests.
pub fn watch_marker(key: &[u8], version: KeyVersion) -> Vec<u8> {
    let mut marker = vec![b'W'];
    put_version(&mut marker, version);
    marker.extend_from_slice(key);
    marker
}

/// A transaction with the database of each of its parts.
pub struct Sorted<'a> {
    /// Keys, and the state they must have.
    pub watched: Vec<(u32, &'a [u8], KeyVersion)>,
    /// The RESP bytes.
    pub requests: Vec<(u32, &'a [u8])>,
    /// See [`Selection::count`].
    pub count: u32,
}

impl<'a> Sorted<'a> {
    /// Whether there are markers among requests.
    pub fn is_needed(requests: &[&[u8]]) -> bool {
        requests.iter().any(|request| matches!(request, [b'D' | b'W', ..]))
    }

    /// Of a transaction that begins with this selection.
    pub fn of(
        mut selection: Selection,
        watched: &[(&'a [u8], KeyVersion)],
        requests: &[&'a [u8]],
    ) -> Result<Self, Malformed> {
        let mut watched =
            Vec::from_iter(watched.iter().map(|(key, version)| (selection.database, *key, *version)));
        let mut placed = Vec::with_capacity(requests.len());
        for request in requests {
            match request.split_first() {
                Some((b'D', rest)) => selection = Selection::read(rest)?,
                Some((b'W', mut rest)) => {
                    let version = read_version(&mut rest)?;
                    watched.push((selection.database, rest, version));
                }
                _ => placed.push((selection.database, *request)),
            }
        }
        Ok(Sorted { watched, requests: placed, count: selection.count })
    }
}
