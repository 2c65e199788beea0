//! Writes that fail for lack of a working disk, of room or of memory.

use std::collections::BTreeSet;

use slotcast_base::id::NodeId;

use crate::health::impact::{Impact, Impacts};
use crate::health::{Case, is_nearly_full};

impl Case<'_> {
    /// Names the shards in which bad disks leave no majority that can store an entry.
    pub(super) fn unwritable(&self) -> Option<String> {
        let troubled = self.reports().filter(|(_, report)| report.disk_trouble.is_some());
        let troubled: BTreeSet<NodeId> = troubled.map(|(id, _)| id).collect();
        let mut shards = Vec::new();
        for (id, shard) in &self.view.topology.shards {
            let storing = shard.voting().filter(|node| self.lives(*node) && !troubled.contains(node));
            let lacks_majority = 2 * storing.count() <= shard.voting().count();
            let bad_disks = shard.voting().filter(|node| troubled.contains(node)).count();
            // A node that sees no leader may be cut off, so then silent nodes prove nothing.
            let is_certain = self.leader(*id).is_some() || 2 * bad_disks >= shard.voting().count();
            if lacks_majority && bad_disks > 0 && is_certain {
                shards.push(id.0.to_string());
            }
        }
        (!shards.is_empty()).then(|| {
            format!(
                "These shards cannot store writes, as no majority of their replicas has a working disk: {}. See to the disks of {}.",
                shards.join(", "),
                self.names(&troubled)
            )
        })
    }

    /// The impacts that the nodes report, and those that follow from their figures.
    pub(super) fn reported_impacts(&self) -> Impacts {
        let mut impacts = Impacts::new();
        for (_, report) in self.reports() {
            impacts.extend(&report.impacts);
            if !report.lasting_holds.is_empty() {
                impacts.insert(Impact::NoRequests);
            }
            let lacks_room = report.refuses_growth || report.disk.is_some_and(|(free, needed)| free < needed);
            if lacks_room || report.disk_trouble.is_some() {
                impacts.insert(Impact::Disk);
            }
            if report.memory.is_some_and(|(used, limit)| is_nearly_full(used, limit)) {
                impacts.insert(Impact::Memory);
            }
            let is_out_of_memory = report.memory.is_some_and(|(used, limit)| used >= limit);
            if (report.refuses_growth || is_out_of_memory) && !report.led.is_empty() {
                impacts.insert(Impact::NoWrites);
            }
        }
        impacts
    }
}
