//! Reads what is intact of a node's files, for an operator who has no other copy. It changes nothing, and what it finds never
//! becomes a member again: a state with entries missing must not pass for the one that others have.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use slotcast_base::id::GroupId;

use crate::format::stored::proposal_in;
use crate::machine::{InstallError, Machine};
use crate::recovery::abandoned::segment_of;
use crate::recovery::era::term_of;
use crate::runtime::types::Entry;
use crate::storage::snapshot_file::{SnapshotDir, members};
use crate::wal::Key;
use crate::wal::disk::Disk;
use crate::wal::record::{HEAD, Kind, Record};
use crate::wal::segment::{HEADER, Header};

/// A snapshot that is cut off within a value is tried with up to so many chunks less.
const MAX_DROPPED: usize = 8;

/// What there was of one group.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// What is wrong with its snapshot, of which the part before the damage was taken.
    pub snapshot: Option<String>,
    /// Entries that are missing between the snapshot and the last one found.
    pub missing: u64,
    /// Why the entries from some point on were left out.
    pub stopped: Option<String>,
}

/// Where an entry's body is.
struct Place {
    term: u64,
    /// Which of the log's files.
    segment: usize,
    at: u64,
    length: usize,
}

/// Members' entries by index.
type Logs = BTreeMap<Key, BTreeMap<u64, Place>>;

/// Brings the last member of each shard into a machine out of `make`: its snapshot, then every intact entry behind that. Gives
/// what is known to be missing, and how many places of the log are damaged.
pub fn salvage(
    wal: &dyn Disk,
    snapshots: &Arc<dyn Disk>,
    mut make: impl FnMut(GroupId) -> Box<dyn Machine>,
) -> io::Result<(BTreeMap<GroupId, Salvaged>, usize)> {
    let mut segments = wal.list()?;
    segments.retain(|name| segment_of(name).is_some());
    segments.sort_unstable();
    let (mut logs, mut damaged) = (Logs::new(), 0);
    for (segment, name) in segments.iter().enumerate() {
        damaged += read_segment(&mut logs, segment, &wal.open(name)?.read()?);
    }
    let mut keys: Vec<Key> = logs.keys().copied().chain(members(&**snapshots)?).collect();
    keys.sort_unstable();
    let last: BTreeMap<_, _> = keys.into_iter().filter(|(group, _)| *group != GroupId::META).collect();
    let mut all = BTreeMap::new();
    for (group, member) in last {
        let (mut machine, mut found) = (make(group), Salvaged::default());
        let dir = SnapshotDir::new(snapshots.clone(), 0, group, member);
        let mut next = take_snapshot(&dir, &mut *machine, &mut found)?;
        if found.snapshot.is_some() {
            machine.note_gap(0);
        }
        for (index, place) in logs.remove(&(group, member)).unwrap_or_default().split_off(&next) {
            if index > next {
                machine.note_gap(index - next);
            }
            found.missing += index - std::mem::replace(&mut next, index + 1);
            let body = wal.open(&segments[place.segment])?.read_at(place.at, place.length)?;
            let Some(proposal) = proposal_in(&body) else { continue };
            if let Err(why) = machine.apply(index, place.term, &Bytes::copy_from_slice(proposal), None) {
                found.stopped = Some(why.to_string());
                break;
            }
        }
        all.insert(group, found);
    }
    Ok((all, damaged))
}

/// Takes the intact records, and looks for the next one behind each damaged place; how many of those there are.
fn read_segment(logs: &mut Logs, segment: usize, bytes: &[u8]) -> usize {
    let first = || Record::peek(bytes.get(HEADER..)?).map(|(mark, ..)| mark);
    let Some(mark) = Header::parse(bytes).map(|header| header.mark()).or_else(first) else { return 1 };
    let (mut at, mut damaged, mut is_within_damage) = (HEADER, 0, false);
    while let Some(rest) = bytes.get(at..).filter(|rest| !rest.is_empty()) {
        let Some(record) = Record::parse(mark, rest) else {
            // Zeros are room that was never written to.
            damaged += usize::from(!is_within_damage && rest[0] != 0);
            is_within_damage |= rest[0] != 0;
            at += 1;
            continue;
        };
        let Record { kind, key, term, index, body } = record;
        match kind {
            Kind::Cleared => logs.clear(),
            Kind::Forget => drop(logs.remove(&key)),
            Kind::Truncate => logs.get_mut(&key).into_iter().for_each(|log| drop(log.split_off(&index))),
            Kind::Append => {
                let log = logs.entry(key).or_default();
                if log.last_key_value().is_some_and(|(last, _)| *last >= index) {
                    log.split_off(&index);
                }
                log.insert(index, Place { term, segment, at: (at + HEAD) as u64, length: body[1].len() });
            }
            _ => {}
        }
        (at, is_within_damage) = (at + record.size(), false);
    }
    damaged
}

/// Installs the newest snapshot as far as it is intact; the index of the first entry behind it.
fn take_snapshot(dir: &SnapshotDir, machine: &mut dyn Machine, found: &mut Salvaged) -> io::Result<u64> {
    let Some(file) = dir.newest().map_err(io::Error::other)? else { return Ok(0) };
    let mut next = file.index.map_or(0, |index| index + 1);
    let mut most = usize::MAX;
    for _ in 0..=MAX_DROPPED {
        let (mut staged, mut taken) = (machine.stager()(), 0);
        let read = dir.read(&file.name, |chunk| {
            if taken == most {
                return Err(InstallError("the rest is left out".into()));
            }
            staged.take(chunk).inspect(|()| taken += 1)
        });
        let installed = staged.install();
        match read {
            Ok((_, rest)) if installed.is_ok() => {
                next += rest.len() as u64;
                found.stopped = rest.into_iter().try_for_each(|entry| apply(machine, entry)).err();
                break;
            }
            Ok(_) => found.snapshot = installed.as_ref().err().map(ToString::to_string),
            Err(error) => drop(found.snapshot.get_or_insert(error.to_string())),
        }
        if installed.is_ok() || taken == 0 {
            break;
        }
        most = taken - 1;
    }
    Ok(next)
}

fn apply(machine: &mut dyn Machine, entry: Entry) -> Result<(), String> {
    let EntryPayload::Normal(proposal) = entry.payload else { return Ok(()) };
    let applied = machine.apply(entry.log_id.index, term_of(&entry.log_id), &proposal.bytes, None);
    applied.map_err(|why| why.to_string())
}
