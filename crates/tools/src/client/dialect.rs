//! Finds out which forms of values, and which commands on streams, a server takes.

use redis_protocol::resp2::types::OwnedFrame;
use slotcast_base::version;
use slotcast_keyspace::rdb::dialect::Dialect;

use crate::client::failure::Failure;
use crate::client::reply::{field, number};

/// The major and minor version in a field of INFO.
pub fn version(server: &OwnedFrame, name: &str) -> Option<(u32, u32)> {
    let text = field(server, name)?;
    let mut numbers = text.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

/// By a reply to `INFO server` alone, which does not show older nodes in a slotcast cluster.
pub fn of_server(server: &OwnedFrame) -> Dialect {
    match version(server, "slotcast_version") {
        Some(release) if release >= (0, version::EXTENDED_STREAMS.into()) => Dialect::Slotcast,
        Some(_) => Dialect::Redis,
        None if field(server, "valkey_version").is_some() => Dialect::Valkey,
        None if version(server, "redis_version") >= Some((8, 8)) => Dialect::Redis88,
        None => Dialect::Redis,
    }
}

/// Asks a server through `request`. One that refuses to tell gets the forms that all take.
pub fn ask(mut request: impl FnMut([&str; 2]) -> Result<OwnedFrame, Failure>) -> Result<Dialect, Failure> {
    let mut report = |words| match request(words) {
        Err(Failure::Lasting(_)) => Ok(OwnedFrame::Null),
        reply => reply,
    };
    let dialect = of_server(&report(["INFO", "server"])?);
    let has_older_nodes = dialect == Dialect::Slotcast
        && number(&report(["CLUSTER", "INFO"])?, "cluster_version")
            .is_some_and(|format| format < version::EXTENDED_STREAMS.into());
    Ok(if has_older_nodes { Dialect::Redis } else { dialect })
}
