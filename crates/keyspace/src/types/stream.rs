//! The stream type: entries in the order of their ids, and groups of consumers that share them (`consumer_group`).
//!
//! Entries lie one behind the other in blocks (`stream_block`), each block in a sorted map under the id of its first entry.
//! Where one block ends and the next begins depends on a copy's own past and shows nowhere.
//!
//! A stream stays when its last entry goes, as its last id and its groups do.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use slotcast_base::codec::Malformed;
use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;

use crate::containers::allocation::{granted, relocate_arc};
use crate::containers::paged::Paged;
use crate::memory::loose::{IsLoose, relocate_box};
use crate::types::collection::Collection;
use crate::types::consumer_group::Group;
use crate::types::producers::{Producers, Retention};
use crate::types::stream_block::{Block, Entry};
use crate::types::stream_parts::{self, Part, PartWriter};

/// See the module's documentation. One pointer: most values are no streams.
#[derive(Clone, Debug, Default)]
pub struct Stream(Box<State>);

#[derive(Clone, Debug, Default)]
struct State {
    /// In pages, because a leader copies a stream for the scripts that write to it.
    blocks: Paged<StreamId, Arc<Block>>,
    groups: BTreeMap<Box<[u8]>, Group>,
    /// `None` until the first iid or XCFGSET.
    producers: Option<Box<Producers>>,
    len: usize,
    memory: usize,
    marks: Marks,
}

/// What a stream remembers of entries that may be gone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// The greatest id there was.
    pub last: StreamId,
    /// How many entries there were.
    pub added: u64,
    /// The greatest id that was removed by name (XDEL).
    pub deleted: StreamId,
}

/// Which entries a trimmed stream keeps.
#[derive(Clone, Copy, Debug)]
pub enum Keep {
    /// So many of the newest.
    Newest(usize),
    /// Those from an id on.
    From(StreamId),
}

/// What the removal of an entry does about groups that have not acknowledged it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum References {
    /// It goes, and stays pending (KEEPREF).
    #[default]
    Keep,
    /// It goes, and is pending no longer (DELREF).
    Drop,
    /// It stays (ACKED).
    Respect,
}

impl Stream {
    /// What it remembers.
    pub fn marks(&self) -> Marks {
        self.0.marks
    }

    /// Sets what it remembers (XSETID).
    pub fn set_marks(&mut self, marks: Marks) {
        // The ids of removed entries can then be used again.
        if marks.last < self.0.marks.last {
            for group in self.0.groups.values_mut() {
                group.unskip_from(marks.last);
            }
        }
        self.0.marks = marks;
    }

    /// Blocks, for those who want to know.
    pub fn blocks(&self) -> usize {
        self.0.blocks.len()
    }

    /// The entries of each block, from the block with this number on. No block is empty.
    pub(crate) fn blocks_from(&self, number: usize) -> impl Iterator<Item = impl Iterator<Item = Entry<'_>>> {
        self.0.blocks.iter().skip(number).map(|(first, block)| block.entries(*first).map(|(_, entry)| entry))
    }

    /// The oldest entry.
    pub fn first(&self) -> Option<Entry<'_>> {
        self.range(StreamId::MIN, StreamId::MAX).next()
    }

    /// The newest entry.
    pub fn last(&self) -> Option<Entry<'_>> {
        let (first, block) = self.0.blocks.iter().next_back()?;
        block.entries(*first).last().map(|(_, entry)| entry)
    }

    /// Whether there is an entry with this id.
    pub fn has(&self, id: StreamId) -> bool {
        self.range(id, id).next().is_some()
    }

    /// Entries from one id to another, both included.
    pub fn range(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let blocks = self.0.blocks.spanning(&start, &end).flat_map(|(first, block)| block.entries(*first));
        blocks
            .map(|(_, entry)| entry)
            .skip_while(move |entry| entry.id < start)
            .take_while(move |entry| entry.id <= end)
    }

    /// The same, the newest first.
    pub fn range_back(&self, start: StreamId, end: StreamId) -> impl Iterator<Item = Entry<'_>> {
        self.0
            .blocks
            .spanning(&start, &end)
            .rev()
            .flat_map(|(first, block)| block.entries(*first).collect::<Vec<_>>().into_iter().rev())
            .map(|(_, entry)| entry)
            .skip_while(move |entry| entry.id > end)
            .take_while(move |entry| entry.id >= start)
    }

    /// How many entries lie behind an id: in its own block, and in so many further ones.
    pub fn count_behind(&self, id: StreamId, further_blocks: usize) -> usize {
        let mut blocks = self.0.blocks.spanning(&id, &StreamId::MAX);
        let Some((first, own)) = blocks.next() else { return 0 };
        let passed = own.entries(*first).take_while(|(_, entry)| entry.id <= id).count();
        own.len() - passed + blocks.take(further_blocks).map(|(_, block)| block.len()).sum::<usize>()
    }

    /// Adds an entry; its id is greater than the last.
    pub fn append<'a>(&mut self, id: StreamId, fields: impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone) {
        let State { blocks, len, memory, marks, .. } = &mut *self.0;
        let mut has_room = false;
        if let Some((&first, block)) = blocks.last_mut() {
            *memory -= block.memory();
            has_room = Block::push(block, first, id, fields.clone());
            *memory += block.memory();
        }
        if !has_room {
            let block = Block::of(id, fields);
            *memory += block.memory();
            blocks.insert(id, Arc::new(block));
        }
        *len += 1;
        (marks.last, marks.added) = (id, marks.added.wrapping_add(1));
    }

    /// Removes an entry; whether it was there.
    pub fn remove(&mut self, id: StreamId) -> bool {
        self.remove_all(&[id]) > 0
    }

    /// Removes the entries with these ids, which ascend strictly; how many were there.
    pub fn remove_all(&mut self, ids: &[StreamId]) -> usize {
        let before = self.0.len;
        if let Some(greatest) = self.cut_all(ids) {
            self.0.marks.deleted = self.0.marks.deleted.max(greatest);
        }
        before - self.0.len
    }

    /// Cuts entries out, with one pass over each of their blocks; the greatest id that was there. The ids ascend strictly.
    fn cut_all(&mut self, mut ids: &[StreamId]) -> Option<StreamId> {
        let mut greatest = None;
        while let Some(last) = ids.last() {
            let Some((first, block)) = self.0.blocks.spanning(last, last).next() else { break };
            let first = *first;
            let (earlier, own) = ids.split_at(ids.partition_point(|id| *id < first));
            let (spans, found) = block.find_all(first, own);
            if found.is_some() {
                self.cut(first, &spans, spans.len());
            }
            greatest = greatest.max(found);
            ids = earlier;
        }
        greatest
    }

    /// Whether a group has yet to read or to acknowledge an entry with this id.
    pub fn is_needed(&self, id: StreamId) -> bool {
        self.0.groups.values().any(|group| group.last < id || group.pending_at(id).is_some())
    }

    /// Acknowledges an entry for all groups; whether it was pending in one.
    pub fn release(&mut self, id: StreamId) -> bool {
        self.release_all(&[id])
    }

    /// The same for ascending ids. A group costs only what it has pending between the first and the last.
    fn release_all(&mut self, ids: &[StreamId]) -> bool {
        let (Some(&first), Some(&last)) = (ids.first(), ids.last()) else { return false };
        let State { groups, memory, .. } = &mut *self.0;
        let mut was_pending = false;
        for group in groups.values_mut().filter(|group| group.pending_len() > 0) {
            let pending = group.pending(first, last).map(|(id, _)| id);
            let released = Vec::from_iter(pending.filter(|id| ids.binary_search(id).is_ok()));
            *memory -= group.memory();
            for id in released {
                was_pending |= group.release(id);
            }
            *memory += group.memory();
        }
        was_pending
    }

    /// [`Stream::trim`] with regard to the groups. In the place of entries that they need, newer ones go.
    pub fn trim_with(&mut self, keep: Keep, most: usize, references: References) -> usize {
        let end = match references {
            References::Keep => return self.trim(keep, most),
            References::Drop => None,
            // All that the slowest group has not read is needed: no use in walking through it.
            References::Respect => self.0.groups.values().map(|group| group.last).min(),
        };
        let (most, kept) = match keep {
            Keep::Newest(count) => (self.0.len.saturating_sub(count).min(most), None),
            Keep::From(first) => (most, Some(first)),
        };
        let holders = Vec::from_iter(
            self.0
                .groups
                .values()
                .filter(|group| references == References::Respect && group.pending_len() > 0),
        );
        let going: Vec<_> = self
            .range(StreamId::MIN, end.unwrap_or(StreamId::MAX))
            .map(|entry| entry.id)
            .take_while(|id| kept.is_none_or(|first| *id < first))
            .filter(|id| holders.iter().all(|group| group.pending_at(*id).is_none()))
            .take(most)
            .collect();
        if references == References::Drop {
            self.release_all(&going);
        }
        self.cut_all(&going);
        going.len()
    }

    /// Removes the oldest entries that need not stay, `most` of them; how many went.
    pub fn trim(&mut self, keep: Keep, most: usize) -> usize {
        let goes = |id: StreamId| match keep {
            Keep::Newest(_) => true,
            Keep::From(first) => id < first,
        };
        let mut left = match keep {
            Keep::Newest(count) => self.0.len.saturating_sub(count).min(most),
            Keep::From(_) => most,
        };
        let before = self.0.len;
        loop {
            let Some((first, block)) = self.0.blocks.iter().next() else { break };
            let first = *first;
            let goes_whole =
                block.len() <= left && self.0.blocks.iter().nth(1).is_some_and(|(next, _)| goes(*next));
            let (count, end) = if goes_whole {
                (block.len(), 0)
            } else {
                let going = block.entries(first).take(left).take_while(|(_, entry)| goes(entry.id));
                going.fold((0, 0), |(n, _), (end, _)| (n + 1, end))
            };
            if count == 0 {
                break;
            }
            left -= count;
            self.cut(first, std::slice::from_ref(&(0..end)), count);
        }
        before - self.0.len
    }

    /// Cuts `count` entries out of a block. If those are all, their spans of bytes are not needed.
    fn cut(&mut self, first: StreamId, spans: &[Range<usize>], count: usize) {
        let State { blocks, len, memory, .. } = &mut *self.0;
        let Some((_, block)) = blocks.find_mut(&first) else { return };
        *len -= count;
        *memory -= block.memory();
        if block.len() == count {
            blocks.remove(&first);
        } else {
            Arc::make_mut(block).cut(spans, count);
            *memory += block.memory();
        }
    }

    /// How many entries there had been when this one was added (itself included), as far as that can be told.
    pub fn ordinal(&self, id: StreamId) -> Option<u64> {
        let Marks { last, added, deleted } = self.0.marks;
        let first = self.first().map_or(StreamId::MIN, |entry| entry.id);
        let len = self.0.len as u64;
        match id {
            _ if added == 0 => Some(0),
            id if len == 0 && id <= last => Some(added),
            id if id != StreamId::MIN && id < deleted => None,
            id if id == last => Some(added),
            id if id > last => None,
            // Nothing is missing behind the first. A damaged file can bring any count, which then wraps as in Redis.
            id if deleted == StreamId::MIN || deleted < first => match id.cmp(&first) {
                std::cmp::Ordering::Less => Some(added.wrapping_sub(len)),
                std::cmp::Ordering::Equal => Some(added.wrapping_sub(len).wrapping_add(1)),
                std::cmp::Ordering::Greater => None,
            },
            _ => None,
        }
    }

    /// Whether entries from an id on may have been removed by name.
    pub fn has_gaps_from(&self, id: StreamId) -> bool {
        let deleted = self.0.marks.deleted;
        self.0.len > 0 && deleted != StreamId::MIN && id <= deleted
    }

    /// Its idempotent producers, if it has ever had one or was configured for them.
    pub fn producers(&self) -> Option<&Producers> {
        self.0.producers.as_deref()
    }

    /// The same, to change them. They begin with this retention.
    pub fn producers_mut(&mut self, retention: Retention) -> &mut Producers {
        self.0.producers.get_or_insert_with(|| Box::new(Producers::new(retention)))
    }

    /// Replaces them.
    pub fn set_producers(&mut self, producers: Producers) {
        self.0.producers = Some(Box::new(producers));
    }

    /// See [`Producers::free_expired`].
    pub fn free_expired_iids(&mut self, now: Millis) {
        if let Some(producers) = &mut self.0.producers {
            producers.free_expired(now);
        }
    }

    /// Whether it has state that Redis 7 lacks: producers, or nacked entries.
    pub fn is_extended(&self) -> bool {
        self.0.producers.is_some() || self.0.groups.values().any(|group| group.nacked_len() > 0)
    }

    /// What `XREADGROUP … CLAIM` takes of a group, in its order: the pending entries that still exist, with their last deliveries.
    pub fn claimable<'a>(&'a self, group: &'a Group) -> impl Iterator<Item = (Millis, Entry<'a>)> {
        // Trimming can leave many entries pending, and those need no search.
        let first = self.first().map_or(StreamId::MAX, |entry| entry.id);
        let untrimmed = group.by_idleness().filter(move |(_, id)| *id >= first);
        untrimmed.filter_map(|(delivered, id)| Some((delivered, self.range(id, id).next()?)))
    }

    /// Spares [`Stream::claimable`] the removed entries in front of a group's longest idle one, and changes none of its results.
    /// They stay pending until somebody acknowledges them, so each read would walk over more of them.
    pub fn skip_removed(&mut self, name: &[u8]) {
        let Some(group) = self.group(name) else { return };
        let is_removed = |id: StreamId| id <= self.0.marks.last && !self.has(id);
        let removed = Vec::from_iter(group.by_delivery().take_while(|(_, id)| is_removed(*id)));
        self.edit_group(name, |group| {
            for (delivered, id) in removed {
                group.skip(delivered, id);
            }
        });
    }

    /// Its groups, by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.0.groups.iter().map(|(name, group)| (&**name, group))
    }

    /// One of them.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.0.groups.get(name)
    }

    /// Adds a group, unless there is one with this name; whether it did.
    pub fn add_group(&mut self, name: &[u8], group: Group) -> bool {
        let is_new = !self.0.groups.contains_key(name);
        if is_new {
            self.0.memory += name.len() + group.memory();
            self.0.groups.insert(name.into(), group);
        }
        is_new
    }

    /// Removes a group; whether it was there.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let removed = self.0.groups.remove(name);
        self.0.memory -= removed.as_ref().map_or(0, |group| name.len() + group.memory());
        removed.is_some()
    }

    /// Changes a group, if it is there.
    pub fn edit_group<R>(&mut self, name: &[u8], f: impl FnOnce(&mut Group) -> R) -> Option<R> {
        let group = self.0.groups.get_mut(name)?;
        self.0.memory -= group.memory();
        let result = f(group);
        self.0.memory += group.memory();
        Some(result)
    }
}

impl Collection for Stream {
    /// Ids stay: they never go back.
    fn shift_times(&mut self, shifted: &dyn Fn(Millis) -> Millis) {
        self.0.groups.values_mut().for_each(|group| group.shift_times(shifted));
    }

    fn type_name(&self) -> &'static str {
        "stream"
    }

    fn encoding(&self) -> &'static str {
        "stream"
    }

    fn len(&self) -> usize {
        self.0.len
    }

    fn is_empty(&self) -> bool {
        false
    }

    fn memory(&self) -> usize {
        granted(size_of::<State>()) + self.0.memory + self.producers().map_or(0, Producers::memory)
    }

    fn parts(&self) -> usize {
        let producers = self.producers().map_or(0, |producers| 1 + producers.stored());
        1 + self.0.len + self.0.groups.values().map(Group::parts).sum::<usize>() + producers
    }

    /// The parts of groups and producers are found only by counting from the first, so they are one slice.
    fn slice_end(&self, wished: usize) -> usize {
        if wished <= self.0.len { wished } else { self.parts() }
    }

    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        let out = &mut PartWriter::new(parts, put);
        let Marks { last, added, deleted } = self.0.marks;
        out.write(1, [Part::Marks { last, added, deleted }]);
        for (first, block) in self.0.blocks.iter() {
            if out.is_done() {
                return;
            }
            out.write_entries(block, *first);
        }
        for (name, group) in self.groups() {
            out.write(group.parts(), stream_parts::of_group(name, group));
        }
        if let Some(producers) = self.producers() {
            out.write(1 + producers.stored(), stream_parts::of_producers(producers));
        }
    }

    /// Of its entries. What groups keep is small, and comes and goes.
    fn relocate(&mut self, from: usize, is_loose: &mut IsLoose<'_>) -> Option<usize> {
        relocate_box(&mut self.0, std::mem::take, is_loose);
        self.0.blocks.relocate(from, is_loose, |block, is_loose| {
            if let Some(block) = relocate_arc(block, is_loose) {
                block.relocate(is_loose);
            }
        })
    }

    fn restore(&mut self, one: &[u8], other: &[u8]) -> Result<(), Malformed> {
        match Part::decode(one, other)? {
            Part::Marks { last, added, deleted } => self.0.marks = Marks { last, added, deleted },
            Part::Entry { id, fields } => {
                if self.last().is_some_and(|last| last.id >= id) {
                    return Err(Malformed);
                }
                let marks = self.0.marks;
                self.append(id, stream_parts::decode_fields(fields)?.into_iter());
                self.0.marks = marks;
            }
            Part::Group { name, last, read } => {
                self.add_group(name, Group::new(last, read));
            }
            Part::Consumer { group, name, seen, active } => {
                let join = |group: &mut Group| {
                    group.join(name, seen);
                    group.set_active(name, active);
                };
                self.edit_group(group, join).ok_or(Malformed)?;
            }
            Part::Pending { group, id, owner, delivered, times } => {
                self.edit_group(group, |group| group.assign(id, owner, delivered, times)).ok_or(Malformed)?;
            }
            Part::Nacked { group, id, times } => {
                self.edit_group(group, |group| group.nack(id, times)).ok_or(Malformed)?;
            }
            Part::Producers { retention, added, duplicates } => {
                let producers = self.producers_mut(retention);
                producers.added = added;
                producers.duplicates = duplicates;
            }
            Part::Message(message) => self.0.producers.as_mut().ok_or(Malformed)?.insert(message),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::consumer_group::Activity;
    use crate::types::producers::Message;

    fn id(ms: u64) -> StreamId {
        StreamId { ms, seq: ms % 3 }
    }

    /// Entries of two shapes, so that some share their block's names.
    fn stream(count: u64) -> Stream {
        let mut stream = Stream::default();
        for ms in 1..=count {
            let value = vec![b'x'; ms as usize % 90];
            let more: &[u8] = if ms % 5 == 0 { b"other" } else { b"field" };
            stream.append(id(ms), [(&b"n"[..], &value[..]), (more, b"1")].into_iter());
        }
        stream
    }

    fn restored(stream: &Stream) -> Stream {
        let mut again = Stream::default();
        stream.write(0..stream.parts(), &mut |one, other| again.restore(one, other).unwrap());
        again
    }

    fn ids<'a>(entries: impl Iterator<Item = Entry<'a>>) -> Vec<u64> {
        entries.map(|entry| entry.id.ms).collect()
    }

    #[test]
    fn a_removed_entry_is_skipped_until_its_id_can_return() {
        let add = |stream: &mut Stream, ms| stream.append(id(ms), [(&b"a"[..], &b"1"[..])].into_iter());
        let mut stream = Stream::default();
        let mut group = Group::default();
        group.join(b"c", 0);
        for ms in 1..=3 {
            group.assign(id(ms), b"c", ms, 1);
        }
        stream.add_group(b"g", group);
        add(&mut stream, 1);
        add(&mut stream, 2);
        stream.trim(Keep::Newest(0), usize::MAX);
        let memory = stream.memory();
        stream.skip_removed(b"g");
        assert!(stream.group(b"g").unwrap().by_idleness().eq([(3, id(3))]));
        assert_eq!(stream.memory(), memory);

        // A replica that has loaded a snapshot skips nothing, and has to claim the same.
        for mut replica in [restored(&stream), stream] {
            replica.set_marks(Marks { last: id(1), ..replica.marks() });
            add(&mut replica, 2);
            add(&mut replica, 3);
            let group = replica.group(b"g").unwrap();
            assert_eq!(group.pending_len(), 3);
            assert!(replica.claimable(group).map(|(_, entry)| entry.id).eq([id(2), id(3)]));
        }
    }

    #[test]
    fn ranges_are_found_from_both_ends_whatever_was_removed() {
        let mut stream = stream(1_000);
        assert!(stream.blocks() > 10);
        for gone in (1..=1_000).filter(|ms| ms % 7 == 0 || (300..420).contains(ms)) {
            assert!(stream.remove(id(gone)) && !stream.remove(id(gone)));
        }
        let left: Vec<u64> = (1..=1_000).filter(|ms| ms % 7 != 0 && !(300..420).contains(ms)).collect();
        for (start, end) in [(0, 2_000), (1, 1), (299, 420), (350, 360), (7, 7), (990, 5_000), (9, 3)] {
            let (first, last) = (StreamId { ms: start, seq: 0 }, StreamId { ms: end, seq: u64::MAX });
            let expected: Vec<u64> = left.iter().copied().filter(|ms| (start..=end).contains(ms)).collect();
            assert_eq!(ids(stream.range(first, last)), expected, "{start}..{end}");
            let back: Vec<u64> = expected.into_iter().rev().collect();
            assert_eq!(ids(stream.range_back(first, last)), back, "{start}..{end} back");
        }
        assert_eq!(stream.len(), left.len());
        let entry = stream.range(id(95), id(95)).next().unwrap();
        assert!(entry.fields().eq([(&b"n"[..], b"xxxxx"[..].into()), (b"other", b"1"[..].into())]));
    }

    #[test]
    fn many_entries_are_removed_together() {
        let mut stream = stream(500);
        let goes = |ms: &u64| ms.is_multiple_of(7) || (100..300).contains(ms);
        let named = Vec::from_iter((0..600).filter(goes).map(id));
        let left = Vec::from_iter((1..=500).filter(|ms| !goes(ms)));
        assert_eq!(stream.remove_all(&named), 500 - left.len());
        assert_eq!(ids(stream.range(StreamId::MIN, StreamId::MAX)), left);
        assert_eq!((stream.remove_all(&named), stream.marks().deleted), (0, id(497)));
    }

    #[test]
    fn trimming_takes_the_oldest() {
        let mut stream = stream(500);
        assert_eq!(stream.trim(Keep::Newest(400), usize::MAX), 100);
        assert_eq!(stream.trim(Keep::From(id(151)), 20), 20);
        assert_eq!(stream.trim(Keep::From(id(151)), usize::MAX), 30);
        assert_eq!((stream.first().unwrap().id, stream.len()), (id(151), 350));
        assert_eq!(stream.trim(Keep::Newest(0), usize::MAX), 350);
        assert_eq!((stream.memory(), stream.blocks()), (Stream::default().memory(), 0));
        assert_eq!(stream.marks().added, 500);
    }

    #[test]
    fn a_snapshot_holds_everything_and_is_the_same_again() {
        let mut stream = stream(300);
        assert!((1..=300).step_by(3).all(|ms| stream.remove(id(ms))));
        stream.add_group(b"g", Group::new(id(5), Some(4)));
        stream.add_group(b"h", Group::new(id(9), None));
        stream.edit_group(b"g", |group| {
            group.join(b"c", 7);
            group.assign(id(2), b"c", 8, 3);
            group.nack(id(5), 1);
            group.nack(id(3), 0);
            for (name, active) in [(b"d", Activity::Never), (b"e", Activity::At(0))] {
                group.join(name, 9);
                group.set_active(name, active);
            }
        });
        stream.producers_mut(Retention { duration: 5, size: 2 }).record(Message {
            producer: b"p",
            iid: b"i",
            entry: id(4),
        });
        let (again, mut parts) = (restored(&stream), 0);
        let bytes = |stream: &Stream| {
            let mut bytes = Vec::new();
            stream.write(0..stream.parts(), &mut |one, other| bytes.push((one.to_vec(), other.to_vec())));
            bytes
        };
        assert_eq!(bytes(&again), bytes(&stream));
        for part in 0..stream.parts() {
            stream.write(part..part + 1, &mut |_, _| parts += 1);
        }
        assert_eq!((parts, again.marks()), (stream.parts(), stream.marks()));
        assert_eq!(again.group(b"g").unwrap().pending_at(id(2)).unwrap().times, 3);
        assert!(again.group(b"g").unwrap().by_idleness().eq([(0, id(5)), (0, id(3)), (8, id(2))]));
        assert_eq!(again.producers().unwrap().find(b"p", b"i", 0), Some(id(4)));
        let active = again.group(b"g").unwrap().consumers().map(|(_, consumer)| consumer.active);
        assert!(active.eq([Activity::Unknown, Activity::Never, Activity::At(0)]));
    }
}
