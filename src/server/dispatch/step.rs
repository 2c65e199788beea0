//! What becomes of a request. Unless it is answered, it stays in its connection's input.

use std::sync::Arc;

use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_keyspace::locked::Needs;
use slotcast_keyspace::parking::TakenLock;
use slotcast_session::state::transaction::Queued;
use slotcast_session::verdict::Verdict;
use slotcast_shard::Shard;
use slotcast_shard::fills::backlog::BatchId;
use slotcast_shard::script::job::{Answer, Job};
use slotcast_wire::redirect::Redirect;
use tokio::sync::oneshot;

use crate::server::admin::backup::Backup;
use crate::server::dispatch::afar::Afar;
use crate::server::memory::budget::Charge;
use crate::server::script::caller::Postponed;
use crate::server::two_phase::plan::{self, Layout};
use crate::server::wait::counting::Counting;
use crate::server::wait::place::Place;

/// The outcome of dispatching a request, which tells its connection what to do next.
pub enum Step {
    /// Its reply is written.
    Done,
    /// The reply is written; close the connection.
    Close,
    /// It has to go through the log of this shard, with the requests behind it that can.
    Propose(Arc<Shard>),
    /// Nothing has happened: dispatch it again when this is out of the way.
    Retry(Obstacle),
    /// It has begun, and this will answer it.
    Wait(Task),
}

impl Obstacle {
    /// What keeps a read from its slots, if any is held. To be asked once the replica is known to be current, and before the read.
    #[inline]
    pub fn hold_of(shard: &Arc<Shard>, needs: &Needs) -> Result<(), Obstacle> {
        shard.holds.first_of(needs).map_or(Ok(()), |slot| Err(Obstacle::Hold(shard.clone(), slot)))
    }

    /// Whether the shards that were confirmed for a request stay so. One that walks several has them confirmed one by one.
    pub fn keeps_confirmations(&self) -> bool {
        matches!(self, Obstacle::Lease(_) | Obstacle::ReadIndex(_) | Obstacle::Lock(_) | Obstacle::Hold(..))
    }
}

impl Step {
    /// Nobody is known to lead its slot.
    pub const PARK: Step = Step::Retry(Obstacle::Leader);
}

/// What keeps a request from beginning.
pub enum Obstacle {
    /// Nobody is known to lead its slot. It waits for other routes, for a while.
    Leader,
    /// The log has not taken it. Most often its leader or its slot is moving; but an entry can also be void under the same routes.
    /// Or it is a read that waits for the lease, or for an entry that cannot commit.
    Rejection,
    /// This node has just started, and does not know yet whether one shard has all keys.
    Layout,
    /// CLUSTER SETSLOT and GETKEYSINSLOT wait for a slot to move, for a long while.
    Move,
    /// No lease says that this replica is current, so that has to be confirmed.
    Lease(Arc<Shard>),
    /// This replica has to catch up with its leader, for a client of the node's `port`.
    ReadIndex(Arc<Shard>),
    /// It would miss early fills that are acknowledged and not yet applied.
    Fills(Unsettled),
    /// It reads the invalidation log of a shard whose mirror is still being filled.
    Mirror(GroupId),
    /// It asks for the changes of all shards, and some mirrors are still being filled. It goes on without those that take long.
    Mirrors,
    /// A single node's disk is behind with its append-only log.
    Journal,
    /// CLIENT PAUSE.
    Pause,
    /// Memory is short while keys are evicted, or until other writes are applied.
    Room,
    /// A script that runs for long has its keys.
    Script,
    /// A transaction across shards holds this slot, which it reads.
    Hold(Arc<Shard>, u16),
    /// A slow request holds one of its locks.
    Lock(TakenLock),
    /// It needs a turn of its own: replies before it wait for other nodes, or its connection is served in another way from now on.
    Turn,
}

/// For each of some shards, the newest batch of early fills that is waited for.
pub type Unsettled = Vec<(Arc<Shard>, BatchId)>;

/// Where a request stands in the write batch that will execute it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// All that its connection has sent before has executed.
    First,
    /// Those that were admitted since the first have not taken their memory yet.
    Further,
}

/// Why a request is not routed or not admitted.
pub enum Refusal {
    /// Not yet.
    Passing(Obstacle),
    /// This is its reply.
    Lasting(CommandError),
}

impl Refusal {
    /// No node is known to lead the request's slot.
    pub const PARK: Refusal = Refusal::Passing(Obstacle::Leader);
}

impl From<Redirect> for Refusal {
    fn from(redirect: Redirect) -> Self {
        Refusal::Lasting(CommandError(redirect.to_string().into()))
    }
}

impl From<CommandError> for Refusal {
    fn from(error: CommandError) -> Self {
        Refusal::Lasting(error)
    }
}

impl From<TakenLock> for Refusal {
    fn from(taken: TakenLock) -> Self {
        Refusal::Passing(Obstacle::Lock(taken))
    }
}

impl From<TakenLock> for Step {
    fn from(taken: TakenLock) -> Self {
        Step::Retry(Obstacle::Lock(taken))
    }
}

/// What a request that has begun waits for.
pub enum Task {
    /// What a session command has left to do.
    Session(Verdict),
    /// Copies of its connection's writes.
    Copies(Box<Counting>),
    /// A write to every shard this node leads (FLUSHALL).
    ProposeAll,
    /// At the standalone port: it takes more than one forwarded request.
    Afar(Afar),
    /// EXEC, where the transaction cannot execute at once.
    Transaction(Box<Planned>),
    /// A command over several slots, at the standalone port.
    Spanning(Box<Spanning>),
    /// An element.
    Queue(Box<Place>),
    /// A leader's script that is to run on a thread of its own.
    Aside(Box<Job>),
    /// A single node's script that goes on on a thread of its own.
    Script(oneshot::Receiver<Answer>),
    /// SYNC: send the rest of this file, then close.
    Backup(Box<Backup>),
}

impl Task {
    /// Whether it is a command or a transaction across slots.
    pub fn spans_slots(&self) -> bool {
        match self {
            Task::Transaction(planned) => matches!(planned.plan, Plan::Spanning(_)),
            task => matches!(task, Task::Spanning(_)),
        }
    }
}

/// A transaction that its connection has to wait for.
pub struct Planned {
    pub queued: Queued,
    pub plan: Plan,
    /// Its messages, if it has queued any.
    pub messages: Option<Postponed>,
    /// The memory that it may take.
    pub charge: Option<Charge>,
}

/// How a transaction executes.
pub enum Plan {
    /// Through the log of this shard, as these bytes of units.
    Propose(Arc<Shard>, Vec<u8>),
    /// It has scripts, which the leader of this shard is to run.
    Perform(Arc<Shard>, Box<Job>),
    /// As [`Task::Script`].
    Script(oneshot::Receiver<Answer>),
    /// Its keys are of several slots.
    Spanning(Spanning),
}

/// Requests that execute as one across slots, routed and admitted.
pub struct Spanning {
    pub plan: Arc<plan::Plan>,
    pub layout: Layout,
    /// The memory that they may take.
    pub _charge: Option<Charge>,
}
