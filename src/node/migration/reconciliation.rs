//! Makes the shards that this node leads and the topology agree on who has which slots, after one of them has lost entries.
//!
//! Nobody has to say that there was a recovery: a log that contradicts a transfer which the topology shows as settled has lost entries.
//! An outdated topology does no harm, because a log that has come further ignores it.

use std::collections::BTreeMap;
use std::time::Duration;

use slotcast_base::id::{GroupId, TransferId};
use slotcast_base::version;
use slotcast_cluster::Cluster;
use slotcast_shard::Shard;
use slotcast_shard::migration::transfer::TransferStep;
use slotcast_topology::Topology;
use slotcast_topology::change::Change;
use slotcast_topology::migrations::survey::Holdings;
use slotcast_tracking::slots::Slots;
use tokio::time::sleep;

use crate::node::hosted::Hosted;
use crate::node::migration::steps::log;

/// How long a shard may take to apply the step.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Before another attempt. There are attempts for as long as this node leads the shard.
const RETRY: Duration = Duration::from_millis(100);

/// Checks each shard when this node begins to lead it, and whenever a transfer is settled; for ever.
pub async fn keep_reconciled(cluster: &Cluster, hosted: &Hosted) {
    let (mut changed, mut checked) = (cluster.changed(), BTreeMap::new());
    loop {
        changed.mark_unchanged();
        let (view, mut has_failed) = (cluster.view().load_full(), false);
        let topology = &*view.topology;
        checked.retain(|group, _| view.serves(*group));
        for (group, seen) in view.observed.iter().filter(|(group, _)| view.serves(**group)) {
            let state = (seen.term, topology.version, topology.migrations.settled(*group));
            let is_known = checked.get(group) == Some(&state) && topology.migrations.survey.is_none();
            if is_known || !topology.shards.contains_key(group) {
                continue;
            }
            match check(cluster, hosted, *group, topology).await {
                Ok(()) => _ = checked.insert(*group, state),
                Err(why) => {
                    tracing::debug!("{group}: its slots are not checked yet: {why}");
                    has_failed = true;
                }
            }
        }
        if has_failed {
            sleep(RETRY).await;
        } else if changed.changed().await.is_err() {
            return;
        }
    }
}

async fn check(
    cluster: &Cluster,
    hosted: &Hosted,
    group: GroupId,
    topology: &Topology,
) -> Result<(), String> {
    let shard =
        hosted.shards.load().get(&group).filter(|shard| is_ready(shard)).cloned().ok_or("it is not open")?;
    if let Some(survey) = &topology.migrations.survey {
        // The last shard that was awaited may have ended; then any report ends the survey.
        if !survey.contains_key(&group) || topology.shards.keys().all(|other| survey.contains_key(other)) {
            cluster.propose(&Change::Surveyed { shard: group, holdings: holdings(&shard, topology) }).await?;
        }
    } else if reconcile(&shard, topology).await? {
        cluster.reroute();
    }
    Ok(())
}

/// Until then a new leader's state may lack steps that its log has.
fn is_ready(shard: &Shard) -> bool {
    shard.proposer().is_some_and(|proposer| proposer.group().state().borrow().ready)
}

fn owned(shard: &Shard, topology: &Topology) -> Slots {
    topology.slots.slots_of(shard.id).collect()
}

fn holdings(shard: &Shard, topology: &Topology) -> Holdings {
    let refused = shard.ownership.refused();
    let stray = shard.occupied_slots().without(&owned(shard, topology).without(&refused));
    Holdings {
        newest: shard.ownership.newest(),
        refused: refused.ranges(),
        stray: stray.ranges(),
        is_presumed: false,
    }
}

/// Whether nobody is left to have the target shard drop what a transfer has staged.
fn has_lost_source(topology: &Topology, transfer: TransferId) -> bool {
    let mut over = topology.migrations.over.iter();
    over.any(|over| over.id == transfer.migration && topology.abandoned.contains_key(&over.from))
}

/// Gives a shard the slots that the topology names, if its log contradicts that; whether it did.
pub async fn reconcile(shard: &Shard, topology: &Topology) -> Result<bool, String> {
    let is_possible = topology.version >= version::SLOT_RECONCILIATION
        && topology.shards.contains_key(&shard.id)
        && !topology.is_closed(shard.id);
    let Some(settled) = topology.migrations.settled(shard.id).filter(|_| is_possible) else {
        return Ok(false);
    };
    let was_ready = is_ready(shard);
    let (ownership, owned) = (&shard.ownership, owned(shard, topology));
    let foreign = shard.occupied_slots().without(&owned);
    let keys: usize = foreign.iter().map(|slot| shard.keyspace.slot_len(slot)).sum();
    let agrees = ownership.has_come_to(topology.migrations.taken_by(shard.id))
        && ownership.giving().is_none()
        && !ownership.taking().is_some_and(|transfer| has_lost_source(topology, transfer))
        && ownership.refused().and(&owned).is_empty()
        && foreign.without(&ownership.in_transit()).is_empty();
    // Asked last: a later transfer may have begun meanwhile.
    if agrees || ownership.newest() > settled {
        return Ok(false);
    }
    if !was_ready {
        return Err(format!("{} has no leader yet", shard.id));
    }
    log(shard, settled, &TransferStep::Reconcile(owned), TIMEOUT).await?;
    tracing::warn!(
        "{} has missed a slot migration, and takes its slots from the topology. Slots that it has gained may lack keys; \
         {keys} keys of slots that it has lost are dropped",
        shard.id
    );
    Ok(true)
}
