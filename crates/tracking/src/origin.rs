//! What caused some of a log's changes, where that decides whether a tracking client is told.
//!
//! A replica knows the cause while it applies an entry. A node that reads a [mirror](crate::mirror) learns it from these notes. They
//! are hints: without one, a client is told more, never less.

use std::ops::Range;

use slotcast_base::codec::{Malformed, put_short, read_short};

/// Why keys or slots have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A tracking client's relayed write batch, by its sender's life and its number. NOLOOP leaves these out.
    Batch(u64, u64),
    /// Slots have come or are about to leave, with their keys unchanged. BCAST leaves these out.
    Move,
}

/// Consecutive changes of one entry, and their cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The entry.
    pub index: u64,
    /// Their numbers among the entry's changes.
    pub changes: Range<u64>,
    /// See there.
    pub cause: Cause,
}

impl Origin {
    /// Appends a list of them.
    pub fn put_all(origins: &[Origin], out: &mut Vec<u8>) {
        put_short(out, origins.len() as u64);
        for Origin { index, changes, cause } in origins {
            let cause = match *cause {
                Cause::Batch(life, number) => &[1, life, number][..],
                Cause::Move => &[0],
            };
            for number in [*index, changes.start, changes.end].iter().chain(cause) {
                put_short(out, *number);
            }
        }
    }

    /// The reverse of [`Origin::put_all`].
    pub fn read_all(from: &mut &[u8]) -> Result<Vec<Origin>, Malformed> {
        let mut next = || read_short(from);
        let mut origins = Vec::new();
        for _ in 0..next()? {
            let index = next()?;
            let changes = next()?..next()?;
            let cause = if next()? == 0 { Cause::Move } else { Cause::Batch(next()?, next()?) };
            origins.push(Origin { index, changes, cause });
        }
        Ok(origins)
    }
}
