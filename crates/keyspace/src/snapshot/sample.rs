//! A digest of a bounded part of a keyspace, by which replicas are compared while they serve.
//!
//! A number chooses the part: slots in an order of its own, until the work is used up, and in long values a window. The digest
//! depends only on that number and on what a snapshot would hold, never on this node's tables or memory. Nodes of different
//! versions compare it, so a change of what goes into it needs a new format version.

use std::time::Duration;

use slotcast_wire::slot::SLOTS;
use twox_hash::XxHash3_64;

use crate::Keyspace;
use crate::memory::record::Record;
use crate::types::value::ValueRef;

/// A sample ends with the slot that brings its work beyond this. A unit is a short string's hash, so it takes well under a
/// millisecond where keys and values are short.
const WORK: usize = 4096;
/// Of a slot with more keys only their number and its versions count: tables have no common order in which to take some.
const MAX_KEYS: usize = 2048;
/// Bytes of a string that count, beside its length.
const WINDOW_BYTES: usize = 1024;
/// Bytes that are hashed for a unit of work.
const BYTES_A_UNIT: usize = 128;
/// Elements of a collection that count, beside their number.
const WINDOW_PARTS: usize = 32;
/// From one slot to the next: odd, and near the golden section, so that any range of slots gets its share.
const STRIDE: usize = 10_125;
/// A slot that a reader holds for longer costs the sample, not the writes behind it.
const LOCK_PATIENCE: Duration = Duration::from_millis(1);

/// The digest of the part that `number` chooses. To be taken between two changes. `None`: a slot was locked.
pub fn sample(keyspace: &Keyspace, number: u64) -> Option<u64> {
    let choice = XxHash3_64::oneshot(&number.to_le_bytes()) as u32 as usize;
    let (mut sum, mut work) = (0u64, 0);
    for at in (0..SLOTS).map(|nth| (choice + nth * STRIDE) % SLOTS) {
        if keyspace.buckets(at as u16) == 0 {
            continue; // It has no table.
        }
        let slot = keyspace.slots[at].slot.try_lock_for(LOCK_PATIENCE)?;
        if slot.is_empty() {
            continue;
        }
        let (version, removed) = slot.versions();
        let mut digest = Digest { hash: 0, choice, work: 0 };
        digest.numbers([at as u64, slot.len() as u64, version.into(), removed.into()]);
        sum = sum.wrapping_add(digest.hash);
        for record in slot.iter_fetching().take(if slot.len() <= MAX_KEYS { MAX_KEYS } else { 0 }) {
            sum = sum.wrapping_add(digest.record(record, MAX_KEYS / slot.len()));
        }
        work += digest.work;
        if work >= WORK {
            break;
        }
    }
    Some(sum)
}

struct Digest {
    hash: u64,
    choice: usize,
    work: usize,
}

impl Digest {
    /// Of a record alone, with at most so many of its elements.
    fn record(&mut self, record: &Record, elements: usize) -> u64 {
        self.hash = 0;
        self.bytes(record.key());
        let (version, deadline) = (record.version().into(), record.expires_at().unwrap_or(u64::MAX));
        match record.value() {
            ValueRef::Bytes(bytes) => {
                self.numbers([version, deadline, 0, bytes.len() as u64]);
                self.bytes(bytes);
            }
            ValueRef::Collection(value) => {
                let Some((kind, collection)) = value.collection() else { return self.hash };
                let (parts, most) = (collection.parts(), WINDOW_PARTS.min(4 * elements));
                self.numbers([version, deadline, kind.into(), parts as u64]);
                // What a large stream has behind its elements is found only by counting from the first.
                let window = self.window(if parts <= most { parts } else { collection.len() }, most);
                if !window.is_empty() {
                    collection.write(window, &mut |one, other| {
                        [one, other].iter().for_each(|part| self.bytes(part))
                    });
                }
            }
        }
        self.hash
    }

    fn numbers(&mut self, numbers: [u64; 4]) {
        self.bytes(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        let window = &bytes[self.window(bytes.len(), WINDOW_BYTES)];
        self.hash = XxHash3_64::oneshot_with_seed(self.hash ^ bytes.len() as u64, window);
        self.work += 1 + window.len() / BYTES_A_UNIT;
    }

    /// One of the runs of `most` into which a length is divided.
    fn window(&self, length: usize, most: usize) -> std::ops::Range<usize> {
        let first = self.choice % length.div_ceil(most).max(1) * most;
        first..length.min(first + most)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::effect::Nobody;
    use crate::locked::{Deadline, Locked, Needs};
    use crate::snapshot::Reader;
    use crate::snapshot::cut::cut;
    use crate::types::list::{End, List};

    /// So many keys, and a list of which one element is `odd`.
    fn filled(keys: usize, odd: &[u8]) -> Arc<Keyspace> {
        let keyspace = Arc::new(Keyspace::new());
        let mut locked = Locked::new(&keyspace, &Needs::Everything, 0, 0, &Nobody);
        (0..keys).for_each(|n| locked.put_bytes(n.to_string().as_bytes(), b"value", Deadline::At(9)));
        locked.remove(b"7");
        let mut list = List::default();
        (0..100).for_each(|n| list.push(End::Right, if n == 70 { odd } else { b"same" }));
        locked.put(b"list", list, Deadline::Never);
        drop(locked);
        keyspace
    }

    #[test]
    fn a_snapshot_has_the_same_samples_and_some_show_one_element_that_differs() {
        let (keyspace, other) = (filled(3000, b"one"), filled(3000, b"two"));
        let mut reader = Reader::new(Keyspace::new());
        cut(&keyspace).for_each(|chunk| reader.take(&chunk.unwrap()).unwrap());
        let restored = reader.finish().unwrap();
        let samples = |keyspace: &Keyspace| (0..64).map(|n| sample(keyspace, n).unwrap()).collect::<Vec<_>>();
        assert_eq!(samples(&keyspace), samples(&restored));
        let differing =
            samples(&keyspace).into_iter().zip(samples(&other)).filter(|(one, other)| one != other).count();
        assert!((1..32).contains(&differing), "{differing}");
    }

    #[test]
    fn none_is_taken_of_a_slot_that_stays_locked() {
        let keyspace = filled(0, b"");
        let _held = keyspace.lock(slotcast_wire::slot::slot_of(b"list"));
        assert_eq!(sample(&keyspace, 1), None);
    }
}
