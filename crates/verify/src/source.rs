//! The database behind the caches, and the account of what was written behind: every acknowledged write must reach it, or be
//! superseded there by a later write of its key, and no earlier write may follow it there.
//!
//! A key may have several writers, but each write begins after the last has ended: by its reply, by an error, or by being
//! dropped. So a write of unknown outcome may reach the source, but never after a later one that was acknowledged.

use std::collections::BTreeMap;

use slotcast_verify::writes::{Fate, Writes};

/// Keys that are named for each kind of violation.
const SHOWN: usize = 8;

/// What writers were told, and what workers have stored.
#[derive(Default)]
pub struct Source {
    /// While it is down, it refuses every batch.
    pub is_down: bool,
    /// Batches that it has refused.
    pub refused: usize,
    /// Writes that were acknowledged.
    pub acknowledged: usize,
    /// Values that it was given although nobody had written them, or their writers were told that nothing was done.
    invented: usize,
    rows: BTreeMap<Vec<u8>, Row>,
}

#[derive(Default)]
struct Row {
    writes: Writes,
    /// The write whose value was stored last.
    stored: u32,
    /// Each write that was stored after a later one, and the latest such. They are judged when their fates are known.
    reversals: BTreeMap<u32, u32>,
}

impl Row {
    fn store(&mut self, number: u32) {
        if number < self.stored {
            let latest = self.reversals.entry(number).or_default();
            *latest = self.stored.max(*latest);
        }
        self.stored = number;
    }

    /// A write that took the source back behind an acknowledged one, and that one.
    fn reordered(&self) -> Option<(u32, u32)> {
        self.reversals.iter().find_map(|(late, replaced)| {
            Some((*late, self.writes.acknowledged_after(*late).find(|newer| newer <= replaced)?))
        })
    }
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
            self.invented += usize::from(fate == Fate::Never && row.stored == row.writes.begun());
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
                (Some(row), Some(number)) if row.writes.may_have_written(number) => row.store(number),
                _ => self.invented += 1,
            }
        }
        true
    }

    /// The keys for which acknowledged writes are newer than what is stored, and how many each has.
    pub fn missing(&self) -> impl Iterator<Item = (&[u8], usize)> {
        let counts =
            self.rows.iter().map(|(key, row)| (&key[..], row.writes.acknowledged_after(row.stored).count()));
        counts.filter(|(_, count)| *count > 0)
    }

    /// The keys whose writes were stored out of order, even if a later write has put that right: the late write, and the newer one.
    pub fn reordered(&self) -> impl Iterator<Item = (&[u8], (u32, u32))> {
        self.rows.iter().filter_map(|(key, row)| Some((&key[..], row.reordered()?)))
    }

    /// The verdict, once the queues are empty.
    pub fn violations(&self) -> Vec<String> {
        let reordered = self.reordered().take(SHOWN).map(|(key, (late, newer))| {
            format!(
                "reordered: {}: write {late} was stored after the acknowledged write {newer}",
                key.escape_ascii()
            )
        });
        let lost = self.missing().take(SHOWN).map(|(key, count)| {
            format!(
                "lost: {}: {count} acknowledged writes are later than what the source has",
                key.escape_ascii()
            )
        });
        let invented = (self.invented > 0).then(|| {
            format!("invented: the source got {} values that were refused or never written", self.invented)
        });
        reordered.chain(lost).chain(invented).collect()
    }

    /// Whether the workers may yet bring a missing write.
    pub fn is_draining(&self) -> bool {
        self.rows.values().any(|row| {
            row.writes.acknowledged_after(row.stored).next().is_some() && row.reordered().is_none()
        })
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

    /// The kinds of violations after writes with these fates, of which the source got these in turn.
    fn verdict(fates: &[Fate], stored: &[u32]) -> Vec<String> {
        let mut source = Source::default();
        fates.iter().for_each(|fate| write(&mut source, *fate));
        source.store(stored.iter().map(|number| (b"a".to_vec(), Some(*number))));
        source.violations().iter().map(|line| line.split(':').next().unwrap().to_owned()).collect()
    }

    #[test]
    fn a_failed_write_may_be_stored_only_before_a_later_acknowledged_one() {
        let fates = [Fate::Unknown, Fate::Acknowledged(1), Fate::Unknown, Fate::Unknown];
        for stored in [&[2][..], &[1, 2, 2], &[3], &[2, 4, 3]] {
            assert!(verdict(&fates, stored).is_empty(), "{stored:?}");
        }
        assert_eq!(verdict(&fates, &[2, 1]), ["reordered", "lost"]);
        assert_eq!(verdict(&fates, &[1]), ["lost"], "it has replaced the later one in the queue");
        assert_eq!(verdict(&fates, &[2, 1, 3]), ["reordered"], "a later write hides nothing");
        assert_eq!(verdict(&fates, &[3, 1, 4]), ["reordered"]);
    }

    #[test]
    fn what_is_stored_before_the_reply_is_judged_by_the_reply() {
        for (fate, stored, kind) in
            [(Fate::Never, [1, 2], "invented"), (Fate::Acknowledged(1), [2, 1], "reordered")]
        {
            let mut source = Source::default();
            write(&mut source, Fate::Unknown);
            source.begin(b"a");
            source.store(stored.map(|number| (b"a".to_vec(), Some(number))));
            assert!(source.violations().is_empty());
            source.end(b"a", fate);
            assert!(source.violations()[0].starts_with(kind));
        }
    }

    #[test]
    fn a_restored_queue_may_take_the_source_back() {
        assert!(verdict(&[Fate::Acknowledged(1), Fate::Undone(2)], &[1, 2, 1]).is_empty());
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
