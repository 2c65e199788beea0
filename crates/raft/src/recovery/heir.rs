//! Going on without the others: what a member has becomes the beginning of another one, its *heir*, that is its group's only
//! member.
//!
//! It is a snapshot like any other, but for the members it names and for the end of the log, which it has behind it: what of
//! that was committed, nobody is left to say. Whoever starts the heir applies all of it, votes for itself and leads, in another
//! era (`raft/recovery/era`): what the group has acknowledged and this member has not heard of is lost, and everybody sees that. The
//! former members go on among themselves if they can, and reach the heir no more, since nobody has its id there.
//!
//! Deliberately unknown here: who decides that, and that nobody decides it twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use slotcast_base::id::{GroupId, MemberId};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::group::Group;
use crate::recovery::era::{next_era, term_of};
use crate::runtime::types::{Entry, LogId, Membership, StoredMembership, Vote};
use crate::state::GroupError;
use crate::storage::attempts::Demand;
use crate::storage::snapshot_file::{SnapshotDir, remove_heirs};
use crate::wal::disk::Disk;

/// Nobody: member ids begin at 1.
const NOBODY: MemberId = 0;

/// How much an heir would lack, as far as the member knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lack {
    /// The last entry it would have.
    pub last: u64,
    /// That entry's term.
    pub term: u64,
    /// Entries the leader has told of that are not here.
    pub entries: u64,
    /// How long ago the state was as new as the leader's; none: it never was, since this member runs.
    pub age: Option<Duration>,
}

impl Group {
    /// For how long nobody has led the group with a majority behind it, as far as is known here. One that is left of a majority
    /// goes on calling itself the leader, and means nothing.
    pub fn headless_for(&self) -> Duration {
        let led_at = self.0.lease.until().max(Some(self.0.inbox.freshness.led_at()));
        led_at.map_or(Duration::ZERO, |at| Instant::now().saturating_duration_since(at))
    }

    /// What an heir of this member would lack.
    pub fn lack(&self) -> Lack {
        let (term, last) = self.0.log.last().map_or((0, 0), |id| (term_of(&id), id.index));
        let entries = self.0.inbox.freshness.reached().saturating_sub(last);
        let age = self.as_of().map(|as_of| Instant::now().saturating_duration_since(as_of));
        Lack { last, term, entries, age }
    }

    /// Writes the beginning of an heir in this `cluster` to the disk. This member goes on as if nothing had happened.
    pub async fn bequeath(&self, cluster: u64, heir: MemberId) -> Result<(), GroupError> {
        Demand::Awaited.attempt(0, |patience| self.write_heir(cluster, heir, patience)).await
    }

    async fn write_heir(&self, cluster: u64, heir: MemberId, patience: Duration) -> Result<(), GroupError> {
        let options = &self.0.options;
        let Some(disk) = options.snapshots.clone() else {
            return Err(GroupError::Refused("this node keeps nothing on disk (durability memory)".into()));
        };
        // A restart that finds the heir's file has to find the topology that names it.
        if let Some((wal, _)) = self.0.log.behind_it() {
            wal.flush().await.map_err(|error| GroupError::Unavailable(error.to_string()))?;
        }
        let (mut meta, cut) = self.0.cut(patience).await?;
        let rest: Vec<_> = self.0.log.after(meta.last_log_id).into_iter().map(without_members).collect();
        if rest
            .first()
            .is_some_and(|entry| entry.log_id.index != meta.last_log_id.map_or(0, |id| id.index + 1))
        {
            return Err(GroupError::Unavailable("entries are still being applied".into()));
        }
        let members = BTreeMap::from([(heir, options.me.clone())]);
        let alone = Membership::new(vec![BTreeSet::from([heir])], members);
        let alone = alone.map_err(|error| GroupError::Refused(error.to_string()))?;
        meta.last_membership = StoredMembership::new(meta.last_log_id, alone);
        Ok(SnapshotDir::new(disk, cluster, options.group, heir).found(&meta, cut, rest).await?)
    }
}

/// Lets go of heirs that are not to be.
pub async fn disinherit(snapshots: Option<&Arc<dyn Disk>>, heirs: &BTreeMap<GroupId, MemberId>) {
    let (Some(disk), heirs) = (snapshots.cloned(), heirs.clone()) else { return };
    let blocks = disk.blocks();
    let remove = move || remove_heirs(&*disk, &heirs);
    let removed = match blocks {
        true => spawn_blocking(remove).await.unwrap_or_else(|error| Err(error.into())),
        false => remove(),
    };
    if let Err(error) = removed {
        tracing::warn!("the files of an abandoned recovery stay on the disk until the next start: {error}");
    }
}

/// Who else was to be a member means nothing any more.
fn without_members(entry: Entry) -> Entry {
    match entry.payload {
        EntryPayload::Membership(_) => Entry { payload: EntryPayload::Blank, ..entry },
        _ => entry,
    }
}

/// The vote of a member that is its group's only one by its snapshot, and has none on the disk: so it is an heir that has not
/// been started yet. Nobody of the former members has reached this term.
pub fn first_vote(snapshot: LogId) -> Vote {
    Vote::new(next_era(term_of(&snapshot)), NOBODY)
}
