//! The writes of one key by its one writer, and which of their values are out of date.
//!
//! A write is known by its number, counted from 1; 0 stands for the key's absence. Times are nanoseconds of one clock.

/// What became of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// No reply yet.
    UnderWay,
    /// Acknowledged at that time.
    Acknowledged(u64),
    /// It may take effect at any later time, or never.
    Unknown,
    /// It certainly had no effect.
    Never,
    /// Acknowledged after a backup, which was restored at that time.
    Undone(u64),
}

/// One key's writes, in the order in which they began.
#[derive(Clone, Debug, Default)]
pub struct Writes {
    fates: Vec<Fate>,
    /// How many had begun at the last backup.
    backed_up: usize,
    /// How many may have been followed by an eviction.
    evictable: usize,
}

impl Writes {
    /// A write is about to be sent; returns its number.
    pub fn begin(&mut self) -> u32 {
        self.fates.push(Fate::UnderWay);
        self.begun()
    }

    /// The number of the latest write.
    pub fn begun(&self) -> u32 {
        self.fates.len() as u32
    }

    /// Records the outcome of the latest write.
    pub fn end(&mut self, fate: Fate) {
        if let Some(last) = self.fates.last_mut() {
            *last = fate;
        }
    }

    /// A backup is taken, with no write under way.
    pub fn back_up(&mut self) {
        self.backed_up = self.fates.len();
    }

    /// The last backup replaces the cluster's data, with no write under way. The values written since are out of date from
    /// now on, and the backup's value is current again.
    pub fn restore(&mut self, at: u64) {
        for fate in &mut self.fates[self.backed_up..] {
            if let Fate::Acknowledged(_) = fate {
                *fate = Fate::Undone(at);
            }
        }
    }

    /// From now on the cluster may evict the key, so its absence is never out of date.
    pub fn eviction_begins(&mut self) {
        self.evictable = usize::MAX;
    }

    /// The cluster evicts no more, so the next write puts an end to the key's absence.
    pub fn eviction_ends(&mut self) {
        self.evictable = self.fates.len();
    }

    /// Whether the key can ever have had this value.
    pub fn may_have_written(&self, number: u32) -> bool {
        number == 0 || self.fate(number).is_some_and(|fate| fate != Fate::Never)
    }

    /// Since when a value is out of date. `None`: it is not, or nobody knows when it was written.
    pub fn overtaken(&self, number: u32) -> Option<u64> {
        match self.fate(number) {
            Some(Fate::Undone(at)) => Some(at),
            _ => self.newer_than(number).next(),
        }
    }

    /// When each write was acknowledged that certainly came after this value, and that no restore has undone.
    pub fn newer_than(&self, number: u32) -> impl Iterator<Item = u64> {
        let older = match self.fate(number) {
            None if number == 0 => self.evictable,
            Some(Fate::Acknowledged(_) | Fate::Undone(_)) => number as usize,
            _ => usize::MAX,
        };
        self.fates.iter().skip(older).filter_map(|fate| match fate {
            Fate::Acknowledged(at) => Some(*at),
            _ => None,
        })
    }

    /// The numbers of the acknowledged writes that began after this one, whatever became of it, and that no restore has undone.
    pub fn acknowledged_after(&self, number: u32) -> impl Iterator<Item = u32> {
        (number + 1..=self.begun()).filter(|later| matches!(self.fate(*later), Some(Fate::Acknowledged(_))))
    }

    fn fate(&self, number: u32) -> Option<Fate> {
        self.fates.get((number as usize).checked_sub(1)?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(writes: &mut Writes, at: u64) {
        writes.begin();
        writes.end(Fate::Acknowledged(at));
    }

    #[test]
    fn a_backup_may_be_restored_twice() {
        let mut writes = Writes::default();
        write(&mut writes, 10);
        writes.back_up();
        write(&mut writes, 20);
        assert_eq!(writes.overtaken(1), Some(20));
        writes.restore(30);
        write(&mut writes, 40);
        assert_eq!([0, 1, 2, 3].map(|n| writes.overtaken(n)), [Some(10), Some(40), Some(30), None]);
        writes.restore(50);
        assert_eq!([0, 1, 2, 3].map(|n| writes.overtaken(n)), [Some(10), None, Some(30), Some(50)]);
    }

    #[test]
    fn eviction_excuses_absence_until_the_next_write_and_no_old_value() {
        let mut writes = Writes::default();
        write(&mut writes, 10);
        writes.eviction_begins();
        write(&mut writes, 20);
        assert_eq!([0, 1].map(|n| writes.overtaken(n)), [None, Some(20)]);
        writes.eviction_ends();
        assert_eq!(writes.overtaken(0), None);
        write(&mut writes, 30);
        assert_eq!(writes.overtaken(0), Some(30));
    }
}
