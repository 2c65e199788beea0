//! A *run*: consecutive requests of a connection that are on their way through the logs, as one piece for each shard.
//!
//! Its *members* are answered from what the shards say. The requests between them are put off: their connection dispatches them
//! in their turn, as it does a member that turns out not to have executed.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_session::entry::Entry;
use slotcast_session::state::transaction::Queued;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::stopwatch::Times;
use smallvec::SmallVec;
use tokio::sync::oneshot;

use crate::server::memory::budget::Charge;
use crate::server::recorder::Sharers;
use crate::server::script::caller::Postponed;
use crate::server::split::PartReplies;

/// See the module's documentation.
#[derive(Default)]
pub struct Run {
    pub pieces: SmallVec<Submitted, 1>,
    pub members: SmallVec<Member, 1>,
    /// The piece of each part of the requests that are split.
    pub parts: Vec<u16>,
    /// It has blocking requests, whose elements may have to be put back.
    pub has_pops: bool,
    /// The memory that its requests may take.
    pub charges: Vec<Charge>,
    /// A piece's replies cannot be sent as they are: something stands between them, or changes them.
    pub is_mixed: bool,
    /// It has scripts, or other jobs for a leader.
    pub has_jobs: bool,
    pub has_scripts: bool,
    /// A leader that cannot execute its first request at once sends it back, to be dispatched by itself.
    pub may_come_back: bool,
}

/// A run's requests for one shard.
pub struct Submitted {
    pub shard: GroupId,
    /// `None`: they only read, which this node can do by itself.
    pub answer: Option<oneshot::Receiver<PieceReply>>,
    /// How many of them were submitted. The others are reads that are put off.
    pub steps: usize,
    pub sharers: Sharers,
}

/// A request of a run, or a whole transaction.
pub struct Member {
    /// Its place in the connection's input.
    pub bytes: Range<usize>,
    pub entry: &'static Entry,
    pub placement: Placement,
    /// What it publishes, unless that needs no holding.
    pub messages: Option<Postponed>,
}

/// Where a member is executed.
pub enum Placement {
    /// In the piece with this number.
    Piece(u16),
    /// The same for a blocking request, in this database.
    Pop(u16, u32),
    /// It is split by slot: in these of [`Run::parts`].
    Parts { start: u16, end: u16 },
    /// It is a transaction. Its data requests, if it has any, are one step of this piece.
    Transaction(Option<u16>, Box<Block>),
    /// It is a message, which goes out between two steps of the first piece.
    Message,
    /// Nowhere. Put off, it might be allowed by its turn, and take effect behind later requests.
    Refused(Box<CommandError>),
}

impl Placement {
    /// The piece of each of its parts. `parts` is [`Run::parts`].
    pub fn pieces<'a>(&'a self, parts: &'a [u16]) -> &'a [u16] {
        match self {
            Placement::Piece(piece) | Placement::Pop(piece, _) => std::slice::from_ref(piece),
            Placement::Parts { start, end } => &parts[usize::from(*start)..usize::from(*end)],
            Placement::Transaction(piece, _) => piece.as_slice(),
            Placement::Message | Placement::Refused(_) => &[],
        }
    }
}

/// A transaction in a run.
#[derive(Default)]
pub struct Block {
    pub queued: Queued,
    /// The row of MULTI, if that and the queued requests are still to be answered. Otherwise the run begins with EXEC.
    pub multi: Option<&'static Entry>,
    /// Once it has executed: where the reply to each data request ends, and how long they took.
    pub executed: Option<(Vec<usize>, Times)>,
    /// What CLIENT STAMP puts in front of EXEC's reply.
    pub stamp: Vec<u8>,
}

/// A member with its outcome, until its turn comes.
pub struct Executed {
    pub member: Member,
    /// Its reply; of a transaction that has executed, those to its data requests. A message that went out has none yet.
    pub reply: Bytes,
    /// In place of the reply, if only some of its parts were executed.
    pub parts: PartReplies,
    pub took: Option<Duration>,
    /// If its run is sampled, the requests that it stands for.
    pub weight: Option<u32>,
    /// Recording it takes no more than counting it.
    pub is_ordinary: bool,
}

impl Executed {
    /// One of which nothing is known yet.
    pub fn of(member: Member) -> Self {
        Self { member, reply: Bytes::new(), parts: Vec::new(), took: None, weight: None, is_ordinary: false }
    }
}
