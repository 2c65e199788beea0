//! A payload that is decoded part by part, so that a large value is not in memory a second time.

use slotcast_base::version::NEWEST;

use crate::rdb::content::{Content, Place, Store, elements};
use crate::rdb::payload::{Refused, opened};
use crate::rdb::source::Source;
use crate::rdb::stream_extension;
use crate::rdb::template::Templates;
use crate::rdb::unfit::Unfit;
use crate::rdb::value::read_value;
use crate::types::value::Value;

/// A payload that has been read through once.
pub struct Skimmed<'a> {
    /// The last part of a large value, or all of any other.
    pub last: Value,
    body: &'a [u8],
    place: Option<Place>,
}

impl<'a> Skimmed<'a> {
    /// Checks all of it.
    pub fn of(payload: &'a [u8]) -> Result<Self, Refused> {
        let (typed, version) = opened(payload, NEWEST)?;
        let (&kind, body) = typed.split_first().ok_or(Refused::Unfit(Unfit::DAMAGED))?;
        let (templates, mut rest, mut earlier) = (Templates::default(), body, 0);
        let count = &mut |part: Value| {
            earlier += elements(&part.as_ref());
            Ok(())
        };
        let mut last = read_value(kind, version, &templates, &mut Source::in_parts(&mut rest, count))
            .map_err(Refused::Unfit)?;
        let extension = stream_extension::find(rest).map_err(Refused::Unfit)?;
        stream_extension::apply(extension.as_deref(), &mut last).map_err(Refused::Unfit)?;
        let bytes = 0..body.len() as u64;
        let place = (earlier > 0).then(|| Place {
            kind,
            version,
            templates: templates.into(),
            bytes,
            earlier,
            extension,
        });
        Ok(Self { last, body, place })
    }

    /// All of the value.
    pub fn content(&self) -> Content<'_> {
        Content {
            last: self.last.as_ref(),
            stored: self.place.as_ref().map(|place| (Store::Bytes(self.body), place)),
        }
    }
}
