//! INVALIDATIONS CACHES: asks all nodes which near caches follow them, and joins the connections of each cache.
//!
//! Start from [`Census::take`]. Nodes exchange nothing about caches unless somebody asks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use slotcast_base::id::NodeId;
use slotcast_base::time::Millis;
use slotcast_config::setting::Startup;
use slotcast_net::bus::Bus;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_session::context::Context;
use slotcast_topology::Node;
use slotcast_wire::position::Position;
use slotcast_wire::reply::Reply;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// The bus's service number.
const CACHES_SERVICE: u8 = 10;
/// For a node's answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// Connections that one node reports; further ones are only counted.
const MAX_CONNECTIONS: usize = 4096;
/// Their positions, likewise.
const MAX_POSITIONS: usize = 1 << 16;
/// Listings that a node gathers at a time; others wait.
const AT_ONCE: usize = 4;

/// The near caches of a cluster.
#[derive(Debug, Default, Serialize)]
pub struct Listing {
    /// By name.
    pub caches: Vec<Cache>,
    /// The nodes that have not answered, or are of an earlier release: their connections are missing.
    pub unanswered: Vec<String>,
    /// Connections that nodes have left out because they have too many.
    pub omitted: usize,
}

/// Who a near cache says it is, and as whom it has logged in.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    /// For people.
    pub name: String,
    /// Distinguishes caches of one name.
    pub id: String,
    /// Of its library.
    pub language: String,
    /// The ACL user.
    pub user: String,
}

/// One near cache.
#[derive(Debug, Serialize)]
pub struct Cache {
    /// Who it is.
    pub identity: Identity,
    /// Of each connection, the cache's address and the node's.
    pub connections: Vec<(String, String)>,
    /// By shard, the last position that it has reported to any node, and that node.
    pub positions: BTreeMap<u32, (Progress, String)>,
}

/// How far a cache has come in a shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// Of its position.
    pub lineage: u64,
    /// Of its position.
    pub index: u64,
    /// Entries that the node has applied beyond it; `None`: the position is of another lineage.
    pub lag: Option<u64>,
    /// Since the cache reported it.
    pub age: Millis,
}

/// What a node says of its own connections.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Report {
    connections: Vec<Connection>,
    omitted: usize,
}

#[derive(Debug, Serialize, Deserialize)]
struct Connection {
    identity: Identity,
    address: String,
    positions: Vec<(u32, Progress)>,
}

/// Lists the near caches.
pub struct Census {
    context: Arc<Context>,
    /// `None` in single-node mode.
    bus: Option<Bus>,
    turns: Semaphore,
}

impl Census {
    /// With a bus, it answers the other nodes from now on, on the calling runtime: the bus's tasks also carry the heartbeats.
    pub fn begin(context: Arc<Context>, bus: Option<Bus>) -> Self {
        if let Some(bus) = &bus {
            let (context, runtime) = (Arc::downgrade(&context), Handle::current());
            let answer = move |_: NodeId, _: Bytes| {
                let context = context.clone();
                let report =
                    runtime.spawn(async move { serde_json::to_vec(&report(&*context.upgrade()?)).ok() });
                report.map(|report| report.ok().flatten().unwrap_or_default().into()).boxed()
            };
            bus.serve(CACHES_SERVICE, Arc::new(answer));
        }
        Self { context, bus, turns: Semaphore::new(AT_ONCE) }
    }

    /// The caches that are connected to any node now.
    pub async fn take(&self) -> Listing {
        let _turn = self.turns.acquire().await;
        let (context, view) = (&self.context, self.context.view());
        let nodes = view.iter().flat_map(|view| &view.topology.nodes);
        let (own, others): (Vec<_>, Vec<_>) = nodes.partition(|(id, _)| **id == context.me);
        let asked = others.into_iter().map(async |(id, node)| (address(node), self.ask(*id, node).await));
        let mut reports = join_all(asked).await;
        let Startup { port, tls_port, .. } = context.config.startup;
        let alone = || format!(":{}", if port == 0 { tls_port } else { port });
        reports.push((own.first().map_or_else(alone, |(_, node)| address(node)), Some(report(context))));
        Listing::of(reports)
    }

    async fn ask(&self, id: NodeId, node: &Node) -> Option<Report> {
        let peer = Peer { node: Some(id), addr: node.bus };
        let answer =
            self.bus.as_ref()?.call(peer, Lane::Messages, CACHES_SERVICE, Bytes::new(), PATIENCE).await;
        serde_json::from_slice(&answer.ok()?).ok()
    }
}

fn address(node: &Node) -> String {
    format!("{}:{}", node.host, node.ports().of(node.port == 0))
}

/// The near caches among this node's connections.
fn report(context: &Context) -> Report {
    let extents: BTreeMap<_, _> =
        context.rings.at_port(true).iter().map(|(shard, ring)| (*shard, ring.extent())).collect();
    let (mut report, mut positions_left, now) = (Report::default(), MAX_POSITIONS, context.clock.now());
    for client in context.connections(None) {
        let profile = client.profile.lock();
        let Some(cache) = &profile.near_cache else { continue };
        if report.connections.len() == MAX_CONNECTIONS || cache.positions.len() > positions_left {
            report.omitted += 1;
            continue;
        }
        positions_left -= cache.positions.len();
        let positions =
            cache.positions.iter().filter_map(|(shard, (Position { lineage, index, .. }, at))| {
                let extent = extents.get(shard)?;
                let lag = (extent.lineage == *lineage).then(|| extent.head.saturating_sub(*index));
                Some((
                    shard.0,
                    Progress { lineage: *lineage, index: *index, lag, age: now.saturating_sub(*at) },
                ))
            });
        let (name, id, language) = (cache.name.clone(), cache.id.clone(), cache.language.clone());
        report.connections.push(Connection {
            identity: Identity { name, id, language, user: profile.user.clone() },
            address: client.addr.to_string(),
            positions: positions.collect(),
        });
    }
    report
}

impl Listing {
    /// Of what the nodes have said, each under its address.
    fn of(mut reports: Vec<(String, Option<Report>)>) -> Self {
        reports.sort_by(|(one, _), (other, _)| one.cmp(other));
        let (mut listing, mut caches) = (Listing::default(), BTreeMap::new());
        for (node, report) in reports {
            let Some(Report { connections, omitted }) = report else {
                listing.unanswered.push(node);
                continue;
            };
            listing.omitted += omitted;
            for Connection { identity, address, positions } in connections {
                let new =
                    Cache { identity: identity.clone(), connections: Vec::new(), positions: BTreeMap::new() };
                let cache = caches.entry(identity).or_insert(new);
                cache.connections.push((address, node.clone()));
                for (shard, progress) in positions {
                    // A cache that now follows the shard elsewhere may have kept the old connection for other shards.
                    if cache.positions.get(&shard).is_none_or(|(known, _)| progress.age < known.age) {
                        cache.positions.insert(shard, (progress, node.clone()));
                    }
                }
            }
        }
        Listing { caches: caches.into_values().collect(), ..listing }
    }

    /// Writes the reply to INVALIDATIONS CACHES.
    pub fn write(&self, reply: &mut Reply<'_>) {
        reply.map(3);
        reply.bulk(b"caches");
        reply.array(self.caches.len());
        self.caches.iter().for_each(|cache| cache.write(reply));
        reply.bulk(b"unanswered");
        reply.array(self.unanswered.len());
        self.unanswered.iter().for_each(|node| reply.bulk(node.as_bytes()));
        write_number(reply, "omitted", Some(self.omitted as u64));
    }
}

impl Cache {
    /// Its greatest lag in any shard; `None`: it has reported no position, or one of another lineage.
    pub fn lag(&self) -> Option<u64> {
        let lags: Option<Vec<u64>> = self.positions.values().map(|(progress, _)| progress.lag).collect();
        lags?.into_iter().max()
    }

    fn write(&self, reply: &mut Reply<'_>) {
        let Identity { name, id, language, user } = &self.identity;
        reply.map(7);
        for (field, text) in [("name", name), ("id", id), ("language", language), ("user", user)] {
            write_text(reply, field, text);
        }
        write_number(reply, "lag", self.lag());
        reply.bulk(b"connections");
        reply.array(self.connections.len());
        for (address, node) in &self.connections {
            reply.map(2);
            write_text(reply, "address", address);
            write_text(reply, "node", node);
        }
        reply.bulk(b"positions");
        reply.array(self.positions.len());
        for (shard, (Progress { lineage, index, lag, age }, node)) in &self.positions {
            reply.map(4);
            write_text(
                reply,
                "position",
                &Position { shard: *shard, lineage: *lineage, index: *index }.to_string(),
            );
            write_number(reply, "lag", *lag);
            write_number(reply, "age-ms", Some(*age));
            write_text(reply, "node", node);
        }
    }
}

fn write_text(reply: &mut Reply<'_>, field: &str, text: &str) {
    reply.bulk(field.as_bytes());
    reply.bulk(text.as_bytes());
}

fn write_number(reply: &mut Reply<'_>, field: &str, number: Option<u64>) {
    reply.bulk(field.as_bytes());
    match number {
        Some(number) => reply.integer(number as i64),
        None => reply.null(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caches_connections_are_joined_and_the_last_position_of_a_shard_counts() {
        let connection = |id: &str, positions: &[(u32, Option<u64>, Millis)]| {
            let [name, id, language, user] = ["shop", id, "rust", "default"].map(str::to_owned);
            let positions = positions
                .iter()
                .map(|&(shard, lag, age)| (shard, Progress { lineage: 7, index: 9, lag, age }));
            Connection {
                identity: Identity { name, id, language, user },
                address: "there".into(),
                positions: positions.collect(),
            }
        };
        let first = vec![
            connection("a", &[(1, Some(900), 5_000), (2, Some(3), 10)]),
            connection("b", &[(1, None, 0)]),
        ];
        let listing = Listing::of(vec![
            ("one".into(), Some(Report { connections: first, omitted: 2 })),
            (
                "two".into(),
                Some(Report { connections: vec![connection("a", &[(1, Some(1), 20)])], omitted: 1 }),
            ),
            ("three".into(), None),
        ]);
        assert_eq!((&listing.unanswered[..], listing.omitted), (&["three".to_owned()][..], 3));
        let [a, b] = &listing.caches[..] else { panic!("{listing:?}") };
        assert_eq!((a.connections.len(), a.lag(), a.positions[&1].1.as_str()), (2, Some(3), "two"));
        assert_eq!(b.lag(), None);
    }
}
