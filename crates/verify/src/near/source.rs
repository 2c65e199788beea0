//! The database behind the caches, and the account of what was written behind: every acknowledged write must reach it, or be
//! superseded there by a later write of its key.

use std::collections::BTreeMap;

use slotcast_verify::writes::{Fate, Writes};

/// What writers were told, and what workers have stored.
#[derive(Default)]
pub struct Source {
    /// While it is down, it refuses every batch.
    pub is_down: bool,
    /// Batches that it has refused.
    pub refused: usize,
    /// Writes that were acknowledged.
    pub acknowledged: usize,
    /// Values that it was given although nobody had written them.
    pub invented: usize,
    rows: BTreeMap<Vec<u8>, Row>,
}

#[derive(Default)]
struct Row {
    writes: Writes,
    /// The write whose value was stored last.
    stored: u32,
}

impl Source {
    /// A write is about to be sent; returns its number, which is its value.
    pub fn begin(&mut self, key: &[u8]) -> u32 {
        self.rows.entry(key.to_vec()).or_default().writes.begin()
    }

    /// Records the outcome of a key's latest write.
    pub fn end(&mut self, key: &[u8], fate: Fate) {
        self.acknowledged += usize::from(matches!(fate, Fate::Acknowledged(_)));
        if let Some(row) = self.rows.get_mut(key) {
            row.writes.end(fate);
        }
    }

    /// The writes of every key, to record a backup or a restore.
    pub fn writes(&mut self) -> impl Iterator<Item = &mut Writes> {
        self.rows.values_mut().map(|row| &mut row.writes)
    }

    /// Takes a worker's batch, unless it is down. `None` is a removal or an unreadable value; no writer sends either.
    pub fn store(&mut self, batch: impl IntoIterator<Item = (Vec<u8>, Option<u32>)>) -> bool {
        if self.is_down {
            self.refused += 1;
            return false;
        }
        for (key, number) in batch {
            match (self.rows.get_mut(&key), number) {
                (Some(row), Some(number)) if row.writes.may_have_written(number) => row.stored = number,
                _ => self.invented += 1,
            }
        }
        true
    }

    /// The keys for which acknowledged writes are newer than what is stored, and how many each has.
    pub fn missing(&self) -> impl Iterator<Item = (&[u8], usize)> {
        let counts = self.rows.iter().map(|(key, row)| (&key[..], row.writes.newer_than(row.stored).count()));
        counts.filter(|(_, count)| *count > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(source: &mut Source, fate: Fate) {
        source.begin(b"a");
        source.end(b"a", fate);
    }

    fn missing_after(source: &mut Source, number: u32) -> usize {
        source.store([(b"a".to_vec(), Some(number))]);
        source.missing().map(|(_, count)| count).sum()
    }

    #[test]
    fn a_write_is_missing_until_it_or_a_later_one_is_the_last_stored() {
        let mut source = Source::default();
        write(&mut source, Fate::Acknowledged(1));
        write(&mut source, Fate::Acknowledged(2));
        source.is_down = true;
        assert_eq!(missing_after(&mut source, 2), 2);
        source.is_down = false;
        assert_eq!(missing_after(&mut source, 2), 0);
        assert_eq!(missing_after(&mut source, 1), 1, "stored out of order");
        write(&mut source, Fate::Never);
        assert_eq!((missing_after(&mut source, 3), source.invented), (1, 1));
    }

    #[test]
    fn a_restore_excuses_only_the_writes_since_the_backup() {
        let mut source = Source::default();
        write(&mut source, Fate::Acknowledged(1));
        source.writes().for_each(Writes::back_up);
        write(&mut source, Fate::Acknowledged(2));
        source.writes().for_each(|writes| writes.restore(3));
        assert_eq!(source.missing().collect::<Vec<_>>(), [(&b"a"[..], 1)]);
        assert_eq!(missing_after(&mut source, 1), 0);
        write(&mut source, Fate::Acknowledged(4));
        assert_eq!(missing_after(&mut source, 2), 1);
    }
}
