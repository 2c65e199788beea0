//! What a client is told that a node is called: the one place that knows `cluster-preferred-endpoint-type`.
//!
//! As in Redis that setting is the answering node's, and the names are those that each node announces.

use std::net::IpAddr;

use slotcast_config::network::EndpointType;
use slotcast_topology::Node;
use slotcast_wire::redirect::Redirect;

use crate::context::Context;
use crate::shared::clients::Client;
use crate::shared::listings::Names;

/// How nodes are named to one client.
#[derive(Clone, Copy, Debug)]
pub struct Naming {
    /// This node's setting.
    pub preferred: EndpointType,
    /// Where the client has reached this machine, if that is to stand in for loopback.
    reached: Option<IpAddr>,
}

impl Naming {
    /// For no client in particular.
    pub fn general(context: &Context) -> Naming {
        Naming { preferred: context.config.live().cluster_preferred_endpoint_type, reached: None }
    }

    /// Nodes that listen on several addresses and have only met over loopback announce that. They all run on this machine, so a
    /// client from elsewhere finds them where it has found this one.
    pub fn of(context: &Context, client: &Client) -> Naming {
        let (local, live) = (client.local_addr.ip(), context.config.live());
        let stands_in = !local.is_loopback()
            && !local.is_unspecified()
            && live.announce.host().is_none()
            && context.config.startup.binds_loopback();
        Naming { preferred: live.cluster_preferred_endpoint_type, reached: stands_in.then_some(local) }
    }

    /// Two clients for which this is equal can share a reply.
    pub(crate) fn names(self) -> Names {
        (self.preferred, self.reached)
    }

    /// An address or a name, unless it is loopback and the client is elsewhere.
    pub fn reachable(self, host: &str) -> String {
        let is_loopback = |_: &IpAddr| host.parse().is_ok_and(|host: IpAddr| host.is_loopback());
        self.reached.filter(is_loopback).map_or_else(|| host.to_owned(), |reached| reached.to_string())
    }

    /// For replies where a client must find an IP address.
    pub fn ip(self, node: &Node) -> String {
        match node.host.parse::<IpAddr>() {
            Ok(_) => self.reachable(&node.host),
            Err(_) => node.bus.ip().to_string(),
        }
    }

    /// For replies that cannot leave the host out. A node without a host name is named by its address, where Redis says `?`.
    pub fn host(self, node: &Node) -> String {
        match self.preferred {
            _ if node.goes_by_address() => self.ip(node),
            EndpointType::Hostname if !node.hostname.is_empty() => node.hostname.clone(),
            _ => self.reachable(&node.host),
        }
    }

    /// For CLUSTER SLOTS and SHARDS, and redirects. `None`: the host that the client has asked.
    pub fn endpoint(self, node: &Node) -> Option<String> {
        (self.preferred != EndpointType::Unknown).then(|| self.host(node))
    }

    /// Sends a client that speaks TLS, or doesn't, to the node that leads `slot`.
    pub fn moved(self, slot: u16, leader: &Node, tls: bool) -> Redirect {
        Redirect::Moved {
            slot,
            host: self.endpoint(leader).unwrap_or_default(),
            port: leader.ports().of(tls),
        }
    }
}
