//! The end of the log that is written to: encodes, writes, goes on to the next segment, holds back what finds no room.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use crate::wal::disk::{Disk, DiskFile, is_shortage};
use crate::wal::flush::{Condition, Done, Flush, Told, tell_all};
use crate::wal::ledger::Ledger;
use crate::wal::places::Places;
use crate::wal::record::{HEAD, Kind, Record};
use crate::wal::scan::Found;
use crate::wal::segment::{HEADER, Header, Position, name};
use crate::wal::tail::Tail;
use crate::wal::trust::Sync;
use crate::wal::{Key, NODE};

/// How long segments are, in bytes. A record never goes over two, so the last one of a segment may reach beyond.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The first one; each next one is four times as long ...
    pub first: u64,
    /// ... up to this.
    pub longest: u64,
    /// Room on the disk is taken in pieces of this size before it is needed; the last one is for votes.
    pub room: u64,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes { first: 1 << 20, longest: 64 << 20, room: 256 << 10 }
    }
}

impl Sizes {
    fn after(self, size: u64) -> u64 {
        (size * 4).min(self.longest)
    }
}

/// Bytes held back while the disk is full. Beyond that it counts as failed.
pub const MOST_HELD: usize = 64 << 20;
/// Bytes that wait for one write; the next append has them written at once.
const MOST_GATHERED: usize = 256 << 10;
/// The encoding buffer is let go of when one turn made it longer than this.
const KEPT_BUFFER: usize = 4 << 20;

/// Suffix of a segment that is being prepared.
pub const UNFINISHED: &str = ".new";

/// What is said again of a member at the head of each segment.
#[derive(Clone, Debug, Default)]
struct Head {
    vote: Option<(u64, u64, bool)>,
    committed: Option<(u64, u64)>,
    base: Option<(u64, u64)>,
    doubted: bool,
    forgetful: bool,
}

/// Encoded records that wait for room, and who is to be told.
struct Held {
    bytes: Vec<u8>,
    done: Done,
    durable: bool,
}

/// See the module. Its owner locks it.
pub struct Writer {
    disk: Arc<dyn Disk>,
    header: Header,
    tail: Tail,
    /// Where the next segment begins.
    size: u64,
    sizes: Sizes,
    /// Which segments are needed.
    pub ledger: Ledger,
    /// Where the entries are that have been written.
    pub places: BTreeMap<Key, Places>,
    heads: BTreeMap<Key, Head>,
    note: Option<Vec<u8>>,
    /// Records that are encoded and not written yet ...
    buffer: Vec<u8>,
    /// ... and who has [gathered](Writer::gather) them.
    gathered: Vec<Done>,
    /// Told when the disk has it.
    waiting: Vec<Done>,
    /// Earlier segments that the disk may not have whole.
    unsynced: Vec<Arc<dyn DiskFile>>,
    names_unsynced: bool,
    synced: Position,
    /// What the log says is synced.
    said: Position,
    held: VecDeque<Held>,
    held_bytes: usize,
    /// The next segment, zeroed, and its size.
    prepared: Option<(Arc<dyn DiskFile>, u64)>,
    failed: Option<String>,
}

impl Writer {
    /// Begins segment `header.number` after what was found.
    pub fn begin(
        disk: Arc<dyn Disk>,
        (header, sizes): (Header, Sizes),
        ledger: Ledger,
        members: &BTreeMap<Key, Found>,
        note: Option<Vec<u8>>,
    ) -> io::Result<Writer> {
        let head = |found: &Found| {
            let Found { vote, committed, base, doubted, forgetful, .. } = *found;
            Head { vote, committed, base, doubted, forgetful }
        };
        let heads = members.iter().map(|(key, found)| (*key, head(found))).collect();
        let file = disk.create(&name(header.number))?;
        let start = (header.number, 0);
        let mut writer = Writer {
            disk,
            header,
            tail: Tail::new(file.clone(), sizes.room),
            size: sizes.first,
            sizes,
            ledger,
            places: members.iter().map(|(key, found)| (*key, places_of(found))).collect(),
            heads,
            note,
            buffer: Vec::new(),
            gathered: Vec::new(),
            waiting: Vec::new(),
            unsynced: Vec::new(),
            names_unsynced: true,
            synced: start,
            said: start,
            held: VecDeque::new(),
            held_bytes: 0,
            prepared: None,
            failed: None,
        };
        writer.enter(file, header, sizes.first, false)?;
        writer.unsynced.clear();
        Ok(writer)
    }

    /// Goes on in a new file: with its header, and what earlier segments said that must not go with them.
    fn enter(&mut self, file: Arc<dyn DiskFile>, header: Header, size: u64, cleared: bool) -> io::Result<()> {
        self.buffer.clear();
        self.buffer.resize(HEADER, 0);
        let mark = header.mark();
        let mut put = |record: Record| record.put(mark, &mut self.buffer);
        if cleared {
            put(Record::new(Kind::Cleared, NODE, 0, 0));
        } else if header.number > self.header.number {
            // This file may reach the disk before the end of the last one does.
            put(Record::new(Kind::Truncate, NODE, self.header.number, self.tail.at));
        }
        if let Some(note) = &self.note {
            put(Record { body: [&[], note], ..Record::new(Kind::Note, NODE, 0, 0) });
        }
        for (key, head) in &self.heads {
            if let Some((term, member, won)) = head.vote {
                put(Record { body: [&[], &[won as u8]], ..Record::new(Kind::Vote, *key, term, member) });
            }
            if let Some((term, index)) = head.committed {
                put(Record::new(Kind::Committed, *key, term, index));
            }
            if head.doubted {
                put(Record::new(Kind::Doubt, *key, head.forgetful.into(), 1));
            }
        }
        let mut tail = Tail::new(file, self.sizes.room);
        tail.write(&self.buffer, false)?;
        // The header last: with it the segment vouches for all before it, but for whom it says to be in doubt.
        tail.file.write_at(0, &header.bytes())?;
        self.unsynced.push(std::mem::replace(&mut self.tail, tail).file);
        self.names_unsynced = true;
        (self.header, self.size) = (header, size);
        self.ledger.begin(header.number);
        self.ledger.wrote(self.tail.at);
        Ok(())
    }

    /// Goes on to the next segment, or stays in this one if that cannot be.
    fn rotate(&mut self) -> io::Result<()> {
        if !self.held.is_empty() {
            // It is encoded for this segment.
            return Err(io::ErrorKind::StorageFull.into());
        }
        let next = self.next_file()?;
        self.enter_next(next, false)
    }

    /// The file of the next segment, and its size.
    fn next_file(&mut self) -> io::Result<(Arc<dyn DiskFile>, u64)> {
        let called = name(self.header.number + 1);
        match self.prepared.take() {
            Some(prepared) => self.disk.rename(&(called.clone() + UNFINISHED), &called).map(|()| prepared),
            None => Ok((self.disk.create(&called)?, self.sizes.after(self.size))),
        }
    }

    fn enter_next(&mut self, (file, size): (Arc<dyn DiskFile>, u64), cleared: bool) -> io::Result<()> {
        let header = Header { number: self.header.number + 1, ..self.header };
        self.enter(file, header, size, cleared).inspect_err(|_| self.abandon(&name(header.number)))
    }

    /// Removes a segment whose head could not be written. The log goes on in the one before, and at the next start the
    /// votes in that head must not pass for later ones.
    fn abandon(&mut self, called: &str) {
        self.names_unsynced = true;
        if let Err(error) = self.disk.remove(called) {
            self.failed = Some(format!("{called} cannot be removed: {error}"));
        }
    }

    /// Zeroes the next segment, so that waiting for the disk is later a write of its contents only (twice as fast).
    /// To be called by the flusher; writes outside of the lock.
    pub fn unprepared(&self) -> Option<(Arc<dyn Disk>, String, u64)> {
        let wanted = self.header.sync == Sync::Always && self.prepared.is_none() && self.failed.is_none();
        let size = self.sizes.after(self.size);
        // Not before a part of this one is used: a log that is hardly written to takes no room.
        (wanted && self.tail.at > self.size / 4)
            .then(|| (self.disk.clone(), name(self.header.number + 1) + UNFINISHED, size))
    }

    /// That was done for the segment after `number`.
    pub fn prepared(&mut self, file: Arc<dyn DiskFile>, called: &str, size: u64) {
        if called == name(self.header.number + 1) + UNFINISHED {
            self.prepared = Some((file, size));
        }
    }

    /// Appends records; who is to be told at once is returned. What is gathered must have been written.
    pub fn append<'a>(
        &mut self,
        records: impl IntoIterator<Item = Record<'a>>,
        done: Done,
        durable: bool,
    ) -> Option<Told> {
        if let Some(why) = &self.failed {
            return Some((done, Err(io::Error::other(why.clone()))));
        }
        if self.tail.at >= self.size {
            match self.rotate() {
                Err(error) if !passes(&error) || self.failed.is_some() => return self.fail(done, &error),
                _ => {}
            }
        }
        let may_overtake = self.encode(records);
        self.write(done, durable, may_overtake)
    }

    /// Whether records may wait for others. A new segment, a full disk and a failed one are for [`Writer::append`].
    pub fn may_gather(&self) -> bool {
        let has_room = self.gathered.is_empty() || self.buffer.len() < MOST_GATHERED;
        has_room && self.tail.at < self.size && self.condition() == Condition::Good
    }

    /// Takes records that are written later, with others. Whether they are the first.
    pub fn gather<'a>(&mut self, records: impl IntoIterator<Item = Record<'a>>, done: Done) -> bool {
        self.encode(records);
        self.gathered.push(done);
        self.gathered.len() == 1
    }

    /// Writes what is gathered, with one call; who is to be told at once is returned.
    pub fn write_gathered(&mut self) -> Option<Told> {
        let done = match self.gathered.len() {
            0 | 1 => self.gathered.pop()?,
            _ => {
                let all = std::mem::take(&mut self.gathered);
                Box::new(move |result| tell_all(all, &result))
            }
        };
        match &self.failed {
            Some(why) => Some((done, Err(io::Error::other(why.clone())))),
            None => self.write(done, false, false),
        }
    }

    /// Whether somebody waits for the disk, for room, or to hear that it has failed.
    pub fn is_awaited(&self) -> bool {
        !self.waiting.is_empty() || !self.held.is_empty()
    }

    /// Whether there was any record, and none that must not be in front of earlier ones: entries have an order.
    fn encode<'a>(&mut self, records: impl IntoIterator<Item = Record<'a>>) -> bool {
        let mark = self.header.mark();
        if self.gathered.is_empty() {
            self.buffer.clear();
        }
        if self.said != self.synced {
            self.said = self.synced;
            Record::new(Kind::Synced, NODE, self.synced.0, self.synced.1).put(mark, &mut self.buffer);
        }
        let (mut any, mut entries) = (false, false);
        for record in records {
            any = true;
            entries |= record.kind == Kind::Append;
            record.put(mark, &mut self.buffer);
            let Record { kind, key, term, index, body } = record;
            match kind {
                Kind::Append => self.ledger.appended(key, index),
                Kind::Note => self.note = Some(body.concat()),
                Kind::Vote => self.head(key).vote = Some((term, index, body[1] == [1])),
                Kind::Committed => self.head(key).committed = Some((term, index)),
                Kind::Purge => self.head(key).base = Some((term, index)),
                Kind::Doubt => {
                    let head = self.head(key);
                    (head.doubted, head.forgetful) = (index == 1, term == 1);
                }
                Kind::Forget => {
                    self.heads.remove(&key);
                    self.ledger.forget(key);
                }
                _ => {}
            }
        }
        any && !entries
    }

    /// How a member has voted last.
    pub fn vote_of(&self, key: Key) -> Option<(u64, u64, bool)> {
        self.heads.get(&key).and_then(|head| head.vote)
    }

    /// Other members of this one's group.
    pub fn others_of(&self, (group, member): Key) -> BTreeSet<Key> {
        let known = self.heads.keys().copied().chain(self.ledger.members());
        known.filter(|other| other.0 == group && other.1 != member).collect()
    }

    fn head(&mut self, key: Key) -> &mut Head {
        self.heads.entry(key).or_default()
    }

    /// Writes the buffer, or holds it back.
    fn write(&mut self, done: Done, durable: bool, may_overtake: bool) -> Option<Told> {
        // Votes may overtake entries, so that a leader on a full disk can step down; `LogStore::has_kept` keeps those entries
        // from being acknowledged. Who only waits for the disk waits for them too.
        let urgent = durable && may_overtake;
        let written = match self.held.is_empty() || urgent {
            true => self.tail.write(&self.buffer, urgent),
            false => Err(io::ErrorKind::StorageFull.into()),
        };
        let length = self.buffer.len();
        let told = match written {
            Ok(()) => {
                self.ledger.wrote(length as u64);
                locate(&mut self.places, &self.buffer, (self.header.number, self.tail.at));
                self.written(done, durable)
            }
            Err(error) if passes(&error) && self.held_bytes + length <= MOST_HELD => {
                self.held_bytes += length;
                self.held.push_back(Held { bytes: std::mem::take(&mut self.buffer), done, durable });
                None
            }
            Err(error) => self.fail(done, &error),
        };
        if self.buffer.capacity() > KEPT_BUFFER {
            self.buffer = Vec::new();
        }
        told
    }

    fn written(&mut self, done: Done, durable: bool) -> Option<Told> {
        if durable || self.header.sync == Sync::Always {
            self.waiting.push(done);
            return None;
        }
        Some((done, Ok(())))
    }

    /// Takes nothing from now on; `done` hears so with all who wait.
    pub fn fail(&mut self, done: Done, error: &io::Error) -> Option<Told> {
        self.waiting.push(done);
        self.failed.get_or_insert_with(|| error.to_string());
        None
    }

    /// Writes what was held back, as far as there is room; who is to be told of it.
    pub fn retry(&mut self) -> Vec<Told> {
        let mut told = Vec::new();
        while let Some(held) = self.held.pop_front() {
            match self.tail.write(&held.bytes, false) {
                Ok(()) => {
                    self.held_bytes -= held.bytes.len();
                    self.ledger.wrote(held.bytes.len() as u64);
                    locate(&mut self.places, &held.bytes, (self.header.number, self.tail.at));
                    told.extend(self.written(held.done, held.durable));
                }
                Err(error) => {
                    if !passes(&error) {
                        self.failed = Some(error.to_string());
                    }
                    self.held.push_front(held);
                    break;
                }
            }
        }
        told
    }

    /// Begins anew: nothing written so far counts. A log that has failed stays as it is, for the next process.
    pub fn clear(&mut self, done: Done) -> Option<Told> {
        if let Some(why) = &self.failed {
            return Some((done, Err(io::Error::other(why.clone()))));
        }
        let next = match self.next_file() {
            Ok(next) => next,
            Err(error) if passes(&error) => return Some((done, Err(error))),
            Err(error) => return self.fail(done, &error),
        };
        (self.note, self.heads, self.places, self.held_bytes) = Default::default();
        self.waiting.extend(self.held.drain(..).map(|held| held.done));
        self.ledger.clear();
        if let Err(error) = self.enter_next(next, true) {
            return self.fail(done, &error);
        }
        self.append([], done, true)
    }

    /// What the disk does not have yet; `None`: it has all.
    pub fn unflushed(&mut self) -> Option<Flush> {
        let upto = (self.header.number, self.tail.at);
        if self.failed.is_some() || upto == self.synced && self.waiting.is_empty() && !self.names_unsynced {
            return None;
        }
        let mut files = std::mem::take(&mut self.unsynced);
        files.push(self.tail.file.clone());
        let names = std::mem::take(&mut self.names_unsynced).then(|| self.disk.clone());
        Some(Flush { files, names, upto, done: std::mem::take(&mut self.waiting) })
    }

    /// It has it now, or never will: after an error nobody knows what of it the disk has.
    pub fn flushed(&mut self, flush: &Flush, result: &io::Result<()>) {
        match result {
            Ok(()) => self.synced = flush.upto,
            Err(error) => self.failed = Some(format!("fdatasync: {error}")),
        }
    }

    /// The segments that may be removed, oldest first. None until the disk has the newest one's head, which repeats their votes.
    pub fn take_unneeded(&mut self) -> Vec<u64> {
        let is_safe = self.failed.is_none() && self.synced.0 == self.header.number;
        if is_safe { self.ledger.take_unneeded() } else { Vec::new() }
    }

    /// Takes out everybody who waits for a log that has failed.
    pub fn take_failed(&mut self) -> (Option<String>, Vec<Done>) {
        let Some(why) = self.failed.clone() else { return (None, Vec::new()) };
        let held = std::mem::take(&mut self.held).into_iter().map(|held| held.done);
        self.held_bytes = 0;
        (Some(why), self.waiting.drain(..).chain(held).collect())
    }

    /// The segment in which it has failed, if writes that were acknowledged may not be on the disk.
    pub fn lost_in(&self) -> Option<u64> {
        (self.failed.is_some() && self.header.sync == Sync::Background).then_some(self.header.number)
    }

    /// How it is.
    pub fn condition(&self) -> Condition {
        match &self.failed {
            Some(why) => Condition::Failed(why.clone()),
            None if !self.held.is_empty() => Condition::Full,
            None => Condition::Good,
        }
    }
}

fn places_of(found: &Found) -> Places {
    let mut places = Places::default();
    for (index, (segment, body)) in found.entries.runs().flat_map(|run| run.bodies()) {
        places.append(index, (segment, body - HEAD as u64));
    }
    places
}

/// Notes where entries are, of records that have just been written up to `end`. Not known before: votes may overtake them.
fn locate(places: &mut BTreeMap<Key, Places>, mut written: &[u8], (segment, end): Position) {
    while let Some((_, Record { kind, key, index, .. }, size)) = Record::peek(written) {
        match kind {
            Kind::Append => {
                places.entry(key).or_default().append(index, (segment, end - written.len() as u64))
            }
            Kind::Truncate => places.get_mut(&key).into_iter().for_each(|places| places.truncate(index)),
            Kind::Purge => places.get_mut(&key).into_iter().for_each(|places| places.purge(index)),
            Kind::Forget => drop(places.remove(&key)),
            _ => {}
        }
        written = written.get(size..).unwrap_or_default();
    }
}

/// Whether the same write may succeed later.
fn passes(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) || is_shortage(error)
}
