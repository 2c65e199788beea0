//! Reads the replies to INVALIDATIONS SUBSCRIBE and STATUS.

use slotcast_wire::frame::Frame;
use slotcast_wire::invalidation::read_ranges;
use slotcast_wire::position::Position;

use crate::follow::Offer;
use crate::memory::told::{Start, Subscribed};

/// Of the reply to SUBSCRIBE: `shard => [status, lineage, index, epoch, [first last ...], address]`
pub fn read_begun((shard, begun): &(Frame, Frame)) -> Option<(u32, Option<Subscribed>)> {
    let (Frame::Integer(shard), Frame::Array(parts)) = (shard, begun) else { return None };
    let shard = u32::try_from(*shard).ok()?;
    let [status, Frame::Integer(lineage), Frame::Integer(index), Frame::Integer(epoch), slots, ..] =
        parts.as_slice()
    else {
        return None;
    };
    let start = match status.as_bytes()? {
        b"fresh" => Start::Fresh,
        b"resumed" | b"behind" => Start::Resumed,
        b"flush" => Start::Flush,
        _ => return Some((shard, None)),
    };
    let (lineage, index) = (u64::try_from(*lineage).ok()?, u64::try_from(*index).ok()?);
    let (epoch, slots) = (u64::try_from(*epoch).ok()?, read_ranges(slots)?);
    let position = Position { shard, lineage, index };
    // A history that has not begun has no positions.
    let begun = (lineage != 0).then_some(Subscribed { start, position, epoch, slots });
    Some((shard, begun))
}

/// Of one shard's part of that reply.
pub fn is_behind(begun: &Frame) -> bool {
    matches!(begun, Frame::Array(parts) if parts.first().and_then(Frame::as_bytes) == Some(b"behind"))
}

/// The reply to STATUS: `shard => {lineage, floor, ...}`
pub fn read_offers(frame: &Frame) -> Option<Vec<(u32, Offer)>> {
    let Frame::Map(shards) = frame else { return None };
    let number = |fields: &[(Frame, Frame)], name: &[u8]| {
        let (_, value) = fields.iter().find(|(field, _)| field.as_bytes() == Some(name))?;
        let Frame::Integer(value) = value else { return None };
        u64::try_from(*value).ok()
    };
    let offer = |(shard, fields): &(Frame, Frame)| {
        let (Frame::Integer(shard), Frame::Map(fields)) = (shard, fields) else { return None };
        let (lineage, floor) = (number(fields, b"lineage")?, number(fields, b"floor")?);
        Some((u32::try_from(*shard).ok()?, Offer { lineage, floor }))
    };
    shards.iter().map(offer).collect()
}
