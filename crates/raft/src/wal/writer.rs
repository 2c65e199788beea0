//! The end of the log that is written to: writes, goes on to the next segment, holds back what finds no room.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::wal::disk::{Disk, DiskFile};
use crate::wal::flush::{Done, Flush, Told};
use crate::wal::ledger::Ledger;
use crate::wal::places::Places;
use crate::wal::queue::{Batch, StoredVote};
use crate::wal::record::{HEAD, Kind, Record, encoded, set_marks};
use crate::wal::scan::Found;
use crate::wal::segment::{HEADER, Header, Position, name};
use crate::wal::tail::{Tail, passes};
use crate::wal::trust::Sync;
use crate::wal::{Key, NODE};

/// How long segments are, in bytes. A record never goes over two, so the last one of a segment may reach beyond.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The first one; each next one is four times as long ...
    pub first: u64,
    /// ... up to this.
    pub longest: u64,
    /// Room on the disk is taken in pieces of at least this size before it is needed; the last one is for votes.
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

/// The log is synced after so many bytes, without waiting for the second to end. The kernel takes a millisecond of processor time for
/// two megabytes, and requests wait for that where cores are few.
const SYNC_BYTES: usize = 4 << 20;

/// Suffix of a segment that is being prepared.
pub const UNFINISHED: &str = ".new";

/// What is said again of a member at the head of each segment.
#[derive(Clone, Debug, Default)]
struct Head {
    vote: Option<StoredVote>,
    committed: Option<(u64, u64)>,
    doubted: bool,
    forgetful: bool,
}

/// What the files hold. Its lock is never held across file I/O.
pub(in crate::wal) struct Catalog {
    /// Which segments are needed.
    pub ledger: Ledger,
    /// Where the entries are that have been written.
    pub places: BTreeMap<Key, Places>,
    /// The sizes that suit the volume, until the writer has taken them over.
    pub new_sizes: Option<Sizes>,
    /// Whether the writer is asked to [end its segment](Writer::end_segment_if_asked).
    pub ends_segment: bool,
}

/// See the module. Its owner locks it.
pub(in crate::wal) struct Writer {
    disk: Arc<dyn Disk>,
    header: Header,
    tail: Tail,
    /// Where the next segment begins.
    size: u64,
    sizes: Sizes,
    pub catalog: Arc<Mutex<Catalog>>,
    heads: BTreeMap<Key, Head>,
    note: Option<Vec<u8>>,
    /// Outcomes that the owner is to tell, once it holds no lock.
    told: SmallVec<Told, 4>,
    /// Told when the disk has it.
    waiting: Vec<Done>,
    /// Earlier segments that the disk may not have whole.
    unsynced: Vec<Arc<dyn DiskFile>>,
    names_unsynced: bool,
    synced: Position,
    /// Bytes that were written since the last sync began.
    unflushed_bytes: usize,
    /// Batches that wait for room.
    held: VecDeque<Batch>,
    /// The next segment, zeroed, and its size.
    prepared: Option<(Arc<dyn DiskFile>, u64)>,
    /// The name of a zeroed file that will not be used, and is to be removed.
    discarded: Option<String>,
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
            let Found { vote, committed, doubted, forgetful, .. } = *found;
            Head { vote, committed, doubted, forgetful }
        };
        let heads = members.iter().map(|(key, found)| (*key, head(found))).collect();
        let places = members.iter().map(|(key, found)| (*key, places_of(found))).collect();
        let file = disk.create(&name(header.number))?;
        let start = (header.number, 0);
        let mut writer = Writer {
            disk,
            header,
            tail: Tail::new(file.clone(), sizes.room, sizes.first),
            size: sizes.first,
            sizes,
            catalog: Arc::new(Mutex::new(Catalog { ledger, places, new_sizes: None, ends_segment: false })),
            heads,
            note,
            told: SmallVec::new(),
            waiting: Vec::new(),
            unsynced: Vec::new(),
            names_unsynced: true,
            synced: start,
            unflushed_bytes: 0,
            held: VecDeque::new(),
            prepared: None,
            discarded: None,
            failed: None,
        };
        writer.enter(file, header, sizes.first, false)?;
        writer.unsynced.clear();
        Ok(writer)
    }

    /// Goes on in a new file: with its header, and what earlier segments said that must not go with them.
    fn enter(&mut self, file: Arc<dyn DiskFile>, header: Header, size: u64, cleared: bool) -> io::Result<()> {
        let mut buffer = vec![0; HEADER];
        let mark = header.mark();
        let mut put = |record: Record| record.put(mark, &mut buffer);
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
        let mut tail = Tail::new(file, self.sizes.room, size);
        tail.write(&buffer, false)?;
        // The header last: with it the segment vouches for all before it, but for whom it says to be in doubt.
        tail.file.write_at(0, &header.bytes())?;
        self.unsynced.push(std::mem::replace(&mut self.tail, tail).file);
        self.names_unsynced = true;
        (self.header, self.size) = (header, size);
        let ledger = &mut self.catalog.lock().ledger;
        ledger.begin(header.number);
        ledger.wrote(self.tail.at);
        Ok(())
    }

    /// Goes on to the next segment, or stays in this one if that cannot be.
    fn rotate(&mut self) -> io::Result<()> {
        let next = self.next_file()?;
        self.enter_next(next, false)
    }

    /// Takes new sizes over. A segment that is far too long for them ends at once, so that it can be freed though nobody writes.
    pub fn resize(&mut self) {
        let Some(sizes) = self.catalog.lock().new_sizes.take() else { return };
        self.sizes = sizes;
        if self.failed.is_none()
            && self.size.max(self.tail.at) > sizes.longest * 3 / 2
            && let Err(error) = self.rotate()
        {
            self.note_error(&error);
        }
    }

    /// Goes on in a segment as short as the first, and gives up a longer one that is prepared. To be called by the flusher.
    pub fn end_segment_if_asked(&mut self) {
        if !std::mem::take(&mut self.catalog.lock().ends_segment) || self.failed.is_some() {
            return;
        }
        let called = name(self.header.number + 1);
        if self.prepared.take().is_some() {
            self.discarded = Some(called.clone() + UNFINISHED);
        }
        let size = self.sizes.first.min(self.sizes.longest);
        if let Err(error) = self.disk.create(&called).and_then(|file| self.enter_next((file, size), false)) {
            self.note_error(&error);
        }
    }

    /// The file of the next segment, and its size.
    fn next_file(&mut self) -> io::Result<(Arc<dyn DiskFile>, u64)> {
        let called = name(self.header.number + 1);
        match self.prepared.take() {
            // This may run on the event loop. The next flush syncs the name, before any record in the segment counts as synced.
            Some(prepared) => {
                self.disk.rename_unsynced(&(called.clone() + UNFINISHED), &called).map(|()| prepared)
            }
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

    /// The name and size of the next segment, if it should be zeroed now. Waiting for the disk is then a write of its contents only
    /// (twice as fast).
    pub fn unprepared(&self) -> Option<(String, u64)> {
        let has_file = self.prepared.is_some() || self.discarded.is_some();
        let wanted =
            self.header.sync == Sync::Always && !has_file && self.failed.is_none() && !self.is_full();
        let size = self.sizes.after(self.size);
        // Not before a part of this one is used: a log that is hardly written to takes no room.
        (wanted && self.tail.at > self.size / 4).then(|| (name(self.header.number + 1) + UNFINISHED, size))
    }

    /// That was done. False: too late, the log has gone on without it.
    pub fn prepared(&mut self, file: Arc<dyn DiskFile>, called: &str, size: u64) -> bool {
        let is_next = called == name(self.header.number + 1) + UNFINISHED;
        if is_next {
            self.prepared = Some((file, size));
        }
        is_next
    }

    /// A zeroed file that the caller is to remove before it prepares another, which may get the same name.
    pub fn take_discarded(&mut self) -> Option<String> {
        self.discarded.take()
    }

    /// Writes a batch, or holds it back until there is room. Returns its buffer if that is free.
    pub fn append(&mut self, mut batch: Batch) -> Vec<u8> {
        if batch.clears
            && self.failed.is_none()
            && let Err(error) = self.clear()
        {
            self.told.extend(batch.done.pop().map(|done| (done, Err(error))));
            return batch.bytes;
        }
        if batch.is_urgent {
            self.drop_forgotten(&batch);
        }
        // `storage/pending` keeps entries that a vote has overtaken from being acknowledged. Votes keep their own order.
        let is_next = self.held.front().is_none_or(|first| batch.is_urgent && !first.is_urgent);
        if is_next && self.write(&mut batch) {
            return batch.bytes;
        }
        let place =
            if batch.is_urgent { self.held.partition_point(|held| held.is_urgent) } else { self.held.len() };
        self.held.insert(place, batch);
        Vec::new()
    }

    /// Writes what was held back, as far as there is room.
    pub fn retry(&mut self) {
        while let Some(mut batch) = self.held.pop_front() {
            if !self.write(&mut batch) {
                return self.held.push_front(batch);
            }
        }
    }

    /// False: there is no room, or the log has failed.
    fn write(&mut self, batch: &mut Batch) -> bool {
        if self.failed.is_none()
            && self.tail.at >= self.size
            && let Err(error) = self.rotate()
        {
            self.note_error(&error);
        }
        if self.failed.is_some() {
            return false;
        }
        let at = self.tail.at;
        set_marks(&mut batch.bytes, self.header.mark());
        if let Err(error) = self.tail.write(&batch.bytes, batch.is_urgent) {
            self.note_error(&error);
            return false;
        }
        self.note_records(&batch.bytes, at);
        self.unflushed_bytes += batch.bytes.len();
        if batch.is_durable || self.header.sync == Sync::Always {
            self.waiting.extend(batch.done.drain(..));
        } else {
            self.told.extend(batch.done.drain(..).map(|done| (done, Ok(()))));
        }
        true
    }

    fn note_error(&mut self, error: &io::Error) {
        if !passes(error) {
            self.fail(&error.to_string());
        }
    }

    /// Notes what the records say that have just been written `at` an offset of this segment.
    fn note_records(&mut self, written: &[u8], at: u64) {
        let Catalog { ledger, places, .. } = &mut *self.catalog.lock();
        ledger.wrote(written.len() as u64);
        for (offset, record) in encoded(written) {
            let Record { kind, key, term, index, body } = record;
            match kind {
                Kind::Append => {
                    ledger.appended(key, index);
                    places.entry(key).or_default().append(index, (self.header.number, at + offset as u64));
                }
                Kind::Truncate => places.entry(key).or_default().truncate(index),
                Kind::Purge => places.entry(key).or_default().purge(index),
                Kind::Note => self.note = Some(body.concat()),
                Kind::Vote => self.heads.entry(key).or_default().vote = Some(record.vote()),
                Kind::Committed => self.heads.entry(key).or_default().committed = Some((term, index)),
                Kind::Doubt => {
                    let head = self.heads.entry(key).or_default();
                    head.doubted = index == 1;
                    head.forgetful = term == 1;
                }
                Kind::Forget => {
                    self.heads.remove(&key);
                    places.remove(&key);
                    ledger.forget(key);
                }
                Kind::Synced | Kind::Stopped | Kind::Cleared => {}
            }
        }
    }

    /// Drops the held records of the members that a batch forgets. Written behind it, they would bring those members back.
    fn drop_forgotten(&mut self, batch: &Batch) {
        for (_, forget) in encoded(&batch.bytes).filter(|(_, record)| record.kind == Kind::Forget) {
            for held in self.held.iter_mut().filter(|held| !held.is_urgent) {
                let all = std::mem::take(&mut held.bytes);
                for (at, record) in encoded(&all).filter(|(_, record)| record.key != forget.key) {
                    held.bytes.extend_from_slice(&all[at..at + record.size()]);
                }
            }
        }
    }

    /// Begins anew: nothing written so far counts.
    fn clear(&mut self) -> io::Result<()> {
        let next = self.next_file().inspect_err(|error| self.note_error(error))?;
        self.note = None;
        self.heads.clear();
        self.waiting.extend(self.held.drain(..).flat_map(|held| held.done));
        self.catalog.lock().places.clear();
        self.catalog.lock().ledger.clear();
        self.enter_next(next, true).inspect_err(|error| self.fail(&error.to_string()))
    }

    /// Writes nothing from now on: the files stay as they are, for the next process.
    pub fn fail(&mut self, why: &str) {
        self.failed.get_or_insert_with(|| why.to_owned());
    }

    /// The outcomes that are known. In a log that has failed, those are all.
    pub fn take_told(&mut self) -> SmallVec<Told, 4> {
        if let Some(why) = &self.failed {
            let all = self.waiting.drain(..).chain(self.held.drain(..).flat_map(|held| held.done));
            self.told.extend(all.map(|done| (done, Err(io::Error::other(why.clone())))));
        }
        std::mem::take(&mut self.told)
    }

    /// What the disk does not have yet; `None`: it has all, and no sync is wanted `anyway`.
    pub fn unflushed(&mut self, anyway: bool) -> Option<Flush> {
        let upto = (self.header.number, self.tail.at);
        let has_all = upto == self.synced && self.waiting.is_empty() && !self.names_unsynced;
        if self.failed.is_some() || has_all && !anyway {
            return None;
        }
        self.unflushed_bytes = 0;
        let mut files = std::mem::take(&mut self.unsynced);
        files.push(self.tail.file.clone());
        let names = std::mem::take(&mut self.names_unsynced).then(|| self.disk.clone());
        Some(Flush { files, names, upto, done: std::mem::take(&mut self.waiting) })
    }

    /// The disk has it now. Whether that is more than it had.
    pub fn flushed(&mut self, flush: &Flush) -> bool {
        std::mem::replace(&mut self.synced, flush.upto) != flush.upto
    }

    /// The segments that may be removed, oldest first. None until the disk has the newest one's head, which repeats their votes.
    pub fn take_unneeded(&mut self) -> Vec<u64> {
        let is_safe = self.failed.is_none() && self.synced.0 == self.header.number;
        if is_safe { self.catalog.lock().ledger.take_unneeded() } else { Vec::new() }
    }

    /// The segment in which it has failed, if writes that were acknowledged may not be on the disk.
    pub fn lost_in(&self) -> Option<u64> {
        (self.failed.is_some() && self.header.sync == Sync::Background).then_some(self.header.number)
    }

    /// The members that the files know, with their last votes.
    pub fn votes(&self) -> BTreeMap<Key, Option<StoredVote>> {
        self.heads.iter().map(|(key, head)| (*key, head.vote)).collect()
    }

    /// When a record counts as kept.
    pub fn sync(&self) -> Sync {
        self.header.sync
    }

    /// Whether somebody waits for the next sync.
    pub fn awaits_sync(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Tells it how many bytes are free on the disk.
    pub fn set_free(&mut self, free: u64) {
        self.tail.free = free;
    }

    /// Whether enough is written for the next sync to begin.
    pub fn has_much_unsynced(&self) -> bool {
        self.unflushed_bytes >= SYNC_BYTES
    }

    /// Whether records wait for room.
    pub fn is_full(&self) -> bool {
        !self.held.is_empty()
    }

    /// Why it has failed.
    pub fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }
}

fn places_of(found: &Found) -> Places {
    let mut places = Places::default();
    for (index, (segment, body)) in found.entries.runs().flat_map(|run| run.bodies()) {
        places.append(index, (segment, body - HEAD as u64));
    }
    places
}
