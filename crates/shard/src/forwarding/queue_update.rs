//! What a node and a shard's leader tell each other about blocked requests, as bytes.
//!
//! The node mirrors its [tickets](crate::blocking::tickets) at the leader in a *session*. Updates are numbered and go one at a time,
//! so a repeat is recognised. A leader that does not know the session says so, and the node begins another with all its tickets.

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes};

use crate::forwarding::fields::{put_list, read_list, read_number};

/// From the node. One without changes is a poll: it has no number, and is answered when there is a new turn, or after a while.
#[derive(Debug, PartialEq, Eq)]
pub struct QueueUpdate<'a> {
    /// The sender's life, and how many sessions it has had before.
    pub session: (u64, u64),
    /// How many updates the session has had before.
    pub sequence: u64,
    /// How many of the session's turns the node has heard of.
    pub heard: u64,
    /// Tickets that leave.
    pub leaving: Vec<u64>,
    /// Tickets that join, or have found nothing in their turn and keep their place: each with its database and request.
    pub waiting: Vec<(u64, u32, &'a [u8])>,
}

/// From the leader.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct QueueNews {
    /// How many turns the session has had before the next ones.
    pub earlier: u64,
    /// Tickets whose turn has come.
    pub turns: Vec<u64>,
    /// Those of the update whose slots are not the shard's.
    pub refused: Vec<u64>,
    /// Those of the update that had a `$`, and their requests with the ids that it stands for.
    pub resolved: Vec<(u64, Vec<u8>)>,
}

impl<'a> QueueUpdate<'a> {
    /// Whether it changes nothing.
    pub fn is_poll(&self) -> bool {
        self.leaving.is_empty() && self.waiting.is_empty()
    }

    /// Appends it.
    pub fn put(&self, out: &mut Vec<u8>) {
        [self.session.0, self.session.1, self.sequence, self.heard]
            .into_iter()
            .for_each(|n| put_short(out, n));
        put_list(out, &self.leaving, |out, ticket| put_short(out, *ticket));
        put_list(out, &self.waiting, |out, (ticket, database, request)| {
            [*ticket, (*database).into()].into_iter().for_each(|number| put_short(out, number));
            put_short_bytes(out, request);
        });
    }

    /// Takes one.
    pub fn read(from: &mut &'a [u8]) -> Result<Self, Malformed> {
        Ok(QueueUpdate {
            session: (read_short(from)?, read_short(from)?),
            sequence: read_short(from)?,
            heard: read_short(from)?,
            leaving: read_list(from, read_short)?,
            waiting: read_list(from, |from| {
                Ok((read_short(from)?, read_number(from)?, read_short_bytes(from)?))
            })?,
        })
    }
}

impl QueueNews {
    /// Never empty: an empty answer says that the session is unknown.
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_short(&mut out, self.earlier);
        for tickets in [&self.turns, &self.refused] {
            put_list(&mut out, tickets, |out, ticket| put_short(out, *ticket));
        }
        put_list(&mut out, &self.resolved, |out, (ticket, request)| {
            put_short(out, *ticket);
            put_short_bytes(out, request);
        });
        out
    }

    /// Takes one.
    pub fn read(from: &mut &[u8]) -> Result<Self, Malformed> {
        Ok(QueueNews {
            earlier: read_short(from)?,
            turns: read_list(from, read_short)?,
            refused: read_list(from, read_short)?,
            resolved: read_list(from, |from| Ok((read_short(from)?, read_short_bytes(from)?.to_vec())))?,
        })
    }
}
