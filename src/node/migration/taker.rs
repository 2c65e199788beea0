//! The target shard's side of a migration: checks the steps that come, and brings them into its log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, read_u32};
use slotcast_base::id::{GroupId, NodeId, TransferId};
use slotcast_config::Config;
use slotcast_config::setting::EvictionPolicy;
use slotcast_shard::Shard;
use slotcast_shard::migration::ownership::TransferState;
use slotcast_shard::migration::transfer::{Piece, TransferStep, read_step};
use slotcast_topology::Topology;
use slotcast_topology::view::View;

use crate::node::hosted::Hosted;
use crate::node::migration::reconciliation::reconcile;
use crate::node::migration::steps::{ANSWER, FORGOTTEN, IMPORTING, REOPENING, STEP_BYTES, submit};
use crate::server::memory::budget::{Fill, Replicas};

/// A shard has a second more than [`ANSWER`] for so many bytes of a step: one slot may be long.
const BYTES_A_SECOND: usize = 8 << 20;

/// The node that leads the shard which is to have the slots.
pub struct Taker {
    hosted: Hosted,
    pub view: Arc<ArcSwap<View>>,
    config: Arc<Config>,
    /// Steps whose beginning is here, by who brings them, and for which shard.
    coming: Mutex<BTreeMap<(NodeId, GroupId), Vec<u8>>>,
}

impl Taker {
    pub fn new(hosted: Hosted, view: Arc<ArcSwap<View>>, config: Arc<Config>) -> Taker {
        Taker { hosted, view, config, coming: Mutex::default() }
    }

    /// Takes a step, or a part of a long one, and has it applied.
    pub async fn take(&self, from: NodeId, body: &[u8]) -> Result<TransferState, String> {
        let Some((shard, units)) = self.whole(from, body)? else { return Ok(TransferState::Unheard) };
        // Unit, length, transfer.
        let (id, step) = units.get(5..).and_then(|step| read_step(step).ok()).ok_or("it is no step")?;
        let shard = self.hosted.shards.load().get(&shard).cloned().ok_or("this node has no replica")?;
        check_expected(&self.view.load().topology, shard.id, id, &step)?;
        if shard.ownership.standing(id) == TransferState::Unheard {
            reconcile(&shard, &self.view.load_full().topology).await?;
            if comes_again(&shard, id, &step) {
                return Err(FORGOTTEN.into());
            }
        }
        if shard.keyspace.import.is_active() && !matches!(step, TransferStep::Refuse) {
            return Err(IMPORTING.into());
        }
        if shard.due_shift().is_some() && !matches!(step, TransferStep::Refuse) {
            return Err(format!("the time of {} is about to be put right", shard.id));
        }
        if !self.has_room(shard.id, id, units.len()) {
            return Err(format!("{} has no room for them (maxmemory)", shard.id));
        }
        let limit = ANSWER + time_for(units.len());
        submit(&self.hosted.workers, &shard, units, limit).await?;
        Ok(shard.ownership.standing(id))
    }

    /// Whether the target shard's nodes may grow by so many bytes. Where keys may go when memory is short, they do.
    fn has_room(&self, target: GroupId, id: TransferId, bytes: usize) -> bool {
        let live = self.config.live();
        // An abandoned shard gets no keys with its slots, and stays closed until it has them.
        if id.migration == REOPENING
            || bytes < STEP_BYTES / 2
            || live.maxmemory_policy != EvictionPolicy::NoEviction
        {
            return true;
        }
        let bytes = bytes as u64;
        let shards = self.hosted.shards.load();
        let held: u64 = shards.values().map(|shard| shard.keyspace.total_bytes()).sum();
        let view = self.view.load();
        let migration = view.topology.migrations.open.iter().find(|open| open.id == id.migration);
        let gains =
            |fill: &Fill<'_>| fill.holds(target) && !migration.is_some_and(|open| fill.holds(open.from));
        let fits =
            |fill: Fill<'_>| fill.used.saturating_add(fill.measure(target).to_peer(bytes)) <= fill.limit;
        let replicas = Replicas { shards: &shards, view: Some(&view), budget: &self.hosted.budget };
        let peers = replicas.budget.peers.load();
        // A node with both shards has the keys twice only for a moment. Full nodes could otherwise never add or merge shards.
        let has_them = migration.is_some_and(|open| open.is_arranged && shards.contains_key(&open.from));
        (has_them || live.maxmemory == 0 || held + bytes <= live.maxmemory)
            && replicas.fills(0, &peers).filter(gains).all(fits)
    }

    #[allow(clippy::type_complexity)]
    fn whole(&self, from: NodeId, mut body: &[u8]) -> Result<Option<(GroupId, Vec<u8>)>, String> {
        let mut next = || read_u32(&mut body).map_err(|Malformed| "it is too short".to_owned());
        let (shard, offset, length) = (GroupId(next()?), next()? as usize, next()? as usize);
        let mut coming = self.coming.lock();
        let so_far = coming.entry((from, shard)).or_default();
        if offset == 0 {
            *so_far = Vec::new();
            // At once, because growing would copy it.
            so_far.try_reserve_exact(length).map_err(|_| "there is no memory for it")?;
        }
        if so_far.len() != offset || offset + body.len() > length {
            return Err("a part of it is missing".into());
        }
        so_far.extend_from_slice(body);
        if so_far.len() < length {
            return Ok(None);
        }
        Ok(coming.remove(&(from, shard)).map(|units| (shard, units)))
    }
}

/// A closed shard takes nothing but what [reopens](super::reopening) it. And no shard takes keys for a migration that is over: their source may
/// be a replica that was abandoned, and has yet to hear of it.
fn check_expected(
    topology: &Topology,
    taker: GroupId,
    id: TransferId,
    step: &TransferStep<'_>,
) -> Result<(), String> {
    if topology.is_closed(taker) != (id.migration == REOPENING) {
        return Err(format!("{taker} is being opened, or has been"));
    }
    let is_over = topology.migrations.over.iter().any(|over| over.id == id.migration);
    if is_over && !matches!(step, TransferStep::Refuse) {
        return Err("the migration is over".into());
    }
    Ok(())
}

/// Whether a step begins with a slot that its migration has brought already.
fn comes_again(taker: &Shard, id: TransferId, step: &TransferStep<'_>) -> bool {
    let TransferStep::Take { mut pieces, .. } = *step else { return false };
    let Ok(Piece::Slot(slot, _)) = Piece::read(&mut pieces) else { return false };
    taker.ownership.went_over(id.migration).is_some_and(|(_, slots)| slots.contains(slot))
}

/// How much longer so many bytes may take than a few.
pub fn time_for(bytes: usize) -> Duration {
    Duration::from_secs((bytes / BYTES_A_SECOND) as u64)
}
