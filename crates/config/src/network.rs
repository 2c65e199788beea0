//! Where a node listens (`bind`), and what it tells others about where it is (`cluster-announce-*`).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs};
use std::str::FromStr;

use slotcast_net::local::is_own;

/// A host name has fewer bytes than this.
const LONGEST_NAME: usize = 256;

/// Where to listen. Written `127.0.0.1`, `*` (all IPv4), `::*` (all IPv6) or as a host name; `-` in front: skip it if the
/// machine does not have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bind {
    /// `None`: it was written as an address.
    pub name: Option<String>,
    /// That address; or those of the name that this machine has, which may be none yet.
    pub addresses: Vec<IpAddr>,
    /// It may be missing.
    pub optional: bool,
}

impl Bind {
    /// Whether other machines may reach it. A name that is still waited for may come to mean anything.
    pub fn is_open(&self) -> bool {
        self.is_awaited() || self.addresses.iter().any(|address| !address.is_loopback())
    }

    /// Whether it is needed, and a name that stands for no address of this machine yet.
    pub fn is_awaited(&self) -> bool {
        self.addresses.is_empty() && !self.optional
    }

    /// Looks its name up, which blocks.
    pub fn resolved(mut self) -> Bind {
        if let Some(name) = &self.name {
            let found = (name.as_str(), 0).to_socket_addrs().into_iter().flatten();
            self.addresses = found.map(|found| found.ip()).filter(|address| is_own(*address)).collect();
            // IPv4 comes first, and is what a cluster's node announces.
            self.addresses.sort_unstable();
            self.addresses.dedup();
        }
        self
    }
}

impl FromStr for Bind {
    type Err = ();
    /// A name is looked up at once, since `protected-mode` depends on what it means.
    fn from_str(text: &str) -> Result<Bind, ()> {
        let (optional, text) = text.strip_prefix('-').map_or((false, text), |rest| (true, rest));
        let address = match (text, text.parse()) {
            ("*", _) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            ("::*", _) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            (_, Ok(address)) => address,
            _ if is_name(text) => {
                return Ok(Bind { name: Some(text.to_owned()), addresses: Vec::new(), optional }.resolved());
            }
            _ => return Err(()),
        };
        Ok(Bind { name: None, addresses: vec![address], optional })
    }
}

impl fmt::Display for Bind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.optional { "-" } else { "" })?;
        match (&self.name, self.addresses.first()) {
            (Some(name), _) => f.write_str(name),
            (None, Some(&IpAddr::V4(Ipv4Addr::UNSPECIFIED))) => f.write_str("*"),
            (None, Some(&IpAddr::V6(Ipv6Addr::UNSPECIFIED))) => f.write_str("::*"),
            (None, address) => address.map_or(Ok(()), |address| address.fmt(f)),
        }
    }
}

/// Whether a resolver might ever know it; `10.0.0.256` is a mistyped address. Docker's names have underscores.
fn is_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_numeric = text.contains('.') && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    (1..LONGEST_NAME).contains(&text.len()) && text.bytes().all(is_plain) && !is_numeric
}

/// One field a `cluster-announce-` directive. Empty or 0: what the node has itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs)] // the table documents each field
pub struct Announce {
    /// Ask [`Announce::host`].
    pub ip: String,
    pub hostname: String,
    /// Ask [`Announce::zone`].
    pub zone: String,
    pub port: u16,
    pub tls_port: u16,
    pub bus_port: u16,
    pub mapped_ports: Vec<PortMapping>,
}

impl Announce {
    /// `availability-zone`. Valkey accepts any text, but it has to fit on a line of INFO and into the topology.
    pub fn zone(&self) -> String {
        self.zone.chars().take(LONGEST_NAME).map(|char| if char.is_control() { ' ' } else { char }).collect()
    }

    /// The address or name that `cluster-announce-ip` gives. A wildcard is none: nobody can be sent there.
    pub fn host(&self) -> Option<&str> {
        let is_wildcard = || self.ip.parse().is_ok_and(|address: IpAddr| address.is_unspecified());
        Some(self.ip.as_str()).filter(|host| !host.is_empty() && !is_wildcard())
    }

    /// Refuses what would be waited for in vain, or sends clients astray. `ports`: all that the node listens on.
    pub fn check(&self, ports: &[u16]) -> Result<(), String> {
        // What else the resolver reads as an address: `127.1`, or `fe80::1%eth0`.
        let is_address = |host: &str| (host, 0).to_socket_addrs().is_ok();
        let is_odd = |host: &&str| !is_name(host) && host.parse::<IpAddr>().is_err();
        let may_be_address =
            |host: &str| host.contains('%') || host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        if let Some(host) = self.host().filter(is_odd)
            && !(may_be_address(host) && is_address(host))
        {
            return Err(format!("cluster-announce-ip: {host:?} is neither an IP address nor a host name"));
        }
        for (at, mapping) in self.mapped_ports.iter().enumerate() {
            if !ports.contains(&mapping.own) {
                return Err(format!(
                    "cluster-announce-mapped-ports {mapping}: this node has no port {}; write the published port first",
                    mapping.own
                ));
            }
            let clashes =
                |other: &&PortMapping| other.own == mapping.own || other.published == mapping.published;
            if let Some(other) = self.mapped_ports[..at].iter().find(clashes) {
                return Err(format!(
                    "cluster-announce-mapped-ports: {other} and {mapping} name the same port"
                ));
            }
        }
        Ok(())
    }
}

/// Redis's rule for `cluster-announce-hostname`, which stands unquoted in CLUSTER NODES.
pub(crate) fn hostname(word: &str) -> Result<String, String> {
    if word.len() >= LONGEST_NAME {
        return Err(format!("Hostnames must be less than {LONGEST_NAME} characters"));
    }
    match word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.".contains(&byte)) {
        true => Ok(word.to_owned()),
        false => Err("Hostnames may only contain alphanumeric characters, hyphens or dots".to_owned()),
    }
}

/// `published:own`, in the order of `docker run -p`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortMapping {
    /// What others connect to.
    pub published: u16,
    /// What the node listens on.
    pub own: u16,
}

impl FromStr for PortMapping {
    type Err = ();
    fn from_str(text: &str) -> Result<PortMapping, ()> {
        let (published, own) = text.split_once(':').ok_or(())?;
        let port = |text: &str| text.parse().ok().filter(|port| *port != 0).ok_or(());
        Ok(PortMapping { published: port(published)?, own: port(own)? })
    }
}

impl fmt::Display for PortMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.published, self.own)
    }
}

/// What clients are told to connect to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EndpointType {
    /// A node's address, or the name in its `cluster-announce-ip`.
    #[default]
    Ip,
    /// Its `cluster-announce-hostname`.
    Hostname,
    /// The host that they have asked, with the node's port.
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_as_open_as_its_addresses() {
        let bind = |text: &str| text.parse::<Bind>().unwrap();
        assert_eq!(bind("localhost").addresses[0], IpAddr::from(Ipv4Addr::LOCALHOST));
        assert!(!bind("localhost").is_open() && bind("*").is_open());
        let unknown = |optional| Bind { name: Some("later".into()), addresses: Vec::new(), optional };
        assert!(unknown(false).is_awaited() && unknown(false).is_open());
        assert!(!unknown(true).is_awaited() && !unknown(true).is_open());
        for bad in ["10.0.0.256", "10.0.0.1:6379", "a b", "-", "$POD_IP"] {
            assert_eq!(bad.parse::<Bind>(), Err(()), "{bad}");
        }
    }

    #[test]
    fn what_cannot_be_announced_is_refused() {
        let host = |ip: &str| Announce { ip: ip.into(), ..Announce::default() }.check(&[]);
        for good in ["", "10.0.0.1", "::1", "cache-0.cache", "app_cache_1", "127.1"] {
            assert_eq!(host(good), Ok(()), "{good}");
        }
        for bad in ["10.0.0.1:7001", "$(POD_IP)", "a\r\nb"] {
            assert!(host(bad).unwrap_err().contains("neither"), "{bad}");
        }
        let mapped = |text: &str| {
            let mapped_ports = text.split(' ').map(|word| word.parse().unwrap()).collect();
            Announce { mapped_ports, ..Announce::default() }.check(&[6379, 6380])
        };
        assert_eq!(mapped("7001:6379 7101:6380"), Ok(()));
        assert!(mapped("6379:7001").unwrap_err().contains("published port first"));
        assert!(mapped("7001:6379 7001:6380").unwrap_err().contains("the same port"));
    }
}
