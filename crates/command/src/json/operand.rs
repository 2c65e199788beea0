//! Paths and JSON values among a request's arguments.

use slotcast_keyspace::types::document::limits::{Invalid, MAX_TEXT};
use slotcast_keyspace::types::document::node::Shape;
use slotcast_keyspace::types::document::parse::parse;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::number::parse_i64;
use smallvec::SmallVec;

use crate::error::CommandError;
use crate::json::plan::Edit;

/// The path of a request that names none.
pub const ROOT: &[u8] = b".";

/// The optional path that ends a request.
pub fn last_path(args: Args<'_>, at: usize) -> Result<&[u8], CommandError> {
    if args.len() > at + 1 {
        return Err(CommandError::arity(&String::from_utf8_lossy(args.name())));
    }
    Ok(args.get(at).unwrap_or(ROOT))
}

/// A parsed argument. The usual scalars are read in place, so that setting one field allocates nothing here.
pub enum Operand<'a> {
    Scalar(Shape<'a>),
    Parsed(Document),
}

impl<'a> Operand<'a> {
    pub fn parse(text: &'a [u8]) -> Result<Self, Invalid> {
        match plain_scalar(text) {
            Some(shape) => Ok(Self::Scalar(shape)),
            None => parse(text).map(Self::Parsed),
        }
    }

    pub fn shape(&self) -> Shape<'_> {
        match self {
            Self::Scalar(shape) => *shape,
            Self::Parsed(document) => document.root().shape(),
        }
    }

    /// The edit that puts it in the place of a match.
    pub fn replacement(&self) -> Edit<'_> {
        match self {
            Self::Scalar(shape) => Edit::Set(*shape),
            Self::Parsed(document) => Edit::Replace(document.root()),
        }
    }

    pub fn into_document(self) -> Document {
        match self {
            Self::Scalar(shape) => Document::of(shape),
            Self::Parsed(document) => document,
        }
    }
}

fn plain_scalar(text: &[u8]) -> Option<Shape<'_>> {
    match text {
        _ if text.len() > MAX_TEXT => None,
        b"null" => Some(Shape::Null),
        b"true" => Some(Shape::Bool(true)),
        b"false" => Some(Shape::Bool(false)),
        [b'"', inner @ .., b'"'] => {
            let is_literal = inner.iter().all(|byte| !matches!(byte, 0..0x20 | b'"' | b'\\'));
            (is_literal && str::from_utf8(inner).is_ok()).then_some(Shape::String(inner))
        }
        [b'-' | b'0'..=b'9', ..] if text.contains(&b'.') => {
            serde_json::from_slice(text).ok().map(Shape::Float)
        }
        _ => parse_i64(text).map(Shape::Int),
    }
}

/// The values to insert into an array, and the size of their text with a comma for each.
pub fn parse_all(texts: Args<'_>) -> Result<(SmallVec<Document, 1>, usize), Invalid> {
    let (mut values, mut size) = (SmallVec::new(), 0);
    for text in texts {
        let value = parse(text)?;
        size += value.root().text_size() + 1;
        if size > MAX_TEXT {
            return Err(Invalid::TooLarge);
        }
        values.push(value);
    }
    Ok((values, size))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_scalar_read_in_place_is_what_the_parser_reads(
            text in r#"[-+]?[01]{1,2}[.e ]?[01]?|-?[0-9]{18,20}(\.5e[0-9]{3})?|"[né"\\\t]{0,3}""#
        ) {
            let (operand, document) = (Operand::parse(text.as_bytes()), parse(text.as_bytes()));
            let expected = document.as_ref().map(|document| document.root().shape());
            prop_assert_eq!(operand.as_ref().map(Operand::shape), expected);
        }
    }
}
