//! A member's snapshots on disk: files named `<group>-<member>-<index>-<cluster>.snap`; before version 5, without the cluster.
//!
//! A file is a sequence of records (`raft/storage/records`): first who it belongs to, then the snapshot's chunks, last what the
//! snapshot covers. One that was changed anywhere is refused as a whole. That of an *heir* (`raft/recovery/heir`) ends in `.heir`
//! until it is started, and has the rest of a log behind the chunks.
//!
//! This file finds, reads and removes snapshots; [`writer`] makes them. What is in the chunks is the machine's business.

pub mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::{fmt, io};

use bytes::{Buf, Bytes};
use slotcast_base::id::{GroupId, MemberId};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::format::encoding::{Malformed, snapshot_meta};
use crate::format::stored::{decode_payload, encode_payload};
use crate::machine::{CutLost, InstallError, Staged, Stager};
use crate::runtime::types::{Entry, SnapshotMeta};
use crate::state::{GroupError, GroupOptions};
use crate::storage::records::{Records, Unreadable};
use crate::wal::disk::{Disk, SHORTAGE_PAUSE, is_shortage};

/// What a file begins with: the format and its version.
const MAGIC: &[u8] = b"slotcast snapshot 1\n";
/// Unfinished files of a member, with those that wait to be removed. Each may hold a thread while the disk hangs; more are refused.
const MAX_PARTS: usize = 4;

/// What the name of a file ends with ...
pub const SNAPSHOT: &str = ".snap";
/// ... that of one that is being written ...
pub const PART: &str = ".part";
/// ... and that of one whose member may never be started.
const HEIR: &str = ".heir";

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
                "{} is of no use to this node's replica, and is set aside",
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
            renamed.map_err(|error| self.failed(&file.name, error))?;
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

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use openraft::EntryPayload;
    use openraft::alias::CommittedLeaderIdOf;
    use parking_lot::Mutex;

    use super::*;
    use crate::format::encoding::log_id_of;
    use crate::machine::gathering;
    use crate::proposal::Proposal;
    use crate::runtime::types::{LogId, TypeConfig};
    use crate::storage::pulling::Pulling;
    use crate::storage::records::RECORD_HEAD;
    use crate::storage::snapshot_file::writer::Pace;
    use crate::wal::disk::Directory;
    use crate::workers::Workers;

    /// A directory of the test's own, gone with it.
    pub struct Scratch(pub PathBuf);

    impl Scratch {
        pub fn new() -> Scratch {
            static COUNT: AtomicUsize = AtomicUsize::new(0);
            let n = COUNT.fetch_add(1, Ordering::Relaxed);
            let path = std::env::temp_dir().join(format!("slotcast-snapshot-{}-{n}", std::process::id()));
            fs::create_dir_all(&path).unwrap();
            Scratch(path)
        }

        pub fn dir(&self) -> SnapshotDir {
            self.dir_of(77)
        }

        pub fn dir_of(&self, member: MemberId) -> SnapshotDir {
            let disk = Directory::open(&self.0.join("snapshots"), &self.0.join("aside/1")).unwrap();
            SnapshotDir::new(Arc::new(disk), 0xab, GroupId(3), member)
        }

        pub fn names(&self) -> Vec<String> {
            let listing = fs::read_dir(self.0.join("snapshots")).unwrap();
            listing.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
        }
    }

    impl Drop for Scratch {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    pub fn meta(index: u64) -> SnapshotMeta {
        let last_log_id = Some(LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(4), index));
        SnapshotMeta { last_log_id, ..SnapshotMeta::default() }
    }

    pub fn cut(chunks: &[&'static str]) -> Pulling {
        let chunks: Vec<_> = chunks.iter().map(|chunk| Ok(Bytes::from_static(chunk.as_bytes()))).collect();
        Pulling::new(Box::new(chunks.into_iter()), Workers::default())
    }

    /// What is loaded: the meta and the chunks.
    pub fn load(dir: &SnapshotDir) -> Result<(Option<SnapshotMeta>, Vec<Bytes>), SnapshotError> {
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
    async fn an_heir_is_nobody_until_it_is_started_and_has_the_rest_of_the_log() {
        let scratch = Scratch::new();
        let (former, heir) = (scratch.dir(), scratch.dir_of(1 << 60));
        let disk = Directory::open(&scratch.0.join("snapshots"), &std::env::temp_dir()).unwrap();
        former.save(&meta(5), cut(&["old"]), || Pace::Steady).await.unwrap();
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
        former.save(&meta(6), cut(&["new"]), || Pace::Steady).await.unwrap();
        for _ in 0..2 {
            let (loaded, behind) = heir.load(&mut *gathering(|_| Ok(()))()).unwrap().unwrap();
            assert_eq!((loaded, format!("{behind:?}")), (meta(5), format!("{rest:?}")));
            assert_eq!(scratch.names(), [format!("3-{}-5-00000000000000ab.snap", 1_u64 << 60)]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_was_shortened_lengthened_or_changed_anywhere_is_refused() {
        let scratch = Scratch::new();
        let dir = scratch.dir();
        dir.save(&meta(5), cut(&["some", "chunks"]), || Pace::Steady).await.unwrap();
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
        scratch.dir_of(78).save(&meta(5), cut(&["a"]), || Pace::Steady).await.unwrap();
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
