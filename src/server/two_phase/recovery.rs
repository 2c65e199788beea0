//! What a shard's leader does about the holds that no coordinator ends, and about the records of its commits.
//!
//! It goes by replicated state alone, so the next leader carries on. Its timers decide only when it asks, and never an outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use slotcast_base::id::GroupId;
use slotcast_shard::Shard;
use slotcast_shard::forwarding::fields::read_list;
use slotcast_shard::log::proposal::two_phase_unit;
use slotcast_shard::two_phase::step::{TransactionId, TwoPhaseStep};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::server::Server;
use crate::server::two_phase::sending::send;

/// Between two looks at the shards that this node leads.
const LOOK: Duration = Duration::from_millis(200);
/// A hold is abandoned when this leader has seen no sign of its coordinator for so long. With a failover and a look before it, that
/// is less than two seconds.
const ABANDONED_AFTER: Duration = Duration::from_millis(750);
/// A shard that does not list its holds in this time keeps only those records from going that name it.
const LIST_PATIENCE: Duration = Duration::from_millis(500);

/// What is under way for a shard: the end of a hold, or with `None` that of its records.
type Chore = (GroupId, Option<TransactionId>);

/// Looks after the shards that this node leads, for ever. `hurry` asks for a look at once.
pub async fn keep(server: Arc<Server>, hurry: Arc<Notify>) {
    let mut recovery =
        Recovery { server, seen: BTreeMap::new(), begun: BTreeSet::new(), chores: FuturesUnordered::new() };
    let mut next_look = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some(chore) = recovery.chores.next() => {
                recovery.begun.remove(&chore);
                continue;
            }
            () = sleep_until(next_look) => {}
            () = hurry.notified() => {}
        }
        let now = Instant::now();
        recovery.look(now);
        next_look = now + LOOK;
    }
}

struct Recovery {
    server: Arc<Server>,
    /// The last extension of each hold, and when this leader has first seen that.
    seen: BTreeMap<(GroupId, TransactionId), (u64, Instant)>,
    begun: BTreeSet<Chore>,
    chores: FuturesUnordered<BoxFuture<'static, Chore>>,
}

impl Recovery {
    fn look(&mut self, now: Instant) {
        #[cfg(feature = "broken")]
        if slotcast_base::broken::breaks(slotcast_base::broken::Rule::NoRecovery) {
            return;
        }
        let before = std::mem::take(&mut self.seen);
        let server = self.server.clone();
        for shard in server.shards.load().values().filter(|shard| server.context.leads(shard.id)) {
            let (holds, has_records) = shard.holds.inspect(|ledger| {
                let holds = ledger.holds.iter().map(|(id, hold)| (*id, hold.extended, hold.decider));
                (Vec::from_iter(holds), !ledger.records.is_empty())
            });
            for (id, extended, decider) in holds {
                let known = before.get(&(shard.id, id)).filter(|(last, _)| *last == extended);
                let since = known.map_or(now, |(_, since)| *since);
                self.seen.insert((shard.id, id), (extended, since));
                if now >= since + ABANDONED_AFTER {
                    self.begin((shard.id, Some(id)), end_hold(server.clone(), shard.clone(), id, decider));
                }
            }
            if has_records {
                self.begin((shard.id, None), forget_finished(server.clone(), shard.clone()));
            }
        }
    }

    fn begin(&mut self, chore: Chore, work: impl Future<Output = Option<()>> + Send + 'static) {
        if self.begun.insert(chore) {
            self.chores.push(work.map(move |_| chore).boxed());
        }
    }
}

/// Has the decider settle an abandoned hold's outcome, and carries that out. `None`: it has to be tried again.
async fn end_hold(server: Arc<Server>, shard: Arc<Shard>, id: TransactionId, decider: GroupId) -> Option<()> {
    let has_committed = has_committed(&server, id, decider).await?;
    // The finish of a lapsed hold is lost, and may have been skipped because of what it did.
    let has_lapsed = shard.holds.inspect(|ledger| Some(ledger.holds.get(&id)?.has_lapsed))?;
    let (step, outcome) = match has_committed && !has_lapsed {
        true => (TwoPhaseStep::Recover(id), "finished"),
        false => (TwoPhaseStep::Release(id), "released"),
    };
    tracing::debug!("{}: a transaction whose coordinator is silent is {outcome}", shard.id);
    submit(&shard, &step).await.inspect(|()| server.context.metrics.cross_shard.recovered_holds.add(1))
}

/// Once this is false, it stays so.
async fn has_committed(server: &Server, id: TransactionId, decider: GroupId) -> Option<bool> {
    #[cfg(feature = "broken")]
    if slotcast_base::broken::breaks(slotcast_base::broken::Rule::ReleaseWithoutAsking) {
        return Some(false);
    }
    // No shard gives its last slots away while it has a record.
    if server.context.view()?.topology.has_ended(decider) {
        return Some(false);
    }
    let stand_in = server.stand_ins.load().get(&decider).cloned()?;
    let replies = send(&stand_in, &TwoPhaseStep::Abort(id)).await.ok()?;
    replies.first().first().map(|answer| *answer == 1)
}

/// Drops the records whose participants hold nothing any more. Their holds were in their logs before the commit was.
async fn forget_finished(server: Arc<Server>, shard: Arc<Shard>) -> Option<()> {
    let mut records = shard.holds.inspect(|ledger| ledger.records.clone());
    let participants = BTreeSet::from_iter(records.values().flatten().copied());
    let listed = join_all(participants.iter().map(|participant| holds_of(&server, *participant))).await;
    let listed = BTreeMap::from_iter(participants.into_iter().zip(listed));
    records.retain(|id, participants| {
        participants
            .iter()
            .all(|participant| listed[participant].as_ref().is_some_and(|holds| !holds.contains(id)))
    });
    if records.is_empty() {
        return None;
    }
    submit(&shard, &TwoPhaseStep::Forget(records.into_keys().collect())).await
}

/// The transactions that a shard holds now; `None`: it does not say.
async fn holds_of(server: &Server, shard: GroupId) -> Option<BTreeSet<TransactionId>> {
    let view = server.context.view()?;
    #[cfg(feature = "broken")]
    if slotcast_base::broken::breaks(slotcast_base::broken::Rule::RecordForgotten) {
        return Some(BTreeSet::new());
    }
    // No held slot moves, so a shard that has ended had no hold left.
    if view.topology.has_ended(shard) {
        return Some(BTreeSet::new());
    }
    view.leader(shard)?;
    let stand_in = server.stand_ins.load().get(&shard).cloned()?;
    let replies = timeout(LIST_PATIENCE, send(&stand_in, &TwoPhaseStep::List)).await.ok()?.ok()?;
    read_list(&mut replies.first(), TransactionId::read).ok().map(BTreeSet::from_iter)
}

/// Proposes a step that may count any number of times to a shard that this node leads, and waits for its answer.
async fn submit(shard: &Shard, step: &TwoPhaseStep<'_>) -> Option<()> {
    let answer = shard.proposer()?.submit_awaited(1, two_phase_unit(step));
    timeout(slotcast_shard::log::piece::OUTCOME_TIMEOUT, answer).await.ok()?.ok().map(drop)
}
