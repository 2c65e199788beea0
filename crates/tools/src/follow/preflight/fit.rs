//! Whether the target can take the source: it is another server, new enough and empty, with the databases and commands.

use std::collections::BTreeSet;

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::version;

use crate::client::connection::{Connection, PATIENCE};
use crate::client::nodes::Nodes;
use crate::client::reply::{field, number};
use crate::client::server_error::ErrorKind;
use crate::client::target::{Address, Target};
use crate::follow::preflight::commands;
use crate::follow::preflight::findings::Findings;
use crate::follow::preflight::server::{Server, sum};
use crate::follow::shards::{NO_NUMBERED, Shards};
use crate::follow::target::ImportError;

/// Writes that take from one key and give to another, so that they cannot be divided among shards.
const ACROSS_KEYS: &str = "bitop blmove brpoplpush copy geosearchstore lmove move pfmerge rename renamenx rpoplpush \
                           sdiffstore sinterstore smove sunionstore swapdb zdiffstore zinterstore zrangestore zunionstore";

/// The target's nodes that lead slots.
pub fn leaders(target: &Target) -> Result<Vec<Server>, String> {
    let ask = |address: Address| {
        let node = Connection::open(&address, target, PATIENCE).map_err(|why| format!("{address}: {why}"))?;
        Server::ask(address, node)
    };
    Nodes::ask(target.clone())?.masters().into_iter().map(ask).collect()
}

/// Whether the two sides have a server in common, under whatever address.
pub fn overlap(masters: &[Server], leaders: &[Server]) -> bool {
    let ids = |servers: &[Server]| {
        BTreeSet::from_iter(servers.iter().filter_map(|server| field(&server.report, "run_id")))
    };
    !ids(masters).is_disjoint(&ids(leaders))
}

/// Explains why the target has not answered IMPORT.
pub fn explain(error: &ImportError, leaders: &[Server], findings: &mut Findings) {
    match (leaders.first().and_then(Server::product), error) {
        (Some(("slotcast", version)), ImportError::Unsupported(_)) => {
            findings.refuse(
                &format!("the target's slotcast {version} is too old to import"),
                "upgrade all of its nodes",
            );
        }
        (Some(("Redis" | "Valkey", _)), _) | (_, ImportError::Unsupported(_)) => findings.refuse(
            "the target is no slotcast",
            "the order is `follow SOURCE URL`, and only --by-scan writes to a Redis or Valkey",
        ),
        _ => {
            let cause = error.to_string();
            let remedy = if error.kind() == ErrorKind::NoPermission {
                "log in there as an administrator, with --user"
            } else if error.kind().is_login() {
                "its login comes from its URL, or from --user and REDISCLI_AUTH"
            } else {
                "see `slotcast status URL`"
            };
            findings.refuse(&cause, remedy);
        }
    }
}

/// Checks a slotcast with these shards, before a new import.
pub fn check(masters: &mut [Server], leaders: &mut [Server], shards: &Shards, findings: &mut Findings) {
    let keys = sum(leaders.iter().map(Server::keys));
    if keys > 0 {
        let addresses = Vec::from_iter(leaders.iter().map(|leader| leader.address.to_string()));
        findings.refuse(
            &format!("the target is not empty (keys: {keys})"),
            &format!("name another, or if its keys can go, run FLUSHALL at {}", addresses.join(", ")),
        );
    }
    let Some(leader) = leaders.first_mut() else { return };
    let cluster = leader.node.attempt(&["CLUSTER", "INFO"]).unwrap_or(OwnedFrame::Null);
    if let Some(version) =
        number(&cluster, "cluster_version").filter(|version| *version < u64::from(version::IMPORTS))
    {
        let cause = format!("the target's cluster_version {version} is too old to import");
        findings.refuse(&cause, "complete the upgrade of all its nodes");
    }
    check_databases(masters, leader, shards, findings);
}

fn check_databases(masters: &[Server], leader: &mut Server, shards: &Shards, findings: &mut Findings) {
    let Some(highest @ 1..) = masters.iter().flat_map(|master| master.databases().into_keys()).max() else {
        return;
    };
    let used = format!("the source has keys in database {highest}");
    if shards.of_database(highest).is_none() {
        findings.refuse(&format!("{used}, and the target has only database 0"), NO_NUMBERED);
    }
    if number(&leader.report, "cluster_enabled") == Some(1)
        && ["standalone-port", "tls-standalone-port"].iter().all(|name| leader.setting(name) == Some(0))
    {
        findings.refuse(
            &format!("{used}, which a cluster serves only at a standalone-port"),
            "give its nodes one",
        );
    }
    if let Some(count) = leader.setting("databases").filter(|count| highest >= *count) {
        let remedy = format!("start it with `databases {}`", highest.saturating_add(1));
        findings.refuse(&format!("{used}, and the target has only {count} databases"), &remedy);
    }
}

/// For a source whose clients need not keep to one slot, and a target with several shards.
pub fn check_keys_together(masters: &[Server], findings: &mut Findings) {
    let used = BTreeSet::from_iter(masters.iter().flat_map(|master| commands::used(&master.report)));
    let names =
        Vec::from_iter(ACROSS_KEYS.split(' ').filter(|name| used.contains(*name))).join(", ").to_uppercase();
    if !names.is_empty() {
        let cause = format!("the source has run {names}, and such a write across shards stops the import");
        findings.warn(
            &cause,
            "unless it stays among the numbered databases, or in database 0 with one hash tag, add --by-scan, or import \
             into a cluster with `cluster-shards 1`",
        );
    }
}
