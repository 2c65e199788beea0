//! How a node learns what another's clients listen to: by a long poll, whose successor confirms its answer.
//!
//! The node that would send the messages calls, so it notices by itself when it no longer hears of changes. While no topics change,
//! nothing is sent.

use bytes::Bytes;
use slotcast_base::codec::{Malformed, put_short, read_short, take};
use slotcast_base::id::GroupId;
use slotcast_base::time::Millis;
use slotcast_session::pubsub::interest::Announcers;
use slotcast_session::pubsub::topics::{Topic, Topics};

/// The bus's service for polls, since [`slotcast_base::version::LISTENER_TOPICS`].
pub const TOPICS_SERVICE: u8 = 32;

/// Names one state of a node's topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Edition {
    /// Drawn when the node started, because it counts from 0 again then.
    pub process: u64,
    /// See [`slotcast_session::pubsub::interest`].
    pub generation: u64,
}

impl Edition {
    fn put(self, out: &mut Vec<u8>) {
        put_short(out, self.process);
        put_short(out, self.generation);
    }

    fn read(from: &mut &[u8]) -> Result<Edition, Malformed> {
        Ok(Edition { process: read_short(from)?, generation: read_short(from)? })
    }
}

/// A call: "answer when you have other topics than these".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Poll {
    /// The edition that the caller goes by. `None`: it withholds nothing, and wants an answer at once.
    pub edition: Option<Edition>,
    /// The topics that its last answer has added and of which it had withheld messages, each with the age of the newest.
    pub withheld: Vec<(Topic, Millis)>,
}

impl Poll {
    /// The body of the call.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        out.push(self.edition.is_some().into());
        self.edition.unwrap_or_default().put(&mut out);
        for (topic, age) in &self.withheld {
            topic.put(&mut out);
            put_short(&mut out, *age);
        }
        out.into()
    }

    /// Reads the body of a call.
    pub fn decode(mut from: &[u8]) -> Result<Poll, Malformed> {
        let [has_edition] = take(&mut from)?;
        let edition = Edition::read(&mut from)?;
        let mut poll = Poll { edition: (has_edition != 0).then_some(edition), withheld: Vec::new() };
        while !from.is_empty() && poll.withheld.len() < Topic::COUNT {
            poll.withheld.push((Topic::read(&mut from)?, read_short(&mut from)?));
        }
        Ok(poll)
    }
}

/// The answer to a poll. An empty answer is none, and asks the caller to begin again.
pub fn encode_answer(edition: Edition, topics: &Topics, announcers: &Announcers) -> Bytes {
    let mut out = Vec::new();
    edition.put(&mut out);
    put_short(&mut out, announcers.len() as u64);
    for (shard, after) in announcers {
        put_short(&mut out, shard.0.into());
        put_short(&mut out, *after);
    }
    topics.put(&mut out);
    out.into()
}

/// Reads the answer to a poll.
pub fn decode_answer(mut from: &[u8]) -> Result<(Edition, Topics, Announcers), Malformed> {
    let edition = Edition::read(&mut from)?;
    let mut announcers = Announcers::new();
    for _ in 0..read_short(&mut from)? {
        let shard = GroupId(read_short(&mut from)?.try_into().map_err(|_| Malformed)?);
        announcers.insert(shard, read_short(&mut from)?);
    }
    Ok((edition, Topics::read(from)?, announcers))
}
