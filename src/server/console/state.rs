//! `state.json`: all that the page shows, for one user. `page/state.d.ts` has its form.

use std::collections::BTreeSet;

use futures::future::{OptionFuture, join3};
use serde_json::{Value, json};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_session::context::Context;
use slotcast_topology::Shard;
use slotcast_topology::health::import::Progress;
use slotcast_topology::view::View;
use slotcast_wire::slot::SLOTS;

use crate::server::Server;
use crate::server::admin::caches::Listing;
use crate::server::admin::health::verdict;
use crate::server::console::history::Span;
use crate::server::console::report::Heat;
use crate::server::console::viewer::{Viewer, may_send, text};
use crate::server::console::{Reports, keys};

/// Near caches that are listed, those with most lag first; further ones are only counted.
const MAX_CACHES: usize = 50;

/// Asks all nodes. A part is `null` if the viewer may not send the command that tells the same.
pub async fn gather(server: &Server, viewer: &Viewer<'_>, span: Span) -> Value {
    let context = &*server.context;
    let renames = &context.config.startup.renames;
    let offers =
        |words: &[&str]| renames.meaning(words[0].as_bytes()).is_none() && may_send(viewer.user, words);
    let caches = offers(&["invalidations", "caches"]).then(|| server.census.take());
    let (reports, health, caches) =
        join3(server.console.look(span), verdict::health(server), OptionFuture::from(caches)).await;
    let view = context.view();
    let view = view.as_deref();
    let slow_log = offers(&["slowlog", "get"]).then(|| {
        keys::slow_log(reports.iter().map(|(id, report)| (address(context, view, *id), report)), viewer)
    });
    json!({
        "at": context.clock.machine() / 1000,
        "user": text(viewer.name),
        "clustered": view.is_some(),
        "health": { "state": health.state.word(), "sentences": health.sentences },
        "import": health.import.as_ref().map(|progress| import(progress, viewer)),
        "nodes": nodes(context, view, &reports),
        "shards": view.map_or_else(|| only_shard(context.me), |view| shards(view, &reports)),
        "moves": view.map_or_else(Vec::new, moves),
        "keys": Heat::sum(reports.values().map(|report| &report.keys)),
        "load": Heat::sum(reports.values().map(|report| &report.load)),
        "hotKeys": keys::hot(reports.values(), viewer),
        "largeKeys": keys::large(reports.values(), viewer),
        "caches": caches.map(near_caches),
        "slowLog": slow_log,
    })
}

fn import(progress: &Progress, viewer: &Viewer<'_>) -> Value {
    let Progress { phase, percent, lag, idle, error } = progress;
    let error = viewer.sight.sees_all(b"").then_some(error);
    json!({ "phase": phase.word(), "copied": percent, "lag": lag, "idle": idle, "error": error })
}

fn address(context: &Context, view: Option<&View>, id: NodeId) -> String {
    let startup = &context.config.startup;
    let host = startup.own_host(&context.config.live().announce);
    match view.and_then(|view| view.topology.nodes.get(&id)) {
        Some(node) => node.client_address(),
        None if id != context.me => id.short(),
        None if startup.port == 0 => format!("{}:{}", host, startup.tls_port),
        None => format!("{}:{}", host, startup.port),
    }
}

fn nodes(context: &Context, view: Option<&View>, reports: &Reports) -> Vec<Value> {
    let members = view.iter().flat_map(|view| view.topology.nodes.keys().copied());
    let ids: BTreeSet<NodeId> = members.chain([context.me]).collect();
    let node = |id: NodeId| {
        let report = reports.get(&id);
        json!({
            "id": id.to_string(),
            "address": address(context, view, id),
            "region": view.and_then(|view| view.topology.nodes.get(&id)).map_or("", |node| &node.region),
            "zone": view.and_then(|view| view.topology.nodes.get(&id)).map_or("", |node| &node.zone),
            "serving": id == context.me,
            "up": report.is_some() || view.is_none_or(|view| !view.unreachable.contains(&id)),
            "vitals": report.map(|report| &report.vitals),
            "history": report.map_or(&[][..], |report| &report.history),
        })
    };
    ids.into_iter().map(node).collect()
}

fn only_shard(me: NodeId) -> Vec<Value> {
    let replica = json!({ "node": me.to_string(), "role": "leader", "lag": null, "leaving": false });
    vec![json!({ "id": 1, "ranges": [[0, SLOTS - 1]], "replicas": [replica] })]
}

fn shards(view: &View, reports: &Reports) -> Vec<Value> {
    let ranges = view.topology.slots.ranges();
    let shard = |(id, shard): (&GroupId, &Shard)| {
        let own = ranges.iter().filter(|range| range.shard == *id).map(|range| (range.first, range.last));
        json!({ "id": id.0, "ranges": own.collect::<Vec<_>>(), "replicas": replicas(view, reports, *id, shard) })
    };
    view.topology.shards.iter().map(shard).collect()
}

fn replicas(view: &View, reports: &Reports, id: GroupId, shard: &Shard) -> Vec<Value> {
    let led_by = |node: &NodeId| reports.get(node)?.led.get(&id);
    // The topology learns of an election a moment after its winner, so what nodes say themselves comes first.
    let named = view.leader(id).filter(|node| !reports.contains_key(node) || led_by(node).is_some());
    let leader = named.or_else(|| reports.keys().copied().find(|node| led_by(node).is_some()));
    let followers = leader.as_ref().and_then(led_by).map_or(&[][..], |led| &led.copies);
    let nodes: BTreeSet<NodeId> = shard.copies.keys().chain(shard.leaving.keys()).copied().collect();
    let replica = |node: NodeId| {
        let state = followers.iter().find(|copy| copy.node == node);
        let role = match () {
            _ if leader == Some(node) => "leader",
            _ if state.map_or(!shard.following.contains(&node), |copy| copy.votes) => "follower",
            _ => "learner",
        };
        let (lag, is_leaving) = (state.map(|copy| copy.behind), shard.leaving.contains_key(&node));
        json!({ "node": node.to_string(), "role": role, "lag": lag, "leaving": is_leaving })
    };
    nodes.into_iter().map(replica).collect()
}

fn moves(view: &View) -> Vec<Value> {
    let moves = view.topology.migrations.open.iter().map(|migration| {
        let left = migration.left(&view.topology.slots);
        json!({ "from": migration.from.0, "to": migration.to.0, "ranges": migration.slots, "left": left })
    });
    moves.collect()
}

fn near_caches(mut listing: Listing) -> Value {
    listing.caches.sort_by_key(|cache| std::cmp::Reverse(cache.lag()));
    let rows = listing.caches.iter().take(MAX_CACHES).map(|cache| {
        let identity = &cache.identity;
        let [name, id, language, user] = [&identity.name, &identity.id, &identity.language, &identity.user]
            .map(|word| text(word.as_bytes()));
        json!({
            "name": name, "id": id, "language": language, "user": user,
            "connections": cache.connections.len(), "lag": cache.lag(),
        })
    });
    json!({ "rows": rows.collect::<Vec<_>>(), "count": listing.caches.len(), "unanswered": listing.unanswered })
}
