//! Where this node says that it is. That may change while it runs: by CONFIG SET, when its name comes to mean another address, or
//! when it finds out at which of its machine's addresses other nodes meet it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use slotcast_net::bus::contact::Contact;
use slotcast_net::local::{is_own, source_towards};
use slotcast_topology::{Ports, StandalonePorts};
use tokio::sync::watch;
use tokio::time::Instant;

/// What the configuration says of it. Ports are those that others connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announced {
    /// An address or a name; `None`: one of the addresses that the node listens on.
    pub host: Option<String>,
    /// A name for clients only; empty: none.
    pub hostname: String,
    /// For so long after the start, its name may lead clients to a former address.
    pub dns_ttl: Duration,
    /// Its `availability-zone`; empty: none.
    pub zone: String,
    /// Where it serves what it leads.
    pub ports: Ports,
    /// Where clients see it as a replica.
    pub replica_ports: Ports,
    /// For clients that know no clusters.
    pub standalone: StandalonePorts,
    /// For other nodes; `None`: the one that the bus listens on.
    pub bus_port: Option<u16>,
}

/// Why a node takes an address for its own, the weakest reason first. Only a stronger one changes the address, so it does not
/// flap on a machine with several.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// It is the default.
    None,
    /// A node of this machine has connected to it, over loopback.
    Loopback,
    /// The route to the address that this node had before begins there.
    Guess,
    /// A connection to another node comes from it, or the node had it before.
    Used,
    /// Another node has connected to it, or `bind` has it first.
    Reached,
}

/// The [`Announced`] in force, and the address that goes with it. Starts with the first address that the bus listens on.
pub struct Location {
    listening: Vec<SocketAddr>,
    state: Mutex<State>,
    /// Since when the node knows where it is.
    known: watch::Sender<Option<Instant>>,
}

struct State {
    announced: Announced,
    /// What its host stands for.
    resolved: Option<IpAddr>,
    /// The address to announce without a host.
    own: (IpAddr, Evidence),
}

impl Location {
    /// A host that is a name is unknown until [`Location::announce`] says what it means.
    pub fn new(listening: Vec<SocketAddr>, announced: Announced) -> Location {
        let addresses = || listening.iter().map(SocketAddr::ip);
        let own = match addresses().find(|address| !address.is_unspecified()) {
            Some(first) if !first.is_loopback() => (first, Evidence::Reached),
            Some(first) => (first, Evidence::None),
            None if addresses().any(|any| any.is_ipv4()) => (Ipv4Addr::LOCALHOST.into(), Evidence::None),
            None => (Ipv6Addr::LOCALHOST.into(), Evidence::None),
        };
        let resolved = announced.host.as_ref().and_then(|host| host.parse().ok());
        let known = (announced.host.is_none() || resolved.is_some()).then(Instant::now);
        let state = Mutex::new(State { announced, resolved, own });
        Location { listening, state, known: watch::Sender::new(known) }
    }

    /// What is announced, and where other nodes reach this one.
    pub fn now(&self) -> (Announced, SocketAddr) {
        let state = self.state.lock();
        (state.announced.clone(), self.bus_in(&state))
    }

    /// Where other nodes reach this one.
    pub fn bus(&self) -> SocketAddr {
        self.bus_in(&self.state.lock())
    }

    fn bus_in(&self, state: &State) -> SocketAddr {
        let port = state.announced.bus_port.or(self.listening.first().map(SocketAddr::port));
        SocketAddr::new(state.resolved.unwrap_or(state.own.0), port.unwrap_or_default())
    }

    /// Puts other settings in force; `resolved` is the address of their host, if they have one.
    pub fn announce(&self, announced: Announced, resolved: Option<IpAddr>) {
        let mut state = self.state.lock();
        (state.announced, state.resolved) = (announced, resolved);
        self.known.send_if_modified(|since| since.is_none() && since.replace(Instant::now()).is_none());
    }

    /// Since when the node knows its address; `None`: its name has not resolved yet, and [`Location::bus`] is a placeholder.
    pub fn known_since(&self) -> Option<Instant> {
        *self.known.borrow()
    }

    /// Waits until it does.
    pub async fn until_known(&self) {
        let _ = self.known.subscribe().wait_for(Option::is_some).await;
    }

    /// Whether the next connection to another machine may give the node another address.
    pub fn is_provisional(&self) -> bool {
        let state = self.state.lock();
        self.has_choice() && state.announced.host.is_none() && state.own.1 < Evidence::Used
    }

    /// Learns from a connection with a node that knows the cluster's secret.
    pub fn note(&self, contact: Contact) {
        if !self.has_choice() {
            return;
        }
        match contact {
            Contact::Accepted { at } if at.is_loopback() => self.consider(at, Evidence::Loopback),
            Contact::Accepted { at } => self.consider(at, Evidence::Reached),
            Contact::Dialled { peer } => self.consider_route(peer, Evidence::Used),
        }
    }

    /// Starts from the address of the process before, so that a restart does not announce loopback meanwhile.
    pub fn recall(&self, before: IpAddr) {
        if !self.has_choice() {
            return;
        }
        match is_own(before) {
            true if before.is_loopback() => self.consider(before, Evidence::Loopback),
            true => self.consider(before, Evidence::Used),
            false => self.consider_route(before, Evidence::Guess),
        }
    }

    fn has_choice(&self) -> bool {
        let addresses = || self.listening.iter().map(SocketAddr::ip);
        addresses().any(|address| address.is_unspecified())
            || (self.listening.len() > 1 && addresses().any(|address| !address.is_loopback()))
    }

    fn consider_route(&self, peer: IpAddr, evidence: Evidence) {
        let Some(source) = source_towards(peer).filter(|source| !source.is_loopback()) else { return };
        // The route may begin where this node does not listen: any other address is still better than loopback.
        let bound = self.listening.iter().map(SocketAddr::ip);
        let mut others = bound.filter(|address| !address.is_loopback() && !address.is_unspecified());
        if let Some(address) =
            Some(source).filter(|source| self.listens_at(*source)).or_else(|| others.next())
        {
            self.consider(address, evidence);
        }
    }

    fn listens_at(&self, address: IpAddr) -> bool {
        let covers =
            |own: IpAddr| own == address || (own.is_unspecified() && own.is_ipv4() == address.is_ipv4());
        self.listening.iter().any(|own| covers(own.ip()))
    }

    fn consider(&self, address: IpAddr, evidence: Evidence) {
        // It means nothing without the name of an interface.
        let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
        if is_link_local || !self.listens_at(address) {
            return;
        }
        let mut state = self.state.lock();
        let (before, reason) = state.own;
        let is_lost = || address != before && evidence >= Evidence::Used && !is_own(before);
        if evidence > reason || is_lost() {
            state.own = (address, evidence);
            if address != before && state.announced.host.is_none() {
                tracing::info!("this node announces {address}, which is its address towards the other nodes");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn location(listening: &[&str], host: Option<&str>) -> Location {
        let listening = listening.iter().map(|address| SocketAddr::new(ip(address), 17001)).collect();
        Location::new(listening, Announced { host: host.map(str::to_owned), ..Announced::default() })
    }

    fn met_at(location: &Location, address: &str) -> String {
        location.note(Contact::Accepted { at: ip(address) });
        location.bus().ip().to_string()
    }

    #[test]
    fn a_wildcard_takes_the_address_where_it_is_met_and_never_goes_back_to_loopback() {
        let wildcard = location(&["0.0.0.0"], None);
        assert!(wildcard.is_provisional() && wildcard.bus().ip() == ip("127.0.0.1"));
        assert_eq!(met_at(&wildcard, "127.0.0.11"), "127.0.0.11");
        assert_eq!(met_at(&wildcard, "127.0.0.1"), "127.0.0.11");
        assert_eq!(met_at(&wildcard, "192.0.2.7"), "192.0.2.7");
        assert_eq!(met_at(&wildcard, "127.0.0.1"), "192.0.2.7");
        assert!(!wildcard.is_provisional());
        assert_eq!(location(&["::"], None).bus().ip(), ip("::1"));
    }

    #[test]
    fn of_several_addresses_only_one_that_is_bound_is_taken() {
        let both = location(&["127.0.0.1", "192.0.2.7"], None);
        assert_eq!(met_at(&both, "192.0.2.8"), "127.0.0.1");
        assert_eq!(met_at(&both, "192.0.2.7"), "192.0.2.7");
        assert_eq!(met_at(&location(&["127.0.0.1", "::1"], None), "::1"), "127.0.0.1");
    }

    #[test]
    fn what_is_configured_wins_and_a_name_is_unknown_until_it_resolves() {
        assert_eq!(met_at(&location(&["0.0.0.0"], Some("192.0.2.1")), "192.0.2.7"), "192.0.2.1");
        let named = location(&["0.0.0.0"], Some("cache-0"));
        assert_eq!(named.known_since(), None);
        named.announce(Announced { bus_port: Some(9), ..named.now().0 }, Some(ip("192.0.2.2")));
        assert!(named.known_since().is_some());
        assert_eq!(named.bus().to_string(), "192.0.2.2:9");
    }
}
