//! What a member begins with that has been here before: the snapshot on disk, then the entries after it that are known
//! to be committed, then the rest of its log.
//!
//! openraft would apply committed entries again by itself, but only out of a log that is in memory as a whole; here
//! they are read run by run and only the end of them stays. With a million entries that takes a second, and so it has a
//! thread of its own: the event loop carries the members that are back already, and the answers by which other nodes
//! know that this one lives.

use std::fmt;
use std::io;

use bytes::Bytes;
use openraft::vote::RaftLeaderId;

use crate::format::stored::{decode_payload, proposal_in};
use crate::halt::Halt;
use crate::machine::TooNew;
use crate::recovery::era::term_of;
use crate::recovery::heir::first_vote;
use crate::runtime::types::{Entry, LogId, Vote};
use crate::state::GroupError;
use crate::storage::applier::Applier;
use crate::storage::log_store::LogStore;
use crate::storage::memory_log::Log;
use crate::storage::snapshot_file::SnapshotError;
use crate::wal::Key;
use crate::wal::disk::is_shortage;
use crate::wal::log::Wal;
use crate::wal::record::{Kind, Record};
use crate::wal::scan::Found;

/// Applied entries that stay in memory, about; a follower that lacks more gets them from the files. To keep many would take as
/// long as to apply them, if they are short.
const KEPT_ENTRIES: u64 = 1 << 10;
/// And their bytes, at most: the node's budget for logs is not divided yet.
const KEPT_BYTES: usize = 256 << 10;

/// Why a member cannot go on where it stopped.
#[derive(Debug)]
pub enum RestoreError {
    /// Its snapshot is of no use.
    Snapshot(SnapshotError),
    /// The log begins after where the snapshot ends.
    Hole {
        /// Where the snapshot ends.
        snapshot: Option<u64>,
    },
    /// An entry is missing between others.
    Gap(io::Error),
    /// An entry cannot be read.
    Unreadable(io::Error),
    /// An entry that it cannot apply: it may go on later.
    Halted(Halt),
}

impl RestoreError {
    /// The error, if the files may be intact and only could not be read this time.
    pub fn disk_error(&self) -> Option<&io::Error> {
        match self {
            RestoreError::Unreadable(error) | RestoreError::Snapshot(SnapshotError::Io(_, error)) => {
                Some(error)
            }
            _ => None,
        }
    }
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreError::Snapshot(error) => error.fmt(f),
            RestoreError::Hole { snapshot: None } => {
                f.write_str("its log begins after a snapshot, and there is none on disk")
            }
            RestoreError::Hole { snapshot: Some(index) } => {
                write!(f, "its log begins after entry {index}, where its snapshot on disk ends")
            }
            RestoreError::Gap(error) => error.fmt(f),
            RestoreError::Unreadable(error) => write!(f, "its log cannot be read: {error}"),
            RestoreError::Halted(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for RestoreError {}

impl From<RestoreError> for GroupError {
    fn from(error: RestoreError) -> GroupError {
        match error {
            RestoreError::Halted(why) => GroupError::Halted(why),
            error if error.disk_error().is_some_and(is_shortage) => {
                GroupError::Unavailable(error.to_string())
            }
            error => GroupError::Stopped(error.to_string()),
        }
    }
}

impl From<SnapshotError> for RestoreError {
    fn from(error: SnapshotError) -> RestoreError {
        match error {
            // It is what was written, by its checksums; who has written it is another version.
            SnapshotError::Unfit(path, _) => too_new(format!("a snapshot ({path})")),
            error => RestoreError::Snapshot(error),
        }
    }
}

/// Brings `applier`, which holds the snapshot, up to the last entry known to be committed; the log from the snapshot on.
/// `rest`: entries that belong to the snapshot. Blocking.
pub fn restore(
    (applier, rest): (&mut Applier, Vec<Entry>),
    (wal, key): (Wal, Key),
    found: &Found,
) -> Result<LogStore, RestoreError> {
    rest.into_iter().try_for_each(|entry| applier.apply(entry)).map_err(RestoreError::Halted)?;
    let snapshot = applier.applied();
    if !found.follows(snapshot.map(|id| id.index)) {
        return Err(RestoreError::Hole { snapshot: snapshot.map(|id| id.index) });
    }
    let vote = |(term, member, committed)| Vote { leader_id: RaftLeaderId::new(term, member), committed };
    let begins = snapshot.filter(|_| applier.is_alone(key.1)).map(first_vote);
    let vote = found.vote.map(vote).or(begins);
    let mut log = Log::after(vote, snapshot);
    // A log that disagrees with the snapshot was about to be given up for it.
    let disagrees = |id: LogId| found.entries.term_of(id.index).is_some_and(|term| term != term_of(&id));
    let given_up = snapshot.is_some_and(disagrees);
    if let Some(id) = snapshot.filter(|_| given_up) {
        // Or the next process would give up what is appended from now on along with it.
        let records =
            [Kind::Truncate, Kind::Purge].map(|kind| Record::new(kind, key, term_of(&id), id.index));
        wal.append(records, Box::new(drop));
    }
    let begin = snapshot.map_or(0, |id| id.index + 1);
    let uncommitted = found.committed.map_or(0, |(_, index)| index + 1);
    let mut reader = wal.reader();
    for run in found.entries.runs().filter(|run| !given_up && run.end() > begin) {
        let bodies = reader.read(run).map_err(RestoreError::Unreadable)?;
        let first = run.first.max(begin);
        let bodies = &bodies[(first - run.first) as usize..];
        let committed = bodies.len().min(uncommitted.saturating_sub(first) as usize);
        apply(applier, (run.term, first), &bodies[..committed])?;
        if run.end() + KEPT_ENTRIES <= uncommitted {
            log.skip_to(applier.applied());
            continue;
        }
        for (index, body) in (first..).zip(bodies) {
            log.push(decode(run.term, index, body)?).map_err(RestoreError::Gap)?;
        }
        log.shrink(KEPT_BYTES, applier.applied().map_or(0, |id| id.index));
    }
    log.committed = applier.applied();
    if let Some(last) = log.last() {
        let (group, applied) = (key.0, log.committed.map_or(0, |id| id.index));
        tracing::info!(
            "{group}: this node's replica comes back with its log up to {}, of which {applied} are applied",
            last.index
        );
    }
    Ok(LogStore::durable(log, wal, key))
}

/// Applies committed entries of one term; proposals that follow each other, together.
fn apply(
    applier: &mut Applier,
    (term, mut index): (u64, u64),
    mut bodies: &[&[u8]],
) -> Result<(), RestoreError> {
    while let Some(body) = bodies.first() {
        let proposals: Vec<&[u8]> = bodies.iter().map_while(|body| proposal_in(body)).collect();
        let applied = match proposals.is_empty() {
            true => applier.apply(decode(term, index, body)?),
            false => applier.replay(index, term, &proposals),
        };
        applied.map_err(RestoreError::Halted)?;
        let taken = proposals.len().max(1);
        (index, bodies) = (index + taken as u64, &bodies[taken..]);
    }
    Ok(())
}

fn too_new(what: String) -> RestoreError {
    RestoreError::Halted(Halt::TooNew(TooNew(what)))
}

fn decode(term: u64, index: u64, body: &[u8]) -> Result<Entry, RestoreError> {
    // Its checksum was right, so it is what somebody wrote.
    let unknown = |error| too_new(format!("an entry of an unknown form ({error})"));
    decode_payload(term, index, Bytes::copy_from_slice(body)).map_err(unknown)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use openraft::EntryPayload;
    use slotcast_base::id::GroupId;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::format::encoding::log_id_of;
    use crate::format::wire::{BLANK, NORMAL};
    use crate::machine::{Cut, Local, Machine, Stager, gathering};
    use crate::storage::kept::Kept;
    use crate::storage::memory_log::entry_bytes;
    use crate::wal::recovery::{WalOptions, open};
    use crate::wal::simulated::SimulatedDisk;
    use crate::wal::trust::{Boot, Sync};

    const KEY: Key = (GroupId(1), 11);

    struct Stateless;

    impl Machine for Stateless {
        fn apply(&mut self, _: u64, _: u64, _: &Bytes, _: Option<Local>) -> Result<(), TooNew> {
            Ok(())
        }

        fn snapshot(&mut self) -> Option<Cut> {
            None
        }

        fn stager(&self) -> Stager {
            gathering(|_| Ok(()))
        }
    }

    /// Starts with a state up to entry 5 of term 2.
    fn restored(disk: &SimulatedDisk) -> Result<(Wal, LogStore), RestoreError> {
        let (disk, boot) = (Arc::new(disk.clone()), Some(Boot(1)));
        let options = WalOptions { disk, sync: Sync::Background, boot, draw: 1, sizes: Default::default() };
        let (wal, _, mut past) = open(options).unwrap();
        let kept = Arc::new(Kept::new(None, None, Arc::new(Semaphore::new(1))));
        let (mut applier, _) =
            Applier::open(Box::new(Stateless), &kept, Arc::default(), (KEY.0, Arc::default()))?;
        let state = vec![Entry { log_id: log_id_of(2, 5), payload: EntryPayload::Blank }];
        let found = past.members.remove(&KEY).unwrap_or_default();
        let log = restore((&mut applier, state), (wal.clone(), KEY), &found)?;
        Ok((wal, log))
    }

    /// The same, then appends an entry of this form. Where the log ended before that.
    fn start(
        disk: &SimulatedDisk,
        (term, index, form): (u64, u64, u8),
    ) -> Result<Option<LogId>, RestoreError> {
        let (wal, log) = restored(disk)?;
        wal.append(
            [Record { body: [&[form], &[]], ..Record::new(Kind::Append, KEY, term, index) }],
            Box::new(drop),
        );
        Ok(log.last())
    }

    #[test]
    fn what_follows_a_log_that_was_given_up_for_a_snapshot_is_kept() {
        let disk = SimulatedDisk::default();
        let ends = [(1, 5, BLANK), (2, 6, BLANK), (2, 7, BLANK)].map(|entry| start(&disk, entry).unwrap());
        assert_eq!(ends, [5, 5, 6].map(|index| Some(log_id_of(2, index))));
    }

    #[test]
    fn of_a_long_log_the_end_stays_and_all_that_is_not_committed() {
        let disk = SimulatedDisk::default();
        let (committed, last) = (60 * KEPT_ENTRIES, 60 * KEPT_ENTRIES + 10);
        let entry = |index| {
            let form: &[u8] = if index % 1000 == 0 { &[BLANK] } else { &[NORMAL] };
            Record { body: [form, &[]], ..Record::new(Kind::Append, KEY, 2, index) }
        };
        let records = (6..=last).map(entry).chain([Record::new(Kind::Committed, KEY, 2, committed)]);
        restored(&disk).unwrap().0.append(records, Box::new(drop));
        let (_, log) = restored(&disk).unwrap();
        assert_eq!((log.committed(), log.last()), (Some(log_id_of(2, committed)), Some(log_id_of(2, last))));
        let kept = (log.bytes() / entry_bytes(&decode(2, 6, &[BLANK]).unwrap())) as u64;
        assert!((KEPT_ENTRIES..KEPT_ENTRIES + 2000).contains(&kept), "{kept}");
        assert_eq!(
            log.fit(usize::MAX, committed, [].into_iter()).trim().purge,
            None,
            "the others can be read back"
        );
    }

    #[test]
    fn an_entry_of_an_unknown_form_waits_for_an_upgrade() {
        let disk = SimulatedDisk::default();
        start(&disk, (2, 6, u8::MAX)).unwrap();
        assert!(matches!(start(&disk, (2, 7, BLANK)), Err(RestoreError::Halted(_))));
    }
}
