//! Reads the memory limits of the target's nodes, and words the remedy for too little.

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_config::sizing::Sizing;

use crate::client::nodes::Nodes;
use crate::client::reply::{field, number};

/// Stands for a limit that is not set, or not known.
pub const UNLIMITED: u64 = u64::MAX;
const MIB: u64 = 1 << 20;

/// Which keys a `maxmemory-policy` lets go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evicts {
    Nothing,
    Volatile,
    All,
}

impl Evicts {
    /// By a server's INFO.
    pub fn of(report: &OwnedFrame) -> Self {
        match field(report, "maxmemory_policy").unwrap_or_default().split('-').next() {
            Some("allkeys") => Self::All,
            Some("volatile") => Self::Volatile,
            _ => Self::Nothing,
        }
    }
}

/// The lowest of each limit among the nodes that hold a replica, since leaders keep their followers' limits. All are bytes of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    pub maxmemory: u64,
    /// What replaces `maxmemory` during an import. A node of format 6 has no margin.
    pub import: u64,
    /// What the machine or container bears.
    pub machine: u64,
    pub evicts: Evicts,
}

impl Limits {
    /// By the nodes' [`reports`]; `None` if there are none.
    pub fn of(reports: &[OwnedFrame]) -> Option<Self> {
        let lowest = |names: &[&str]| {
            let first_set =
                |report| names.iter().find_map(|name| number(report, name).filter(|bytes| *bytes > 0));
            reports.iter().filter_map(first_set).min().unwrap_or(UNLIMITED)
        };
        Some(Self {
            maxmemory: lowest(&["maxmemory"]),
            import: lowest(&["maxmemory_import", "maxmemory"]),
            machine: lowest(&["maxmemory_machine", "total_system_memory"]),
            evicts: reports.iter().map(Evicts::of).min()?,
        })
    }

    /// What a node takes during an import.
    pub fn room(&self) -> u64 {
        if self.import == UNLIMITED { self.machine } else { self.import }
    }

    /// What gives each node room for so many bytes of keys. It never advises a `maxmemory` that would get a node killed.
    pub fn remedy(&self, bytes: u64) -> String {
        let megabytes = bytes.div_ceil(MIB);
        let bytes = megabytes.saturating_mul(MIB);
        let mut steps = Vec::new();
        if bytes > self.machine {
            let machine = Sizing::DISKLESS.machine_for(bytes).div_ceil(MIB);
            steps.push(format!("give each node a machine or container with {machine} MiB of memory"));
        }
        if bytes > self.maxmemory || steps.is_empty() {
            steps.push(format!(
                "raise its maxmemory with `CONFIG SET maxmemory {megabytes}mb` on each node that has less"
            ));
        }
        steps.join(", and then ")
    }
}

/// The INFO of the target's nodes that answer and hold a replica. A node may be there twice, by two of its ports.
pub fn reports(nodes: &Nodes) -> Vec<OwnedFrame> {
    let mut addresses = nodes.members();
    if addresses.is_empty() {
        addresses.push(nodes.entry().clone());
    }
    let asked =
        addresses.iter().filter_map(|address| nodes.command_at(address, &["INFO", "memory", "import"]).ok());
    asked.filter(|report| field(report, "import_state").as_deref() != Some("unknown")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_node_of_format_6_takes_the_margin_away() {
        let report = |more: &str| {
            let common = "maxmemory:100\r\nmaxmemory_policy:allkeys-lru\r\ntotal_system_memory:900\r\n";
            OwnedFrame::BulkString(format!("{common}{more}").into())
        };
        let reports = [report("maxmemory_import:135\r\nmaxmemory_machine:700\r\n"), report("")];
        let limits = Limits { maxmemory: 100, import: 135, machine: 700, evicts: Evicts::All };
        assert_eq!(Limits::of(&reports[..1]), Some(limits));
        assert_eq!(Limits::of(&reports), Some(Limits { import: 100, ..limits }));
    }
}
