//! The version of what nodes write for one another: commands in the shards' logs, kinds of entries, changes of the
//! topology, snapshots. In a rolling upgrade old and new nodes share these, and an old one must never find what it does
//! not know.
//!
//! So every node says up to which version it understands all of this, the topology knows the version that all of them do
//! (`Topology::version`), and nothing newer is written.
//!
//! This file lists every *gate*: the first version that has a feature. Code compares a gate with one of three numbers:
//!
//! - the cluster's or a peer's version, before it writes or sends something new. This includes a new field of the topology,
//!   which an older node would lose from its snapshots;
//! - a log entry's `rules`, where a command's behaviour has changed, so that the entry replays as it first executed;
//! - [`understood`], when it decodes what another node wrote.
//!
//! To add a feature, give it a constant under the newest version and name it as `version::FEATURE`. Write the number, not
//! [`NEWEST`]: a released gate never changes. `tests/tidy` refuses gates in other files.
//!
//! Three tables keep a version in each of their rows instead: commands (`crates/command/src/known.rs`, where a new command
//! needs no row), types of values (`crates/keyspace/src/types/value.rs`), and the first byte of a log entry, which encodes its
//! `rules` (`crates/shard/src/log/proposal.rs`).

use std::sync::OnceLock;

/// What a node understands that says nothing of versions.
pub const FIRST: u16 = 1;
/// What this one understands. The first change after a release that adds something new raises it by one, and with it the
/// second number of the workspace's version.
pub const NEWEST: u16 = 8;

// Version 2: commands

/// `SET` takes options that compare the key's present value or version.
pub const SET_COMPARISONS: u16 = 2;
/// Deleting a missing key changes the key's version, and removing an expired one does not.
pub const REMOVALS_BY_INTENT: u16 = 2;
/// Scripts exist. A logged script may call this version's commands even in an entry of version 1.
pub const SCRIPTS: u16 = 2;

// Version 2: shards and their logs

/// A long log entry is replicated in parts.
pub const ENTRY_PARTS: u16 = 2;

// Version 2: the cluster

/// The topology holds the ACL users.
pub const SHARED_USERS: u16 = 2;
/// The numbers of shards and replicas can change, replicas move, and nodes can be removed.
pub const ARRANGEMENTS: u16 = 2;
/// Slots move between shards.
pub const SLOT_MIGRATIONS: u16 = 2;
/// Nodes belong to regions, and a region can be promoted.
pub const REGIONS: u16 = 2;
/// The topology records each node's replica ports.
pub const REPLICA_PORTS: u16 = 2;
/// Nodes report on themselves for `CLUSTER HEALTH`.
pub const HEALTH_REPORTS: u16 = 2;

// Version 3: commands

/// `HSCAN` takes `NOVALUES`.
pub const HSCAN_NOVALUES: u16 = 3;
/// Unions and intersections of sorted sets take `AGGREGATE COUNT`.
pub const AGGREGATE_COUNT: u16 = 3;
/// An intersection aggregates a weighted score of NaN as Redis does, instead of as zero.
pub const ZINTER_NAN_SCORES: u16 = 3;
/// `BITOP` has `DIFF`, `DIFF1`, `ANDOR` and `ONE`.
pub const BITOP_SET_OPERATORS: u16 = 3;
/// `BITPOS` clamps negative offsets to the string before it compares them.
pub const BITPOS_CLAMPING: u16 = 3;
/// `XADD` and `XTRIM` take `KEEPREF`, `DELREF` and `ACKED`.
pub const TRIM_REFERENCES: u16 = 3;
/// `XADD` and `XDEL` check their arguments in Redis's order.
pub const STREAM_ERROR_ORDER: u16 = 3;
/// `XREAD` takes the id `+`.
pub const XREAD_LAST_ENTRY: u16 = 3;
/// `RESTORE` accepts the payloads of Redis 8.8.
pub const REDIS_8_8_PAYLOADS: u16 = 3;
/// Scripts may call blocking commands such as `BLPOP`.
pub const BLOCKING_IN_SCRIPTS: u16 = 3;

// Version 3: shards and their logs

/// A logged request can carry its user's rights, and scripts have `redis.acl_check_cmd`.
pub const PERMITS: u16 = 3;

// Version 4: shards and their logs

/// The parts of a long entry say by which version's rules it executes.
pub const PARTS_WITH_RULES: u16 = 4;

// Version 5: commands

/// `HRANDFIELD` draws again when it meets an expired field, instead of listing the live ones first.
pub const HRANDFIELD_REDRAWS: u16 = 5;
/// Scans other than `HSCAN` refuse `NOVALUES` with Redis's error text.
pub const NOVALUES_ERROR: u16 = 5;
/// `ZSCAN` no longer reads all members of a large set in each call; `old_zscan` does so for earlier entries.
pub const INCREMENTAL_ZSCAN: u16 = 5;
/// A lexical range in a large sorted set with unequal scores is found by bisection.
pub const LEX_RANGE_BISECTION: u16 = 5;
/// `BITCOUNT` and `BITPOS` check their ranges in Redis's order, and before they look at the key.
pub const BIT_RANGE_ERROR_ORDER: u16 = 5;
/// `XSETID` refuses an id below the greatest deleted one.
pub const XSETID_DELETED_CHECK: u16 = 5;
/// `XREAD` and `XREADGROUP` have Redis's newer errors for unbalanced streams and a misplaced `+`.
pub const XREAD_ERROR_TEXTS: u16 = 5;
/// A consumer group's `entries-read` and `lag` allow for removed entries and stay within the stream.
pub const GROUP_LAG: u16 = 5;
/// A stream's consumers have an active time, which `XINFO` shows.
pub const CONSUMER_ACTIVE_TIME: u16 = 5;
/// `XINFO STREAM` reports the number of blocks that the stream really has.
pub const XINFO_BLOCKS: u16 = 5;
/// Libraries and scripts are accepted as Redis 7.4 accepts them.
pub const LUA_7_4_LOADING: u16 = 5;
/// `redis.acl_check_cmd` knows this version's commands in older entries too, as it did when they were written.
pub const ACL_CHECK_BASELINE: u16 = 5;
/// ACL rules may deny categories that slotcast lacks. An older node would deny such a user every command.
pub const ACL_ABSENT_NAMES: u16 = 5;

// Version 5: shards and their logs

/// A script runs once, on the leader, and its writes are logged (`Unit::Effects`, `Unit::Unchanged`).
pub const SCRIPT_EFFECTS: u16 = 5;
/// Any node forwards writes to the leader (`Unit::Selection`, `Unit::Tag`, `Unit::Answer`).
pub const FORWARDING: u16 = 5;
/// An eviction spares a key that was written after it was chosen (`Unit::EvictUnchanged`).
pub const EVICT_UNCHANGED: u16 = 5;
/// The log's clock can be shifted (`Unit::Shift`), and its times count the shifts.
pub const CLOCK_SHIFTS: u16 = 5;
/// Each request of a transaction has its own random sequence, so reads execute only where they are answered.
pub const SEED_PER_REQUEST: u16 = 5;
/// A large slot migrates in several pieces (`Piece::More`).
pub const LARGE_SLOT_TRANSFERS: u16 = 5;

// Version 5: the cluster

/// The topology records each node's standalone and Sentinel ports.
pub const STANDALONE_PORTS: u16 = 5;
/// The topology records each node's `cluster-announce-hostname`.
pub const HOSTNAMES: u16 = 5;
/// A shard that has lost its majority for good can continue from its best replica.
pub const SHARD_REVIVAL: u16 = 5;
/// An operator can have all replicas skip a log entry.
pub const ENTRY_SKIPS: u16 = 5;
/// Nodes answer requests for samples of their replicas, to find one that has diverged.
pub const REPLICA_COMPARISON: u16 = 5;

// Version 6: commands

/// `RESTORE` accepts JSON documents and Bloom filters, and says why it refuses a module's value.
pub const MODULE_PAYLOADS: u16 = 6;
/// `RESTORE` accepts the payloads of Redis 8.10 and Valkey 9.2.
pub const REDIS_8_10_PAYLOADS: u16 = 6;
/// `RESTORE` takes a checksum of zero to mean that the payload has none.
pub const ZERO_CHECKSUMS: u16 = 6;
/// A leader can confirm in the log that an absent key's `IFVERSION` holds (`7-vacant-12`).
pub const CONFIRMED_VACANCIES: u16 = 6;
/// The cluster has `IMPORT`, and so can follow a running Redis.
pub const IMPORTS: u16 = 6;

// Version 6: shards and their logs

/// A leader may acknowledge a fill before it is replicated (`Unit::Fence`).
pub const EARLY_FILLS: u16 = 6;
/// A script's entry depends on its position in the log (`Unit::Follows` replaces `Unit::Unchanged`).
pub const POSITION_CONDITIONS: u16 = 6;
/// Entries may have a preamble, and evictions are logged as `Unit::EvictUpTo`.
pub const PREAMBLES: u16 = 6;
/// Any leader sends a snapshot to a member that has dropped its keys.
pub const SNAPSHOTS_FOR_VACANT: u16 = 6;
/// A shard's slots can be reconciled with the topology (`TransferStep::Reconcile`).
pub const SLOT_RECONCILIATION: u16 = 6;
/// The read index tells a follower which expired keys a running script may still renew.
pub const SPARED_KEYS: u16 = 6;

// Version 6: forwarded requests

/// A long reply to a forwarded request is fetched in parts.
pub const OUTCOME_PARTS: u16 = 6;
/// A forwarded script or transaction that only reads stays out of the log.
pub const FORWARDED_QUERIES: u16 = 6;
/// The sender of a script counts its commands in the statistics. Before, the leader does.
pub const SCRIPT_TALLIES: u16 = 6;
/// Leaders keep other nodes' blocked requests in their queues.
pub const SHARED_WAIT_QUEUES: u16 = 6;
/// Leaders stamp relayed replies with log positions, and let their invalidation logs be mirrored.
pub const RELAYED_POSITIONS: u16 = 6;
/// A forwarded batch names the slots that it reads between its writes (`ReadsBetween`).
pub const READS_BETWEEN_WRITES: u16 = 6;

// Version 6: the cluster

/// The topology records each node's `availability-zone`. Older nodes form a cluster without regard to it.
pub const ZONES: u16 = 6;
/// The topology records that DNS caches may have an old address for a node's name.
pub const STALE_NAMES: u16 = 6;
/// A change of users says whether it came from a node's ACL file (`Filing`).
pub const ACL_FILINGS: u16 = 6;
/// After a forced promotion, a survey finds out which shard has which slots.
pub const MIGRATION_SURVEYS: u16 = 6;
/// An empty node tells its host name (`Request::EmptyName`), which `cluster-auto-recover` needs.
pub const AUTO_RECOVERY: u16 = 6;
/// Nodes tell a leader whether clients still wait for a replica that is to be removed.
pub const REPLICA_DRAINING: u16 = 6;
/// A replica port serves the clients of Sentinels.
pub const SENTINEL_REPLICAS: u16 = 6;
/// Pub/Sub messages go between nodes in numbered calls, so that a loss is noticed.
pub const NUMBERED_PUBSUB: u16 = 6;
/// Nodes tell each other their settings and the sizes of their shards.
pub const PEER_SETTINGS: u16 = 6;
/// Nodes answer each other's `CLIENT` requests.
pub const CLIENT_FAN_OUT: u16 = 6;
/// Nodes relay their shards' keys to the node that answers `SYNC`.
pub const BACKUP_RELAY: u16 = 6;

// Version 7: commands

/// The options of a hash command may follow its list of fields.
pub const TRAILING_HASH_OPTIONS: u16 = 7;
/// `ZSCAN` takes `NOSCORES`.
pub const ZSCAN_NOSCORES: u16 = 7;
/// Streams have idempotent producers, `XNACK` and `XREADGROUP … CLAIM`.
pub const EXTENDED_STREAMS: u16 = 7;
/// JSON commands have the same effects as in Redis.
pub const REDIS_JSON: u16 = 7;
/// A library's text may use `server` and Valkey's constants.
pub const VALKEY_LIBRARIES: u16 = 7;
/// An import's batches may hold directives, and its refusals are stored.
pub const IMPORT_DIRECTIVES: u16 = 7;

// Version 7: forwarded requests

/// A leader refuses forwarded writes that were sent before it last gave their sender up.
pub const FENCED_FORWARDING: u16 = 7;

// Version 7: the cluster

/// A cache evicts keys to keep memory free for a replica that is to arrive.
pub const MEMORY_RESERVATIONS: u16 = 7;
/// A node that leads nothing is listed as a replica. All nodes switch together, as clients compare their answers.
pub const REPLICA_ROLES: u16 = 7;
/// The topology records which node Sentinels name as the master.
pub const SENTINEL_MASTER: u16 = 7;
/// The topology records `notify-keyspace-events`.
pub const SHARED_KEYSPACE_EVENTS: u16 = 7;
/// A node can ask the others how they see it, and whether they can serve.
pub const PEER_OPINIONS: u16 = 7;

// Version 8: forwarded requests

/// A leader tells why a write waits (`Outcome::NoRoom`, `Outcome::Queued`).
pub const WAIT_REASONS: u16 = 8;

/// Transactions, messages, pops and read-only scripts share a write batch (`LoggedMessages`, `NEXT_SCRIPT`), and a query has many jobs.
pub const MIXED_BATCHES: u16 = 8;

/// A leader tells a node without a replica what `CLIENT TRACKING` needs: a read's position and keys (`Outcome::Tracked`), and what
/// caused a mirrored change. A mirror also gets each change's database and reason.
pub const RELAYED_TRACKING: u16 = 8;

/// A relayed write batch takes the quick reads behind it along (`TrailingReads`).
pub const TRAILING_READS: u16 = 8;

// Version 8: shards and their logs

/// The script cache, its snapshots and migrations (`Piece::Script`) tell loaded scripts from the texts of `EVAL`.
pub const SCRIPT_ORIGINS: u16 = 8;

// Version 8: the cluster

/// Nodes tell each other what they lead and what they lack.
pub const BULLETINS: u16 = 8;
/// A node tracks keys of shards that it has no replica of, so the Sentinels' master needs none of the first shard.
pub const MASTER_OF_ANY_SHARD: u16 = 8;

// Version 8: lost shards and formation

/// A shard that has no replica left can begin anew, empty (`CLUSTER ABANDON`).
pub const ABANDONED_SHARDS: u16 = 8;
/// The topology records whether its numbers of shards and replicas are still those of a configuration.
pub const CONFIGURED_SHAPE: u16 = 8;

// Version 8: resizing

/// The planner may have one node lead both shards of a migration (`Migration::shares_leader`).
pub const SHARED_MIGRATION_LEADERS: u16 = 8;
/// A node can be asked which of its slots take its memory (`Report::slot_bytes`).
pub const SLOT_WEIGHTS: u16 = 8;
/// Databases 1 and up live on the first shard however many there are, and that shard never ends.
pub const WHOLE_DATABASES: u16 = 8;

// Version 8: Pub/Sub

/// Nodes poll each other for the topics that their clients listen to, and send sharded messages and notifications only there.
pub const LISTENER_TOPICS: u16 = 8;

// Version 8: requests

/// A client's request may have more than 1,048,576 arguments. Only the tools ask: nodes of any version apply such a request.
pub const MANY_ARGUMENTS: u16 = 8;
/// Transactions and commands of the standalone port span shards (`Unit::TwoPhase`), and snapshots have their holds.
pub const TWO_PHASE_COMMIT: u16 = 8;
/// A node passes on a leader's question for another shard, whose leader that one does not reach.
pub const INTERMEDIARIES: u16 = 8;

/// For tests of upgrades: the version that a process is to understand at most, as one of an earlier release would.
const LIMIT: &str = "SLOTCAST_VERSION";

/// The newest version that this process understands.
pub fn understood() -> u16 {
    static UNDERSTOOD: OnceLock<u16> = OnceLock::new();
    let limit = || std::env::var(LIMIT).ok().and_then(|limit| limit.parse::<u16>().ok());
    *UNDERSTOOD.get_or_init(|| limit().map_or(NEWEST, |limit| limit.clamp(FIRST, NEWEST)))
}

/// For fields that earlier versions do not write.
pub fn first() -> u16 {
    FIRST
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_binarys_version_tells_its_format() {
        assert_eq!(env!("CARGO_PKG_VERSION_MINOR").parse(), Ok(super::NEWEST));
    }
}
