//! What the logs of two shards say while slots go from one to the other ([`ownership`](crate::migration::ownership) says what
//! follows from it), as bytes.
//!
//! ```text
//! transfer = migration u64 | term u64 | turn u64 | step
//! step     = 0 | slots                         giver: freeze them
//!          | 1                                 giver: thaw them
//!          | 2                                 giver: they have gone
//!          | 3 | number u32 | piece*           taker: take this
//!          | 4 | number u32 | clock u64 | piece*   taker: take this, which is the last, and serve them
//!          | 5                                 taker: refuse them
//!          | 6 | slots                         either: behind this transfer it has these slots and no others (since version 6)
//! piece    = 0 | slot u16 | length u32 | items           all of a slot
//!          | 1 | slot u16 | version u32 | lineage u64 | length u32 | entry    what has been executed there since
//!          | 2 | slot u16 | length u32 | name | length u32 | sha    the function that the next entry calls
//!          | 3 | slot u16 | length u32 | items           more of a slot that came without its records (since version 5)
//!          | 4 | slot u16 | length u32 | text            a text of EVAL for the script cache (since version 8)
//!          | 5 | slot u16 | length u32 | text            a loaded script (since version 8)
//! ```
//! An entry of a piece has one unit, with the time, the seed and the lineage that it was executed with, and the version that
//! the slot had then. If the taker comes to another one, or has another function of that name, it would not do the same, and
//! refuses the slots.

use slotcast_base::codec::{Malformed, put_bytes, put_u32, read_bytes, read_u32, take};
use slotcast_base::id::TransferId;
use slotcast_base::time::Millis;
use slotcast_base::version::{self, understood};
use slotcast_tracking::slots::Slots;

use crate::migration::ownership::{put_id, put_slots, read_id, read_slots};

const SLOT: u8 = 0;
const ENTRY: u8 = 1;
const FUNCTION: u8 = 2;
const MORE: u8 = 3;
const EVAL_SCRIPT: u8 = 4;
const LOADED_SCRIPT: u8 = 5;

/// What a log says of a transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferStep<'a> {
    /// Giver: from here on it refuses what is for these slots.
    Freeze(Slots),
    /// Giver: it serves them again.
    Thaw,
    /// Giver: the taker has them.
    Release,
    /// Taker: more of them.
    Take {
        /// Pieces before these.
        number: u32,
        /// See the module's documentation.
        pieces: &'a [u8],
    },
    /// Taker: the rest of them; it serves them from here on.
    Adopt {
        /// Pieces before these.
        number: u32,
        /// The giver's clock when it froze them.
        clock: Millis,
        /// See the module's documentation.
        pieces: &'a [u8],
    },
    /// Taker: it won't have them.
    Refuse,
    /// Either, if its log has lost steps: all transfers up to this one are over, and have left it with these slots.
    Reconcile(Slots),
}

impl TransferStep<'_> {
    /// Whether it must not be forgotten when machines lose power, or two shards might serve a slot, or none.
    pub fn is_vital(&self) -> bool {
        !matches!(self, TransferStep::Take { .. })
    }

    /// Appends it.
    pub fn put(&self, id: TransferId, out: &mut Vec<u8>) {
        put_id(out, id);
        match self {
            TransferStep::Freeze(slots) => {
                out.push(0);
                put_slots(out, slots);
            }
            TransferStep::Thaw => out.push(1),
            TransferStep::Release => out.push(2),
            TransferStep::Take { number, pieces } => {
                out.push(3);
                put_u32(out, *number);
                out.extend_from_slice(pieces);
            }
            TransferStep::Adopt { number, clock, pieces } => {
                out.push(4);
                put_u32(out, *number);
                out.extend_from_slice(&clock.to_le_bytes());
                out.extend_from_slice(pieces);
            }
            TransferStep::Refuse => out.push(5),
            TransferStep::Reconcile(slots) => {
                out.push(6);
                put_slots(out, slots);
            }
        }
    }
}

/// Takes what [`TransferStep::put`] has written.
pub fn read_step(mut from: &[u8]) -> Result<(TransferId, TransferStep<'_>), Malformed> {
    let id = read_id(&mut from)?;
    let step = match take(&mut from)? {
        [0] => TransferStep::Freeze(read_slots(&mut from)?),
        [1] => TransferStep::Thaw,
        [2] => TransferStep::Release,
        [3] => TransferStep::Take { number: read_u32(&mut from)?, pieces: std::mem::take(&mut from) },
        [4] => TransferStep::Adopt {
            number: read_u32(&mut from)?,
            clock: u64::from_le_bytes(take(&mut from)?),
            pieces: std::mem::take(&mut from),
        },
        [5] => TransferStep::Refuse,
        [6] if understood() >= version::SLOT_RECONCILIATION => {
            TransferStep::Reconcile(read_slots(&mut from)?)
        }
        _ => return Err(Malformed),
    };
    if from.is_empty() { Ok((id, step)) } else { Err(Malformed) }
}

/// A part of what a taker takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Piece<'a> {
    /// All of a slot, as items of a snapshot.
    Slot(u16, &'a [u8]),
    /// Further records of it, or further elements of the last one.
    More(u16, &'a [u8]),
    /// What has been executed in a slot since it was brought.
    Entry {
        /// Which slot.
        slot: u16,
        /// The slot's version behind it; 0: it doesn't say.
        version: u32,
        /// The giver's, which is part of what VERSION says.
        lineage: u64,
        /// With one unit.
        entry: &'a [u8],
    },
    /// What is executed next in a slot calls this function, of a library with this SHA1; none: the giver had no such function.
    Function(u16, &'a [u8], &'a [u8]),
    /// A text for the target's script cache. It is not compiled again, as thousands may come in one entry.
    Script {
        /// The slot with which it travels.
        slot: u16,
        /// Whether it counts as stored by SCRIPT LOAD.
        is_loaded: bool,
        /// The script's source.
        text: &'a [u8],
    },
}

impl Piece<'_> {
    /// Appends it.
    pub fn put(&self, out: &mut Vec<u8>) {
        match self {
            Piece::Slot(slot, items) | Piece::More(slot, items) => {
                out.push(if matches!(self, Piece::Slot(..)) { SLOT } else { MORE });
                out.extend_from_slice(&slot.to_le_bytes());
                put_bytes(out, items);
            }
            Piece::Entry { slot, version, lineage, entry } => {
                out.push(ENTRY);
                out.extend_from_slice(&slot.to_le_bytes());
                put_u32(out, *version);
                out.extend_from_slice(&lineage.to_le_bytes());
                put_bytes(out, entry);
            }
            Piece::Script { slot, is_loaded, text } => {
                out.push(if *is_loaded { LOADED_SCRIPT } else { EVAL_SCRIPT });
                out.extend_from_slice(&slot.to_le_bytes());
                put_bytes(out, text);
            }
            Piece::Function(slot, name, sha) => {
                out.push(FUNCTION);
                out.extend_from_slice(&slot.to_le_bytes());
                put_bytes(out, name);
                put_bytes(out, sha);
            }
        }
    }

    /// Takes the next one.
    pub fn read<'a>(from: &mut &'a [u8]) -> Result<Piece<'a>, Malformed> {
        let [kind] = take(from)?;
        let slot = u16::from_le_bytes(take(from)?);
        match kind {
            SLOT => Ok(Piece::Slot(slot, read_bytes(from)?)),
            MORE => Ok(Piece::More(slot, read_bytes(from)?)),
            ENTRY => Ok(Piece::Entry {
                slot,
                version: read_u32(from)?,
                lineage: u64::from_le_bytes(take(from)?),
                entry: read_bytes(from)?,
            }),
            EVAL_SCRIPT | LOADED_SCRIPT if understood() >= version::SCRIPT_ORIGINS => {
                Ok(Piece::Script { slot, is_loaded: kind == LOADED_SCRIPT, text: read_bytes(from)? })
            }
            FUNCTION => Ok(Piece::Function(slot, read_bytes(from)?, read_bytes(from)?)),
            _ => Err(Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_and_pieces_come_back_as_they_were() {
        let id = TransferId { migration: 1, term: 2, turn: 3 };
        let mut pieces = Vec::new();
        let entry = Piece::Entry { slot: 9, version: 4, lineage: 5, entry: b"entry" };
        let each =
            [Piece::Slot(7, b"items"), Piece::More(7, b"more"), Piece::Function(9, b"name", b""), entry];
        each.iter().for_each(|piece| piece.put(&mut pieces));
        let mut from = &pieces[..];
        each.iter().for_each(|piece| assert_eq!(Piece::read(&mut from).as_ref(), Ok(piece)));
        assert!(from.is_empty() && Piece::read(&mut from).is_err());
        for step in [
            TransferStep::Freeze([1, 2, 5].into_iter().collect()),
            TransferStep::Thaw,
            TransferStep::Release,
            TransferStep::Take { number: 8, pieces: &pieces },
            TransferStep::Adopt { number: 9, clock: 77, pieces: &[] },
            TransferStep::Refuse,
            TransferStep::Reconcile([1, 2, 9].into_iter().collect()),
        ] {
            let mut bytes = Vec::new();
            step.put(id, &mut bytes);
            assert_eq!(read_step(&bytes).unwrap(), (id, step));
            assert!(read_step(&bytes[..24]).is_err());
        }
    }
}
