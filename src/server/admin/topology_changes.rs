//! Changes of the topology that clients ask for. Each is proposed to the metadata group, and answered once it holds on this node.

use std::collections::BTreeMap;
use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_session::shared::proposed::{Proposed, Takeover};
use slotcast_session::state::dry_run::DryRun;
use slotcast_topology::arrangement::Wish;
use slotcast_topology::change::Change;
use slotcast_topology::health::placement::sizes;
use slotcast_topology::migrations::{State, Wanted, each};
use slotcast_topology::{PortKind, Topology};
use slotcast_wire::reply::Reply;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::server::Server;
use crate::server::admin::{merging, skipping};
use crate::server::connection::Connection;

/// A change of the topology reaches all nodes within milliseconds of its commit, or another one came first.
const ARRIVAL: Duration = Duration::from_secs(1);
/// A plain client's user will try again at once what needs one shard. So the reply waits for a merge, but well within clients' timeouts.
const MERGE: Duration = Duration::from_secs(3);

impl Connection {
    /// Changes the topology, and answers when the change holds here.
    pub(crate) async fn change_topology(&mut self, change: &Change) {
        let changed = changed_topology(&self.server, self.session.port, change).await;
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        match changed {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(&error.0),
        }
    }

    /// The same for CLUSTER ARRANGE SHARDS 1, if the keys fit.
    pub(crate) async fn merge_shards(&mut self, change: &Change) {
        if let (Change::Reshape(wish), Some(examiner), Some(view)) =
            (change, &self.server.examiner, self.server.context.view())
            && let Err(error) = merging::check(&view.topology, &wish.without, &examiner.ask_all(&view).await)
        {
            return Reply::new(&mut self.output, self.session.proto).error(&error.0);
        }
        self.change_topology(change).await;
    }

    /// Lists what the planner would do, with the nodes as full as they are.
    pub(crate) async fn tell_plan(&mut self, run: &DryRun) {
        let nodes = match (&self.server.examiner, self.server.context.view()) {
            (Some(examiner), Some(view)) => examiner.ask_all(&view).await,
            _ => BTreeMap::new(),
        };
        run.answer(&sizes(&run.topology, &nodes), &mut Reply::new(&mut self.output, self.session.proto));
    }

    /// Has a region go on without the others, and tells what may be missing.
    pub(crate) async fn take_over(&mut self, region: &str) {
        let (done, answer) = oneshot::channel();
        let takeover = Takeover { region: region.to_owned(), done };
        let takeovers = self.server.context.takeovers.as_ref();
        let taken = match takeovers.is_some_and(|takeovers| takeovers.try_send(takeover).is_ok()) {
            true => answer.await.unwrap_or_else(|_| Err("this node stops".into())),
            false => Err("this is being done already".into()),
        };
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        match taken {
            Ok(sentences) => {
                reply.array(sentences.len());
                sentences.iter().for_each(|sentence| reply.bulk(sentence.as_bytes()));
            }
            Err(why) => {
                let error = format!("ERR Nothing has happened: {why}");
                reply.error(&error);
            }
        }
    }
}

/// Proposes a change for a client at `port`, and waits until it holds on this node.
pub(crate) async fn changed_topology(
    server: &Server,
    port: PortKind,
    change: &Change,
) -> Result<(), CommandError> {
    let context = &server.context;
    let unknown = |why: &str| CommandError(format!("UNCERTAIN It may or may not take effect: {why}").into());
    let (Some(changes), Some(mut routes)) = (&context.changes, server.routes.clone()) else {
        return Err(CommandError::text("ERR This node cannot change the cluster"));
    };
    if matches!(change, Change::Migrate { .. }) && context.is_importing() {
        return Err(CommandError::text("ERR Slots do not move during an import: finish or abort it first"));
    }
    if let (Change::Skip(skip), Some(examiner), Some(view)) = (change, &server.examiner, context.view()) {
        skipping::check(*skip, &view.topology, &examiner.ask_all(&view).await)?;
    }
    let (done, answer) = oneshot::channel();
    let proposed = Proposed { change: change.clone(), done };
    changes.try_send(proposed).map_err(|_| CommandError::text("ERR Too many changes are under way"))?;
    answer.await.map_err(|_| unknown("this node stops"))?.map_err(|why| unknown(&why))?;
    let holds = |_: &u64| context.view().is_some_and(|now| holds(change, &now.topology));
    if timeout(ARRIVAL, routes.wait_for(holds)).await.is_err() {
        return Err(CommandError::text("ERR The cluster has changed meanwhile, try again"));
    }
    if port.standalone && matches!(change, Change::Reshape(Wish { shards: Some(1), .. })) {
        let is_merged = |_: &u64| context.view().is_some_and(|now| now.topology.undivided().is_some());
        let _ = timeout(MERGE, routes.wait_for(is_merged)).await;
    }
    Ok(())
}

/// Whether a change that clients ask for has come true.
fn holds(change: &Change, now: &Topology) -> bool {
    match change {
        Change::Migrate { wanted, .. } => wanted.iter().all(|Wanted { slots, to, .. }| {
            let is_on_its_way = |slot| now.migrations.of(slot).is_some_and(|open| open.to == *to);
            each(slots).all(|slot| now.slots.owner(slot) == Some(*to) || is_on_its_way(slot))
        }),
        Change::CancelMigrations { of, .. } => {
            !now.migrations.open.iter().any(|open| open.state == State::Open && of.contains(&open.id))
        }
        Change::Reshape(Wish { shards, copies, without, with }) => {
            let shape = now.shape.map(|shape| (shape.shards, shape.copies)).unwrap_or_default();
            let is_shape = shards.is_none_or(|shards| shards == shape.0)
                && copies.is_none_or(|copies| copies == shape.1);
            let leaves = |id| now.removed.contains(id);
            is_shape && without.iter().all(leaves) && !with.iter().any(leaves)
        }
        Change::NameMaster { node, .. } => now.sentinel_master == Some(*node),
        Change::Abandon { since, founders, .. } => {
            founders.keys().all(|shard| now.is_abandoned_since(*shard, *since))
        }
        Change::Promote { region } => now.home == *region,
        _ => true,
    }
}
