//! The stream type: entries in the order of their ids, and groups of consumers that share them (`consumer_group`).
//!
//! Entries lie one behind the other in blocks (`stream_block`), each block in a sorted map under the id of its first entry.
//! Where one block ends and the next begins depends on a copy's own past and shows nowhere.
//!
//! A stream stays when its last entry goes, as its last id and its groups do.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use slotcast_base::codec::{Malformed, put_short, put_short_bytes, read_short, read_short_bytes, take};
use slotcast_base::id::StreamId;
use slotcast_base::time::Millis;

use crate::containers::allocation::{granted, relocate_arc};
use crate::containers::paged::Paged;
use crate::memory::loose::{IsLoose, relocate_box};
use crate::types::collection::Collection;
use crate::types::consumer_group::{Activity, Group};
use crate::types::stream_block::{Block, Entry};

/// See the module's documentation. One pointer: most values are no streams.
#[derive(Clone, Debug, Default)]
pub struct Stream(Box<State>);

#[derive(Clone, Debug, Default)]
struct State {
    /// In pages, because a leader copies a stream for the scripts that write to it.
    blocks: Paged<StreamId, Arc<Block>>,
    groups: BTreeMap<Box<[u8]>, Group>,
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
        (marks.last, marks.added) = (id, marks.added + 1);
    }

    /// Removes an entry; whether it was there.
    pub fn remove(&mut self, id: StreamId) -> bool {
        let was_there = self.cut_one(id);
        if was_there {
            self.0.marks.deleted = self.0.marks.deleted.max(id);
        }
        was_there
    }

    fn cut_one(&mut self, id: StreamId) -> bool {
        let Some((first, block)) = self.0.blocks.spanning(&id, &id).next() else { return false };
        let (first, mut begin) = (*first, 0);
        let found = block.entries(first).find_map(|(end, entry)| {
            let bytes = std::mem::replace(&mut begin, end)..end;
            (entry.id == id).then_some(bytes)
        });
        let Some(bytes) = found else { return false };
        self.cut(first, bytes, 1);
        true
    }

    /// Whether a group has yet to read or to acknowledge an entry with this id.
    pub fn is_needed(&self, id: StreamId) -> bool {
        self.0.groups.values().any(|group| group.last < id || group.pending_at(id).is_some())
    }

    /// Acknowledges an entry for all groups; whether it was pending in one.
    pub fn release(&mut self, id: StreamId) -> bool {
        let State { groups, memory, .. } = &mut *self.0;
        let mut was_pending = false;
        for group in groups.values_mut() {
            *memory -= group.memory();
            was_pending |= group.release(id);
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
        let going: Vec<_> = self
            .range(StreamId::MIN, end.unwrap_or(StreamId::MAX))
            .map(|entry| entry.id)
            .take_while(|id| kept.is_none_or(|first| *id < first))
            .filter(|id| references == References::Drop || !self.is_needed(*id))
            .take(most)
            .collect();
        for id in &going {
            self.release(*id);
            self.cut_one(*id);
        }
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
            let (first, entries) = (*first, block.entries(*first).take(left));
            let (count, end) =
                entries.take_while(|(_, entry)| goes(entry.id)).fold((0, 0), |(n, _), (end, _)| (n + 1, end));
            if count == 0 {
                break;
            }
            left -= count;
            self.cut(first, 0..end, count);
        }
        before - self.0.len
    }

    /// Cuts `count` entries out of a block.
    fn cut(&mut self, first: StreamId, bytes: Range<usize>, count: usize) {
        let State { blocks, len, memory, .. } = &mut *self.0;
        let Some((_, block)) = blocks.find_mut(&first) else { return };
        *len -= count;
        *memory -= block.memory();
        if block.len() == count {
            blocks.remove(&first);
        } else {
            Arc::make_mut(block).cut(bytes, count);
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
            // Nothing is missing behind the first.
            id if deleted == StreamId::MIN || deleted < first => match id.cmp(&first) {
                std::cmp::Ordering::Less => Some(added - len),
                std::cmp::Ordering::Equal => Some(added - len + 1),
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

// What a part of a snapshot begins with.
const MARKS: u8 = 0;
const ENTRY: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;

fn put_ids<const N: usize>(out: &mut Vec<u8>, ids: [StreamId; N]) {
    ids.iter().flat_map(|id| [id.ms, id.seq]).for_each(|n| put_short(out, n));
}

fn read_id(from: &mut &[u8]) -> Result<StreamId, Malformed> {
    Ok(StreamId { ms: read_short(from)?, seq: read_short(from)? })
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
        granted(size_of::<State>()) + self.0.memory
    }

    fn parts(&self) -> usize {
        1 + self.0.len + self.0.groups.values().map(Group::parts).sum::<usize>()
    }

    /// The parts of groups are found only by counting from the first, so they are one slice.
    fn slice_end(&self, wished: usize) -> usize {
        if wished <= self.0.len { wished } else { self.parts() }
    }

    fn write(&self, parts: Range<usize>, put: &mut dyn FnMut(&[u8], &[u8])) {
        let at = Cell::new(0);
        let mut part = |write: &dyn Fn(&mut Vec<u8>, &mut Vec<u8>)| {
            if parts.contains(&at.get()) {
                let (mut one, mut other) = (Vec::new(), Vec::new());
                write(&mut one, &mut other);
                put(&one, &other);
            }
            at.set(at.get() + 1);
        };
        part(&|one, _| {
            let Marks { last, added, deleted } = self.0.marks;
            one.push(MARKS);
            put_ids(one, [last, deleted]);
            put_short(one, added);
        });
        let mut blocks = self.0.blocks.iter().peekable();
        while let Some((_, block)) = blocks.next_if(|(_, block)| at.get() + block.len() <= parts.start) {
            at.set(at.get() + block.len());
        }
        for (_, entry) in blocks.flat_map(|(first, block)| block.entries(*first)) {
            if at.get() >= parts.end {
                return;
            }
            part(&|one, other| {
                one.push(ENTRY);
                put_ids(one, [entry.id]);
                for (name, value) in entry.fields() {
                    put_short_bytes(other, name);
                    put_short_bytes(other, &value);
                }
            });
        }
        for (name, group) in self.groups() {
            part(&|one, other| {
                one.push(GROUP);
                put_ids(one, [group.last]);
                put_short(one, group.read.map_or(0, |read| read + 1));
                other.extend_from_slice(name);
            });
            for (consumer, state) in group.consumers() {
                part(&|one, other| {
                    one.push(CONSUMER);
                    put_short_bytes(one, name);
                    put_short(one, state.seen);
                    // Only entries of version 5 record it.
                    match state.active {
                        Activity::Unknown => {}
                        Activity::Never => put_short(one, 0),
                        Activity::At(at) => put_short(one, at + 1),
                    }
                    other.extend_from_slice(consumer);
                });
            }
            for (id, pending) in group.pending(StreamId::MIN, StreamId::MAX) {
                part(&|one, other| {
                    one.push(PENDING);
                    put_short_bytes(one, name);
                    put_ids(one, [id]);
                    [pending.delivered, pending.times].iter().for_each(|n| put_short(one, *n));
                    other.extend_from_slice(&pending.owner);
                });
            }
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
        let mut from = one;
        match take(&mut from)? {
            [MARKS] => {
                let (last, deleted) = (read_id(&mut from)?, read_id(&mut from)?);
                self.0.marks = Marks { last, deleted, added: read_short(&mut from)? };
            }
            [ENTRY] => {
                let (id, marks) = (read_id(&mut from)?, self.0.marks);
                if self.last().is_some_and(|last| last.id >= id) {
                    return Err(Malformed);
                }
                let (mut rest, mut fields) = (other, Vec::new());
                while !rest.is_empty() {
                    fields.push((read_short_bytes(&mut rest)?, read_short_bytes(&mut rest)?));
                }
                self.append(id, fields.into_iter());
                self.0.marks = marks;
            }
            [GROUP] => {
                let (last, read) = (read_id(&mut from)?, read_short(&mut from)?.checked_sub(1));
                self.add_group(other, Group::new(last, read));
            }
            [CONSUMER] => {
                let (name, seen) = (read_short_bytes(&mut from)?, read_short(&mut from)?);
                let active = match from {
                    [] => Activity::Unknown,
                    _ => read_short(&mut from)?.checked_sub(1).map_or(Activity::Never, Activity::At),
                };
                let join = |group: &mut Group| (group.join(other, seen), group.set_active(other, active));
                self.edit_group(name, join).ok_or(Malformed)?;
            }
            [PENDING] => {
                let (name, id) = (read_short_bytes(&mut from)?, read_id(&mut from)?);
                let (delivered, times) = (read_short(&mut from)?, read_short(&mut from)?);
                self.edit_group(name, |group| group.assign(id, other, delivered, times)).ok_or(Malformed)?;
            }
            _ => return Err(Malformed),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            for (name, active) in [(b"d", Activity::Never), (b"e", Activity::At(0))] {
                group.join(name, 9);
                group.set_active(name, active);
            }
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
        let active = again.group(b"g").unwrap().consumers().map(|(_, consumer)| consumer.active);
        assert!(active.eq([Activity::Unknown, Activity::Never, Activity::At(0)]));
    }
}
