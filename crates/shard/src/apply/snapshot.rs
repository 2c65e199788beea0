//! Snapshots of a shard: what its machine writes for others and for the next start, and takes in again.
//!
//! A snapshot is the log's clock, the entry that is not whole yet, what the shard knows of its slots, and the keyspace: cut
//! between two entries and written while later ones are applied. Which entries those are is the machine's affair.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use slotcast_base::codec::take;
use slotcast_base::log_clock::{LogTime, Setback};
use slotcast_base::version;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::databases::MAX_DATABASES;
use slotcast_keyspace::import::ImportStatus;
use slotcast_keyspace::memory::discard::discard;
use slotcast_keyspace::snapshot::Reader;
use slotcast_keyspace::snapshot::ahead::Lost;
use slotcast_keyspace::snapshot::cut::{self, MAX_CHUNK, cut};
use slotcast_raft::machine::{Cut, CutLost, InstallError, MAX_SNAPSHOT_CHUNK, Staged, Stager};

use crate::Shard;
use crate::forwarding::tag::Marks;
use crate::log::parts::Unfinished;
use crate::migration::ownership::Ownership;
use crate::two_phase::holds::Ledger;

/// What a snapshot's first chunk begins with: the form of all that follows.
const FORMAT: u8 = 2;
/// The same with an unfinished entry in front of the keys.
const FORMAT_UNFINISHED: u8 = 3;
/// The same with an unfinished entry, which may be none, and what the shard knows of its slots.
const FORMAT_PARTIAL: u8 = 4;
/// Added to any of them once the log's time has been shifted: the last setback follows the time, the lineage and the index.
const SHIFTED: u8 = 0x80;
/// Added if there are marks, an import, holds or further databases: each chunk behind the unfinished entry begins with a database's
/// number, [`MARKS`], [`IMPORT`] or [`HOLDS`].
const LABELLED: u8 = 0x40;
const MARKS: u16 = u16::MAX;
const IMPORT: u16 = u16::MAX - 1;
/// These chunks together are a [`Ledger`].
const HOLDS: u16 = u16::MAX - 2;

const _: () = assert!(MAX_CHUNK + size_of::<u16>() <= MAX_SNAPSHOT_CHUNK);

fn labelled(label: u16, chunk: &[u8]) -> Bytes {
    [&label.to_le_bytes(), chunk].concat().into()
}

/// The keys of a snapshot on its way out.
struct Chunks {
    cut: cut::Cut,
    is_labelled: bool,
}

impl Iterator for Chunks {
    type Item = Result<Bytes, CutLost>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.cut.next()? {
            Ok(chunk) if self.is_labelled => Ok(labelled(self.cut.database() as u16, &chunk)),
            chunk => chunk.map_err(|Lost(why)| CutLost(why)),
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.cut.held() / MAX_CHUNK, None)
    }
}

/// Bytes of the versions of a database's slots, which a snapshot has even after a flush.
const SLOT_VERSION_BYTES: u64 = 176 << 10;

/// Bytes of a snapshot that began now. Records take less there than in memory, as a rule.
pub fn estimate(first: &Arc<Keyspace>) -> u64 {
    first.total_bytes() + first.databases().count() as u64 * SLOT_VERSION_BYTES
}

/// Begins one. Any number may run at once, so there always is one.
pub fn write(shard: &Shard, unfinished: &Unfinished, patience: Option<Duration>) -> Option<Cut> {
    let (cut, marks) = (cut(&shard.keyspace), shard.marks.lock().chunks());
    if let Some(patience) = patience {
        cut.limit_patience(patience);
    }
    let import = shard.keyspace.import.status().encode().map(|status| Ok(labelled(IMPORT, &status)));
    let ledger = shard.holds.inspect(Ledger::encode);
    let ledger = Vec::from_iter(ledger.chunks(MAX_CHUNK).map(|chunk| Ok(labelled(HOLDS, chunk))));
    let is_labelled =
        shard.keyspace.databases().count() > 1 || !marks.is_empty() || import.is_some() || !ledger.is_empty();
    let cut = marks
        .into_iter()
        .map(|chunk| Ok(labelled(MARKS, &chunk)))
        .chain(import)
        .chain(ledger)
        .chain(Chunks { cut, is_labelled });
    let Shard { stamp, history, ownership, .. } = shard;
    let format = match (ownership.is_whole(), unfinished.bytes().is_empty()) {
        (true, true) => FORMAT,
        (true, false) => FORMAT_UNFINISHED,
        (false, _) => FORMAT_PARTIAL,
    };
    let (time, Setback { by, to }) = (stamp.applied(), stamp.clock.setback());
    let setback = (time.shifts() > 0).then_some([by, to]);
    let mut head = vec![format | setback.map_or(0, |_| SHIFTED) | if is_labelled { LABELLED } else { 0 }];
    for part in
        [time.0, history.lineage(), history.applied()].into_iter().chain(setback.into_iter().flatten())
    {
        head.extend_from_slice(&part.to_le_bytes());
    }
    if format != FORMAT {
        unfinished.put(&mut head);
    }
    if format == FORMAT_PARTIAL {
        ownership.put(&mut head);
    }
    let begun = Bytes::copy_from_slice(unfinished.bytes());
    let begun = (0..begun.len())
        .step_by(MAX_CHUNK)
        .map(move |at| Ok(begun.slice(at..begun.len().min(at + MAX_CHUNK))));
    Some(Box::new(once(Ok(head.into())).chain(begun).chain(cut)))
}

/// Takes one in beside what the shard holds; `there`: where its machine has its unfinished entry.
pub fn stager(shard: Arc<Shard>, there: Arc<Mutex<Unfinished>>) -> Stager {
    Arc::new(move || {
        let keys = Some(Keys { first: Arc::new(shard.keyspace.successor()), readers: BTreeMap::new() });
        let (shard, there, unfinished) = (shard.clone(), there.clone(), Unfinished::default());
        let (ownership, marks, import) = Default::default();
        Box::new(StagedShard {
            shard,
            head: None,
            there,
            unfinished,
            missing: 0,
            ownership,
            marks,
            import,
            ledger: Vec::new(),
            bytes: 0,
            keys,
        })
    })
}

/// What a snapshot begins with.
#[derive(Clone, Copy)]
struct Head {
    /// The log's clock at the cut.
    time: LogTime,
    setback: Setback,
    /// The history it is a state of.
    lineage: u64,
    /// The last entry in it.
    index: u64,
    /// See [`LABELLED`].
    is_labelled: bool,
}

/// The keys of a snapshot on its way in.
struct Keys {
    first: Arc<Keyspace>,
    readers: BTreeMap<u16, Reader<Arc<Keyspace>>>,
}

impl Keys {
    fn take(&mut self, database: u16, chunk: &[u8]) -> Option<()> {
        let keyspace =
            (usize::from(database) < MAX_DATABASES).then(|| self.first.database(database.into()))?;
        self.readers.entry(database).or_insert_with(|| Reader::new(keyspace.clone())).take(chunk).ok()
    }

    fn finish(self) -> Option<Arc<Keyspace>> {
        self.readers.into_values().all(|reader| reader.finish().is_ok()).then_some(self.first)
    }
}

/// A snapshot is put together beside the replica's keys while one of the two has at most so many bytes.
const MAX_BESIDE: u64 = 4 << 20;

/// A snapshot of the shard on its way in.
struct StagedShard {
    shard: Arc<Shard>,
    /// The first chunk.
    head: Option<Head>,
    /// Where the machine has its unfinished entry.
    there: Arc<Mutex<Unfinished>>,
    /// The snapshot's: the next chunks.
    unfinished: Unfinished,
    /// Bytes of it that are still to come.
    missing: usize,
    /// Which slots it serves.
    ownership: Ownership,
    marks: Marks,
    import: ImportStatus,
    /// The bytes of its holds and records so far.
    ledger: Vec<u8>,
    /// Of all chunks so far.
    bytes: u64,
    /// The other chunks. Gone when it is installed.
    keys: Option<Keys>,
}

impl StagedShard {
    fn read(&mut self, chunk: &[u8]) -> Option<()> {
        if self.missing > 0 {
            self.missing = self.missing.checked_sub(chunk.len())?;
            self.unfinished.restore(chunk);
            return Some(());
        }
        let mut chunk = chunk;
        if let Some(head) = self.head {
            return match if head.is_labelled { u16::from_le_bytes(take(&mut chunk).ok()?) } else { 0 } {
                MARKS => self.marks.restore(chunk).ok(),
                IMPORT => ImportStatus::decode(chunk).map(|status| self.import = status).ok(),
                HOLDS => {
                    self.ledger.extend_from_slice(chunk);
                    Some(())
                }
                database => self.keys.as_mut()?.take(database, chunk),
            };
        }
        let [first] = take(&mut chunk).ok()?;
        let format = first & !(SHIFTED | LABELLED);
        if ![FORMAT, FORMAT_UNFINISHED, FORMAT_PARTIAL].contains(&format) {
            return None;
        }
        let mut next = || take(&mut chunk).map(u64::from_le_bytes).ok();
        let (time, lineage, index) = (LogTime(next()?), next()?, next()?);
        let setback =
            if first & SHIFTED == 0 { Setback::default() } else { Setback { by: next()?, to: next()? } };
        self.head = Some(Head { time, setback, lineage, index, is_labelled: first & LABELLED != 0 });
        if format != FORMAT {
            (self.unfinished, self.missing) = Unfinished::read(&mut chunk).ok()?;
        }
        if format == FORMAT_PARTIAL {
            self.ownership = Ownership::read(&mut chunk).ok()?;
        }
        chunk.is_empty().then_some(())
    }
}

impl Staged for StagedShard {
    fn take(&mut self, chunk: &Bytes) -> Result<(), InstallError> {
        self.bytes += chunk.len() as u64;
        self.read(chunk).ok_or_else(unfit)
    }

    fn needs_room(&self) -> Option<u64> {
        let are_large = self.bytes > MAX_BESIDE && self.shard.keyspace.total_bytes() > MAX_BESIDE;
        // Entry 0 proves no lag, so a member without files then keeps its keys.
        let is_understood =
            self.shard.proposer().is_some_and(|proposer| proposer.version() >= version::SNAPSHOTS_FOR_VACANT);
        self.head.filter(|_| are_large).map(|head| if is_understood { head.index } else { 0 })
    }

    fn install(mut self: Box<Self>) -> Result<(), InstallError> {
        let Head { time, setback, lineage, index, .. } = self.head.ok_or_else(unfit)?;
        let ledger = Ledger::decode(&self.ledger).map_err(|_| unfit())?;
        let keyspace = self.keys.take().and_then(Keys::finish).ok_or_else(unfit)?;
        let _changing = self.shard.sizes.changing();
        *self.there.lock() = std::mem::take(&mut self.unfinished);
        self.shard.stamp.restart(time, setback);
        // What was noted of slots that leave doesn't go on here, and none is copied before the keys are replaced.
        let mut departure = self.shard.departure.lock();
        *departure = None;
        // Whoever reads asks before whether what has come is here, and behind it whether what has gone was.
        self.shard.ownership.prepare(&self.ownership);
        self.shard.keyspace.succeed_by(keyspace);
        self.shard.keyspace.import.set(std::mem::take(&mut self.import));
        self.shard.ownership.restore(&self.ownership);
        self.shard.holds.restore(ledger);
        self.shard.history.begin(lineage);
        self.shard.history.advance(index);
        if self.ownership.is_partial() {
            self.shard.observer.departed(index, &self.ownership.refused());
        }
        // Whoever remembers a key of the replaced state cannot know whether it changed.
        self.shard.observer.replaced(lineage, index);
        self.shard.observer.skipped();
        self.shard.outbound.forget(&self.marks);
        *self.shard.marks.lock() = std::mem::take(&mut self.marks);
        self.shard.databases().for_each(|database| database.look_for_all());
        self.shard.history.note_begun();
        self.shard.history.refill(self.shard.stamp.clock.clock().now());
        Ok(())
    }
}

impl Drop for StagedShard {
    fn drop(&mut self) {
        if let Some(keys) = self.keys.take() {
            discard(keys);
        }
    }
}

fn unfit() -> InstallError {
    InstallError("it is no snapshot of a keyspace of this version".into())
}
