//! What a module writes: numbers and strings, each behind its kind, and then an end mark.

use crate::rdb::source::{Source, put_length, read_array, read_length, read_string, read_string_within};
use crate::rdb::unfit::Unfit;

const END: u64 = 0;
const SIGNED: u64 = 1;
const UNSIGNED: u64 = 2;
const FLOAT: u64 = 3;
const DOUBLE: u64 = 4;
const STRING: u64 = 5;

/// Passes over all fields and their end.
pub fn skip_fields(from: &mut Source<'_>) -> Result<(), Unfit> {
    loop {
        match read_length(from)? {
            END => return Ok(()),
            SIGNED | UNSIGNED => _ = read_length(from)?,
            FLOAT => _ = read_array::<4>(from)?,
            DOUBLE => _ = read_array::<8>(from)?,
            STRING => _ = read_string(from)?,
            _ => return Err(Unfit::DAMAGED),
        }
    }
}

fn read_kind(from: &mut Source<'_>, kind: u64) -> Result<(), Unfit> {
    if read_length(from)? == kind { Ok(()) } else { Err(Unfit::DAMAGED) }
}

pub(super) fn read_unsigned<T: TryFrom<u64>>(from: &mut Source<'_>) -> Result<T, Unfit> {
    read_kind(from, UNSIGNED)?;
    read_length(from)?.try_into().map_err(|_| Unfit::DAMAGED)
}

pub(super) fn read_double(from: &mut Source<'_>) -> Result<f64, Unfit> {
    read_kind(from, DOUBLE)?;
    read_array(from).map(f64::from_le_bytes)
}

/// `None`: it has more than `most` bytes.
pub(super) fn read_string_field(from: &mut Source<'_>, most: u64) -> Result<Option<Vec<u8>>, Unfit> {
    read_kind(from, STRING)?;
    read_string_within(from, most)
}

pub(super) fn read_end(from: &mut Source<'_>) -> Result<(), Unfit> {
    read_kind(from, END)
}

pub(super) fn put_unsigned(out: &mut Vec<u8>, number: u64) {
    put_length(out, UNSIGNED);
    put_length(out, number);
}

pub(super) fn put_double(out: &mut Vec<u8>, number: f64) {
    put_length(out, DOUBLE);
    out.extend_from_slice(&number.to_le_bytes());
}

/// The caller appends the string's bytes.
pub(super) fn put_string_head(out: &mut Vec<u8>, len: usize) {
    put_length(out, STRING);
    put_length(out, len as u64);
}

pub(super) fn put_end(out: &mut Vec<u8>) {
    put_length(out, END);
}
