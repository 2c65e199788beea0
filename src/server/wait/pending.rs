//! What a request may have to wait for, and how its connection goes on. The waiting itself is in
//! [`waiting`](crate::server::wait::waiting).

use std::time::Duration;

use slotcast_base::time::Millis;
use slotcast_command::spec::Flags;
use slotcast_session::entry::Entry;
use slotcast_session::table::entry_of;
use slotcast_session::verdict::Verdict;
use slotcast_wire::args::Args;
use tokio::time::Instant;

use crate::server::connection::input::Input;
use crate::server::dispatch::afar::Afar;
use crate::server::dispatch::run::Run;
use crate::server::dispatch::spanning::Joint;
use crate::server::dispatch::step::{Obstacle, Plan, Task};

/// The answer to a write that was proposed and may or may not take effect.
pub const UNCERTAIN: &str =
    "UNCERTAIN The write was proposed but not confirmed in time; it may or may not take effect";

/// Replies as bytes; and of a transaction that was executed, where each ends, or `None` if a watched key had changed.
pub type Replies = (Vec<u8>, Option<Option<Vec<usize>>>);

/// Until when the request at hand waits, and what its waits so far have done.
#[derive(Clone, Copy, Default)]
pub struct Deadlines {
    /// For a leader.
    pub leader: Option<Instant>,
    /// For what it asks for, by its own timeout.
    pub own: Option<Instant>,
    /// For early fills it waits only once.
    pub has_awaited_fills: bool,
    /// An earlier attempt may have written to some of its shards.
    pub is_partly_done: bool,
    /// When it was first dispatched, by the node's clock.
    pub waits_since: Option<Millis>,
    /// Its connection has read on to find the end of its input.
    pub has_read_ahead: bool,
    /// How often its transaction was repeated with newer versions of absent keys.
    pub renewals: u8,
    /// It has come back from a run, and begins no other.
    pub goes_alone: bool,
}

/// The first request of a connection's input, while it waits.
pub struct Pending {
    /// Its command.
    pub entry: &'static Entry,
    /// Its bytes.
    pub length: usize,
    /// How long it has executed so far, if it is timed.
    pub took: Option<Duration>,
    /// What it waits for.
    pub awaited: Awaited,
}

impl Pending {
    /// Of the request at `at`, if a run has executed only some of its parts.
    #[inline]
    pub fn unfinished(input: &mut Input, at: usize) -> Option<Pending> {
        let (member, parts) = input.take_unfinished(at)?;
        let awaited = Awaited::Task(Task::Afar(Afar::Split(parts)));
        Some(Pending { entry: member.entry, length: member.bytes.len(), took: None, awaited })
    }
}

/// See [`Pending::awaited`].
pub enum Awaited {
    /// The logs' answers to it and to the requests behind it.
    Run(Run),
    /// The outcome of it and of the requests behind it, which execute as one across slots.
    Joint(Box<Joint>),
    /// The end of what keeps it from beginning.
    Obstacle(Obstacle),
    /// Its answer.
    Task(Task),
}

/// How a connection behaves during a wait.
#[derive(Clone, Copy, Default)]
pub struct Conduct {
    /// Pushes may overtake the reply. Never where something may have been read already: that reply has to come before the push
    /// which says that it is not true any more.
    pub lets_pushes_pass: bool,
    /// Something may have been read or sent for it already, so even the pushes that are queued wait.
    pub has_begun: bool,
    /// It counts among the blocked clients, and CLIENT UNBLOCK ends the wait.
    pub is_blocked: bool,
    /// The wait may be ended from outside at any moment, since nothing can be on its way to the client.
    pub may_be_dropped: bool,
    /// Its connection has a part of its effects to see to, so a client that is killed is closed only behind it, unless it is fenced
    /// or has closed.
    pub is_finished_first: bool,
    /// The wait is the request's execution, and counts as its time.
    pub is_work: bool,
}

impl Obstacle {
    /// How a connection behaves while it waits for this.
    pub fn conduct(&self) -> Conduct {
        let held = Conduct::default();
        match self {
            Obstacle::Lease(_)
            | Obstacle::ReadIndex(_)
            | Obstacle::Fills(_)
            | Obstacle::Lock(_)
            | Obstacle::Turn => held,
            // It is short, and each push would begin it anew.
            Obstacle::Rejection => Conduct { may_be_dropped: true, ..held },
            Obstacle::Leader
            | Obstacle::Hold(..)
            | Obstacle::Journal
            | Obstacle::Layout
            | Obstacle::Mirror(_)
            | Obstacle::Mirrors
            | Obstacle::Move
            | Obstacle::Pause
            | Obstacle::Room
            | Obstacle::Script => Conduct { lets_pushes_pass: true, may_be_dropped: true, ..held },
        }
    }
}

impl Awaited {
    /// See [`Conduct`].
    pub fn conduct(&self) -> Conduct {
        let held = Conduct::default();
        let idle = Conduct { lets_pushes_pass: true, may_be_dropped: true, ..held };
        let work = Conduct { is_work: true, ..held };
        let task = match self {
            Awaited::Run(run) => {
                let has_messages = run.is_mixed && run.members.iter().any(|member| member.messages.is_some());
                return Conduct { has_begun: true, is_finished_first: has_messages || run.has_pops, ..held };
            }
            Awaited::Joint(_) => return Conduct { has_begun: true, ..held },
            Awaited::Obstacle(obstacle) => return obstacle.conduct(),
            Awaited::Task(task) => task,
        };
        match task {
            Task::Copies(_) | Task::Session(Verdict::Read(_)) => Conduct { is_blocked: true, ..idle },
            Task::Queue(_) => Conduct { is_blocked: true, lets_pushes_pass: true, ..held },
            Task::Session(Verdict::Saved) => Conduct { lets_pushes_pass: true, ..work },
            Task::Script(_) => Conduct { has_begun: true, ..work },
            Task::Backup(_) => Conduct { has_begun: true, ..held },
            Task::Transaction(planned) => Conduct {
                has_begun: matches!(planned.plan, Plan::Script(_)),
                // Its PUBLISH or CONFIG SET is still to come, or its FLUSHALL in other shards.
                is_finished_first: matches!(planned.plan, Plan::Propose(..) | Plan::Spanning(_))
                    || planned.queued.requests.iter().any(|args| outlives_its_client(args.as_args())),
                ..held
            },
            Task::Afar(Afar::Split(_) | Afar::Sweep) => Conduct { is_finished_first: true, ..work },
            Task::Afar(Afar::Walk)
            | Task::ProposeAll
            | Task::Aside(_)
            | Task::Session(Verdict::Sleep(_) | Verdict::Migrate(_)) => work,
            Task::Afar(Afar::Kill | Afar::Watch | Afar::Describe) | Task::Session(_) | Task::Spanning(_) => {
                held
            }
        }
    }

    /// Whether the shards that were confirmed before it still are behind it.
    pub fn keeps_confirmations(&self) -> bool {
        match self {
            Awaited::Run(_) => true,
            Awaited::Obstacle(obstacle) => obstacle.keeps_confirmations(),
            Awaited::Joint(_) | Awaited::Task(_) => false,
        }
    }

    /// Whether it is, or waits for, a script or another request that takes long by itself.
    #[inline]
    pub fn may_be_long_work(&self) -> bool {
        match self {
            Awaited::Run(run) => run.has_scripts,
            Awaited::Obstacle(obstacle) => matches!(obstacle, Obstacle::Script | Obstacle::Lock(_)),
            Awaited::Task(Task::Transaction(planned)) => matches!(planned.plan, Plan::Perform(..)),
            Awaited::Joint(_) | Awaited::Task(_) => false,
        }
    }

    /// Memory that it holds beside the connection's input.
    pub fn memory(&self) -> usize {
        if let Awaited::Task(Task::Queue(place)) = self { place.waiter.memory() } else { 0 }
    }
}

/// Whether the session executes it, and others see its effect.
fn outlives_its_client(args: Args<'_>) -> bool {
    entry_of(args).is_ok_and(|entry| {
        let is_admin = entry.session.is_some() && entry.command.flags.has(Flags::ADMIN);
        is_admin || matches!(entry.name, "publish" | "spublish")
    })
}

/// How the connection goes on.
pub enum Deferred {
    /// The request's reply is written.
    Answered,
    /// A run has answered and recorded the requests in so many bytes of the input.
    Ran(usize),
    /// Nothing was done: execute the input again.
    Again,
    /// Go on waiting; whatever has to be pushed goes first.
    Later,
    /// Nothing was done: wait for this instead.
    Instead(Box<Awaited>),
    /// Close the connection.
    Close,
}

impl Deferred {
    /// Nothing was done, or nothing that a repeat would harm: route it again once the routes are other ones.
    pub fn unrouted() -> Self {
        Deferred::Instead(Box::new(Awaited::Obstacle(Obstacle::Leader)))
    }

    /// Its leader has done nothing with it: route it again once the routes are other ones, or in a moment.
    pub fn rejected() -> Self {
        Deferred::Instead(Box::new(Awaited::Obstacle(Obstacle::Rejection)))
    }
}
