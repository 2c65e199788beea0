//! Valid input with random damage, to the checks of the fuzz targets. Wholly random bytes would seldom get past the first field.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use slotcast_keyspace::rdb::payload::dump;
use slotcast_keyspace::types::document::parse::parse;
use slotcast_keyspace::types::filter::Filter;
use slotcast_keyspace::types::filter::head::Head;
use slotcast_keyspace::types::value::Value;

use crate::decoder_checks::{DOCUMENT, MODULES, filter_chunks, json_path, json_text, module_payload};

const PATHS: [&str; 5] = [
    "a[-1].a",
    r#"$..["\u00e9",'\ud83d\ude00',*]"#,
    "$.*[1:-1:2,::-1]..é",
    "..[?(@.a>=-1.5e0||!@[?@==$.b]&&@!=null)]",
    r"$..[?@=~'(?i)[a-c]{1,2}\.'||@=~$.b.a]",
];

/// A string field with `{"a":[1.5,-2,null],"b":[1.0,2.0]}` in CBOR, the last as a typed array of half floats.
const CBOR_FIELDS: &[u8] = b"\x05\x12\xa2\x61a\x83\xf9\x3e\x00\x21\xf6\x61b\xd8\x54\x44\x00\x3c\x00\x40\x00";

fn filter() -> Filter {
    let mut filter = Filter::new(&Head::new(2, 0.01, 2, true).expect("a head")).expect("a filter");
    for item in 0..5 {
        filter.add(&[item]).expect("room");
    }
    filter
}

/// Valid fields for each of [`MODULES`].
fn fields(module: usize) -> Vec<u8> {
    let value = match module {
        0 => Value::Document(parse(DOCUMENT.as_bytes()).expect("JSON")),
        1 => return CBOR_FIELDS.to_vec(),
        _ => Value::Filter(filter()),
    };
    let payload = dump(value.as_ref());
    // Without type and id, version and checksum.
    payload[10..payload.len() - 10].to_vec()
}

/// Where, of which kind, and with which byte.
type Damage = Vec<(Index, u8, u8)>;

fn damage() -> impl Strategy<Value = Damage> {
    let byte =
        prop_oneof![any::<u8>(), select(&[0, 1, 0x7f, 0xff][..]), select(&br#"$@.*[]{}()?:,'"\ -09e"#[..])];
    vec((any::<Index>(), 0..8u8, byte), 0..4)
}

fn damaged(bytes: impl Into<Vec<u8>>, damage: Damage) -> Vec<u8> {
    let mut bytes = bytes.into();
    for (index, kind, byte) in damage {
        let at = index.index(bytes.len() + 1);
        match kind {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, byte),
            2 => drop(bytes.drain(at.saturating_sub(1)..at)),
            _ => bytes[at..].iter_mut().take(if kind == 3 { 8 } else { 1 }).for_each(|old| *old = byte),
        }
    }
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_damaged_path_works_or_is_refused(path in select(&PATHS[..]), damage in damage()) {
        let is_damaged = !damage.is_empty();
        assert!(json_path(&damaged(path, damage)) || is_damaged);
    }

    #[test]
    fn a_damaged_text_works_or_is_refused(damage in damage()) {
        let is_damaged = !damage.is_empty();
        assert!(json_text(&damaged(DOCUMENT, damage)) || is_damaged);
    }

    #[test]
    fn a_damaged_payload_works_or_is_refused(module in 0..MODULES.len(), damage in damage()) {
        let is_damaged = !damage.is_empty();
        assert!(module_payload(MODULES[module], &damaged(fields(module), damage)) || is_damaged);
    }

    #[test]
    fn damaged_chunks_work_or_are_refused(
        damage in damage(),
        chunks in vec((prop_oneof![4 => -1..20i64, 1 => any::<i64>()], vec(any::<u8>(), 0..10)), 0..4),
    ) {
        let is_damaged = !damage.is_empty();
        assert!(filter_chunks(&damaged(filter().head().encode(), damage), &chunks) || is_damaged);
    }
}
