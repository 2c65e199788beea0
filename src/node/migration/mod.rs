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

mod reconciliation;
mod reopening;
mod steps;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use slotcast_base::codec::{Malformed, read_u32, take};
use slotcast_base::id::{GroupId, NodeId, TransferId};
use slotcast_base::version;
use slotcast_cluster::Cluster;
use slotcast_config::Config;
use slotcast_config::setting::EvictionPolicy;
use slotcast_net::bus::call::{Lane, Peer};
use slotcast_raft::workers::{Strand, Workers};
use slotcast_shard::Shard;
use slotcast_shard::migration::departure::Departure;
use slotcast_shard::migration::ownership::TransferState;
use slotcast_shard::migration::transfer::{Piece, TransferStep, read_step};
use slotcast_topology::Topology;
use slotcast_topology::change::Change;
use slotcast_topology::migrations::{Migration, Ranges, State, Wanted, each};
use slotcast_topology::view::View;
use slotcast_tracking::slots::Slots;
use slotcast_wire::slot::SLOTS;
use tokio::time::{Instant, sleep, timeout};

use crate::node::hosted::Hosted;
use crate::node::migration::reconciliation::{keep_reconciled, reconcile};
use crate::node::migration::steps::{log, settle_transactions, submit, units_of};
use crate::server::memory::budget::{Fill, Replicas};

/// The bus's service number.
const MIGRATION_SERVICE: u8 = 5;
/// Bytes of slots that go over at once; one slot may be longer. While they are frozen so much has to reach the taker's disks,
/// and to be taken out of the giver.
const AT_ONCE: usize = 16 << 20;
/// Bytes brought over in one step, about.
const STEP_BYTES: usize = 256 << 10;
/// A slot of more bytes goes over alone, in many steps, once all nodes know how. Until then it is one step.
const LARGE_SLOT: usize = 4 << 20;
/// Bytes of it in a step, about: with a further slice or two it still fits into one entry.
const LARGE_STEP_BYTES: usize = 512 << 10;
/// Slots are frozen when so few bytes are left.
const REST_BYTES: usize = 64 << 10;
/// Steps that bring the end no nearer, at most; then changes come too fast, and fewer slots are tried at once.
const MAX_ROUNDS: usize = 100;
/// Bytes of a step in one call.
const CALL_BYTES: usize = 1 << 20;
/// How long a shard may take to say what has become of a step ...
const ANSWER: Duration = Duration::from_secs(5);
/// ... and a second more for so many bytes of it: one slot may be long.
const BYTES_A_SECOND: usize = 8 << 20;
/// While slots are frozen the taker has so long.
const HURRY: Duration = Duration::from_secs(1);
/// After something went wrong.
const PAUSE: Duration = Duration::from_millis(100);
/// A migration waits so long at most for its two shards to get [one leader](Topology::migration_leader): for a new group's first
/// election, and a handover.
const HANDOVER: Duration = Duration::from_secs(6);
/// A migration that has got nowhere for so long is given up.
const PATIENCE: Duration = Duration::from_secs(60);

/// The migration of the transfers that [reopen](reopening) a shard. It comes before all others, which are numbered from 1.
const REOPENING: u64 = 0;

/// Why a worker has not answered.
const STOPPING: &str = "this node is stopping";
/// What a taker says to a giver whose log has lost a transfer.
const FORGOTTEN: &str =
    "the source shard was recovered from a replica that had missed a part of this migration";
/// Why a migration fails that was asked for just as an import began. Left open, it would hold up backups and the import's other shards.
/// The planner asks again for its own when the import has ended.
const IMPORTING: &str = "slots do not move during an import";

/// Carries migrations out whose giver this node leads, and takes what others bring; for ever.
pub async fn migrate(cluster: &Cluster, hosted: &Hosted, config: Arc<Config>) {
    let taker =
        Arc::new(Taker { hosted: hosted.clone(), view: cluster.view(), config, coming: Mutex::default() });
    let desk = taker.clone();
    let answer = move |from: NodeId, body: Bytes| {
        let desk = desk.clone();
        async move { encode(&desk.take(from, &body).await) }.boxed()
    };
    cluster.bus().serve(MIGRATION_SERVICE, Arc::new(answer));
    let giver = || Giver {
        cluster,
        hosted,
        taker: taker.clone(),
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
    /// For shards that this node leads itself.
    taker: Arc<Taker>,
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
        match self.send(to, &units, ANSWER).await? {
            TransferState::Open(taken) if taken == number + 1 => Ok(taken),
            TransferState::Ended(false) => {
                Err(format!("{to} refuses what has changed meanwhile: does it have the same functions?"))
            }
            standing => Err(format!("{to} won't have them ({standing:?})")),
        }
    }

    /// What has become of slots that are frozen: if the taker has not adopted them, it never will. Then they are thawed.
    async fn decide(&self, giver: &Arc<Shard>, to: GroupId, id: TransferId) -> Result<(), String> {
        let step = match self.tell(to, id, &TransferStep::Refuse, ANSWER).await? {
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
        self.send(to, &units_of(id, step), limit).await
    }

    /// The same for a step that is encoded.
    async fn send(&self, to: GroupId, units: &[u8], limit: Duration) -> Result<TransferState, String> {
        let length = u32::try_from(units.len()).map_err(|_| "a slot has more than 4 GB")?;
        let limit = limit + time_for(units.len());
        let view = self.cluster.view().load_full();
        let leader = view.leader(to).ok_or_else(|| format!("nobody leads {to}"))?;
        let node = view.topology.nodes.get(&leader).ok_or("its leader is no node of the cluster")?;
        let peer = Peer { node: Some(leader), addr: node.bus };
        let mut standing = Err("nothing was said".into());
        for (part, offset) in units.chunks(CALL_BYTES).zip((0u32..).step_by(CALL_BYTES)) {
            let mut body = Vec::with_capacity(12 + part.len());
            for number in [to.0, offset, length] {
                body.extend_from_slice(&number.to_le_bytes());
            }
            body.extend_from_slice(part);
            standing = match leader == view.me {
                true => self.taker.take(view.me, &body).await,
                false => {
                    let answer = self
                        .cluster
                        .bus()
                        .call(peer, Lane::Bulk, MIGRATION_SERVICE, body.into(), limit)
                        .await;
                    decode(&answer.map_err(|error| error.to_string())?)
                }
            };
            if standing.is_err() {
                break;
            }
            tokio::task::yield_now().await; // Parts for this node itself wait for nothing.
        }
        standing
    }
}

/// The node that leads the shard which is to have the slots.
struct Taker {
    hosted: Hosted,
    view: Arc<ArcSwap<View>>,
    config: Arc<Config>,
    /// Steps whose beginning is here, by who brings them, and for which shard.
    coming: Mutex<BTreeMap<(NodeId, GroupId), Vec<u8>>>,
}

impl Taker {
    /// Takes a step, or a part of a long one, and has it applied.
    async fn take(&self, from: NodeId, body: &[u8]) -> Result<TransferState, String> {
        let Some((shard, units)) = self.whole(from, body)? else { return Ok(TransferState::Unheard) };
        // Unit, length, transfer.
        let (id, step) = units.get(5..).and_then(|step| read_step(step).ok()).ok_or("it is no step")?;
        let shard = self.hosted.shards.load().get(&shard).cloned().ok_or("this node has no replica")?;
        check_expected(&self.view.load().topology, shard.id, id, &step)?;
        if shard.ownership.standing(id) == TransferState::Unheard {
            reconcile(&shard, &self.view.load_full().topology).await?;
            if comes_again(&shard, id, &step) {
                return Err(FORGOTTEN.into());
            }
        }
        if shard.keyspace.import.is_active() && !matches!(step, TransferStep::Refuse) {
            return Err(IMPORTING.into());
        }
        if shard.due_shift().is_some() && !matches!(step, TransferStep::Refuse) {
            return Err(format!("the time of {} is about to be put right", shard.id));
        }
        if !self.has_room(shard.id, id, units.len()) {
            return Err(format!("{} has no room for them (maxmemory)", shard.id));
        }
        let limit = ANSWER + time_for(units.len());
        submit(&self.hosted.workers, &shard, units, limit).await?;
        Ok(shard.ownership.standing(id))
    }

    /// Whether the target shard's nodes may grow by so many bytes. Where keys may go when memory is short, they do.
    fn has_room(&self, target: GroupId, id: TransferId, bytes: usize) -> bool {
        let live = self.config.live();
        // An abandoned shard gets no keys with its slots, and stays closed until it has them.
        if id.migration == REOPENING
            || bytes < STEP_BYTES / 2
            || live.maxmemory_policy != EvictionPolicy::NoEviction
        {
            return true;
        }
        let bytes = bytes as u64;
        let shards = self.hosted.shards.load();
        let held: u64 = shards.values().map(|shard| shard.keyspace.total_bytes()).sum();
        let view = self.view.load();
        let migration = view.topology.migrations.open.iter().find(|open| open.id == id.migration);
        let gains =
            |fill: &Fill<'_>| fill.holds(target) && !migration.is_some_and(|open| fill.holds(open.from));
        let fits =
            |fill: Fill<'_>| fill.used.saturating_add(fill.measure(target).to_peer(bytes)) <= fill.limit;
        let replicas = Replicas { shards: &shards, view: Some(&view), budget: &self.hosted.budget };
        let peers = replicas.budget.peers.load();
        // A node with both shards has the keys twice only for a moment. Full nodes could otherwise never add or merge shards.
        let has_them = migration.is_some_and(|open| open.is_arranged && shards.contains_key(&open.from));
        (has_them || live.maxmemory == 0 || held + bytes <= live.maxmemory)
            && replicas.fills(0, &peers).filter(gains).all(fits)
    }

    #[allow(clippy::type_complexity)]
    fn whole(&self, from: NodeId, mut body: &[u8]) -> Result<Option<(GroupId, Vec<u8>)>, String> {
        let mut next = || read_u32(&mut body).map_err(|Malformed| "it is too short".to_owned());
        let (shard, offset, length) = (GroupId(next()?), next()? as usize, next()? as usize);
        let mut coming = self.coming.lock();
        let so_far = coming.entry((from, shard)).or_default();
        if offset == 0 {
            *so_far = Vec::new();
            // At once, because growing would copy it.
            so_far.try_reserve_exact(length).map_err(|_| "there is no memory for it")?;
        }
        if so_far.len() != offset || offset + body.len() > length {
            return Err("a part of it is missing".into());
        }
        so_far.extend_from_slice(body);
        if so_far.len() < length {
            return Ok(None);
        }
        Ok(coming.remove(&(from, shard)).map(|units| (shard, units)))
    }
}

/// A closed shard takes nothing but what [reopens](reopening) it. And no shard takes keys for a migration that is over: their source may
/// be a replica that was abandoned, and has yet to hear of it.
fn check_expected(
    topology: &Topology,
    taker: GroupId,
    id: TransferId,
    step: &TransferStep<'_>,
) -> Result<(), String> {
    if topology.is_closed(taker) != (id.migration == REOPENING) {
        return Err(format!("{taker} is being opened, or has been"));
    }
    let is_over = topology.migrations.over.iter().any(|over| over.id == id.migration);
    if is_over && !matches!(step, TransferStep::Refuse) {
        return Err("the migration is over".into());
    }
    Ok(())
}

/// Whether a step begins with a slot that its migration has brought already.
fn comes_again(taker: &Shard, id: TransferId, step: &TransferStep<'_>) -> bool {
    let TransferStep::Take { mut pieces, .. } = *step else { return false };
    let Ok(Piece::Slot(slot, _)) = Piece::read(&mut pieces) else { return false };
    taker.ownership.went_over(id.migration).is_some_and(|(_, slots)| slots.contains(slot))
}

/// How much longer so many bytes may take than a few.
fn time_for(bytes: usize) -> Duration {
    Duration::from_secs((bytes / BYTES_A_SECOND) as u64)
}

/// How a transfer stands, or why that isn't known, as bytes.
fn encode(standing: &Result<TransferState, String>) -> Bytes {
    let (kind, number) = match standing {
        Ok(TransferState::Unheard) => (0, 0),
        Ok(TransferState::Open(taken)) => (1, *taken),
        Ok(TransferState::Ended(went)) => (2, u32::from(*went)),
        Err(why) => return [&[3], why.as_bytes()].concat().into(),
    };
    [&[kind][..], &u32::to_le_bytes(number)].concat().into()
}

fn decode(mut answer: &[u8]) -> Result<TransferState, String> {
    let malformed = |Malformed| "an answer that cannot be read".to_owned();
    match take(&mut answer).map_err(malformed)? {
        [3] => Err(String::from_utf8_lossy(answer).into_owned()),
        [kind] => match (kind, read_u32(&mut answer).map_err(malformed)?) {
            (0, _) => Ok(TransferState::Unheard),
            (1, taken) => Ok(TransferState::Open(taken)),
            (2, went) => Ok(TransferState::Ended(went == 1)),
            _ => Err("an answer that does not fit".into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_come_back_as_they_were() {
        for standing in [
            Ok(TransferState::Unheard),
            Ok(TransferState::Open(7)),
            Ok(TransferState::Ended(true)),
            Ok(TransferState::Ended(false)),
            Err("no".to_owned()),
        ] {
            assert_eq!(decode(&encode(&standing)), standing);
        }
        assert!(decode(b"").is_err() && decode(&[9, 0, 0, 0, 0]).is_err());
    }
}
