//! Flushes the standalone port's broadcast clients while the cluster has a shard that this node does not know.
//!
//! Such a client is promised the changes of all shards, and a node whose topology is behind has no source for a new one. The leader of the
//! shard that gives it slots knows it. So a node with such clients asks the leaders, unless its member of the metadata group is up to date.
//!
//! ```text
//! request = epoch
//! answer  = shard ...        empty unless the leader's topology is newer
//! ```

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use slotcast_base::codec::{put_short, read_short};
use slotcast_base::id::{GroupId, NodeId};
use slotcast_base::version;
use slotcast_cluster::Cluster;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use tokio::time::{Instant, sleep_until};

use crate::server::Server;
use crate::server::push::staleness::bound;

/// The bus's service number.
const SHARDS_SERVICE: u8 = 57;

/// Answers other nodes, and confirms this one's shards twice within the bound on staleness for as long as a client needs it.
pub async fn watch(server: Arc<Server>, cluster: Arc<Cluster>) {
    let bus = cluster.bus();
    let context = Arc::downgrade(&server.context);
    let service = move |_: NodeId, request: Bytes| {
        let view = context.upgrade().and_then(|context| context.view());
        let shards = view.map(|view| answer(&request, view.topology.epoch, view.topology.shards.keys()));
        ready(Bytes::from(shards.unwrap_or_default())).boxed()
    };
    bus.serve(SHARDS_SERVICE, Arc::new(service));
    loop {
        server.invalidation.until_broadcasting().await;
        let interval = bound(&server.context.config.live()) / 2;
        let metadata = cluster.groups().into_iter().find(|group| group.id() == GroupId::META);
        let now = Instant::now();
        let trusted = trusted_until(metadata.and_then(|group| group.as_of()), interval, now);
        let next = trusted.unwrap_or(now + interval);
        if trusted.is_none() && lacks_shard(&server, bus, next).await {
            server.invalidation.flush_broadcasts();
        }
        sleep_until(next).await;
    }
}

/// Until when no leader has to be asked, if the topology here was the metadata leader's `as_of` then.
fn trusted_until(as_of: Option<Instant>, interval: Duration, now: Instant) -> Option<Instant> {
    as_of.map(|as_of| as_of + interval).filter(|until| *until > now)
}

/// Whether a leader names such a shard in time. One that does not answer leaves its own shard's source out of date.
async fn lacks_shard(server: &Server, bus: &Bus, until: Instant) -> bool {
    let view = server.context.view().filter(|view| view.topology.version >= version::RELAYED_TRACKING);
    let Some(view) = view else { return false };
    let mut request = Vec::new();
    put_short(&mut request, view.topology.epoch);
    let leaders = BTreeSet::from_iter(view.topology.shards.keys().filter_map(|shard| view.leader(*shard)));
    let patience = until.saturating_duration_since(Instant::now());
    let call = |leader: NodeId| {
        let peer = Peer { node: Some(leader), addr: view.topology.nodes.get(&leader)?.bus };
        Some(bus.call(peer, Lane::Messages, SHARDS_SERVICE, request.clone().into(), patience))
    };
    let mut calls = FuturesUnordered::new();
    for leader in leaders {
        if leader != view.me {
            calls.extend(call(leader));
        }
    }
    while let Some(answer) = calls.next().await {
        let view = server.context.view().unwrap_or_else(|| view.clone());
        if answer
            .is_ok_and(|answer| names_unknown(&answer, |shard| view.topology.shards.contains_key(&shard)))
        {
            return true;
        }
    }
    false
}

fn answer<'a>(mut request: &[u8], epoch: u64, shards: impl Iterator<Item = &'a GroupId>) -> Vec<u8> {
    let mut out = Vec::new();
    if read_short(&mut request).is_ok_and(|theirs| theirs < epoch) {
        shards.for_each(|shard| put_short(&mut out, shard.0.into()));
    }
    out
}

fn names_unknown(mut answer: &[u8], is_known: impl Fn(GroupId) -> bool) -> bool {
    let mut shards = std::iter::from_fn(|| read_short(&mut answer).ok()?.try_into().ok());
    shards.any(|shard| !is_known(GroupId(shard)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leaders_are_asked_as_soon_as_the_topology_s_confirmation_is_an_interval_old() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let until = |as_of, now| trusted_until(as_of, Duration::from_millis(500), at(now));
        assert_eq!(until(Some(at(100)), 300), Some(at(600)));
        assert_eq!([until(Some(at(100)), 600), until(None, 0)], [None, None]);
    }

    #[test]
    fn only_a_newer_topology_s_shard_is_missed() {
        let misses = |epoch, shards: &[GroupId]| {
            let mut request = Vec::new();
            put_short(&mut request, 10);
            names_unknown(&answer(&request, epoch, shards.iter()), |shard| shard == GroupId(1))
        };
        assert!(misses(11, &[GroupId(1), GroupId(2)]));
        assert!(!misses(11, &[GroupId(1)]));
        assert!(!misses(9, &[GroupId(1), GroupId(2)]), "it has been merged since");
    }
}
