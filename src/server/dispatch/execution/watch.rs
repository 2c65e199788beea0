//! WATCH: the versions that a transaction will demand of its keys.

use slotcast_keyspace::absence::Absence;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::memory::slot::KeyVersion;
use slotcast_session::Session;
use slotcast_session::state::transaction::{Queued, Watched};
use slotcast_topology::Topology;
use slotcast_wire::args::Args;
use slotcast_wire::slot::slot_of;

use crate::server::dispatch::admission::locks::LockProbe;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::step::{Obstacle, Refusal, Step, Task};
use crate::server::dispatch::turn::Turn;

/// Notes the versions of a WATCH request's keys.
pub fn watch_keys<'a>(
    turn: &Turn<'a>,
    client: &mut Requester<'_>,
    router: &mut Router<'a>,
    locks: &LockProbe,
    args: Args<'_>,
) -> Step {
    let limit = turn.server.context.config.live().client_query_buffer_limit;
    for key in args.from(1).iter() {
        let slot = slot_of(key);
        if turn.is_standalone() && router.is_relayed(turn, client.session, slot) {
            return Step::Wait(Task::Afar(Afar::Watch));
        }
        let shard = match router.shard_of(turn, client.session, slot, false) {
            Ok(shard) => shard,
            Err(refusal) => return client.refuse(refusal),
        };
        if let Err(taken) = locks.probe_slot(shard, slot) {
            return taken.into();
        }
        // An earlier attempt has watched the keys in front. Many would never be free all at once.
        if let Err(hold) = Obstacle::hold_of(shard, &Needs::Slot(slot))
            && !client.session.transaction.is_watching(client.session.database, key)
        {
            return Step::Retry(hold);
        }
        let locked = shard.lock(&Needs::Slot(slot), turn.time_of(shard));
        let stamp = locked.stamp(key);
        let absence = Absence::watch(&shard.keyspace, &locked, key);
        drop(locked);
        // As for a read, the slot and the lease are checked afterwards.
        if !shard.ownership.serves(slot) {
            return Step::PARK;
        }
        if router.leases().is_revoked(turn, shard) {
            return Step::Retry(Obstacle::Lease(shard.clone()));
        }
        let watched = Watched { database: client.session.database, key: key.into(), stamp };
        if let Err(error) = client.session.transaction.watch_here(watched, absence, limit) {
            return client.error(&error);
        }
    }
    client.reply().ok();
    Step::Done
}

/// Before EXEC: gives the keys that have stayed [absent](slotcast_keyspace::absence) the versions that they have now. A follower
/// first catches up, or it would miss a flush that was acknowledged already.
pub fn renew_absent<'a>(
    turn: &Turn<'a>,
    session: &Session,
    router: &mut Router<'a>,
    locks: &LockProbe,
    queued: &mut Queued,
) -> Result<(), Step> {
    for (place, absence) in &mut queued.absences {
        let Watched { database, key, stamp } = &mut queued.watched[*place];
        let slot = slot_of(key);
        let first = match router.shard_in(turn, session, *database, slot) {
            Ok(shard) => turn.shards.get(&shard.id),
            Err(Refusal::Passing(obstacle)) => return Err(Step::Retry(obstacle)),
            // The key cannot be read here any more. Routing the transaction finds out whether that is an error.
            Err(Refusal::Lasting(_)) => None,
        };
        if let Some(shard) = first.map(|first| first.database(*database)) {
            locks.probe_slot(shard, slot)?;
            let locked = shard.lock(&Needs::Slot(slot), turn.time_of(shard));
            *stamp = absence.version_now(&locked, key).unwrap_or(*stamp);
        }
    }
    if let Some(view) = &turn.view {
        mark_abandoned(&view.topology, session.watch_epoch, queued);
    }
    Ok(())
}

/// The keys of a shard that was abandoned after `epoch` count as changed: its new group knows nothing of their versions.
fn mark_abandoned(topology: &Topology, epoch: u64, queued: &mut Queued) {
    if topology.abandoned.is_empty() {
        return;
    }
    for watched in &mut queued.watched {
        let shard = topology.owner(watched.database, slot_of(&watched.key));
        if shard.is_some_and(|shard| topology.is_abandoned_since(shard, epoch)) {
            // No key ever has this version.
            watched.stamp = KeyVersion::Present(0);
        }
    }
}
