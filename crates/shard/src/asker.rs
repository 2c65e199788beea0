//! Who asks a shard for something, when, and what it is told.

use slotcast_base::time::Millis;
use slotcast_base::version::NEWEST;

use crate::stopwatch::Times;

/// The author of a relayed write batch, which every replica answers. No connection has this id.
pub const RELAYED: u64 = 0;

/// On whose behalf something executes. By default nobody's: upkeep, or a connection of another node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Asker {
    /// The connection, if it is one of this node's.
    pub author: Option<u64>,
    /// It wants to hear of changes of the keys that it reads here.
    pub tracking: bool,
    /// It tracks keys, and does not want to hear of its own changes.
    pub no_loop: bool,
    /// Its replies are to say as of when they are true (CLIENT STAMP).
    pub stamped: bool,
    /// Its reads don't count as uses of keys (CLIENT NO-TOUCH).
    pub no_touch: bool,
    /// Its writes are [forwarded](crate::forwarding), whoever leads.
    pub is_forwarded: bool,
    /// Its requests are all quick ones, which are not worth a look at the clock each.
    pub is_quick: bool,
}

/// When and for whom a unit executes.
#[derive(Clone, Copy, Debug)]
pub struct Occasion<'a> {
    /// The log's time.
    pub now: Millis,
    /// Start of the unit's random sequence.
    pub seed: u64,
    /// Who asked.
    pub asker: Asker,
    /// What its scripts may call ([`permit`](slotcast_command::access::permit)).
    pub permit: &'a [u8],
    /// The log entry it is part of; none: it is a read, or runs without a log.
    pub index: Option<u64>,
    /// By the rules of which [version](slotcast_base::version): those that this entry's leader knew all nodes to know.
    pub rules: u16,
    /// Whether this node proposed the unit, or serves the read: no other announces the same.
    pub here: bool,
    /// A shard of this lineage has executed it, whose slot is on its way here: it changes the keys, and nobody hears of it
    /// again.
    pub repeated: Option<u64>,
}

impl Occasion<'_> {
    /// Of what this node executes by itself, outside of any log.
    #[inline]
    pub fn local(now: Millis, seed: u64, asker: Asker) -> Self {
        Self { now, seed, asker, permit: &[], index: None, rules: NEWEST, here: true, repeated: None }
    }

    /// Whether its replies are made only in case the leader fails: see [`kept`](crate::forwarding::kept).
    #[inline]
    pub fn is_spare(&self) -> bool {
        !self.here && self.asker.author == Some(RELAYED)
    }
}

/// What became of a piece.
#[derive(Debug, PartialEq, Eq)]
pub enum PieceReply {
    /// Committed and applied.
    Applied {
        /// The replies, as bytes.
        bytes: Vec<u8>,
        /// If a transaction has executed: where each of its replies ends, or `None` if a watched key had changed. One that shares
        /// its piece watches nothing, and its replies are found by counting.
        transaction: Option<Option<Vec<usize>>>,
        /// The entry's log index.
        index: u64,
        /// Requests that were refused since their slots had gone, by their place in the piece. They have no replies.
        refused: Vec<usize>,
        /// How long its requests, or those of its transaction, took; `None`: they have executed on another node.
        times: Option<Times>,
    },
    /// The answer to so many of its requests; the others were not executed, and can be sent again at once.
    Partly(usize, Box<PieceReply>),
    /// Nothing was done: it begins with a script that has to run [aside](crate::script::aside).
    Aside,
    /// It had waited for an element, and there was none for it: it goes on waiting.
    Nothing,
    /// Certainly not: this node doesn't lead the shard, or the slots have gone. It can be routed again.
    NotLeader,
}

impl PieceReply {
    /// The answer to a piece of `count` steps, of which so many were `reached`.
    pub fn up_to(self, reached: usize, count: usize) -> Self {
        if reached < count { PieceReply::Partly(reached, Box::new(self)) } else { self }
    }
}

/// Nothing was done: a script that runs for long has the keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held;
