//! Brings slots from the shard that has them to the one that is to have them, as the topology wants it.
//!
//! The giver's leader does it, and remembers nothing: what comes next follows from the topology, from its own shard's log,
//! and from what the taker's says. So the next leader goes on, wherever the last one stopped. It copies some slots and
//! repeats what happens there meanwhile, has its own shard freeze them when little is left, hands that over, and the taker
//! serves them ([`ownership`](slotcast_shard::migration::ownership) says why that is safe at every step). Requests wait from the freeze
//! until the topology has changed: four commits. What goes wrong before the freeze is begun anew; behind it the taker is asked
//! to refuse, and says what it has done.
//!
//! Steps for the taker go to the node that leads it, over the bus, one after the other; they may get lost or come twice.

mod courier;
mod reconciliation;
mod reopening;
mod steps;
mod taker;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use slotcast_base::id::{GroupId, TransferId};
use slotcast_base::version;
use slotcast_cluster::Cluster;
use slotcast_config::Config;
use slotcast_raft::workers::{Strand, Workers};
use slotcast_shard::Shard;
use slotcast_shard::migration::departure::Departure;
use slotcast_shard::migration::ownership::TransferState;
use slotcast_shard::migration::transfer::TransferStep;
use slotcast_topology::Topology;
use slotcast_topology::change::Change;
use slotcast_topology::migrations::{Migration, Ranges, State, Wanted, each};
use slotcast_topology::view::View;
use slotcast_tracking::slots::Slots;
use slotcast_wire::slot::SLOTS;
use tokio::time::{Instant, sleep, timeout};

use crate::node::hosted::Hosted;
use crate::node::migration::courier::Courier;
use crate::node::migration::reconciliation::{keep_reconciled, reconcile};
use crate::node::migration::steps::{
    ANSWER, FORGOTTEN, IMPORTING, STEP_BYTES, log, settle_transactions, units_of,
};
use crate::node::migration::taker::Taker;

/// Bytes of slots that go over at once; one slot may be longer. While they are frozen so much has to reach the taker's disks,
/// and to be taken out of the giver.
const AT_ONCE: usize = 16 << 20;
/// A slot of more bytes goes over alone, in many steps, once all nodes know how. Until then it is one step.
const LARGE_SLOT: usize = 4 << 20;
/// Bytes of it in a step, about: with a further slice or two it still fits into one entry.
const LARGE_STEP_BYTES: usize = 512 << 10;
/// Slots are frozen when so few bytes are left.
const REST_BYTES: usize = 64 << 10;
/// Steps that bring the end no nearer, at most; then changes come too fast, and fewer slots are tried at once.
const MAX_ROUNDS: usize = 100;
/// While slots are frozen the taker has so long.
const HURRY: Duration = Duration::from_secs(1);
/// After something went wrong.
const PAUSE: Duration = Duration::from_millis(100);
/// A migration waits so long at most for its two shards to get [one leader](Topology::migration_leader): for a new group's first
/// election, and a handover.
const HANDOVER: Duration = Duration::from_secs(6);
/// A migration that has got nowhere for so long is given up.
const PATIENCE: Duration = Duration::from_secs(60);

/// Why a worker has not answered.
const STOPPING: &str = "this node is stopping";

/// Carries migrations out whose giver this node leads, and takes what others bring; for ever.
pub async fn migrate(cluster: &Cluster, hosted: &Hosted, config: Arc<Config>) {
    let courier = Courier::begin(cluster, Taker::new(hosted.clone(), cluster.view(), config));
    let giver = || Giver {
        cluster,
        hosted,
        courier: courier.clone(),
        turn: 0,
        at_once: AT_ONCE,
        since: None,
        handover: None,
    };
    futures::future::join3(drive(giver()), giver().reopen_shards(), keep_reconciled(cluster, hosted)).await;
}

async fn drive(mut giver: Giver<'_>) {
    let cluster = giver.cluster;
    let mut changed = cluster.changed();
    loop {
        changed.mark_unchanged();
        let view = cluster.view().load_full();
        let migrations = &view.topology.migrations;
        let is_mine = |open: &&Migration| view.serves(open.from) && migrations.is_at_work(open);
        let Some(migration) = migrations.open.iter().find(is_mine) else {
            if changed.changed().await.is_err() {
                return;
            }
            continue;
        };
        if giver.awaits_handover(&view, migration) {
            sleep(PAUSE).await;
        } else if let Err(why) = giver.advance(&view, migration).await {
            tracing::debug!("slots for {} are not brought over yet: {why}", migration.to);
            giver.note_failure(migration, &why).await;
            sleep(PAUSE).await;
        }
    }
}

/// The node that leads the shard which has the slots.
struct Giver<'a> {
    cluster: &'a Cluster,
    hosted: &'a Hosted,
    courier: Courier,
    /// Counts attempts.
    turn: u64,
    /// See [`AT_ONCE`]; less, where changes come too fast.
    at_once: usize,
    /// The migration that has got nowhere, and since when.
    since: Option<(u64, Instant)>,
    /// The last migration that this node has come to, and until when that waits for a common leader.
    handover: Option<(u64, Instant)>,
}

/// Has a worker look at what is noted of slots that leave, between two entries.
async fn noted<R: Send + 'static>(
    workers: &Workers,
    shard: &Arc<Shard>,
    look: impl FnOnce(&mut Departure, &Shard) -> Result<R, &'static str> + Send + 'static,
) -> Result<R, &'static str> {
    let shard = shard.clone();
    let look = move || look(shard.departure.lock().as_mut().ok_or("nobody has noted changes")?, &shard);
    workers.call(look).await.ok_or(STOPPING)?
}

/// Tells which slots go over in many steps, in a cluster of this version.
fn is_large(version: u16) -> impl Fn(&Shard, u16) -> bool + Copy + Send + 'static {
    move |shard, slot| {
        version >= version::LARGE_SLOT_TRANSFERS && shard.keyspace.slot_exceeds(slot, LARGE_SLOT)
    }
}

/// The last transfer whose slots have gone over, if the topology does not say so yet.
fn unpublished(giver: &Shard, topology: &Topology, migration: &Migration) -> Option<(TransferId, Slots)> {
    let is_here = |slot| topology.slots.owner(slot) == Some(migration.from);
    giver.ownership.went_over(migration.id).filter(|(_, slots)| slots.iter().any(is_here))
}

impl Giver<'_> {
    /// Whether the two shards are about to get one leader. Frozen slots and a cancellation do not wait for that.
    fn awaits_handover(&mut self, view: &View, migration: &Migration) -> bool {
        let Some(leader) = view.topology.migration_leader(migration.from, &view.unreachable) else {
            return false;
        };
        let now = Instant::now();
        let until =
            self.handover.filter(|(id, _)| *id == migration.id).map_or(now + HANDOVER, |(_, until)| until);
        self.handover = Some((migration.id, until));
        let is_idle = |source: &Arc<Shard>| {
            source.ownership.giving().is_none() && unpublished(source, &view.topology, migration).is_none()
        };
        now < until
            && migration.state == State::Open
            && (leader != view.me || view.leader(migration.to) != Some(leader))
            && self.hosted.shards.load().get(&migration.from).is_some_and(is_idle)
    }

    /// The next part of a migration.
    async fn advance(&mut self, view: &View, migration: &Migration) -> Result<(), String> {
        let giver =
            self.hosted.shards.load().get(&migration.from).cloned().ok_or("this node has no replica")?;
        reconcile(&giver, &view.topology).await?;
        if let Some(frozen) = giver.ownership.giving() {
            self.decide(&giver, migration.to, frozen).await?;
        }
        let is_here = |slot: &u16| view.topology.slots.owner(*slot) == Some(migration.from);
        if let Some((transfer, slots)) = unpublished(&giver, &view.topology, migration) {
            return self.publish(transfer, slots.ranges(), None).await;
        }
        if migration.state == State::Cancelled {
            return self.end(&giver, migration, "").await;
        }
        if giver.keyspace.import.is_active() {
            return self.end(&giver, migration, IMPORTING).await;
        }
        // The topology may lag behind: what the shard itself has given is another's.
        let slots = each(&migration.slots).filter(|slot| is_here(slot) && giver.ownership.serves(*slot));
        let slots: Slots = slots.collect();
        if slots.is_empty() {
            return Err("they have gone, and this node doesn't know yet where to".into());
        }
        match self.bring(&giver, migration, slots.clone()).await {
            Err(why) if why == FORGOTTEN => self.start_over(&giver, migration, &slots).await?,
            Err(why) if why == IMPORTING => self.end(&giver, migration, IMPORTING).await?,
            Err(why) => return Err(why),
            Ok(()) => (self.since, self.at_once) = (None, (self.at_once * 2).min(AT_ONCE)),
        }
        Ok(())
    }

    /// Has the topology say what the shards' logs do, and waits until it does here.
    async fn publish(
        &self,
        transfer: TransferId,
        slots: Ranges,
        failed: Option<String>,
    ) -> Result<(), String> {
        let (now, is_last) = (self.hosted.clock.machine(), failed.is_some());
        self.cluster.propose(&Change::Migrated { transfer, slots: slots.clone(), now, failed }).await?;
        let is_known = |topology: &Topology| {
            let open = topology.migrations.open.iter().find(|open| open.id == transfer.migration);
            open.is_none_or(|open| {
                !is_last && each(&slots).all(|slot| topology.slots.owner(slot) != Some(open.from))
            })
        };
        let (mut changed, view) = (self.cluster.changed(), self.cluster.view());
        let known = timeout(ANSWER, changed.wait_for(|_| is_known(&view.load().topology))).await;
        known.map_err(|_| "the topology has not changed here".to_owned()).map(drop)
    }

    /// Brings some slots over, as many as go at once.
    async fn bring(&mut self, giver: &Arc<Shard>, migration: &Migration, slots: Slots) -> Result<(), String> {
        self.turn += 1;
        let proposer = giver.proposer().ok_or("its group is not open")?;
        let state = proposer.group().state().borrow().clone();
        if !(state.am_leader && state.ready) {
            return Err("another node leads it".into());
        }
        // Otherwise they would be copied again and again, and never frozen.
        self.cluster.reach_metadata_leader().await?;
        let id = TransferId { migration: migration.id, term: state.term, turn: self.turn };
        let (mut departure, _puller) = Departure::new(id);
        let topology = self.cluster.topology().borrow().clone();
        departure.lends_functions = !topology.slots.ranges().iter().any(|range| range.shard == migration.to);
        let is_own =
            |slot: &u16| topology.slots.owner(*slot) == Some(migration.from) && giver.ownership.serves(*slot);
        let own_slots = (0..SLOTS as u16).filter(is_own).count();
        departure.may_empty_the_shard(own_slots, topology.version);
        let (hosted, shard) = (self.hosted, giver.clone());
        let workers = &hosted.workers;
        workers.call(move || *shard.departure.lock() = Some(departure)).await.ok_or(STOPPING)?;
        let is_large = is_large(topology.version);
        let first = slots.iter().next().ok_or("there are none")?;
        let begun = match noted(workers, giver, move |_, giver| Ok(is_large(giver, first))).await? {
            false => (0, slots.iter().collect()),
            true => (self.copy_large(giver, migration, id, first).await?, VecDeque::new()),
        };
        let (number, mut rest) = self.copy(giver, (migration, id), begun, is_large).await?;
        let frozen = noted(workers, giver, |departure, _| Ok(departure.slots().clone())).await?;
        // Nobody serves slots that have gone over until the topology says so.
        self.cluster.reach_metadata_leader().await?;
        if giver.due_shift().is_some() {
            return Err("its time is about to be put right".into());
        }
        // A script that commits to several shards holds this too: a freeze between its entries would void some of them.
        let exclusion = proposer.group().exclude_handovers().await;
        let (count, begun) = (frozen.iter().count(), Instant::now());
        let is_emptied = count >= own_slots;
        log(giver, id, &TransferStep::Freeze(frozen), ANSWER).await?;
        drop(exclusion);
        if giver.ownership.giving() != Some(id) {
            return Err("it does not freeze them".into());
        }
        let (last, left) =
            noted(workers, giver, |departure, _| Ok((departure.pull()?, departure.waiting()))).await?;
        rest.extend_from_slice(&last);
        // Requests wait meanwhile. If something long has come just before the freeze, another attempt is better.
        let standing = match left == 0 && rest.len() <= STEP_BYTES {
            true if is_emptied && !settle_transactions(giver, &hosted.settling, HURRY).await => {
                Err("transactions that it has decided are not finished".into())
            }
            true => {
                let step =
                    TransferStep::Adopt { number, clock: giver.stamp.applied().millis(), pieces: &rest };
                self.tell(migration.to, id, &step, HURRY).await
            }
            false => Err("too much is left".into()),
        };
        match standing {
            Ok(TransferState::Ended(true)) => log(giver, id, &TransferStep::Release, ANSWER).await?,
            _ => self.decide(giver, migration.to, id).await?,
        }
        tracing::info!(
            "{}: {count} slots are {}'s now; they were frozen for {:?}",
            migration.from,
            migration.to,
            begun.elapsed()
        );
        Ok(())
    }

    /// Copies a large slot to the taker as it is now; how many steps that took.
    async fn copy_large(
        &self,
        giver: &Arc<Shard>,
        migration: &Migration,
        id: TransferId,
        slot: u16,
    ) -> Result<u32, String> {
        let (workers, theirs) = (&self.hosted.workers, self.hosted.workers.clone());
        let begun = noted(workers, giver, move |departure, giver| {
            let copy = Strand::new(departure.copy_large(&giver.keyspace, slot), theirs);
            Ok((copy, departure.pull()?))
        });
        let (copy, mut pieces) = begun.await?;
        let mut number = 0;
        while !pieces.is_empty() {
            // Written while the last ones are on their way.
            let next = copy.call(|copy| copy.pull(LARGE_STEP_BYTES));
            number = self.hand((migration.to, id), number, pieces).await?;
            pieces = next.await.ok_or(STOPPING)??;
            // The entry that has this lock may be waiting for the copy to go on.
            giver.departure.try_lock().and_then(|it| it.as_ref().map(Departure::check)).transpose()?;
            self.check_wanted(migration)?;
        }
        Ok(number)
    }

    /// Asked between steps that may go on for long.
    fn check_wanted(&self, migration: &Migration) -> Result<(), String> {
        let view = self.cluster.view().load_full();
        let is_wanted = |open: &Migration| open.id == migration.id && open.state != State::Cancelled;
        match view.serves(migration.from) && view.topology.migrations.open.iter().any(is_wanted) {
            true => Ok(()),
            false => Err("it is cancelled, or another node leads".into()),
        }
    }

    /// Copies slots to the taker, which has had `number` steps, and what happens there meanwhile, until little is left. That, and
    /// how many steps there were. It stops before a large slot.
    async fn copy(
        &mut self,
        giver: &Arc<Shard>,
        (migration, id): (&Migration, TransferId),
        (mut number, mut slots): (u32, VecDeque<u16>),
        is_large: impl Fn(&Shard, u16) -> bool + Copy + Send + 'static,
    ) -> Result<(u32, Vec<u8>), String> {
        let (mut bytes, mut rounds, mut before, at_once) = (0, 0, 0, self.at_once);
        loop {
            let copied = noted(&self.hosted.workers, giver, move |departure, giver| {
                while departure.waiting() < STEP_BYTES
                    && bytes < at_once
                    && let Some(slot) = slots.pop_front()
                {
                    match bytes > 0 && is_large(giver, slot) {
                        true => slots.clear(),
                        false => bytes += departure.copy(&giver.keyspace, slot),
                    }
                }
                Ok((departure.waiting(), departure.pull()?, slots, bytes))
            });
            let (waiting, pieces);
            (waiting, pieces, slots, bytes) = copied.await?;
            let is_all = slots.is_empty() || bytes >= at_once;
            if is_all && waiting <= REST_BYTES && number > 0 {
                return Ok((number, pieces));
            }
            rounds += usize::from(is_all && waiting + REST_BYTES > before);
            before = waiting;
            if rounds > MAX_ROUNDS {
                self.at_once = (self.at_once / 2).max(1);
                return Err("changes come faster than they can be brought over".into());
            }
            number = self.hand((migration.to, id), number, pieces).await?;
            self.check_wanted(migration)?;
        }
    }

    /// Has the taker take the pieces of a step; the next step's number.
    async fn hand(
        &self,
        (to, id): (GroupId, TransferId),
        number: u32,
        pieces: Vec<u8>,
    ) -> Result<u32, String> {
        let units = move || units_of(id, &TransferStep::Take { number, pieces: &pieces });
        let units = self.hosted.workers.call(units).await.ok_or(STOPPING)?;
        match self.courier.send(to, &units, ANSWER).await? {
            TransferState::Open(taken) if taken == number + 1 => Ok(taken),
            TransferState::Ended(false) => {
                Err(format!("{to} refuses what has changed meanwhile: does it have the same functions?"))
            }
            standing => Err(format!("{to} won't have them ({standing:?})")),
        }
    }

    /// What has become of slots that are frozen: if the taker has not adopted them, it never will. Then they are thawed.
    async fn decide(&self, giver: &Arc<Shard>, to: GroupId, id: TransferId) -> Result<(), String> {
        let step = match self.courier.refuse(to, id).await? {
            TransferState::Ended(true) => TransferStep::Release,
            TransferState::Ended(false) => TransferStep::Thaw,
            standing => return Err(format!("the taker doesn't say what it has done ({standing:?})")),
        };
        log(giver, id, &step, ANSWER).await?;
        self.cluster.reroute();
        match step {
            TransferStep::Release => Ok(()),
            _ => Err("the taker has refused them".into()),
        }
    }

    /// Ends a migration of which slots are left. What comes of its transfers later does nothing.
    async fn end(&self, giver: &Arc<Shard>, migration: &Migration, why: &str) -> Result<(), String> {
        let end = TransferId::end_of(migration.id);
        // If it cannot be told, it removes what it has staged with the next transfer.
        let _ = self.tell(migration.to, end, &TransferStep::Refuse, HURRY).await;
        log(giver, end, &TransferStep::Thaw, ANSWER).await?;
        if giver.ownership.standing(end) != TransferState::Ended(false) {
            return Err("slots are frozen for it".into());
        }
        // Once it has ended nobody would say where these are.
        if unpublished(giver, &self.cluster.view().load().topology, migration).is_some() {
            return Err("some have gone over, and the cluster doesn't know yet".into());
        }
        self.publish(end, Vec::new(), Some(why.to_owned())).await
    }

    /// Replaces a migration by another for the slots that are left. The taker then drops what the topology has not given it.
    async fn start_over(
        &self,
        giver: &Arc<Shard>,
        migration: &Migration,
        slots: &Slots,
    ) -> Result<(), String> {
        self.end(giver, migration, FORGOTTEN).await?;
        if migration.is_arranged {
            return Ok(()); // The planner asks again.
        }
        let wanted = vec![Wanted { slots: slots.ranges(), from: migration.from, to: migration.to }];
        self.cluster.propose(&Change::Migrate { wanted, now: self.hosted.clock.machine() }).await
    }

    /// Gives a migration up that has got nowhere for long.
    async fn note_failure(&mut self, migration: &Migration, why: &str) {
        let now = Instant::now();
        let since = self.since.filter(|(id, _)| *id == migration.id).map_or(now, |(_, since)| since);
        self.since = Some((migration.id, since));
        let giver = self.hosted.shards.load().get(&migration.from).cloned();
        if let Some(giver) = giver.filter(|_| now - since > PATIENCE)
            && giver.ownership.giving().is_none()
            && self.end(&giver, migration, why).await.is_ok()
        {
            tracing::warn!("slots stay with {}: {why}", migration.from);
            self.since = None;
        }
    }

    /// Brings a step into the taker's log, wherever its leader is; how the transfer stands there.
    async fn tell(
        &self,
        to: GroupId,
        id: TransferId,
        step: &TransferStep<'_>,
        limit: Duration,
    ) -> Result<TransferState, String> {
        self.courier.send(to, &units_of(id, step), limit).await
    }
}
