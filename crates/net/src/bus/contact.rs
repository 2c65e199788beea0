//! Which of this machine's addresses the connections with other nodes use, for a node that listens on several.

use std::net::IpAddr;
use std::sync::OnceLock;

/// A connection whose other end has proven the cluster's secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    /// The other node has connected.
    Accepted {
        /// To this address.
        at: IpAddr,
    },
    /// This node has connected.
    Dialled {
        /// To this address.
        peer: IpAddr,
    },
}

/// Hears of each contact before any call goes over its connection.
pub type ContactHook = Box<dyn Fn(Contact) + Send + Sync>;

/// The hook of a bus, once it has one.
#[derive(Default)]
pub(super) struct Contacts(pub OnceLock<ContactHook>);

impl Contacts {
    pub fn note(&self, contact: Contact) {
        if let Some(hook) = self.0.get() {
            hook(contact);
        }
    }
}
