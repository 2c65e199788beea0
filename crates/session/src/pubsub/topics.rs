//! The units in which a node tells the others what its clients listen to.

use slotcast_base::codec::{Malformed, put_short, read_short};
use slotcast_wire::slot::SLOTS;

/// The shard channels of one slot, keyspace notifications, or the channels of `PUBLISH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic(u16);

impl Topic {
    /// Keyspace notifications, for a subscriber at any port.
    pub const NOTIFICATIONS: Topic = Topic(SLOTS as u16);
    /// Keyspace notifications, for a subscriber at the standalone port.
    pub const STANDALONE_NOTIFICATIONS: Topic = Topic(SLOTS as u16 + 1);
    /// Stands for the shard channels of all slots.
    pub const ANY_SLOT: Topic = Topic(SLOTS as u16 + 2);
    /// The channels of `PUBLISH`. Every member listens to them, so only a node that does not know the member withholds any.
    pub const CHANNELS: Topic = Topic(SLOTS as u16 + 3);
    /// How many topics there are.
    pub const COUNT: usize = SLOTS + 4;

    /// The shard channels of a slot.
    pub fn slot(slot: u16) -> Topic {
        Topic(slot % SLOTS as u16)
    }

    /// Whether it is the shard channels of one slot.
    pub fn is_slot(self) -> bool {
        self.index() < SLOTS
    }

    /// Its number, which is below [`Topic::COUNT`].
    pub fn index(self) -> usize {
        self.0.into()
    }

    /// Appends it for another node.
    pub fn put(self, out: &mut Vec<u8>) {
        put_short(out, self.0.into());
    }

    /// Takes one off the front.
    pub fn read(from: &mut &[u8]) -> Result<Topic, Malformed> {
        let number = read_short(from)?;
        if number < Topic::COUNT as u64 { Ok(Topic(number as u16)) } else { Err(Malformed) }
    }
}

const WORDS: usize = Topic::COUNT.div_ceil(64);

/// A set of topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topics(Box<[u64; WORDS]>);

impl Topics {
    /// Whether the topic itself is in the set.
    fn contains(&self, topic: Topic) -> bool {
        self.0[topic.index() / 64] >> (topic.0 % 64) & 1 == 1
    }

    /// Whether the topic is in the set, by itself or through [`Topic::ANY_SLOT`].
    pub fn covers(&self, topic: Topic) -> bool {
        self.contains(topic) || topic.is_slot() && self.contains(Topic::ANY_SLOT)
    }

    /// The topics that this set [covers](Topics::covers) and the `former` one does not.
    pub fn added_to(&self, former: &Topics) -> Vec<Topic> {
        let mut added = Vec::new();
        for index in 0..WORDS {
            let mut bits = self.covered(index) & !former.covered(index);
            while bits != 0 {
                added.push(index * 64 + bits.trailing_zeros() as usize);
                bits &= bits - 1;
            }
        }
        added.into_iter().filter(|number| *number < Topic::COUNT).map(|number| Topic(number as u16)).collect()
    }

    fn covered(&self, word: usize) -> u64 {
        if word < SLOTS / 64 && self.contains(Topic::ANY_SLOT) { u64::MAX } else { self.0[word] }
    }

    /// Appends the set for another node: the words of its bitmap that are not zero, each behind its index.
    pub fn put(&self, out: &mut Vec<u8>) {
        for (index, word) in self.0.iter().enumerate().filter(|(_, word)| **word != 0) {
            put_short(out, index as u64);
            put_short(out, *word);
        }
    }

    /// Reads a set that takes all of `from`.
    pub fn read(mut from: &[u8]) -> Result<Topics, Malformed> {
        let mut topics = Topics::default();
        while !from.is_empty() {
            let index = usize::try_from(read_short(&mut from)?).map_err(|_| Malformed)?;
            *topics.0.get_mut(index).ok_or(Malformed)? = read_short(&mut from)?;
        }
        Ok(topics)
    }
}

impl Default for Topics {
    fn default() -> Self {
        Topics(Box::new([0; WORDS]))
    }
}

impl Extend<Topic> for Topics {
    fn extend<I: IntoIterator<Item = Topic>>(&mut self, topics: I) {
        for topic in topics {
            self.0[topic.index() / 64] |= 1 << (topic.0 % 64);
        }
    }
}

impl FromIterator<Topic> for Topics {
    fn from_iter<I: IntoIterator<Item = Topic>>(topics: I) -> Self {
        let mut set = Topics::default();
        set.extend(topics);
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_read_as_it_was_put_and_an_unknown_topic_is_refused() {
        let topics = Topics::from_iter([Topic::slot(0), Topic::slot(16383), Topic::ANY_SLOT]);
        let mut bytes = Vec::new();
        topics.put(&mut bytes);
        assert_eq!(Topics::read(&bytes), Ok(topics));
        assert_eq!(Topics::read(&bytes[..bytes.len() - 1]), Err(Malformed));
        assert_eq!(Topics::read(&[0xff, 0x7f, 1]), Err(Malformed));
        assert_eq!(Topic::read(&mut &[0xff, 0xff, 0x7f][..]), Err(Malformed));
    }

    #[test]
    fn any_slot_covers_slots_only() {
        let one = Topics::from_iter([Topic::slot(7), Topic::NOTIFICATIONS]);
        let any = Topics::from_iter([Topic::ANY_SLOT]);
        assert!(any.covers(Topic::slot(7)) && !any.contains(Topic::slot(7)));
        assert_eq!(one.added_to(&any), [Topic::NOTIFICATIONS]);
        assert_eq!(any.added_to(&one).iter().filter(|topic| topic.is_slot()).count(), SLOTS - 1);
    }
}
