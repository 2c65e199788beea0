//! One subscriber's view of the invalidation logs: what it asked for, how far it has been told, and the frames that tell
//! it the rest.
//!
//! It is pulled when the subscriber's socket takes more. So a slow one costs no memory: what has changed meanwhile is
//! put together, a key named once, and from so many keys on whole slots are named instead. It doesn't know sockets.

use std::collections::BTreeMap;
use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_wire::invalidation::{Reason, write_heartbeat, write_slots};
use slotcast_wire::position::Position;

use crate::crowd::Listening;
use crate::frames::{Encoded, Frames};
use crate::gathered::{Gathered, Wishes};
use crate::interest::Interest;
use crate::ring::{Cursor, Next, Ring};
use crate::slots::Slots;

/// Where a subscription of a shard begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// Where it was asked to.
    Resumed,
    /// Now: no position was given.
    Fresh,
    /// Now: the position given cannot be resumed from, so the slots are to be dropped.
    Flush,
    /// Where it was asked to, which this copy has not reached yet.
    Behind,
}

/// Which slots a shard has, and since which version of the topology.
pub trait SlotOwners {
    /// See above.
    fn slots(&self, shard: GroupId) -> (Slots, u64);
    /// Since which version it has them.
    fn changed(&self, _shard: GroupId) -> u64 {
        0
    }
}

/// See the module's documentation.
#[derive(Debug)]
pub struct Feed {
    wishes: Wishes,
    /// It wants to hear of every key, and is told what all others are who do.
    is_for_all: bool,
    shards: BTreeMap<GroupId, Told>,
}

/// How far a shard's changes have been looked at, and how far the subscriber was told.
#[derive(Debug)]
struct Told {
    cursor: Cursor,
    told: u64,
    acknowledged: u64,
    /// The version of the shard's slots that the subscriber was told last.
    slots: u64,
    /// It began with a flush, and is yet to be told of these slots, which may have left the shard meanwhile.
    moved: Option<Slots>,
}

/// What is known of a shard's subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedState {
    /// How far the subscriber was told.
    pub told: Position,
    /// How far it says that it has come.
    pub acknowledged: u64,
}

impl Start {
    /// As it is written.
    pub fn name(self) -> &'static str {
        match self {
            Start::Resumed => "resumed",
            Start::Fresh => "fresh",
            Start::Flush => "flush",
            Start::Behind => "behind",
        }
    }
}

impl Feed {
    /// Of no shard yet.
    pub fn new(wishes: Wishes) -> Self {
        let is_for_all = wishes.interest == Interest::ALL && wishes.slots.is_all() && !wishes.has_reasons;
        Self { wishes, is_for_all, shards: BTreeMap::new() }
    }

    /// Adds a shard: from a lineage and index, or from now on. Returns where it begins.
    pub fn follow(&mut self, shard: GroupId, ring: &Ring, from: Option<(u64, u64)>) -> (Start, Position) {
        let extent = ring.extent();
        let (start, lineage, index) = match from {
            None => (Start::Fresh, extent.lineage, extent.head),
            Some((lineage, index)) if lineage == extent.lineage && index >= extent.floor => {
                let start = if index > extent.head { Start::Behind } else { Start::Resumed };
                (start, lineage, index)
            }
            Some(_) => (Start::Flush, extent.lineage, extent.head),
        };
        let moved = from.filter(|_| start == Start::Flush).and_then(|from| moved_since(ring, from));
        let told = Told { moved, ..Told::at(lineage, index) };
        #[cfg(feature = "broken")]
        let told = match slotcast_base::broken::breaks(slotcast_base::broken::Rule::ResumedFromNow) {
            true => Told { cursor: Cursor::at(lineage, index.max(extent.head)), ..told },
            false => told,
        };
        self.shards.insert(shard, told);
        (start, Position { shard: shard.0, lineage, index })
    }

    /// Adds a shard that isn't here, or whose history isn't known yet: it begins where it was asked to when it comes, or
    /// with a flush.
    pub fn expect(&mut self, shard: GroupId, from: Option<(u64, u64)>) {
        let (lineage, index) = from.unwrap_or_default();
        self.shards.entry(shard).or_insert(Told::at(lineage, index));
    }

    /// What it wants to hear of.
    pub fn wishes(&self) -> &Wishes {
        &self.wishes
    }

    /// The subscriber says that it has come so far.
    pub fn acknowledge(&mut self, position: Position) {
        if let Some(told) = self.shards.get_mut(&GroupId(position.shard))
            && told.cursor.lineage == position.lineage
        {
            told.acknowledged = told.acknowledged.max(position.index);
        }
    }

    /// How each shard's subscription stands.
    pub fn standings(&self) -> impl Iterator<Item = (GroupId, FeedState)> {
        self.shards.iter().map(|(shard, told)| {
            let Told { cursor, told, acknowledged, .. } = told;
            let told = Position { shard: shard.0, lineage: cursor.lineage, index: *told };
            (*shard, FeedState { told, acknowledged: *acknowledged })
        })
    }

    /// Passes over the changes that are known to be of no interest. A subscriber is not woken for those, and must neither search
    /// them nor fall off the log's end with them.
    pub fn skip_unwanted(&mut self, rings: &BTreeMap<GroupId, Arc<Ring>>, listening: &Listening) {
        let cursors =
            self.shards.iter_mut().filter_map(|(shard, told)| Some((&**rings.get(shard)?, &mut told.cursor)));
        listening.skip_unwanted(cursors.filter(|(ring, cursor)| !ring.is_all_seen(cursor)));
    }

    /// Appends what is new.
    pub fn pull(
        &mut self,
        rings: &BTreeMap<GroupId, Arc<Ring>>,
        territory: &dyn SlotOwners,
        out: &mut Vec<u8>,
    ) {
        for (shard, told) in &mut self.shards {
            let Some(ring) = rings.get(shard).filter(|ring| ring.has_history()) else { continue };
            if let Some(moved) = told.moved.take() {
                let to = Position { shard: shard.0, lineage: told.cursor.lineage, index: told.told };
                write_departed(out, to, moved.and(&self.wishes.slots), territory);
            }
            let is_told = ring.is_all_seen(&told.cursor)
                || self.is_for_all && told.go_along(ring, self.wishes.max_keys, out);
            if !is_told {
                let shared = self.is_for_all.then_some(&ring.frames);
                told.pull((*shard, ring), &self.wishes, territory, shared, out);
            }
            if territory.changed(*shard) > told.slots {
                told.tell_slots(*shard, &self.wishes, territory, out);
            }
        }
    }

    /// Appends a heartbeat: of each shard that `ages` knows, how many ms ago a quorum vouched for what the subscriber
    /// has been told by now. Ask for the ages before [`Feed::pull`], which is to come before this.
    pub fn heartbeat(
        &mut self,
        rings: &BTreeMap<GroupId, Arc<Ring>>,
        ages: &BTreeMap<GroupId, u64>,
        out: &mut Vec<u8>,
    ) {
        let mut positions = Vec::new();
        for (shard, told) in &mut self.shards {
            let (Some(ring), Some(age)) = (rings.get(shard), ages.get(shard)) else { continue };
            let (extent, cursor) = (ring.extent(), &told.cursor);
            // Whoever is ahead of this copy, or of another history, has nothing to learn from it.
            if cursor.lineage == 0 || cursor.lineage != extent.lineage || cursor.index > extent.head {
                continue;
            }
            if told.told < cursor.index {
                told.write(*shard, &Gathered::new(&self.wishes), out);
            }
            let to = Position { shard: shard.0, lineage: told.cursor.lineage, index: told.told };
            positions.push((to, *age));
        }
        write_heartbeat(out, &positions);
    }
}

/// The slots that may have come or gone since a subscriber stood at a lineage and index.
fn moved_since(ring: &Ring, (lineage, index): (u64, u64)) -> Option<Slots> {
    match lineage {
        0 => None,
        _ if lineage == ring.lineage() => ring.moved_since(index),
        _ => ring.moved_since(0),
    }
}

/// Names those of the `moved` slots that the shard no longer has. A flush cannot: subscribers take its slots for the shard's own.
fn write_departed(out: &mut Vec<u8>, to: Position, moved: Slots, territory: &dyn SlotOwners) {
    let (present, epoch) = territory.slots(GroupId(to.shard));
    let departed = moved.without(&present);
    if !departed.is_empty() {
        write_slots(out, to, epoch, &departed.ranges(), Reason::TooMany);
    }
}

impl Told {
    fn at(lineage: u64, index: u64) -> Self {
        Told { cursor: Cursor::at(lineage, index), told: index, acknowledged: index, slots: 0, moved: None }
    }

    fn pull(
        &mut self,
        (shard, ring): (GroupId, &Ring),
        wishes: &Wishes,
        territory: &dyn SlotOwners,
        shared: Option<&Frames<Cursor>>,
        out: &mut Vec<u8>,
    ) {
        let mut gathered = Gathered::new(wishes);
        let end = ring.extent().head;
        // Never to stop within an entry: a key that it changed twice is to be named twice in one frame.
        while self.cursor.index < end || self.cursor.is_midway() {
            match ring.next(&self.cursor) {
                Next::Nothing => break,
                Next::Forgotten => return self.restart(shard, ring, Reason::Window, wishes, territory, out),
                Next::OtherLineage => {
                    return self.restart(shard, ring, Reason::Lineage, wishes, territory, out);
                }
                Next::Stretch(stretch) => {
                    stretch.walk(&mut self.cursor, |index, record| gathered.add(index, record));
                }
            }
        }
        if ring.extent().lineage != self.cursor.lineage {
            return self.restart(shard, ring, Reason::Lineage, wishes, territory, out);
        }
        let to = Position { shard: shard.0, lineage: self.cursor.lineage, index: self.cursor.index };
        if gathered.flushed {
            // Later changes are in it too: the slots are as of the end of the interval.
            return self.flush((to, ring), Reason::Flushed, wishes, territory, out);
        }
        if let Some(slots) = &gathered.slots {
            // The interval is closed last: if the connection breaks in between, all of it is told again.
            write_slots(out, to, territory.slots(shard).1, &slots.ranges(), Reason::TooMany);
            self.write(shard, &gathered, out);
        } else if gathered.keys() > 0 {
            let (from, mark) = (self.told, out.len());
            self.write(shard, &gathered, out);
            if let Some(frames) = shared {
                let bytes = out.get(mark..).unwrap_or_default().to_vec();
                let (keys, after) = (gathered.keys(), self.cursor.clone());
                let (lineage, to) = (after.lineage, after.index);
                frames.leave(Encoded { lineage, from, to, keys, bytes, after });
            }
        }
    }

    /// Appends what others who stood here were told; whether that was all. The cursor may have been ahead of what was
    /// told, over entries that changed nothing: the frames go on from what was told.
    fn go_along(&mut self, ring: &Ring, max_keys: usize, out: &mut Vec<u8>) -> bool {
        let copied = ring.frames.copy(self.cursor.lineage, self.told, max_keys, out);
        copied.is_some_and(|(to, after)| {
            (self.told, self.cursor) = (to, after);
            ring.is_all_seen(&self.cursor)
        })
    }

    /// Slots have come or gone. Of those that have come it is told everything from here on.
    fn tell_slots(&mut self, shard: GroupId, wishes: &Wishes, territory: &dyn SlotOwners, out: &mut Vec<u8>) {
        let to = Position { shard: shard.0, lineage: self.cursor.lineage, index: self.told };
        let (all, epoch) = territory.slots(shard);
        write_slots(out, to, epoch, &all.and(&wishes.slots).ranges(), Reason::Moved);
        self.slots = territory.changed(shard);
    }

    fn write(&mut self, shard: GroupId, gathered: &Gathered<'_>, out: &mut Vec<u8>) {
        let to = Position { shard: shard.0, lineage: self.cursor.lineage, index: self.cursor.index };
        gathered.write_keys(out, self.told, to);
        self.told = to.index;
    }

    /// The changes in between are lost: all slots are to be dropped, and it goes on from here.
    fn restart(
        &mut self,
        shard: GroupId,
        ring: &Ring,
        reason: Reason,
        wishes: &Wishes,
        territory: &dyn SlotOwners,
        out: &mut Vec<u8>,
    ) {
        let extent = ring.extent();
        let to = Position { shard: shard.0, lineage: extent.lineage, index: extent.head };
        self.flush((to, ring), reason, wishes, territory, out);
        self.cursor = Cursor::at(extent.lineage, extent.head);
    }

    /// Names all slots that the shard has had since the subscriber was told last. Its present ones come last and close the interval.
    fn flush(
        &mut self,
        (to, ring): (Position, &Ring),
        reason: Reason,
        wishes: &Wishes,
        territory: &dyn SlotOwners,
        out: &mut Vec<u8>,
    ) {
        if let Some(moved) = moved_since(ring, (self.cursor.lineage, self.told)) {
            write_departed(out, to, moved.and(&wishes.slots), territory);
        }
        let (all, epoch) = territory.slots(GroupId(to.shard));
        write_slots(out, to, epoch, &all.and(&wishes.slots).ranges(), reason);
        self.told = to.index;
    }
}

#[cfg(test)]
mod tests {
    use slotcast_wire::frame::FrameDecoder;
    use slotcast_wire::invalidation::{Push, read_push};
    use slotcast_wire::slot::slot_of;

    use super::*;
    use crate::segment::Touched;

    const SHARD: GroupId = GroupId(1);

    struct Everything;

    impl SlotOwners for Everything {
        fn slots(&self, _: GroupId) -> (Slots, u64) {
            (Slots::all(), 3)
        }
    }

    /// It has them since the topology's version 8.
    struct Moved;

    impl SlotOwners for Moved {
        fn slots(&self, _: GroupId) -> (Slots, u64) {
            ([5, 6].into_iter().collect(), 9)
        }

        fn changed(&self, _: GroupId) -> u64 {
            8
        }
    }

    struct Scene {
        rings: BTreeMap<GroupId, Arc<Ring>>,
        feed: Feed,
        index: u64,
    }

    impl Scene {
        fn new(prefixes: &[&str], max_keys: usize) -> Scene {
            let ring = Ring::new(200_000);
            ring.restart(9, 100);
            let prefixes = prefixes.iter().map(|prefix| prefix.as_bytes().into()).collect();
            let interest = Interest { database: None, prefixes };
            let mut feed = Feed::new(Wishes { interest, max_keys, ..Wishes::default() });
            assert_eq!(feed.follow(SHARD, &ring, None).0, Start::Fresh);
            Scene { rings: BTreeMap::from([(SHARD, Arc::new(ring))]), feed, index: 100 }
        }

        fn change(&mut self, keys: &[&str]) {
            self.index += 1;
            let touched = keys.iter().map(|key| Touched::Key(slot_of(key.as_bytes()), key.as_bytes()));
            self.rings[&SHARD].note(self.index, touched);
            self.rings[&SHARD].publish(self.index);
        }

        fn told(&mut self) -> Vec<Push> {
            let mut out = Vec::new();
            self.feed.pull(&self.rings, &Everything, &mut out);
            pushes(&out)
        }

        fn heartbeat(&mut self) -> Vec<Push> {
            let mut out = Vec::new();
            self.feed.heartbeat(&self.rings, &BTreeMap::from([(SHARD, 7)]), &mut out);
            pushes(&out)
        }
    }

    fn pushes(mut out: &[u8]) -> Vec<Push> {
        let mut pushes = Vec::new();
        while !out.is_empty() {
            let (taken, frame) = FrameDecoder::default().decode(out).unwrap();
            pushes.push(read_push(&frame.unwrap()).unwrap());
            out = &out[taken..];
        }
        pushes
    }

    fn at(index: u64) -> Position {
        Position { shard: 1, lineage: 9, index }
    }

    fn keys(from: u64, to: u64, keys: &[(&str, u64)]) -> Push {
        let keys = keys.iter().map(|(key, index)| (key.as_bytes().to_vec(), *index)).collect();
        Push::Keys { to: at(to), from, keys }
    }

    #[test]
    fn a_key_is_named_once_with_its_last_change() {
        let mut scene = Scene::new(&[], 100);
        scene.change(&["a", "b"]);
        scene.change(&["a"]);
        assert_eq!(scene.told(), [keys(100, 102, &[("a", 102), ("b", 101)])]);
        assert_eq!(scene.told(), []);
        scene.change(&["c"]);
        assert_eq!(scene.told(), [keys(102, 103, &[("c", 103)])]);
    }

    #[test]
    fn other_slots_are_named_once_behind_what_changed_before() {
        let mut scene = Scene::new(&[], 100);
        scene.change(&["a"]);
        let mut told = || {
            let mut out = Vec::new();
            scene.feed.pull(&scene.rings, &Moved, &mut out);
            pushes(&out)
        };
        let moved = Push::Slots { to: at(101), epoch: 9, slots: vec![(5, 6)], reason: Reason::Moved };
        assert_eq!(told(), [keys(100, 101, &[("a", 101)]), moved]);
        assert_eq!(told(), []);
    }

    #[test]
    fn a_key_that_one_entry_changed_again_is_named_twice() {
        let mut scene = Scene::new(&[], 100);
        scene.change(&["a", "b", "a", "a"]);
        assert_eq!(scene.told(), [keys(100, 101, &[("a", 101), ("a", 101), ("b", 101)])]);
        scene.change(&["a", "a"]);
        scene.change(&["a"]);
        assert_eq!(scene.told(), [keys(101, 103, &[("a", 103)])], "the last change was alone");
    }

    #[test]
    fn filters_look_like_no_gap() {
        let mut scene = Scene::new(&["user:"], 100);
        scene.change(&["user:1"]);
        assert_eq!(scene.told(), [keys(100, 101, &[("user:1", 101)])]);
        scene.change(&["order:1"]);
        assert_eq!(scene.told(), []);
        assert_eq!(scene.heartbeat(), [keys(101, 102, &[]), Push::Heartbeat(vec![(at(102), 7)])]);
        scene.change(&["user:2"]);
        assert_eq!(scene.told(), [keys(102, 103, &[("user:2", 103)])]);
    }

    #[test]
    fn a_copy_that_comes_later_goes_on_where_it_was_asked_to_or_begins_with_a_flush() {
        for (from, told) in [
            (Some((9, 101)), keys(101, 102, &[("b", 102)])),
            (
                None,
                Push::Slots { to: at(102), epoch: 3, slots: Slots::all().ranges(), reason: Reason::Lineage },
            ),
        ] {
            let mut scene = Scene::new(&[], 100);
            scene.feed.shards.clear();
            scene.feed.expect(SHARD, from);
            let ring = std::mem::replace(&mut scene.rings, BTreeMap::from([(SHARD, Arc::new(Ring::new(1)))]));
            assert_eq!((scene.told(), scene.heartbeat()), (vec![], vec![Push::Heartbeat(vec![])]));
            scene.rings = ring;
            scene.change(&["a"]);
            scene.change(&["b"]);
            assert_eq!(scene.told(), [told]);
            scene.change(&["c"]);
            assert_eq!(scene.told(), [keys(102, 103, &[("c", 103)])]);
        }
    }

    #[test]
    fn too_many_keys_are_their_slots() {
        let mut scene = Scene::new(&[], 3);
        for key in ["a", "b", "a", "c"] {
            scene.change(&[key]);
        }
        assert_eq!(scene.told().len(), 1, "three keys");
        for key in ["a", "b", "c", "d", "a"] {
            scene.change(&[key]);
        }
        let slots: Slots = ["a", "b", "c", "d"].iter().map(|key| slot_of(key.as_bytes())).collect();
        let slots = Push::Slots { to: at(109), epoch: 3, slots: slots.ranges(), reason: Reason::TooMany };
        assert_eq!(scene.told(), [slots, keys(104, 109, &[])], "the interval is closed last");
    }

    #[test]
    fn flushed_forgotten_and_another_history_are_slots_and_it_goes_on_from_there() {
        let mut scene = Scene::new(&[], 100);
        let all = |to, reason| Push::Slots { to, epoch: 3, slots: vec![(0, 16383)], reason };
        scene.change(&["a"]);
        scene.index += 1;
        scene.rings[&SHARD].note(scene.index, [Touched::All].into_iter());
        scene.change(&["b"]);
        assert_eq!(scene.told(), [all(at(103), Reason::Flushed)]);
        for n in 0..20_000 {
            scene.change(&[&format!("key:{n}")]);
        }
        assert_eq!(scene.told(), [all(at(20_103), Reason::Window)]);
        scene.rings[&SHARD].restart(10, 50);
        assert_eq!(scene.heartbeat(), [Push::Heartbeat(vec![])], "nobody vouches for what was");
        assert_eq!(scene.told(), [all(Position { shard: 1, lineage: 10, index: 50 }, Reason::Lineage)]);
    }

    #[test]
    fn it_begins_where_it_was_asked_to_if_that_can_be() {
        let mut scene = Scene::new(&[], 100);
        scene.change(&["a"]);
        scene.change(&["b"]);
        let ring = scene.rings[&SHARD].clone();
        let mut start = |from| {
            let (start, position) = scene.feed.follow(SHARD, &ring, Some(from));
            (start, position.index)
        };
        assert_eq!(start((9, 99)), (Start::Flush, 102));
        assert_eq!(start((8, 101)), (Start::Flush, 102));
        assert_eq!(start((9, 103)), (Start::Behind, 103));
        assert_eq!(start((9, 101)), (Start::Resumed, 101));
        assert_eq!(scene.told(), [keys(101, 102, &[("b", 102)])]);
    }

    #[test]
    fn slots_that_have_left_are_named_with_every_kind_of_flush() {
        let slots =
            |to, slots: &[(u16, u16)], reason| Push::Slots { to, epoch: 9, slots: slots.to_vec(), reason };
        let told = |scene: &mut Scene| {
            let mut out = Vec::new();
            scene.feed.pull(&scene.rings, &Moved, &mut out);
            let mut pushes = pushes(&out);
            pushes.retain(|push| !matches!(push, Push::Slots { reason: Reason::Moved, .. }));
            pushes
        };
        for (lineage, reason) in [(9, Reason::Window), (10, Reason::Lineage), (9, Reason::Flushed)] {
            let (mut scene, to) = (Scene::new(&[], 100), Position { lineage, ..at(102) });
            let ring = scene.rings[&SHARD].clone();
            ring.note_moved(101, &[6, 7, 8].into_iter().collect());
            ring.note(102, [Touched::All].into_iter());
            ring.publish(102);
            if reason != Reason::Flushed {
                ring.restart(lineage, 102);
            }
            let departed = slots(to, &[(7, 8)], Reason::TooMany);
            assert_eq!(told(&mut scene), [departed.clone(), slots(to, &[(5, 6)], reason)]);
            ring.restart(lineage, 102);
            assert_eq!(scene.feed.follow(SHARD, &ring, Some((9, 100))).0, Start::Flush);
            assert_eq!(told(&mut scene), [departed]);
            assert_eq!(scene.feed.follow(SHARD, &ring, Some((lineage, 101))).0, Start::Flush);
            assert_eq!(told(&mut scene), [], "it has heard of the move");
        }
    }
}
