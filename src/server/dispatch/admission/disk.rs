//! What a write meets when disk space is short. Only a shard's leader asks: one follower's small volume stops no write.

use slotcast_command::error::CommandError;
use slotcast_command::table;
use slotcast_raft::space::budget::{Admission, DiskBudget};
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use tokio::time::Instant;

use crate::server::Server;
use crate::server::dispatch::admission::intake::{Intake, amplifies};
use crate::server::dispatch::step::{Obstacle, Refusal};
use crate::server::dispatch::turn::Turn;

/// It begins as the error at `maxmemory` does, because a client can do the same about both.
const OUT_OF_DISK: CommandError = CommandError::text(
    "OOM command not allowed when the disk is nearly full. Remove keys, or make room below 'dir'.",
);

/// Whether an encoded request [amplifies], by its name alone.
pub(crate) fn may_amplify(encoded: &[u8]) -> bool {
    let name = encoded.split(|byte| *byte == b'\n').nth(2);
    name.and_then(|name| table::find(name.trim_ascii_end())).is_some_and(amplifies)
}

impl Server {
    /// The disk's budget, if writes have to ask it.
    #[inline]
    pub(crate) fn limited_disk(&self) -> Option<&DiskBudget> {
        self.budget.disk.get().map(|disk| &**disk).filter(|disk| disk.is_limited())
    }

    /// Asks for so many bytes of a shard's log.
    pub(crate) fn take_disk_room(&self, shard: &Shard, bytes: u64) -> Admission {
        let disk = self.limited_disk().filter(|_| self.context.leads(shard.id));
        disk.map_or(Admission::Granted, |disk| disk.admit(shard.id, bytes, Instant::now))
    }
}

/// Admits requests that execute as one, and may add data.
#[inline]
pub fn admit_to_disk(
    turn: &Turn<'_>,
    session: &Session,
    intake: &Intake,
    shard: &Shard,
    requests: &[Resolved<'_>],
) -> Result<(), Refusal> {
    if turn.server.limited_disk().is_none() {
        return Ok(());
    }
    let mut bytes = 0_u64;
    // A queued request is counted at EXEC.
    for &(command, args) in requests.iter().filter(|_| !session.transaction.is_open()) {
        let stored = if amplifies(command) { intake.amplified(turn, shard, command, args) } else { 0 };
        bytes = bytes.saturating_add(stored.max(args.iter().map(<[u8]>::len).sum::<usize>() as u64));
    }
    match turn.server.take_disk_room(shard, bytes) {
        Admission::Granted => Ok(()),
        Admission::Deferred => Err(Refusal::Passing(Obstacle::Room)),
        Admission::Refused => Err(Refusal::Lasting(OUT_OF_DISK)),
    }
}
