//! The reasons for which a row [ends a write batch](crate::spec::Command::unbatched). Every other request joins it.

/// Also the reason of every row with the flag `admin`.
pub const ADMINISTERS: &str =
    "it shows or changes the node's state, between the writes before it and those behind it";
/// AUTH, HELLO, SUBSCRIBE and their kin.
pub const CHANGES_SESSION: &str = "it changes whether or how the requests behind it execute";
/// WAIT and its kin.
pub const WAITS: &str = "the requests behind it must wait until other nodes have answered it";
/// WATCH, and what reads an invalidation log.
pub const TAKES_POSITION: &str = "it notes how far the writes before it have come";
/// KEYS.
pub const WALKS_ALL: &str = "it would hold up the shard's writes while it walks all keys";
/// The reason of every data command without keys, unless one shard has all of its database and the client is at the standalone port.
pub const SPANS_SHARDS: &str = "it names no key, and so no one shard";
