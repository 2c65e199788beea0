//! Writes snapshots when the members' states have shrunk, so that a start needs the memory of today's states and the old files go.
//!
//! The node is judged as a whole: its members start side by side, and share the log's files. [`slotcast_base::shrinkage`] has the rule.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use slotcast_base::chores::Haste;
use slotcast_base::shrinkage::{Need, Settling};
use slotcast_net::bus::Bus;
use tokio::time::sleep_until;

use crate::group::Group;
use crate::member::inside::{Inside, Members};
use crate::storage::attempts::Demand;
use crate::storage::saving::save_in_turn;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(500);

/// Keeps the files in step with the states, for ever.
pub(crate) async fn watch(bus: Bus, members: Arc<Members>) {
    let mut settling = Settling::default();
    loop {
        sleep_until(bus.tick(LOOK)).await;
        let members: Vec<_> = members.read().values().cloned().collect();
        let need = need_of_all(&members);
        if settling.is_due(need, bus.begun().elapsed().as_millis() as u64) && has_room(&members) {
            settling.note_attempt();
            compact(members, need, Demand::Background).await;
        }
    }
}

/// For a node that is about to stop: if the states of its members have shrunk, writes their snapshots at once and unpaced.
pub async fn save_if_shrunk(groups: &[Group]) {
    let members: Vec<_> = groups.iter().map(|group| group.0.clone()).collect();
    let need = need_of_all(&members);
    if need.has_shrunk() && has_room(&members) {
        for member in &members {
            member.kept.is_hurried.store(true, Ordering::Relaxed);
        }
        compact(members, need, Demand::Awaited).await;
    }
}

fn need_of_all(members: &[Arc<Inside>]) -> Need {
    members.iter().filter(|member| member.has_state()).map(|member| member.kept.need()).sum()
}

/// Short of room, `raft/space` decides which snapshots are written.
fn has_room(members: &[Arc<Inside>]) -> bool {
    members.iter().all(|member| member.kept.budget.allows_snapshots())
}

async fn compact(mut members: Vec<Arc<Inside>>, need: Need, demand: Demand) {
    let Some((wal, _)) = members.iter().find_map(|member| member.log.behind_it()) else { return };
    tracing::info!(
        "the keys have shrunk from {} to {} MB: writing snapshots",
        need.at_start >> 20,
        need.data.current >> 20
    );
    let _haste = Haste::begin();
    // First, so that the snapshots cover all of that file.
    if let Err(error) = wal.end_segment().await {
        tracing::debug!(%error, "the log's last file stays");
    }
    members.sort_by_cached_key(|member| Reverse(member.kept.need().excess()));
    let saves_all = frees_more_than_it_writes(&members);
    for member in members {
        // Before the decision: the snapshot that has the turn may do all that is needed.
        let Ok(turn) = member.saving.acquire().await else { return };
        let is_wanted = member.kept.need().contributes() || saves_all && member.has_unsaved_entries();
        // The snapshots before this one may have used the room up.
        if is_wanted && member.has_state() && member.kept.budget.allows_snapshots() {
            save_in_turn(&member, held_log(&member), demand, turn).await;
        }
        member.release_covered();
    }
}

/// Whether the members that have not shrunk are worth saving too. They share the log, so it goes only if all of them are saved.
fn frees_more_than_it_writes(members: &[Arc<Inside>]) -> bool {
    let mut freed = 0;
    let mut written = 0;
    for member in members {
        if member.has_state() && member.has_unsaved_entries() && !member.kept.need().contributes() {
            freed = held_log(member).max(freed);
            written += member.kept.newest_bytes();
        }
    }
    freed > written
}

/// Bytes of the node's log that stay because the member's newest snapshot does not cover them.
fn held_log(member: &Inside) -> u64 {
    let uncovered = member.kept.newest().map_or(0, |covered| covered + 1);
    member.log.behind_it().map_or(0, |(wal, key)| wal.since(key, uncovered))
}
