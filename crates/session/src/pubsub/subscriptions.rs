//! What one connection has subscribed to: what UNSUBSCRIBE without names leaves, and what a connection that closes
//! takes out of the registry. Ordered, so that replies come in the same order every time.

use std::collections::BTreeSet;

use slotcast_base::quota::Quota;

use crate::pubsub::registry::Kind;

/// For channels, patterns and shard channels together; one beyond it is refused. A name's bytes count twice, because the registry
/// has a copy. The overhead includes the registry's set of subscribers.
const QUOTA: Quota = Quota { overhead: 256, granted_items: 1 << 18, granted_bytes: 2 * (64 << 20) };

/// What a name takes besides its bytes, about: its place in a set, and what the allocator adds.
const A_NAME: usize = 48;

/// More than a limit of this module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooMany;

/// See the module's documentation.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// By [`Kind`].
    names: [BTreeSet<Box<[u8]>>; 3],
    bytes: usize,
    left: u64,
    /// See [`Subscriptions::take_needed`].
    needed: u64,
}

impl Subscriptions {
    /// Adds one; false: it was there. `limit` is `client-query-buffer-limit`.
    pub fn add(&mut self, kind: Kind, name: &[u8], limit: u64) -> Result<bool, TooMany> {
        if self.names[kind as usize].contains(name) {
            return Ok(false);
        }
        if !QUOTA.admits(self.len() + 1, 2 * (self.bytes + name.len()), limit) {
            return Err(TooMany);
        }
        self.bytes += name.len();
        Ok(self.names[kind as usize].insert(name.into()))
    }

    /// Removes one; false: it was not there.
    pub fn remove(&mut self, kind: Kind, name: &[u8]) -> bool {
        let removed = self.names[kind as usize].remove(name);
        if removed {
            self.bytes -= name.len();
            self.left += 1;
        }
        removed
    }

    /// Removes and returns all of a kind.
    pub fn take(&mut self, kind: Kind) -> BTreeSet<Box<[u8]>> {
        let taken = std::mem::take(&mut self.names[kind as usize]);
        self.bytes -= taken.iter().map(|name| name.len()).sum::<usize>();
        self.left += taken.len() as u64;
        taken
    }

    /// Memory that the names take, here and in the registry.
    pub fn bytes(&self) -> usize {
        2 * (self.bytes + self.len() * A_NAME)
    }

    /// All of a kind, in order.
    pub fn list(&self, kind: Kind) -> Vec<Box<[u8]>> {
        self.names[kind as usize].iter().cloned().collect()
    }

    /// How many there are of a kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.names[kind as usize].len()
    }

    /// The number that confirmations name: of channels and patterns together, or of shard channels.
    pub fn counted_with(&self, kind: Kind) -> usize {
        match kind {
            Kind::Channel | Kind::Pattern => self.count(Kind::Channel) + self.count(Kind::Pattern),
            Kind::Shard => self.count(Kind::Shard),
        }
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    /// Whether there is none.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeSet::is_empty)
    }

    /// A new subscription needs this generation of the node's [interest](crate::pubsub::interest).
    pub(crate) fn need(&mut self, generation: u64) {
        self.needed = self.needed.max(generation);
    }

    /// The newest generation that the subscriptions since the last call need, if they need any.
    pub fn take_needed(&mut self) -> Option<u64> {
        Some(std::mem::take(&mut self.needed)).filter(|generation| *generation > 0)
    }

    /// Counts what was ever removed.
    pub fn left(&self) -> u64 {
        self.left
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_held_once_and_counted_as_redis_counts() {
        let mut held = Subscriptions::default();
        assert_eq!(held.add(Kind::Channel, b"a", 0), Ok(true));
        assert_eq!(held.add(Kind::Channel, b"a", 0), Ok(false));
        assert_eq!(held.add(Kind::Pattern, b"a", 0), Ok(true));
        assert_eq!(held.add(Kind::Shard, b"a", 0), Ok(true));
        assert_eq!((held.len(), held.counted_with(Kind::Pattern), held.counted_with(Kind::Shard)), (3, 2, 1));
        assert!(held.remove(Kind::Channel, b"a") && !held.remove(Kind::Channel, b"a"));
        assert_eq!(held.take(Kind::Shard).len(), 1);
        assert_eq!((held.len(), held.left()), (1, 2));
    }

    #[test]
    fn names_are_limited_by_their_bytes() {
        let mut held = Subscriptions::default();
        assert_eq!(held.add(Kind::Channel, &vec![0; 64 << 20], 0), Ok(true));
        assert_eq!(held.add(Kind::Pattern, b"x", 0), Err(TooMany));
        held.take(Kind::Channel);
        assert_eq!(held.add(Kind::Pattern, b"x", 0), Ok(true));
    }
}
