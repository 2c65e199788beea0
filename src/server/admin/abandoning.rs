//! `CLUSTER ABANDON`: asks all nodes whether the shards are lost, has them begin anew, and says what is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_topology::PortKind;
use slotcast_topology::change::Change;
use slotcast_topology::health::loss::{adopted_from, check_lost};
use slotcast_topology::health::report::import_of;
use slotcast_topology::view::View;
use slotcast_wire::reply::Reply;
use tokio::time::timeout;

use crate::server::Server;
use crate::server::admin::topology_changes::changed_topology;
use crate::server::connection::Connection;

/// The reply waits so long for the new shards to serve.
const OPENING: Duration = Duration::from_secs(5);

impl Connection {
    /// Answers with a sentence for each shard.
    pub(crate) async fn abandon_shards(&mut self, shards: &BTreeSet<GroupId>) {
        let outcome = abandon(&self.server, self.session.port, shards).await;
        let mut reply = Reply::new(&mut self.output, self.session.proto);
        match outcome {
            Ok(sentences) => {
                reply.array(sentences.len());
                for sentence in sentences {
                    tracing::warn!("CLUSTER ABANDON: {sentence}");
                    reply.bulk(sentence.as_bytes());
                }
            }
            Err(error) => reply.error(&error.0),
        }
    }
}

async fn abandon(
    server: &Server,
    port: PortKind,
    shards: &BTreeSet<GroupId>,
) -> Result<Vec<String>, CommandError> {
    let context = &server.context;
    let (Some(examiner), Some(view), Some(mut routes)) =
        (&server.examiner, context.view(), server.routes.clone())
    else {
        return Err(CommandError::text("ERR This node cannot change the cluster"));
    };
    let refusal = |why: String| CommandError(format!("ERR Nothing has happened: {why}").into());
    let nodes = examiner.ask_all(&view).await;
    for shard in shards {
        check_lost(&view, &nodes, *shard)
            .map_err(|why| refusal(format!("shard {} is not known to be lost: {why}", shard.0)))?;
    }
    let adopted = adopted_from(&view, &nodes, shards).map_err(refusal)?;
    let founders = view.topology.new_founders(shards, |id| view.is_available(id));
    let founders = founders.ok_or_else(|| refusal("no node of the primary region answers".into()))?;
    let change =
        Change::Abandon { since: view.topology.epoch, founders, adopted, now: context.clock.machine() };
    changed_topology(server, port, &change).await?;
    let all_open =
        |_: &u64| context.view().is_some_and(|now| shards.iter().all(|shard| is_open(&now, *shard)));
    let _ = timeout(OPENING, routes.wait_for(all_open)).await;
    let now = context.view().unwrap_or(view);
    let mut sentences = Vec::from_iter(shards.iter().map(|shard| sentence(&now, *shard)));
    if import_of(&nodes).is_some() {
        sentences.push("The import lacks these keys: abort it, and begin it again.".to_owned());
    }
    Ok(sentences)
}

fn is_open(view: &View, shard: GroupId) -> bool {
    !view.topology.is_closed(shard)
}

fn sentence(view: &View, shard: GroupId) -> String {
    let topology = &view.topology;
    let leader = view.master(shard).and_then(|id| topology.nodes.get(&id));
    let leader = leader.map_or_else(|| "another node".to_owned(), |node| node.client_address());
    let state = if is_open(view, shard) { "is served again" } else { "is about to be served again" };
    format!(
        "Shard {} ({}) has lost all its keys, and {state} by {leader}.",
        shard.0,
        topology.contents(shard)
    )
}
