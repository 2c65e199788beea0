//! What a member is told and what it tells: options, membership, progress, errors.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slotcast_base::id::{GroupId, MemberId, NodeId};
use tokio::time::Instant;

use crate::halt::Halt;
use crate::wal::disk::Disk;
use crate::wal::timing::DiskState;

/// Where a member lives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its node.
    pub node: NodeId,
    /// That node's bus address.
    pub addr: SocketAddr,
}

/// How fast a group notices that its leader is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Between two heartbeats of a leader.
    pub heartbeat: Duration,
    /// A follower stands for election after the leader's lease (`election_max`) and a random time between these.
    pub election_min: Duration,
    /// See `election_min`; also the leader's lease.
    pub election_max: Duration,
    /// After a power loss a group without a leader waits so long for copies that are missing: only they may have what the
    /// others have lost.
    pub missing_copies: Duration,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
            missing_copies: Duration::from_secs(60),
        }
    }
}

/// What a member is started with.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// The id of the cluster that the group belongs to.
    pub cluster: u64,
    /// Which group.
    pub group: GroupId,
    /// This member's id: fresh, never used before in this group.
    pub member: MemberId,
    /// This node.
    pub me: Member,
    /// How fast it fails over.
    pub timing: Timing,
    /// Bytes of log in memory, at most, and in the files before a snapshot is written; see `raft/storage/retention`.
    pub log_bytes: usize,
    /// Where the node keeps its snapshots; `None`: nothing is kept on disk.
    pub snapshots: Option<Arc<dyn Disk>>,
}

/// A follower as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Follower {
    /// The last log index known to be the same on both.
    pub matched: Option<u64>,
    /// When it last answered.
    pub heard: Option<Instant>,
    /// What it said of its disk then.
    pub disk: DiskState,
}

/// A group as this member sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// The Raft term.
    pub term: u64,
    /// Whom this member has given its vote in that term, until it knows who leads.
    pub voted_for: Option<MemberId>,
    /// Whether term and vote are not synced yet. Until they are, the member sends no vote and acknowledges nothing.
    pub is_vote_pending: bool,
    /// Who leads, if known.
    pub leader: Option<(MemberId, NodeId)>,
    /// Whether that is this member.
    pub am_leader: bool,
    /// Leader, and an entry of its own term is applied: everything earlier leaders acknowledged is in the machine.
    pub ready: bool,
    /// The last applied log index.
    pub last_applied: u64,
    /// The last log index here.
    pub last_log: u64,
    /// Bytes of log kept here.
    pub log_bytes: usize,
    /// Whether a change of voters has begun and not ended; `voters` are then those before and after it.
    pub joint: bool,
    /// Whether the last change of members is committed, and applied here.
    pub members_committed: bool,
    /// Voting members.
    pub voters: BTreeMap<MemberId, Member>,
    /// Members that only receive the log.
    pub learners: BTreeMap<MemberId, Member>,
    /// On a leader: its followers and learners. Empty elsewhere.
    pub followers: BTreeMap<MemberId, Follower>,
    /// Why this member has stopped for good; it must be replaced by a new one.
    pub failed: Option<String>,
    /// Why it has stopped before an entry; its log stays.
    pub halted: Option<Halt>,
    /// Since when committed entries wait and none is applied, once that has lasted for seconds.
    pub stalled_since: Option<Instant>,
}

/// Why a group operation failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupError {
    /// Only the leader can do it; ask there.
    NotLeader {
        /// Who leads, if known.
        leader: Option<MemberId>,
    },
    /// Not possible now (another change is under way, no quorum answers in time): try again later.
    Unavailable(String),
    /// A snapshot ended before it was whole, as a rule because it held writers up.
    GivenUp(String),
    /// Not possible at all.
    Refused(String),
    /// The member has stopped.
    Stopped(String),
    /// The member has stopped before an entry; its log stays.
    Halted(Halt),
}

impl fmt::Display for GroupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GroupError::NotLeader { leader: Some(leader) } => {
                write!(f, "member {leader} leads, not this one")
            }
            GroupError::NotLeader { leader: None } => {
                f.write_str("this member does not lead; who does is unknown")
            }
            GroupError::Unavailable(why) | GroupError::GivenUp(why) => write!(f, "not possible now: {why}"),
            GroupError::Refused(why) => write!(f, "refused: {why}"),
            GroupError::Stopped(why) => write!(f, "the member has stopped: {why}"),
            GroupError::Halted(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for GroupError {}
