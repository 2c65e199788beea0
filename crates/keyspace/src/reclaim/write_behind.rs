//! Recognising the near caches' write-behind queues, which hold the only copy of acknowledged writes and are never evicted.
//!
//! A queue carries no mark, so it is recognised wherever its bytes go: on a new leader, in another shard, out of an RDB file, and
//! whichever release of a library has written it. It is a hash without a TTL whose name ends in `{name:N}`, with `N` below 16.
//! Applications name other hashes like that too, but only in a queue is `N` the slot of each field modulo 16.

use slotcast_wire::slot::slot_of;

use crate::memory::record::Record;
use crate::types::hash::Hash;
use crate::types::value::ValueRef;

/// Queues of one name, as in the libraries.
pub const QUEUES: u16 = 16;
/// Fields that are looked at. Most of them must fit, not all: a client may compute the slot of an odd key differently.
const SAMPLED_FIELDS: usize = 8;
/// Behind a queue's name, the key that says which worker holds the queue.
const LEASE_SUFFIX: &[u8] = b"worker";

/// The number of the queue that a key is named like.
pub fn queue_number(key: &[u8]) -> Option<u16> {
    let (name, number) = match key {
        [name @ .., b':', digit @ b'0'..=b'9', b'}'] => (name, digit - b'0'),
        [name @ .., b':', b'1', digit @ b'0'..=b'5', b'}'] => (name, 10 + (digit - b'0')),
        _ => return None,
    };
    name.contains(&b'{').then_some(number.into())
}

/// Whether a record is a queue.
pub fn is_queue(record: &Record) -> bool {
    let Some(number) = queue_number(record.key()).filter(|_| !record.is_volatile()) else { return false };
    has_fields_of_queue(&record.value(), number)
}

/// Whether a value is a hash whose fields belong in the queue with this number.
pub fn has_fields_of_queue(value: &ValueRef<'_>, number: u16) -> bool {
    let Some(hash) = value.of::<Hash>() else { return false };
    let fits = hash.iter(0).take(SAMPLED_FIELDS).map(|(field, _)| slot_of(&field) % QUEUES == number);
    fits.map(|fits| if fits { 1 } else { -1 }).sum::<i32>() > 0
}

/// Whether a key is named like the lease of a queue's worker.
pub fn is_lease_name(key: &[u8]) -> bool {
    key.strip_suffix(LEASE_SUFFIX).and_then(queue_number).is_some()
}

/// Whether a record is a queue or its worker's lease. Without the lease two workers could store one key's values out of order.
pub fn is_protected(record: &Record) -> bool {
    match is_lease_name(record.key()) {
        true => record.is_volatile() && matches!(record.value(), ValueRef::Bytes(_)),
        false => is_queue(record),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::value::Value;

    fn hash(key: &str, fields: &[String], deadline: Option<u64>) -> Record {
        let mut hash = Hash::default();
        fields.iter().for_each(|field| _ = hash.set(field.as_bytes(), b"value", 0));
        Record::of(key.as_bytes(), Value::Hash(hash), deadline)
    }

    fn fields_of(number: u16, count: usize) -> Vec<String> {
        let all = (0..).map(|n| format!("page{n}"));
        all.filter(|field| slot_of(field.as_bytes()) % QUEUES == number).take(count).collect()
    }

    #[test]
    fn queues_and_leases_are_protected() {
        for number in 0..QUEUES {
            for (prefix, count) in [("", 1), ("app:", 1_000)] {
                let name = format!("{prefix}{{views:{number}}}");
                assert!(is_protected(&hash(&name, &fields_of(number, count), None)), "{name}");
                assert!(is_protected(&Record::inline(format!("{name}worker").as_bytes(), b"1", Some(9))));
            }
        }
        assert!(is_protected(&hash("{views:7}", &[fields_of(3, 1), fields_of(7, 2)].concat(), None)));
    }

    #[test]
    fn keys_that_only_look_like_them_are_not() {
        let fitting = fields_of(7, 3);
        for record in [
            hash("{user:7}", &["name", "email", "plan"].map(str::to_owned), None),
            hash("{user:7}", &fitting, Some(9)),
            hash("{user:07}", &fitting, None),
            hash("{user:17}", &fitting, None),
            hash("user:7}", &fitting, None),
            hash("{user:7}:cart", &fitting, None),
            Record::inline(b"{user:7}", b"text", None),
            Record::inline(b"{user:7}worker", b"text", None),
            Record::inline(b"{views:7}:worker", b"a value", Some(9)),
        ] {
            assert!(!is_protected(&record), "{}", String::from_utf8_lossy(record.key()));
        }
    }
}
