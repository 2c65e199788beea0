//! A document from CBOR (RFC 8949), in which arrays of numbers may be the little-endian typed arrays of RFC 8746.
//!
//! Strings are borrowed from the input and containers grow item by item, so no announced length takes memory.

use std::borrow::Cow;

use ciborium_ll::{Decoder, Header, simple};
use half::{bf16, f16};

use crate::types::document::builder::Builder;
use crate::types::document::limits::Invalid;
use crate::types::document::node::Shape;
use crate::types::document::root::Document;

/// Redis's own tag: the RFC has none for this format.
const BFLOAT16_ARRAY: u64 = 65536;

/// The bytes must be exactly one item.
pub fn decode(bytes: &[u8]) -> Result<Document, Invalid> {
    let mut reader = Reader { rest: bytes, builder: Builder::default() };
    let header = reader.header()?;
    reader.item(header)?;
    if reader.rest.is_empty() { reader.builder.finish() } else { Err(damaged()) }
}

fn damaged() -> Invalid {
    Invalid::Syntax("its CBOR is damaged".into())
}

struct Reader<'a> {
    rest: &'a [u8],
    builder: Builder,
}

impl<'a> Reader<'a> {
    fn header(&mut self) -> Result<Header, Invalid> {
        Decoder::from(&mut self.rest).pull().map_err(|_| damaged())
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Invalid> {
        self.rest.split_off(..len).ok_or_else(damaged)
    }

    /// The bytes behind a string's header. One without a length comes in segments.
    fn string(&mut self, header: Header) -> Result<Cow<'a, [u8]>, Invalid> {
        if let Header::Text(Some(len)) | Header::Bytes(Some(len)) = header {
            return self.take(len).map(Cow::Borrowed);
        }
        let mut joined = Vec::new();
        loop {
            match (header, self.header()?) {
                (_, Header::Break) => return Ok(joined.into()),
                (Header::Text(_), Header::Text(Some(len))) | (Header::Bytes(_), Header::Bytes(Some(len))) => {
                    joined.extend_from_slice(self.take(len)?);
                }
                _ => return Err(damaged()),
            }
        }
    }

    fn item(&mut self, header: Header) -> Result<(), Invalid> {
        let text;
        let scalar = match header {
            Header::Simple(simple::NULL) => Shape::Null,
            Header::Simple(simple::FALSE) => Shape::Bool(false),
            Header::Simple(simple::TRUE) => Shape::Bool(true),
            Header::Positive(number) => Shape::Uint(number),
            Header::Negative(inverted) => match i64::try_from(inverted) {
                Ok(inverted) => Shape::Int(!inverted),
                Err(_) => Shape::Float(!i128::from(inverted) as f64),
            },
            Header::Float(number) => Shape::Float(number),
            Header::Text(_) => {
                text = self.string(header)?;
                Shape::String(&text)
            }
            Header::Array(len) => return self.container(Shape::Array, len),
            Header::Map(len) => return self.container(Shape::Object, len),
            Header::Tag(tag) => return self.typed_array(tag),
            Header::Simple(_) | Header::Bytes(_) | Header::Break => return Err(damaged()),
        };
        self.builder.value(scalar)
    }

    /// The builder's limit of depth bounds the recursion.
    fn container(&mut self, shape: Shape<'_>, len: Option<usize>) -> Result<(), Invalid> {
        self.builder.value(shape)?;
        for _ in 0..len.unwrap_or(usize::MAX) {
            let value = match self.header()? {
                Header::Break if len.is_none() => break,
                element if shape == Shape::Array => element,
                name @ Header::Text(_) => {
                    let name = self.string(name)?;
                    self.builder.name(str::from_utf8(&name).map_err(|_| damaged())?)?;
                    self.header()?
                }
                _ => return Err(damaged()),
            };
            self.item(value)?;
        }
        self.builder.end()
    }

    fn typed_array(&mut self, tag: u64) -> Result<(), Invalid> {
        match tag {
            64 | 68 => self.numbers(|bytes| Shape::Int(u8::from_le_bytes(bytes).into())),
            69 => self.numbers(|bytes| Shape::Int(u16::from_le_bytes(bytes).into())),
            70 => self.numbers(|bytes| Shape::Int(u32::from_le_bytes(bytes).into())),
            71 => self.numbers(|bytes| Shape::Uint(u64::from_le_bytes(bytes))),
            72 => self.numbers(|bytes| Shape::Int(i8::from_le_bytes(bytes).into())),
            77 => self.numbers(|bytes| Shape::Int(i16::from_le_bytes(bytes).into())),
            78 => self.numbers(|bytes| Shape::Int(i32::from_le_bytes(bytes).into())),
            79 => self.numbers(|bytes| Shape::Int(i64::from_le_bytes(bytes))),
            84 => self.numbers(|bytes| Shape::Float(f16::from_le_bytes(bytes).into())),
            85 => self.numbers(|bytes| Shape::Float(f32::from_le_bytes(bytes).into())),
            86 => self.numbers(|bytes| Shape::Float(f64::from_le_bytes(bytes))),
            BFLOAT16_ARRAY => self.numbers(|bytes| Shape::Float(bf16::from_le_bytes(bytes).into())),
            _ => Err(Invalid::Syntax(format!("its CBOR has the tag {tag}, which isn't known here"))),
        }
    }

    fn numbers<const N: usize>(&mut self, number: fn([u8; N]) -> Shape<'static>) -> Result<(), Invalid> {
        let header @ Header::Bytes(_) = self.header()? else { return Err(damaged()) };
        let bytes = self.string(header)?;
        let (numbers, []) = bytes.as_chunks() else { return Err(damaged()) };
        self.builder.value(Shape::Array)?;
        numbers.iter().try_for_each(|bytes| self.builder.value(number(*bytes)))?;
        self.builder.end()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::document::parse::parse;
    use crate::types::document::text::{Style, print};

    const ITEMS: &[(&[u8], &str)] = &[
        (b"\xa2\x61b\x83\xf4\xf5\xf6\x61a\xa0", r#"{"b":[false,true,null],"a":{}}"#),
        (b"\xbf\x7f\x61a\x62\xc3\xa9\xff\x9f\x01\x38\x63\xff\xff", r#"{"aé":[1,-100]}"#),
        (b"\x3b\x7f\xff\xff\xff\xff\xff\xff\xff", "-9223372036854775808"),
        (b"\x3b\xff\xff\xff\xff\xff\xff\xff\xff", "-1.8446744073709552e19"),
        (b"\x82\xf9\x3c\x00\xfb\x3f\xb9\x99\x99\x99\x99\x99\x9a", "[1.0,0.1]"),
        (b"\xd8\x40\x42\x01\xff", "[1,255]"),
        (b"\xd8\x45\x42\xfe\xff", "[65534]"),
        (b"\xd8\x46\x44\xfe\xff\xff\xff", "[4294967294]"),
        (b"\xd8\x47\x48\xfe\xff\xff\xff\xff\xff\xff\xff", "[18446744073709551614]"),
        (b"\xd8\x48\x42\x01\xff", "[1,-1]"),
        (b"\xd8\x4d\x42\xfe\xff", "[-2]"),
        (b"\xd8\x4e\x44\xfe\xff\xff\xff", "[-2]"),
        (b"\xd8\x4f\x48\xfe\xff\xff\xff\xff\xff\xff\xff", "[-2]"),
        (b"\xd8\x54\x44\x00\x3e\x00\xc0", "[1.5,-2.0]"),
        (b"\xd8\x55\x44\0\0\xc0\x3f", "[1.5]"),
        (b"\xd8\x56\x48\0\0\0\0\0\0\xf8\x3f", "[1.5]"),
        (b"\xda\0\x01\0\0\x42\xc0\x3f", "[1.5]"),
    ];

    fn text(document: &Document) -> String {
        let mut out = Vec::new();
        print(document.root(), &Style::default(), 0, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_kind_of_item_is_read_whole_or_not_at_all() {
        for (bytes, expected) in ITEMS {
            assert_eq!(text(&decode(bytes).unwrap()), *expected);
            assert!((0..bytes.len()).all(|cut| decode(&bytes[..cut]).is_err()), "{expected}");
        }
    }

    #[test]
    fn what_json_cannot_hold_is_refused() {
        for (bytes, what) in [
            (&b"\x01\x01"[..], "two items"),
            (b"\xa1\x01\x01", "a number as a name"),
            (b"\x61\xff", "no UTF-8"),
            (b"\xd8\x54\x42\x00\x7c", "infinity"),
            (b"\xd8\x55\x43abc", "a part of a number"),
            (b"\xc1\x01", "a date"),
            (b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff\x01", "an endless array"),
            (b"\x7b\xff\xff\xff\xff\xff\xff\xff\xffa", "an endless string"),
        ] {
            assert!(decode(bytes).is_err(), "{what}");
        }
        assert_eq!(decode(&[0x81; 100_000]).unwrap_err(), Invalid::TooDeep);
    }

    proptest! {
        #[test]
        fn changed_bytes_are_refused_or_are_valid_json(at: prop::sample::Index, byte: u8) {
            for (bytes, _) in ITEMS {
                let mut changed = bytes.to_vec();
                changed[at.index(bytes.len())] = byte;
                if let Ok(document) = decode(&changed) {
                    prop_assert!(parse(text(&document).as_bytes()).unwrap().root().equals(document.root()));
                }
            }
        }
    }
}
