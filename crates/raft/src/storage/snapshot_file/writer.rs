//! Writes a snapshot file so that a crash leaves either all of it or the previous snapshot.
//!
//! An [`Unfinished`] file takes chunks under a provisional name. It is synced as it grows, because one sync of gigabytes would
//! hold up the log's. A [`Finished`] file is all on disk; publishing renames it and then removes the older ones.
//!
//! If the disk blocks, blocking threads do the writing. The chunks are pulled at the caller's [`Pace`].

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use slotcast_base::chores::{self, Chore};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;

use crate::format::encoding::put_snapshot_meta;
use crate::machine::CutLost;
use crate::runtime::types::{Entry, SnapshotMeta};
use crate::storage::pulling::Pulling;
use crate::storage::records;
use crate::storage::snapshot_file::{
    CHUNK, END, ENTRY, HEIR, MAGIC, OWNER, PART, SNAPSHOT, SnapshotDir, SnapshotError, placed,
};
use crate::wal::disk::{Disk, DiskFile, SHORTAGE_PAUSE, is_shortage};

/// Between two chunks of a cut on their way to disk: a shard of 2 million keys takes six seconds. Nobody waits for it, and
/// the log wants the disk too.
const PAUSE: Duration = Duration::from_millis(2);
/// The budget stretches that pause up to this. Writers that begin to fill the cut's buffer meanwhile must not lose their patience.
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// Bytes written between two syncs.
const SYNC_EVERY: usize = 8 << 20;

/// Why a file is not kept.
const SUCCEEDED: CutLost = CutLost("a later member of its group has one on this disk");
const BUSY: CutLost = CutLost("earlier ones still wait for the disk");

/// How fast a cut is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// Within the node's [budget](chores), unless chunks pile up in memory.
    Budgeted,
    /// With a short pause between two chunks.
    Steady,
    /// Without a pause.
    Urgent,
}

impl SnapshotDir {
    /// Writes a cut, at a pace that may change, in the place of earlier ones. `meta` says what it covers. Returns its length.
    pub async fn save(
        &self,
        meta: &SnapshotMeta,
        cut: Pulling,
        pace: impl Fn() -> Pace,
    ) -> Result<u64, SnapshotError> {
        let file = self.written(cut, pace).await?.finish(meta.clone()).await?;
        let bytes = file.bytes;
        file.publish().await.map(|()| bytes)
    }

    /// A file with all chunks of a cut.
    async fn written(&self, mut cut: Pulling, pace: impl Fn() -> Pace) -> Result<Unfinished, SnapshotError> {
        let mut file = self.begin()?;
        let mut piles_up = false;
        loop {
            let pace = pace();
            let rest = chores::rest(Chore::Snapshots, piles_up || pace != Pace::Budgeted);
            let pause = if pace == Pace::Urgent { Duration::ZERO } else { rest.clamp(PAUSE, MAX_PAUSE) };
            let chunks = cut.pull(pause).await.map_err(SnapshotError::Lost)?;
            if chunks.is_empty() {
                return Ok(file);
            }
            piles_up = chunks.len() > 1;
            file = file.add(CHUNK, chunks).await?;
        }
    }

    /// Writes the first one of a member that may never be, with entries behind it: it counts when that member is started, and is
    /// nothing to others.
    pub async fn found(
        &self,
        meta: &SnapshotMeta,
        cut: Pulling,
        rest: Vec<Entry>,
    ) -> Result<(), SnapshotError> {
        let mut file = self.written(cut, || Pace::Steady).await?;
        for entry in rest {
            file = file.add(ENTRY, vec![placed(&entry)]).await?;
        }
        let file = file.finish(meta.clone()).await?;
        self.blocking(move || file.take_name(HEIR)).await
    }

    /// Begins a file that takes chunks as they come. It does not wait for the disk: the first chunk creates the file.
    pub fn begin(&self) -> Result<Unfinished, SnapshotError> {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let name =
            format!("{}-{}-{}{PART}", self.group.0, self.member, COUNT.fetch_add(1, Ordering::Relaxed));
        let permit = self.parts.clone().try_acquire_owned().map_err(|_| SnapshotError::Lost(BUSY))?;
        let part = Part { disk: self.disk.clone(), name, file: None, permit: Some(permit) };
        Ok(Unfinished { dir: self.clone(), part, length: 0, records: 0, unsynced: 0 })
    }
}

/// A file under its provisional name; removed when dropped, unless it was given its own.
struct Part {
    disk: Arc<dyn Disk>,
    name: String,
    /// Once it is created.
    file: Option<Arc<dyn DiskFile>>,
    /// One of [`MAX_PARTS`](super::MAX_PARTS), held until the file is removed.
    permit: Option<OwnedSemaphorePermit>,
}

impl Drop for Part {
    fn drop(&mut self) {
        let Some(file) = self.file.take() else { return };
        let disk = self.disk.clone();
        let name = std::mem::take(&mut self.name);
        let permit = self.permit.take();
        let remove = move || {
            drop(file);
            // It may have its name by now. If it cannot be removed, the next start does it.
            let _ = disk.remove(&name);
            drop(permit);
        };
        match Handle::try_current() {
            Ok(runtime) if self.disk.blocks() => drop(runtime.spawn_blocking(remove)),
            _ => remove(),
        }
    }
}

/// A file that still takes chunks.
pub struct Unfinished {
    dir: SnapshotDir,
    part: Part,
    length: u64,
    records: u32,
    unsynced: usize,
}

impl Unfinished {
    /// Writes the next chunk. It is written once this returns, and synced some time later.
    pub async fn write(self, chunk: Bytes) -> Result<Unfinished, SnapshotError> {
        self.add(CHUNK, vec![chunk]).await
    }

    async fn add(self, kind: u8, bodies: Vec<Bytes>) -> Result<Unfinished, SnapshotError> {
        let dir = self.dir.clone();
        dir.blocking(move || {
            let mut file = self;
            chores::measure(Chore::Snapshots, || {
                bodies.into_iter().try_for_each(|body| file.append(kind, &body))
            })?;
            Ok(file)
        })
        .await
    }

    /// Writes what the chunks cover and syncs it all.
    pub async fn finish(self, meta: SnapshotMeta) -> Result<Finished, SnapshotError> {
        let dir = self.dir.clone();
        dir.blocking(move || {
            let mut file = self;
            let mut body = BytesMut::new();
            put_snapshot_meta(&mut body, &meta);
            file.append(END, &body)?;
            file.created()?.sync().map_err(|error| file.failed(error))?;
            Ok(Finished {
                dir: file.dir,
                part: file.part,
                bytes: file.length,
                index: meta.last_log_id.map_or(0, |id| id.index),
            })
        })
        .await
    }

    /// The file, which begins with its owner. Blocking.
    fn created(&mut self) -> Result<Arc<dyn DiskFile>, SnapshotError> {
        if let Some(file) = &self.part.file {
            return Ok(file.clone());
        }
        let file = self.dir.disk.create(&self.part.name).map_err(|error| self.failed(error))?;
        self.part.file = Some(file.clone());
        let owner = [MAGIC, &self.dir.group.0.to_le_bytes(), &self.dir.member.to_le_bytes()].concat();
        self.append(OWNER, &owner)?;
        Ok(file)
    }

    fn append(&mut self, kind: u8, body: &[u8]) -> Result<(), SnapshotError> {
        let file = self.created()?;
        let head = records::head(self.records, kind, body);
        let written = file
            .write_at(self.length, &head)
            .and_then(|()| file.write_at(self.length + head.len() as u64, body));
        self.records += 1;
        self.length += (head.len() + body.len()) as u64;
        self.unsynced += head.len() + body.len();
        let synced = match self.unsynced {
            0..SYNC_EVERY => Ok(()),
            _ => {
                self.unsynced = 0;
                file.sync()
            }
        };
        written.and(synced).map_err(|error| self.failed(error))
    }

    fn failed(&self, error: io::Error) -> SnapshotError {
        self.dir.failed(&self.part.name, error)
    }
}

/// A file that is whole and on disk, under its provisional name.
pub struct Finished {
    dir: SnapshotDir,
    part: Part,
    index: u64,
    bytes: u64,
}

impl Finished {
    /// Its length.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The last index it covers.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Where it is.
    pub fn dir(&self) -> SnapshotDir {
        self.dir.clone()
    }

    /// Gives the file its name and removes the group's older ones: from here on a restart begins with it. Member ids are
    /// handed out in ascending order, so one that was replaced takes nothing from its successor.
    /// Waits out a shortage.
    pub async fn publish(self) -> Result<(), SnapshotError> {
        let (dir, this) = (self.dir.clone(), Arc::new(self));
        loop {
            let file = this.clone();
            match dir.blocking(move || file.replace_older()).await {
                Err(SnapshotError::Io(_, error)) if is_shortage(&error) => {
                    tokio::time::sleep(SHORTAGE_PAUSE).await
                }
                published => return published,
            }
        }
    }

    /// Blocking. May be called again after an error.
    fn replace_older(&self) -> Result<(), SnapshotError> {
        let this = (self.dir.member, Some(self.index));
        let files = self.dir.files()?;
        let newest =
            files.iter().filter(|file| file.index.is_some()).max_by_key(|file| (file.member, file.index));
        match newest {
            Some(file) if file.member > self.dir.member => return Err(SnapshotError::Lost(SUCCEEDED)),
            // One of its own covers as much already.
            Some(file) if (file.member, file.index) >= this => {
                self.dir.disk.sync_names().map_err(|error| self.dir.failed(&file.name, error))?;
            }
            _ => self.take_name(SNAPSHOT)?,
        }
        self.dir.remove_where(|file| file.index.is_some() && (file.member, file.index) < this)
    }

    /// Blocking.
    fn take_name(&self, ending: &str) -> Result<(), SnapshotError> {
        let (disk, name) = (&self.dir.disk, self.dir.name(self.index).replace(SNAPSHOT, ending));
        let renamed = disk.rename(&self.part.name, &name);
        renamed.map_err(|error| self.dir.failed(&name, error))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::task::spawn_blocking;

    use super::*;
    use crate::machine::Cut;
    use crate::storage::snapshot_file::MAX_PARTS;
    use crate::storage::snapshot_file::tests::{Scratch, cut, load, meta};
    use crate::workers::Workers;

    /// Waits until the files that were dropped are gone.
    async fn removals(dir: &SnapshotDir) {
        drop(dir.parts.acquire_many(MAX_PARTS as u32).await);
    }

    #[test]
    fn files_are_neither_created_nor_removed_on_the_callers_thread() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let scratch = Scratch::new();
        let dir = scratch.dir();
        runtime.block_on(async {
            let file = dir.begin().unwrap();
            assert!(scratch.names().is_empty());
            let file = file.write("chunk".into()).await.unwrap();
            let (resume, hang) = std::sync::mpsc::channel::<()>();
            spawn_blocking(move || hang.recv());
            drop(file);
            assert_eq!(scratch.names().len(), 1);
            assert_eq!(Vec::from_iter((0..MAX_PARTS).flat_map(|_| dir.begin())).len(), MAX_PARTS - 1);
            drop(resume);
            removals(&dir).await;
            assert!(scratch.names().is_empty());
        });
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_saved_is_loaded_and_replaces_what_was_there() {
        let scratch = Scratch::new();
        let dir = scratch.dir();
        assert!(load(&dir).unwrap().0.is_none(), "nothing there yet, the directory neither");
        dir.save(&meta(5), cut(&["old"]), || Pace::Steady).await.unwrap();
        dir.save(&meta(9), cut(&["new", "est"]), || Pace::Steady).await.unwrap();
        let (loaded, chunks) = load(&dir).unwrap();
        assert_eq!((loaded, chunks), (Some(meta(9)), vec!["new".into(), "est".into()]));
        assert_eq!(scratch.names(), ["3-77-9-00000000000000ab.snap"]);
        dir.save(&meta(7), cut(&["late"]), || Pace::Steady).await.unwrap();
        removals(&dir).await;
        assert_eq!(scratch.names(), ["3-77-9-00000000000000ab.snap"], "an older one does not replace it");
        let successor = scratch.dir_of(78);
        assert!(load(&successor).unwrap().0.is_none(), "another member's is not mine");
        successor.save(&meta(2), cut(&["again"]), || Pace::Steady).await.unwrap();
        assert_eq!(scratch.names(), ["3-78-2-00000000000000ab.snap"], "a successor's replaces it");
        let skipped = dir.save(&meta(10), cut(&["too late"]), || Pace::Steady).await;
        assert!(matches!(skipped, Err(SnapshotError::Lost(SUCCEEDED))), "what is not kept is no success");
        removals(&dir).await;
        assert_eq!(scratch.names(), ["3-78-2-00000000000000ab.snap"], "and not the other way round");
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_does_not_come_to_its_end_leaves_nothing() {
        let scratch = Scratch::new();
        let dir = scratch.dir();
        let lost: Cut = Box::new([Ok(Bytes::from_static(b"a")), Err(CutLost("for a test"))].into_iter());
        let lost = Pulling::new(lost, Workers::default());
        assert!(matches!(dir.save(&meta(5), lost, || Pace::Steady).await, Err(SnapshotError::Lost(_))));
        drop(dir.begin().unwrap().write(Bytes::from_static(b"a")).await.unwrap());
        removals(&dir).await;
        assert_eq!(scratch.names(), Vec::<String>::new());
        // What a crash leaves half written is thrown away at the next start.
        fs::write(scratch.0.join("snapshots/3-77-0.part"), b"half").unwrap();
        assert!(load(&dir).unwrap().0.is_none());
        assert_eq!(scratch.names(), Vec::<String>::new());
    }
}
