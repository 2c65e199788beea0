//! Wakes the readers of a node's invalidation logs: once, until they have looked again.
//!
//! A write wakes a few readers by itself. With more, a task *sifts* the new changes, once for each distinct [`Interest`], and wakes only
//! the readers that want one. The others later skip what was sifted. They are woken for that once per segment, because a log forgets
//! by segments. So a change costs hardly more for 500 workers that do not want it than for ten.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::interest::Interest;
use crate::ring::{Cursor, Extent, Next, Ring};

/// From so many readers on, the task wakes them.
const FEW: usize = 8;
/// Segments of one log that are sifted at a time. If more is new, all readers are woken and search it themselves.
const MAX_SIFTED: usize = 4;
/// Likewise if the distinct interests have more prefixes in all: the readers can search side by side, and without the lock.
const MAX_PREFIXES: usize = 2048;

/// What news wakes.
pub trait Wake: Send + Sync {
    /// Called from any thread; must be short.
    fn wake(&self);
}

/// Somebody who reads logs.
pub struct Reader {
    wake: Arc<dyn Wake>,
    woken: AtomicBool,
}

impl Reader {
    /// To be called before looking at the logs: news after this wakes again.
    pub fn looks(&self) {
        self.woken.store(false, Ordering::SeqCst);
    }

    /// Whether there has been news since it looked.
    pub fn is_woken(&self) -> bool {
        self.woken.load(Ordering::SeqCst)
    }

    fn notify(&self) {
        if !self.is_woken() && !self.woken.swap(true, Ordering::SeqCst) {
            self.wake.wake();
        }
    }
}

/// The readers that have one interest.
struct Group {
    readers: Vec<Arc<Reader>>,
    /// By ring: they want no change after this index, as far as the ring is sifted.
    quiet_after: HashMap<u64, u64>,
}

impl Group {
    fn notify(&self) {
        for reader in &self.readers {
            reader.notify();
        }
    }
}

/// How far a ring is sifted, and its floor at that time.
#[derive(Default)]
struct Sifted {
    cursor: Cursor,
    floor: u64,
}

#[derive(Default)]
struct State {
    groups: HashMap<Interest, Group>,
    /// By ring.
    sifted: HashMap<u64, Sifted>,
}

/// All readers.
#[derive(Default)]
pub(crate) struct Crowd {
    /// Held while sifting, so that a reader is either woken for a change or has joined behind it and will find it.
    state: Mutex<State>,
    count: AtomicUsize,
    news: Notify,
    /// A task sifts.
    is_served: AtomicBool,
}

impl Crowd {
    pub fn join(self: &Arc<Self>, interest: Interest, wake: Arc<dyn Wake>) -> Listening {
        let reader = Arc::new(Reader { wake, woken: AtomicBool::new(false) });
        let State { groups, sifted } = &mut *self.state.lock();
        let group = groups.entry(interest.clone()).or_insert_with(|| Group {
            readers: Vec::new(),
            quiet_after: sifted.iter().map(|(ring, sifted)| (*ring, sifted.cursor.index)).collect(),
        });
        group.readers.push(reader.clone());
        self.count.fetch_add(1, Ordering::SeqCst);
        Listening { crowd: self.clone(), interest, reader }
    }

    pub fn notify(&self) {
        match self.count.load(Ordering::SeqCst) {
            0 => {}
            FEW.. if self.is_served.load(Ordering::SeqCst) => self.news.notify_one(),
            _ => self.notify_all(),
        }
    }

    pub fn notify_all(&self) {
        for group in self.state.lock().groups.values() {
            group.notify();
        }
    }

    /// For the task that sifts.
    pub async fn await_news(&self) {
        self.is_served.store(true, Ordering::SeqCst);
        self.news.notified().await;
    }

    /// Wakes the readers that want a new change of these rings, which are all that there are.
    pub fn sift<'r>(&self, rings: impl Iterator<Item = &'r Arc<Ring>> + Clone) {
        let State { groups, sifted } = &mut *self.state.lock();
        let mut count = 0;
        for ring in rings.clone() {
            count += 1;
            let sifted = sifted.entry(ring.id).or_default();
            if !ring.is_all_seen(&sifted.cursor) {
                sift_ring(ring, sifted, groups);
            }
        }
        if sifted.len() > count {
            sifted.retain(|id, _| rings.clone().any(|ring| ring.id == *id));
            for group in groups.values_mut() {
                group.quiet_after.retain(|id, _| sifted.contains_key(id));
            }
        }
    }
}

/// Moves the cursor to the ring's end, and wakes each group that wants a change on the way, or all where that cannot be told.
fn sift_ring(ring: &Ring, sifted: &mut Sifted, groups: &mut HashMap<Interest, Group>) {
    let cursor = &mut sifted.cursor;
    let prefixes: usize = groups.keys().map(|interest| interest.prefixes.len()).sum();
    let segments = if prefixes > MAX_PREFIXES { 0 } else { MAX_SIFTED };
    let mut quiet = Vec::from_iter(groups.iter_mut());
    let mut concerned = Vec::new();
    let Extent { floor, head, .. } = ring.extent();
    let is_at_end = |cursor: &Cursor| cursor.index >= head && !cursor.is_midway();
    let mut is_known = false;
    // A small log forgets a segment as it closes it.
    let mut has_left_segment = std::mem::replace(&mut sifted.floor, floor) != floor;
    for _ in 0..segments {
        let Next::Stretch(stretch) = ring.next(cursor) else { break };
        stretch.walk(cursor, |_, record| {
            concerned.extend(quiet.extract_if(.., |(interest, _)| interest.wants(record)));
        });
        has_left_segment |= cursor.is_midway();
        is_known = is_at_end(cursor);
        if is_known {
            break;
        }
    }
    if !is_known {
        *cursor = Cursor::at_head(ring);
        concerned.append(&mut quiet);
    }
    for (_, group) in concerned {
        group.quiet_after.insert(ring.id, cursor.index);
        group.notify();
    }
    if has_left_segment {
        for (_, group) in quiet {
            group.notify();
        }
    }
}

/// Somebody who is woken by news until this is dropped.
pub struct Listening {
    crowd: Arc<Crowd>,
    interest: Interest,
    reader: Arc<Reader>,
}

impl Listening {
    /// See [`Reader`].
    pub fn reader(&self) -> &Arc<Reader> {
        &self.reader
    }

    /// Moves each cursor over the changes of its ring that were sifted and are not wanted. The cursors stand between entries.
    pub fn skip_unwanted<'a>(&self, cursors: impl Iterator<Item = (&'a Ring, &'a mut Cursor)>) {
        let mut cursors = cursors.peekable();
        if self.interest == Interest::ALL || cursors.peek().is_none() {
            return;
        }
        let state = self.crowd.state.lock();
        let Some(group) = state.groups.get(&self.interest) else { return };
        for (ring, cursor) in cursors {
            if let Some((quiet_after, Sifted { cursor: sifted, .. })) =
                group.quiet_after.get(&ring.id).zip(state.sifted.get(&ring.id))
                && sifted.lineage == cursor.lineage
                && (*quiet_after..sifted.index).contains(&cursor.index)
            {
                *cursor = sifted.clone();
            }
        }
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        let groups = &mut self.crowd.state.lock().groups;
        self.crowd.count.fetch_sub(1, Ordering::SeqCst);
        let Some(group) = groups.get_mut(&self.interest) else { return };
        group.readers.retain(|other| !Arc::ptr_eq(other, &self.reader));
        if group.readers.is_empty() {
            groups.remove(&self.interest);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::segment::Touched;

    struct Nothing;

    impl Wake for Nothing {
        fn wake(&self) {}
    }

    struct Scene {
        crowd: Arc<Crowd>,
        ring: Arc<Ring>,
    }

    impl Scene {
        fn new(limit: usize) -> Scene {
            let scene = Scene { crowd: Arc::default(), ring: Arc::new(Ring::new(limit)) };
            scene.ring.restart(9, 0);
            scene.sift();
            scene
        }

        fn join(&self, prefix: u8) -> Listening {
            self.crowd.join(Interest { database: None, prefixes: vec![[prefix].into()] }, Arc::new(Nothing))
        }

        /// One entry that changes so many keys of a kilobyte.
        fn change(&self, prefix: u8, keys: usize) -> u64 {
            let index = self.ring.extent().head + 1;
            self.ring.note(index, std::iter::repeat_n(Touched::Key(0, &[prefix; 1000]), keys));
            self.ring.publish(index);
            index
        }

        fn sift(&self) {
            self.crowd.sift(std::iter::once(&self.ring));
        }

        fn skip(&self, listening: &Listening, cursor: &mut Cursor) {
            listening.skip_unwanted(std::iter::once((&*self.ring, cursor)));
        }
    }

    #[test]
    fn a_reader_sleeps_through_other_changes_and_does_not_fall_off_the_log() {
        for limit in [32_000, 1 << 20] {
            sleeps_through_other_changes(Scene::new(limit));
        }
    }

    fn sleeps_through_other_changes(scene: Scene) {
        let shop = scene.join(b's');
        let mut cursor = Cursor::at(9, 0);
        let mut wakes = 0;
        for _ in 0..1000 {
            scene.change(b'b', 1);
            scene.sift();
            if shop.reader().is_woken() {
                wakes += 1;
                shop.reader().looks();
                scene.skip(&shop, &mut cursor);
            }
        }
        assert_eq!(wakes, 15, "once per segment");
        scene.change(b's', 1);
        scene.sift();
        assert!(shop.reader().is_woken() && matches!(scene.ring.next(&cursor), Next::Stretch(_)));
    }

    proptest! {
        #[test]
        fn no_reader_skips_or_sleeps_through_a_change_that_it_wants(
            steps in prop::collection::vec((0..6u8, 0..3u8, 1..400usize), 1..60),
        ) {
            let scene = Scene::new(1 << 30);
            let mut changes = Vec::new();
            let mut readers: Vec<(u8, Listening, Cursor)> = Vec::new();
            for (what, prefix, amount) in steps {
                match what {
                    0 => changes.push((scene.change(prefix, amount), prefix)),
                    1 => changes.push((scene.change(prefix, 1), prefix)),
                    2 => readers.push((prefix, scene.join(prefix), Cursor::at_head(&scene.ring))),
                    3 => readers.retain(|(own, ..)| *own != prefix || amount % 2 == 0),
                    _ => scene.sift(),
                }
                for (own, listening, cursor) in &mut readers {
                    let next = changes.iter().find(|(index, prefix)| *index > cursor.index && prefix == own);
                    scene.skip(listening, cursor);
                    prop_assert!(next.is_none_or(|(index, _)| cursor.index < *index));
                    prop_assert!(what < 4 || next.is_none() || listening.reader().is_woken());
                    if what == 5 && *own == prefix {
                        listening.reader().looks();
                        *cursor = Cursor::at_head(&scene.ring);
                    }
                }
            }
        }
    }
}
