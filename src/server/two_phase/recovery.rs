//! What a shard's leader does about the holds that no coordinator ends, and about the records of its commits.
//!
//! It goes by replicated state alone, so the next leader carries on. Its timers decide only when it asks, and never an outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use slotcast_base::id::GroupId;
use slotcast_cluster::Cluster;
use slotcast_cluster::inquiry::Inquiry;
use slotcast_shard::Shard;
use slotcast_shard::forwarding::fields::read_list;
use slotcast_shard::log::proposal::two_phase_unit;
use slotcast_shard::two_phase::step::{TransactionId, TwoPhaseStep};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout};

use crate::server::Server;
use crate::server::two_phase::sending::send;

/// The bus's service number.
const OUTCOME_SERVICE: u8 = 62;
/// Between two looks at the shards that this node leads.
const LOOK: Duration = Duration::from_millis(200);
/// A hold is abandoned when this leader has seen no sign of its coordinator for so long. With a failover and a look before it, that
/// is less than two seconds.
const ABANDONED_AFTER: Duration = Duration::from_millis(750);
/// A shard that does not list its holds in this time keeps only those records from going that name it.
const LIST_PATIENCE: Duration = Duration::from_millis(500);

/// What is under way for a shard: the end of a hold, or with `None` that of its records.
type Chore = (GroupId, Option<TransactionId>);

/// How leaders ask other shards for outcomes and holds. This node passes such questions on from now on.
pub fn inquiry(server: &Arc<Server>, cluster: &Cluster) -> Inquiry {
    let server = Arc::downgrade(server);
    let ask_directly = move |shard, question: Bytes| {
        let server = server.clone();
        let answered = async move {
            let stand_in = server.upgrade()?.stand_ins.load().get(&shard).cloned()?;
            let replies = send(&stand_in, &TwoPhaseStep::read(&question).ok()?).await.ok()?;
            Some(Bytes::copy_from_slice(replies.first()))
        };
        answered.boxed()
    };
    Inquiry::begin(cluster, OUTCOME_SERVICE, Arc::new(ask_directly))
}

/// Looks after the shards that this node leads, for ever. `hurry` asks for a look at once.
pub async fn keep(server: Arc<Server>, inquiry: Inquiry, hurry: Arc<Notify>) {
    let mut recovery = Recovery {
        node: Arc::new(Node { server, inquiry }),
        seen: BTreeMap::new(),
        begun: BTreeSet::new(),
        chores: FuturesUnordered::new(),
    };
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

/// What the chores share.
struct Node {
    server: Arc<Server>,
    inquiry: Inquiry,
}

impl Node {
    /// The reply of another shard to a step that may count any number of times.
    async fn ask(&self, shard: GroupId, step: &TwoPhaseStep<'_>) -> Option<Bytes> {
        let mut question = Vec::new();
        step.put(&mut question);
        self.inquiry.ask(shard, question.into()).await
    }
}

struct Recovery {
    node: Arc<Node>,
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
        let node = self.node.clone();
        let server = &node.server;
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
                    self.begin((shard.id, Some(id)), end_hold(node.clone(), shard.clone(), id, decider));
                }
            }
            if has_records {
                self.begin((shard.id, None), forget_finished(node.clone(), shard.clone()));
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
async fn end_hold(node: Arc<Node>, shard: Arc<Shard>, id: TransactionId, decider: GroupId) -> Option<()> {
    let has_committed = has_committed(&node, id, decider).await?;
    // The finish of a lapsed hold is lost, and may have been skipped because of what it did.
    let has_lapsed = shard.holds.inspect(|ledger| Some(ledger.holds.get(&id)?.has_lapsed))?;
    let (step, outcome) = match has_committed && !has_lapsed {
        true => (TwoPhaseStep::Recover(id), "finished"),
        false => (TwoPhaseStep::Release(id), "released"),
    };
    tracing::debug!("{}: a transaction whose coordinator is silent is {outcome}", shard.id);
    submit(&shard, &step).await.inspect(|()| node.server.context.metrics.cross_shard.recovered_holds.add(1))
}

/// Once this is false, it stays so.
async fn has_committed(node: &Node, id: TransactionId, decider: GroupId) -> Option<bool> {
    #[cfg(feature = "broken")]
    if slotcast_base::broken::breaks(slotcast_base::broken::Rule::ReleaseWithoutAsking) {
        return Some(false);
    }
    // No shard gives its last slots away while it has a record.
    if node.server.context.view()?.topology.has_ended(decider) {
        return Some(false);
    }
    node.ask(decider, &TwoPhaseStep::Abort(id)).await?.first().map(|answer| *answer == 1)
}

/// Drops the records whose participants hold nothing any more. Their holds were in their logs before the commit was.
async fn forget_finished(node: Arc<Node>, shard: Arc<Shard>) -> Option<()> {
    let mut records = shard.holds.inspect(|ledger| ledger.records.clone());
    let participants = BTreeSet::from_iter(records.values().flatten().copied());
    let listed = join_all(participants.iter().map(|participant| holds_of(&node, *participant))).await;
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
async fn holds_of(node: &Node, shard: GroupId) -> Option<BTreeSet<TransactionId>> {
    let view = node.server.context.view()?;
    #[cfg(feature = "broken")]
    if slotcast_base::broken::breaks(slotcast_base::broken::Rule::RecordForgotten) {
        return Some(BTreeSet::new());
    }
    // No held slot moves, so a shard that has ended had no hold left.
    if view.topology.has_ended(shard) {
        return Some(BTreeSet::new());
    }
    // Questions for a shard that nobody reaches would pile up.
    view.leader(shard).or_else(|| view.intermediary(shard))?;
    let listed = timeout(LIST_PATIENCE, node.ask(shard, &TwoPhaseStep::List)).await.ok()??;
    read_list(&mut &listed[..], TransactionId::read).ok().map(BTreeSet::from_iter)
}

/// Proposes a step that may count any number of times to a shard that this node leads, and waits for its answer.
async fn submit(shard: &Shard, step: &TwoPhaseStep<'_>) -> Option<()> {
    let answer = shard.proposer()?.submit_awaited(1, two_phase_unit(step));
    timeout(slotcast_shard::log::piece::OUTCOME_TIMEOUT, answer).await.ok()?.ok().map(drop)
}
