//! A keyspace as bytes, and a digest to compare two of them.
//!
//! A snapshot is a sequence of items. A slot may come more than once and in several parts, since a cut writes what is
//! about to change ahead of its turn. It holds exactly what replicas must agree on: keys, values, deadlines, versions;
//! not the last use, which is each node's own estimate.
//!
//! Reading takes the bytes in pieces of any size and keeps at most one unfinished item; what doesn't parse is refused.
//! How pieces travel is the raft room's concern.

pub mod ahead;
pub(crate) mod backlog;
pub mod cut;
pub mod hold;
pub(crate) mod item;
pub(crate) mod listing;
pub mod sample;
mod throttle;
mod transfer;
mod watch;
pub(crate) mod watchers;

use std::borrow::Borrow;
use std::hash::{BuildHasher, Hasher};

use slotcast_base::codec::Malformed;
use slotcast_wire::slot::SLOTS;

use crate::Keyspace;
use crate::memory::record::Record;
use crate::memory::slot::Slot;
use crate::snapshot::item::{Form, Item, put_record};
use crate::types::value::Value;

/// Puts a keyspace together from a snapshot's bytes; or slots of one, from theirs.
pub struct Reader<K = Keyspace> {
    keyspace: K,
    slot: Option<u16>,
    /// The collection whose parts are coming in, and its record so far.
    collection: Option<(Record, Value)>,
    /// The beginning of an item whose end has not come yet.
    rest: Vec<u8>,
    /// The slot has records from earlier slices: a collection goes on where it ended.
    resumes: bool,
}

impl<K: Borrow<Keyspace>> Reader<K> {
    /// Into a keyspace in which the slots that come are empty.
    pub fn new(keyspace: K) -> Self {
        Self { keyspace, slot: None, collection: None, rest: Vec::new(), resumes: false }
    }

    /// Takes the next bytes.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), Malformed> {
        if self.rest.is_empty() {
            let left = self.read(bytes)?;
            self.rest.extend_from_slice(left);
            return Ok(());
        }
        let mut rest = std::mem::take(&mut self.rest);
        rest.extend_from_slice(bytes);
        let left = self.read(&rest)?.len();
        rest.drain(..rest.len() - left);
        self.rest = rest;
        Ok(())
    }

    /// The keyspace, if the bytes have come to an end.
    pub fn finish(mut self) -> Result<K, Malformed> {
        self.close()?;
        if self.rest.is_empty() { Ok(self.keyspace) } else { Err(Malformed) }
    }

    /// Reads as many items as there are; what is left.
    fn read<'a>(&mut self, mut from: &'a [u8]) -> Result<&'a [u8], Malformed> {
        while let Some(item) = Item::read(&mut from)? {
            self.put(item)?;
        }
        Ok(from)
    }

    fn put(&mut self, item: Item<'_>) -> Result<(), Malformed> {
        if let Item::Part(one, other) = item {
            let value = self.collection.as_mut().and_then(|(_, value)| value.collection_mut());
            return value.ok_or(Malformed)?.restore(one, other);
        }
        self.close()?;
        match item {
            Item::Slot(number, versions) if (number as usize) < SLOTS => {
                self.slot = Some(number);
                self.keyspace.borrow().lock(number).set_versions(versions);
            }
            Item::String(head, value) => {
                self.resume(head.key);
                let mut record = Record::inline(head.key, value, head.deadline);
                record.set_version(head.version);
                self.keyspace.borrow().restore(self.slot.ok_or(Malformed)?, record);
            }
            Item::Collection(number, head) => {
                let mut record = Record::inline(head.key, b"", head.deadline);
                record.set_version(head.version);
                let mut value = Value::numbered(number).ok_or(Malformed)?;
                if let Some(mut begun) = self.resume(head.key) {
                    begun.edit(|so_far| std::mem::swap(so_far, &mut value)).ok_or(Malformed)?;
                }
                self.collection = Some((record, value));
            }
            // One that no longer loads must not cost the keys.
            Item::Library(text) => match self.keyspace.borrow().libraries.load(text, true) {
                Ok(_) => {}
                Err(error) => tracing::error!(error, "a library of functions cannot be loaded any more"),
            },
            Item::Script(text, origin) => drop(self.keyspace.borrow().scripts.add(text, origin)),
            Item::Slot(..) | Item::Part(..) => return Err(Malformed),
        }
        Ok(())
    }

    /// What earlier slices have brought of a key that comes now.
    fn resume(&self, key: &[u8]) -> Option<Record> {
        self.keyspace.borrow().reopen(self.slot.filter(|_| self.resumes)?, key)
    }

    /// Puts away the collection whose parts have all come.
    fn close(&mut self) -> Result<(), Malformed> {
        if let Some((mut record, value)) = self.collection.take() {
            record.hold(value);
            self.keyspace.borrow().restore(self.slot.ok_or(Malformed)?, record);
        }
        Ok(())
    }
}

/// A number that two keyspaces share if (and, but for collisions, only if) their slots hold the same: the sum of
/// the records' hashes, so that the tables' order doesn't matter. Unseeded: equal across nodes.
pub fn digest(keyspace: &Keyspace, number: u16) -> u64 {
    let slot: &Slot = &keyspace.lock(number);
    let mut bytes = Vec::new();
    slot.iter().fold(0, |sum: u64, record| sum.wrapping_add(hash_of(record, &mut bytes)))
}

/// Leaves `scratch` as it was.
fn hash_of(record: &Record, scratch: &mut Vec<u8>) -> u64 {
    let (mut hasher, start) =
        (foldhash::fast::FixedState::with_seed(0x51_07_ca_57).build_hasher(), scratch.len());
    put_record(record, scratch);
    hasher.write(&scratch[start..]);
    scratch.truncate(start);
    hasher.finish()
}

/// Each record as the eight bytes, little-endian, that it adds to a [`digest`].
pub const HASHES: Form = Form {
    slot: |_, _, _| {},
    record: put_hash,
    slice: |record, _, _, out| {
        put_hash(record, out);
        None
    },
    functions: |_, _| {},
    script: |_, _, _| {},
};

fn put_hash(record: &Record, out: &mut Vec<u8>) {
    let hash = hash_of(record, out);
    out.extend_from_slice(&hash.to_le_bytes());
}

#[cfg(test)]
mod across_forms;
#[cfg(test)]
mod under_load;
mod unshared;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::prelude::*;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};
    use crate::snapshot::cut::cut;
    use crate::types::hash::Hash;

    fn dump(keyspace: &Arc<Keyspace>) -> Vec<u8> {
        cut(keyspace).flat_map(|chunk| chunk.unwrap()).collect()
    }

    /// Reads bytes in pieces of `length`.
    fn read(bytes: &[u8], length: usize) -> Result<Keyspace, Malformed> {
        let mut reader = Reader::new(Keyspace::new());
        bytes.chunks(length.max(1)).try_for_each(|piece| reader.take(piece))?;
        reader.finish()
    }

    fn filled(writes: &[(String, String, bool, Option<u32>, bool)]) -> Arc<Keyspace> {
        let keyspace = Arc::new(Keyspace::new());
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
        for (key, value, hash, deadline, remove) in writes {
            let deadline = deadline.map_or(Deadline::Never, |at| Deadline::At(at as u64 + 1));
            if *remove {
                locked.remove(key.as_bytes());
            } else if *hash {
                let mut fields = Hash::default();
                fields.set(value.as_bytes(), b"v", 0);
                fields.set(b"another", value.as_bytes(), 0);
                fields.date(b"another", (value.len() > 5).then_some(3));
                locked.put(key.as_bytes(), fields, deadline);
            } else {
                locked.put_bytes(key.as_bytes(), value.as_bytes(), deadline);
            }
        }
        drop(locked);
        keyspace
    }

    proptest! {
        #[test]
        fn a_snapshot_restores_the_same_state(writes in proptest::collection::vec(("[a-e]", "[a-z]{0,9}", any::<bool>(), any::<Option<u32>>(), any::<bool>()), 0..40), length in 1..200usize) {
            let keyspace = filled(&writes);
            let restored = read(&dump(&keyspace), length);
            prop_assert!(restored.is_ok());
            let restored = restored.unwrap();
            for slot in 0..SLOTS as u16 {
                prop_assert_eq!(digest(&restored, slot), digest(&keyspace, slot));
            }
            prop_assert_eq!(restored.usage().keys, keyspace.usage().keys);
            prop_assert_eq!(restored.usage().volatile, keyspace.usage().volatile);
            prop_assert_eq!(restored.usage().dated, keyspace.usage().dated);
            let stamps = |keyspace: &Keyspace| {
                let locked = Locked::new(keyspace, &Needs::Everything, 0, 0, &Nobody);
                writes.iter().map(|w| locked.stamp(w.0.as_bytes())).collect::<Vec<_>>()
            };
            prop_assert_eq!(stamps(&restored), stamps(&keyspace));
        }

        #[test]
        fn nonsense_is_refused_not_believed(bytes: Vec<u8>, length in 1..9usize) {
            let _ = read(&bytes, length);
        }

        #[test]
        fn a_snapshot_without_its_end_is_refused_or_lacks_whole_items(cut in 0..100usize) {
            let keyspace = filled(&[("a".into(), "v".into(), false, None, false)]);
            let bytes = dump(&keyspace);
            let shortened = read(&bytes[..cut.min(bytes.len())], 7).map(|keyspace| keyspace.usage().keys);
            prop_assert!(matches!((shortened, cut), (Err(Malformed), _) | (Ok(0), 0 | 11) | (Ok(1), 30..)));
        }
    }
}
