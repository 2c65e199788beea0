//! What Redis 7.0's form of a stream lacks: its idempotent producers, and the entries that XNACK has given back.
//!
//! Redis 8.8's form has both, but no other Redis or Valkey reads it. So a stream is written in the old form, and its *extension* as
//! an auxiliary field, which they all skip: in a file in front of the key, in a payload behind the value.
//!
//! ```text
//! extension = count | group* | has producers | producers?
//! group     = name | has a placeholder | count | id*     the nacked entries in their order; the value gives them to the consumer ""
//! producers = as in Redis 8.8
//! ```

use crate::rdb::source::{REMARK, Source, put_length, put_string, read_array, read_length, read_string};
use crate::rdb::stream::{id, put_nacked, put_producers, read_producers};
use crate::rdb::unfit::Unfit;
use crate::types::consumer_group::{Group, PLACEHOLDER};
use crate::types::stream::Stream;
use crate::types::value::{Value, ValueRef};

/// The name of the auxiliary field.
pub const NAME: &[u8] = b"slotcast-stream";

/// Appends the field, if the value is a stream that needs one.
pub fn put(out: &mut Vec<u8>, value: &ValueRef<'_>) {
    let Some(stream) = value.of::<Stream>().filter(|stream| stream.is_extended()) else { return };
    let groups = || stream.groups().filter(|(_, group)| group.nacked_len() > 0);
    let mut extension = Vec::new();
    put_length(&mut extension, groups().count() as u64);
    for (name, group) in groups() {
        put_string(&mut extension, name);
        put_length(&mut extension, group.consumer(PLACEHOLDER).is_none().into());
        put_nacked(&mut extension, group);
    }
    put_length(&mut extension, stream.producers().is_some().into());
    if let Some(producers) = stream.producers() {
        put_producers(&mut extension, producers);
    }
    out.push(REMARK);
    put_string(out, NAME);
    put_string(out, &extension);
}

/// The extension in the bytes behind a payload's value. Any other bytes there are ignored, as in Redis.
pub fn find(behind: &[u8]) -> Result<Option<Vec<u8>>, Unfit> {
    let field = behind.strip_prefix(&[REMARK, NAME.len() as u8]).and_then(|rest| rest.strip_prefix(NAME));
    field.map(|mut rest| read_string(&mut Source::new(&mut rest, 0))).transpose()
}

/// Completes a value, or its last part.
pub fn apply(extension: Option<&[u8]>, value: &mut Value) -> Result<(), Unfit> {
    let Some(mut extension) = extension else { return Ok(()) };
    let Value::Stream(stream) = value else { return Err(Unfit::DAMAGED) };
    let from = &mut Source::new(&mut extension, 0);
    for _ in 0..read_length(from)? {
        let name = read_string(from)?;
        stream.edit_group(&name, |group| read_nacked(group, from)).ok_or(Unfit::DAMAGED)??;
    }
    if read_length(from)? != 0 {
        stream.set_producers(read_producers(from)?);
    }
    Ok(())
}

fn read_nacked(group: &mut Group, from: &mut Source<'_>) -> Result<(), Unfit> {
    let has_placeholder = read_length(from)? != 0;
    for _ in 0..read_length(from)? {
        let id = id(read_array(from)?);
        let times = group.pending_at(id).ok_or(Unfit::DAMAGED)?.times;
        group.nack(id, times);
    }
    if has_placeholder && group.leave(PLACEHOLDER) != Some(0) {
        return Err(Unfit::DAMAGED);
    }
    Ok(())
}
