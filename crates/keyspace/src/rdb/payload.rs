//! What DUMP gives and RESTORE takes: a value behind its type, the format's version, a checksum.

use slotcast_base::version;

use crate::rdb::checksum::checksum;
use crate::rdb::dialect::Dialect;
use crate::rdb::source::{Source, put_length, put_string, put_zeros, read_array, read_string};
use crate::rdb::stream::{EXTENDED_STREAM, put_stream};
use crate::rdb::stream_extension;
use crate::rdb::template::Templates;
use crate::rdb::unfit::Unfit;
use crate::rdb::value::{
    MODULE_VALUE, REDIS_8_8, REDIS_8_10, VALKEY, VALKEY_9_2, VALKEY_HASH, kind, put_valkey_fields, put_value,
    read_value,
};
use crate::types::stream::Stream;
use crate::types::value::{Value, ValueRef};

/// The version that is written: Redis 7.0's, which all later ones read.
pub const VERSION: u16 = 10;

/// What the text of a library of functions begins with, here as in a file.
pub const FUNCTIONS: u8 = 245;

/// Bytes that the packed strings of a payload may become, all together. Packed they may take a hundredth of that, and a payload is
/// restored on every copy at once; a larger value is refused.
const MAX_UNPACKED: u64 = 1 << 30;

/// Whether what has this version is read under these [rules](slotcast_base::version).
pub(super) fn is_known(version: u16, rules: u16) -> bool {
    match version {
        1..REDIS_8_8 | VALKEY => true,
        REDIS_8_8 => rules >= version::REDIS_8_8_PAYLOADS,
        REDIS_8_10 | VALKEY_9_2 => rules >= version::REDIS_8_10_PAYLOADS,
        _ => false,
    }
}

/// Why a payload is not restored.
#[derive(Debug, PartialEq, Eq)]
pub enum Refused {
    /// Its version is unknown, or its checksum is wrong.
    Foreign,
    /// It is no value, or none that is known here.
    Unfit(Unfit),
}

/// A value as a payload.
pub fn dump(value: ValueRef<'_>) -> Vec<u8> {
    dump_in(Dialect::Redis, &value)
}

/// The same for a server that reads this dialect.
pub fn dump_in(dialect: Dialect, value: &ValueRef<'_>) -> Vec<u8> {
    if let (Dialect::Valkey, ValueRef::Collection(value)) = (dialect, value)
        && let Value::Hash(hash) = &**value
        && value.is_dated()
    {
        let mut out = vec![VALKEY_HASH];
        put_length(&mut out, hash.count(0) as u64);
        put_valkey_fields(&mut out, hash);
        return sealed(out, VALKEY);
    }
    if dialect == Dialect::Redis88
        && let Some(stream) = value.of::<Stream>().filter(|stream| stream.is_extended())
    {
        let mut out = vec![EXTENDED_STREAM];
        put_stream(&mut out, stream, EXTENDED_STREAM);
        return sealed(out, REDIS_8_8);
    }
    let mut out = vec![kind(value)];
    put_value(&mut out, value);
    stream_extension::put(&mut out, value);
    sealed(out, VERSION)
}

/// A string of so many zero bytes, as a payload of about a hundredth of that.
pub fn dump_zeros(len: usize) -> Vec<u8> {
    let mut out = vec![kind(&ValueRef::Bytes(b""))];
    put_zeros(&mut out, len);
    sealed(out, VERSION)
}

/// Appends a library of functions.
pub fn put_library(text: &[u8], out: &mut Vec<u8>) {
    out.push(FUNCTIONS);
    put_string(out, text);
}

/// Libraries of functions as a payload.
pub fn dump_libraries<'a>(texts: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    texts.for_each(|text| put_library(text, &mut out));
    sealed(out, VERSION)
}

fn sealed(mut out: Vec<u8>, version: u16) -> Vec<u8> {
    out.extend_from_slice(&version.to_le_bytes());
    let sum = checksum(&out);
    out.extend_from_slice(&sum.to_le_bytes());
    out
}

/// The value of a payload. It is not empty. `rules`: the [version] that says what is known.
pub fn restore(payload: &[u8], rules: u16) -> Result<Value, Refused> {
    let (value, version) = opened(payload, rules)?;
    if rules < version::MODULE_PAYLOADS && is_of_module(payload) {
        return Err(Refused::Unfit(Unfit::new("it is of a module's type")));
    }
    read(value, version, rules).map_err(Refused::Unfit)
}

/// Whether this payload holds a stream in a form from before Redis 8.6, which has no place for producers.
pub fn is_plain_stream(payload: &[u8]) -> bool {
    matches!(payload.first(), Some(15 | 19 | 21))
}

/// Whether Redis needs a module for this payload, as for a JSON document or a Bloom filter.
pub fn is_of_module(payload: &[u8]) -> bool {
    payload.first() == Some(&MODULE_VALUE)
}

/// The texts of the libraries in a payload.
pub fn restore_libraries(payload: &[u8], rules: u16) -> Result<Vec<Vec<u8>>, Refused> {
    let (mut rest, _) = opened(payload, rules)?;
    let mut texts = Vec::new();
    while let Some((kind, mut text)) = rest.split_first() {
        if *kind != FUNCTIONS {
            return Err(Refused::Unfit(Unfit::new("given type is not a function")));
        }
        texts.push(read_string(&mut Source::new(&mut text, MAX_UNPACKED)).map_err(Refused::Unfit)?);
        rest = text;
    }
    Ok(texts)
}

/// What a payload holds, and in which version.
pub(super) fn opened(payload: &[u8], rules: u16) -> Result<(&[u8], u16), Refused> {
    let (summed, sum) = payload.split_last_chunk().ok_or(Refused::Foreign)?;
    let (value, version) = summed.split_last_chunk().ok_or(Refused::Foreign)?;
    let (sum, version) = (u64::from_le_bytes(*sum), u16::from_le_bytes(*version));
    // Zero stands for no checksum. Redis sends such payloads to its replicas.
    let is_intact = || (sum == 0 && rules >= version::ZERO_CHECKSUMS) || sum == checksum(summed);
    if !is_known(version, rules) || !is_intact() {
        return Err(Refused::Foreign);
    }
    Ok((value, version))
}

/// The value behind its type.
fn read(mut rest: &[u8], version: u16, rules: u16) -> Result<Value, Unfit> {
    let from = &mut Source::new(&mut rest, MAX_UNPACKED);
    from.rules = rules;
    let [kind] = read_array(from)?;
    let mut value = read_value(kind, version, &Templates::default(), from)?;
    if rules >= version::EXTENDED_STREAMS {
        stream_extension::apply(stream_extension::find(rest)?.as_deref(), &mut value)?;
    }
    if value.is_spent() { Err(Unfit::new("it is empty")) } else { Ok(value) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use slotcast_base::id::StreamId;
    use slotcast_base::version::NEWEST;

    use super::*;
    use crate::rdb::value::put_value_slice;
    use crate::types::consumer_group::Group;
    use crate::types::hash::Hash;
    use crate::types::list::{End, List};
    use crate::types::set::Set;
    use crate::types::sorted_set::SortedSet;
    use crate::types::value::Typed;

    fn parts(value: &Value) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut parts = Vec::new();
        match value.collection() {
            Some((_, collection)) => collection
                .write(0..collection.parts(), &mut |one, other| parts.push((one.to_vec(), other.to_vec()))),
            None => {
                let ValueRef::Bytes(bytes) = value.as_ref() else { panic!("a string") };
                parts.push((bytes.to_vec(), Vec::new()));
            }
        }
        parts
    }

    /// One of each type.
    fn values(texts: &[Vec<u8>]) -> Vec<Value> {
        let (mut hash, mut dated) = (Hash::default(), Hash::default());
        let (mut list, mut set, mut sorted) = (List::default(), Set::default(), SortedSet::default());
        let mut stream = Stream::default();
        for (n, text) in texts.iter().enumerate() {
            hash.set(text, b"value", 0);
            dated.set(text, b"value", 0);
            dated.date(text, (n % 3 > 0).then_some(1_000 + n as u64 * 7 % 50));
            list.push(End::Right, text);
            set.add(text);
            sorted.set(text, n as f64 / 3.0);
            let id = StreamId { ms: n as u64 / 3, seq: n as u64 };
            let other: &[u8] = if n % 7 == 6 { b"other" } else { b"field" };
            stream.append(id, [(&b"n"[..], &text[..]), (other, b"1")].into_iter());
        }
        stream.remove(StreamId { ms: 1, seq: 4 });
        stream.add_group(b"g", Group::new(StreamId { ms: 1, seq: 3 }, Some(2)));
        stream.add_group(b"h", Group::new(StreamId { ms: 0, seq: 0 }, None));
        stream.edit_group(b"g", |group| {
            group.join(b"c", 7);
            group.assign(StreamId { ms: 0, seq: 2 }, b"c", 8, 3);
        });
        let bytes = Value::Bytes(texts.concat());
        vec![
            bytes,
            hash.into_value(),
            dated.into_value(),
            list.into_value(),
            set.into_value(),
            sorted.into_value(),
            stream.into_value(),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn what_is_dumped_is_restored(texts in proptest::collection::vec(prop_oneof![
            any::<i64>().prop_map(|n| (n >> (n & 63)).to_string().into_bytes()),
            proptest::collection::vec(any::<u8>(), 0..70),
        ], 1..300)) {
            for value in values(&texts) {
                let restored = restore(&dump(value.as_ref()), NEWEST).unwrap();
                prop_assert_eq!(parts(&restored), parts(&value));
                let restored = restore(&dump_in(Dialect::Valkey, &value.as_ref()), NEWEST).unwrap();
                prop_assert_eq!(parts(&restored), parts(&value));
            }
        }

        #[test]
        fn slices_are_short_and_make_the_value(bytes in 0..3000usize) {
            for value in values(&Vec::from_iter((0..300).map(|n| format!("{n:>60}").into_bytes()))) {
                let (mut out, mut next) = (vec![kind(&value.as_ref())], Some(0));
                while let Some(first) = next {
                    let before = out.len();
                    next = put_value_slice(&mut out, &value.as_ref(), first, bytes);
                    prop_assert!(out.len() - before < bytes + 5000);
                }
                prop_assert_eq!(parts(&read(&out, VERSION, NEWEST).unwrap()), parts(&value));
            }
        }

        #[test]
        fn a_changed_payload_is_refused_or_is_another_value(at: prop::sample::Index, byte: u8, cut: prop::sample::Index) {
            for value in values(&(0..20).map(|n: u32| n.to_string().into_bytes()).collect::<Vec<_>>()) {
                let whole = dump(value.as_ref());
                let mut changed = whole.clone();
                let at = at.index(changed.len());
                changed[at] ^= byte;
                prop_assert!(byte == 0 || restore(&changed, NEWEST).is_err());
                // The same without a checksum: it may be anything, but no panic and no memory for what isn't there.
                let body = changed.len() - 10;
                let _ = read(&changed[..body], VERSION, NEWEST);
                let _ = read(&whole[..cut.index(body)], VERSION, NEWEST);
            }
        }

        #[test]
        fn nonsense_of_any_type_is_refused(kind in 0..34u8, bytes: Vec<u8>, version in prop_oneof![Just(REDIS_8_8), Just(REDIS_8_10), Just(VALKEY), Just(VALKEY_9_2)]) {
            let _ = read(&[&[kind], &bytes[..]].concat(), version, NEWEST);
        }
    }

    #[test]
    fn fields_that_expire_have_many_forms() {
        let mut hash = Hash::default();
        hash.set(b"f", b"v", 0);
        hash.set(b"g", b"w", 0);
        hash.date(b"f", Some(1_700_000_000_000));
        let first = b"\x00\x68\xe5\xcf\x8b\x01\x00\x00";
        let late = b"\x81\x00\x00\x01\x8b\xcf\xe5\x68\x00";
        let listpack = b"\x1b\0\0\0\x06\0\x81f\x02\x81v\x02\xf4\x00\x68\xe5\xcf\x8b\x01\x00\x00\x09\x81g\x02\x81w\x02\x00\x01\xff";
        let listpack = [&[listpack.len() as u8], &[listpack.len() as u8], &listpack[1..]].concat();
        for (bytes, version) in [
            ([&b"\x18"[..], first, b"\x02\x01\x01f\x01v\x00\x01g\x01w"].concat(), 12),
            ([&b"\x16\x02"[..], late, b"\x01f\x01v\x00\x01g\x01w"].concat(), 12),
            ([&b"\x19"[..], first, &listpack].concat(), 12),
            ([&b"\x17"[..], &listpack].concat(), 12),
            ([&b"\x16\x02\x01f\x01v"[..], first, b"\x01g\x01w", &[0xff; 8]].concat(), 80),
        ] {
            assert_eq!(
                parts(&read(&bytes, version, NEWEST).unwrap()),
                parts(&hash.clone().into_value()),
                "{bytes:?}"
            );
        }
    }

    #[test]
    fn an_array_of_redis_8_is_refused_by_name() {
        let why =
            restore(b"\x1c\x01\x00\x00\x03\x01a\x0e\x000(\xe7\xc7\xa5\xbc\xbb\xf8", NEWEST).unwrap_err();
        assert_eq!(why, Refused::Unfit(Unfit::new("it is an array, a type that slotcast lacks")));
    }

    #[test]
    fn what_older_replicas_refuse_is_taken_only_by_the_rules_of_format_6() {
        let unsummed = b"\x00\x01v\x0a\x00\0\0\0\0\0\0\0\0".to_vec();
        let string = || b"\x00\x01v".to_vec();
        for payload in [unsummed, sealed(string(), REDIS_8_10), sealed(string(), VALKEY_9_2)] {
            assert_eq!(parts(&restore(&payload, 6).unwrap()), [(b"v".to_vec(), Vec::new())]);
            assert_eq!(restore(&payload, 5).unwrap_err(), Refused::Foreign);
        }
        for version in [0, REDIS_8_10 + 1, VALKEY_9_2 + 1] {
            assert_eq!(restore(&sealed(string(), version), NEWEST).unwrap_err(), Refused::Foreign);
        }
    }

    #[test]
    fn a_payload_has_a_version_and_a_checksum() {
        // As redis-server 7.0 gives it.
        assert_eq!(dump(ValueRef::Bytes(b"10")), b"\x00\xc0\n\n\x00n\x9fWE\x0e\xaec\xbb");
        assert_eq!(restore(b"\x00\xc0\n\x0e\x00\x01\0\0\0\0\0\0\0", NEWEST).unwrap_err(), Refused::Foreign);
        assert_eq!(restore(b"", NEWEST).unwrap_err(), Refused::Foreign);
        assert_eq!(read(b"\x01\0", VERSION, NEWEST).unwrap_err(), Unfit::new("it is empty"));
    }
}
