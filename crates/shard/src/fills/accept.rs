//! Whether a leader may acknowledge a SET before it is replicated.

#[cfg(feature = "broken")]
use slotcast_base::broken::{Rule, breaks};
use slotcast_base::version;
use slotcast_keyspace::effect::Nobody;
use slotcast_keyspace::locked::{Locked, Needs};
use slotcast_wire::slot::SLOTS;
use tokio::time::Instant;

use crate::Shard;
use crate::fills::backlog::{BatchId, Fill};
use crate::fills::pending_writes::KeyHash;

impl Shard {
    /// Takes a request that sets `key` and cannot fail; the caller then acknowledges it. `None`: it has to wait for a quorum.
    pub fn fill(&self, slot: u16, key: &[u8], request: &[u8]) -> Option<BatchId> {
        let proposer = self.lend_proposer();
        let proposer = proposer.as_ref().filter(|_| self.history.outdated().is_none())?;
        // The next leader has to fence it off, and knows only the databases that the log has shown it.
        if proposer.version() < version::EARLY_FILLS
            || self.keyspace.number > 0 && self.keyspace.usage().keys == 0
        {
            return None;
        }
        // Held to the end, so a write that is no longer pending was applied before the look at the key.
        let mut locked = Locked::new(&self.keyspace, &Needs::Slot(slot), 0, 0, &Nobody);
        // Not the clock's time: a key that has expired only by that may be alive for the next leader.
        locked.set_now(self.stamp.applied().millis());
        let is_absent = locked.is_absent(key);
        #[cfg(feature = "broken")]
        let is_absent = is_absent || breaks(Rule::FillOverwrites);
        if !is_absent {
            return None;
        }
        let (key, mut backlog) = (KeyHash::of(key), self.fills.lock());
        let is_written = proposer.pending_writes().may_write(key) || backlog.has(key);
        #[cfg(feature = "broken")]
        let is_written = is_written && !breaks(Rule::FillBehindWrite);
        // In this order: a migration's freeze or a hold is a pending write until it has taken the slot.
        if is_written || !self.admits(slot) || self.keyspace.reserved.has(slot) {
            return None;
        }
        // The same holds for IMPORT BEGIN.
        if self.keyspace.import.is_active() {
            return None;
        }
        let now = Instant::now();
        let is_leased = proposer.lease().is_valid(now);
        #[cfg(feature = "broken")]
        let is_leased = is_leased || breaks(Rule::FillWithoutLease);
        if !is_leased {
            return None;
        }
        let fill = Fill { key, selection: self.selection(), request, term: proposer.lease().term(), now };
        let added = backlog.add(&fill, || proposer.group().pledge())?;
        drop((backlog, locked));
        proposer.schedule_fills(added);
        Some(added.batch)
    }

    /// Applies a [fence](crate::fills::fence) to this database.
    pub(crate) fn fence(&self) {
        #[cfg(feature = "broken")]
        if breaks(Rule::FillUnfenced) {
            return;
        }
        for slot in (0..SLOTS as u16).filter(|slot| self.ownership.serves(*slot)) {
            Locked::new(&self.keyspace, &Needs::Slot(slot), 0, 0, &Nobody).renew_absence(slot);
        }
    }

    /// Has a batch of fills proposed now, and waits until it and all before it are applied or lost.
    pub async fn settle_fills(&self, batch: BatchId) {
        if let Some(proposer) = self.proposer() {
            proposer.hurry_fills(batch);
        }
        self.fills.until_settled(batch).await;
    }
}
