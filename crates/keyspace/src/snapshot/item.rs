//! What a snapshot consists of, as bytes: a slot with its versions, a string, the beginning of a collection, a part of the
//! collection before it (a hash's field); what follows a slot lies in it. Scripts come before all slots. Numbers are
//! little-endian, every length a u32 in front.
//!
//! An item knows nothing of keyspaces, nor in which order a cut writes slots.

use slotcast_base::codec::{Malformed, put_bytes, put_u32, read_bytes, read_u32, take};
use slotcast_base::time::Millis;
use slotcast_base::version::{self, understood};
use slotcast_lua::sources::Origin;

use crate::memory::record::Record;
use crate::types::value::ValueRef;

// What an item begins with; any other number is a collection's type (`value`).
const STRING: u8 = 0;
const PART: u8 = 2;
const SLOT: u8 = 3;
const EVAL_SCRIPT: u8 = 252;
const LOADED_SCRIPT: u8 = 253;
const LIBRARY: u8 = 254;
const SCRIPT: u8 = 255;

/// Bytes of a part beside its two strings.
const PART_HEAD: usize = 1 + 4 + 4;

/// How a cut writes what it comes across: slots with their numbers and versions, and their records.
#[derive(Clone, Copy)]
pub struct Form {
    /// Appends what begins a slot.
    pub slot: fn(u16, (u32, u32), &mut Vec<u8>),
    /// Appends a record.
    pub record: fn(&Record, &mut Vec<u8>),
    /// Appends about so many bytes of a large collection, from a part on; with which part to go on, if with any.
    pub slice: fn(&Record, usize, usize, &mut Vec<u8>) -> Option<usize>,
    /// Appends the text of a library of functions.
    pub functions: fn(&[u8], &mut Vec<u8>),
    /// Appends a script's text.
    pub script: fn(&[u8], Origin, &mut Vec<u8>),
}

/// As a snapshot's items.
pub const ITEMS: Form =
    Form { slot: put_slot, record: put_record, slice: put_slice, functions: put_library, script: put_script };

/// The same, but each slice of a collection begins with its key again.
pub const RESUMABLE: Form = Form { slice: put_resumable, ..ITEMS };

impl Default for Form {
    fn default() -> Self {
        ITEMS
    }
}

fn put_library(text: &[u8], out: &mut Vec<u8>) {
    out.push(LIBRARY);
    put_bytes(out, text);
}

/// Only entries of [`version::SCRIPT_ORIGINS`] give a text a known origin, so an older node never gets the newer items.
fn put_script(text: &[u8], origin: Origin, out: &mut Vec<u8>) {
    out.push(match origin {
        Origin::Eval => EVAL_SCRIPT,
        Origin::Load => LOADED_SCRIPT,
        Origin::Unknown => SCRIPT,
    });
    put_bytes(out, text);
}

/// Appends a slot's number and its versions (the last change's and the last removal's).
pub fn put_slot(number: u16, (version, removed): (u32, u32), out: &mut Vec<u8>) {
    out.push(SLOT);
    out.extend_from_slice(&number.to_le_bytes());
    put_u32(out, version);
    put_u32(out, removed);
}

/// Appends a record of the slot put before.
pub fn put_record(record: &Record, out: &mut Vec<u8>) {
    put_slice(record, 0, usize::MAX, out);
}

fn put_head(kind: u8, record: &Record, out: &mut Vec<u8>) {
    out.push(kind);
    put_u32(out, record.version());
    out.extend_from_slice(&record.expires_at().unwrap_or(u64::MAX).to_le_bytes());
    put_bytes(out, record.key());
}

fn put_resumable(record: &Record, first: usize, bytes: usize, out: &mut Vec<u8>) -> Option<usize> {
    if first > 0
        && let ValueRef::Collection(value) = record.value()
    {
        put_head(value.collection()?.0, record, out);
    }
    put_slice(record, first, bytes, out)
}

/// See [`Form::slice`].
fn put_slice(record: &Record, first: usize, bytes: usize, out: &mut Vec<u8>) -> Option<usize> {
    let value = match record.value() {
        ValueRef::Bytes(bytes) => {
            put_head(STRING, record, out);
            put_bytes(out, bytes);
            return None;
        }
        ValueRef::Collection(value) => value,
    };
    let (number, collection) = value.collection()?;
    if first == 0 {
        put_head(number, record, out);
    }
    let parts = collection.parts();
    let each = collection.memory() / parts.max(1) + PART_HEAD;
    let end = collection.slice_end(first + bytes.div_ceil(each));
    collection.write(first..end, &mut |one, other| {
        out.push(PART);
        put_bytes(out, one);
        put_bytes(out, other);
    });
    (end < parts).then_some(end)
}

/// See the module's documentation.
pub enum Item<'a> {
    /// A slot and its versions.
    Slot(u16, (u32, u32)),
    /// A string.
    String(Head<'a>, &'a [u8]),
    /// A collection of the type with this number; its parts follow.
    Collection(u8, Head<'a>),
    /// A part.
    Part(&'a [u8], &'a [u8]),
    /// A library of functions.
    Library(&'a [u8]),
    /// A script.
    Script(&'a [u8], Origin),
}

/// What records have in common.
pub struct Head<'a> {
    /// Of its last change.
    pub version: u32,
    /// When it expires.
    pub deadline: Option<Millis>,
    /// Its key.
    pub key: &'a [u8],
}

impl<'a> Item<'a> {
    /// The next item; `None`: its end is not here yet.
    pub fn read(from: &mut &'a [u8]) -> Result<Option<Item<'a>>, Malformed> {
        let mut at = *from;
        let item = match take(&mut at) {
            Err(Malformed) => return Ok(None),
            Ok([SLOT]) => Item::slot(&mut at),
            Ok([STRING]) => Head::read(&mut at).and_then(|head| Ok(Item::String(head, read_bytes(&mut at)?))),
            Ok([PART]) => read_bytes(&mut at).and_then(|one| Ok(Item::Part(one, read_bytes(&mut at)?))),
            Ok([LIBRARY]) => read_bytes(&mut at).map(Item::Library),
            Ok([SCRIPT]) => read_bytes(&mut at).map(|text| Item::Script(text, Origin::Unknown)),
            Ok([EVAL_SCRIPT | LOADED_SCRIPT]) if understood() < version::SCRIPT_ORIGINS => {
                return Err(Malformed);
            }
            Ok([EVAL_SCRIPT]) => read_bytes(&mut at).map(|text| Item::Script(text, Origin::Eval)),
            Ok([LOADED_SCRIPT]) => read_bytes(&mut at).map(|text| Item::Script(text, Origin::Load)),
            Ok([number]) => Head::read(&mut at).map(|head| Item::Collection(number, head)),
        };
        // Lengths fail in one way only: by bytes that are not there.
        Ok(item.ok().inspect(|_| *from = at))
    }

    fn slot(from: &mut &'a [u8]) -> Result<Item<'a>, Malformed> {
        let number = u16::from_le_bytes(take(from)?);
        Ok(Item::Slot(number, (read_u32(from)?, read_u32(from)?)))
    }
}

impl<'a> Head<'a> {
    fn read(from: &mut &'a [u8]) -> Result<Head<'a>, Malformed> {
        let version = read_u32(from)?;
        let deadline = u64::from_le_bytes(take(from)?);
        Ok(Head { version, deadline: (deadline != u64::MAX).then_some(deadline), key: read_bytes(from)? })
    }
}
