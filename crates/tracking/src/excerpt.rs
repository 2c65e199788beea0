//! Part of an invalidation log, as a stream's entries: for those who ask again and again instead of subscribing.

use slotcast_base::id::StreamId;
use slotcast_wire::invalidation::Reason;

use crate::interest::Interest;
use crate::ring::{Cursor, Next, Ring};
use crate::segment::{Detail, Record, Touched};
use crate::slots::Slots;

/// What changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// One key.
    Key(Box<[u8]>, Option<Detail>),
    /// Any key of a slot.
    Slot(u16),
    /// Any key of the shard.
    All(Reason),
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Excerpt {
    /// The history the ids belong to.
    pub lineage: u64,
    /// In order, each under its entry's log index and its number among the entry's.
    pub changes: Vec<(StreamId, Change)>,
    /// The log index up to which the log was searched.
    pub searched: u64,
    /// It has every wanted change that the log had when it began, and the log has reached `searched`.
    pub is_complete: bool,
    /// Slots that may have left the shard in the part that the log has forgotten.
    pub moved: Option<Slots>,
}

impl Excerpt {
    /// What comes after an id, up to another, and `count` changes at most. If the log does not reach back so far, it
    /// begins with a change of everything. What is of no interest is left out.
    pub fn after(ring: &Ring, after: StreamId, upto: StreamId, count: usize, interest: &Interest) -> Self {
        let extent = ring.extent();
        // Whoever has all of an entry needs only later ones; of another entry the rest must be there.
        let seen = if after.seq == u64::MAX { after.ms } else { after.ms.saturating_sub(1) };
        let mut excerpt = Self::empty(extent.lineage);
        if seen >= extent.floor {
            excerpt.walk(ring, seen, (after, upto), count, interest);
        } else {
            let floor = StreamId { ms: extent.floor, seq: u64::MAX };
            excerpt.moved = ring.moved_since(seen);
            excerpt.changes.push((floor, Change::All(Reason::Window)));
            excerpt.walk(ring, extent.floor, (floor, upto), count, interest);
        }
        excerpt
    }

    /// What the log holds, up to an id.
    pub fn from_floor(ring: &Ring, upto: StreamId, count: usize, interest: &Interest) -> Self {
        let extent = ring.extent();
        let mut excerpt = Self::empty(extent.lineage);
        let floor = StreamId { ms: extent.floor, seq: u64::MAX };
        excerpt.walk(ring, extent.floor, (floor, upto), count, interest);
        excerpt
    }

    /// Whether there is nothing.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    fn empty(lineage: u64) -> Self {
        Self { lineage, changes: Vec::new(), searched: 0, is_complete: false, moved: None }
    }

    fn walk(
        &mut self,
        ring: &Ring,
        from: u64,
        (after, upto): (StreamId, StreamId),
        count: usize,
        interest: &Interest,
    ) {
        let mut cursor = Cursor::at(self.lineage, from);
        let mut last = StreamId { ms: from, seq: u64::MAX };
        while self.changes.len() < count && cursor.index < upto.ms {
            let stretch = match ring.next(&cursor) {
                Next::Stretch(stretch) => stretch,
                Next::Nothing => {
                    self.is_complete = cursor.index.max(after.ms) <= ring.extent().head;
                    self.searched = cursor.index;
                    return;
                }
                // A ring that has moved on meanwhile is read from its new floor next time.
                Next::Forgotten | Next::OtherLineage => return,
            };
            let changes = &mut self.changes;
            stretch.walk(&mut cursor, |index, record| {
                last = if last.ms == index {
                    StreamId { ms: index, seq: last.seq + 1 }
                } else {
                    StreamId { ms: index, seq: 0 }
                };
                if interest.wants(record) && last > after && last <= upto && changes.len() < count {
                    changes.push((last, change(record)));
                }
            });
            self.searched = cursor.index;
        }
    }
}

fn change(record: Record<'_>) -> Change {
    match record.touched {
        Touched::Key(_, key) => Change::Key(key.into(), record.detail),
        Touched::Slot(slot) => Change::Slot(slot),
        Touched::All => Change::All(Reason::Flushed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: u64, number: u64) -> StreamId {
        StreamId { ms: index, seq: number }
    }

    fn ring() -> Ring {
        let ring = Ring::new(1 << 20);
        ring.restart(9, 10);
        for (index, keys) in [(11, &["a", "b"][..]), (12, &["c"]), (13, &["d", "e", "f"])] {
            ring.note(index, keys.iter().map(|key| Touched::Key(1, key.as_bytes())));
            ring.publish(index);
        }
        ring
    }

    fn keys(excerpt: &Excerpt) -> Vec<(StreamId, String)> {
        let text = |change: &Change| match change {
            Change::Key(key, _) => String::from_utf8_lossy(key).into_owned(),
            other => format!("{other:?}"),
        };
        excerpt.changes.iter().map(|(id, change)| (*id, text(change))).collect()
    }

    #[test]
    fn it_goes_on_behind_any_change() {
        let ring = ring();
        let all = keys(&Excerpt::from_floor(&ring, StreamId::MAX, 100, &Interest::ALL));
        let names: String = all.iter().map(|(_, name)| name.as_str()).collect();
        assert_eq!((names.as_str(), all[1].0, all[5].0), ("abcdef", id(11, 1), id(13, 2)));
        for (seen, (after, _)) in all.iter().enumerate() {
            assert_eq!(
                keys(&Excerpt::after(&ring, *after, StreamId::MAX, 100, &Interest::ALL)),
                all[seen + 1..]
            );
        }
        assert_eq!(keys(&Excerpt::after(&ring, id(10, u64::MAX), id(12, 0), 100, &Interest::ALL)), all[..3]);
        assert_eq!(keys(&Excerpt::after(&ring, id(11, 0), StreamId::MAX, 2, &Interest::ALL)), all[1..3]);
    }

    #[test]
    fn prefixes_leave_out_keys_and_keep_the_ids() {
        let only = |prefix: &[u8]| {
            let interest = Interest { database: None, prefixes: vec![prefix.into()] };
            Excerpt::after(&ring(), id(10, u64::MAX), StreamId::MAX, 1, &interest)
        };
        assert_eq!(keys(&only(b"e")), [(id(13, 1), "e".to_owned())]);
        assert_eq!((only(b"x").is_empty(), only(b"x").searched), (true, 13));
    }

    #[test]
    fn it_is_complete_unless_it_is_cut_short_or_the_log_is_behind() {
        let end = |index, count| {
            let excerpt = Excerpt::after(&ring(), id(index, u64::MAX), StreamId::MAX, count, &Interest::ALL);
            excerpt.is_complete.then_some(excerpt.searched)
        };
        assert_eq!([end(10, 7), end(13, 7), end(10, 5), end(14, 7)], [Some(13), Some(13), None, None]);
        assert!(!Excerpt::after(&ring(), id(14, 0), StreamId::MAX, 7, &Interest::ALL).is_complete);
    }

    #[test]
    fn what_the_log_has_forgotten_is_everything() {
        let ring = ring();
        let excerpt = Excerpt::after(&ring, id(3, 0), StreamId::MAX, 100, &Interest::ALL);
        assert_eq!(excerpt.changes[0], (id(10, u64::MAX), Change::All(Reason::Window)));
        assert_eq!(excerpt.changes.len(), 7);
    }
}
