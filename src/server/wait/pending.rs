//! What a request may have to wait for, and how its connection goes on. The waiting itself is in
//! [`waiting`](crate::server::wait::waiting).

use slotcast_base::id::GroupId;
use slotcast_shard::asker::PieceReply;
use smallvec::SmallVec;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::server::dispatch::Step;
use crate::server::dispatch::afar::Afar;

/// The answer to a write that was proposed and may or may not take effect.
pub const UNCERTAIN: &str =
    "UNCERTAIN The write was proposed but not confirmed in time; it may or may not take effect";

/// Replies as bytes; and of a transaction that was executed, where each ends, or `None` if a watched key had changed.
pub type Replies = (Vec<u8>, Option<Option<Vec<usize>>>);

/// Consecutive requests that are on their way through the logs, as one piece for each shard.
#[derive(Default)]
pub struct Run {
    /// Each piece's shard, and what brings its answer.
    pub pieces: SmallVec<[(GroupId, oneshot::Receiver<PieceReply>); 1]>,
    /// Each request's piece and its bytes. A read in no piece is executed when its turn comes.
    pub requests: SmallVec<[(Option<u16>, usize); 1]>,
    /// The bytes of all.
    pub consumed: usize,
    /// If its latency is sampled: when it was proposed, and the runs that it stands for.
    pub sampled: Option<(std::time::Instant, u32)>,
}

/// Until when the request at hand waits.
#[derive(Clone, Copy, Default)]
pub struct Deadlines {
    /// For a leader.
    pub leader: Option<Instant>,
    /// For what it asks for, by its own timeout.
    pub own: Option<Instant>,
}

/// What a connection waits for.
pub enum Pending {
    /// The logs' answers to the requests at the start of the input.
    Run(Run),
    /// Something about the next `consumed` bytes of the input (nothing, if it was taken out of it already).
    Step(Step, usize),
}

impl Pending {
    /// Whether CLIENT UNBLOCK ends it.
    pub fn is_blocking(&self) -> bool {
        matches!(
            self,
            Pending::Step(Step::Queue(_) | Step::Afar(Afar::Block(..)) | Step::Wait(_) | Step::Read(_), _)
        )
    }

    /// Whether something may have been read for it already: its replies go before any push. And a backup has written its beginning.
    pub fn has_begun(&self) -> bool {
        matches!(self, Pending::Run(_) | Pending::Step(Step::Backup(_) | Step::Script(_), _))
    }

    /// Whether a file is being sent. Nothing is pushed from then on: it would stand in the file.
    pub fn is_backup(&self) -> bool {
        matches!(self, Pending::Step(Step::Backup(_), _))
    }

    /// Memory that it holds beside the connection's input.
    pub fn memory(&self) -> usize {
        match self {
            Pending::Step(Step::Queue(place), _) => place.waiter.memory(),
            _ => 0,
        }
    }

    /// Whether pushes may overtake what is waited for: not where something may have been read already, since the reply
    /// has to come before the push that says that it isn't true any more.
    pub fn may_be_overtaken(&self) -> bool {
        matches!(
            self,
            Pending::Step(
                Step::Park(_)
                    | Step::AwaitMove
                    | Step::AwaitRoom
                    | Step::AwaitScript
                    | Step::Pause
                    | Step::Queue(_)
                    | Step::Wait(_)
                    | Step::Read(_)
                    | Step::Saved,
                _
            )
        )
    }
}

/// How the connection goes on.
pub enum Deferred {
    /// The requests in so many bytes of the input are answered.
    Answered {
        /// See above.
        consumed: usize,
    },
    /// Nothing was done: execute the input again.
    Again,
    /// Wait for what it says now; whatever has to be pushed goes first.
    Later,
    /// Close the connection.
    Close,
}
