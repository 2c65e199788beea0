//! Runs scripts on their connection's thread: those of a single node, and those that only read.

use std::sync::Arc;
use std::time::Duration;

use slotcast_command::error::CommandError;
use slotcast_command::script::run::{Memory, Progress, Setting};
use slotcast_keyspace::reservation::Reservation;
use slotcast_session::Session;
use slotcast_shard::Shard;
use slotcast_shard::asker::Occasion;
use slotcast_shard::script::in_place::Ran;
use slotcast_shard::script::job::{Answer, Job};
use slotcast_shard::script::running::Running;
use slotcast_shard::script::{ALLOWANCE, patience};
use slotcast_shard::unit::Resolved;
use slotcast_wire::reply::Reply;
use tokio::sync::oneshot;

use crate::server::dispatch::execution::expiry::is_overdue;
use crate::server::dispatch::execution::{AT_MOST, Executor};
use crate::server::dispatch::routing::leases::Leases;
use crate::server::dispatch::scripts::busy::overdue_since;
use crate::server::dispatch::scripts::{ScriptJobs, Scripted, holding};
use crate::server::dispatch::spanning::wait_for_holds;
use crate::server::dispatch::step::{Obstacle, Step, Task};
use crate::server::dispatch::turn::Turn;
use crate::server::script::caller::{Client, Postponed};

/// For so long a single node's script may hold its connection's thread. To go on on another, it does that much again.
const ON_ITS_THREAD: Duration = Duration::from_secs(1);

const NOT_YET: CommandError = CommandError::text(
    "ERR Script was ended: until all nodes are upgraded it cannot run for long, ask about the server, or access a non local key in a cluster node",
);

/// Scripts that are admitted, and about to run.
pub struct InPlace<'r> {
    pub shard: &'r Arc<Shard>,
    pub scripted: Scripted<'r>,
    pub memory: Memory,
    /// Those of a transaction that has queued messages.
    pub messages: Option<&'r Postponed>,
}

/// Why scripts have not finished in place. Nothing of their replies is written.
pub enum Unfinished {
    /// The connection has to wait, for an obstacle or for the thread on which the scripts go on.
    Step(Step),
    /// The request is answered with this error.
    Error(CommandError),
    /// The scripts have to begin again as this job.
    Aside(Box<Job>),
}

impl InPlace<'_> {
    /// Runs the scripts and appends their replies to `out`. Returns the ends of the replies and the log index, as in [`Ran::Through`].
    pub fn run(
        self,
        turn: &Turn<'_>,
        session: &Session,
        leases: &Leases,
        executor: &mut Executor,
        jobs: &mut ScriptJobs,
        out: &mut Vec<u8>,
    ) -> Result<(Option<Vec<usize>>, u64), Unfinished> {
        let InPlace { shard, scripted, memory, messages } = self;
        let scripts = &turn.server.scripts;
        let exclusive = turn.view.is_none().then(|| scripts.in_place.lock());
        if exclusive.is_some() && scripts.are_any() {
            let busy = scripts.busy(overdue_since(turn), |_| true);
            return Err(busy.map_or(Unfinished::Step(Step::Retry(Obstacle::Script)), Unfinished::Error));
        }
        let occasion = executor.occasion(turn, session, shard);
        let mark = out.len();
        let shows_overdue_key = |request: &Resolved<'_>| is_overdue(shard, *request, occasion.now, turn.now);
        if turn.view.is_some() && scripted.requests.iter().any(shows_overdue_key) {
            return Err(Unfinished::Step(Step::Retry(Obstacle::Rejection)));
        }
        if let Err(hold) = wait_for_holds(shard, scripted) {
            return Err(Unfinished::Step(Step::Retry(hold)));
        }
        let time = match turn.view {
            None => ON_ITS_THREAD.min(turn.server.context.config.live().busy_reply_threshold).max(ALLOWANCE),
            Some(_) if turn.runs_scripts_once() => ALLOWANCE,
            Some(_) => AT_MOST,
        };
        let direct = Client::borrowed(turn.server, session);
        let caller = messages.map_or(&direct as _, Postponed::as_caller);
        let patience = &patience(&turn.server.context.clock, time);
        let database = turn.view.is_none().then_some(session.database);
        let setting = Setting { caller, patience, now: occasion.now, seed: occasion.seed, memory, database };
        let work = (scripted.watched.unwrap_or_default(), scripted.requests);
        let unfinished =
            match shard.run_in_place(work, (setting, occasion), &mut Reply::new(out, session.proto)) {
                // As for a read, the slot and the lease are checked afterwards.
                Ran::Through(ends, index, tally) => match scripted.slot {
                    Some(slot) if !shard.ownership.serves(slot) => Unfinished::Step(Step::PARK),
                    slot if (slot.is_some() || turn.is_standalone()) && leases.is_revoked(turn, shard) => {
                        Unfinished::Step(Step::Retry(Obstacle::Lease(shard.clone())))
                    }
                    _ => {
                        tally.report(caller);
                        return Ok((ends, index));
                    }
                },
                Ran::Held => Unfinished::Step(Step::Retry(Obstacle::Script)),
                Ran::Halted if turn.runs_scripts_once() => {
                    Unfinished::Aside(Box::new(holding(messages, jobs.job(turn, session, scripted, memory))))
                }
                Ran::Halted => Unfinished::Error(NOT_YET),
                Ran::Interrupted(progress, reservation) => {
                    let job = holding(messages, jobs.job(turn, session, scripted, memory));
                    let interrupted = Interrupted {
                        job,
                        progress: *progress,
                        bytes: out.split_off(mark),
                        occasion,
                        reservation,
                    };
                    let first = turn.shards.get(&shard.id).unwrap_or(shard).clone();
                    Unfinished::Step(Step::Wait(Task::Script(interrupted.go_on(turn, session, first))))
                }
            };
        out.truncate(mark);
        Err(unfinished)
    }
}

/// A single node's script that has used up its time on the connection's thread.
struct Interrupted {
    job: Job,
    progress: Progress,
    /// The replies so far.
    bytes: Vec<u8>,
    occasion: Occasion<'static>,
    reservation: Reservation,
}

impl Interrupted {
    /// Lets the script go on on a thread of its own, whatever becomes of its connection. `first` is database 0.
    fn go_on(self, turn: &Turn<'_>, session: &Session, first: Arc<Shard>) -> oneshot::Receiver<Answer> {
        let Interrupted { job, progress, mut bytes, occasion, reservation } = self;
        let running = Running::new(turn.now, job.requests[progress.ends.len()].clone());
        running.keep(reservation);
        running.commits(progress.has_written);
        let running = turn.server.scripts.enter(running);
        let (tell, answer) = oneshot::channel();
        let proto = session.proto;
        let database = session.database;
        turn.server.workers.start(move || {
            let caller = &*job.caller;
            let patience = &running.patience();
            let Occasion { now, seed, .. } = occasion;
            let setting =
                Setting { caller, patience, now, seed, memory: job.memory, database: Some(database) };
            let (ends, index) = first.go_on(
                (&job.resolved(), progress),
                (setting, occasion),
                &running,
                &mut Reply::new(&mut bytes, proto),
            );
            drop(running);
            let mut stamp = Vec::new();
            first.database(database).put_stamp(&job, (occasion.asker, index), &mut stamp);
            bytes.splice(..0, stamp);
            let _ = tell.send(Answer { bytes, ends: Some(ends), ..Answer::default() });
        });
        answer
    }
}
