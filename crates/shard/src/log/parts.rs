//! Entries that are too long for the log: cut into parts by whoever proposes them, put together by whoever applies them.
//!
//! ```text
//! part = 7 u8 | leader's time u64 | seed u64 | rules u16 | offset u32 | length u32 of all units | bytes of them
//!      | 2 u8 | the same without rules, before version 4: those of version 2 hold
//! ```
//! If the units begin with a [condition](crate::log::condition), its `unseen` is known last: a u64 behind the bytes of the last part.
//! So is a preamble, which follows that number with its length.
//!
//! A value of 64 MB as one entry would hold everything up on its way: the thread that carries heartbeats, the disk, the
//! writes of others. Its parts are entries like all others, with others' writes between them; with the last one all of it
//! is executed, at that one's time.
//!
//! What is not complete yet belongs to the state: it is the same on every copy, and in snapshots. It is given up when
//! another one begins, or when the next leader writes: whoever proposed it is told that nothing was done.

use std::borrow::Cow;
use std::collections::VecDeque;

use slotcast_base::codec::{Malformed, put_u32, read_bytes, read_u32, take};
use slotcast_base::log_clock::LogTime;
use slotcast_base::version::{self, understood};

use crate::log::proposal::{begin, header_len, set_unseen};

/// Bytes of units in one part, but the last; entries of more than that are cut. Who reads them counts on it.
pub const PART_BYTES: usize = 1 << 20;

/// Bytes of units that can go in parts: their length and a header's has to fit 32 bits. More are refused.
pub const MAX_BYTES: usize = u32::MAX as usize - header_len();

const PART: u8 = 2;
const PART_WITH_RULES: u8 = 7;
/// Where time and seed are, as in an entry that is whole.
const STAMP: std::ops::Range<usize> = 1..17;

/// Units as parts, in order. Each is to be [stamped](stamp) when it is proposed. `version`: the one that all nodes know.
pub fn cut(version: u16, units: &[u8]) -> VecDeque<Vec<u8>> {
    let offsets = (0u32..).step_by(PART_BYTES);
    let part = |(bytes, offset): (&[u8], u32)| {
        let mut part = Vec::with_capacity(STAMP.end + 10 + bytes.len());
        part.resize(STAMP.end, 0);
        if version >= version::PARTS_WITH_RULES {
            part[0] = PART_WITH_RULES;
            part.extend_from_slice(&version.to_le_bytes());
        } else {
            part[0] = PART;
        }
        put_u32(&mut part, offset);
        put_u32(&mut part, units.len() as u32);
        part.extend_from_slice(bytes);
        part
    };
    units.chunks(PART_BYTES).zip(offsets).map(part).collect()
}

/// The version by whose rules a part's entry executes, if it is a part that says so.
pub(crate) fn rules(part: &[u8]) -> Option<u16> {
    let mut rest = part.get(STAMP.end..).filter(|_| part[0] == PART_WITH_RULES)?;
    take(&mut rest).ok().map(u16::from_le_bytes)
}

/// Sets a part's time and seed.
pub fn stamp(part: &mut [u8], time: LogTime, seed: u64) {
    if let Some(place) = part.get_mut(STAMP) {
        place[..8].copy_from_slice(&time.0.to_le_bytes());
        place[8..].copy_from_slice(&seed.to_le_bytes());
    }
}

/// Ends the last part of units that begin with a condition.
pub fn put_unseen(unseen: u64, last: &mut Vec<u8>) {
    last.reserve_exact(size_of::<u64>());
    last.extend_from_slice(&unseen.to_le_bytes());
}

/// The entry whose parts are coming in; empty between two.
#[derive(Debug, Default)]
pub struct Unfinished {
    /// Of whoever proposes it.
    term: u64,
    /// The entry's length once it is whole.
    length: usize,
    /// What there is of it; its header is written last.
    entry: Vec<u8>,
    /// That of the entry which has just become whole.
    pub preamble: Vec<u8>,
    /// Entries that a salvage has missed since the last part.
    missed: u64,
}

impl Unfinished {
    /// The log goes on in this term. What the leader of another one has begun is given up.
    pub fn enter(&mut self, term: u64) {
        if self.term != term {
            *self = Unfinished { term, ..Unfinished::default() };
        }
    }

    /// Entries are missing. Two may be the end of this one and the beginning of another, whose further parts would seem to fit.
    pub fn note_gap(&mut self, missing: u64) {
        self.missed = self.missed.saturating_add(missing);
        if self.missed > 1 {
            self.entry = Vec::new();
        }
    }

    /// Takes the log's next entry: gives it back, or what it makes whole. `None`: more has to come, or its beginning was
    /// given up.
    pub fn take<'a>(&mut self, term: u64, entry: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        self.enter(term);
        let added = match entry {
            [PART, part @ ..] if understood() >= version::ENTRY_PARTS => self.add(part, false),
            [PART_WITH_RULES, part @ ..] if understood() >= version::PARTS_WITH_RULES => self.add(part, true),
            _ => return Some(entry.into()),
        };
        // One that cannot be read is the caller's to complain about.
        added.unwrap_or(Some(entry.into()))
    }

    fn add<'a>(&mut self, mut part: &[u8], has_rules: bool) -> Result<Option<Cow<'a, [u8]>>, Malformed> {
        let (time, seed) = (take(&mut part)?, take(&mut part)?);
        let rules = if has_rules { u16::from_le_bytes(take(&mut part)?) } else { version::ENTRY_PARTS };
        if rules > understood() {
            return Err(Malformed);
        }
        let (offset, length) = (read_u32(&mut part)? as usize, read_u32(&mut part)? as usize);
        let left = length.saturating_sub(offset);
        let (part, mut rest) = part.split_at_checked(PART_BYTES.min(left)).ok_or(Malformed)?;
        let has_unseen =
            !rest.is_empty() && left <= PART_BYTES && understood() >= version::POSITION_CONDITIONS;
        let unseen = has_unseen.then(|| take(&mut rest).map(u64::from_le_bytes)).transpose()?;
        let preamble = if has_unseen && !rest.is_empty() { read_bytes(&mut rest)? } else { &[] };
        if offset % PART_BYTES != 0 || !rest.is_empty() {
            return Err(Malformed);
        }
        self.missed = 0;
        if offset == 0 {
            self.begin(header_len() + length);
        }
        let so_far = header_len() + offset;
        if self.entry.len() != so_far || self.length != header_len() + length {
            self.entry = Vec::new();
            return Ok(None);
        }
        self.entry.extend_from_slice(part);
        if self.entry.len() < self.length {
            return Ok(None);
        }
        let mut header = Vec::with_capacity(header_len());
        begin(rules, LogTime(u64::from_le_bytes(time)), u64::from_le_bytes(seed), &mut header);
        let mut whole = std::mem::take(&mut self.entry);
        whole[..header.len()].copy_from_slice(&header);
        if let Some(unseen) = unseen {
            set_unseen(&mut whole[header.len()..], unseen);
        }
        self.preamble = preamble.to_vec();
        Ok(Some(whole.into()))
    }

    fn begin(&mut self, length: usize) {
        self.length = length;
        self.entry = Vec::new();
        // At once, because growing would copy it; memory is taken as it is filled. Without it, it grows.
        let _ = self.entry.try_reserve_exact(length);
        self.entry.resize(header_len(), 0);
    }

    /// What there is, for a snapshot; nothing: none has begun.
    pub fn bytes(&self) -> &[u8] {
        &self.entry
    }

    /// Appends what [`Unfinished::read`] reads.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.term.to_le_bytes());
        put_u32(out, self.length as u32);
        put_u32(out, self.entry.len() as u32);
    }

    /// One without its bytes, and how many those are; they are to be [added](Unfinished::restore).
    pub fn read(from: &mut &[u8]) -> Result<(Unfinished, usize), Malformed> {
        let term = u64::from_le_bytes(take(from)?);
        let (length, there) = (read_u32(from)? as usize, read_u32(from)? as usize);
        Ok((Unfinished { term, length, ..Unfinished::default() }, there))
    }

    /// Adds the next of its bytes out of a snapshot.
    pub fn restore(&mut self, bytes: &[u8]) {
        self.entry.extend_from_slice(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn units() -> Vec<u8> {
        (0..PART_BYTES * 5 / 2).map(|n| (n / 7) as u8).collect()
    }

    fn whole(units: &[u8], time: u64, seed: u64) -> Vec<u8> {
        let mut entry = Vec::new();
        begin(version::ENTRY_PARTS, LogTime(time), seed, &mut entry);
        entry.extend_from_slice(units);
        entry
    }

    /// The parts of [`units`], stamped 1, 2, 3.
    fn parts() -> Vec<Vec<u8>> {
        let mut parts = Vec::from(cut(version::ENTRY_PARTS, &units()));
        (1..).zip(&mut parts).for_each(|(time, part)| stamp(part, LogTime(time), time * 10));
        parts
    }

    #[test]
    fn the_last_part_makes_an_entry_whole_whatever_stands_between_them() {
        let (mut unfinished, parts, other) = (Unfinished::default(), parts(), whole(b"other", 9, 9));
        assert_eq!(parts.len(), 3);
        for part in &parts[..2] {
            assert_eq!(unfinished.take(4, part), None);
            assert_eq!(unfinished.take(4, &other).as_deref(), Some(&other[..]));
        }
        assert_eq!(unfinished.take(4, &parts[2]).as_deref(), Some(&whole(&units(), 3, 30)[..]));
        assert!(unfinished.bytes().is_empty());
    }

    #[test]
    fn an_entry_has_the_rules_of_its_version_once_all_nodes_know_parts_that_say_them() {
        let (units, mut unfinished) = (units(), Unfinished::default());
        for (version, form, rules) in [(2, PART, 2), (3, PART, 2), (4, PART_WITH_RULES, 3)] {
            let parts = cut(version, &units);
            assert!(parts.iter().all(|part| part[0] == form));
            let whole = parts.iter().find_map(|part| unfinished.take(1, part)).unwrap();
            assert_eq!(crate::log::proposal::decode(&whole).unwrap().0, rules, "version {version}");
            assert!(whole[header_len()..] == units);
        }
        let newer = cut(understood() + 1, &units).pop_front().unwrap();
        assert!(unfinished.take(1, &newer).as_deref() == Some(&newer[..]), "handed on, to be refused");
    }

    #[test]
    fn without_its_beginning_there_is_no_end() {
        let (mut unfinished, parts, other) = (Unfinished::default(), parts(), whole(b"other", 9, 9));
        let mut add = |term, part: &[u8]| unfinished.take(term, part).map(Cow::into_owned);
        assert_eq!([add(1, &parts[0]), add(1, &parts[2]), add(1, &parts[1])], [None, None, None], "a hole");
        assert_eq!(
            [add(1, &parts[0]), add(1, &parts[1]), add(2, &parts[2])],
            [None, None, None],
            "another leader"
        );
        add(2, &parts[0]);
        assert!(add(3, &other).is_some());
        assert!(unfinished.bytes().is_empty(), "given up with its leader");
        let mut add = |part: &[u8]| unfinished.take(3, part).is_some();
        assert_eq!(
            [&parts[0], &parts[1], &parts[0], &parts[1], &parts[2]].map(|part| add(part)),
            [false, false, false, false, true]
        );
    }

    #[test]
    fn what_only_begins_like_a_part_is_handed_on_and_not_passed_over() {
        let part = parts().remove(1);
        let (mut moved, mut other) = (part.clone(), whole(b"units", 1, 1));
        moved[STAMP.end] += 1;
        other[0] = PART;
        for strange in [&part[..part.len() - 1], &moved, &other, &[PART]] {
            assert_eq!(Unfinished::default().take(1, strange).as_deref(), Some(strange));
        }
        assert_eq!(Unfinished::default().take(1, &part), None);
    }

    #[test]
    fn it_goes_on_behind_a_snapshot() {
        let (mut unfinished, parts) = (Unfinished::default(), parts());
        parts[..2].iter().for_each(|part| assert_eq!(unfinished.take(7, part), None));
        let mut head = Vec::new();
        unfinished.put(&mut head);
        let (mut copy, missing) = Unfinished::read(&mut &head[..]).unwrap();
        assert_eq!(missing, unfinished.bytes().len());
        unfinished.bytes().chunks(1000).for_each(|bytes| copy.restore(bytes));
        assert_eq!(copy.take(7, &parts[2]), unfinished.take(7, &parts[2]));
    }
}
