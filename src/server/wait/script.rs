//! Waiting for a leader's script that runs [aside](slotcast_shard::script::aside), and bringing its writes into the logs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use slotcast_base::id::GroupId;
use slotcast_command::error::CommandError;
use slotcast_command::script::run::killed;
use slotcast_shard::Shard;
use slotcast_shard::asker::PieceReply;
use slotcast_shard::log::piece::PieceStep;
use slotcast_shard::script::aside::{Aside, Attempt, Proposed};
use slotcast_shard::script::job::Job;
use slotcast_shard::script::running::Running;
use slotcast_wire::reply::Reply;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::server::asker;
use crate::server::connection::Connection;
use crate::server::dispatch::piece::propose;
use crate::server::wait::pending::{Replies, UNCERTAIN, outcome_timeout};

/// Times that a script begins, because others have changed or reserved what it needs; then its client is told to try again.
const MAX_ATTEMPTS: usize = 32;
/// Between two looks whether this node still leads what a script runs on.
const LOOK: Duration = Duration::from_millis(100);

const OVERTAKEN: CommandError = CommandError::text(
    "TRYAGAIN Others have changed the script's keys again and again. None of its writes counts",
);

/// What has become of a script's entries.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Committed {
    All,
    None,
    /// Some of them, or nobody knows.
    Perhaps,
}

impl Connection {
    /// Runs a job to its end; its replies. `None`: nothing was done, and it has to be routed again.
    pub(crate) async fn run_aside(&mut self, job: Job) -> Option<Replies> {
        // Or every connection would have room for all that this holds.
        Box::pin(self.attend_to(job)).await
    }

    async fn attend_to(&mut self, job: Job) -> Option<Replies> {
        let server = self.server.clone();
        let _turn = server.scripts.turns.acquire().await.ok()?;
        let request = job.requests.iter().find(|(command, _)| command.runs_scripts())?.clone();
        let (kill, running) =
            (killed(request.0), server.scripts.enter(Running::new(server.context.clock.now(), request)));
        let (asker, proto, leads) = (asker(&self.session), self.session.proto, !self.session.port.replica);
        let (view, shards) = (server.context.view()?, server.shards.load_full());
        let aside = Arc::new(Aside { job, asker, proto, view, shards, leads, running: running.clone() });
        let mut wanted: BTreeSet<_> =
            aside.home().map(|home| home.id).zip(aside.job.slot).into_iter().collect();
        for nth in 0..MAX_ATTEMPTS {
            self.reserve(&aside, std::mem::take(&mut wanted)).await;
            self.catch_up(&aside, nth > 0).await?;
            let error = match self.attempt(&aside).await? {
                Attempt::Wants(slots) => {
                    running.release();
                    wanted = slots;
                    continue;
                }
                Attempt::Unrouted => return None,
                Attempt::Failed(error) => error,
                Attempt::Done(..) if !running.commits(true) => kill.clone(),
                Attempt::Done(answer, entries) => match self.commit(&aside, entries).await {
                    (Committed::All, indexes) => {
                        let mut bytes = Vec::new();
                        let home = aside.home().and_then(|home| indexes.get_key_value(&home.id));
                        indexes
                            .iter()
                            .chain(home)
                            .for_each(|(shard, index)| self.written.note(*shard, *index));
                        let transaction = aside.answer(answer, &indexes, &mut bytes);
                        return Some((bytes, transaction));
                    }
                    (Committed::None, _) => {
                        running.commits(false);
                        continue;
                    }
                    (Committed::Perhaps, _) => CommandError::text(UNCERTAIN),
                },
            };
            return Some(self.failure(&error));
        }
        Some(self.failure(&OVERTAKEN))
    }

    fn failure(&self, error: &CommandError) -> Replies {
        let mut bytes = Vec::new();
        Reply::new(&mut bytes, self.session.proto).error(&error.0);
        (bytes, None)
    }

    /// Takes slots in their order, each when it is free.
    async fn reserve(&self, aside: &Aside, wanted: BTreeSet<(GroupId, u16)>) {
        for (shard, slot) in wanted.into_iter().filter_map(|(id, slot)| Some((aside.shards.get(&id)?, slot)))
        {
            while !aside.running.is_killed()
                && !aside.running.reserving(&shard.keyspace, |own| own.take(slot))
            {
                self.server.scripts.released().await;
            }
        }
    }

    /// Waits for the writes that were submitted before slots were reserved; `None`: this node does not lead any more.
    /// A first attempt does not ask idle shards.
    async fn catch_up(&self, aside: &Aside, asks_all: bool) -> Option<()> {
        let is_behind = |shard: &&Arc<Shard>| {
            asks_all
                || shard.keyspace.reserved.is_any()
                    && shard.proposer().is_some_and(|proposer| !proposer.is_idle())
        };
        let asked = aside
            .led()
            .filter(is_behind)
            .map(|shard| timeout(outcome_timeout(0), propose(&self.session, shard, Vec::new(), Vec::new())));
        join_all(asked)
            .await
            .iter()
            .all(|answer| matches!(answer, Ok(Ok(PieceReply::Applied { .. }))))
            .then_some(())
    }

    /// Runs it once; `None`: this node has ceased to lead one of the shards meanwhile.
    async fn attempt(&self, aside: &Arc<Aside>) -> Option<Attempt> {
        let (context, (tell, mut ended), there) = (&self.server.context, oneshot::channel(), aside.clone());
        self.server.workers.start(move || drop(tell.send(there.attempt())));
        loop {
            if let Ok(attempt) = timeout(LOOK, &mut ended).await {
                return attempt.ok();
            }
            if aside.led().any(|shard| shard.keyspace.reserved.is_any() && !context.leads(shard.id)) {
                return None;
            }
        }
    }

    /// Proposes a script's entries; their indexes. Those that only have a condition go first, so that nothing is written for a script
    /// that has to run again.
    async fn commit(&self, aside: &Aside, entries: Vec<Proposed>) -> (Committed, BTreeMap<GroupId, u64>) {
        let (writes, reads): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.has_effects);
        let mut indexes = BTreeMap::new();
        // One entry must not count while another is void: so what was under way when its slots were reserved is waited for.
        let is_overtaken = writes.len() > 1
            && (self.catch_up(aside, false).await.is_none() || !writes.iter().all(Proposed::is_fulfilled));
        if is_overtaken || self.propose_each(reads, &mut indexes).await != Committed::All {
            return (Committed::None, indexes);
        }
        (self.propose_each(writes, &mut indexes).await, indexes)
    }

    async fn propose_each(&self, entries: Vec<Proposed>, indexes: &mut BTreeMap<GroupId, u64>) -> Committed {
        let one = async |Proposed { shard, units, has_effects }| {
            let steps = (0..=usize::from(has_effects)).map(|_| PieceStep::Logged).collect();
            (
                shard.id,
                timeout(outcome_timeout(units.len()), propose(&self.session, &shard, steps, units)).await,
            )
        };
        let each =
            join_all(entries.into_iter().map(one)).await.into_iter().map(|(shard, answer)| match answer {
                Ok(Ok(PieceReply::Applied { index, refused, .. })) if refused.is_empty() => {
                    indexes.insert(shard, index);
                    Committed::All
                }
                Ok(Ok(_)) => Committed::None,
                _ => Committed::Perhaps,
            });
        each.reduce(|one, other| if one == other { one } else { Committed::Perhaps })
            .unwrap_or(Committed::All)
    }
}
