//! A member's snapshots on disk: files named `<group>-<member>-<index>-<cluster>.snap`; before version 5, without the cluster.
//!
//! A file is a sequence of records (`raft/storage/records`): first who it belongs to, then the snapshot's chunks, last what the
//! snapshot covers. One that was changed anywhere is refused as a whole. It is written under another name, synced as it
//! grows (one sync of gigabytes would hold up the log's), and renamed once it is all on disk; then older ones go. That of an
//! *heir* (`raft/recovery/heir`) ends in `.heir` until it is started, and has the rest of a log behind the chunks.
//!
//! Files are written by blocking threads if the disk blocks; the chunks are pulled at a set pace. What is in the
//! chunks is the machine's business.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use slotcast_base::id::{GroupId, MemberId};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;

use crate::format::encoding::{Malformed, put_snapshot_meta, snapshot_meta};
use crate::format::stored::{decode_payload, encode_payload};
use crate::machine::{CutLost, InstallError, Staged, Stager};
use crate::runtime::types::{Entry, SnapshotMeta};
use crate::state::{GroupError, GroupOptions};
use crate::storage::pulling::Pulling;
use crate::storage::records::{self, Records, Unreadable};
use crate::wal::disk::{Disk, DiskFile, SHORTAGE_PAUSE, is_shortage};

/// What a file begins with: the format and its version.
const MAGIC: &[u8] = b"slotcast snapshot 1\n";
/// Between two chunks of a cut on their way to disk: a shard of 2 million keys takes six seconds. Nobody waits for it, and
/// the log wants the disk too.
const PAUSE: Duration = Duration::from_millis(2);
/// Bytes written between two syncs.
const SYNC_EVERY: usize = 8 << 20;
/// Unfinished files of a member, with those that wait to be removed. Each may hold a thread while the disk hangs; more are refused.
const MAX_PARTS: usize = 4;

/// What the name of a file ends with ...
pub const SNAPSHOT: &str = ".snap";
/// ... that of one that is being written ...
pub const PART: &str = ".part";
/// ... and that of one whose member may never be started.
const HEIR: &str = ".heir";

/// Why a file is not kept.
const SUCCEEDED: CutLost = CutLost("a later member of its group has one on this disk");
const BUSY: CutLost = CutLost("earlier ones still wait for the disk");

const OWNER: u8 = 0;
const CHUNK: u8 = 1;
const END: u8 = 2;
const ENTRY: u8 = 3;

/// Where one member keeps its snapshots.
#[derive(Clone, Debug)]
pub struct SnapshotDir {
    disk: Arc<dyn Disk>,
    cluster: u64,
    group: GroupId,
    member: MemberId,
    parts: Arc<Semaphore>,
}

/// Why there is no snapshot to be had from disk, or none to be brought there.
#[derive(Debug)]
pub enum SnapshotError {
    /// The disk would not.
    Io(String, io::Error),
    /// The file is not what was written.
    Damaged(String, String),
    /// The file is whole, but the machine cannot take it.
    Unfit(String, InstallError),
    /// The state was lost before it was all written.
    Lost(CutLost),
}

impl fmt::Display for SnapshotError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotError::Io(path, error) => write!(f, "{path}: {error}"),
            SnapshotError::Damaged(path, why) => write!(f, "{path} is damaged ({why})"),
            SnapshotError::Unfit(path, error) => write!(f, "{path}: {error}"),
            SnapshotError::Lost(lost) => lost.fmt(f),
        }
    }
}

impl std::error::Error for SnapshotError {}

impl From<SnapshotError> for GroupError {
    fn from(error: SnapshotError) -> GroupError {
        match error {
            SnapshotError::Lost(why) => GroupError::GivenUp(why.to_string()),
            error => GroupError::Unavailable(error.to_string()),
        }
    }
}

impl SnapshotDir {
    /// A member's own among the files of `disk`.
    pub fn new(disk: Arc<dyn Disk>, cluster: u64, group: GroupId, member: MemberId) -> SnapshotDir {
        SnapshotDir { disk, cluster, group, member, parts: Arc::new(Semaphore::new(MAX_PARTS)) }
    }

    /// Those of the member with these options, if it keeps any.
    pub fn of(options: &GroupOptions) -> Option<SnapshotDir> {
        Some(SnapshotDir::new(options.snapshots.clone()?, options.cluster, options.group, options.member))
    }

    /// Writes a cut, paced unless it `is_urgent`, in the place of earlier ones. `meta` says what it covers. Returns its length.
    pub async fn save(
        &self,
        meta: &SnapshotMeta,
        cut: Pulling,
        is_urgent: impl Fn() -> bool,
    ) -> Result<u64, SnapshotError> {
        let file = self.written(cut, is_urgent).await?.finish(meta.clone()).await?;
        let bytes = file.bytes;
        file.publish().await.map(|()| bytes)
    }

    /// A file with all chunks of a cut.
    async fn written(
        &self,
        mut cut: Pulling,
        is_urgent: impl Fn() -> bool,
    ) -> Result<Unfinished, SnapshotError> {
        let mut file = self.begin()?;
        loop {
            let pause = if is_urgent() { Duration::ZERO } else { PAUSE };
            let chunks = cut.pull(pause).await.map_err(SnapshotError::Lost)?;
            if chunks.is_empty() {
                return Ok(file);
            }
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
        let mut file = self.written(cut, || false).await?;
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

    /// Reads the newest snapshot into `staged`, chunk by chunk; what it covers and the entries behind it, `None` if there is
    /// none. Blocking. Throws away what a crash left half written. On an error `staged` is half filled and must not be installed.
    pub fn load(&self, staged: &mut dyn Staged) -> Result<Option<(SnapshotMeta, Vec<Entry>)>, SnapshotError> {
        self.adopt()?;
        self.remove_where(|file| file.index.is_none())?;
        // No later member than this one has run here, so such a file is as foreign as one that says so.
        let is_foreign = |file: &Named| {
            file.member > self.member
                || file.member == self.member && file.cluster.is_some_and(|it| it != self.cluster)
        };
        self.set_aside_where(is_foreign)?;
        let Some(newest) = self.newest()? else { return Ok(None) };
        self.read(&newest.name, |chunk| staged.take(chunk)).map(Some)
    }

    /// Reads the snapshot that has been published for this index, while the member runs. Waits out a shortage.
    pub async fn stage(&self, index: u64, stager: &Stager) -> Result<Box<dyn Staged>, SnapshotError> {
        loop {
            let (dir, mut staged) = (self.clone(), stager());
            let read = move || dir.read(&dir.name(index), |chunk| staged.take(chunk)).map(|_| staged);
            match self.blocking(read).await {
                Err(SnapshotError::Io(_, error)) if is_shortage(&error) => {
                    tokio::time::sleep(SHORTAGE_PAUSE).await
                }
                read => return read,
            }
        }
    }

    /// Whether this member has a whole file, be it that of an heir that was never started.
    pub async fn has_any(&self) -> Result<bool, SnapshotError> {
        let dir = self.clone();
        let files = self.blocking(move || dir.files()).await?;
        Ok(files
            .iter()
            .any(|file| file.member == self.member && (file.index.is_some() || file.name.ends_with(HEIR))))
    }

    /// This member's newest file.
    pub(crate) fn newest(&self) -> Result<Option<Named>, SnapshotError> {
        let own = self.files()?.into_iter().filter(|file| file.member == self.member && file.index.is_some());
        Ok(own.max_by_key(|file| file.index))
    }

    /// Hands a file's chunks to `take`, as far as they are intact; what it covers, and the entries behind it. Blocking.
    pub(crate) fn read(
        &self,
        name: &str,
        mut take: impl FnMut(&Bytes) -> Result<(), InstallError>,
    ) -> Result<(SnapshotMeta, Vec<Entry>), SnapshotError> {
        let file = self.disk.open(name).map_err(|error| self.failed(name, error))?;
        let mut records = Records::new(file);
        let unreadable = |error| match error {
            Unreadable::Io(error) => self.failed(name, error),
            Unreadable::Damaged(why) => SnapshotError::Damaged(self.disk.place(name), why),
        };
        let owner = [MAGIC, &self.group.0.to_le_bytes(), &self.member.to_le_bytes()].concat();
        let unfit = |error| SnapshotError::Unfit(self.disk.place(name), error);
        match records.next().map_err(unreadable)? {
            (OWNER, body) if *body == owner => {}
            (OWNER, body) if !body.starts_with(MAGIC) => {
                return Err(unfit(InstallError("it has an unknown form".into())));
            }
            _ => return Err(unreadable(records.damaged("it is no snapshot of this member"))),
        }
        let mut rest = Vec::new();
        loop {
            match records.next().map_err(unreadable)? {
                (CHUNK, chunk) => take(&chunk).map_err(unfit)?,
                (ENTRY, body) => rest.push(entry(body).map_err(|error| unreadable(records.damaged(error)))?),
                (END, mut body) => {
                    let meta =
                        snapshot_meta(&mut body).map_err(|error| unreadable(records.damaged(error)))?;
                    return records.end().map(|()| (meta, rest)).map_err(unreadable);
                }
                _ => return Err(unreadable(records.damaged("an unknown kind of record"))),
            }
        }
    }

    /// Sets this member's files aside.
    pub async fn set_aside(&self) -> Result<(), SnapshotError> {
        let dir = self.clone();
        self.blocking(move || dir.set_aside_where(|file| file.member == dir.member && file.index.is_some()))
            .await
    }

    fn set_aside_where(&self, unusable: impl Fn(&Named) -> bool) -> Result<(), SnapshotError> {
        for file in self.files()?.into_iter().filter(unusable) {
            tracing::warn!(
                "{} is of no use to this node's copy, and is set aside",
                self.disk.place(&file.name)
            );
            self.disk.set_aside(&file.name).map_err(|error| self.failed(&file.name, error))?;
        }
        Ok(())
    }

    /// What was written for this member before it was one is its own, and takes the place of what was there.
    fn adopt(&self) -> Result<(), SnapshotError> {
        let is_own = |file: &Named| file.member == self.member && file.name.ends_with(HEIR);
        for file in self.files()?.into_iter().filter(is_own) {
            let renamed = self.disk.rename(&file.name, &file.name.replace(HEIR, SNAPSHOT));
            renamed.and_then(|()| self.disk.sync_names()).map_err(|error| self.failed(&file.name, error))?;
            self.remove_where(|file| file.member < self.member)?;
        }
        Ok(())
    }

    /// Removes this member's files, and those of earlier ones.
    pub async fn clear(&self) -> Result<(), SnapshotError> {
        let dir = self.clone();
        self.blocking(move || dir.remove_where(|file| file.member <= dir.member)).await
    }

    /// A snapshot from here that the machine could not take.
    pub fn unfit(&self, error: InstallError) -> SnapshotError {
        SnapshotError::Unfit(self.disk.place(""), error)
    }

    /// Bytes of the newest file; 0: there is none. Blocking.
    pub fn bytes(&self) -> u64 {
        let newest = self.newest().ok().flatten();
        newest.and_then(|file| self.disk.open(&file.name).and_then(|file| file.length()).ok()).unwrap_or(0)
    }

    fn name(&self, index: u64) -> String {
        format!("{}-{}-{index}-{:016x}{SNAPSHOT}", self.group.0, self.member, self.cluster)
    }

    fn remove_where(&self, unwanted: impl Fn(&Named) -> bool) -> Result<(), SnapshotError> {
        for file in self.files()?.into_iter().filter(unwanted) {
            match self.disk.remove(&file.name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(self.failed(&file.name, error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The group's files, of whichever member.
    fn files(&self) -> Result<Vec<Named>, SnapshotError> {
        let names = self.disk.list().map_err(|error| self.failed("", error))?;
        Ok(names.into_iter().filter_map(Named::read).filter(|file| file.group == self.group.0).collect())
    }

    fn failed(&self, name: &str, error: io::Error) -> SnapshotError {
        SnapshotError::Io(self.disk.place(name), error)
    }

    /// Works on a thread that may wait for the disk.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
    ) -> Result<T, SnapshotError> {
        match self.disk.blocks() {
            true => {
                let stopped = |error| self.failed("", io::Error::other(error));
                spawn_blocking(work).await.map_err(stopped)?
            }
            false => work(),
        }
    }
}

/// Whose files there are. An heir that was never started is nobody yet.
pub fn members(disk: &dyn Disk) -> io::Result<Vec<(GroupId, MemberId)>> {
    Ok(disk
        .list()?
        .into_iter()
        .filter(|name| !name.ends_with(HEIR))
        .filter_map(Named::read)
        .map(|file| (GroupId(file.group), file.member))
        .collect())
}

/// Removes all files; whole snapshots are set aside instead if they are to be `kept`. Blocking.
pub fn clear_all(disk: &dyn Disk, kept: bool) -> io::Result<()> {
    for file in disk.list()?.into_iter().filter_map(Named::read) {
        let cleared =
            if kept && file.index.is_some() { disk.set_aside(&file.name) } else { disk.remove(&file.name) };
        cleared.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    }
    Ok(())
}

/// Removes the files of these members, as far as they were never started. Blocking.
pub fn remove_heirs(disk: &dyn Disk, heirs: &BTreeMap<GroupId, MemberId>) -> io::Result<()> {
    let heirs_files = disk.list()?.into_iter().filter(|name| name.ends_with(HEIR)).filter_map(Named::read);
    let unwanted = |file: &Named| heirs.get(&GroupId(file.group)) == Some(&file.member);
    heirs_files.filter(unwanted).try_for_each(|file| disk.remove(&file.name))
}

/// An entry with its place in the log, as bytes.
fn placed(entry: &Entry) -> Bytes {
    let (id, (head, rest)) = (entry.log_id, encode_payload(entry));
    let (term, index) = (id.committed_leader_id().term.to_be_bytes(), id.index.to_be_bytes());
    [&term[..], &index, &head, &rest].concat().into()
}

fn entry(mut bytes: Bytes) -> Result<Entry, Malformed> {
    decode_payload(bytes.try_get_u64()?, bytes.try_get_u64()?, bytes)
}

/// A file, by its name. `index`: none while it is being written, or doesn't count yet.
pub(crate) struct Named {
    pub name: String,
    group: u32,
    member: MemberId,
    pub index: Option<u64>,
    cluster: Option<u64>,
}

impl Named {
    fn read(name: String) -> Option<Named> {
        let (stem, extension) = name.rsplit_once('.')?;
        let mut numbers = stem.split('-').map(|number| number.parse::<u64>().ok());
        let (group, member, count) = (numbers.next()??, numbers.next()??, numbers.next()??);
        let index = match extension {
            "snap" => Some(count),
            "part" | "heir" => None,
            _ => return None,
        };
        let cluster = stem.split('-').nth(3).and_then(|id| u64::from_str_radix(id, 16).ok());
        Some(Named { group: u32::try_from(group).ok()?, member, index, cluster, name })
    }
}

/// A file under its provisional name; removed when dropped, unless it was given its own.
struct Part {
    disk: Arc<dyn Disk>,
    name: String,
    /// Once it is created.
    file: Option<Arc<dyn DiskFile>>,
    /// One of [`MAX_PARTS`], held until the file is removed.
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
            bodies.into_iter().try_for_each(|body| file.append(kind, &body))?;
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
        let renamed = disk.rename(&self.part.name, &name).and_then(|()| disk.sync_names());
        renamed.map_err(|error| self.dir.failed(&name, error))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::sync::atomic::AtomicUsize;

    use openraft::EntryPayload;
    use openraft::alias::CommittedLeaderIdOf;
    use parking_lot::Mutex;

    use super::*;
    use crate::format::encoding::log_id_of;
    use crate::machine::{Cut, gathering};
    use crate::proposal::Proposal;
    use crate::runtime::types::{LogId, TypeConfig};
    use crate::storage::records::RECORD_HEAD;
    use crate::wal::disk::Directory;
    use crate::workers::Workers;

    /// A directory of the test's own, gone with it.
    struct Scratch(PathBuf);

    impl Scratch {
        fn new() -> Scratch {
            static COUNT: AtomicUsize = AtomicUsize::new(0);
            let n = COUNT.fetch_add(1, Ordering::Relaxed);
            let path = std::env::temp_dir().join(format!("slotcast-snapshot-{}-{n}", std::process::id()));
            fs::create_dir_all(&path).unwrap();
            Scratch(path)
        }

        fn dir(&self) -> SnapshotDir {
            self.dir_of(77)
        }

        fn dir_of(&self, member: MemberId) -> SnapshotDir {
            let disk = Directory::open(&self.0.join("snapshots"), &self.0.join("aside/1")).unwrap();
            SnapshotDir::new(Arc::new(disk), 0xab, GroupId(3), member)
        }

        fn names(&self) -> Vec<String> {
            let listing = fs::read_dir(self.0.join("snapshots")).unwrap();
            listing.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn meta(index: u64) -> SnapshotMeta {
        let last_log_id = Some(LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(4), index));
        SnapshotMeta { last_log_id, ..SnapshotMeta::default() }
    }

    fn cut(chunks: &[&'static str]) -> Pulling {
        let chunks: Vec<_> = chunks.iter().map(|chunk| Ok(Bytes::from_static(chunk.as_bytes()))).collect();
        Pulling::new(Box::new(chunks.into_iter()), Workers::default())
    }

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

    /// What is loaded: the meta and the chunks.
    fn load(dir: &SnapshotDir) -> Result<(Option<SnapshotMeta>, Vec<Bytes>), SnapshotError> {
        let seen = Arc::<Mutex<Vec<Bytes>>>::default();
        let chunks = seen.clone();
        let mut staged = gathering(move |chunks| {
            *seen.lock() = chunks;
            Ok(())
        })();
        let meta = dir.load(&mut *staged)?.map(|(meta, _)| meta);
        staged.install().unwrap();
        let chunks = std::mem::take(&mut *chunks.lock());
        Ok((meta, chunks))
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_saved_is_loaded_and_replaces_what_was_there() {
        let scratch = Scratch::new();
        let dir = scratch.dir();
        assert!(load(&dir).unwrap().0.is_none(), "nothing there yet, the directory neither");
        dir.save(&meta(5), cut(&["old"]), || false).await.unwrap();
        dir.save(&meta(9), cut(&["new", "est"]), || false).await.unwrap();
        let (loaded, chunks) = load(&dir).unwrap();
        assert_eq!((loaded, chunks), (Some(meta(9)), vec!["new".into(), "est".into()]));
        assert_eq!(scratch.names(), ["3-77-9-00000000000000ab.snap"]);
        dir.save(&meta(7), cut(&["late"]), || false).await.unwrap();
        removals(&dir).await;
        assert_eq!(scratch.names(), ["3-77-9-00000000000000ab.snap"], "an older one does not replace it");
        let successor = scratch.dir_of(78);
        assert!(load(&successor).unwrap().0.is_none(), "another member's is not mine");
        successor.save(&meta(2), cut(&["again"]), || false).await.unwrap();
        assert_eq!(scratch.names(), ["3-78-2-00000000000000ab.snap"], "a successor's replaces it");
        let skipped = dir.save(&meta(10), cut(&["too late"]), || false).await;
        assert!(matches!(skipped, Err(SnapshotError::Lost(SUCCEEDED))), "what is not kept is no success");
        removals(&dir).await;
        assert_eq!(scratch.names(), ["3-78-2-00000000000000ab.snap"], "and not the other way round");
    }

    #[tokio::test(start_paused = true)]
    async fn an_heir_is_nobody_until_it_is_started_and_has_the_rest_of_the_log() {
        let scratch = Scratch::new();
        let (former, heir) = (scratch.dir(), scratch.dir_of(1 << 60));
        let disk = Directory::open(&scratch.0.join("snapshots"), &std::env::temp_dir()).unwrap();
        former.save(&meta(5), cut(&["old"]), || false).await.unwrap();
        let proposal = Proposal { bytes: "last".into(), local: None };
        let rest = [EntryPayload::Blank, EntryPayload::Normal(proposal)].into_iter().zip(6..);
        let rest: Vec<Entry> =
            rest.map(|(payload, index)| Entry { log_id: log_id_of(4, index), payload }).collect();
        for _ in 0..2 {
            heir.found(&meta(5), cut(&["old"]), rest.clone()).await.unwrap();
            assert_eq!(members(&disk).unwrap(), [(GroupId(3), 77)]);
            remove_heirs(&disk, &[(GroupId(3), 99)].into()).unwrap();
            assert_eq!(scratch.names().len(), 2, "another attempt's stay");
            remove_heirs(&disk, &[(GroupId(3), 1 << 60)].into()).unwrap();
            assert_eq!(scratch.names(), ["3-77-5-00000000000000ab.snap"]);
        }
        heir.found(&meta(5), cut(&["old"]), rest.clone()).await.unwrap();
        former.save(&meta(6), cut(&["new"]), || false).await.unwrap();
        for _ in 0..2 {
            let (loaded, behind) = heir.load(&mut *gathering(|_| Ok(()))()).unwrap().unwrap();
            assert_eq!((loaded, format!("{behind:?}")), (meta(5), format!("{rest:?}")));
            assert_eq!(scratch.names(), [format!("3-{}-5-00000000000000ab.snap", 1_u64 << 60)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_does_not_come_to_its_end_leaves_nothing() {
        let scratch = Scratch::new();
        let dir = scratch.dir();
        let lost: Cut = Box::new([Ok(Bytes::from_static(b"a")), Err(CutLost("for a test"))].into_iter());
        let lost = Pulling::new(lost, Workers::default());
        assert!(matches!(dir.save(&meta(5), lost, || false).await, Err(SnapshotError::Lost(_))));
        drop(dir.begin().unwrap().write(Bytes::from_static(b"a")).await.unwrap());
        removals(&dir).await;
        assert_eq!(scratch.names(), Vec::<String>::new());
        // What a crash leaves half written is thrown away at the next start.
        fs::write(scratch.0.join("snapshots/3-77-0.part"), b"half").unwrap();
        assert!(load(&dir).unwrap().0.is_none());
        assert_eq!(scratch.names(), Vec::<String>::new());
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_was_shortened_lengthened_or_changed_anywhere_is_refused() {
        let scratch = Scratch::new();
        let dir = scratch.dir();
        dir.save(&meta(5), cut(&["some", "chunks"]), || false).await.unwrap();
        let path = scratch.0.join("snapshots/3-77-5-00000000000000ab.snap");
        let whole = fs::read(&path).unwrap();
        let refused = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            matches!(load(&dir), Err(SnapshotError::Damaged(..)))
        };
        for length in 0..whole.len() {
            assert!(refused(&whole[..length]), "cut at {length}");
        }
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(refused(&flipped), "bit {bit}");
        }
        assert!(refused(&[&whole[..], b"x"].concat()));
        assert!(!refused(&whole));
        // A chunk more or less, each with a checksum that was right in its place.
        let chunk = RECORD_HEAD + 1 + 4;
        let first = whole.windows(4).position(|bytes| bytes == b"some").unwrap() - RECORD_HEAD - 1;
        let record = &whole[first..first + chunk];
        assert!(refused(&[&whole[..first], &whole[first + chunk..]].concat()));
        assert!(refused(&[&whole[..first], record, &whole[first..]].concat()));
    }

    #[tokio::test(start_paused = true)]
    async fn another_members_file_under_this_ones_name_is_refused() {
        let scratch = Scratch::new();
        scratch.dir_of(78).save(&meta(5), cut(&["a"]), || false).await.unwrap();
        let names = ["3-78-5-00000000000000ab.snap", "3-77-5-00000000000000ab.snap"]
            .map(|name| scratch.0.join("snapshots").join(name));
        fs::rename(&names[0], &names[1]).unwrap();
        let error = load(&scratch.dir()).unwrap_err().to_string();
        assert!(
            error.contains("no snapshot of this member") && error.contains("3-77-5-00000000000000ab.snap"),
            "{error}"
        );
    }
}
