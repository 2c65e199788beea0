//! Values that Redis keeps in modules: the id of their type, then fields. JSON documents and Bloom filters are types of our own.

mod cbor;
pub mod document;
pub mod fields;
pub mod filter;
mod id;

use crate::rdb::module::id::TypeId;
use crate::rdb::source::{Source, read_length};
use crate::rdb::unfit::Unfit;
use crate::types::value::{Typed, Value};

/// The value behind RDB type 7. It is read whole, which its type's limits bound.
pub fn read_module_value(from: &mut Source<'_>) -> Result<Value, Unfit> {
    let value = match TypeId(read_length(from)?) {
        TypeId::JSON_TEXT => document::read_text(from)?.into_value(),
        TypeId::JSON_CBOR => document::read_cbor(from)?.into_value(),
        TypeId::FILTER => filter::read(from)?.into_value(),
        other => return Err(other.refusal()),
    };
    fields::read_end(from).map(|()| value)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value as Json;
    use slotcast_base::version::NEWEST;

    use super::*;
    use crate::rdb::payload::{Refused, dump, restore};
    use crate::rdb::source::put_length;
    use crate::rdb::value::put_value_slice;
    use crate::types::document::parse::parse;
    use crate::types::filter::Filter;
    use crate::types::filter::head::Head;

    fn read(mut bytes: &[u8]) -> Result<Value, Unfit> {
        read_module_value(&mut Source::new(&mut bytes, u64::MAX))
    }

    /// A payload without its type, version and checksum.
    fn body(value: &Value) -> Vec<u8> {
        let payload = dump(value.as_ref());
        payload[1..payload.len() - 10].to_vec()
    }

    fn behind(id: TypeId, fields: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_length(&mut out, id.0);
        [&out, fields].concat()
    }

    fn document(text: &str) -> Value {
        parse(text.as_bytes()).unwrap().into_value()
    }

    fn filter(capacity: u64, items: impl IntoIterator<Item: AsRef<[u8]>>) -> Value {
        let mut filter = Filter::new(&Head::new(capacity, 0.01, 2, true).unwrap()).unwrap();
        items.into_iter().for_each(|item| _ = filter.add(item.as_ref()).unwrap());
        filter.into_value()
    }

    fn values() -> impl Strategy<Value = Value> {
        let scalar = prop_oneof![
            any::<Option<bool>>().prop_map(Json::from),
            any::<i64>().prop_map(Json::from),
            any::<f64>().prop_map(Json::from),
            ".{0,40}".prop_map(Json::from),
        ];
        let json = scalar.prop_recursive(3, 40, 5, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..5).prop_map(Json::from),
                prop::collection::vec((".{0,4}", inner), 0..5).prop_map(Json::from_iter),
            ]
        });
        let repeated = |(json, count): (Json, usize)| {
            let members = Json::from_iter((0..count).map(|n| (format!("\"{n}"), json.clone())));
            document(&format!("[[{}],{members},1]", Json::from(vec![json; count])))
        };
        prop_oneof![
            json.clone().prop_map(|json| document(&json.to_string())),
            (json, 0..300usize).prop_map(repeated),
            (1..50u64, 0..5000u32)
                .prop_map(|(capacity, items)| filter(capacity, (0..items).map(u32::to_le_bytes))),
        ]
    }

    #[test]
    fn a_document_is_its_text() {
        let id = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03";
        assert_eq!(body(&document(r#"{ "a": 1 }"#)), [&id[..], b"\x05\x07{\"a\":1}\0"].concat());
        // Redis stores a text that is a number as a number, and compresses others.
        for (fields, text) in
            [(&b"\x05\xc0\x2a\0"[..], "42"), (b"\x05\xc3\x06\x06\x02123\x20\x02\0", "123123")]
        {
            assert_eq!(body(&read(&[id, fields].concat()).unwrap()), body(&document(text)));
        }
    }

    #[test]
    fn a_filter_has_the_bits_of_redis() {
        let fields = [
            &b"\x02\x02\x02\x01\x02\x05\x02\x02\x02\x02\x04"[..],
            &0.005f64.to_le_bytes(),
            b"\x02\x08\x04",
            &(-libm::log(0.005) / 0.480453013918201).to_le_bytes(),
            b"\x02\x40\x40\x02\x00\x05\x08\x0a\x64\x80\x88\x22\x90\x01\x22\x02\x02\0",
        ];
        assert_eq!(body(&filter(2, ["a", "hello world"])), behind(TypeId::FILTER, &fields.concat()));
    }

    #[test]
    fn older_rules_refuse_both_types() {
        for payload in [document("{}"), filter(2, [""; 0])].map(|value| dump(value.as_ref())) {
            assert_eq!(dump(restore(&payload, NEWEST).unwrap().as_ref()), payload);
            assert!(matches!(restore(&payload, 5), Err(Refused::Unfit(_))));
        }
    }

    #[test]
    fn a_length_beyond_the_limits_is_refused_before_its_bytes_are_read() {
        let why = |id, fields: &[u8]| read(&behind(id, fields)).unwrap_err().0;
        assert_eq!(why(TypeId::JSON_TEXT, b"\x05\x80\x03\0\0\0[1,"), "it ends too early");
        for fields in [&b"\x05\x80\x7f\0\0\0"[..], b"\x05\xc3\x01\x80\x7f\0\0\0"] {
            assert!(why(TypeId::JSON_TEXT, fields).contains("64 MiB"));
            assert!(why(TypeId::JSON_CBOR, fields).contains("64 MiB"));
        }
        assert!(
            why(TypeId::FILTER, b"\x02\0\x02\x80\x7f\0\0\0\x02\x05\x02\x02").contains("number of layers")
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(96))]
        #[test]
        fn slices_are_short_and_make_the_value(value in values(), bytes in 0..3000usize) {
            let (mut out, mut next) = (Vec::new(), Some(0));
            while let Some(first) = next {
                let before = out.len();
                next = put_value_slice(&mut out, &value.as_ref(), first, bytes);
                prop_assert!(out.len() - before < bytes + 4000);
            }
            prop_assert_eq!(&out, &body(&value));
            prop_assert_eq!(body(&read(&out).unwrap()), out);
        }

        #[test]
        fn changed_bytes_are_refused_or_are_a_sound_value(value in values(), changes: Vec<(u8, u8)>, cut: prop::sample::Index) {
            let whole = body(&value);
            prop_assert!(read(&whole[..cut.index(whole.len())]).is_err());
            for (at, byte) in changes.into_iter().take(8) {
                let mut changed = whole.clone();
                changed[usize::from(at) % whole.len()] = byte;
                if let Ok(written) = read(&changed).map(|other| body(&other)) {
                    prop_assert_eq!(body(&read(&written).unwrap()), written);
                }
            }
        }
    }
}
