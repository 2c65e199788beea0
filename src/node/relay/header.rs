//! What stands in front of the messages in a call from one node to another.

use slotcast_base::codec::{Malformed, put_short, read_short};
use slotcast_base::time::Millis;

/// The bus's service for calls that are bare messages, as they are sent before [`slotcast_base::version::NUMBERED_PUBSUB`]. Nobody learns what becomes of them.
pub const UNNUMBERED_SERVICE: u8 = 3;
/// The bus's service for calls that begin with a [`Header`].
pub const STREAM_SERVICE: u8 = 30;

/// The first byte of the answer to a batch that is delivered. Each message's number of receivers follows, unless the batch had come
/// before. An empty answer asks for the batch again.
pub const DELIVERED: u8 = b'+';

/// A batch's place in its stream. A batch without messages is a notice that some were dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Drawn when the stream began, so that a sender that has restarted can count from 0 again.
    pub stream: u64,
    /// The batch's own.
    pub number: u64,
    /// The lowest number that the sender still holds: nothing before it will come.
    pub floor: u64,
    /// How long ago the messages were published; in a notice, the newest that was dropped.
    pub age: Millis,
}

impl Header {
    /// Appends it.
    pub fn put(self, out: &mut Vec<u8>) {
        [self.stream, self.number, self.floor, self.age].into_iter().for_each(|field| put_short(out, field));
    }

    /// Takes it off the front.
    pub fn read(from: &mut &[u8]) -> Result<Header, Malformed> {
        let mut next = || read_short(from);
        Ok(Header { stream: next()?, number: next()?, floor: next()?, age: next()? })
    }
}
