//! What a near cache can be told when it is made.

use std::fmt;
#[cfg(feature = "tls")]
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
#[cfg(feature = "tls")]
use tokio_rustls::rustls::ClientConfig;

use crate::memory::l1::Limits;
use crate::net::connection::request;
use crate::net::socket::Way;
use crate::policy::Policy;
use crate::write::recovery::Bounds;

/// A user's name and password, as ACL SETUSER or `requirepass` has set them. The password is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// `default`, where there is only a password.
    pub user: String,
    /// Its password.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Where the cluster is, how much to keep, how long to trust it. All but the seeds have defaults.
///
/// ```
/// use std::time::Duration;
/// use slotcast_near_cache::options::Options;
///
/// let options = Options { max_staleness: Duration::from_millis(500), ..Options::new(["10.0.0.1:7001"]) };
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    /// Some nodes, `host:port`; the cluster names the others.
    pub seeds: Vec<String>,
    /// Whom to log in as; none: nobody, where no password is asked.
    pub login: Option<Login>,
    /// What connections are encrypted with; none: they aren't. The seeds' ports are then those with TLS.
    #[cfg(feature = "tls")]
    pub tls: Option<Arc<ClientConfig>>,
    /// Addresses as the cluster names them, and as they are reached from here (port forwarding, NAT); others stay.
    pub addresses: Vec<(String, String)>,
    /// Without news from a quorum for so long, reads go to the cluster; entries are kept. 2 s.
    pub max_staleness: Duration,
    /// Entries kept; beyond it those not used lately go. 100,000.
    pub max_entries: usize,
    /// Bytes kept, likewise. 256 MiB.
    pub max_bytes: usize,
    /// Only keys that begin with one of these are kept and told of; none: all that the user may read. At most 64 of 1,024
    /// bytes.
    pub prefixes: Vec<Bytes>,
    /// How often the stream is vouched for; well below `max_staleness`. 250 ms.
    pub heartbeat: Duration,
    /// How long one request is tried, through redirects, failovers and lost connections. 5 s.
    pub timeout: Duration,
    /// How long loaded values are good for, and more; [`NearCache::with`] gives others.
    ///
    /// [`NearCache::with`]: crate::cache::NearCache::with
    pub policy: Policy,
    /// How many writes are remembered that the cluster can't take at the moment, and for how long.
    pub recovery: Bounds,
}

impl Options {
    /// The defaults.
    pub fn new<S: Into<String>>(seeds: impl IntoIterator<Item = S>) -> Self {
        Self {
            seeds: seeds.into_iter().map(Into::into).collect(),
            login: None,
            #[cfg(feature = "tls")]
            tls: None,
            addresses: Vec::new(),
            max_staleness: Duration::from_secs(2),
            max_entries: 100_000,
            max_bytes: 256 << 20,
            prefixes: Vec::new(),
            heartbeat: Duration::from_millis(250),
            timeout: Duration::from_secs(5),
            policy: Policy::default(),
            recovery: Bounds::default(),
        }
    }

    pub(crate) fn limits(&self) -> Limits {
        Limits {
            max_entries: self.max_entries,
            max_bytes: self.max_bytes,
            max_staleness: self.max_staleness,
            prefixes: self.prefixes.clone(),
        }
    }

    /// How a node is reached that the cluster names so.
    pub(crate) fn way(&self, address: &str) -> Way {
        let known = self.addresses.iter().find(|(named, _)| named == address);
        Way {
            address: known.map_or(address, |(_, reached)| reached).to_owned(),
            hello: self.hello(),
            #[cfg(feature = "tls")]
            tls: self.tls.clone(),
        }
    }

    /// What a connection begins with: the protocol, and who it is.
    fn hello(&self) -> Vec<u8> {
        match &self.login {
            Some(Login { user, password }) => request(&["HELLO", "3", "AUTH", user, password]),
            None => request(&["HELLO", "3"]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_sent_and_never_printed() {
        let login = Login { user: "shop".into(), password: "hidden".into() };
        let options = Options { login: Some(login), ..Options::new(["a:1"]) };
        assert!(String::from_utf8(options.hello()).unwrap().ends_with("$4\r\nshop\r\n$6\r\nhidden\r\n"));
        assert!(!format!("{options:?}").contains("hidden"));
    }
}
