//! A record keeps what it is given, in every layout.

use proptest::prelude::*;

use super::*;
use crate::types::hash::Hash;
use crate::types::value::Typed;

#[test]
fn an_inline_record_keeps_what_it_was_given() {
    let record = Record::inline(b"key", b"value", Some(7));
    assert_eq!(record.key(), b"key");
    assert!(matches!(record.value(), ValueRef::Bytes(b"value")));
    assert_eq!(record.expires_at(), Some(7));
    assert_eq!(record.memory(), 32);
    assert_eq!(Record::inline(b"user:1234567", b"123456", None).memory(), 32);
}

#[test]
fn a_recycled_allocation_serves_another_record_of_its_size() {
    let evicted = Record::inline(b"evicted", &[1; 1100], Some(9));
    let address = evicted.address();
    evicted.touch(LastUse(77));
    evicted.recycle();
    let (small, next) =
        (Record::inline(b"small", &[2; 300], None), Record::inline(b"next", &[3; 1200], None));
    assert!(small.address() != address && next.address() == address);
    assert_eq!((next.key(), next.string(), next.expires_at()), (&b"next"[..], Some(&[3; 1200][..]), None));
    assert_eq!(next.last_use(), LastUse::default());
}

#[test]
fn overwriting_needs_the_same_length() {
    let mut record = Record::inline(b"k", b"aa", None);
    assert!(record.overwrite(b"bb"));
    assert!(!record.overwrite(b"ccc"));
    assert!(matches!(record.value(), ValueRef::Bytes(b"bb")));
}

#[test]
fn a_use_leaves_the_rest_of_the_header_and_keys_of_any_length_fit() {
    for length in [0, LONG_KEY - 1, LONG_KEY, LONG_KEY + 1, 1 << 20] {
        let (key, used) = (vec![b'k'; length], LastUse::new(u64::MAX, u8::MAX, true));
        let record = Record::inline(&key, b"v", Some(1));
        record.touch(used);
        for record in [record.with_room(), record.with_deadline(None).with_deadline(Some(1))] {
            assert_eq!((record.last_use(), record.expires_at()), (used, Some(1)));
            assert!(record.key() == key && record.string() == Some(b"v"));
        }
    }
}

#[test]
fn values_of_any_length_fit_under_keys_of_any_length() {
    for (key, value) in [0, 1, LONG_KEY]
        .map(|key| [0, LONG_VALUE - 1, LONG_VALUE, 1 << 20].map(|value| (key, value)))
        .concat()
    {
        let (key, value) = (vec![b'k'; key], vec![b'v'; value]);
        for deadline in [None, Some(u64::MAX - 1)] {
            let mut record = Record::inline(&key, &vec![0; value.len()], deadline);
            record.set_version(u32::MAX);
            assert!(record.overwrite(&value));
            assert!(
                record.key() == key && record.string() == Some(&value) && record.expires_at() == deadline
            );
            assert!(record.memory() >= HEADER + key.len() + value.len());
        }
    }
}

#[test]
fn a_collection_leaves_its_record_and_returns_with_its_deadlines() {
    let mut record = Record::of(b"key", Value::Hash(Hash::default()), None);
    record.set_version(9);
    let edit = |record: &mut Record, change: &dyn Fn(&mut Hash)| {
        record.edit(|value| Hash::of_mut(value).map(change))
    };
    let mut places = Vec::new();
    for field in 0..200u8 {
        edit(&mut record, &|hash| {
            _ = hash.set_dated(&[field], b"value", 0, |_| Some(1000 + u64::from(field)))
        });
        places.push(record.is_boxed());
        assert_eq!([record.lasts_until(), record.copy_under(b"other").lasts_until()], [Some(1000); 2]);
    }
    for field in 0..199u8 {
        edit(&mut record, &|hash| _ = hash.remove(&[field], 0));
        places.push(record.is_boxed());
        assert_eq!(
            (record.lasts_until(), record.lapsed_elements(2000)),
            (Some(1001 + u64::from(field)), 199 - usize::from(field))
        );
    }
    places.dedup();
    assert_eq!((places, record.version()), (vec![false, true, false], 9));
    assert!(record.is_lapsed(1199) && !record.is_lapsed(1198));
    edit(&mut record, &|hash| hash.date(&[199], None));
    assert!(!record.is_volatile());
}

#[test]
fn content_moves_and_is_copied_whole() {
    let mut hash = Hash::default();
    hash.set(b"f", b"v", 0);
    let text = |record: &Record| {
        format!("{} {:?} {:?}", record.key().escape_ascii(), record.value(), record.expires_at())
    };
    let boxed = Record::boxed(b"old", Box::new(Value::Hash(hash.clone())), None);
    for record in [Record::inline(b"old", b"v", Some(3)), Record::of(b"old", Value::Hash(hash), None), boxed]
    {
        let before = text(&record);
        let copy = record.copy_under(b"another key");
        assert_eq!(text(&copy), before.replace("old", "another key"));
        let moved = record.under(b"");
        assert_eq!(text(&moved), before.replace("old", ""));
        assert_eq!(text(&copy), before.replace("old", "another key"), "the copy has a content of its own");
    }
    let mut inline = Record::inline(b"k", b"v", Some(3));
    inline.set_version(9);
    let roomy = inline.with_room();
    assert!(roomy.is_boxed() && text(&roomy) == text(&inline) && roomy.version() == 9);
}

proptest! {
    #[test]
    fn deadlines_come_and_go(key: Vec<u8>, value: Vec<u8>, boxed: bool, steps in proptest::collection::vec(any::<Option<u64>>(), 0..6)) {
        let mut record = if boxed {
            let mut hash = Hash::default();
            hash.set(b"f", &value, 0);
            Record::boxed(&key, Box::new(Value::Hash(hash)), None)
        } else {
            Record::inline(&key, &value, None)
        };
        record.set_version(9);
        record.touch(LastUse(77));
        for deadline in steps {
            record = record.with_deadline(deadline);
            prop_assert_eq!(record.expires_at(), deadline);
            prop_assert_eq!(record.key(), &key[..]);
            prop_assert_eq!((record.version(), record.last_use()), (9, LastUse(77)));
            match record.value() {
                ValueRef::Bytes(bytes) => prop_assert_eq!(bytes, &value[..]),
                boxed => prop_assert_eq!(boxed.of::<Hash>().and_then(|hash| hash.get(b"f", 0)), Some(value[..].into())),
            }
        }
    }
}
