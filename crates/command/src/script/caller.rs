//! What a script needs from its user and its node, besides keys.

use std::sync::Arc;
use std::time::Duration;

use slotcast_lua::sources::Sha;
use slotcast_wire::args::{Args, OwnedArgs};
use slotcast_wire::reply::Reply;

use crate::allocation::Allocation;
use crate::argument::MAX_STRING;
use crate::error::{CommandError, Outcome};
use crate::script::tally::Statistics;
use crate::spec::Command;

/// The lowest [`Caller::script_limit`].
const MIN_SCRIPT_LIMIT: usize = 256 << 20;

/// The user who has sent a script, and the node.
pub trait Caller: Statistics {
    /// The row of what a script calls and its whole name, if the user may call it.
    fn admit(&self, args: Args<'_>, database: u32) -> Result<(&'static Command, &'static str), CommandError>;
    /// The call as a log is to hold it, if its meaning depends on the node's configuration (`rename-command`, `stream-idmp-*`).
    fn rewritten(&self, _: Args<'_>) -> Option<OwnedArgs> {
        None
    }
    /// The node's time in microseconds, which never jumps.
    fn now_micros(&self) -> u64;
    /// `busy-reply-threshold`.
    fn busy_threshold(&self) -> Duration;
    /// How many databases the node has.
    fn databases(&self) -> u32;
    /// Whether several shards keep database 0 apart from the others, so that a script stays on its [side](crate::keys::databases::Side).
    fn separates_databases(&self) -> bool {
        false
    }
    /// `redis.acl_check_cmd`.
    fn is_permitted(&self, args: Args<'_>) -> Result<bool, CommandError>;
    /// Answers a command that is not about keys. PUBLISH is only told how many would receive it.
    fn answer(&self, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome;
    /// Whether `stop-writes-on-bgsave-error` is in force.
    fn refuses_writes(&self) -> bool {
        false
    }
    /// `proto-max-bulk-len`.
    fn longest_string(&self) -> usize {
        MAX_STRING
    }
    /// Bytes that a script may collect until its end, of each kind: writes for a log, messages, and keys read for a tracking client.
    fn script_limit(&self) -> usize {
        self.longest_string().max(MIN_SCRIPT_LIMIT)
    }
    /// Bytes of all keys on the node.
    fn used_bytes(&self) -> i64 {
        0
    }
    /// Whether the shard that has a database's slot has room for so much, or can evict enough for it.
    fn can_allocate(&self, _database: u32, _slot: u16, _: Allocation) -> bool {
        true
    }
    /// Adds to a refusal that is due to the number of shards what the caller's user can do about it.
    fn with_remedy(&self, error: CommandError) -> CommandError {
        error
    }
    /// The user's name.
    fn user(&self) -> &[u8] {
        b"default"
    }
    /// Sends the message of a PUBLISH or SPUBLISH. Its script is the `nth` data request of a transaction, or else 0.
    fn publish(&self, nth: usize, args: Args<'_>);
    /// The caller's transaction counts, and its scripts have published.
    fn note_commit(&self) {}
    /// Bytes of the messages that wait for that commit.
    fn postponed_bytes(&self) -> usize {
        0
    }
    /// A text that another shard of this node knows.
    fn recall(&self, sha: &[u8]) -> Option<(Sha, Arc<[u8]>)>;
}
