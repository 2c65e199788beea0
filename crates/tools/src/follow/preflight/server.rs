//! A server of either side, with its INFO.

use std::collections::BTreeMap;
use std::time::Instant;

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::Connection;
use crate::client::failure::Failure;
use crate::client::reply::{field, lines, number, part, setting};
use crate::client::target::Address;

/// What Redis counts as overhead for each key, and slotcast as part of the key.
const KEY_OVERHEAD: u64 = 32;

/// A master of the source, or a node of the target.
pub struct Server {
    pub address: Address,
    pub node: Connection,
    /// All sections of INFO, or the error that refused it, which has no fields.
    pub report: OwnedFrame,
    pub reported_at: Instant,
}

impl Server {
    pub fn ask(address: Address, mut node: Connection) -> Result<Self, String> {
        let report = match node.attempt(&["INFO", "all"]) {
            Ok(report) => report,
            Err(Failure::Lasting(why)) => OwnedFrame::Error(why.into()),
            Err(Failure::Passing(why)) => return Err(format!("{address}: {why}")),
        };
        Ok(Self { address, node, report, reported_at: Instant::now() })
    }

    /// The product's name and version.
    pub fn product(&self) -> Option<(&'static str, String)> {
        let names =
            [("slotcast", "slotcast_version"), ("Valkey", "valkey_version"), ("Redis", "redis_version")];
        names.into_iter().find_map(|(product, name)| Some((product, field(&self.report, name)?)))
    }

    /// The product's name, and its major and minor version.
    pub fn release(&self) -> Option<(&'static str, (u32, u32))> {
        let (product, version) = self.product()?;
        let mut numbers = version.split('.').map(str::parse);
        Some((product, (numbers.next()?.ok()?, numbers.next()?.ok()?)))
    }

    /// Of a slotcast node: that of its cluster's oldest node, or for a single node the second number of its release.
    pub fn format_version(&mut self) -> Option<u16> {
        if let Ok(cluster) = self.node.attempt(&["CLUSTER", "INFO"])
            && let Some(version) = number(&cluster, "cluster_version")
        {
            return version.try_into().ok();
        }
        let (_, (_, minor)) = self.release()?;
        minor.try_into().ok()
    }

    /// The count of keys in each database that has any.
    pub fn databases(&self) -> BTreeMap<u64, u64> {
        let count = |(name, value): (String, String)| Some((name.parse().ok()?, part(&value, "keys")?));
        lines(&self.report, "db").into_iter().filter_map(count).filter(|(_, keys)| *keys > 0).collect()
    }

    pub fn keys(&self) -> u64 {
        sum(self.databases().into_values())
    }

    /// Roughly the bytes that its keys and values take there, counted as slotcast counts its own.
    pub fn dataset(&self) -> u64 {
        let [dataset, used] = ["used_memory_dataset", "used_memory"].map(|name| number(&self.report, name));
        // Redis computes the first by a subtraction, which can wrap around.
        let values = dataset.or(used).filter(|bytes| Some(*bytes) <= used && self.keys() > 0).unwrap_or(0);
        values.saturating_add(self.keys().saturating_mul(KEY_OVERHEAD)).min(used.unwrap_or(0))
    }

    /// `None` also if CONFIG is forbidden.
    pub fn setting(&mut self, name: &str) -> Option<u64> {
        setting(&self.node.attempt(&["CONFIG", "GET", name]).ok()?)
    }
}

/// Of numbers that another server has given.
pub fn sum(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.fold(0, u64::saturating_add)
}
