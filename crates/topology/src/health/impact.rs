//! What the findings of a health check mean for clients, in the few kinds that metrics export and alerts read.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// An outage, or a warning ahead of one. Nodes of other releases read the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Impact {
    /// Some keys are neither read nor written.
    NoRequests,
    /// Writes of some keys are refused, or wait.
    NoWrites,
    /// A node takes no new clients.
    NoConnections,
    /// A disk is slow, hung, failed or short of room.
    Disk,
    /// A node that evicts nothing is near `maxmemory`.
    Memory,
    /// A node is near `maxclients`.
    Clients,
    /// A certificate expires soon.
    Certificate,
    /// A node would not start again, or not with its keys.
    Restart,
    /// A kind that a later release has added.
    #[serde(other)]
    Unknown,
}

/// All kinds that were found.
pub type Impacts = BTreeSet<Impact>;

impl Impact {
    /// The outages, with their labels in the metrics.
    pub const OUTAGES: [(Impact, &str); 3] = [
        (Impact::NoRequests, "requests"),
        (Impact::NoWrites, "writes"),
        (Impact::NoConnections, "connections"),
    ];

    /// The warnings, with their labels in the metrics.
    pub const WARNINGS: [(Impact, &str); 5] = [
        (Impact::Disk, "disk"),
        (Impact::Memory, "memory"),
        (Impact::Clients, "clients"),
        (Impact::Certificate, "certificate"),
        (Impact::Restart, "restart"),
    ];
}
