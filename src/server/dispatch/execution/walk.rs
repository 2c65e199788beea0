//! Commands without keys at a cluster's own ports, such as SCAN, KEYS and DBSIZE. They show the slots that this node leads, over all
//! its shards. At the replica port they show those that it follows.

use std::collections::BTreeMap;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::execute::answer_nowhere;
use slotcast_keyspace::Keyspace;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::is_contended;
use slotcast_keyspace::territory::Territory;
use slotcast_shard::Shard;
use slotcast_shard::unit::Resolved;
use slotcast_topology::view::View;
use slotcast_wire::reply::Reply;

use crate::server::dispatch::admission::locks::LockProbe;
use crate::server::dispatch::execution::Executor;
use crate::server::dispatch::requester::Requester;
use crate::server::dispatch::routing::Router;
use crate::server::dispatch::routing::leases::is_fresh;
use crate::server::dispatch::routing::moving::has_all;
use crate::server::dispatch::routing::stale_maps::{followed_in_walk, is_too_early_for};
use crate::server::dispatch::step::{Obstacle, Step, Task};
use crate::server::dispatch::turn::Turn;

/// What a replica answers if some of its copies may be too old to be walked. Redis's words.
const MASTER_DOWN: CommandError =
    CommandError::text("MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.");

/// The shards whose keys a walk shows.
struct Shown<'a> {
    view: &'a View,
    shards: BTreeMap<GroupId, &'a Shard>,
}

impl Territory for Shown<'_> {
    fn keyspace_of(&self, slot: u16) -> Option<&Keyspace> {
        let owner = self.view.topology.slots.owner(slot)?;
        self.shards.get(&owner).map(|shard| &*shard.keyspace)
    }

    fn keyspaces(&self) -> Option<Vec<&Keyspace>> {
        Some(self.shards.values().map(|shard| &*shard.keyspace).collect())
    }

    fn occupied(&self, word: usize) -> u64 {
        self.shards.values().fold(0, |slots, shard| slots | shard.keyspace.occupied(word))
    }
}

/// Executes a command over all shards that this node leads, each under its lease, or over all that it follows, if each is fresh enough.
pub fn walk_shards<'a>(
    turn: &Turn<'a>,
    client: &mut Requester<'_>,
    router: &mut Router<'a>,
    locks: &LockProbe,
    executor: &mut Executor,
    request: Resolved<'_>,
    needs: &Needs,
) -> Step {
    let (command, _) = request;
    if !client.session.port.replica && is_too_early_for(turn, command) {
        return Step::Retry(Obstacle::Rejection);
    }
    // A script comes here only where there is no shard.
    if command.is_write() && !command.runs_scripts() {
        return Step::Wait(Task::ProposeAll);
    }
    let Some(view) = turn.view.as_deref() else { return Step::Done };
    let replica = client.session.port.replica;
    if replica && !view.topology.shards.keys().all(|group| view.has_copy(*group)) {
        return client.error(&MASTER_DOWN);
    }
    let followed = match followed_in_walk(turn, client.session, view, command) {
        Ok(followed) => followed,
        Err(refusal) => return client.refuse(refusal),
    };
    let Some(any) = turn.any_led() else { return answer_without_shards(turn, client, router, request) };
    let is_shown = |id| {
        if replica {
            view.keeps_copy(id) && !view.serves(id)
        } else {
            view.serves(id) || followed.contains(&id)
        }
    };
    let mut shown = Shown { view, shards: BTreeMap::new() };
    for (group, shard) in turn.shards.iter().filter(|(group, _)| is_shown(**group)) {
        if replica
            && (client.session.linearizable
                || !has_all(view, shard)
                || !is_fresh(turn, client.session, shard))
        {
            return client.error(&MASTER_DOWN);
        }
        if view.serves(*group)
            && let Err(refusal) = router.require_lease(turn, client.session, shard)
        {
            return client.refuse(refusal);
        }
        if is_contended()
            && let Err(taken) = shard.probe(request, locks.priority())
        {
            return taken.into();
        }
        shown.shards.insert(*group, shard);
    }
    let occasion = executor.occasion(turn, client.session, any);
    let mark = client.out.len();
    let mut reply = Reply::new(client.out, client.session.proto);
    any.read_over(&shown, request, needs, occasion, &mut reply);
    if let Some(shard) =
        turn.shards.values().find(|shard| is_shown(shard.id) && router.leases().is_revoked(turn, shard))
    {
        client.out.truncate(mark);
        return Step::Retry(Obstacle::Lease(shard.clone()));
    }
    Step::Done
}

/// A node without replicas answers as an empty master. Tools expect that of a node that belongs to no cluster yet.
fn answer_without_shards<'a>(
    turn: &Turn<'a>,
    client: &mut Requester<'_>,
    router: &mut Router<'a>,
    request: Resolved<'_>,
) -> Step {
    if let Err(refusal) = router.send_scripts_on(turn, client.session, &[request]) {
        return client.refuse(refusal);
    }
    let (command, args) = request;
    answer_nowhere(command, args, &mut client.reply());
    Step::Done
}
