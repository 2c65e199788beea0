//! Whether the source's keys fit into the target's memory, during the import and after it.

use indicatif::HumanBytes;
use redis_protocol::resp2::types::OwnedFrame;
use slotcast_wire::slot::SLOTS;

use crate::client::nodes::Nodes;
use crate::client::reply::{field, number, setting};
use crate::client::target::Target;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::room::Estimate;
use crate::follow::preflight::server::Server;
use crate::follow::room::limits::{Evicts, Limits, UNLIMITED, reports};

/// Keys that fill more of their room get a warning, because their size is only estimated.
const TIGHT_PERCENT: u64 = 90;
/// They fill this much of the size that is advised.
const ADVISED_PERCENT: u64 = 85;

/// Checks a slotcast with so many shards, before a new import.
pub fn check(masters: &[Server], target: &Target, shards: usize, needed: &Estimate, findings: &mut Findings) {
    let nodes = Nodes::ask(target.clone()).ok();
    let reports = nodes.as_ref().map(reports).unwrap_or_default();
    let (Some(nodes), Some(limits)) = (nodes, Limits::of(&reports)) else {
        return findings.warn("the target does not tell its memory", "give its user +info");
    };
    let share = told_share(&reports).unwrap_or_else(|| presumed_share(&nodes, shards));
    // Numbered databases are whole on each replica of one shard.
    let bytes = needed.bytes as f64 * (needed.numbered_share + (1.0 - needed.numbered_share) * share);
    let source_evicts = masters.iter().map(evicts_now).min().unwrap_or(Evicts::Nothing);
    judge(bytes as u64, (bytes * needed.persistent_share) as u64, source_evicts, &limits, findings);
    if let Some(doubt) = &needed.doubt {
        findings
            .remarks
            .push(format!("{doubt}; the source's own sizes stand in, and compressed values take more here"));
    }
    check_policy(masters, &limits, findings);
}

/// The share of all slots on the node that holds the most. `None`: a node of an earlier release does not tell.
fn told_share(reports: &[OwnedFrame]) -> Option<f64> {
    let slots: Option<Vec<u64>> = reports.iter().map(|report| number(report, "replica_slots")).collect();
    Some(slots?.into_iter().max()? as f64 / SLOTS as f64)
}

fn presumed_share(nodes: &Nodes, shards: usize) -> f64 {
    let count =
        nodes.command(&["CLUSTER", "INFO"]).ok().and_then(|info| number(&info, "cluster_known_nodes"));
    let replicas = nodes.command(&["CONFIG", "GET", "cluster-copies"]).ok().and_then(|reply| setting(&reply));
    fullest_share(count.unwrap_or(1), replicas.unwrap_or(1), shards as u64)
}

/// The share of all keys on the node with the most replicas, if the shards are of one size.
fn fullest_share(nodes: u64, replicas: u64, shards: u64) -> f64 {
    let held = shards.saturating_mul(replicas).div_ceil(nodes.max(1));
    held.min(shards) as f64 / shards.max(1) as f64
}

/// A node is to take `bytes`, of which `persistent` have no deadline.
fn judge(bytes: u64, persistent: u64, source_evicts: Evicts, limits: &Limits, findings: &mut Findings) {
    let remedy = limits.remedy((bytes / ADVISED_PERCENT).saturating_mul(100));
    let size = format!("the source's keys take about {} on a node of the target", HumanBytes(bytes));
    let fact = format!("{size}, which has room for {} during an import", HumanBytes(limits.room()));
    let maxmemory = HumanBytes(limits.maxmemory);
    if bytes > limits.room() {
        return findings.refuse(&fact, &remedy);
    }
    if limits.evicts == Evicts::Volatile && persistent > limits.maxmemory {
        let cause = format!(
            "{size}. Those without a TTL, which its policy never evicts, take {}, and its maxmemory is {maxmemory}",
            HumanBytes(persistent)
        );
        return findings.refuse(&cause, &remedy);
    }
    if bytes > limits.machine {
        findings.warn(&format!("{size}, whose memory bears only {}", HumanBytes(limits.machine)), &remedy);
    } else if bytes > limits.room() / 100 * TIGHT_PERCENT {
        findings.warn(&format!("{fact}, so the import may have to wait for more"), &remedy);
    } else {
        findings.remarks.push(fact);
    }
    if bytes > limits.maxmemory {
        let excess = HumanBytes(bytes - limits.maxmemory);
        let loss = format!("after --finish it evicts about {excess}, down to its maxmemory of {maxmemory}");
        if source_evicts < limits.evicts {
            findings.warn(&format!("the target drops keys that the source would keep: {loss}"), &remedy);
        } else {
            findings.remarks.push(loss);
        }
    }
}

/// A policy has no effect without a `maxmemory`.
fn evicts(master: &Server) -> Evicts {
    if number(&master.report, "maxmemory") > Some(0) { Evicts::of(&master.report) } else { Evicts::Nothing }
}

/// A policy has no effect far below the `maxmemory` either.
fn evicts_now(master: &Server) -> Evicts {
    let nearly_full = number(&master.report, "maxmemory").map(|limit| limit / 100 * ADVISED_PERCENT);
    if number(&master.report, "used_memory") >= nearly_full { evicts(master) } else { Evicts::Nothing }
}

/// A cache's application keeps adding keys, and counts on their eviction.
fn check_policy(masters: &[Server], limits: &Limits, findings: &mut Findings) {
    let evicts_more = |master: &&Server| evicts(master) > limits.evicts;
    let policy =
        masters.iter().find(evicts_more).and_then(|master| field(&master.report, "maxmemory_policy"));
    if let Some(policy) = policy.filter(|_| limits.maxmemory != UNLIMITED) {
        findings.warn(
            "the source evicts keys that the target would keep, so the target may fill up and refuse writes",
            &format!("run `CONFIG SET maxmemory-policy {policy}` on each of its nodes"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_with_the_most_replicas_counts() {
        let layouts = [(1, 3, 1), (3, 3, 3), (6, 3, 6), (6, 3, 1), (4, 3, 2), (4, 3, 4)];
        let shares = layouts.map(|(nodes, replicas, shards)| fullest_share(nodes, replicas, shards));
        assert_eq!(shares, [1.0, 1.0, 0.5, 1.0, 1.0, 0.75]);
    }
}
