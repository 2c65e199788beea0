//! A value that may be too large to hold in memory, so that it is read from its file part by part.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use crate::rdb::dialect::Dialect;
use crate::rdb::payload::dump_in;
use crate::rdb::source::Source;
use crate::rdb::stream_extension;
use crate::rdb::template::Templates;
use crate::rdb::unfit::Unfit;
use crate::rdb::value::read_value;
use crate::types::value::{Value, ValueRef};

/// What an element can take more in a payload than in memory, where a number has no digits: for a field and its value.
const ELEMENT_BYTES: usize = 24;
/// An entry of a stream has any number of values, each of which may take so many times its memory.
const STREAM_FACTOR: usize = 3;

const READ_BYTES: usize = 256 << 10;

/// Where a large value is in its file.
#[derive(Debug)]
pub struct Place {
    pub(super) kind: u8,
    pub(super) version: u16,
    pub(super) templates: Arc<Templates>,
    pub(super) bytes: Range<u64>,
    /// The elements of all parts but the last.
    pub(super) earlier: usize,
    /// A stream's extension, which stands outside of the value.
    pub(super) extension: Option<Vec<u8>>,
}

impl Place {
    /// The value's bytes. The file's position stays, because its reader goes on from there.
    pub(super) fn open<'a>(&self, file: &'a File) -> impl Read + use<'a> {
        let from = ReadAt { file, position: self.bytes.start };
        BufReader::with_capacity(READ_BYTES, from.take(self.bytes.end - self.bytes.start))
    }

    /// All of the value at once.
    pub(super) fn whole(&self, file: &File) -> Result<Value, Unfit> {
        self.whole_in(Store::File(file))
    }

    fn whole_in(&self, store: Store<'_>) -> Result<Value, Unfit> {
        let mut value = read_value(
            self.kind,
            self.version,
            &self.templates,
            &mut Source::new(&mut *store.open(self), u64::MAX),
        )?;
        stream_extension::apply(self.extension.as_deref(), &mut value)?;
        Ok(value)
    }
}

/// What a large value is read from.
#[derive(Clone, Copy)]
pub(super) enum Store<'a> {
    File(&'a File),
    /// Just the value's bytes.
    Bytes(&'a [u8]),
}

impl<'a> Store<'a> {
    fn open(self, place: &Place) -> Box<dyn Read + 'a> {
        match self {
            Self::File(file) => Box::new(place.open(file)),
            Self::Bytes(bytes) => Box::new(bytes),
        }
    }
}

struct ReadAt<'a> {
    file: &'a File,
    position: u64,
}

impl Read for ReadAt<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(into, self.position)?;
        self.position += count as u64;
        Ok(count)
    }
}

/// A collection's elements, or a string's bytes.
pub(super) fn elements(value: &ValueRef<'_>) -> usize {
    match value {
        ValueRef::Bytes(bytes) => bytes.len(),
        ValueRef::Collection(value) => match &**value {
            Value::Hash(hash) => hash.count(0),
            value => value.collection().map_or(0, |(_, collection)| collection.len()),
        },
    }
}

/// A value as a sequence of parts, each a value of the same type. One that is in memory is its only part.
pub struct Content<'a> {
    /// The last part. A stream's has its marks, groups and producers.
    pub last: ValueRef<'a>,
    pub(super) stored: Option<(Store<'a>, &'a Place)>,
}

impl<'a> From<ValueRef<'a>> for Content<'a> {
    fn from(last: ValueRef<'a>) -> Self {
        Self { last, stored: None }
    }
}

impl Content<'_> {
    /// Whether the last part is all of it.
    pub fn is_in_memory(&self) -> bool {
        self.stored.is_none()
    }

    /// A collection's elements, or a string's bytes.
    pub fn elements(&self) -> usize {
        self.stored.map_or(0, |(_, place)| place.earlier) + elements(&self.last)
    }

    /// Its bytes in the file; or in memory, with what a payload may add to each element. A document's text counts if it is longer.
    pub fn size(&self) -> u64 {
        match (self.stored, &self.last) {
            (Some((_, place)), _) => place.bytes.end - place.bytes.start,
            (None, ValueRef::Bytes(bytes)) => bytes.len() as u64,
            (None, ValueRef::Collection(value)) => match &**value {
                Value::Document(document) => value.memory().max(document.root().text_size()) as u64,
                Value::Stream(_) => (value.memory() * STREAM_FACTOR) as u64,
                value => (value.memory() + self.last.len() * ELEMENT_BYTES) as u64,
            },
        }
    }

    /// Calls `take` with each part, until it fails.
    pub fn each<E: From<Unfit>>(
        &self,
        mut take: impl FnMut(&ValueRef<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        if let Some((store, place)) = self.stored {
            let mut failure = None;
            let take_part = &mut |part: Value| {
                failure = take(&part.as_ref()).err();
                failure.as_ref().map_or(Ok(()), |_| Err(Unfit::new("it is not read on")))
            };
            let read = read_value(
                place.kind,
                place.version,
                &place.templates,
                &mut Source::in_parts(&mut *store.open(place), take_part),
            );
            read.map_err(|why| failure.unwrap_or_else(|| why.into()))?;
        }
        take(&self.last)
    }

    /// All of it as one payload, however much memory that takes.
    pub fn dump(&self, dialect: Dialect) -> Result<Vec<u8>, Unfit> {
        Ok(match self.stored {
            Some((store, place)) => dump_in(dialect, &place.whole_in(store)?.as_ref()),
            None => dump_in(dialect, &self.last),
        })
    }
}
