//! From JSON text to a document: `serde_json` reads, and its events go straight into a builder.

use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::types::document::builder::Builder;
use crate::types::document::limits::Invalid;
use crate::types::document::node::Shape;
use crate::types::document::root::Document;

/// The document that a text describes.
pub fn parse(text: &[u8]) -> Result<Document, Invalid> {
    let (mut reader, mut events) = (serde_json::Deserializer::from_slice(text), Events::default());
    // Its own limit is one level below the builder's, which ends the recursion instead.
    reader.disable_recursion_limit();
    match reader.deserialize_any(&mut events).and_then(|()| reader.end()) {
        Ok(()) => events.builder.finish(),
        Err(error) => Err(events.refusal.unwrap_or_else(|| Invalid::Syntax(error.to_string()))),
    }
}

#[derive(Default)]
struct Events {
    builder: Builder,
    /// Whether the next string is a member's name.
    expects_name: bool,
    /// Why the builder stopped: serde's errors carry only text.
    refusal: Option<Invalid>,
}

impl Events {
    fn pass<E: Error>(&mut self, event: impl FnOnce(&mut Builder) -> Result<(), Invalid>) -> Result<(), E> {
        event(&mut self.builder).map_err(|invalid| E::custom(self.refusal.insert(invalid)))
    }

    fn value<E: Error>(&mut self, shape: Shape<'_>) -> Result<(), E> {
        self.pass(|builder| builder.value(shape))
    }
}

impl<'de> DeserializeSeed<'de> for &mut Events {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, reader: D) -> Result<(), D::Error> {
        reader.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Events {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.value(Shape::Null)
    }

    fn visit_bool<E: Error>(self, truth: bool) -> Result<(), E> {
        self.value(Shape::Bool(truth))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<(), E> {
        self.value(Shape::Int(number))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<(), E> {
        self.value(Shape::Uint(number))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<(), E> {
        self.value(Shape::Float(number))
    }

    fn visit_str<E: Error>(self, string: &str) -> Result<(), E> {
        if self.expects_name {
            self.pass(|builder| builder.name(string))
        } else {
            self.value(Shape::String(string.as_bytes()))
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.value(Shape::Array)?;
        while elements.next_element_seed(&mut *self)?.is_some() {}
        self.pass(Builder::end)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        self.value(Shape::Object)?;
        loop {
            self.expects_name = true;
            let name = members.next_key_seed(&mut *self)?;
            self.expects_name = false;
            if name.is_none() {
                return self.pass(Builder::end);
            }
            members.next_value_seed(&mut *self)?;
        }
    }
}
