//! CLUSTER SLOTS, SHARDS and NODES: three prints of the same masters and replicas. A client is told the ports where it is
//! understood: with TLS (`tls`) or without; SHARDS names both.

use std::sync::Arc;

use slotcast_base::id::NodeId;
use slotcast_topology::PortKind;
use slotcast_topology::view::View;
use slotcast_wire::reply::Reply;

use crate::cluster::masters::{Endpoint, Master, followed, followers, masters, ranges};
use crate::cluster::naming::Naming;
use crate::context::Context;
use crate::shared::clients::Client;
use crate::shared::listings::{Listing, Listings};

impl Listings {
    /// Writes a reply for a client of `port`.
    pub(super) fn write(
        &self,
        listing: Listing,
        view: &Arc<View>,
        port: PortKind,
        naming: Naming,
        reply: &mut Reply<'_>,
    ) {
        view.note_shown();
        let proto = reply.proto();
        let print = || {
            let mut bytes = Vec::new();
            let reply = &mut Reply::new(&mut bytes, proto);
            match listing {
                Listing::Slots => slots(view, port, naming, reply),
                Listing::Shards => shards(view, naming, reply),
                Listing::Nodes => reply.verbatim("txt", nodes(view, port, naming).as_bytes()),
            }
            bytes.into()
        };
        reply.raw(&self.replies.get(view, (listing, port, naming.names(), proto), print));
    }

    /// The master that this node is shown with at one of its ports; none: it is no replica there.
    pub(crate) fn followed<'v>(&self, view: &'v Arc<View>, port: PortKind) -> Option<Endpoint<'v>> {
        Endpoint::master(view, self.followed.get(view, port, || followed(view, port))?)
    }
}

/// CLUSTER SLOTS: a range an entry, ascending: `[first, last, [host, port, id, metadata], ...]`, its master first, then the
/// replicas that answer.
fn slots(view: &View, port: PortKind, naming: Naming, reply: &mut Reply<'_>) {
    let ranges = ranges(view);
    reply.array(ranges.len());
    for range in ranges {
        let replica = |id: &NodeId| Endpoint::replica(view, *id);
        let replicas = range.replicas.iter().filter_map(replica);
        let replicas = replicas.filter(|replica| replica.answers && replica.ports.of(port.tls) != 0);
        let endpoints: Vec<Endpoint<'_>> =
            Endpoint::master(view, range.master).into_iter().chain(replicas).collect();
        reply.array(2 + endpoints.len());
        reply.integer(range.first.into());
        reply.integer(range.last.into());
        endpoints.iter().for_each(|endpoint| slots_node(endpoint, port.tls, naming, reply));
    }
}

fn slots_node(endpoint: &Endpoint<'_>, tls: bool, naming: Naming, reply: &mut Reply<'_>) {
    reply.array(4);
    let host = naming.endpoint(endpoint.node);
    match &host {
        Some(host) => reply.bulk(host.as_bytes()),
        None => reply.null(),
    }
    reply.integer(endpoint.ports.of(tls).into());
    reply.bulk(endpoint.id.to_string().as_bytes());
    // What else the node is called: an address for clients that cannot resolve its name, a name for those that verify certificates.
    let ip = naming.ip(endpoint.node);
    let others = [("ip", Some(ip.as_str())), ("hostname", endpoint.node.name())];
    let others = others.iter().filter_map(|(field, value)| Some((field, (*value)?)));
    let others = others.filter(|(_, value)| Some(*value) != host.as_deref());
    let others = others.chain(zone(endpoint).map(|zone| (&"availability-zone", zone)));
    reply.map(others.clone().count());
    for (field, value) in others {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

/// CLUSTER SHARDS: one entry a master with all its ranges (a client keeps one entry an address).
fn shards(view: &View, naming: Naming, reply: &mut Reply<'_>) {
    let mut masters = masters(view);
    // As in Redis, a failed master stands in its successor's entry. go-redis would go on calling one that has an entry of its own.
    let successor = |master: &Master<'_>| {
        let id = (!master.endpoint.answers && master.ranges.is_empty()).then_some(master.endpoint.id)?;
        let (shard, _) =
            view.topology.shards.iter().min_by_key(|(_, shard)| (shard.home != id, !shard.votes(id)))?;
        view.listed(*shard).filter(|node| !view.unreachable.contains(node))
    };
    let failed = Vec::from_iter(masters.extract_if(.., |master| successor(master).is_some()));
    reply.array(masters.len());
    for master in masters {
        let former = failed.iter().filter(|failed| successor(failed) == Some(master.endpoint.id));
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * master.ranges.len());
        for (first, last) in &master.ranges {
            reply.integer((*first).into());
            reply.integer((*last).into());
        }
        reply.bulk(b"nodes");
        reply.array(1 + master.replicas.len() + former.clone().count());
        shard_node(&master.endpoint, "master", naming, reply);
        master.replicas.iter().for_each(|replica| shard_node(replica, "replica", naming, reply));
        for failed in former {
            shard_node(&failed.endpoint, "master", naming, reply);
        }
    }
}

fn shard_node(endpoint: &Endpoint<'_>, role: &str, naming: Naming, reply: &mut Reply<'_>) {
    let hostname = endpoint.node.name();
    let ports = [("port", endpoint.ports.plain), ("tls-port", endpoint.ports.tls)];
    let ports = ports.iter().filter(|(_, port)| *port != 0);
    reply.map(6 + ports.clone().count() + hostname.iter().chain(&zone(endpoint)).count());
    let text = |reply: &mut Reply<'_>, field: &str, value: &str| {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    };
    text(reply, "id", &endpoint.id.to_string());
    for (field, port) in ports {
        reply.bulk(field.as_bytes());
        reply.integer((*port).into());
    }
    text(reply, "ip", &naming.ip(endpoint.node));
    text(reply, "endpoint", &naming.endpoint(endpoint.node).unwrap_or_default());
    if let Some(hostname) = hostname {
        text(reply, "hostname", hostname);
    }
    text(reply, "role", role);
    reply.bulk(b"replication-offset");
    reply.integer(0);
    text(reply, "health", if endpoint.answers { "online" } else { "fail" });
    if let Some(zone) = zone(endpoint) {
        text(reply, "availability-zone", zone);
    }
}

fn zone<'v>(endpoint: &Endpoint<'v>) -> Option<&'v str> {
    Some(endpoint.node.zone.as_str()).filter(|zone| !zone.is_empty())
}

/// CLUSTER NODES: `id ip:port@bus-port[,hostname] flags master ping pong epoch link ranges`, a line a node: first all
/// masters, then the replicas. Nodes here exchange no pings of their own, so both times are 0; the epoch is the topology's,
/// the same for all.
pub(super) fn nodes(view: &View, port: PortKind, naming: Naming) -> String {
    let masters = masters(view);
    let replicas = followers(view, &masters);
    let replicas =
        replicas.iter().filter(|(replica, _)| !replica.is_replica_port || replica.ports.of(port.tls) != 0);
    let replicas =
        replicas.map(|(replica, master)| line(replica, Some(*master), port, naming, view.topology.epoch));
    let replicas: Vec<String> = replicas.collect();
    let master = |master: &Master<'_>| {
        let range = |(first, last): &(u16, u16)| match first == last {
            true => format!(" {first}"),
            false => format!(" {first}-{last}"),
        };
        let ranges: String = master.ranges.iter().map(range).collect();
        line(&master.endpoint, None, port, naming, view.topology.epoch) + &ranges
    };
    masters.iter().map(master).chain(replicas).map(|line| line + "\n").collect()
}

/// CLUSTER REPLICAS: a line each, as in CLUSTER NODES.
pub(super) fn replicas(view: &View, master: NodeId, port: PortKind, naming: Naming, reply: &mut Reply<'_>) {
    let masters = masters(view);
    let replicas =
        masters.iter().filter(|known| known.endpoint.id == master).flat_map(|known| &known.replicas);
    let replicas = replicas.filter(|replica| replica.ports.of(port.tls) != 0);
    let lines: Vec<String> =
        replicas.map(|replica| line(replica, Some(master), port, naming, view.topology.epoch)).collect();
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
}

/// `master`: whose replica it is; none: it is one itself. `port`: where the client has come to that asks.
fn line(
    endpoint: &Endpoint<'_>,
    master: Option<NodeId>,
    port: PortKind,
    naming: Naming,
    epoch: u64,
) -> String {
    let hostname = endpoint.node.name().map(|name| format!(",{name}")).unwrap_or_default();
    let myself = if endpoint.myself && port.replica == endpoint.is_replica_port { "myself," } else { "" };
    let (ip, port, bus_port) =
        (naming.ip(endpoint.node), endpoint.ports.of(port.tls), endpoint.node.bus.port());
    let role = if master.is_none() { "master" } else { "slave" };
    let (fails, link) = if endpoint.answers { ("", "connected") } else { (",fail", "disconnected") };
    let master = master.map_or_else(|| "-".to_owned(), |master| master.to_string());
    format!(
        "{} {ip}:{port}@{bus_port}{hostname} {myself}{role}{fails} {master} 0 0 {epoch} {link}",
        endpoint.id
    )
}

/// The line of this node while it belongs to no cluster yet.
pub(super) fn stranger(id: NodeId, context: &Context, client: &Client) -> String {
    let (startup, live) = (&context.config.startup, context.config.live());
    let host = live.announce.host().map_or_else(|| client.local_addr.ip().to_string(), str::to_owned);
    // A connection that is not over TCP has come to none of the ports.
    let asked = Some(client.local_addr.port()).filter(|port| *port != 0).unwrap_or(startup.client_port());
    let [port, bus_port] = [asked, startup.bus_port()].map(|own| startup.published(&live.announce, own));
    let comma = if live.announce.hostname.is_empty() { "" } else { "," };
    format!(
        "{id} {host}:{port}@{bus_port}{comma}{} myself,master - 0 0 0 connected\n",
        live.announce.hostname
    )
}
