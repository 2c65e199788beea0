//! A network that takes its time: a node listens at one address and is known by another, where a relay is.

use std::time::Duration;

use slotcast_testkit::ports::BUS;
use slotcast_testkit::proxy::{Line, Proxy};

use crate::nodes::Cluster;

const HOST: &str = "127.0.0.2";
/// The flags of a node behind a relay.
pub const RELAYED: [&str; 4] = ["--bind", "127.0.0.1", "--cluster-announce-ip", HOST];

/// Carries the connections that other nodes open to one node, until it is dropped.
pub struct Relay([Proxy; 2]);

impl Relay {
    /// In front of a node that has yet to be run, with `RELAYED`.
    pub fn before(cluster: &mut Cluster, n: usize, round_trip: Duration) -> Relay {
        cluster.names.insert(n, HOST.to_owned());
        let ports = [cluster.ports[n], cluster.ports[n] + BUS];
        Relay(ports.map(|port| Proxy::delayed((HOST, port), port, round_trip / 2)))
    }

    /// Nothing arrives from now on, and no connection is closed for it.
    pub fn cut(&self) {
        for proxy in &self.0 {
            proxy.set(Line::Silent);
        }
    }
}
