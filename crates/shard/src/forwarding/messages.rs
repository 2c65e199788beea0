//! The messages between the writes of a forwarded batch, as the log has them behind the batch's tag.
//!
//! The sender publishes each when it applies the batch. Another replica may apply the next write before that message has reached its
//! node, so it delivers the log's copy first. Both count the batch's messages alike, and a node delivers each number once.

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes};

use crate::forwarding::fields::{put_list, read_list, read_number};

/// Names the messages of one batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// Drawn for the connection.
    pub publisher: u64,
    /// Counts the connection's batches.
    pub batch: u64,
}

/// Names one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageId {
    /// Its batch.
    pub series: Series,
    /// How many of the batch's messages precede it.
    pub nth: u32,
}

impl MessageId {
    /// Appends it.
    pub fn put(self, out: &mut Vec<u8>) {
        for number in [self.series.publisher, self.series.batch, self.nth.into()] {
            put_short(out, number);
        }
    }

    /// Takes one.
    pub fn read(from: &mut &[u8]) -> Result<Self, Malformed> {
        let series = Series { publisher: read_short(from)?, batch: read_short(from)? };
        Ok(Self { series, nth: read_number(from)? })
    }
}

/// A message that the client itself has sent. Those of scripts are in their answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied<R> {
    /// How many logged steps precede it, with the one that it may be part of.
    pub behind: u32,
    /// How many of the last one's requests precede it.
    pub preceding: u32,
    /// The PUBLISH or SPUBLISH.
    pub request: R,
}

/// See the module's documentation.
#[derive(Debug, PartialEq, Eq)]
pub struct LoggedMessages<'a> {
    /// Of the first that is still to be delivered.
    pub id: MessageId,
    /// Only the messages of so many steps are delivered from the log. Later ones wait for other shards, or have no write behind them.
    pub steps: u32,
    /// The ids of the nodes that may still lack earlier messages of the sender. They wait for these to come behind those.
    pub lagging: Vec<&'a [u8]>,
    /// In their order.
    pub copies: Vec<Copied<&'a [u8]>>,
}

impl<'a> LoggedMessages<'a> {
    /// As the log has them.
    pub fn bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.id.put(&mut out);
        put_short(&mut out, self.steps.into());
        put_list(&mut out, &self.lagging, |out, node| put_short_bytes(out, node));
        put_list(&mut out, &self.copies, |out, copy| {
            put_short(out, copy.behind.into());
            put_short(out, copy.preceding.into());
            put_short_bytes(out, copy.request);
        });
        out
    }

    /// The reverse.
    pub fn read(mut bytes: &'a [u8]) -> Result<Self, Malformed> {
        let from = &mut bytes;
        let copy = |from: &mut &'a [u8]| {
            Ok(Copied {
                behind: read_number(from)?,
                preceding: read_number(from)?,
                request: read_short_bytes(from)?,
            })
        };
        Ok(Self {
            id: MessageId::read(from)?,
            steps: read_number(from)?,
            lagging: read_list(from, read_short_bytes)?,
            copies: read_list(from, copy)?,
        })
    }
}
