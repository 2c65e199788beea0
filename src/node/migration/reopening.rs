//! Prepares the new group of an [abandoned](slotcast_topology::abandonment) shard, which serves nobody until then.
//!
//! It gets one transfer, as in a migration: its own slots without keys, and the functions and loaded scripts of another shard, the
//! *donor*. The slots' versions begin at a random number, so that no `WATCH` takes a new key for the lost one.
//!
//! The donor's leader sends the transfer, or the shard's own leader if there is no donor. Two may try at once: the later attempt
//! replaces the earlier one, and the shard's log adopts at most one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::{GroupId, TransferId};
use slotcast_shard::Shard;
use slotcast_shard::migration::departure::Departure;
use slotcast_shard::migration::ownership::TransferState;
use slotcast_shard::migration::transfer::TransferStep;
use slotcast_topology::change::Change;
use slotcast_topology::view::View;
use slotcast_wire::slot::SLOTS;
use tokio::time::{Instant, sleep};

use crate::node::migration::steps::{ANSWER, FORGOTTEN, REOPENING};
use crate::node::migration::{Giver, PAUSE, STOPPING};

/// If no other shard has had a leader for so long, the new group does without a donor.
const DONOR_PATIENCE: Duration = Duration::from_secs(3);
/// Versions begin in this range: above those of most slots, and below those of the next database.
const FIRST_VERSIONS: std::ops::Range<u64> = 1 << 24..1 << 27;

impl Giver<'_> {
    /// Opens the closed shards that it is for this node to open, for ever.
    pub(super) async fn reopen_shards(&self) {
        let mut changed = self.cluster.changed();
        let mut without_donor = BTreeMap::new();
        loop {
            changed.mark_unchanged();
            let view = self.cluster.view().load_full();
            let topology = &view.topology;
            let closed =
                Vec::from_iter(topology.abandoned.keys().copied().filter(|id| topology.is_closed(*id)));
            let donors = if closed.is_empty() { BTreeSet::new() } else { donors(&view) };
            let donor = donors.iter().copied().find(|donor| view.leader(*donor).is_some());
            without_donor.retain(|shard, _| donor.is_none() && closed.contains(shard));
            for shard in &closed {
                let since = *without_donor.entry(*shard).or_insert_with(Instant::now);
                let source = match donor {
                    Some(donor) => view.serves(donor).then_some(donor),
                    None if !donors.is_empty() && since.elapsed() < DONOR_PATIENCE => None,
                    None => (view.leader(*shard) == Some(view.me)).then_some(*shard),
                };
                if let Some(source) = source
                    && let Err(why) = self.reopen(&view, *shard, source).await
                {
                    tracing::debug!("{shard} is not opened yet: {why}");
                }
            }
            if !closed.is_empty() {
                sleep(PAUSE).await;
            } else if changed.changed().await.is_err() {
                return;
            }
        }
    }

    async fn reopen(&self, view: &View, shard: GroupId, source: GroupId) -> Result<(), String> {
        let epoch = view.topology.abandoned.get(&shard).ok_or("it is open")?.epoch;
        let replica = self.hosted.shards.load().get(&source).cloned().ok_or("this node has no replica")?;
        match self.furnish(view, shard, replica).await {
            Ok(()) if source == shard => tracing::warn!(
                "{shard} begins without functions and scripts, as no other shard is served: load them again"
            ),
            Ok(()) => tracing::info!("{shard} begins with the functions and scripts of {source}"),
            // An earlier attempt has succeeded.
            Err(why) if why == FORGOTTEN => {}
            Err(why) => return Err(why),
        }
        self.cluster.propose(&Change::Reopen { shard, epoch }).await
    }

    async fn furnish(&self, view: &View, shard: GroupId, source: Arc<Shard>) -> Result<(), String> {
        let topology = &view.topology;
        let lot = source.history.drawn() ^ topology.epoch.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // The time orders attempts, whichever shards they come from.
        let id = TransferId { migration: REOPENING, term: self.hosted.clock.machine(), turn: lot };
        let first_version = (FIRST_VERSIONS.start + lot % (FIRST_VERSIONS.end - FIRST_VERSIONS.start)) as u32;
        let own = Vec::from_iter((0..SLOTS as u16).filter(|slot| topology.slots.owner(*slot) == Some(shard)));
        // Functions travel with a slot and stay if that is refused. So a first shard without slots refuses one.
        let adopts = !own.is_empty();
        let slots = if adopts { own } else { vec![0] };
        let gather = move || Departure::of_empty_slots(id, &slots, first_version, &source.keyspace);
        let mut departure = self.hosted.workers.call(gather).await.ok_or(STOPPING)?;
        let mut number = 0;
        while departure.waiting() > 0 {
            number = self.hand((shard, id), number, departure.pull()?).await?;
        }
        departure.check()?;
        let last =
            if adopts { TransferStep::Adopt { number, clock: 0, pieces: &[] } } else { TransferStep::Refuse };
        match self.tell(shard, id, &last, ANSWER).await? {
            TransferState::Ended(is_adopted) if is_adopted == adopts => Ok(()),
            standing => Err(format!("it has not adopted its slots ({standing:?})")),
        }
    }
}

/// The shards that have the cluster's functions and scripts.
fn donors(view: &View) -> BTreeSet<GroupId> {
    let topology = &view.topology;
    topology.slots.ranges().iter().map(|range| range.shard).filter(|id| !topology.is_closed(*id)).collect()
}
