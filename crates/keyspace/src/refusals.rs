//! Counts of an import's writes that a client could not have made. They are stored with the positions, so each write counts once.

use std::collections::BTreeMap;

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes};

/// Kinds that are counted; further ones are dropped.
const MAX_KINDS: usize = 8;
/// Bytes of a kind's name and of an example; longer ones are cut.
const MAX_NAME: usize = 16;
const MAX_EXAMPLE: usize = 160;
/// The most that [`Refusals::encode`] writes.
pub const MAX_ENCODED: usize = MAX_KINDS * (MAX_NAME + MAX_EXAMPLE + 24);

/// The kind of writes that need a higher `proto-max-bulk-len`. Shards count these themselves too; other kinds are opaque to them.
pub const TOO_LONG: &str = "length";

/// The writes of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refused {
    /// How many there were.
    pub count: u64,
    /// The value of a limit that would admit them all, if the kind is about a limit.
    pub need: u64,
    /// The first one with that need, for people.
    pub example: Vec<u8>,
}

/// The writes by kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Refusals(BTreeMap<Vec<u8>, Refused>);

impl Refusals {
    /// Counts writes. `example` is called only if it is kept.
    pub fn add(&mut self, kind: &[u8], count: u64, need: u64, example: impl FnOnce() -> Vec<u8>) {
        let kind = &kind[..kind.len().min(MAX_NAME)];
        if !self.0.contains_key(kind) && self.0.len() < MAX_KINDS {
            self.0.insert(kind.into(), Refused::default());
        }
        let Some(refused) = self.0.get_mut(kind) else { return };
        if refused.count == 0 || need > refused.need {
            refused.need = need;
            refused.example = example().into_iter().take(MAX_EXAMPLE).collect();
        }
        // Replies have signed numbers.
        refused.count = refused.count.saturating_add(count).min(i64::MAX as u64);
    }

    /// Adds all counts of another.
    pub fn merge(&mut self, other: &Self) {
        for (kind, refused) in other.iter() {
            self.add(kind, refused.count, refused.need, || refused.example.clone());
        }
    }

    /// Each kind's name and writes.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &Refused)> {
        self.0.iter().map(|(kind, refused)| (&kind[..], refused))
    }

    /// Appends nothing if there are none, so that format 6 can read a status without them.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        for (kind, refused) in self.iter() {
            put_short_bytes(out, kind);
            put_short(out, refused.count);
            put_short(out, refused.need);
            put_short_bytes(out, &refused.example);
        }
    }

    /// Reads to the end of `from`.
    pub(crate) fn decode(from: &mut &[u8]) -> Result<Self, Malformed> {
        let mut refusals = Self::default();
        while !from.is_empty() {
            let kind = read_short_bytes(from)?;
            let count = read_short(from)?;
            let need = read_short(from)?;
            let example = read_short_bytes(from)?;
            refusals.add(kind, count, need, || example.into());
        }
        Ok(refusals)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_counts_are_stored_within_the_bound() {
        let mut refusals = Refusals::default();
        for kind in (0..100).chain(0..100) {
            refusals.add(&[kind; 100], u64::MAX, u64::MAX, || vec![0; 1000]);
        }
        let mut bytes = Vec::new();
        refusals.encode(&mut bytes);
        assert!(bytes.len() <= MAX_ENCODED);
        assert_eq!(Refusals::decode(&mut &bytes[..]).ok(), Some(refusals));
    }
}
