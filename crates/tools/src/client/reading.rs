//! How to read all values of a server without changing what it evicts.
//!
//! DUMP counts as a use of its key, unless the connection has sent CLIENT NO-TOUCH. SCAN, TYPE, EXISTS, PEXPIRETIME and MEMORY USAGE
//! never do. Redis also evicts before each command, to make room for the replies that have not been sent yet.

use redis_protocol::resp2::types::OwnedFrame;

use crate::client::connection::NO_TOUCH;
use crate::client::memory::{Memory, SPARE_PARTS};
use crate::client::nodes::Nodes;
use crate::client::reply::{field, number};
use crate::client::server_error::{ErrorKind, ServerError};

/// Asks for what [`reply_budget`] and [`touch_warning`] read.
pub const MEMORY_REPORT: [&str; 4] = ["INFO", "server", "memory", "keyspace"];
/// Redis keeps a buffer of this size for each connection anyway.
pub const MIN_REPLY_BYTES: usize = 16 << 10;
/// Longer pipelines would gain little.
const MAX_REPLY_BYTES: usize = 4 << 20;
/// A full cache gives up one part in so many for replies, or reading a large one would take hours.
const EVICTED_PARTS: u64 = 10_000;

/// The bytes of values that one pipeline may ask for before its last command.
pub fn reply_budget(report: &OwnedFrame) -> usize {
    let memory = Memory::of(report);
    let spare = (memory.free().unwrap_or(u64::MAX) / SPARE_PARTS).max(memory.evictable / EVICTED_PARTS);
    spare.clamp(MIN_REPLY_BYTES as u64, MAX_REPLY_BYTES as u64) as usize
}

/// Tries CLIENT NO-TOUCH on a connection of its own, since a proxy may hang up on it. `None`: it is worth sending.
pub fn no_touch_refusal(nodes: &Nodes) -> Option<ServerError> {
    let refusal = nodes.command(&NO_TOUCH).err()?;
    // A node that is just restarting hangs up too, but not twice.
    let refusal = if refusal.kind == ErrorKind::Closed { nodes.command(&NO_TOUCH).err()? } else { refusal };
    Some(refusal).filter(|why| why.kind.is_forbidden() || why.kind == ErrorKind::Closed)
}

/// What to say before reading all keys of a server that has refused CLIENT NO-TOUCH; `None` if it does not evict by use.
pub fn touch_warning(server: &str, report: &OwnedFrame, refusal: &ServerError) -> Option<String> {
    let policy = field(report, "maxmemory_policy")?;
    let goes_by_use = ["-lru", "-lfu", "-adaptive"].iter().any(|ending| policy.ends_with(ending));
    let remedy = match refusal.kind {
        ErrorKind::NoPermission => "give its user +client|no-touch",
        _ => "it lacks CLIENT NO-TOUCH, which came with Redis 7.2",
    };
    (goes_by_use && number(report, "maxmemory") > Some(0)).then(|| {
        format!(
            "{server} counts each value that is read as used, which changes what {policy} evicts next; {remedy}"
        )
    })
}
