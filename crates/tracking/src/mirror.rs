//! Mirrors: copies of other nodes' invalidation logs, for the standalone port of a node without a usable replica.
//!
//! A mirror has the same ids and positions as its source, so a reader cannot tell the two apart. It is filled by [`Delta`]s, and
//! exists only while somebody asks for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, put_short, read_short};
use slotcast_base::id::GroupId;
use slotcast_base::suspend::was_suspended;
use slotcast_wire::slot::SLOTS;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::origin::Origin;
use crate::ring::{Cursor, Next, Ring};
use crate::segment::{Record, Segment};
use crate::slots::Slots;

/// A mirror that nobody has asked for ends after this. Subscribers ask with each heartbeat, a minute apart at most.
const IDLE: Duration = Duration::from_secs(70);
/// Between two checks of which mirrors the subscribers need, however many they are.
const CHECK: Duration = Duration::from_millis(50);
/// A new mirror begins so many bytes back, so that caches can resume there. Its first reader waits for them.
const HISTORY_BYTES: usize = 16 << 20;
/// A delta ends with the first whole entry beyond so many bytes.
const DELTA_BYTES: usize = 256 << 10;
/// If one entry's changes take more, the mirror begins anew behind them, and its readers drop the shard's keys.
const MAX_DELTA_BYTES: usize = 8 << 20;

/// The changes of a log in `(from, to]`.
#[derive(Debug)]
pub struct Delta {
    lineage: u64,
    from: u64,
    to: u64,
    /// The slots that may have come or gone, by this index.
    moved: (u64, Slots),
    /// It may go on into an entry after `to`.
    records: Segment,
    /// What the mirror is to know of their causes. They are no part of [`Delta::put`].
    pub origins: Vec<Origin>,
}

impl Delta {
    /// What follows a position in `ring`; if that cannot be told, the beginning of a new mirror. A node of an earlier release
    /// cannot read details.
    pub fn after(ring: &Ring, (lineage, index): (u64, u64), has_details: bool) -> Delta {
        let extent = ring.extent();
        let goes_on = lineage == extent.lineage && index >= extent.floor;
        let mut from = if goes_on { index } else { ring.floor_within(HISTORY_BYTES) };
        let (mut cursor, mut records) = (Cursor::at(extent.lineage, from), Segment::new(from));
        while cursor.index < extent.head && (cursor.index == from || records.len() < DELTA_BYTES) {
            match ring.next(&cursor) {
                Next::Stretch(stretch) if records.len() < MAX_DELTA_BYTES => {
                    stretch.walk(&mut cursor, |index, record| {
                        records
                            .push(index, Record { detail: record.detail.filter(|_| has_details), ..record });
                    });
                }
                _ => (from, cursor.index, records) = (extent.head, extent.head, Segment::new(extent.head)),
            }
        }
        let moved = ring.moved_since(if goes_on && from == index { from } else { 0 });
        let moved = (extent.head.max(cursor.index), moved.unwrap_or_default());
        let origins = ring.origins(from, cursor.index);
        Delta { lineage: extent.lineage, from, to: cursor.index, moved, records, origins }
    }

    /// The lineage and index at which it ends.
    pub fn end(&self) -> (u64, u64) {
        (self.lineage, self.to)
    }

    /// Appends it. Nothing may follow.
    pub fn put(&self, out: &mut Vec<u8>) {
        let ranges = self.moved.1.ranges();
        let head = [self.lineage, self.from, self.to, self.moved.0, ranges.len() as u64];
        let ranges = ranges.into_iter().flat_map(|(first, last)| [u64::from(first), u64::from(last)]);
        head.into_iter().chain(ranges).for_each(|number| put_short(out, number));
        out.extend_from_slice(self.records.as_bytes());
    }

    /// The reverse of [`Delta::put`].
    pub fn read(mut bytes: &[u8]) -> Result<Delta, Malformed> {
        let mut next = || read_short(&mut bytes);
        let (lineage, from, to, mut moved) = (next()?, next()?, next()?, (next()?, Slots::default()));
        for _ in 0..next()? {
            (next()?..=next()?.min(SLOTS as u64 - 1)).for_each(|slot| moved.1.insert(slot as u16));
        }
        Ok(Delta {
            lineage,
            from,
            to,
            moved,
            records: Segment::of_bytes((from, to), bytes),
            origins: Vec::new(),
        })
    }
}

/// One shard's mirror.
#[derive(Debug)]
pub struct Mirror {
    /// The copy.
    pub ring: Arc<Ring>,
    as_of: Mutex<Option<Instant>>,
}

impl Mirror {
    /// An empty one that `first` continues. It may hold `limit` bytes.
    pub fn before(first: &Delta, limit: usize) -> Mirror {
        let ring = Ring::new(limit);
        ring.restart(first.lineage, first.from);
        Mirror { ring: Arc::new(ring), as_of: Mutex::default() }
    }

    /// The lineage and index at which it ends.
    pub fn end(&self) -> (u64, u64) {
        let extent = self.ring.extent();
        (extent.lineage, extent.head)
    }

    /// Whether a delta begins there.
    pub fn is_continued_by(&self, delta: &Delta) -> bool {
        self.end() == (delta.lineage, delta.from)
    }

    /// Appends a delta that continues it; whether there is news for readers. `as_of`: all that was acknowledged by then is in it now.
    pub fn append(&self, delta: &Delta, as_of: Option<Instant>) -> bool {
        if !delta.moved.1.is_empty() {
            self.ring.note_moved(delta.moved.0, &delta.moved.1);
        }
        let mut mark = delta.records.start();
        while let Some((index, record, next)) =
            delta.records.next(mark).filter(|(index, ..)| *index <= delta.to)
        {
            self.ring.note(index, std::iter::once(record));
            mark = next;
        }
        for origin in &delta.origins {
            self.ring.note_origin(origin.clone());
        }
        let has_news = self.ring.publish(delta.to);
        let mut known = self.as_of.lock();
        *known = as_of.max(*known);
        has_news
    }

    /// When a quorum last stood behind it. To be asked before the ring is read.
    pub fn as_of(&self, now: Instant) -> Option<Instant> {
        self.as_of.lock().filter(|as_of| !was_suspended(*as_of, now))
    }
}

/// Mirrors by their shards.
pub type MirrorMap = BTreeMap<GroupId, Arc<Mirror>>;

/// A node's mirrors, and the demand for them.
#[derive(Default)]
pub struct Mirrors {
    /// Those that have caught up with their sources once.
    ready: ArcSwap<MirrorMap>,
    /// When each was last asked for.
    wanted: Mutex<BTreeMap<GroupId, Instant>>,
    /// When the subscribers' needs were last checked.
    checked: Mutex<Option<Instant>>,
    /// Tells the task that fills them that one more is wanted.
    pub demand: Notify,
    /// Tells all who wait that one has grown.
    pub progress: Notify,
}

impl Mirrors {
    /// Those that can be read: not to be held for long.
    pub fn all(&self) -> Guard<Arc<MirrorMap>> {
        self.ready.load()
    }

    /// Lets readers see a mirror, or none.
    pub fn show(&self, shard: GroupId, mirror: Option<&Arc<Mirror>>) {
        self.ready.rcu(|ready| {
            let mut ready = MirrorMap::clone(ready);
            ready.remove(&shard);
            ready.extend(mirror.map(|mirror| (shard, mirror.clone())));
            ready
        });
    }

    /// A client needs a shard's mirror.
    pub fn want(&self, shard: GroupId, now: Instant) {
        if self.wanted.lock().insert(shard, now).is_none() {
            self.demand.notify_one();
        }
    }

    /// Whether it is this subscriber's turn to check, for all, which mirrors are needed.
    pub fn begin_check(&self, now: Instant) -> bool {
        let mut checked = self.checked.lock();
        let is_due = checked.is_none_or(|checked| now >= checked + CHECK);
        if is_due {
            *checked = Some(now);
        }
        is_due
    }

    /// The shards whose mirrors are wanted.
    pub fn wanted(&self) -> Vec<GroupId> {
        self.wanted.lock().keys().copied().collect()
    }

    /// Whether nobody has asked for a mirror lately.
    pub fn is_idle(&self, shard: GroupId, now: Instant) -> bool {
        self.wanted.lock().get(&shard).is_none_or(|asked| now > *asked + IDLE)
    }

    /// Frees a mirror, until it is wanted again.
    pub fn end(&self, shard: GroupId) {
        self.wanted.lock().remove(&shard);
        self.show(shard, None);
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::StreamId;

    use super::*;
    use crate::excerpt::{Change, Excerpt};
    use crate::interest::Interest;
    use crate::segment::{Detail, Touched, Why};

    const ROOM: usize = 64 << 20;

    /// Its entries change so many keys of a kilobyte each.
    fn source(entries: &[usize]) -> Ring {
        let ring = Ring::new(ROOM);
        ring.restart(7, 0);
        for (index, keys) in (1..).zip(entries) {
            ring.note(index, std::iter::repeat_n(Touched::Key(3, &[index as u8; 1000]), *keys));
            ring.publish(index);
        }
        ring
    }

    fn sent(ring: &Ring, position: (u64, u64)) -> Delta {
        let mut bytes = Vec::new();
        Delta::after(ring, position, true).put(&mut bytes);
        Delta::read(&bytes).unwrap()
    }

    #[test]
    fn a_mirror_has_the_ids_of_its_source_wherever_deltas_end() {
        let ring = source(&[1, 200, 0, 700, 3, 100, 300, 0]);
        ring.note_moved(2, &Slots::from_iter([5, 6, 900]));
        // Its entry is not whole yet.
        ring.note(9, [Touched::All].into_iter());
        let (mirror, mut deltas) = (Mirror::before(&sent(&ring, (0, 0)), ROOM), 0);
        while mirror.end() != (7, 8) {
            let delta = sent(&ring, mirror.end());
            assert!(mirror.is_continued_by(&delta) && mirror.append(&delta, None));
            deltas += 1;
        }
        let changes =
            |ring: &Ring| Excerpt::from_floor(ring, StreamId::MAX, usize::MAX, &Interest::ALL).changes;
        assert!(deltas > 1 && changes(&mirror.ring) == changes(&ring));
        assert_eq!(mirror.ring.moved_since(1).unwrap().ranges(), [(5, 6), (900, 900)]);
    }

    #[test]
    fn no_delta_continues_a_mirror_that_would_miss_changes() {
        let ring = source(&[1, 9000, 1]);
        let first = sent(&ring, (0, 0));
        let mirror = Mirror::before(&first, ROOM);
        mirror.append(&first, None);
        let is_continued = || mirror.is_continued_by(&sent(&ring, mirror.end()));
        assert!(mirror.end() == (7, 1) && !is_continued(), "the entry is too large");
        ring.restart(7, 2);
        assert!(!is_continued(), "the source has forgotten it");
        ring.restart(8, 1);
        assert!(!is_continued(), "the lineage is another");
    }

    #[test]
    fn details_go_only_to_a_node_that_can_read_them() {
        let ring = source(&[]);
        let detail = Some(Detail { database: 2, why: Why::Evicted });
        ring.note(1, [Record { touched: Touched::Key(3, b"k"), detail }].into_iter());
        ring.publish(1);
        // As format 7 has it.
        assert_eq!(Delta::after(&ring, (7, 0), false).records.as_bytes(), b"\x01\x04\x03\x00k");
        let delta = sent(&ring, (7, 0));
        let mirror = Mirror::before(&delta, ROOM);
        mirror.append(&delta, None);
        let changes = Excerpt::from_floor(&mirror.ring, StreamId::MAX, 9, &Interest::ALL).changes;
        assert_eq!((&changes[0].1, mirror.ring.evicted()), (&Change::Key(b"k"[..].into(), detail), 1));
    }

    #[test]
    fn a_new_mirror_takes_only_the_recent_past() {
        assert_eq!(sent(&source(&[1000; 20]), (0, 0)).from, 4);
    }

    #[test]
    fn a_mirror_is_idle_when_nobody_has_asked_for_long() {
        let (mirrors, shard, now) = (Mirrors::default(), GroupId(1), Instant::now());
        mirrors.want(shard, now);
        assert!(!mirrors.is_idle(shard, now + IDLE) && mirrors.is_idle(shard, now + 2 * IDLE));
        mirrors.end(shard);
        assert_eq!(mirrors.wanted(), []);
    }
}
