//! `slotcast status URL`: the nodes, what each leads, and what CLUSTER HEALTH says.

use std::time::Duration;

use redis_protocol::resp2::types::OwnedFrame;

use crate::cli::output::say;
use crate::client::connection::{Connection, PATIENCE};
use crate::client::listing::processes;
use crate::client::nodes::slot_map;
use crate::client::reply::{bytes, elements, field, printable};
use crate::client::server_error::{ErrorKind, ServerError};
use crate::client::target::Target;

/// The exit code if all slots are served, but something needs attention.
pub const DEGRADED: u8 = 1;
/// The exit code if some are not, or if that cannot be found out.
pub const DOWN: u8 = 2;
/// For another node's count of keys. A frozen one must not hold the report up.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);

/// What CLUSTER HEALTH says.
pub struct Health {
    /// `good`, `degraded` or `down`.
    pub state: String,
    /// What is wrong, and what to do.
    pub sentences: Vec<String>,
}

impl Health {
    /// Asks a node.
    pub fn ask(node: &mut Connection) -> Result<Self, ServerError> {
        let reply = node.command(&["CLUSTER", "HEALTH"])?;
        let mut lines = elements(&reply).iter().map(|line| printable(bytes(line)));
        Ok(Self { state: lines.next().ok_or("it says nothing of its health")?, sentences: lines.collect() })
    }

    /// The same for programs.
    pub fn exit_code(&self) -> u8 {
        match self.state.as_str() {
            "good" => 0,
            "degraded" => DEGRADED,
            _ => DOWN,
        }
    }
}

/// A line of CLUSTER NODES.
pub struct Member {
    /// `host:port`.
    pub address: String,
    /// As the node that was asked sees it.
    pub state: &'static str,
    /// Its ranges of slots, in words.
    pub leads: String,
}

/// The nodes that a node knows, by address.
pub fn members(node: &mut Connection) -> Result<Vec<Member>, ServerError> {
    let member = |line: &str| {
        let line = printable(line.as_bytes());
        let words: Vec<&str> = line.split_whitespace().collect();
        let ([_, address, flags, ..], slots) = words.split_at_checked(8)? else { return None };
        let slots: Vec<&str> = slots.iter().copied().filter(|word| !word.starts_with('[')).collect();
        Some(Member {
            address: address.split('@').next().unwrap_or_default().to_owned(),
            state: if flags.contains("fail") { "silent" } else { "up" },
            leads: if slots.is_empty() { "no slots".into() } else { slots.join(" ") },
        })
    };
    let reply = node.command(&["CLUSTER", "NODES"])?;
    let mut members: Vec<_> = processes(&String::from_utf8_lossy(bytes(&reply))).filter_map(member).collect();
    members.sort_by(|one, other| one.address.cmp(&other.address));
    Ok(members)
}

/// Prints it; returns the exit code.
pub fn run(target: &Target) -> Result<u8, String> {
    show(target).map_err(|error| format!("{}: {error}", target.address))
}

fn show(target: &Target) -> Result<u8, String> {
    let mut node = Connection::open(&target.address, target, PATIENCE)?;
    let health = match Health::ask(&mut node) {
        Err(error) if error.kind == ErrorKind::NoCluster || is_single_redis(&error, &mut node) => {
            return single(&mut node);
        }
        health => health?,
    };
    match members(&mut node) {
        Err(error) if error.kind == ErrorKind::NoCluster => {
            say("a cluster's standalone port; ask a node's own port for the list of nodes")
        }
        members => {
            let members = members?;
            list(&members);
            if members.len() > 1 {
                list_numbered_databases(target);
            }
        }
    }
    say(format_args!("health: {}", health.state));
    health.sentences.iter().for_each(say);
    Ok(health.exit_code())
}

/// Redis refuses the subcommand HEALTH before it says that it is no cluster.
fn is_single_redis(refusal: &ServerError, node: &mut Connection) -> bool {
    refusal.kind == ErrorKind::UnknownSubcommand
        && members(node).is_err_and(|error| error.kind == ErrorKind::NoCluster)
}

fn list(members: &[Member]) {
    let width = members.iter().map(|member| member.address.len()).max().unwrap_or(0) + 2;
    say(format_args!("{:<width$}{:<8}leads", "node", "state"));
    for Member { address, state, leads } in members {
        say(format_args!("{address:<width$}{state:<8}{leads}"));
    }
}

/// Names those that have keys, with their leader. A user who may not ask sees none.
fn list_numbered_databases(target: &Target) -> Option<()> {
    let mut node = Connection::open(&target.address, target, PATIENCE).ok()?;
    let holders = node.command(&["IMPORT", "SHARDS", "1"]).ok()?;
    let OwnedFrame::Integer(slot) = elements(elements(&holders).first()?).first()? else { return None };
    let mut slots = slot_map(&node.command(&["CLUSTER", "SLOTS"]).ok()?, &target.address);
    let leader = slots.get_mut(usize::try_from(*slot).ok()?)?.take()?;
    let report =
        Connection::open(&leader, target, LEADER_PATIENCE).ok()?.command(&["INFO", "keyspace"]).ok()?;
    for (number, keys) in databases(bytes(&report)).into_iter().filter(|(number, _)| *number > 0) {
        say(format_args!("database {number}: {keys} keys, all in the shard that {leader} leads"));
    }
    Some(())
}

fn single(node: &mut Connection) -> Result<u8, String> {
    let report = node.command(&["INFO"])?;
    let value = |name| field(&report, name).unwrap_or_default();
    let keys: u64 = databases(bytes(&report)).iter().map(|(_, keys)| keys).sum();
    let (memory, clients) = (value("used_memory_human"), value("connected_clients"));
    say(format_args!("a single node with {keys} keys in {memory} of memory, and {clients} clients"));
    let failures = [
        ("rdb_last_bgsave_status", "Its last save has failed; its log says why."),
        (
            "aof_last_write_status",
            "It cannot write its append-only log, and refuses writes; its log says why.",
        ),
    ];
    let failures: Vec<_> = failures.iter().filter(|(name, _)| value(name) == "err").collect();
    let is_full = value("import_full") == "1";
    let is_good =
        failures.is_empty() && !is_full && !["stalled", "broken"].contains(&&*value("import_state"));
    say(if is_good { "health: good" } else { "health: degraded" });
    failures.iter().for_each(|(_, sentence)| say(sentence));
    if is_full {
        say("It is too full for its import, which evicts no keys. Raise maxmemory.");
    }
    import_sentence(|name| field(&report, name)).into_iter().for_each(say);
    Ok(if is_good { 0 } else { DEGRADED })
}

/// From INFO's fields, since a single node has no CLUSTER HEALTH.
fn import_sentence(value: impl Fn(&str) -> Option<String>) -> Option<String> {
    const FINISH: &str = "Until slotcast follow --finish, writes are refused.";
    const ABORT: &str = "give the import up with --abort.";
    Some(match value("import_state")?.as_str() {
        "copying" => {
            let done = value("import_copied_percent").map(|percent| format!(": {percent} % are here"));
            format!("An import is copying keys{}. {FINISH}", done.unwrap_or_default())
        }
        "following" => format!(
            "An import is following its source with a lag of {} ms. {FINISH}",
            value("import_lag_ms")?
        ),
        "stalled" => format!(
            "An import has received nothing for {} s, and writes are refused. Run slotcast follow again, or {ABORT}",
            value("import_idle_ms")?.parse::<u64>().ok()? / 1000
        ),
        "broken" => format!(
            "An import is broken, and writes are refused. Run slotcast follow to see the cause, then {ABORT}"
        ),
        _ => return None,
    })
}

/// Each database's number and keys, from INFO's lines such as `db0:keys=5,expires=0`.
pub fn databases(report: &[u8]) -> Vec<(u64, u64)> {
    let database = |line: &str| {
        let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((number.parse().ok()?, rest.split(',').next()?.parse().ok()?))
    };
    String::from_utf8_lossy(report).lines().filter_map(database).collect()
}
