//! Reads in a write batch, of keys whose deadlines pass while a script has their slots.
//!
//! The script may renew such a key, so the read must not find it expired. But it executes at apply, where nothing can wait. If no write
//! of its batch follows, apply leaves it to its connection. And none follows, because the leader ends a forwarded batch behind a read of
//! a reserved slot. For that the sender names the reads in front of the batch's units; this never goes into the log:
//!
//! ```text
//! 16 u8 | length u32 | (writes before it u32 | slot u16)*
//! ```

use slotcast_base::codec::{put_bytes, put_u32, read_bytes, read_u32, take};
use slotcast_base::time::Millis;
use slotcast_base::version;
use slotcast_command::needs::needs;
use slotcast_command::table;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_wire::slot::slot_of;

use crate::Shard;
use crate::log::piece::{Piece, PieceStep};
use crate::log::proposal::{READS_BETWEEN, UNIT_HEAD};
use crate::script::draft::slots_of;
use crate::unit::Resolved;

/// The slots that a forwarded batch reads between its writes.
#[derive(Clone, Copy)]
pub struct ReadsBetween<'a>(&'a [u8]);

impl<'a> ReadsBetween<'a> {
    /// A piece's units with its reads named in front, if there are any.
    pub fn prepend(shard: &Shard, piece: &Piece, units: Vec<u8>) -> Vec<u8> {
        let (mut reads, mut writes) = (Vec::new(), 0);
        for step in &piece.steps[..piece.last_reads()] {
            let PieceStep::Read(args) = step else {
                writes += 1;
                continue;
            };
            let args = args.as_args();
            let needs = table::row_of(args).and_then(|command| needs(command, args).ok());
            for slot in needs.iter().flat_map(slots_of) {
                put_u32(&mut reads, writes);
                reads.extend_from_slice(&slot.to_le_bytes());
            }
        }
        if reads.is_empty()
            || shard.proposer().is_none_or(|proposer| proposer.version() < version::READS_BETWEEN_WRITES)
        {
            return units;
        }
        let mut all = Vec::with_capacity(UNIT_HEAD + reads.len() + units.len());
        all.push(READS_BETWEEN);
        put_bytes(&mut all, &reads);
        all.extend_from_slice(&units);
        all
    }

    /// Takes them off the front of units; `None`: they are cut short.
    pub fn take(units: &mut &'a [u8]) -> Option<Self> {
        let Some(rest) = units.strip_prefix(&[READS_BETWEEN]) else { return Some(Self(&[])) };
        *units = rest;
        read_bytes(units).ok().map(Self)
    }

    /// Whether a read precedes the first write.
    pub fn begin_batch(mut self) -> bool {
        read_u32(&mut self.0) == Ok(0)
    }

    /// How many writes precede the first read of a slot that a script has reserved.
    pub fn first_reserved(mut self, shard: &Shard) -> Option<u32> {
        loop {
            let writes = read_u32(&mut self.0).ok()?;
            if shard.keyspace.reserved.has(u16::from_le_bytes(take(&mut self.0).ok()?)) {
                return Some(writes);
            }
        }
    }
}

/// Whether a key of a request, in one of these slots, is still there after `since` but not as it is by `now`.
pub fn lapses_between(
    shard: &Shard,
    (command, args): Resolved<'_>,
    (since, now): (Millis, Millis),
    is_meant: impl Fn(u16) -> bool,
) -> bool {
    let lapses = |key: &[u8]| {
        let slot = slot_of(key);
        let until =
            || Locked::new(&shard.keyspace, &Needs::Slot(slot), since, 0, &Nobody).live(key)?.lasts_until();
        is_meant(slot) && until().is_some_and(|until| until <= now)
    };
    command.key_positions(args).unwrap_or_default().iter().any(|at| lapses(args.at(*at as usize)))
}
